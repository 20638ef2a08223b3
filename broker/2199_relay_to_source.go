package broker

// RelayToSource: served version 0, specific to Kagami. Requires ALTER on the mirror.
//
// This node sends a request to a mirror's source with the mirror's credentials, so that kagami verify
// and kagami switchover need none. It relays only the requests that they use, and only if the client's
// ACLs on this cluster permit them. Like CheckMirrorSource, it reveals the names of the source's topics
// and groups. The only change that it relays is the write fence of one of the mirror's topics.

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
)

const (
	// relayTimeout is shorter than the 30 s that clients wait, so that they receive the reason.
	relayTimeout       = 20 * time.Second
	relayFetchBytesMax = 8 << 20
	// relayFetchVersionMax is the last version of Fetch that names its topics, as ACLs do.
	relayFetchVersionMax = 12
	// relayMetadataVersionMin is the first version of Metadata that can decline to create topics.
	relayMetadataVersionMin = 4
)

var errNotRelayed = fmt.Errorf("%w: the cluster does not relay this request to a source", messages.ErrInvalidRequest)

// sourceRelay is a client connection's own connection to the source of one mirror.
type sourceRelay struct {
	mirror  string
	configs map[string]string // with which source was opened
	source  Source
}

func (r *sourceRelay) close() {
	if r.source != nil {
		_ = r.source.Close()
	}
	*r = sourceRelay{}
}

func (s *Server) handleRelayToSource(ctx context.Context, r *request) reply {
	req := r.body.(*wire.RelayToSourceRequest)
	resp := wire.NewPtrRelayToSourceResponse()
	inner, err := s.prepareRelay(ctx, r, req)
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	ctx, cancel := context.WithTimeout(ctx, relayTimeout)
	defer cancel()
	if fetch, ok := inner.(*kmsg.FetchRequest); ok {
		began := s.clock.Now()
		fetch.MaxBytes = r.conn.pace.limit(began, fetch.MaxBytes)
		defer func() { r.conn.pace.record(began, len(resp.Response)) }()
	}
	relayed, err := r.conn.relay.source.Relay(ctx, req.Address, inner)
	if err != nil {
		resp.ErrorCode = kerr.BrokerNotAvailable.Code
		resp.ErrorMessage = new(err.Error())
		return respond(resp)
	}
	relayed.SetVersion(req.RequestVersion)
	if versions, ok := relayed.(*kmsg.ApiVersionsResponse); ok {
		for i, k := range versions.ApiKeys {
			if a := s.byKey[k.ApiKey]; a != nil {
				versions.ApiKeys[i].MaxVersion = min(k.MaxVersion, relayVersionMax(a))
			}
		}
	} else if relayed.IsFlexible() {
		resp.Response = []byte{0} // the header has no tagged fields
	}
	resp.Response = relayed.AppendTo(resp.Response)
	return respond(resp)
}

func relayVersionMax(a *api) int16 {
	if a.key == keyFetch {
		return relayFetchVersionMax
	}
	return a.max
}

// prepareRelay returns the decoded and authorized request, and opens the connection's relay.
func (s *Server) prepareRelay(ctx context.Context, r *request, req *wire.RelayToSourceRequest) (kmsg.Request, error) {
	if err := s.checkMirroringEnabled(); err != nil {
		return nil, err
	}
	if !s.allowed(r, OpAlter, KindClusterMirror, req.MirrorName) {
		return nil, r.denied(OpAlter, KindClusterMirror, req.MirrorName)
	}
	m := s.image().Mirror(req.MirrorName)
	if m == nil {
		return nil, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, req.MirrorName)
	}
	a := s.byKey[req.RequestKey]
	if a == nil || req.RequestVersion < a.min || req.RequestVersion > relayVersionMax(a) {
		return nil, errNotRelayed
	}
	inner := a.newRequest(req.RequestVersion)
	_, body, err := splitHeader(req.Request, inner.IsFlexible())
	// The cost needs no reservation, because only a few requests of this API are handled at once.
	if err == nil {
		_, err = requestCost(a, req.RequestVersion, "", body)
	}
	if err == nil {
		err = inner.ReadFrom(body)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: decode the relayed request: %w", messages.ErrInvalidRequest, err)
	}
	check := relayCheck{s: s, r: r, mirror: m.Name}
	check.request(inner)
	if check.err != nil {
		return nil, check.err
	}
	if relay := &r.conn.relay; relay.mirror != m.Name || !maps.Equal(relay.configs, m.Configs) {
		relay.close()
		source, err := s.deps.Planner.OpenSource(ctx, m)
		if err != nil {
			return nil, fmt.Errorf("%w: settings of mirror %s: %w", messages.ErrInvalidConfig, m.Name, err)
		}
		*relay = sourceRelay{m.Name, m.Configs, source}
	}
	return inner, nil
}

// relayCheck authorizes one relayed request. err is the first reason to refuse it. A request is refused
// as a whole, because a switchover must not take a hidden group for an idle one.
type relayCheck struct {
	s      *Server
	r      *request
	mirror string
	err    error
}

func (c *relayCheck) require(ok bool) {
	if c.err == nil && !ok {
		c.err = errNotRelayed
	}
}

func (c *relayCheck) allow(op Operation, kind ResourceKind, names ...string) {
	for _, name := range names {
		if c.err == nil && !c.s.allowed(c.r, op, kind, name) {
			c.err = c.r.denied(op, kind, name)
		}
	}
}

func (c *relayCheck) allowMirrorTopic(op Operation, name string) {
	c.allow(op, KindTopic, name)
	if t := c.s.image().Topic(name); c.err == nil && (t == nil || t.Mirror != c.mirror) {
		c.err = fmt.Errorf("%w: topic %.249q is not in mirror %s", messages.ErrInvalidRequest, name, c.mirror)
	}
}

// request authorizes req. It clears the fields that would create topics, act as a replica or join a fetch session.
func (c *relayCheck) request(req kmsg.Request) {
	switch req := req.(type) {
	case *kmsg.ApiVersionsRequest, *kmsg.ListGroupsRequest:
	case *wire.ListClusterMirrorsRequest:
		c.require(len(req.TopicNames) == 0)
	case *kmsg.MetadataRequest:
		c.require(req.Version >= relayMetadataVersionMin)
		req.AllowAutoTopicCreation = false
	case *kmsg.FindCoordinatorRequest:
		c.require(req.CoordinatorType == 0) // of groups
	case *kmsg.ListOffsetsRequest:
		req.ReplicaID = -1
		for _, t := range req.Topics {
			c.allowMirrorTopic(OpDescribe, t.Topic)
		}
	case *kmsg.FetchRequest:
		// A session would give access to the topics of the mirror's own fetchers.
		req.ReplicaID = -1
		req.SessionID = 0
		req.SessionEpoch = -1
		req.ForgottenTopics = nil
		req.MaxBytes = min(req.MaxBytes, relayFetchBytesMax)
		req.MinBytes = 0
		for _, t := range req.Topics {
			c.allowMirrorTopic(OpRead, t.Topic)
		}
	case *kmsg.DescribeConfigsRequest:
		for _, res := range req.Resources {
			c.require(res.ResourceType == kmsg.ConfigResourceTypeTopic)
			// Which topics the source mirrors itself.
			if !slices.Equal(res.ConfigNames, []string{messages.MirrorNameConfig}) {
				c.allowMirrorTopic(OpDescribeConfigs, res.ResourceName)
			}
		}
	case *kmsg.IncrementalAlterConfigsRequest:
		for _, res := range req.Resources {
			c.require(res.ResourceType == kmsg.ConfigResourceTypeTopic && len(res.Configs) == 1 &&
				res.Configs[0].Name == config.MirrorWriteFence)
			c.allowMirrorTopic(OpAlterConfigs, res.ResourceName)
		}
	case *kmsg.OffsetFetchRequest:
		if len(req.Groups) == 0 { // before v8
			c.allow(OpDescribe, KindGroup, req.Group)
		}
		for _, g := range req.Groups {
			c.allow(OpDescribe, KindGroup, g.Group)
		}
	case *kmsg.DescribeShareGroupOffsetsRequest:
		for _, g := range req.Groups {
			c.allow(OpDescribe, KindGroup, g.GroupID)
		}
	case *kmsg.DescribeGroupsRequest:
		c.allow(OpDescribe, KindGroup, req.Groups...)
	case *kmsg.ConsumerGroupDescribeRequest:
		c.allow(OpDescribe, KindGroup, req.Groups...)
	case *kmsg.ShareGroupDescribeRequest:
		c.allow(OpDescribe, KindGroup, req.GroupIDs...)
	default:
		c.require(false)
	}
}
