package cut_test

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"kagami/fsm/cut"
	"kagami/messages/txns"
	"kagami/test/sample"
)

const (
	// After calmSteps steps without faults, every transactional topic has a point that is at most calmTrailMillis old.
	calmSteps       = 30
	calmTrailMillis = 10 * stepMillis
)

func newSimulation(seed uint64, without string, tracef func(string, ...any)) *mirror {
	rng := rand.New(rand.NewPCG(seed, 0))
	versions := pick(rng, [][]txns.Version{{txns.V0}, {txns.V2}, {txns.V0, txns.V2}})
	var s *source
	s = newSource(rng, versions, func(format string, args ...any) {
		if tracef != nil {
			tracef("%d "+format, append([]any{s.now}, args...)...)
		}
	})
	return newMirror(s, without)
}

// newImpatientSimulation returns a simulation whose trackers give up a transaction after three steps.
func newImpatientSimulation(seed uint64, tracef func(string, ...any)) *mirror {
	m := newSimulation(seed, "", tracef)
	m.patience = 3 * stepMillis
	return m
}

// run mirrors until the source dies, fails over and checks the result.
func (m *mirror) run() error {
	if m.chance(50) { // the mirror starts late
		for range m.rng.IntN(300) {
			m.act()
		}
	}
	steps := 10 + m.rng.IntN(35)
	if err := m.steps(steps); err != nil {
		return err
	}
	if m.chance(15) {
		if err := m.heal(); err != nil {
			return err
		}
	}
	// Most of a step is idle time, so the source dies after a random number of actions instead.
	m.actionsLeft = 1 + m.rng.IntN(3*m.actions)
	if m.chance(40) { // an ailing source makes a copy lag before it dies
		pick(m.rng, m.copies).replica.stalledUntil = m.now + m.rng.Int64N(4000)
		m.actionsLeft *= 3
	}
	for m.alive() {
		if err := m.step(); err != nil {
			return err
		}
	}
	if err := m.lastStep(); err != nil {
		return err
	}
	plain := m.copiedPlain()
	if err := m.failOver(); err != nil {
		return err
	}
	lacksPoint := func(t *transaction) bool {
		_, ok := checker{mirror: m}.pointTime(t.partitions())
		return t.committed && !ok
	}
	if len(m.stored) > 0 && !slices.ContainsFunc(m.txns, lacksPoint) {
		m.counts["seeds with a point"]++
	}
	return m.check(plain)
}

func (m *mirror) steps(count int) error {
	for range count {
		if err := m.step(); err != nil {
			return fmt.Errorf("tracker: %w", err)
		}
	}
	return nil
}

// heal ends the faults while the clients keep committing, and checks that the point catches up.
func (m *mirror) heal() error {
	m.calm = true
	begunAt := m.now
	if m.patience != 0 { // a tracker that gives up healthy transactions need not catch up
		m.patience = 0
		if m.coordinator != nil {
			m.coordinator.GiveUpAfter(math.MaxInt32)
		}
	}
	if err := m.steps(calmSteps); err != nil {
		return err
	}
	m.calm = false
	for _, t := range m.txns {
		if !t.committed || t.decidedAt < begunAt || t.decidedAt > m.now-calmTrailMillis {
			continue
		}
		for _, p := range t.partitions() {
			if at := m.stored[p.tp.Topic].At; p.replica != nil && at < m.now-calmTrailMillis {
				return fmt.Errorf("liveness: the point of %s is at %d, and the time is %d", p.tp.Topic, at, m.now)
			}
		}
	}
	return nil
}

// seedRange returns the seeds that KAGAMI_SIM_SEED and KAGAMI_SIM_SEEDS select. The default is [0, count).
func seedRange(t *testing.T, count uint64) (from, to uint64) {
	t.Helper()
	count = sample.Count(count)
	var err error
	if s := os.Getenv("KAGAMI_SIM_SEED"); s != "" {
		count = 1
		from, err = strconv.ParseUint(s, 10, 64)
		require.NoError(t, err)
	}
	if s := os.Getenv("KAGAMI_SIM_SEEDS"); s != "" {
		count, err = strconv.ParseUint(s, 10, 32)
		require.NoError(t, err)
	}
	return from, from + count
}

// tracer returns the function that prints a trace if the test runs a single seed, and otherwise nil.
func tracer(t *testing.T, seeds uint64) func(string, ...any) {
	t.Helper()
	if seeds == 1 {
		return t.Logf
	}
	return nil
}

func TestFailoverIsConsistentUnderRandomFaults(t *testing.T) {
	from, to := seedRange(t, 200)
	counts := map[string]int{}
	for seed := from; seed < to; seed++ {
		m := newSimulation(seed, "", tracer(t, to-from))
		require.NoError(t, m.run(), "repeat: make sim SEED=%d", seed)
		for name, n := range m.counts {
			counts[name] += n
		}
	}
	t.Log(counts)
	if to-from >= 200 {
		require.Greater(t, counts["seeds with a point"], int(to-from)*75/100)
	}
	if to-from >= 1000 {
		for _, name := range []string{
			"gaps undone", "batches rolled back", "commits appended", "transactions checked",
		} {
			require.Positive(t, counts[name], name)
		}
	}
}

func TestFailoverIsConsistentIfTransactionsAreGivenUp(t *testing.T) {
	from, to := seedRange(t, 100)
	for seed := from; seed < to; seed++ {
		assert.NoError(t, newImpatientSimulation(seed, tracer(t, to-from)).run(), "seed %d", seed)
	}
}

// The late topic must not make the tracker start over, and must get a point although its first decisions were ignored.
func TestTopicCanJoinARunningTracker(t *testing.T) {
	from, to := seedRange(t, 100)
	for seed := from; seed < to; seed++ {
		m := newSimulation(seed, "", nil)
		m.lateTopic = pick(m.rng, m.copies).tp.Topic
		m.lateUntil = m.now + 10*stepMillis
		require.NoError(t, m.steps(15), "seed %d", seed)
		require.NoError(t, m.heal(), "seed %d", seed)
		require.NoError(t, m.run(), "seed %d", seed)
	}
}

// TestSeedsThatFoundRareBugsPass loses its meaning if the simulation draws its random numbers differently.
func TestSeedsThatFoundRareBugsPass(t *testing.T) {
	for name, seed := range map[string]uint64{
		"a gap is undone for a group without an offset in the point": 1047,
		"a rejoin keeps the proof of an included transaction":        1215,
		"data after a rejoin belongs to no included transaction":     4474,
		"a clean input is dated before an excluded offset commit":    14535,
	} {
		require.NoError(t, newSimulation(seed, "", nil).run(), name)
	}
	for name, seed := range map[string]uint64{
		"a producer's later transaction is in the same set":      614490683,
		"every log that lacks a given-up marker expects it":      614497845,
		"a marker that may belong to an unread decision is kept": 614490382,
	} {
		require.NoError(t, newImpatientSimulation(seed, nil).run(), name)
	}
}

func TestEveryExclusionRuleIsNeeded(t *testing.T) {
	for _, name := range sample.Values(slices.Sorted(maps.Keys(cut.Rules))) {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(2000) {
				if err := newSimulation(seed, name, nil).run(); err != nil &&
					newSimulation(seed, "", nil).run() == nil {
					t.Logf("seed %d: %v", seed, err)
					return
				}
			}
			require.Fail(t, "no seed fails without the rule")
		})
	}
}

func TestTrackerMemoryIsFlatInSteadyState(t *testing.T) {
	for seed := range sample.Count[uint64](6) {
		m := newSimulation(seed, "", nil)
		m.calm = true
		var peaks [2]int
		for i := range 400 {
			require.NoError(t, m.step())
			peaks[i/200] = max(peaks[i/200], m.coordinator.Held())
		}
		require.Less(t, peaks[1], peaks[0]*3/2, "seed %d", seed)
	}
}

func TestSeedRepeatsExactly(t *testing.T) {
	for seed := range uint64(5) {
		a := newSimulation(seed, "", nil)
		b := newSimulation(seed, "", nil)
		require.Equal(t, a.run(), b.run())
		require.Equal(t, a.stored, b.stored)
		require.Equal(t, a.now, b.now)
	}
}
