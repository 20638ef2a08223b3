package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/shard"
	"kagami/fsm"
	"kagami/fsm/mirrorstate"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
)

// Server answers the requests of one shard. *cluster.Bus is one.
type Server interface {
	MirrorRead(shard, epoch int32) string
	MirrorWrite(shard, epoch int32) string
	Serve(subject string, h func(ctx context.Context, payload []byte) []byte) (stop func(), err error)
}

const (
	stateGroupMax = 5000 // partition writes that one append combines
	stateQueueMax = 4096 // queued write requests above which requests are rejected
)

// coordinatorRequest carries the body of a WriteMirrorStates or ReadMirrorStates request.
type coordinatorRequest struct {
	write bool
	body  []byte
	reply chan<- []byte // buffered
}

// shardActor is the actor for one __mirror_state partition. Writes that arrive during an append
// are combined into the next one (group commit) and get their response once they are durable.
type shardActor struct {
	*shard.Lifecycle[mirrorstate.Shard]
	server Server
	clock  clock.Clock

	queue   []pendingRequest
	reads   []pendingRead // reads that wait for the append in flight
	storing *stateGroup
	tidy    bool // mirrors or topics may have been deleted since the last check
}

type pendingRequest struct {
	req    *wire.WriteMirrorStatesRequest
	writes []fsm.Write
	reply  chan<- []byte
}

type pendingRead struct {
	req   *wire.ReadMirrorStatesRequest
	reply chan<- []byte
}

// stateGroup is what one append stores.
type stateGroup struct {
	plan     mirrorstate.Plan
	requests []pendingRequest // answered with the plan's answers, in order
}

// Receive implements [actor.Actor].
func (s *shardActor) Receive(c actor.Context) {
	switch m := s.Next(c).(type) {
	case *actor.Started:
		s.serve(c)
	case coordinatorRequest:
		s.request(c, m)
	case shard.Loaded, shard.Prune:
		s.tidy = true
		s.next(c)
	case shard.Appended:
		s.finish(nil)
		s.answerReads()
		s.next(c)
	}
}

func (s *shardActor) replay(ctx context.Context, end int64) (*mirrorstate.Shard, error) {
	core := mirrorstate.NewShard(s.clock.Now().UnixNano()) // the ticket must differ for every load
	return core, s.ReplayRecords(ctx, end, func(rec batch.Record) error {
		r, err := DecodeStateRecord(rec)
		if err != nil {
			return err
		}
		return core.Apply(r)
	})
}

// unloaded fails the append in flight with err, and all other requests with a retriable error.
func (s *shardActor) unloaded(err error) {
	if s.storing != nil {
		s.finish(err)
	}
	for _, r := range s.queue {
		r.reply <- writeRefusal(r.req, s.CheckAvailable())
	}
	s.queue = nil
	s.answerReads()
}

// serve answers on the bus from the first moment: while the replay runs, with
// COORDINATOR_LOAD_IN_PROGRESS.
func (s *shardActor) serve(c actor.Context) {
	root, self := c.ActorSystem().Root, c.Self()
	handler := func(stopped <-chan struct{}, write bool) func(context.Context, []byte) []byte {
		return func(reqCtx context.Context, body []byte) []byte {
			reply := make(chan []byte, 1)
			root.Send(self, coordinatorRequest{write: write, body: body, reply: reply})
			select {
			case out := <-reply:
				return out
			case <-reqCtx.Done():
			case <-stopped:
			}
			return nil // the asking side repeats
		}
	}
	s.Go(c, func(ctx context.Context) any {
		for _, sub := range []struct {
			subject string
			write   bool
		}{{s.server.MirrorRead(s.Number, s.Epoch), false}, {s.server.MirrorWrite(s.Number, s.Epoch), true}} {
			stop, err := s.server.Serve(sub.subject, handler(ctx.Done(), sub.write))
			if err != nil {
				s.Log.Error("serve mirror states", zap.String("subject", sub.subject), zap.Error(err))
				continue
			}
			defer stop()
		}
		<-ctx.Done()
		return nil
	})
}

// request answers a read from what is stored, and queues a write.
func (s *shardActor) request(c actor.Context, m coordinatorRequest) {
	s.ReloadIfStale(c)
	if m.write {
		req := wire.NewPtrWriteMirrorStatesRequest()
		if err := req.ReadFrom(m.body); err != nil {
			resp := wire.NewWriteMirrorStatesResponse()
			text := err.Error()
			resp.ErrorCode, resp.ErrorMessage = kafkaInvalidRequest, &text
			m.reply <- resp.AppendTo(nil)
			return
		}
		lives, err := s.lives(), s.refuses()
		for _, t := range req.Topics {
			err = cmp.Or(err, checkCreation(lives, t.Name, t.CreatedAt))
		}
		switch {
		case err != nil:
			m.reply <- writeRefusal(req, err)
		default:
			s.queue = append(s.queue, pendingRequest{req: req, writes: writesOf(req, lives), reply: m.reply})
			s.next(c)
		}
		return
	}
	req := wire.NewPtrReadMirrorStatesRequest()
	if err := req.ReadFrom(m.body); err != nil {
		resp := wire.NewReadMirrorStatesResponse()
		text := err.Error()
		resp.ErrorCode, resp.ErrorMessage = kafkaInvalidRequest, &text
		m.reply <- resp.AppendTo(nil)
		return
	}
	if s.storing != nil {
		// That group was planned before this read: its records come first.
		s.reads = append(s.reads, pendingRead{req: req, reply: m.reply})
		return
	}
	s.read(req, m.reply)
}

func (s *shardActor) read(req *wire.ReadMirrorStatesRequest, reply chan<- []byte) {
	lives, err := s.lives(), s.refuses()
	for _, t := range req.Topics {
		err = cmp.Or(err, checkCreation(lives, t.Name, t.CreatedAt))
	}
	if err != nil {
		reply <- readAnswer(req, nil, 0, err)
		return
	}
	reply <- readAnswer(req, func(tp messages.TopicPartition, epoch int32, number int64) messages.PartitionState {
		created, ok := lives(tp.Topic)
		if !ok {
			created = messages.NoOffset
		}
		return s.Core.Read(req.MirrorName, tp, created, epoch, number)
	}, s.Core.Ticket(), nil)
}

// checkCreation makes a leader retry while it and the coordinator know different topics of
// the same name. Leader epochs restart with a recreated topic, so a state or fence that is
// attributed to the wrong one would lock out the new topic's leader.
func checkCreation(lives mirrorstate.Lives, topic string, createdAt int64) error {
	if known, _ := lives(topic); createdAt > 0 && createdAt != known {
		return fmt.Errorf("topic %s was just created or deleted: %w", topic, messages.ErrCoordinatorLoading)
	}
	return nil
}

func (s *shardActor) answerReads() {
	reads := s.reads
	s.reads = nil
	for _, r := range reads {
		s.read(r.req, r.reply)
	}
}

func (s *shardActor) refuses() error {
	err := s.CheckAvailable()
	if err == nil && len(s.queue) >= stateQueueMax {
		err = fmt.Errorf("shard %d has %d queued requests: %w", s.Number, len(s.queue), messages.ErrTimedOut)
	}
	return err
}

// lives tells a topic's life by the newest image.
func (s *shardActor) lives() mirrorstate.Lives {
	image := s.Image()
	return func(topic string) (int64, bool) {
		t := image.Topic(topic)
		if t == nil {
			return messages.NoOffset, false
		}
		return t.CreatedAt, true
	}
}

// next stores the next group, unless one is on its way: first what is gone, then
// what waits.
func (s *shardActor) next(c actor.Context) {
	for s.Idle() {
		if s.ReloadIfStale(c); s.Core == nil {
			return
		}
		switch {
		case s.tidy:
			s.tidy = false
			s.store(c, stateGroup{plan: s.gone()})
		case len(s.queue) > 0:
			s.store(c, s.takeGroup())
		default:
			return
		}
	}
}

// gone plans tombstones of deleted mirrors and drops what deleted topics left.
func (s *shardActor) gone() mirrorstate.Plan {
	image := s.Image()
	var plan mirrorstate.Plan
	for _, mirror := range s.Core.Stale(func(name string) bool { return image.Mirror(name) != nil }) {
		plan.Records = append(plan.Records, s.Core.PlanDeleteMirror(mirror, "mirror deleted").Records...)
	}
	if len(plan.Records) > 0 {
		s.tidy = true // topics after the tombstones are stored
		return plan
	}
	return s.Core.PlanForget(s.lives(), "topic deleted")
}

func (s *shardActor) takeGroup() stateGroup {
	var g stateGroup
	var writes []fsm.Write
	n := 0
	for _, r := range s.queue {
		if n > 0 && len(writes)+len(r.writes) > stateGroupMax {
			break
		}
		writes = append(writes, r.writes...)
		n++
	}
	g.requests = append(g.requests, s.queue[:n]...)
	s.queue = append(s.queue[:0:0], s.queue[n:]...)
	g.plan = s.Core.Plan(writes)
	return g
}

// store appends a group's records, or answers at once where none are due.
func (s *shardActor) store(c actor.Context, g stateGroup) {
	s.storing = &g
	if len(g.plan.Records) == 0 {
		s.finish(nil)
		s.answerReads()
		return
	}
	millis := s.clock.Now().UnixMilli()
	var batches []byte
	for _, r := range g.plan.Records {
		b, err := encodeStateRecord(r, millis)
		if err != nil {
			s.finish(err)
			s.answerReads()
			return
		}
		batches = append(batches, b...)
	}
	s.Append(c, batches, "append")
}

// stateAppendBytesMax fits into a journal of the smallest configurable size.
const stateAppendBytesMax = 480 << 10

// finish commits the group, or not, and answers its requests.
func (s *shardActor) finish(err error) {
	g := s.storing
	s.storing = nil
	if err == nil {
		s.Core.Commit(g.plan)
	} else if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		err = fmt.Errorf("append mirror states: %w", messages.ErrTimedOut)
	}
	answers := g.plan.Answers
	for _, r := range g.requests {
		if err != nil {
			r.reply <- writeRefusal(r.req, err)
			continue
		}
		r.reply <- writeAnswer(r.req, answers[:len(r.writes)])
		answers = answers[len(r.writes):]
		actors.FaultPoint("coordinator", "answer", "after")
	}
}
