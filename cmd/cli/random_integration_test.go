//go:build integration

package cli

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	randomSeeds      = 3 // number of seeds to run unless KAGAMI_RANDOM_SEEDS is set
	randomSteps      = 120
	randomPartitions = 2
	compactedTopic   = "state"
)

// TestRandomOperations drives two clusters that mirror each other through random commands (see
// randomCommands) and checks the safety invariants after each one (see randomRun.checkInvariants). The seed
// fixes the random choices but not the scheduling of the servers, so a failure that depends on a
// race may need several runs. Cluster A has one node and B has three. test/world covers two single nodes.
func TestRandomOperations(t *testing.T) {
	t.Parallel()
	first := numberFromEnv(t, "KAGAMI_RANDOM_SEED", 1)
	for i := range numberFromEnv(t, "KAGAMI_RANDOM_SEEDS", randomSeeds) {
		t.Run(fmt.Sprint("seed=", first+i), func(t *testing.T) {
			t.Parallel()
			(&randomRun{t: t, seed: first + i, compactable: map[string]bool{}, produced: map[int64][]string{}}).run()
		})
	}
}

func numberFromEnv(t *testing.T, name string, fallback uint64) uint64 {
	t.Helper()
	if os.Getenv(name) == "" {
		return fallback
	}
	n, err := strconv.ParseUint(os.Getenv(name), 10, 64)
	require.NoError(t, err, name)
	return n
}

// randomRun is the state of TestRandomOperations for one seed.
type randomRun struct {
	t           *testing.T
	seed        uint64
	rand        *rand.Rand
	step        int
	trace       []string
	topics      []*siteTopic       // the topics of both clusters
	serial      int                // counter that makes record values and transactional IDs unique, and orders stops
	compactable map[string]bool    // record values that compaction may remove even if their key has no later record
	produced    map[int64][]string // values of transactional records, by producer id
}

func (r *randomRun) run() {
	defer func() {
		r.t.Logf("commands:\n%s\nrepeat with: make random SEED=%d", strings.Join(r.trace, "\n"), r.seed)
	}()
	a := newRandomSite(r.t, "A", 1)
	b := newRandomSite(r.t, "B", 3)
	a.peer, b.peer = b, a
	for _, name := range []string{"t1", "t2", compactedTopic} {
		x := &siteTopic{randomRun: r, site: a, name: name}
		y := &siteTopic{randomRun: r, site: b, name: name}
		x.peer, y.peer = y, x
		a.topics, b.topics, r.topics = append(a.topics, x), append(b.topics, y), append(r.topics, x, y)
	}
	for r.step = range randomSteps {
		// Reseed at every step, so that a race in one step does not shift the random choices of
		// all later steps.
		r.rand = rand.New(rand.NewPCG(r.seed, uint64(r.step)))
		r.runCommand()
		a.applyRetention()
		b.applyRetention()
		r.checkInvariants()
		if r.chance(60) { // do not always wait, so that some commands run while partitions are changing state
			r.awaitConvergence()
		}
	}
	// After any sequence of commands, both clusters must be able to fail over, and their
	// quarantines must contain all removed records.
	for _, s := range []*randomSite{a, b} {
		s.topics[0].clearInjectedFaults()
		s.topics[0].stopMatching(".*")
	}
	r.checkInvariants()
	for _, x := range r.topics {
		x.checkQuarantine()
	}
}

// runCommand picks a command by weight, and then one of the topics that it applies to.
func (r *randomRun) runCommand() {
	var weighted []randomCommand
	for _, c := range randomCommands() {
		weighted = append(weighted, slices.Repeat([]randomCommand{c}, c.weight)...)
	}
	for {
		c := pickOne(r, weighted...)
		isUnsuitable := func(x *siteTopic) bool { return !c.applies(x) }
		if topics := slices.DeleteFunc(slices.Clone(r.topics), isUnsuitable); len(topics) > 0 {
			c.run(pickOne(r, topics...))
			return
		}
	}
}

func (r *randomRun) chance(percent int) bool { return r.rand.IntN(100) < percent }

func pickOne[T any](r *randomRun, choices ...T) T { return choices[r.rand.IntN(len(choices))] }

func (r *randomRun) nextSerial() int {
	r.serial++
	return r.serial
}
