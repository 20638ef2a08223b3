package group

import (
	"cmp"
	"context"
	"fmt"

	"github.com/asynkron/protoactor-go/actor"

	"kagami/actors"
	"kagami/actors/lifecycle"
	"kagami/cluster/replica"
	"kagami/fsm/group"
	"kagami/internal/invariant"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/groups"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// groupShard is the actor that coordinates the groups of one __consumer_offsets partition. When the
// actor reloads its state from the log, it restores the stored members. Members that were still
// joining have to join again.
type groupShard struct {
	*lifecycle.Server[group.Core, groups.Request, groups.Response, group.Write]
	owner *Coordinator
}

func (co *Coordinator) newShard(env lifecycle.Env) actor.Actor {
	s := &groupShard{owner: co}
	s.Server = lifecycle.NewServer(env, lifecycle.ServerHooks[group.Core, groups.Request, groups.Response, group.Write]{
		Replay: s.replay, Reject: groups.ErrorResponse, Encode: encodeGroupWrites,
		ExpireInterval: co.retentionCheckInterval,
		Memory: &lifecycle.MemoryHooks[group.Core, groups.Request]{
			Limit: func() int64 { return co.current.Load().bytesMax }, Size: (*group.Core).Bytes,
			Growth: (*group.Core).Growth,
		},
	})
	return s
}

// Receive implements [actor.Actor].
func (s *groupShard) Receive(c actor.Context) {
	event := s.Next(c)
	if event == nil || s.Core == nil {
		return
	}
	s.Core.SetConfig(s.owner.settings())
	s.Core.SetTopics(s.owner.topics.Load())
	switch m := event.(type) {
	case lifecycle.Loaded:
		s.Core.Loaded(s.NowMillis())
		s.pruneDeletedTopics()
	case lifecycle.Request[groups.Request]:
		if err := cmp.Or(s.checkCommitFence(m.Body), s.checkTxn(m.Body)); err != nil {
			s.Reply(m.Ticket, groups.ErrorResponse(m.Body, err))
			return
		}
		s.applyEffects(s.Core.Handle(s.NowMillis(), group.Ticket(m.Ticket), newMemberID(m.Body), m.Body))
	case lifecycle.Stored[group.Write]:
		for _, w := range m {
			s.applyEffects(s.Core.Stored(s.NowMillis(), w.ID))
		}
	case lifecycle.Tick:
		s.applyEffects(s.Core.Tick(s.NowMillis()))
	case lifecycle.Expire:
		s.applyEffects(s.Core.Expire(s.NowMillis()))
	case lifecycle.Prune:
		s.pruneDeletedTopics()
	}
	s.Flush(c)
	if millis, ok := s.Core.Wake(); ok {
		s.WakeAt(c, millis)
	}
}

// checkCommitFence rejects a commit with an offset that a return would not copy. The check is made in the actor, so
// that a later reading of the offsets misses no commit that has passed it.
func (s *groupShard) checkCommitFence(req groups.Request) error {
	commit, _ := req.(groups.Commit)
	kind := messages.PlainCommits
	if commit.Txn != nil {
		kind = messages.TransactionalCommits
	}
	image := s.owner.topics.Load().image
	for _, p := range commit.Positions {
		if err := metadata.CheckCommit(image, p.Topic, kind); err != nil {
			return err
		}
	}
	return nil
}

func (s *groupShard) applyEffects(e group.Effects) {
	for _, r := range e.Replies {
		s.Reply(int64(r.Ticket), r.Response)
	}
	s.Enqueue(e.Writes)
}

// pruneDeletedTopics removes the committed offsets of deleted topics, if this node still leads the
// __consumer_offsets partition.
func (s *groupShard) pruneDeletedTopics() {
	image := s.owner.topics.Load().image
	if s.Replica.Leads() {
		s.applyEffects(s.Core.TopicsGone(func(topic string) bool { return image.Topic(topic) != nil }))
	}
}

func (s *groupShard) replay(ctx context.Context, end int64) (*group.Core, error) {
	defer actors.FaultPoint("groups", "load", "after")
	core := group.New(s.owner.settings())
	return core, s.ReplayBatches(ctx, end, func(h batch.Header, raw []byte) error {
		if h.IsControl() {
			replayGroupMarker(core, h, raw)
			return nil
		}
		return s.ApplyRecords(raw, func(rec batch.Record) error {
			r, err := wire.DecodeGroupRecord(rec.Key, rec.Value)
			switch {
			case err != nil:
				return err
			case h.IsTransactional():
				core.ApplyTxn(h.ProducerID, r)
			default:
				core.ApplyLoaded(r)
			}
			return nil
		})
	})
}

func encodeGroupWrites(queue []group.Write, millis int64) (n int, batches []byte, effect string) {
	for ; n < len(queue) && len(batches) < lifecycle.AppendBytesTarget; n++ {
		batches = appendGroupBatch(batches, queue[n], millis)
	}
	return n, batches, faultPointName(queue[0])
}

// newMemberID returns a random UUID if a request may need one.
func newMemberID(req groups.Request) string {
	if _, isClamp := req.(groups.Clamp); isClamp { // every truncation sends two to every shard
		return ""
	}
	b := messages.NewTopicID()
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

// appendGroupBatch encodes one write as a single batch, which makes it atomic.
func appendGroupBatch(dst []byte, w group.Write, millis int64) []byte {
	if w.Marker != nil {
		return append(dst, replica.MarkerBatch(*w.Marker, millis)...)
	}
	out := make([]batch.Record, 0, len(w.Records))
	for _, r := range w.Records {
		key, value := wire.EncodeGroupRecord(r)
		out = append(out, batch.Record{Timestamp: millis, Key: key, Value: value})
	}
	return batch.Append(dst, groupBatchProps(w), out...)
}

func faultPointName(w group.Write) string {
	switch {
	case !invariant.FaultPoints:
		return ""
	case w.Marker != nil:
		return "store(" + actors.MarkerName(*w.Marker) + ")"
	case len(w.Records) == 0:
		return "store(nothing)"
	case w.Txn != nil:
		return "store(pending " + w.Records[0].Kind.String() + ")"
	default:
		return "store(" + w.Records[0].Kind.String() + ")"
	}
}
