package stream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/bus"
	"kagami/cluster/journal"
	"kagami/messages"
)

// Error codes of the JetStream API.
const (
	codeNoPeers        jetstream.ErrorCode = 10005 // not enough servers for the requested replicas
	codeNotAvailable   jetstream.ErrorCode = 10008 // the Raft group that manages JetStream's streams has no leader
	codeNotLeader      jetstream.ErrorCode = 10009
	codeNoResources    jetstream.ErrorCode = 10023
	codeNoMessage      jetstream.ErrorCode = 10037
	codeMessageSize    jetstream.ErrorCode = 10054 // the message exceeds the stream's max_msg_size
	codeStreamExists   jetstream.ErrorCode = 10058 // the stream exists with a different configuration
	codeStreamNotFound jetstream.ErrorCode = 10059
	// The message could not be stored, for example because the stream is full.
	codeStoreFailed   jetstream.ErrorCode = 10077
	codeStreamOffline jetstream.ErrorCode = 10118
	codeIDInProcess   jetstream.ErrorCode = 10158
	codeTooMany       jetstream.ErrorCode = 10167
)

// isAPIError reports whether err is a JetStream error with one of the codes.
func isAPIError(err error, codes ...jetstream.ErrorCode) bool {
	var e *jetstream.APIError
	return errors.As(err, &e) && slices.Contains(codes, e.ErrorCode)
}

// Retriable reports whether err is transient, such as a missing leader or quorum, a timeout or a
// reconnect.
func Retriable(err error) bool {
	return isAPIError(err, codeNoPeers, codeNotAvailable, codeNotLeader, codeNoResources, codeStreamOffline) ||
		errors.Is(err, nats.ErrNoResponders) || errors.Is(err, errAttemptTimedOut) || errors.Is(err, bus.ErrNoLeader) ||
		errors.Is(err, nats.ErrDisconnected) || errors.Is(err, nats.ErrConnectionReconnecting) ||
		errors.Is(err, nats.ErrReconnectBufExceeded)
}

var (
	errAttemptTimedOut = errors.New("JetStream request timed out")
)

const (
	retryWaitMin   = 20 * time.Millisecond
	retryWaitMax   = 500 * time.Millisecond
	retryWarnAfter = 5 * time.Second // long enough that a normal leader election causes no warning
)

// retry calls f until it succeeds or fails permanently. If ctx is cancelled, the error wraps both
// its cause and the last failure.
func (c *Client) retry(ctx context.Context, f func(ctx context.Context) error) error {
	began := c.opts.Clock.Now()
	warned := false
	for wait := retryWaitMin; ; wait = min(2*wait, retryWaitMax) {
		err := f(ctx)
		if err == nil || !Retriable(err) {
			return err
		}
		if !warned && c.opts.Clock.Now().Sub(began) > retryWarnAfter {
			warned = true
			c.log.Warn("JetStream request keeps failing; still retrying", zap.Error(err))
		}
		if cause := c.opts.Clock.Sleep(ctx, wait); cause != nil {
			return fmt.Errorf("%w (last: %w)", cause, err)
		}
	}
}

// tryAPI makes one request to the JetStream API. response may be nil.
func (c *Client) tryAPI(ctx context.Context, subject string, request, response any) error {
	var payload []byte
	if request != nil {
		var err error
		if payload, err = json.Marshal(request); err != nil {
			return fmt.Errorf("encode request %s: %w", subject, err)
		}
	}
	reply, err := c.request(ctx, &nats.Msg{Subject: "$JS.API." + subject, Data: payload})
	if err != nil {
		return err
	}
	var outcome struct {
		Error *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(reply.Data, &outcome); err != nil {
		return fmt.Errorf("decode response to %s: %w", subject, err)
	}
	if outcome.Error != nil {
		return outcome.Error
	}
	if response == nil {
		return nil
	}
	if err := json.Unmarshal(reply.Data, response); err != nil {
		return fmt.Errorf("decode response to %s: %w", subject, err)
	}
	return nil
}

// request makes a single attempt, bounded by RequestTimeout.
func (c *Client) request(ctx context.Context, m *nats.Msg) (*nats.Msg, error) {
	try, cancel := context.WithTimeoutCause(ctx, c.opts.RequestTimeout, errAttemptTimedOut)
	defer cancel()
	reply, err := c.read.RequestMsgWithContext(try, m)
	switch {
	case err == nil:
		return reply, nil
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case try.Err() != nil, errors.Is(err, nats.ErrTimeout):
		return nil, fmt.Errorf("%s: %w", m.Subject, errAttemptTimedOut)
	case errors.Is(err, nats.ErrConnectionClosed):
		return nil, cluster.ErrClosed
	default:
		return nil, err
	}
}

// try makes one request about the stream, such as "INFO". It returns ErrNoStream only if the leader
// of JetStream's metadata confirms that the stream does not exist. A server with an empty disk also
// reports a missing stream, between learning of the stream and creating its replica.
func (st *Stream) try(ctx context.Context, operation string, request, response any) error {
	err := st.streams.tryAPI(ctx, "STREAM."+operation+"."+st.stream, request, response)
	if !isAPIError(err, codeStreamNotFound) {
		return err
	}
	var names struct {
		Streams []string `json:"streams"`
	}
	if err := st.streams.tryAPI(ctx, "STREAM.NAMES", map[string]string{"subject": st.subject}, &names); err != nil {
		return err
	}
	if slices.Contains(names.Streams, st.stream) {
		return bus.ErrNoLeader
	}
	return ErrNoStream
}

// call is try with retries.
func (st *Stream) call(ctx context.Context, operation string, request, response any) error {
	return st.streams.retry(ctx, func(ctx context.Context) error { return st.try(ctx, operation, request, response) })
}

func (st *Stream) info(ctx context.Context) (*jetstream.StreamInfo, error) {
	return st.awaitInfo(ctx, func(*jetstream.StreamInfo) bool { return true })
}

// leaderInfo requests the stream's info, and retries until the response comes from the stream's
// leader. Other servers can respond with stale data: any replica during an election, and the
// preferred leader for 10 s after it starts.
func (st *Stream) leaderInfo(ctx context.Context) (*jetstream.StreamInfo, error) {
	return st.awaitInfo(ctx, isFromLeader)
}

// quorumInfo requests the stream's info, and retries until the response comes from a leader that
// was recently in contact with a quorum. That condition excludes a partitioned or paused leader,
// which may not know that it was replaced.
func (st *Stream) quorumInfo(ctx context.Context) (*jetstream.StreamInfo, error) {
	return st.awaitInfo(ctx, func(info *jetstream.StreamInfo) bool {
		return isFromLeader(info) && hasQuorum(info, st.streams.server.ElectionTimeout())
	})
}

func (st *Stream) awaitInfo(
	ctx context.Context, accept func(*jetstream.StreamInfo) bool,
) (*jetstream.StreamInfo, error) {
	info := new(jetstream.StreamInfo)
	err := st.streams.retry(ctx, func(ctx context.Context) error {
		*info = jetstream.StreamInfo{}
		if err := st.try(ctx, "INFO", nil, info); err != nil {
			return err
		}
		if !accept(info) {
			return bus.ErrNoLeader
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return info, nil
}

// isFromLeader reports whether the stream's leader sent info. The responding server omits itself
// from the replica list, so the leader is missing from that list only in its own response.
func isFromLeader(info *jetstream.StreamInfo) bool {
	return info.Cluster != nil && info.Cluster.Leader != "" &&
		!slices.ContainsFunc(info.Cluster.Replicas, func(p *jetstream.PeerInfo) bool {
			return p.Name == info.Cluster.Leader
		})
}

// hasQuorum reports whether a majority of a stream's replicas have responded to its leader so
// recently that they cannot have elected another leader.
func hasQuorum(info *jetstream.StreamInfo, electionTimeout time.Duration) bool {
	quorumAge := electionTimeout * 7 / 8
	heard := 1
	peers := len(info.Cluster.Replicas) + 1
	for _, p := range info.Cluster.Replicas {
		if !p.Offline && p.Active < quorumAge {
			heard++
		}
	}
	return heard > peers/2
}

// State reports a stream replica as following its leader if it has responded within
// followingSilenceMax and trails by at most followingLagMax Raft entries.
const (
	followingSilenceMax = 2 * time.Second
	followingLagMax     = 32
)

// State returns the stream's size and replication status from its leader.
func (st *Stream) State(ctx context.Context) (journal.StreamState, error) {
	info, err := st.leaderInfo(ctx)
	if err != nil {
		return journal.StreamState{}, fmt.Errorf("read state of journal %s: %w", st.name, err)
	}
	out := journal.StreamState{
		Bytes:        info.State.Bytes,
		Replicas:     info.Config.Replicas,
		MessageCount: info.State.Msgs,
		Moving:       info.Cluster.Desired != nil,
	}
	out.First, out.Last = bounds(info)
	var isNode bool
	if out.Leader, isNode = bus.NodeOfServer(info.Cluster.Leader); !isNode {
		out.Leader = messages.NoNode // the leader is an external NATS server, which has no Kagami node ID
	}
	if isNode {
		out.Current = []messages.NodeID{out.Leader}
		out.Following = []messages.NodeID{out.Leader}
	}
	for _, p := range info.Cluster.Replicas {
		id, ok := bus.NodeOfServer(p.Name)
		if !ok || p.Offline || p.Pending {
			continue
		}
		if p.Current || (p.Active > 0 && p.Active < followingSilenceMax && p.Lag <= followingLagMax) {
			out.Following = append(out.Following, id)
		}
		if p.Current {
			out.Current = append(out.Current, id)
		}
	}
	slices.Sort(out.Current)
	slices.Sort(out.Following)
	return out, nil
}
