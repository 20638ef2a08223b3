package broker

import (
	"context"
	"sync"
	"time"

	"kagami/fsm/txn"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/txns"
	"kagami/persistence"
)

// fakeTxns runs the real transaction state machine and acknowledges every write immediately.
type fakeTxns struct {
	w         *fakeNode
	mu        sync.Mutex
	core      *txn.Core
	ticket    txn.Ticket
	responses map[txn.Ticket]txns.Response
	hold      bool // if true, transaction markers are delayed until writeDelayedMarkers is called
	held      []txn.Marking
	err       error // if set, every request fails with it
	joins     []txns.Add
	next      int64
}

func newFakeTxns(w *fakeNode) *fakeTxns {
	return &fakeTxns{
		w: w, responses: map[txn.Ticket]txns.Response{}, next: 7000,
		core: txn.New(txn.Config{TimeoutMax: 900_000, Expiration: 1 << 40}, 3),
	}
}

func (f *fakeTxns) Handle(_ context.Context, req txns.Request) txns.Response {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return txns.ErrorResponse(req, f.err)
	}
	f.ticket++
	now := time.Now().UnixMilli()
	f.applyEffects(now, f.core.Handle(now, f.ticket, req))
	a := f.responses[f.ticket]
	delete(f.responses, f.ticket)
	return a
}

func (f *fakeTxns) applyEffects(now int64, e txn.Effects) {
	for _, r := range e.Replies {
		f.responses[r.Ticket] = r.Response
	}
	for _, w := range e.Writes {
		f.applyEffects(now, f.core.Stored(now, w.ID))
	}
	if e.NeedID {
		f.next++
		f.applyEffects(now, f.core.Supply(now, f.next))
	}
	for _, m := range e.Markers {
		if f.hold {
			f.held = append(f.held, m)
			continue
		}
		f.writeMarker(now, m)
	}
}

func (f *fakeTxns) writeMarker(now int64, m txn.Marking) {
	f.w.writeMarkers([]txns.Marker{m.Marker})
	f.applyEffects(now, f.core.Marked(now, m.Txn, m.Number, m.Marker.Partitions...))
}

func (f *fakeTxns) writeDelayedMarkers() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, m := range f.held {
		f.writeMarker(time.Now().UnixMilli(), m)
	}
	f.held = nil
}

func (f *fakeTxns) Join(ctx context.Context, req txns.Add) *txns.Added {
	f.mu.Lock()
	f.joins = append(f.joins, req)
	f.mu.Unlock()
	out, _ := f.Handle(ctx, req).(*txns.Added)
	return out
}

func (f *fakeTxns) List(context.Context) ([]txns.Listed, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.core.List(), f.err
}

func (f *fakeTxns) WriteMarkers(_ context.Context, markers []txns.Marker) []error {
	return f.w.writeMarkers(markers)
}

func (fn *fakeNode) writeMarkers(markers []txns.Marker) []error {
	var errs []error
	for _, m := range markers {
		for _, tp := range m.Partitions {
			p, err := fn.Partition(tp, messages.TopicID{})
			if fake, ok := p.(*fakePartition); ok && err == nil {
				err = fake.appendMarker(m)
			}
			errs = append(errs, err)
		}
	}
	return errs
}

// appendMarker appends a commit or abort marker.
func (p *fakePartition) appendMarker(m txns.Marker) error {
	b := batch.AbortMarker(m.ID, m.Epoch, m.CoordinatorEpoch, 1)
	if m.Commit {
		b = batch.CommitMarker(m.ID, m.Epoch, m.CoordinatorEpoch, 1)
	}
	p.mu.Lock()
	batch.SetOffsetAndEpoch(b, p.log.End(), p.state.LeaderEpoch)
	_, err := p.log.Append(b, persistence.AppendOptions{})
	p.state.End, p.state.HighWatermark = p.log.End(), p.log.End()
	p.mu.Unlock()
	p.notify()
	return err
}

// GuardTxn returns a verification guard (KIP-890), or nil if the producer's transaction is already
// open in this partition. The fake never invalidates guards.
func (p *fakePartition) GuardTxn(producer txns.Producer, v txns.Version, sequence int32) *persistence.TxnGuard {
	if e, ok := p.log.Producer(producer.ID); ok && e.TxnFirstOffset != messages.NoOffset &&
		e.ProducerEpoch == producer.Epoch {
		return nil
	}
	return &persistence.TxnGuard{Epoch: producer.Epoch, Version: v, LowestSequence: sequence}
}

func (p *fakePartition) ReleaseTxn(int64, *persistence.TxnGuard) {}

func (p *fakePartition) HoldsTxn(txns.Producer, *persistence.TxnGuard) bool { return true }
