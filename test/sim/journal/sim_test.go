package simjournal

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"

	"kagami/fsm/catchup"
	"kagami/test/sample"
)

const (
	simSteps = 5000
	// allRowsSeeds is the number of seeds that must together take every row of the catch-up table.
	allRowsSeeds = 800
)

// runSeed simulates one seed and stops at the first violation.
func runSeed(seed uint64, f faults, steps int, tracing bool) *simulation {
	w := newSimulation(seed, f, tracing)
	for range steps {
		w.step()
		if w.violation != "" {
			return w
		}
	}
	w.heal()
	return w
}

// seedCount returns KAGAMI_SIM_SEEDS, or count if it is not set.
func seedCount(t *testing.T, count uint64) uint64 {
	t.Helper()
	s := os.Getenv("KAGAMI_SIM_SEEDS")
	if s == "" {
		return count
	}
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func formatViolation(w *simulation) string {
	return w.violation + "\n" + strings.Join(w.trace, "\n")
}

// TestReplicasConvergeUnderRandomFaults checks the invariants on a sample of seeds. TestReplicasConvergeForManySeeds in
// the integration tier runs many more.
func TestReplicasConvergeUnderRandomFaults(t *testing.T) { runSeeds(t, 80) }

func runSeeds(t *testing.T, count uint64) {
	t.Helper()
	var first uint64
	if s := os.Getenv("KAGAMI_SIM_SEED"); s != "" {
		var err error
		first, err = strconv.ParseUint(s, 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		count = 1
	}
	count = seedCount(t, count)
	if count == 1 {
		if w := runSeed(first, faults{}, simSteps, true); w.violation != "" {
			t.Fatal(formatViolation(w))
		}
		return
	}
	var sum counters
	taken := make(map[string]int)
	failures := 0
	for seed := first; seed < first+count; seed++ {
		w := runSeed(seed, faults{}, simSteps, false)
		if w.violation != "" {
			t.Errorf("KAGAMI_SIM_SEED=%d go test -run TestReplicasConvergeUnderRandomFaults$ ./test/sim/journal\n%s",
				seed, w.violation)
			if failures++; failures == 10 {
				t.FailNow()
			}
		}
		sum.add(w.count)
		for name, n := range w.taken {
			taken[name] += n
		}
	}
	t.Logf("%+v\n%v", sum, taken)
	for _, row := range catchup.Transitions() {
		if taken[row.Name] == 0 && count >= allRowsSeeds {
			t.Errorf("no seed took the catch-up transition %s", row.Name)
		}
	}
}

// A seed must always produce the same trace, so that failures can be reproduced.
func TestSameSeedProducesSameTrace(t *testing.T) {
	for seed := range sample.Count[uint64](20) {
		a := runSeed(seed, faults{}, simSteps, true).trace
		b := runSeed(seed, faults{}, simSteps, true).trace
		for i := range min(len(a), len(b)) {
			if a[i] != b[i] {
				t.Fatalf("seed %d, line %d:\n%s\n%s", seed, i, a[i], b[i])
			}
		}
		if len(a) != len(b) {
			t.Fatalf("seed %d: %d lines and %d", seed, len(a), len(b))
		}
	}
}

func (c *counters) add(o counters) {
	c.appended += o.appended
	c.accepted += o.accepted
	c.acked += o.acked
	c.crashes += o.crashes
	c.holes += o.holes
	c.carried += o.carried
	c.rewinds += o.rewinds
	c.abandoned += o.abandoned
	c.truncations += o.truncations
	c.claims += o.claims
	c.unknown += o.unknown
	c.commits += o.commits
	c.fallbacks += o.fallbacks
	c.missedCommits += o.missedCommits
	c.tailCommits += o.tailCommits
}

// heal ends all faults and checks that the nodes converge, every proposal has a result and every
// partition has a leader.
func (sim *simulation) heal() {
	sim.tracef("all faults end")
	sim.healing = true
	sim.reconnect()
	for len(sim.delayed) > 0 {
		sim.releaseDelayed()
	}
	for _, s := range sim.streams {
		s.up = true
	}
	for _, n := range sim.nodes {
		n.paused = false
		n.mendDisk()
		if !n.up {
			n.start()
		}
	}
	why := ""
	for iteration := range 60_000 {
		sim.step()
		if sim.violation != "" {
			return
		}
		if iteration%200 == 199 {
			if why = sim.describeUnsettled(); why == "" {
				break
			}
		}
	}
	if why != "" {
		sim.fail("the cluster doesn't settle: %s", why)
		return
	}
	for _, x := range sim.proposals {
		if !x.hasResult() {
			sim.fail("proposal %d has no result", x.id)
		}
	}
}

// describeUnsettled returns "" if every node has applied the whole journal, every replica is in
// sync and every partition has a leader. Otherwise it describes the first exception.
func (sim *simulation) describeUnsettled() string {
	img := sim.imageOf(&sim.oracleOf(metaKey).log)
	for _, n := range sim.nodes {
		for shard, sh := range n.shards {
			entries, _ := sh.proposer.Len()
			if at, last := sh.applied.Sequence, sim.streams[shard].lastSequence(); at != last ||
				entries > 0 || sh.stopped {
				return fmt.Sprintf("node %d is at %d of %d in shard %d (image %d of %d), %d entries wait, stopped %v",
					n.id, at, last, shard, n.image.end, img.end, entries, sh.stopped)
			}
		}
		if n.image.end != img.end {
			return fmt.Sprintf("node %d has image %d of %d", n.id, n.image.end, img.end)
		}
		for _, r := range n.list {
			if !r.inSync() || r.log.damaged || r.pending != nil {
				return fmt.Sprintf("node %d: %s is %s (damaged: %v); its pending proposal is %+v",
					n.id, r.key, r.catchUp.State(), r.log.damaged, r.pending)
			}
		}
	}
	for _, p := range img.parts {
		for _, id := range p.replicas {
			r := sim.nodes[id].replicas[p.key]
			if r == nil {
				return fmt.Sprintf("node %d has no replica of %s", id, p.key)
			}
			if id == p.leader && (!r.canPropose() || r.state.Epoch != p.epoch) {
				return fmt.Sprintf("node %d doesn't lead %s", id, p.key)
			}
		}
	}
	return ""
}
