package broker

// This file has the server of a target's guest, the temporary broker that Kagami runs inside an
// Apache Kafka cluster. See docs/design/return.md.
//
// The cluster's brokers send only Fetch, ListOffsets and WriteTxnMarkers, in the newest versions that
// their metadata version allows. The cluster's clients also reach the guest if they use the
// inter-broker listener, or another one that the guest has. The guest responds to requests that go to
// every broker, and forwards the others (guest_forward.go). If it cannot, it must not give the client an
// error that is fatal. It then resets the connection, so that the client tries another broker.

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// GuestLogs holds the partitions that Kagami leads as a temporary broker (the guest) of an Apache
// Kafka cluster. It must be safe for concurrent use.
type GuestLogs interface {
	// Read serves one partition of a follower's fetch. If it fails with an error other than
	// persistence.ErrOffsetOutOfRange, the server tries again until the request's wait time ends.
	Read(ctx context.Context, f messages.FollowerFetch) (messages.FollowerRead, error)
	// Offsets fails unless the guest serves the partition.
	Offsets(tp messages.TopicPartition) (messages.GuestOffsets, error)
	// BrokerID returns the guest's ID in the cluster.
	BrokerID() int32
	// Changed returns a channel that is closed when Read may give a different result.
	Changed() <-chan struct{}
	// Rejected reports why a connection, possibly a broker's, was not allowed to read.
	Rejected(reason error)
	// DialHost connects to the named listener of another broker of the cluster, without SASL.
	DialHost(ctx context.Context, listener string) (net.Conn, error)
	// MayForward is asked before each request of a client is sent on such a connection.
	MayForward() bool
}

// guest is the extra state of a server that acts as a temporary broker of an Apache Kafka cluster.
type guest struct {
	logs     GuestLogs
	brokers  []string // the principals that may read
	versions sync.Map // a hostVersions for each listener name
}

// reject reports a failed authentication. It does nothing on a server that is not a guest's.
func (g *guest) reject(reason error) {
	if g != nil {
		g.logs.Rejected(reason)
	}
}

var errOtherBroker = errors.New("the request is for another broker")

// NewGuest returns the server of a target's temporary broker. It lets the principals in brokers
// fetch from logs through the first listener, and exposes none of this cluster's other topics or
// metadata. The listeners must have the names that they have in the Apache Kafka cluster.
func NewGuest(
	listeners []Listener, logs GuestLogs, brokers []string, clk clock.Clock, log *zap.Logger,
) (*Server, error) {
	cfg := Config{RequestBytesMax: 8 << 20, ConnectionsMax: 2000}
	for _, l := range listeners {
		cfg.Listeners = append(cfg.Listeners, withHostMechanisms(l))
	}
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("check the guest's listener: %w", err)
	}
	s := newServer(cfg, Deps{Images: noImages{metadata.EmptyImage()}}, clk, log)
	s.guest = &guest{logs: logs, brokers: brokers}
	for _, a := range apis() {
		a.handle = guestHandler(a)
		s.byKey[a.key] = &a
	}
	return s, nil
}

// noImages hides this cluster's metadata, such as its quotas, from a guest's server.
type noImages struct{ empty *metadata.Image }

func (n noImages) Image() *metadata.Image             { return n.empty }
func (noImages) WaitFor(context.Context, int64) error { return nil }

func (noImages) WaitForStops(context.Context, int64) error { return nil }

func guestHandler(a api) func(*Server, context.Context, *request) reply {
	switch a.key {
	case keyAPIVersions:
		return (*Server).handleGuestAPIVersions
	case keyFetch:
		return (*Server).handleGuestFetch
	case kmsg.ListOffsets.Int16():
		return (*Server).handleGuestListOffsets
	case kmsg.IncrementalAlterConfigs.Int16(), kmsg.AlterConfigs.Int16():
		return (*Server).handleGuestAlterConfigs
	case kmsg.WriteTxnMarkers.Int16():
		return (*Server).handleGuestTxnMarkers
	case keySASLHandshake, keySASLAuthenticate:
		return func(s *Server, ctx context.Context, r *request) reply {
			rep := a.handle(s, ctx, r)
			// Disconnect without a response, because a Java client never recovers from an authentication
			// error.
			if rep.closeAfter != nil {
				return reply{drop: rep.closeAfter}
			}
			if resp, ok := rep.resp.(*kmsg.SASLHandshakeResponse); ok && resp.ErrorCode == 0 {
				r.conn.session.exchange = &guestExchange{c: r.conn, own: r.conn.session.exchange}
			}
			return rep
		}
	default:
		return (*Server).handleGuestClient
	}
}

// handleGuestClient serves the requests of the target's clients that were not forwarded.
func (*Server) handleGuestClient(_ context.Context, r *request) reply {
	resp := r.body.ResponseKind()
	notController := kerr.NotController.Code
	switch req := r.body.(type) {
	case *kmsg.ListGroupsRequest, *kmsg.ListTransactionsRequest, *kmsg.DescribeLogDirsRequest:
		return respond(resp)
	case *kmsg.DescribeConfigsRequest:
		out := resp.(*kmsg.DescribeConfigsResponse)
		for _, res := range req.Resources {
			if (res.ResourceType != kmsg.ConfigResourceTypeBroker &&
				res.ResourceType != kmsg.ConfigResourceTypeBrokerLogger) || res.ResourceName == "" {
				return reply{drop: errOtherBroker}
			}
			out.Resources = append(out.Resources, kmsg.DescribeConfigsResponseResource{
				ResourceType: res.ResourceType,
				ResourceName: res.ResourceName,
			})
		}
		return respond(resp)
	// A KRaft cluster tells clients that a random broker is its controller, and may pick this one.
	// NOT_CONTROLLER makes the client look up the controller again.
	case *kmsg.CreateTopicsRequest:
		out := resp.(*kmsg.CreateTopicsResponse)
		for _, t := range req.Topics {
			out.Topics = append(out.Topics, kmsg.CreateTopicsResponseTopic{Topic: t.Topic, ErrorCode: notController})
		}
	case *kmsg.CreatePartitionsRequest:
		out := resp.(*kmsg.CreatePartitionsResponse)
		for _, t := range req.Topics {
			out.Topics = append(out.Topics, kmsg.CreatePartitionsResponseTopic{
				Topic:     t.Topic,
				ErrorCode: notController,
			})
		}
	case *kmsg.DeleteTopicsRequest:
		out := resp.(*kmsg.DeleteTopicsResponse)
		for _, name := range req.TopicNames {
			out.Topics = append(out.Topics, kmsg.DeleteTopicsResponseTopic{Topic: &name, ErrorCode: notController})
		}
		for _, t := range req.Topics {
			out.Topics = append(out.Topics, kmsg.DeleteTopicsResponseTopic{
				Topic:     t.Topic,
				TopicID:   t.TopicID,
				ErrorCode: notController,
			})
		}
	case *kmsg.AlterUserSCRAMCredentialsRequest:
		out := resp.(*kmsg.AlterUserSCRAMCredentialsResponse)
		for _, user := range req.Deletions {
			out.Results = append(out.Results, kmsg.AlterUserSCRAMCredentialsResponseResult{
				User:      user.Name,
				ErrorCode: notController,
			})
		}
		for _, user := range req.Upsertions {
			out.Results = append(out.Results, kmsg.AlterUserSCRAMCredentialsResponseResult{
				User:      user.Name,
				ErrorCode: notController,
			})
		}
	case *kmsg.AlterPartitionAssignmentsRequest:
		resp.(*kmsg.AlterPartitionAssignmentsResponse).ErrorCode = notController
	case *kmsg.ListPartitionReassignmentsRequest:
		resp.(*kmsg.ListPartitionReassignmentsResponse).ErrorCode = notController
	default:
		return reply{drop: errOtherBroker}
	}
	return reply{resp: resp, closeAfter: errOtherBroker}
}

// guestAPIVersions advertises every API of Kafka, because a client fails at once if its chosen broker
// lacks the API that it needs.
func guestAPIVersions() []kmsg.ApiVersionsResponseApiKey {
	var out []kmsg.ApiVersionsResponseApiKey
	served := apis()
	for key := range int16(kmsg.MaxKey + 1) {
		req := kmsg.RequestForKey(key)
		if at := slices.IndexFunc(served, func(a api) bool { return a.key == key }); at >= 0 {
			out = append(out, apiVersionsEntry(served[at]))
		} else if req != nil && !isTelemetry(key) {
			out = append(out, kmsg.ApiVersionsResponseApiKey{ApiKey: key, MaxVersion: req.MaxVersion()})
		}
	}
	return out
}

// isTelemetry reports whether an API belongs to client telemetry. The guest does not offer it, so that no
// client chooses the guest for it.
func isTelemetry(key int16) bool {
	return key == kmsg.GetTelemetrySubscriptions.Int16() || key == kmsg.PushTelemetry.Int16()
}

// checkBroker returns an error unless r comes from one of the target's brokers. replicaID is the
// broker ID in the request, which is negative for a consumer.
func (s *Server) checkBroker(r *request, replicaID int32) error {
	if replicaID < 0 || r.listener != s.cfg.Listeners[0].Name {
		return messages.ErrNotLeader
	}
	if !slices.Contains(s.guest.brokers, r.requester.Principal) {
		s.connLog.warn("rejected a follower whose principal is not in guest.principals", r.conn.clientLogField(),
			zap.String(messages.FieldPrincipal, r.requester.Principal))
		s.guest.logs.Rejected(fmt.Errorf("%.200q is not in guest.principals", r.requester.Principal))
		return messages.ErrTopicNotAuthorized
	}
	return nil
}

func (s *Server) handleGuestFetch(ctx context.Context, r *request) reply {
	return s.serveFetch(r, func(f *pendingFetch) {
		f.maxBytes = min(f.maxBytes, int(r.conn.pace.limit(s.clock.Now(), f.req.MaxBytes)))
		denied := s.checkBroker(r, f.req.ReplicaState.ID)
		expired := make(chan struct{})
		defer s.clock.AfterFunc(min(millis(f.req.MaxWaitMillis), s.cfg.FetchWaitMax), func() { close(expired) })()
		for {
			changed := s.guest.logs.Changed()
			if f.readGuestPartitions(ctx, denied) || !f.waitForChange(ctx, changed, expired) {
				return
			}
		}
	})
}

// readGuestPartitions rereads every partition and reports whether the response is ready to send.
// NOT_LEADER_OR_FOLLOWER does not make the response ready: this broker usually learns that it is the
// leader within the fetch's wait time, whereas a follower that gets the error backs off for a second.
func (f *pendingFetch) readGuestPartitions(ctx context.Context, denied error) (due bool) {
	total := 0
	for _, t := range f.targets {
		t.reset()
		if denied != nil {
			t.fail(f.r, denied)
			continue
		}
		read, err := f.s.guest.logs.Read(ctx, messages.FollowerFetch{
			Broker: f.req.ReplicaState.ID, BrokerEpoch: f.req.ReplicaState.Epoch, TopicID: t.key.id,
			Partition:   t.key.partition,
			LeaderEpoch: t.currentEpoch, Offset: t.offset, LastEpoch: t.lastEpoch,
			MaxBytes: min(f.maxBytes-total, int(t.maxBytes)), AtLeastOne: total == 0,
		})
		switch {
		case errors.Is(err, persistence.ErrOffsetOutOfRange):
			t.fail(f.r, err)
			due = true
		case err != nil:
			t.fail(f.r, messages.ErrNotLeader)
		case read.Truncate:
			t.diverging = &persistence.EpochEntry{Epoch: read.DivergingEpoch, StartOffset: read.TruncateTo}
			due = true
		default:
			t.hw = read.HighWatermark
			t.lso = read.HighWatermark
			t.logStart = read.LogStart
			t.chunk = persistence.NewChunk(persistence.Chunk{Bytes: read.Batches, Len: len(read.Batches)}, read.Release)
			total += t.chunk.Len
		}
	}
	f.r.conn.pace.record(f.s.clock.Now(), total)
	return due || total > 0
}

// handleGuestTxnMarkers acknowledges markers without writing them. During the copy, a producer on
// the target can add a partition to its transaction, but cannot write records to it. If the marker
// were refused, the coordinator would send it to the next leader. That leader would reject it like
// any other write, and the transaction would never complete.
func (s *Server) handleGuestTxnMarkers(_ context.Context, r *request) reply {
	if err := s.checkBroker(r, 0); err != nil {
		return reply{drop: err}
	}
	resp := r.body.ResponseKind().(*kmsg.WriteTxnMarkersResponse)
	for _, m := range r.body.(*kmsg.WriteTxnMarkersRequest).Markers {
		marker := kmsg.WriteTxnMarkersResponseMarker{ProducerID: m.ProducerID}
		for _, t := range m.Topics {
			topic := kmsg.WriteTxnMarkersResponseMarkerTopic{Topic: t.Topic}
			for _, p := range t.Partitions {
				result := kmsg.WriteTxnMarkersResponseMarkerTopicPartition{Partition: p}
				if _, err := s.guest.logs.Offsets(messages.TopicPartition{Topic: t.Topic, Partition: p}); err != nil {
					result.ErrorCode = kerr.NotLeaderForPartition.Code
				}
				topic.Partitions = append(topic.Partitions, result)
			}
			marker.Topics = append(marker.Topics, topic)
		}
		resp.Markers = append(resp.Markers, marker)
	}
	return respond(resp)
}

// handleGuestListOffsets serves the target's brokers, and also its clients, whose tools show no group if one partition
// has no end offset. The guest cannot search by time.
func (s *Server) handleGuestListOffsets(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.ListOffsetsRequest)
	denied := func(string) error { return s.checkBroker(r, req.ReplicaID) }
	isClient := req.ReplicaID < 0
	if isClient {
		denied = r.conn.askHostAboutTopics(ctx, req.Topics)
	}
	return serveListOffsets(r,
		func(topic string, p *kmsg.ListOffsetsRequestTopicPartition) (persistence.TimestampOffset, error) {
			if err := denied(topic); err != nil {
				return noOffset, err
			}
			offsets, err := s.guest.logs.Offsets(messages.TopicPartition{Topic: topic, Partition: p.Partition})
			found := persistence.TimestampOffset{Offset: offsets.Start, Timestamp: -1, Epoch: offsets.LeaderEpoch}
			switch {
			case p.Timestamp == offsetLatest && isClient:
				found.Offset = offsets.HighWatermark
			case p.Timestamp == offsetLatest:
				found.Offset = offsets.End
			case isClient && p.Timestamp != offsetEarliest && err == nil:
				return noOffset, nil
			}
			return found, err
		})
}

// handleGuestAlterConfigs accepts changes of the guest's own broker configs, and ignores them. Tools make them on every
// broker, for example to remove a throttle.
func (*Server) handleGuestAlterConfigs(ctx context.Context, r *request) reply {
	if !r.conn.isAboutGuest(r.body) {
		return reply{drop: errOtherBroker}
	}
	code, ok := r.conn.askHostAboutConfigs(ctx)
	if !ok { // nothing changes, so a client that the host cannot check gains nothing
		code = 0
	}
	resp := r.body.ResponseKind()
	switch req := r.body.(type) {
	case *kmsg.IncrementalAlterConfigsRequest:
		out := resp.(*kmsg.IncrementalAlterConfigsResponse)
		for _, res := range req.Resources {
			out.Resources = append(out.Resources, kmsg.IncrementalAlterConfigsResponseResource{
				ErrorCode:    code,
				ResourceType: res.ResourceType,
				ResourceName: res.ResourceName,
			})
		}
	case *kmsg.AlterConfigsRequest:
		out := resp.(*kmsg.AlterConfigsResponse)
		for _, res := range req.Resources {
			out.Resources = append(out.Resources, kmsg.AlterConfigsResponseResource{
				ErrorCode:    code,
				ResourceType: res.ResourceType,
				ResourceName: res.ResourceName,
			})
		}
	}
	return respond(resp)
}

// isAboutGuest reports whether a request changes the configs of the guest, and of nothing else.
func (c *conn) isAboutGuest(body kmsg.Request) bool {
	var names []string
	add := func(kind kmsg.ConfigResourceType, name string) {
		if kind != kmsg.ConfigResourceTypeBroker && kind != kmsg.ConfigResourceTypeBrokerLogger {
			name = ""
		}
		names = append(names, name)
	}
	switch req := body.(type) {
	case *kmsg.IncrementalAlterConfigsRequest:
		for _, res := range req.Resources {
			add(res.ResourceType, res.ResourceName)
		}
	case *kmsg.AlterConfigsRequest:
		for _, res := range req.Resources {
			add(res.ResourceType, res.ResourceName)
		}
	}
	return slices.Equal(slices.Compact(names), []string{strconv.Itoa(int(c.s.guest.logs.BrokerID()))})
}
