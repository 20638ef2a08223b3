package world

import (
	"fmt"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// world is the state of one scenario. Only the test's goroutine uses it, except where noted.
type world struct {
	t         *testing.T
	rand      *rand.Rand
	began     time.Time
	dir       string
	a, b, c   *site // c is nil unless the scenario has a chain
	fromKafka bool  // see addSites
	teams     []*team
	faults    []*fault // in order of their start, including those that have ended

	// selectedFrom is when the first record was committed that B's start position does not leave out.
	selectedFrom time.Time
	retention    time.Duration // of all topics; 0 if no record gets that old
	window       time.Duration // mirror.rewind.ms of all mirrors
	purgedBelow  map[partitionID]int64
	purges       []purge
	deletedAt    map[string]time.Time // when a topic of each name was last deleted on any site
	jumped       map[string]int64     // the offsets that the failovers of all sites have skipped, by topic
	hasReaders   bool                 // each site has a [reader] for each team's input
	audited      bool                 // the [operators] run the commands, and the audit is checked
	waitsLong    bool                 // faults and waits can last for minutes
	guests       int                  // how many have been given access
	coverage     coverage
	// sawKnown has the names of the known failures that have occurred.
	sawKnown map[string]bool

	serial   atomic.Int64          // makes values unique; applications use it too
	quiet    atomic.Pointer[quiet] // applications read it
	trace    trace
	watchdog *time.Timer
}

// scenarioTimeout ends a scenario that hangs.
const scenarioTimeout = 4 * time.Hour

// newWorld starts the sites A and B, without topics or mirrors. The settings override their defaults.
func newWorld(t *testing.T, seed uint64, settings ...string) *world {
	t.Helper()
	w := newEmptyWorld(t, seed)
	w.addSites(false, settings, settings)
	return w
}

func newEmptyWorld(t *testing.T, seed uint64) *world {
	t.Helper()
	w := &world{
		t: t, rand: rand.New(rand.NewPCG(seed, 0)), began: time.Now(), dir: t.TempDir(), coverage: newCoverage(),
		purgedBelow: map[partitionID]int64{}, deletedAt: map[string]time.Time{}, sawKnown: map[string]bool{},
		jumped: map[string]int64{},
	}
	w.quiet.Store(&quiet{})
	w.watchdog = time.AfterFunc(scenarioTimeout, func() {
		w.trace.print(t, w.began)
		debug.SetTraceback("all")
		panic("the scenario hangs")
	})
	t.Cleanup(w.close)
	return w
}

// addSites starts A and B. If fromKafka is set, A looks like Apache Kafka to B's mirror, and never has a mirror itself.
func (w *world) addSites(fromKafka bool, settingsOfA, settingsOfB []string) {
	w.fromKafka = fromKafka
	w.a, w.b = w.newSite("a", 1, settingsOfA), w.newSite("b", 2, settingsOfB)
	w.a.source, w.b.source = w.b, w.a
}

func (w *world) sites() []*site {
	return slices.DeleteFunc([]*site{w.a, w.b, w.c}, func(s *site) bool { return s == nil })
}

func (w *world) close() {
	if w.t.Failed() || os.Getenv("KAGAMI_TEST_LOG") != "" {
		w.trace.print(w.t, w.began)
	}
	for _, team := range w.teams {
		team.kill()
		team.leftRunning.kill()
	}
	for _, s := range w.sites() {
		s.close()
	}
	w.watchdog.Stop()
	w.t.Logf("%s of virtual time have passed", time.Since(w.began).Round(time.Second))
	w.requireNoSockets()
}

// requireNoSockets fails if anything has bypassed the network in memory.
func (w *world) requireNoSockets() {
	const dir = "/proc/self/fd/"
	files, _ := os.ReadDir(dir) // only Linux has it
	for _, f := range files {
		target, _ := os.Readlink(dir + f.Name())
		require.NotContains(w.t, target, "socket:", "file descriptor %s", f.Name())
	}
}

func (w *world) chance(percent int) bool { return w.rand.IntN(100) < percent }

func pick[T any](w *world, choices ...T) T { return choices[w.rand.IntN(len(choices))] }

// between returns a random duration, which is rarely a multiple of any timer.
func (w *world) between(low, high time.Duration) time.Duration {
	return low + time.Duration(w.rand.Int64N(int64(high-low))).Truncate(time.Millisecond)
}

// quiet is a time in which applications are rarely active, so that long waits are cheap.
type quiet struct{ from, until time.Time }

// Applications stay busy for busyTime at both ends of a wait.
const busyTime = 7 * time.Second

// wait lets time pass, and ends the faults that are due.
func (w *world) wait(d time.Duration) {
	end := time.Now().Add(d)
	if d >= time.Second {
		w.logf("wait %s", d)
	}
	w.quiet.Store(&quiet{time.Now().Add(busyTime), end.Add(-busyTime)})
	for w.endDueFaults(); time.Now().Before(end); w.endDueFaults() {
		time.Sleep(min(time.Until(end), time.Second/2))
	}
}

// keepBusy lets time pass without a quiet time.
func (w *world) keepBusy(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		w.wait(busyTime)
	}
}

// logf adds a step to the trace.
func (w *world) logf(format string, args ...any) { w.trace.add(true, fmt.Sprintf(format, args...)) }

// trace has the steps of a scenario, and the latest log lines of its nodes and applications. It is safe for
// concurrent use.
type trace struct {
	mu           sync.Mutex
	steps, lines []traceEntry
}

type traceEntry struct {
	at   time.Time
	text string
}

// traceEntriesMax is how many steps and how many log lines a trace keeps.
const traceEntriesMax = 1500

func (tr *trace) add(step bool, text string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	list := &tr.steps
	if !step {
		list = &tr.lines
		text = "      | " + text
	}
	*list = append((*list)[max(0, len(*list)-traceEntriesMax):], traceEntry{time.Now(), strings.TrimSpace(text + " ")})
}

func (tr *trace) clear() {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.steps = nil
	tr.lines = nil
}

func (tr *trace) print(t *testing.T, began time.Time) {
	t.Helper()
	tr.mu.Lock()
	defer tr.mu.Unlock()
	all := slices.Concat(tr.steps, tr.lines)
	slices.SortStableFunc(all, func(a, b traceEntry) int { return a.at.Compare(b.at) })
	var text strings.Builder
	for _, e := range all {
		fmt.Fprintf(&text, "%9.3f %s\n", e.at.Sub(began).Seconds(), e.text)
	}
	t.Logf("the scenario, in seconds since %s; log lines begin with |\n%s", began.UTC().Format(time.TimeOnly), &text)
}
