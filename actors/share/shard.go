package share

import (
	"context"

	"github.com/asynkron/protoactor-go/actor"

	"kagami/actors"
	"kagami/actors/lifecycle"
	"kagami/fsm/sharestate"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/groups"
	"kagami/messages/wire"
)

// shareStateShard is the actor that coordinates one __share_group_state partition.
type shareStateShard struct {
	*lifecycle.Server[sharestate.Core, groups.ShareStates, *groups.ShareStatesResponse, sharestate.Write]
}

func newShareShard(env lifecycle.Env) actor.Actor {
	s := &shareStateShard{}
	s.Server = lifecycle.NewServer(env,
		lifecycle.ServerHooks[sharestate.Core, groups.ShareStates, *groups.ShareStatesResponse, sharestate.Write]{
			Replay: s.replay, Encode: encodeShareWrites,
			Reject: func(_ groups.ShareStates, err error) *groups.ShareStatesResponse {
				return &groups.ShareStatesResponse{Err: err}
			},
		})
	return s
}

// Receive implements [actor.Actor].
func (s *shareStateShard) Receive(c actor.Context) {
	switch m := s.Next(c).(type) {
	case lifecycle.Loaded, lifecycle.Prune:
		image := s.Image()
		if s.Replica.Leads() {
			s.applyEffects(s.Core.TopicsGone(func(id messages.TopicID) bool { return image.TopicByID(id) != nil }))
		}
	case lifecycle.Request[groups.ShareStates]:
		if err := s.checkMirror(m.Body); err != nil {
			s.Reply(m.Ticket, &groups.ShareStatesResponse{Err: err})
			return
		}
		s.applyEffects(s.Core.Handle(s.NowMillis(), sharestate.Ticket(m.Ticket), m.Body))
	case lifecycle.Stored[sharestate.Write]:
		for _, w := range m {
			s.applyEffects(s.Core.Stored(w.ID))
		}
	}
	s.Flush(c)
}

// checkMirror rejects the offsets that a former coordinator of a mirror has copied.
func (s *shareStateShard) checkMirror(r groups.ShareStates) error {
	if r.Mirror == "" {
		return nil
	}
	return actors.CheckCoordinatorEpoch(s.Image(), r.Mirror, r.CoordinatorEpoch)
}

func (s *shareStateShard) applyEffects(e sharestate.Effects) {
	for _, r := range e.Replies {
		s.Reply(int64(r.Ticket), r.Response)
	}
	s.Enqueue(e.Writes)
}

func (s *shareStateShard) replay(ctx context.Context, end int64) (*sharestate.Core, error) {
	core := sharestate.New(s.Epoch)
	return core, s.ReplayRecords(ctx, end, func(rec batch.Record) error {
		r, err := wire.DecodeShareRecord(rec.Key, rec.Value)
		if err == nil {
			core.Apply(r)
		}
		return err
	})
}

func encodeShareWrites(queue []sharestate.Write, millis int64) (n int, batches []byte, effect string) {
	for ; n < len(queue) && len(batches) < lifecycle.AppendBytesTarget; n++ {
		records := make([]batch.Record, 0, len(queue[n].Records))
		for _, r := range queue[n].Records {
			key, value := wire.EncodeShareRecord(r)
			records = append(records, batch.Record{Timestamp: millis, Key: key, Value: value})
		}
		batches = batch.Append(batches, batch.Plain(), records...)
	}
	return n, batches, "append"
}
