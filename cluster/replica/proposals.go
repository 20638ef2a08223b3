package replica

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/fsm/catchup"
	"kagami/messages"
)

// appendsInFlightMax is the number of appends that a partition can have in flight. Raising it needs
// more than proposalQueue; see "Appends in flight" in docs/design/replication.md.
const appendsInFlightMax = 1

var (
	errEarlierFailed   = fmt.Errorf("an earlier append failed: %w: %w", messages.ErrNotLeader, shard.ErrUnknownOutcome)
	errGenerationEnded = fmt.Errorf("the partition's generation ended: %w", messages.ErrNotLeader)
)

// proposal is an operation that this node has submitted to the journal.
type proposal struct {
	*shard.Proposal
	orderer *replicatedOrderer
	shard   journalShard
	kind    journal.OpKind
	end     int64 // the log end after an Append or Commit
	doomed  bool  // set once an earlier proposal has failed; guarded by proposalQueue.mu
}

// proposalQueue holds a partition's proposals in flight, in the order of their submission: either
// appends, each of which starts where the previous one ends, or a single other operation.
type proposalQueue struct {
	mu       sync.Mutex
	inFlight []*proposal
	shrunk   sync.Cond
}

// await waits until at most n proposals are in flight and none of them is doomed. It returns the
// offset at which the last one ends, or 0 if there is none.
func (q *proposalQueue) await(n int) (end int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.shrunk.L = &q.mu
	for len(q.inFlight) > n || slices.ContainsFunc(q.inFlight, func(p *proposal) bool { return p.doomed }) {
		q.shrunk.Wait()
	}
	if len(q.inFlight) == 0 {
		return 0
	}
	return q.inFlight[len(q.inFlight)-1].end
}

func (q *proposalQueue) push(p *proposal) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.inFlight = append(q.inFlight, p)
}

// remove removes a proposal that has its result. If that is an error, the proposals behind it fail
// too, because their offsets depend on it.
func (q *proposalQueue) remove(p *proposal, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.inFlight, p)
	q.inFlight = slices.Delete(q.inFlight, i, i+1)
	if err != nil {
		for _, behind := range q.inFlight[i:] {
			behind.doomed = true
			behind.Resolve(nil, errEarlierFailed)
		}
	}
	q.shrunk.Broadcast()
}

// fail fails the proposals in flight with cause, except those of the kind spared.
func (q *proposalQueue) fail(cause error, spared journal.OpKind) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, p := range q.inFlight {
		if p.kind != spared {
			p.Resolve(nil, cause)
		}
	}
}

func (p *proposal) wait(ctx context.Context) (Applied, error) {
	result, err := p.shard.Wait(ctx, p.Proposal)
	p.orderer.proposals.remove(p, err)
	done, _ := result.(Applied) // result is nil if the operation was not delivered
	return done, err
}

func (o *replicatedOrderer) project(inFlight int) journal.State {
	end := o.proposals.await(inFlight)
	s := o.State()
	s.LogEnd = max(s.LogEnd, end)
	return s
}

func (o *replicatedOrderer) abort(cause error) { o.proposals.fail(cause, 0) }

// submit implements orderer. A log from a single-node cluster is first announced with a Baseline.
func (o *replicatedOrderer) submit(ctx context.Context, op journal.Operation) submitted {
	o.mu.Lock()
	baseline := o.catchUp.State() == catchup.Unannounced
	s := o.local.state
	o.mu.Unlock()
	if baseline {
		done, err := o.enqueue(ctx, journal.Operation{
			Kind:   journal.OpBaseline,
			Mode:   s.Mode,
			Epoch:  s.Epoch,
			Node:   s.Node,
			Offset: s.LogStart,
			End:    s.LogEnd,
		}).wait(ctx)
		if err != nil {
			return submitted{err: fmt.Errorf("publish the partition's baseline: %w", err)}
		}
		if op.Kind != journal.OpClaim {
			op.Generation = done.State.Generation
		}
	}
	return o.enqueue(ctx, op)
}

func (o *replicatedOrderer) enqueue(ctx context.Context, op journal.Operation) submitted {
	if ctx.Err() != nil {
		return submitted{err: context.Cause(ctx)}
	}
	p := &proposal{Proposal: shard.NewProposal(), orderer: o, shard: o.shard(), kind: op.Kind, end: op.End}
	o.mu.Lock()
	err := o.checkUsableLocked()
	o.proposals.push(p) // under the lock, so that closing the replica either refuses or aborts it
	o.mu.Unlock()
	if err == nil {
		err = p.shard.Submit(ctx, p.Proposal, journal.Entry{Key: o.local.key, Op: op})
	}
	if err != nil {
		o.proposals.remove(p, err)
		return submitted{err: err}
	}
	return submitted{inFlight: p}
}
