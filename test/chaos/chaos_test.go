//go:build integration

package chaos

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/e2e"
	"kagami/test/kafka/proxy"
)

// TestInvariantsHoldUnderRandomFaults runs random admin requests and faults on two nodes that
// alternate as each other's source, and checks invariants after every round.
//
// It runs KAGAMI_CHAOS_SEEDS seeds starting at KAGAMI_CHAOS_SEED. Each has KAGAMI_CHAOS_ROUNDS
// rounds of KAGAMI_CHAOS_OPS operations.
func TestInvariantsHoldUnderRandomFaults(t *testing.T) {
	t.Parallel()
	seeds, first := e2e.EnvInt(t, "KAGAMI_CHAOS_SEEDS", 1), e2e.EnvInt(t, "KAGAMI_CHAOS_SEED", 1)
	rounds, steps := e2e.EnvInt(t, "KAGAMI_CHAOS_ROUNDS", 2), e2e.EnvInt(t, "KAGAMI_CHAOS_OPS", 5)
	for seed := first; seed < first+seeds; seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Logf("repeat with KAGAMI_CHAOS_SEED=%d KAGAMI_CHAOS_ROUNDS=%d KAGAMI_CHAOS_OPS=%d go test -tags integration -count=1 -run TestInvariantsHoldUnderRandomFaults ./test/chaos", seed, rounds, steps)
			w := newFixture(t, uint64(seed))
			for range 2 {
				require.NoError(t, w.newTopic("t", 1+w.rng.Int32N(2)))
			}
			for round := range rounds {
				w.tracef("=== round %d: %s to %s", round+1, w.source().name, w.dest().name)
				w.runRound(steps)
				w.checkRestartKeepsStates()
				w.failover()
			}
			w.shutDown()
			if testing.Verbose() {
				t.Logf("%d rounds in %s", rounds, time.Since(w.begun).Round(time.Second))
			}
		})
	}
}

func (w *fixture) runRound(steps int) {
	w.t.Helper()
	w.poll(settleWithin, "create the mirror", func(ctx context.Context) error {
		if err := w.createMirror(ctx); err != nil {
			return err
		}
		return w.alterBootstrap(ctx, false)
	})
	w.mirrorAll()
	for _, name := range w.topicNames("t") {
		w.startSourceProducer(name)
	}
	all := allOperations()
	for range steps {
		w.runFor(20, 700)
		o := pickOperation(w, all)
		o.run(w)
	}
	w.recoverAndCheckInvariants()
}

// checkRestartKeepsStates puts topics in different states and checks that they survive a restart or
// crash of the destination.
func (w *fixture) checkRestartKeepsStates() {
	w.t.Helper()
	names := w.topicNames("t")
	paused, stopped := names[w.rng.IntN(len(names))], ""
	want := map[string]string{}
	for _, name := range names {
		want[name] = "MIRRORING"
	}
	ctx, cancel := w.requestContext()
	defer cancel()
	require.NoError(w.t, w.sendRequest(ctx, "pause", paused))
	want[paused] = "PAUSED"
	if len(names) > 2 {
		stopped = names[w.rng.IntN(len(names))]
		require.NoError(w.t, w.sendRequest(ctx, "stop", stopped))
		want[stopped] = "STOPPED"
	}
	check := func(ctx context.Context) error {
		var errs []error
		ps, err := w.partitions(ctx)
		for _, name := range names {
			for _, p := range ps[name] {
				if p.State != want[name] || p.RetryAttempt != 0 {
					errs = append(errs, fmt.Errorf("%s-%d is %s (attempt %d %s), want %s", name, p.Partition, p.State, p.RetryAttempt, p.ErrorText, want[name]))
				}
			}
			if len(ps[name]) == 0 {
				errs = append(errs, fmt.Errorf("%s isn't there", name))
			}
		}
		return errors.Join(append(errs, err)...)
	}
	w.poll(settleWithin, "states before a restart", check)
	before, err := w.partitions(ctx)
	require.NoError(w.t, err)
	if w.rng.IntN(2) == 0 {
		w.kill(w.dest())
	} else {
		w.terminate(w.dest())
	}
	w.ensureRunning(w.dest())
	w.poll(settleWithin, "states after a restart", check)
	w.poll(settleWithin, "the same epochs and ends after a restart", func(ctx context.Context) error {
		after, err := w.partitions(ctx)
		if err != nil {
			return err
		}
		for _, name := range names {
			for n, p := range before[name] {
				q := after[name][n]
				if q.LastMirrorEpoch != p.LastMirrorEpoch || q.LeaderEpoch < p.LeaderEpoch {
					return fmt.Errorf("%s-%d: %+v before, %+v after", name, n, p, q)
				}
			}
		}
		return nil
	})
	w.mirrorAll()
	w.poll(settleWithin, "every partition MIRRORING again", w.checkAllMirroring)
}

// failover stops all topics while the source is dead, unreachable or healthy, and then swaps
// the nodes' roles.
func (w *fixture) failover() {
	w.t.Helper()
	names := w.topicNames("t")
	for _, name := range names {
		w.poll(settleWithin, name+" equal before the failover", func(ctx context.Context) error {
			return e2e.Compare(ctx, w.source().side, w.dest().side, name, true)
		})
	}
	loss := w.rng.IntN(3)
	if loss > 0 { // Write records that the destination never receives.
		w.setNetworkFault(proxy.BlackHole)
		for _, name := range names {
			w.startSourceProducer(name)
		}
		w.runFor(100, 400)
		for _, name := range names {
			if err := w.topics[name].stopProducer(); err != nil {
				w.t.Fatalf("the producer of %s: %v", name, err)
			}
		}
	}
	switch w.rng.IntN(4) {
	case 0:
		w.kill(w.source())
	case 1:
		w.freeze(w.source())
	case 2:
		w.setNetworkFault(proxy.BlackHole)
	default:
	}
	w.stopAll(names)
	lastMirrorEpochs := w.checkStopped(names)
	w.removeFaults()
	w.tracef("last mirror epochs %v", lastMirrorEpochs)
	mirroredTo := w.checkPrefix(names)
	for _, name := range names {
		n := w.topics[name].forgetRecords(func(p recordPosition) bool { return p.offset < mirroredTo[name][p.partition] })
		if n > 0 {
			w.tracef("%d records of %s were on %s only", n, name, w.source().name)
		}
	}
	w.checkStored(w.dest(), "t")
	if w.force = w.rng.IntN(5) == 0; w.force {
		w.deleteMirror()
	}
	w.src = 1 - w.src
}

// stopAll stops the topics, sometimes with crashes in between, and waits until they are
// STOPPED.
func (w *fixture) stopAll(names []string) {
	w.t.Helper()
	crash := w.rng.IntN(3) == 0
	stop := func(ctx context.Context) error {
		res, err := w.dest().adm.StopMirrorTopics(ctx, mirror, names, pattern)
		return errors.Join(err, res.Err())
	}
	ctx, cancel := w.requestContext()
	defer cancel()
	begun := time.Now()
	if crash {
		go func() { _ = stop(ctx) }()
		for range 1 + w.rng.IntN(4) { // Later crashes interrupt the resumed stop.
			w.runFor(0, 60)
			w.kill(w.dest())
			w.ensureRunning(w.dest())
		}
		begun = time.Now()
		w.poll(stopWithin, "stop again", stop)
	} else {
		require.NoError(w.t, stop(ctx))
	}
	w.poll(stopWithin, "STOPPED", func(ctx context.Context) error {
		return e2e.AwaitStates(ctx, w.dest().adm, mirror, names, 0, "STOPPED")
	})
	w.tracef("stopped in %s", time.Since(begun).Round(time.Millisecond))
}

// checkStopped verifies that each log ends with a control batch whose leader epoch exceeds the
// last mirror epoch, and that the batch before it has exactly the last mirror epoch. It returns
// the last mirror epochs.
func (w *fixture) checkStopped(names []string) map[string]map[int32]int32 {
	w.t.Helper()
	const controlBit = 1 << 5
	ctx, cancel := w.requestContext()
	defer cancel()
	ps, err := w.partitions(ctx)
	require.NoError(w.t, err)
	out := map[string]map[int32]int32{}
	for _, name := range names {
		out[name] = map[int32]int32{}
		for n, batches := range w.fetchBatches(w.dest(), name) {
			p := ps[name][n]
			out[name][n] = p.LastMirrorEpoch
			if len(batches) == 0 || batches[len(batches)-1].Attributes&controlBit == 0 {
				w.t.Fatalf("%s-%d: the log doesn't end with a control batch: %v", name, n, batches)
			}
			reset := batches[len(batches)-1]
			if reset.Epoch <= p.LastMirrorEpoch || p.LeaderEpoch < reset.Epoch {
				w.t.Fatalf("%s-%d: MIRROR_PID_RESET has epoch %d, last mirror epoch %d, leader epoch %d", name, n, reset.Epoch, p.LastMirrorEpoch, p.LeaderEpoch)
			}
			if len(batches) > 1 {
				if last := batches[len(batches)-2]; last.Epoch != p.LastMirrorEpoch {
					w.t.Fatalf("%s-%d: last mirror epoch %d, last mirrored batch %v", name, n, p.LastMirrorEpoch, last)
				}
			}
		}
	}
	return out
}

// checkPrefix verifies that the mirrored batches are identical to the source's. It returns the
// offset at which each partition's local records begin.
func (w *fixture) checkPrefix(names []string) map[string]map[int32]int64 {
	w.t.Helper()
	out := map[string]map[int32]int64{}
	for _, name := range names {
		out[name] = map[int32]int64{}
		from, to := w.fetchBatches(w.source(), name), w.fetchBatches(w.dest(), name)
		for n, batches := range to {
			reset := batches[len(batches)-1]
			out[name][n] = reset.Base
			theirs := map[int64]e2e.Batch{}
			for _, b := range from[n] {
				theirs[b.Base] = b
			}
			for _, b := range batches[:len(batches)-1] {
				if gone := len(from[n]) == 0 || b.Base < from[n][0].Base; !gone && theirs[b.Base] != b { // Retention may have deleted the source's batch.
					w.t.Fatalf("%s-%d: %v on %s, %v on %s", name, n, b, w.dest().name, theirs[b.Base], w.source().name)
				}
			}
		}
	}
	return out
}

// deleteMirror deletes the mirror and its last mirror epochs, so the next failback must be
// forced.
func (w *fixture) deleteMirror() {
	w.t.Helper()
	ctx, cancel := w.requestContext()
	defer cancel()
	require.NoError(w.t, w.dest().adm.DeleteClusterMirror(ctx, mirror))
	w.tracef("deleted the mirror on %s", w.dest().name)
	if w.rng.IntN(2) == 0 {
		w.kill(w.dest())
		w.ensureRunning(w.dest())
		have, err := w.dest().adm.ListClusterMirrors(ctx)
		require.NoError(w.t, err)
		require.Empty(w.t, have, "mirrors after a restart")
	}
}

// shutDown shuts both nodes down gracefully. A detected data race makes the exit code nonzero.
func (w *fixture) shutDown() {
	w.t.Helper()
	w.removeFaults()
	for _, c := range w.nodes {
		w.terminate(c)
	}
}
