package world

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/sample"
	"kagami/test/virtual"
)

const (
	// seedsPerBlock consecutive seeds share out the steps, so that each is featured by one of them. The default is one
	// block.
	seedsPerBlock = 8
	// shortSeed is the only seed of a short run. Its scenario has no long wait.
	shortSeed = 3
	// A scenario goes on after stepsMin steps only to take those that it features.
	stepsMin, stepsMax = 11, 18
	scenarioLength     = 75 * time.Minute // no step begins after this much time
)

// TestGeneratedScenarios runs the scenarios of some seeds. A seed fixes the choices, but not the order in which
// goroutines run, and a choice can depend on an earlier outcome.
func TestGeneratedScenarios(t *testing.T) {
	t.Parallel()
	reportCoverage(t)
	first := numberFromEnv(t, "WORLD_SEED", 1)
	if testing.Short() {
		first = numberFromEnv(t, "WORLD_SEED", shortSeed)
	}
	for i := range numberFromEnv(t, "WORLD_SEEDS", sample.Count[uint64](seedsPerBlock)) {
		seed := first + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				t.Logf("repeat with: make world SEED=%d", seed)
				w := newEmptyWorld(t, seed)
				defer w.coverage.save(t, seed)
				w.generate(featuredSteps(seed))
			})
		})
	}
}

// featuredSteps returns the steps that a seed takes whenever it can.
func featuredSteps(seed uint64) (featured []step) {
	all := steps()
	block := (seed - 1) / seedsPerBlock
	place := (seed - 1) % seedsPerBlock
	rand.New(rand.NewPCG(block, 1)).Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	// These two need different sources, so they come first and go to different seeds.
	slices.SortStableFunc(all, func(a, b step) int { return cmp.Compare(b.source, a.source) })
	for i := int(place); i < len(all); i += seedsPerBlock {
		featured = append(featured, all[i])
	}
	return featured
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

func (w *world) generate(featured []step) {
	if w.chance(30) || slices.ContainsFunc(featured, func(s step) bool { return s.rewinds }) {
		w.window = pick(w, 5*time.Minute, day)
	}
	w.audited = true
	w.setUp(featured[0].source)
	// Leaving out some kinds of steps lets the others meet more often, and undisturbed.
	share := 10 + w.rand.IntN(60)
	enabled := slices.DeleteFunc(steps(), func(s step) bool { return s.weight < essentialWeight && !w.chance(share) })
	for i := 0; time.Since(w.began) < scenarioLength; i++ {
		featured = slices.DeleteFunc(featured, func(s step) bool { return w.coverage.Steps[s.name] > 0 })
		if i == stepsMax || (i >= stepsMin && len(featured) == 0) {
			break
		}
		// Most featured steps that do not apply need the team to be mirrored again.
		taken := len(featured) > 0 && w.chance(60) && (w.takeRandomStep(featured) || w.takeRandomStep(returnSteps()))
		if !taken {
			w.takeRandomStep(enabled)
		}
		w.wait(w.between(0, 3*time.Second))
		w.lookEverywhere()
		w.checkAccess()
	}
	if w.c != nil && w.chance(60) {
		w.loseChain()
	}
	w.finish()
}

// setUp starts the sites and the teams, and protects them.
func (w *world) setUp(source sourceKind) {
	var settings []string
	if w.chance(90) {
		settings = smallInternalTopics
	}
	settingsOfB := settings
	if w.chance(25) { // its own retention must not apply to its copies
		settingsOfB = slices.Concat(settings, []string{
			"log.retention.ms=5000", "log.roll.ms=10000", "log.retention.check.interval.ms=5000",
		})
	}
	if w.window > 0 { // so that a mistake takes effect soon
		settings = slices.Concat(settings, actsSoon)
	}
	w.addSites(source == kafkaSource || (source == anySource && w.chance(15)), settings, settingsOfB)
	w.hasReaders, w.waitsLong = w.chance(80), w.chance(35)
	w.a.addAdministrator()
	w.b.addAdministrator()
	// Every step applies to the first team.
	first := w.randomWorkload(true, pick(w, resultsInTransactions, exactlyOnce))
	first.plain = true
	w.addTeam("red", first)
	for _, name := range []string{"blue", "green"}[:1+w.rand.IntN(5)/4] {
		w.addTeam(name, w.randomWorkload(w.chance(40), pick(w, noCopier, atLeastOnce, atLeastOnce, exactlyOnce)))
	}
	w.protectFromRandomPosition()
	if w.chance(20) {
		w.addChain()
	}
	w.wait(w.between(5*time.Second, 15*time.Second))
	if w.chance(70) {
		w.wait(settleTime)
	}
}

func (w *world) randomWorkload(transactions bool, copier guarantee) workload {
	load := workload{
		plain: !transactions || w.chance(40), transactions: transactions, copier: copier,
		interval: w.between(700*time.Millisecond, 2*time.Second),
		batches:  pick(w, 0, 2, 3, 3), bursts: w.chance(40), version1: w.chance(15),
	}
	load.connector = load.plain && w.chance(30)
	if transactions {
		load.interleaved = pick(w, 0, 1, 1, 2)
		load.openFor = pick(w, 0, 0, 0, 0, time.Second, 8*time.Second, 40*time.Second, 3*time.Minute)
	}
	return load
}

func (w *world) protectFromRandomPosition() {
	if w.chance(85) {
		w.wait(w.between(0, 5*time.Second))
		w.protect()
		return
	}
	t := pick(w, w.teams...)
	if w.chance(50) {
		w.wait(5 * time.Second)
		t.pauseCopier(w.randomDuration() + time.Minute)
	}
	w.wait(w.between(5*time.Second, 15*time.Second))
	w.protectFrom(pick(w, "latest", time.Now().Add(-3*time.Second).UTC().Format(time.RFC3339)))
}

// randomDuration returns a duration from a moment to an hour. Most lie around the product's timers of seconds, one
// minute and five minutes. Those of minutes are expensive, so only some scenarios have them.
func (w *world) randomDuration() time.Duration {
	n := w.rand.IntN(180)
	if w.waitsLong {
		n += 20
	}
	switch {
	case n < 80:
		return w.between(100*time.Millisecond, 8*time.Second)
	case n < 160:
		return w.between(8*time.Second, 50*time.Second)
	case n < 180:
		return w.between(55*time.Second, 100*time.Second)
	case n < 199:
		return w.between(290*time.Second, 400*time.Second)
	}
	return w.between(10*time.Minute, time.Hour)
}
