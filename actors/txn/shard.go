package txn

import (
	"context"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/lifecycle"
	"kagami/fsm/txn"
	"kagami/internal/invariant"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/txns"
)

const producerIDTimeout = 10 * time.Second

// producerIDs is the result of allocating producer ids.
type producerIDs struct {
	ids []int64
	err error
}

// txnShard is the actor that coordinates the transactions of one __transaction_state partition.
type txnShard struct {
	*lifecycle.Server[txn.Core, txns.Request, txns.Response, txn.Write]
	owner      *Coordinator
	allocating bool // a request for producer ids is in flight
	markers    markerQueue
}

func (co *Coordinator) newShard(env lifecycle.Env) actor.Actor {
	s := &txnShard{owner: co}
	s.Server = lifecycle.NewServer(env, lifecycle.ServerHooks[txn.Core, txns.Request, txns.Response, txn.Write]{
		Replay: s.replay, Reject: txns.ErrorResponse, Encode: encodeTxnWrites,
		ExpireInterval: func() time.Duration { return co.settings().check },
		Memory: &lifecycle.MemoryHooks[txn.Core, txns.Request]{
			Limit: func() int64 { return co.settings().bytesMax }, Size: (*txn.Core).Bytes,
			Growth: (*txn.Core).Growth, Evicts: true,
		},
		Unloaded: func() {
			co.counts.pending.Add(-int64(s.markers.pending))
			s.allocating = false
			s.markers = markerQueue{}
		},
	})
	return s
}

// Receive implements [actor.Actor].
func (s *txnShard) Receive(c actor.Context) {
	event := s.Next(c)
	if event == nil || s.Core == nil {
		return
	}
	config := s.owner.settings().Config
	config.Mirroring = s.mirroring
	s.Core.SetConfig(config)
	switch m := event.(type) {
	case lifecycle.Loaded:
		s.owner.counts.recordLoad(m.Millis)
		s.applyEffects(c, s.Core.Loaded(s.NowMillis()))
	case lifecycle.Request[txns.Request]:
		s.applyEffects(c, s.Core.Handle(s.NowMillis(), txn.Ticket(m.Ticket), m.Body))
	case lifecycle.Stored[txn.Write]:
		s.onStored(c, m)
	case lifecycle.Tick:
		s.applyEffects(c, s.Core.Tick(s.NowMillis()))
	case lifecycle.Expire:
		s.applyEffects(c, s.Core.Expire(s.NowMillis()))
	case lifecycle.Evict:
		s.applyEffects(c, s.Core.Evict(s.NowMillis()))
	case producerIDs:
		s.onProducerIDs(c, m)
	case markersWritten:
		s.onMarkersWritten(c, m)
	case retryMarkers:
		s.retryMarkers(c)
	}
	s.Flush(c)
	if millis, ok := s.Core.Wake(); ok {
		s.WakeAt(c, millis)
	}
}

func (s *txnShard) mirroring(topic string) (mirrored bool, stoppedAt int64) {
	t := s.Image().Topic(topic)
	if t == nil {
		return false, 0
	}
	return t.IsMirrored(), t.Stop.At
}

func (s *txnShard) applyEffects(c actor.Context, e txn.Effects) {
	s.owner.counts.timedOut.Add(int64(e.TimedOut))
	s.Enqueue(e.Writes)
	if e.NeedID && !s.allocating {
		s.allocating = true
		s.Go(c, s.allocateProducerIDs)
	}
	// Update the pending-markers metric first, so that it is already correct when the client gets
	// its response.
	marks := s.trackMarkers(e.Markers)
	for _, r := range e.Replies {
		s.Reply(int64(r.Ticket), r.Response)
	}
	if len(marks) > 0 {
		s.routeMarkers(c, marks)
	}
}

// onStored reports durable writes to the state machine. It applies the resulting effects together,
// so that the markers of several transactions can be sent in one request.
func (s *txnShard) onStored(c actor.Context, writes []txn.Write) {
	var all txn.Effects
	for _, w := range writes {
		e := s.Core.Stored(s.NowMillis(), w.ID)
		all.Replies = append(all.Replies, e.Replies...)
		all.Writes = append(all.Writes, e.Writes...)
		all.Markers = append(all.Markers, e.Markers...)
		all.NeedID = all.NeedID || e.NeedID
		all.TimedOut = all.TimedOut + e.TimedOut
	}
	s.applyEffects(c, all)
}

func (s *txnShard) allocateProducerIDs(ctx context.Context) any {
	ctx, cancel := context.WithTimeoutCause(ctx, producerIDTimeout, messages.ErrTimedOut)
	defer cancel()
	ids, err := s.owner.config.ProducerIDs(ctx)
	return producerIDs{ids: ids, err: err}
}

func (s *txnShard) onProducerIDs(c actor.Context, m producerIDs) {
	s.allocating = false
	if m.err != nil || len(m.ids) == 0 {
		s.Log.Warn("cannot allocate producer ids; waiting producers get a retriable error", zap.Error(m.err))
		s.applyEffects(c, s.Core.NoIDs(s.NowMillis(),
			fmt.Errorf("%w: cannot allocate a producer id", messages.ErrCoordinatorNotAvailable)))
		return
	}
	s.applyEffects(c, s.Core.Supply(s.NowMillis(), m.ids...))
}

func (s *txnShard) replay(ctx context.Context, end int64) (*txn.Core, error) {
	defer actors.FaultPoint("transactions", "load", "after")
	core := txn.New(s.owner.settings().Config, s.Epoch)
	return core, s.ReplayRecords(ctx, end, func(rec batch.Record) error {
		r, err := txns.Decode(rec.Key, rec.Value)
		if err == nil {
			core.Apply(r)
		}
		return err
	})
}

func encodeTxnWrites(queue []txn.Write, millis int64) (n int, batches []byte, effect string) {
	var records []batch.Record
	for size := 0; n < len(queue) && size < lifecycle.AppendBytesTarget; n++ {
		key, value := txns.Encode(queue[n].Record)
		records = append(records, batch.Record{Timestamp: millis, Key: key, Value: value})
		size += len(key) + len(value)
	}
	return n, batch.Append(nil, batch.Plain(), records...), faultPointName(queue[0])
}

// faultPointName returns the name by which crash tests identify an append, given its first write.
// An example is "store(PrepareCommit)". The name is empty without the faultpoints build tag.
func faultPointName(w txn.Write) string {
	if !invariant.FaultPoints {
		return ""
	}
	if w.Record.State == nil {
		return "store(tombstone)"
	}
	return "store(" + w.Record.State.Status.String() + ")"
}
