package broker

// This file has what ShareFetch and ShareAcknowledge have in common: sessions and acknowledgements.

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/broker/share"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

const (
	// shareStoreTimeout limits a write of share state. The write continues if the client disconnects,
	// because other consumers' acknowledgements may be part of it.
	shareStoreTimeout = 15 * time.Second
	// shareLoadWait limits how long one pass over a request's partitions waits for their stored states. A
	// client that times out loses the records of the other partitions, and that counts as a delivery.
	shareLoadWait = 2 * time.Second
)

// shareRequest is a ShareFetch or ShareAcknowledge request in progress.
type shareRequest struct {
	s        *Server
	r        *request
	settings config.ShareSettings
	session  *share.Session
	// targets holds the partitions that the request names or fetches, in the order of the response.
	targets []*shareTarget
	byRef   map[share.Ref]*shareTarget
	stores  sync.WaitGroup // the writes of share state that must end before the response is sent
}

// shareTarget holds the request parameters and the result for one partition.
type shareTarget struct {
	share.Ref
	acks    []share.Ack
	ackErr  error
	replica Partition
	state   *share.Partition // nil if err is set
	err     error
	share.Delivery
}

func (s *Server) newShareRequest(r *request) *shareRequest {
	return &shareRequest{s: s, r: r, byRef: map[share.Ref]*shareTarget{}}
}

func (q *shareRequest) target(ref share.Ref) *shareTarget {
	t := q.byRef[ref]
	if t == nil {
		t = &shareTarget{Ref: ref}
		q.byRef[ref] = t
		q.targets = append(q.targets, t)
	}
	return t
}

// begin authorizes the request and opens or continues its session. It returns the partitions to fetch.
func (q *shareRequest) begin(
	ctx context.Context, group, member *string, session share.Request,
) (fetch []share.Ref, err error) {
	session.Group = stringOrEmpty(group)
	session.Member = stringOrEmpty(member)
	session.Connection = q.r.conn.id
	switch {
	case group == nil:
		return nil, fmt.Errorf("%w: GroupId can't be null", messages.ErrInvalidRequest)
	case !q.s.allowed(q.r, OpRead, KindGroup, session.Group):
		return nil, q.r.denied(OpRead, KindGroup, session.Group)
	case session.Member == "" || len(session.Member) > groups.ShareMemberIDMax || len(session.Group) > math.MaxInt16:
		return nil, fmt.Errorf("%w: MemberId must have 1 to %d characters, and GroupId at most %d",
			messages.ErrInvalidRequest, groups.ShareMemberIDMax, math.MaxInt16)
	case session.Epoch == share.EpochOpen && q.r.body.Key() == kmsg.ShareAcknowledge.Int16():
		return nil, fmt.Errorf("%w: only ShareFetch can open a session", share.ErrSessionEpoch)
	}
	q.settings = q.s.shareSettings(q.r.conn, session.Group)
	session.DeliveryLimit = q.settings.DeliveryLimit
	q.r.conn.hasShareSession = true
	q.session, fetch, err = q.s.shares.Begin(ctx, session)
	return fetch, err
}

// cachedShareSettings holds a share group's settings as of one offset of the metadata log.
type cachedShareSettings struct {
	group    string
	offset   int64
	settings config.ShareSettings
}

func (s *Server) shareSettings(c *conn, group string) config.ShareSettings {
	img := s.image()
	if cached := c.shareSettings; cached == nil || cached.group != group || cached.offset != img.Offset() {
		node := config.BrokerValues(img.BrokerConfig(s.cfg.NodeID), s.cfg.StaticConfigs)
		c.shareSettings = &cachedShareSettings{
			group:    group,
			offset:   img.Offset(),
			settings: config.ShareValues(img.GroupConfigs()[group], node),
		}
	}
	return c.shareSettings.settings
}

// resolve looks up a target's leader replica and share-partition, or sets its error.
func (q *shareRequest) resolve(t *shareTarget, loadBy time.Time) (share.Access, bool) {
	topic := q.s.image().TopicByID(t.Topic)
	t.state = nil
	switch {
	case topic == nil:
		t.err = messages.ErrUnknownTopicID
	case !q.s.allowed(q.r, OpRead, KindTopic, topic.Name):
		t.err = messages.ErrTopicNotAuthorized
	default:
		t.replica, t.err = q.s.leaderReplica(topic, t.Partition, messages.NoEpoch)
	}
	if t.err == nil { // this also stops deliveries, whose limit would otherwise archive the unacknowledged records
		t.err = metadata.CheckCommit(q.s.image(), topic.Name, messages.PlainCommits)
	}
	if t.err == nil {
		t.state, t.err = q.s.shares.Partition(q.session, t.Ref)
	}
	t.err = shareError(t.err)
	return share.Access{Replica: t.replica, Session: q.session, Settings: q.settings, Deadline: loadBy}, t.err == nil
}

// shareError returns the error to report for a partition. Clients treat most codes as fatal, so a
// failure that passes by itself is reported as NOT_LEADER_OR_FOLLOWER, which they retry.
func shareError(err error) error {
	for _, final := range []error{
		messages.ErrUnknownTopicID, messages.ErrUnknownTopicOrPartition, messages.ErrTopicNotAuthorized,
		share.ErrNotAcquired, persistence.ErrCorrupt, persistence.ErrStorage,
	} {
		if err == nil || errors.Is(err, final) {
			return err
		}
	}
	return fmt.Errorf("%w: %s", messages.ErrNotLeader, err.Error())
}

// checkAcks validates the acknowledgements of one partition. renew is the request's IsRenewAck.
func checkAcks(acks []share.Ack, renew bool) error {
	next := int64(0)
	for _, a := range acks {
		ascends := a.First >= next && a.Last >= a.First && a.Last != math.MaxInt64
		typesFit := len(a.Types) == 1 || int64(len(a.Types))-1 == a.Last-a.First
		if !ascends || !typesFit {
			return fmt.Errorf("%w: acknowledgement batches must ascend, and have one type or one for each offset",
				messages.ErrInvalidRequest)
		}
		for _, t := range a.Types {
			isKnown := t >= share.AckGap && t <= share.AckRenew
			if !isKnown || (t == share.AckRenew && !renew) {
				return fmt.Errorf("%w: acknowledgement type %d", messages.ErrInvalidRequest, t)
			}
		}
		next = a.Last + 1
	}
	return nil
}

// acknowledge applies the request's acknowledgements and starts storing them. Their results are final
// once q.stores is done.
func (q *shareRequest) acknowledge(ctx context.Context, renew bool) {
	loadBy := q.s.clock.Now().Add(shareLoadWait)
	for _, t := range q.targets {
		if len(t.acks) == 0 {
			continue
		}
		access, ok := q.resolve(t, loadBy)
		t.ackErr = t.err
		if ok {
			t.ackErr = checkAcks(t.acks, renew)
		}
		if t.ackErr != nil {
			continue
		}
		store, err := t.state.Acknowledge(ctx, access, t.acks)
		t.ackErr = shareError(err)
		if err == nil {
			q.store(ctx, store, &t.ackErr)
		}
	}
}

// store runs a write of share state in the background and puts its error in result.
func (q *shareRequest) store(ctx context.Context, write func(context.Context) error, result *error) {
	q.stores.Go(func() {
		defer q.r.recoverPanic(result)
		ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), shareStoreTimeout, messages.ErrTimedOut)
		defer cancel()
		*result = shareError(write(ctx))
	})
}

// finish waits for the writes of share state, and closes the session if the request asks for that.
func (q *shareRequest) finish(ctx context.Context, epoch int32) {
	q.stores.Wait()
	if epoch == share.EpochClose {
		q.s.shares.End(ctx, q.session)
	}
}

// currentLeader returns the leader to report with an error (KIP-951), and adds its address to nodes.
// Without such a leader it returns -1 twice.
func (q *shareRequest) currentLeader(t *shareTarget, nodes map[messages.NodeID]nodeAddress) (id, epoch int32) {
	img := q.s.image()
	topic := img.TopicByID(t.Topic)
	if topic == nil || !errors.Is(t.err, messages.ErrNotLeader) {
		return -1, -1
	}
	p, _ := topic.Partition(t.Partition)
	address, ok := q.s.addressOf(img.Node(p.Leader), q.r.listener)
	if !ok || p.Leader == q.s.cfg.NodeID {
		return -1, -1
	}
	nodes[p.Leader] = address
	return int32(p.Leader), p.LeaderEpoch
}

// endShareSessions releases the records of the share consumers that used a closed connection.
func (c *conn) endShareSessions(ctx context.Context) {
	if !c.hasShareSession {
		return
	}
	timeout := shareStoreTimeout
	select {
	case <-c.s.stopping:
		timeout = time.Second // an unreachable coordinator must not hold up the shutdown
	default:
	}
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), timeout, messages.ErrTimedOut)
	defer cancel()
	c.s.shares.Disconnect(ctx, c.id)
}
