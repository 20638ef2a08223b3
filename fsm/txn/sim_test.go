package txn

import (
	"errors"
	"flag"
	"fmt"
	"testing"

	"kagami/messages"
	"kagami/messages/txns"
	"kagami/test/sample"
)

var simSeeds = flag.Int("txn-seeds", 400, "number of seeds for the transaction simulation")

// producer is one instance of a transactional producer. Of the instances that share a
// transactional ID, all but the newest are zombies.
type producer struct {
	w      *simCluster
	id     string
	v      txns.Version
	p      txns.Producer
	ready  bool
	busy   bool // A request is in flight.
	txn    int  // The number of the open transaction, or 0.
	fenced bool // A newer instance has initialized.
	ending bool
	commit bool
}

// sim runs many producer instances that compete for a few transactional IDs.
type sim struct {
	*simCluster
	instances    []*producer
	txns         int
	acknowledged map[int]bool // The outcome returned for each transaction; true is a commit.
}

// TestTransactionsStayAtomicUnderRandomFaults runs random producers with coordinator crashes and
// lost or duplicated messages. Transactions must be atomic, an acknowledged commit or abort must be
// the one in the logs, fenced producers must not commit, and a replay must reproduce the live
// state.
func TestTransactionsStayAtomicUnderRandomFaults(t *testing.T) {
	for seed := range uint64(sample.Count(*simSeeds)) {
		s := &sim{simCluster: newSimCluster(t, seed), acknowledged: map[int]bool{}}
		for range 400 {
			s.step()
		}
		s.settle()
		// Stop waiting for responses. Advancing the clock below aborts the open transactions.
		for _, p := range s.instances {
			p.busy = false
		}
		s.now += 2 * int64(simConfig.TimeoutMax)
		s.applyEffects(s.core.Tick(s.now))
		s.settle()
		s.requireReplayMatches()
		s.checkOutcomes(seed)
		if t.Failed() {
			t.Fatalf("seed %d failed; reproduce with: "+
				"go test ./fsm/txn -run TestTransactionsStayAtomicUnderRandomFaults", seed)
		}
	}
}

func (s *sim) step() {
	s.now += int64(s.r.IntN(200))
	switch n := s.r.IntN(100); {
	case n < 35:
		s.storeOldestWrite()
	case n < 60:
		s.deliverMarker()
	case n < 65:
		s.deliverLateMarker()
	case n < 67:
		s.crash()
	case n < 70:
		s.now += int64(s.r.IntN(40_000))
		if at, ok := s.core.Wake(); ok && at <= s.now {
			s.applyEffects(s.core.Tick(s.now))
		}
	case n < 71:
		s.noIDs = !s.noIDs
	case n < 72:
		s.applyEffects(s.core.Expire(s.now))
	case n < 75 || len(s.instances) == 0:
		id := fmt.Sprintf("id-%d", s.r.IntN(3))
		v := txns.V2
		if s.r.IntN(3) == 0 {
			v = txns.V0
		}
		s.instances = append(s.instances, &producer{w: s.simCluster, id: id, v: v, p: txns.None()})
	default:
		s.stepProducer(s.instances[s.r.IntN(len(s.instances))])
	}
	s.requireReplayMatches()
}

// stepProducer performs a producer's next operation.
func (s *sim) stepProducer(p *producer) {
	switch {
	case p.busy:
		if s.r.IntN(5) == 0 {
			p.busy = false // The request times out.
		}
	case !p.ready:
		s.initProducer(p)
	case p.ending, p.txn != 0 && s.r.IntN(3) == 0:
		if !p.ending {
			p.ending, p.commit = true, s.r.IntN(3) > 0
		}
		s.endTxn(p)
	default:
		s.write(p)
	}
}

func (s *sim) initProducer(p *producer) {
	p.busy = true
	s.request(txns.Init{Txn: txns.Txn(p.id), TimeoutMillis: 50_000, Producer: txns.None()}, func(a txns.Response) {
		p.busy = false
		in := a.(*txns.Initialized)
		if in.Err != nil {
			return
		}
		p.p = in.Producer
		p.ready = true
		s.tracef("%s is %v", p.id, in.Producer)
		for _, o := range s.instances {
			if o != p && o.id == p.id && o.ready {
				o.fenced = true
			}
		}
	})
}

// write adds a random partition to the transaction and produces to it.
func (s *sim) write(p *producer) {
	if p.txn == 0 {
		s.txns++
		p.txn = s.txns
	}
	to := s.parts[s.r.IntN(len(s.parts))]
	txn := p.txn
	me := p.p
	p.busy = true
	if s.r.IntN(2) == 0 || p.v.Bumps() {
		to.guards[me.ID] = me.Epoch
	}
	s.request(txns.Add{Txn: txns.Txn(p.id), Producer: me, Version: p.v, Partitions: []messages.TopicPartition{to.tp}},
		func(a txns.Response) {
			p.busy = false
			if err := a.(*txns.Added).Err; err != nil {
				s.restartIfFatal(p, err)
				return
			}
			if !p.v.Bumps() {
				// Simulate the partition leader's successful transaction verification (KIP-890).
				to.guards[me.ID] = me.Epoch
			}
			if p.txn == txn && p.p == me && to.write(txn, me) {
				s.tracef("%s %v writes %d to %d", p.id, me, txn, to.tp.Partition)
			}
		})
}

// restartIfFatal restarts a producer after a fatal error.
func (s *sim) restartIfFatal(p *producer, err error) {
	if !errors.Is(err, messages.ErrConcurrentTransactions) && !errors.Is(err, messages.ErrCoordinatorNotAvailable) {
		p.ready = false
		p.txn = 0
		p.ending = false
		p.p = txns.None()
		// A restarted producer counts as a new instance, which has not been fenced.
		if p.fenced {
			p.fenced = false
		}
	}
}

func (s *sim) endTxn(p *producer) {
	txn := p.txn
	commit := p.commit
	p.busy = true
	s.request(txns.End{Txn: txns.Txn(p.id), Producer: p.p, Version: p.v, Commit: commit}, func(a txns.Response) {
		p.busy = false
		out := a.(*txns.Ended)
		if out.Err != nil {
			s.restartIfFatal(p, out.Err)
			return
		}
		if p.fenced && commit {
			s.fatal("%s commits transaction %d although it is fenced", p.id, txn)
		}
		s.tracef("%s %v ends %d, commit %v", p.id, p.p, txn, commit)
		if txn != 0 {
			s.acknowledged[txn] = commit
		}
		p.txn = 0
		p.ending = false
		if p.v.Bumps() {
			p.p = out.Producer
		}
	})
}

// checkOutcomes verifies that every transaction has ended, with the same outcome on all of its
// partitions, and that the outcome is the one that the producer was told.
func (s *sim) checkOutcomes(seed uint64) {
	outcome := map[int]byte{}
	for _, p := range s.parts {
		for _, d := range p.data {
			was, seen := outcome[d.txn]
			switch {
			case d.state == 'o':
				s.fatal("seed %d: transaction %d is still open in partition %d", seed, d.txn, p.tp.Partition)
			case seen && was != d.state:
				s.fatal("seed %d: transaction %d is %c and %c", seed, d.txn, was, d.state)
			}
			outcome[d.txn] = d.state
		}
	}
	for txn, commit := range s.acknowledged {
		want := byte('a')
		if commit {
			want = 'c'
		}
		if got, ok := outcome[txn]; ok && got != want {
			s.fatal("seed %d: outcome %c was acknowledged for transaction %d, but the log has %c", seed, want, txn, got)
		}
	}
}
