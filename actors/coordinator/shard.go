package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/lifecycle"
	"kagami/fsm"
	"kagami/fsm/mirrorstate"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
)

// Server is the part of the bus on which the mirror coordinator receives requests.
type Server interface {
	MirrorRead(shard, epoch int32) string
	MirrorWrite(shard, epoch int32) string
	Serve(subject string, h func(ctx context.Context, payload []byte) []byte) (stop func(), err error)
}

const (
	groupWritesMax = 5000 // maximum number of partition state writes that are combined into one append
	stateQueueMax  = 4096 // maximum number of queued write requests; further requests are rejected
)

// coordinatorRequest carries the body of a WriteMirrorStates or ReadMirrorStates request.
type coordinatorRequest struct {
	write bool
	body  []byte
	reply chan<- []byte // receives the encoded response; buffered so that the actor never blocks
}

// shardActor is the actor for one __mirror_state partition. Writes that arrive during an append
// are combined into the next one (group commit) and get their response once they are durable.
type shardActor struct {
	*lifecycle.Lifecycle[mirrorstate.Shard]
	server Server
	clock  clock.Clock

	queue      []pendingRequest
	reads      []pendingRead // reads that wait for the append in flight
	points     []pointCall
	inFlight   *writeGroup
	needsPrune bool // set if mirrors or topics may have been deleted, so that their states must be removed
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

// writeGroup is the set of write requests that share one append.
type writeGroup struct {
	plan     mirrorstate.Plan
	requests []pendingRequest     // the combined requests, in the same order as plan.Results
	point    chan<- pointResponse // set instead if the plan stores a consistent point
}

// Receive implements [actor.Actor].
func (s *shardActor) Receive(c actor.Context) {
	switch m := s.Next(c).(type) {
	case *actor.Started:
		s.serve(c)
	case coordinatorRequest:
		s.handleRequest(c, m)
	case pointCall:
		if err := s.CheckAvailable(); err != nil {
			m.Reply <- pointResponse{err: err}
			return
		}
		s.points = append(s.points, m)
		s.flush(c)
	case lifecycle.Loaded, lifecycle.Prune:
		s.needsPrune = true
		s.flush(c)
	case lifecycle.Appended:
		s.finishWriteGroup(nil)
		s.servePendingReads()
		s.flush(c)
	}
}

func (s *shardActor) replay(ctx context.Context, end int64) (*mirrorstate.Shard, error) {
	// The current time serves as a unique id (ticket) of this replay. Reads return the ticket and
	// writes send it back, so a write that is based on a read before this replay is rejected.
	core := mirrorstate.NewShard(s.clock.Now().UnixNano())
	return core, s.ReplayRecords(ctx, end, func(rec batch.Record) error {
		r, err := DecodeStateRecord(rec)
		if err != nil {
			return err
		}
		return core.Apply(r)
	})
}

// failPendingRequests fails the append in flight with err, and all other requests with a retriable error.
func (s *shardActor) failPendingRequests(err error) {
	if s.inFlight != nil {
		s.finishWriteGroup(err)
	}
	for _, r := range s.queue {
		r.reply <- encodeWriteError(r.req, s.CheckAvailable())
	}
	for _, p := range s.points {
		p.Reply <- pointResponse{err: err}
	}
	s.queue = nil
	s.points = nil
	s.servePendingReads()
}

// serve subscribes to the bus subjects of this __mirror_state partition until the actor stops.
// Requests that arrive while the log is being replayed get COORDINATOR_LOAD_IN_PROGRESS.
func (s *shardActor) serve(c actor.Context) {
	root := c.ActorSystem().Root
	self := c.Self()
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
			return nil // an empty response makes the client retry
		}
	}
	s.Go(c, func(ctx context.Context) any {
		for _, sub := range []struct {
			subject string
			write   bool
		}{{s.server.MirrorRead(s.Number, s.Epoch), false}, {s.server.MirrorWrite(s.Number, s.Epoch), true}} {
			stop, err := s.server.Serve(sub.subject, handler(ctx.Done(), sub.write))
			if err != nil {
				s.Log.Error("the mirror coordinator cannot subscribe to a bus subject; "+
					"partition state requests to it will fail", zap.String("subject", sub.subject), zap.Error(err))
				continue
			}
			defer stop()
		}
		<-ctx.Done()
		return nil
	})
}

// handleRequest decodes a request, then queues a write or serves a read.
func (s *shardActor) handleRequest(c actor.Context, m coordinatorRequest) {
	s.ReloadIfStale(c)
	if m.write {
		req := wire.NewPtrWriteMirrorStatesRequest()
		if err := req.ReadFrom(m.body); err != nil {
			resp := wire.NewWriteMirrorStatesResponse()
			resp.ErrorCode = kafkaInvalidRequest
			resp.ErrorMessage = new(err.Error())
			m.reply <- resp.AppendTo(nil)
			return
		}
		lookup := s.topicLookup()
		err := s.checkAccepting()
		for _, t := range req.Topics {
			err = cmp.Or(err, checkTopicCreation(lookup, t.Name, t.CreatedAt))
		}
		switch {
		case err != nil:
			m.reply <- encodeWriteError(req, err)
		default:
			s.queue = append(s.queue, pendingRequest{req: req, writes: decodeWrites(req, lookup), reply: m.reply})
			s.flush(c)
		}
		return
	}
	req := wire.NewPtrReadMirrorStatesRequest()
	if err := req.ReadFrom(m.body); err != nil {
		resp := wire.NewReadMirrorStatesResponse()
		resp.ErrorCode = kafkaInvalidRequest
		resp.ErrorMessage = new(err.Error())
		m.reply <- resp.AppendTo(nil)
		return
	}
	if s.inFlight != nil {
		// Delay the read until the append in flight has finished. The read must see those writes,
		// because they were accepted before it.
		s.reads = append(s.reads, pendingRead{req: req, reply: m.reply})
		return
	}
	s.serveRead(req, m.reply)
}

func (s *shardActor) serveRead(req *wire.ReadMirrorStatesRequest, reply chan<- []byte) {
	lookup := s.topicLookup()
	err := s.checkAccepting()
	for _, t := range req.Topics {
		err = cmp.Or(err, checkTopicCreation(lookup, t.Name, t.CreatedAt))
	}
	if err != nil {
		reply <- encodeReadResponse(req, nil, 0, err)
		return
	}
	reply <- encodeReadResponse(req,
		func(tp messages.TopicPartition, epoch int32, number int64) messages.PartitionState {
			created, _ := lookup(tp.Topic)
			return s.Core.Read(req.MirrorName, tp, created, epoch, number)
		}, s.Core.Ticket(), nil)
}

// checkTopicCreation returns a retriable error if the partition leader and the coordinator disagree
// on the metadata offset at which the topic was created. That happens briefly after a topic is
// recreated. Leader epochs restart in the new topic, so if the coordinator accepted the old topic's
// higher epoch, it would then reject the new topic's leader.
func checkTopicCreation(lookup mirrorstate.TopicLookup, topic string, createdAt int64) error {
	if known, _ := lookup(topic); createdAt > 0 && createdAt != known {
		return fmt.Errorf("topic %s was just created or deleted: %w", topic, messages.ErrCoordinatorLoading)
	}
	return nil
}

func (s *shardActor) servePendingReads() {
	reads := s.reads
	s.reads = nil
	for _, r := range reads {
		s.serveRead(r.req, r.reply)
	}
}

func (s *shardActor) checkAccepting() error {
	err := s.CheckAvailable()
	if err == nil && len(s.queue) >= stateQueueMax {
		err = fmt.Errorf("shard %d has %d queued requests: %w", s.Number, len(s.queue), messages.ErrTimedOut)
	}
	return err
}

// topicLookup returns a function that looks up the metadata log offset at which a topic was
// created. The offset of an unknown topic is NoOffset.
func (s *shardActor) topicLookup() mirrorstate.TopicLookup {
	image := s.Image()
	return func(topic string) (int64, bool) {
		t := image.Topic(topic)
		if t == nil {
			return messages.NoOffset, false
		}
		return t.CreatedAt, true
	}
}

// flush starts the next append unless one is in flight. The states of deleted mirrors and topics
// are removed before queued writes are stored.
func (s *shardActor) flush(c actor.Context) {
	for s.Idle() {
		s.ReloadIfStale(c)
		if s.Core == nil {
			return
		}
		switch {
		case s.needsPrune:
			s.needsPrune = false
			s.storeWriteGroup(c, writeGroup{plan: s.planPrune()})
		case len(s.points) > 0:
			s.servePoint(c)
		case len(s.queue) > 0:
			s.storeWriteGroup(c, s.takeWriteGroup())
		default:
			return
		}
	}
}

// planPrune returns tombstone records for deleted mirrors or, if there are none, the records that
// remove the state of deleted topics.
func (s *shardActor) planPrune() mirrorstate.Plan {
	image := s.Image()
	var plan mirrorstate.Plan
	for _, mirror := range s.Core.Stale(func(name string) bool { return image.Mirror(name) != nil }) {
		plan.Records = append(plan.Records, s.Core.PlanDeleteMirror(mirror, "mirror deleted").Records...)
	}
	if len(plan.Records) > 0 {
		s.needsPrune = true // look for deleted topics after these tombstones have been stored
		return plan
	}
	return s.Core.PlanForget(s.topicLookup(), "topic deleted")
}

func (s *shardActor) takeWriteGroup() writeGroup {
	var g writeGroup
	var writes []fsm.Write
	n := 0
	for _, r := range s.queue {
		if n > 0 && len(writes)+len(r.writes) > groupWritesMax {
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

// storeWriteGroup appends the records of a group of writes, or responds immediately if the writes
// change nothing.
func (s *shardActor) storeWriteGroup(c actor.Context, g writeGroup) {
	s.inFlight = &g
	if len(g.plan.Records) == 0 {
		s.finishWriteGroup(nil)
		s.servePendingReads()
		return
	}
	millis := s.clock.Now().UnixMilli()
	var batches []byte
	for _, r := range g.plan.Records {
		b, err := encodeStateRecord(r, millis)
		if err != nil {
			s.finishWriteGroup(err)
			s.servePendingReads()
			return
		}
		batches = append(batches, b...)
	}
	s.Append(c, batches, "append")
}

// stateAppendBytesMax limits the size of one append, so that the append fits into the JetStream
// stream that replicates it, even at that stream's smallest configurable size.
const stateAppendBytesMax = 480 << 10

// finishWriteGroup responds to the write requests in flight. If err is nil, it first applies their
// records to the in-memory state.
func (s *shardActor) finishWriteGroup(err error) {
	g := s.inFlight
	s.inFlight = nil
	if err == nil {
		s.Core.Commit(g.plan)
	} else if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		err = fmt.Errorf("append mirror states: %w", messages.ErrTimedOut)
	}
	if g.point != nil {
		g.point <- pointResponse{err: err}
	}
	responses := g.plan.Results
	for _, r := range g.requests {
		if err != nil {
			r.reply <- encodeWriteError(r.req, err)
			continue
		}
		r.reply <- encodeWriteResponse(r.req, responses[:len(r.writes)])
		responses = responses[len(r.writes):]
		actors.FaultPoint("coordinator", "answer", "after")
	}
}
