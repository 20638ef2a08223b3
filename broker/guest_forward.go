package broker

// This file passes the requests of the target's clients from a target's guest to one of the target's
// own brokers, the host. A KRaft cluster names a random broker as its controller, and several client
// libraries neither retry a request there nor choose another broker.
//
// Each client gets its own connection to the host's listener of the same name, and its SASL tokens are
// passed on too. The host therefore authenticates and authorizes the client, and the guest never lends
// its own credentials. That is impossible with client certificates or Kerberos.

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/broker/sasl"
	"kagami/messages"
)

const (
	// hostTimeout limits connecting to the host, and each of the guest's own requests to it.
	hostTimeout = 5 * time.Second
	// hostVersionsAge is how long the host's ApiVersions response, or the lack of one, is reused.
	hostVersionsAge = 10 * time.Second
	// hostResponseBytesMax limits the responses that the guest decodes.
	hostResponseBytesMax = 1 << 20
)

var errNotForwarded = errors.New("the client cannot be authenticated to the target")

// hostConn is a client's connection to the host. Only the handler goroutine accesses it.
type hostConn struct {
	net.Conn      // nil until it is needed
	failed   bool // connecting has failed, and is not tried again
	// token is the SASL token with which the guest itself has authenticated the client in one step.
	token []byte
}

func (h *hostConn) close() {
	if h.Conn != nil {
		_ = h.Close()
		h.Conn = nil
	}
}

// guestDecodes reports whether a request depends on which broker receives it.
func guestDecodes(key int16) bool {
	switch kmsg.Key(key) { //nolint:exhaustive // all other requests are forwarded
	case kmsg.Produce, kmsg.Fetch, kmsg.ListOffsets, kmsg.WriteTxnMarkers, kmsg.ApiVersions, kmsg.SASLHandshake,
		kmsg.SASLAuthenticate,
		kmsg.ListGroups, kmsg.ListTransactions, kmsg.DescribeLogDirs, kmsg.DescribeConfigs, kmsg.AlterConfigs,
		kmsg.IncrementalAlterConfigs:
		return true
	}
	return false
}

func altersConfigs(key int16) bool {
	return key == kmsg.AlterConfigs.Int16() || key == kmsg.IncrementalAlterConfigs.Int16()
}

// forward sends a request to the host, and copies the response to the client without decoding either.
// ok is false if the request cannot be passed on.
func (c *conn) forward(ctx context.Context, f frame) (ok bool, _ error) {
	if c.session.expired(f.key, c.s.clock.Now()) || !c.mayUseHost(ctx) {
		return false, nil
	}
	host := c.toHost.Conn
	defer context.AfterFunc(ctx, func() { _ = host.Close() })()
	_ = host.SetDeadline(c.s.clock.Now().Add(c.s.cfg.IdleTimeout))
	header := binary.BigEndian.AppendUint32(nil, uint32(8+len(f.body)))
	header = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(header, uint16(f.key)), uint16(f.version))
	request := net.Buffers{binary.BigEndian.AppendUint32(header, uint32(f.correlation)), f.body}
	var size [4]byte
	_, err := request.WriteTo(host)
	if err == nil {
		_, err = io.ReadFull(host, size[:])
	}
	if err == nil {
		err = c.w.write(size[:])
	}
	if err == nil {
		_, err = io.CopyN(c.nc, host, int64(binary.BigEndian.Uint32(size[:])))
	}
	if err != nil {
		c.reset()
		return true, fmt.Errorf("%w: %w", errOtherBroker, err)
	}
	return true, nil
}

// askHostAboutTopics returns a function that fails for each of the topics that the client may not describe. The host
// authorizes the same kind of request before it finds that it is not the leader.
func (c *conn) askHostAboutTopics(ctx context.Context, topics []kmsg.ListOffsetsRequestTopic) func(topic string) error {
	const version = 4 // Kafka 4 still has it, and its header has no tagged fields
	req := &kmsg.ListOffsetsRequest{Version: version, ReplicaID: -1}
	resp := &kmsg.ListOffsetsResponse{Version: version}
	for _, t := range topics {
		req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{
			Topic:      t.Topic,
			Partitions: []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1, Timestamp: offsetLatest}},
		})
	}
	results := map[string]error{}
	if c.askHost(ctx, req, resp) {
		for _, t := range resp.Topics {
			results[t.Topic] = nil
			isDenied := func(p kmsg.ListOffsetsResponseTopicPartition) bool {
				return p.ErrorCode == kerr.TopicAuthorizationFailed.Code
			}
			if slices.ContainsFunc(t.Partitions, isDenied) {
				results[t.Topic] = messages.ErrTopicNotAuthorized
			}
		}
	}
	return func(topic string) error {
		if err, answered := results[topic]; answered {
			return err
		}
		return messages.ErrNotLeader
	}
}

// askHostAboutConfigs returns the error code with which the host refuses to let the client change broker configs, or 0.
func (c *conn) askHostAboutConfigs(ctx context.Context) (code int16, ok bool) {
	req := &kmsg.IncrementalAlterConfigsRequest{
		ValidateOnly: true,
		Resources:    []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeBroker}},
	}
	resp := &kmsg.IncrementalAlterConfigsResponse{}
	if !c.askHost(ctx, req, resp) || len(resp.Resources) != 1 {
		return 0, false
	}
	if code = resp.Resources[0].ErrorCode; code != kerr.ClusterAuthorizationFailed.Code {
		code = 0
	}
	return code, true
}

// askHost sends a request as the client, and reports whether it has a response. See [Server.callHost].
func (c *conn) askHost(ctx context.Context, req kmsg.Request, resp kmsg.Response) bool {
	if !c.mayUseHost(ctx) {
		return false
	}
	if c.s.callHost(c.toHost, req, resp) != nil {
		c.toHost.close()
		return false
	}
	return true
}

// mayUseHost reports whether a request can be sent to the host as the client. Connecting takes time, so it comes first.
func (c *conn) mayUseHost(ctx context.Context) bool {
	return c.connectToHost(ctx) && c.s.guest.logs.MayForward()
}

// connectToHost reports whether the client has a connection to the host, and opens one if it can.
func (c *conn) connectToHost(ctx context.Context) bool {
	h := &c.toHost
	lacksToken := c.session != nil && h.token == nil
	switch {
	case h.Conn != nil:
		return true
	case h.failed || c.listener.Protocol == ProtocolSSL || lacksToken:
		return false
	}
	err := c.dialHost(ctx)
	if err == nil && c.session != nil {
		_, err = c.authenticateToHost(h.token)
	}
	h.failed = err != nil
	if h.failed {
		h.close()
	}
	return !h.failed
}

// dialHost replaces the connection to the host, and begins a SASL exchange if the client has begun one.
func (c *conn) dialHost(ctx context.Context) (err error) {
	c.toHost.close()
	ctx, cancel := context.WithTimeout(ctx, hostTimeout)
	defer cancel()
	if c.toHost.Conn, err = c.s.guest.logs.DialHost(ctx, c.listener.Name); err != nil || c.session == nil {
		return err
	}
	resp := &kmsg.SASLHandshakeResponse{Version: 1}
	if err := c.s.callHost(c.toHost, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: c.session.mechanism.Name()},
		resp); err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.ErrorCode)
}

func (c *conn) authenticateToHost(token []byte) (*kmsg.SASLAuthenticateResponse, error) {
	resp := &kmsg.SASLAuthenticateResponse{Version: 1}
	if err := c.s.callHost(c.toHost, &kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: token},
		resp); err != nil {
		return nil, err
	}
	return resp, kerr.ErrorForCode(resp.ErrorCode)
}

// callHost sends one of the guest's own requests. The response's header must have no tagged fields.
func (s *Server) callHost(host net.Conn, req kmsg.Request, resp kmsg.Response) error {
	_ = host.SetDeadline(s.clock.Now().Add(hostTimeout))
	if _, err := host.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("kagami-guest")).AppendRequest(nil,
		req, 0)); err != nil {
		return err
	}
	var header [8]byte // the size and the correlation ID
	if _, err := io.ReadFull(host, header[:]); err != nil {
		return err
	}
	size := binary.BigEndian.Uint32(header[:]) - 4
	if size > hostResponseBytesMax {
		return fmt.Errorf("%w: response of %d bytes", errFrameSize, size)
	}
	body := make([]byte, size)
	if _, err := io.ReadFull(host, body); err != nil {
		return err
	}
	return resp.ReadFrom(body)
}

// hostVersions is the host's ApiVersions response, which is nil if there was none.
type hostVersions struct {
	resp *kmsg.ApiVersionsResponse
	at   time.Time
}

// readHostVersions returns the host's ApiVersions response, or nil. The caller must not modify it.
func (s *Server) readHostVersions(ctx context.Context, listener string) *kmsg.ApiVersionsResponse {
	if cached, ok := s.guest.versions.Load(listener); ok &&
		s.clock.Now().Sub(cached.(hostVersions).at) < hostVersionsAge {
		return cached.(hostVersions).resp
	}
	bounded, cancel := context.WithTimeout(ctx, hostTimeout)
	defer cancel()
	resp := &kmsg.ApiVersionsResponse{Version: apiVersionsSoftware}
	host, err := s.guest.logs.DialHost(bounded, listener)
	if err == nil {
		err = s.callHost(host, &kmsg.ApiVersionsRequest{
			Version:               apiVersionsSoftware,
			ClientSoftwareName:    "kagami",
			ClientSoftwareVersion: "1",
		}, resp)
		_ = host.Close()
	}
	if err != nil || resp.ErrorCode != 0 {
		resp = nil
	}
	if ctx.Err() == nil {
		s.guest.versions.Store(listener, hostVersions{resp, s.clock.Now()})
	}
	return resp
}

// handleGuestAPIVersions offers the versions and features that the host supports, as far as the guest can
// decode the requests that it does not forward.
func (s *Server) handleGuestAPIVersions(ctx context.Context, r *request) reply {
	resp := r.body.ResponseKind().(*kmsg.ApiVersionsResponse)
	host := s.readHostVersions(ctx, r.listener)
	if host == nil {
		resp.ApiKeys = guestAPIVersions()
		return respond(resp)
	}
	resp.SupportedFeatures = host.SupportedFeatures
	resp.FinalizedFeatures = host.FinalizedFeatures
	resp.FinalizedFeaturesEpoch = host.FinalizedFeaturesEpoch
	for _, k := range host.ApiKeys {
		a := s.byKey[k.ApiKey]
		if guestDecodes(k.ApiKey) {
			k.MinVersion = max(k.MinVersion, a.min)
			k.MaxVersion = min(k.MaxVersion, a.max)
		}
		if !isTelemetry(k.ApiKey) {
			resp.ApiKeys = append(resp.ApiKeys, k)
		}
	}
	return respond(resp)
}

// hostMechanism is a SASL mechanism that only the host implements.
type hostMechanism string

// Name implements [sasl.Mechanism].
func (m hostMechanism) Name() string { return string(m) }

// Start implements [sasl.Mechanism]. The guest has no exchange of its own.
func (hostMechanism) Start() sasl.Exchange { return nil }

// withHostMechanisms returns a listener that also offers the mechanisms whose tokens can be passed on.
func withHostMechanisms(l Listener) Listener {
	if l.SASL == nil {
		return l
	}
	l.SASL = new(*l.SASL)
	for _, name := range []string{sasl.Plain, sasl.ScramSHA256, sasl.ScramSHA512, sasl.OAuthBearer} {
		if l.SASL.mechanismByName(name) == nil {
			l.SASL.Mechanisms = append(slices.Clip(l.SASL.Mechanisms), Mechanism{Mechanism: hostMechanism(name)})
		}
	}
	return l
}

// guestExchange authenticates the target's brokers with the guest's own mechanism, so that they do not
// depend on a host. It leaves the clients that this mechanism rejects to the host.
type guestExchange struct {
	c       *conn
	own     sasl.Exchange // nil if the guest lacks the mechanism
	steps   int
	forward bool
	expires time.Time
}

// Next implements [sasl.Exchange].
func (e *guestExchange) Next(ctx context.Context, token []byte) (response []byte, done bool, err error) {
	c := e.c
	e.steps++
	if e.own != nil && !e.forward {
		response, done, err = e.own.Next(ctx, token)
		if done && e.steps == 1 {
			c.toHost.close()
			c.toHost.token = slices.Clone(token)
		}
		if user, _ := e.own.Claim(); done || e.steps > 1 || slices.Contains(c.s.guest.brokers, userPrefix+user) {
			return response, done, err
		}
	}
	if !e.forward {
		if failed := c.dialHost(ctx); failed != nil {
			c.toHost.close()
			if e.own == nil {
				err = fmt.Errorf("%w: %w", errNotForwarded, failed)
			}
			return response, false, err
		}
		e.forward = true
	}
	resp, err := c.authenticateToHost(token)
	if err != nil {
		return nil, false, fmt.Errorf("%w: %w", errNotForwarded, err)
	}
	if resp.SessionLifetimeMillis > 0 {
		e.expires = c.s.clock.Now().Add(time.Duration(resp.SessionLifetimeMillis) * time.Millisecond)
	}
	if strings.HasPrefix(c.session.mechanism.Name(), "SCRAM") {
		return resp.SASLAuthBytes, e.steps == 2, nil
	}
	return resp.SASLAuthBytes, len(resp.SASLAuthBytes) == 0, nil // OAUTHBEARER reports a failure with a challenge
}

// Identity implements [sasl.Exchange]. A client that the host has authenticated never counts as a broker.
func (e *guestExchange) Identity() sasl.Identity {
	if !e.forward {
		return e.own.Identity()
	}
	user, _ := e.Claim()
	return sasl.Identity{User: user + " (authenticated only by the target)", Expires: e.expires}
}

// Claim implements [sasl.Exchange].
func (e *guestExchange) Claim() (user string, why error) {
	if e.own == nil {
		return "", nil
	}
	return e.own.Claim()
}
