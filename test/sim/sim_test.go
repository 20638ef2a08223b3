package sim

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"kagami/messages"
	"kagami/test/sample"
)

var (
	simSeed  = flag.String("seed", os.Getenv("KAGAMI_SIM_SEED"), "first seed to run; the only one unless -seeds is set")
	simSeeds = flag.String("seeds", os.Getenv("KAGAMI_SIM_SEEDS"), "number of seeds to run")
	simSteps = flag.Int("steps", 1000, "number of commands before faults end")
	simTries = flag.Int("shrink", 4000, "maximum runs to shorten a failing seed; 0 disables shrinking")
)

// runSeed simulates one seed and returns the final state and the commands.
func runSeed(seed uint64, steps int) (*simulation, []string) {
	w := newSimulation()
	g := newGenerator(w, seed)
	commands := make([]string, 0, steps+1)
	for range steps {
		c := g.nextCommand()
		commands = append(commands, c)
		w.exec(c)
		if w.violation != "" {
			return w, commands
		}
	}
	w.heal()
	return w, append(commands, healCommand)
}

// formatViolation describes a violation, how to reproduce it, and a minimized command list that can be
// saved in testdata.
func formatViolation(seed uint64, w *simulation, commands []string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "repeat: make sim SEED=%d\n%s\n%s", seed, w.violation, w.formatState())
	if *simTries > 0 {
		invariant, _, _ := strings.Cut(w.violation, ": ")
		short := shrink(commands, *simTries, violatesInvariant(invariant))
		again, _ := playCommands(short, true)
		fmt.Fprintf(&b, "shortened from %d to %d commands, %s\n%s\n%strace:\n%s",
			len(commands), len(short), again.violation,
			strings.Join(short, "\n"), again.formatState(),
			strings.Join(again.trace[max(0, len(again.trace)-150):], "\n"))
	}
	return b.String()
}

// seedRange returns the seeds that the -seed and -seeds flags select. The default is [0, count).
func seedRange(t *testing.T, count uint64) (from, to uint64) {
	t.Helper()
	var err error
	if *simSeed != "" {
		count = 1
		if from, err = strconv.ParseUint(*simSeed, 10, 64); err != nil {
			t.Fatal(err)
		}
	}
	if *simSeeds != "" {
		if count, err = strconv.ParseUint(*simSeeds, 10, 32); err != nil {
			t.Fatal(err)
		}
	}
	return from, from + count
}

// TestMirroringInvariantsHoldUnderRandomFaults checks the invariants on a sample of seeds.
// TestSimCoversEveryTransition, which needs the integration build tag, runs many more seeds.
func TestMirroringInvariantsHoldUnderRandomFaults(t *testing.T) {
	runSeeds(t, sample.Count[uint64](100))
}

func runSeeds(t *testing.T, count uint64) {
	t.Helper()
	from, to := seedRange(t, count)
	seen := newCoverage()
	for seed := from; seed < to; seed++ {
		w, commands := runSeed(seed, *simSteps)
		if w.violation != "" {
			t.Fatal(formatViolation(seed, w, commands))
		}
		seen.add(w)
	}
	t.Log(seen)
	seen.requireComplete(t, int(to-from))
}

func TestReplayingCommandsReproducesState(t *testing.T) {
	for seed := range uint64(5) {
		w, commands := runSeed(seed, 300)
		again, _ := playCommands(commands, false)
		if w.formatState() != again.formatState() || len(w.clusters[1].log) != len(again.clusters[1].log) {
			t.Fatalf("seed %d: its commands lead to\n%snot to\n%s", seed, again.formatState(), w.formatState())
		}
	}
}

func TestShrinkKeepsOnlyNecessaryCommands(t *testing.T) {
	_, commands := runSeed(1, 200)
	commands[40], commands[150] = "first", "second"
	fails := func(list []string) ([]string, bool) {
		a := slices.Index(list, "first")
		b := slices.Index(list, "second")
		return list, a >= 0 && b > a
	}
	if short := shrink(commands, 4000, fails); !slices.Equal(short, []string{"first", "second"}) {
		t.Fatal(short)
	}
	if _, broke := violatesInvariant(invHeal)(commands); broke {
		t.Fatal("a passing run must not report a violation")
	}
}

// formatState summarizes each partition in one line.
func (s *simulation) formatState() string {
	var b strings.Builder
	for p := range simPartitions {
		for _, c := range s.clusters {
			if c.replicas[p].end() > 0 || c.image[p].desired != messages.DesiredNone {
				b.WriteString(c.formatState(p) + "\n")
			}
		}
	}
	return b.String()
}

func (c *cluster) formatState(p int) string {
	t := c.image[p]
	s := c.storedState(p)
	rep := c.replicas[p]
	var b strings.Builder
	fmt.Fprintf(&b, "%s %s: leader %s epoch %d", c.name, topics[p], c.nodes[t.leader].name, t.epoch)
	if t.desired != messages.DesiredNone {
		fmt.Fprintf(&b, ", %s, desired %s", s.State, t.desired)
	}
	fmt.Fprintf(&b, ", %s, log %s", rep.mode, rep)
	if s.LastMirrorEpoch != messages.NoEpoch {
		fmt.Fprintf(&b, ", LME %d", s.LastMirrorEpoch)
	}
	if s.TruncatedRecords > 0 {
		fmt.Fprintf(&b, ", truncated %d", s.TruncatedRecords)
	}
	if s.GapTo > 0 {
		fmt.Fprintf(&b, ", gap %d-%d", s.GapFrom, s.GapTo-1)
	}
	return b.String()
}
