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
	seeds := e2e.EnvInt(t, "KAGAMI_CHAOS_SEEDS", 1)
	first := e2e.EnvInt(t, "KAGAMI_CHAOS_SEED", 1)
	rounds := e2e.EnvInt(t, "KAGAMI_CHAOS_ROUNDS", 2)
	steps := e2e.EnvInt(t, "KAGAMI_CHAOS_OPS", 5)
	for seed := first; seed < first+seeds; seed++ {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Logf("repeat with KAGAMI_CHAOS_SEED=%d KAGAMI_CHAOS_ROUNDS=%d KAGAMI_CHAOS_OPS=%d go test -tags "+
				"integration -count=1 -run TestInvariantsHoldUnderRandomFaults ./test/chaos", seed, rounds, steps)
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

func (fix *fixture) runRound(steps int) {
	fix.t.Helper()
	fix.poll(settleWithin, "create the mirror", func(ctx context.Context) error {
		if err := fix.createMirror(ctx); err != nil {
			return err
		}
		return fix.alterBootstrap(ctx, false)
	})
	fix.mirrorAll()
	for _, name := range fix.topicNames("t") {
		fix.startSourceProducer(name)
	}
	all := allOperations()
	for range steps {
		fix.runFor(20, 700)
		o := pickOperation(fix, all)
		o.run(fix)
	}
	fix.recoverAndCheckInvariants()
}

// checkRestartKeepsStates puts topics in different states and checks that they survive a restart or
// crash of the destination.
func (fix *fixture) checkRestartKeepsStates() {
	fix.t.Helper()
	names := fix.topicNames("t")
	paused := names[fix.rng.IntN(len(names))]
	stopped := ""
	want := map[string]string{}
	for _, name := range names {
		want[name] = "MIRRORING"
	}
	ctx, cancel := fix.requestContext()
	defer cancel()
	require.NoError(fix.t, fix.sendRequest(ctx, "pause", paused))
	want[paused] = "PAUSED"
	if len(names) > 2 {
		stopped = names[fix.rng.IntN(len(names))]
		require.NoError(fix.t, fix.sendRequest(ctx, "stop", stopped))
		want[stopped] = "STOPPED"
	}
	check := func(ctx context.Context) error {
		var errs []error
		ps, err := fix.partitions(ctx)
		for _, name := range names {
			for _, p := range ps[name] {
				if p.State != want[name] || p.RetryAttempt != 0 {
					errs = append(errs, fmt.Errorf("%s-%d is %s (attempt %d %s), want %s",
						name, p.Partition, p.State, p.RetryAttempt, p.ErrorText, want[name]))
				}
			}
			if len(ps[name]) == 0 {
				errs = append(errs, fmt.Errorf("%s isn't there", name))
			}
		}
		return errors.Join(append(errs, err)...)
	}
	fix.poll(settleWithin, "states before a restart", check)
	ctx, cancel = fix.requestContext()
	defer cancel()
	before, err := fix.partitions(ctx)
	require.NoError(fix.t, err)
	if fix.rng.IntN(2) == 0 {
		fix.kill(fix.dest())
	} else {
		fix.terminate(fix.dest())
	}
	fix.ensureRunning(fix.dest())
	fix.poll(settleWithin, "states after a restart", check)
	fix.poll(settleWithin, "the same epochs and ends after a restart", func(ctx context.Context) error {
		after, err := fix.partitions(ctx)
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
	fix.mirrorAll()
	fix.poll(settleWithin, "every partition MIRRORING again", fix.checkAllMirroring)
}

// failover stops mirroring all topics while the source is dead, unreachable or healthy. It checks
// the resulting logs, and then makes the destination the new source.
func (fix *fixture) failover() {
	fix.t.Helper()
	names := fix.topicNames("t")
	for _, name := range names {
		fix.poll(settleWithin, name+" equal before the failover", func(ctx context.Context) error {
			return e2e.Compare(ctx, fix.source().side, fix.dest().side, name, true)
		})
	}
	loss := fix.rng.IntN(3)
	if loss > 0 { // Write records to the source that the destination never receives.
		fix.setNetworkFault(proxy.BlackHole)
		for _, name := range names {
			fix.startSourceProducer(name)
		}
		fix.runFor(100, 400)
		for _, name := range names {
			if err := fix.topics[name].stopProducer(); err != nil {
				fix.t.Fatalf("the producer of %s: %v", name, err)
			}
		}
	}
	switch fix.rng.IntN(4) {
	case 0:
		fix.kill(fix.source())
	case 1:
		fix.freeze(fix.source())
	case 2:
		fix.setNetworkFault(proxy.BlackHole)
	default:
	}
	fix.stopAll(names)
	lastMirrorEpochs := fix.checkStopped(names)
	fix.removeFaults()
	fix.tracef("last mirror epochs %v", lastMirrorEpochs)
	mirroredTo := fix.checkPrefix(names, lastMirrorEpochs)
	for _, name := range names {
		n := fix.topics[name].forgetRecords(func(p recordPosition) bool {
			return p.offset < mirroredTo[name][p.partition]
		})
		if n > 0 {
			fix.tracef("%d records of %s were on %s only", n, name, fix.source().name)
		}
	}
	fix.checkStored(fix.dest(), "t")
	if fix.force = fix.rng.IntN(5) == 0; fix.force {
		fix.deleteMirror()
	}
	fix.src = 1 - fix.src
}

// stopAll stops mirroring the topics, sometimes with crashes in between, and waits until they are
// STOPPED.
func (fix *fixture) stopAll(names []string) {
	fix.t.Helper()
	crash := fix.rng.IntN(3) == 0
	stop := func(ctx context.Context) error {
		res, err := fix.dest().adm.StopMirrorTopics(ctx, mirror, names, pattern)
		return errors.Join(err, res.Err())
	}
	ctx, cancel := fix.requestContext()
	defer cancel()
	begun := time.Now()
	if crash {
		go func() { _ = stop(ctx) }()
		// Kill the destination up to four times, so that the stop can be interrupted again after a
		// restart has resumed it.
		for range 1 + fix.rng.IntN(4) {
			fix.runFor(0, 60)
			fix.kill(fix.dest())
			fix.ensureRunning(fix.dest())
		}
		begun = time.Now()
		fix.poll(stopWithin, "stop again", stop)
	} else {
		require.NoError(fix.t, stop(ctx))
	}
	fix.poll(stopWithin, "STOPPED", func(ctx context.Context) error {
		return e2e.AwaitStates(ctx, fix.dest().adm, mirror, names, 0, "STOPPED")
	})
	fix.tracef("stopped in %s", time.Since(begun).Round(time.Millisecond))
}

// splitReset returns the mirrored batches of a stopped partition, and the MIRROR_PID_RESET that its stop
// appended, if any. The test uses no transactions, so there are no other control batches.
func splitReset(batches []e2e.Batch, lastMirrorEpoch int32) (mirrored, reset []e2e.Batch) {
	const controlBit = 1 << 5
	if last := len(batches) - 1; last >= 0 && batches[last].Attributes&controlBit != 0 &&
		batches[last].Epoch > lastMirrorEpoch {
		return batches[:last], batches[last:]
	}
	return batches, nil
}

// checkStopped verifies the destination's logs after a failover. The last mirrored batch must have
// exactly the reported last mirror epoch, and the leader epoch must be higher. If that batch has a
// producer ID, a MIRROR_PID_RESET must follow it. checkStopped returns the last mirror epochs by topic
// and partition.
func (fix *fixture) checkStopped(names []string) map[string]map[int32]int32 {
	fix.t.Helper()
	ctx, cancel := fix.requestContext()
	defer cancel()
	ps, err := fix.partitions(ctx)
	require.NoError(fix.t, err)
	out := map[string]map[int32]int32{}
	for _, name := range names {
		out[name] = map[int32]int32{}
		for n, batches := range fix.fetchBatches(fix.dest(), name) {
			p := ps[name][n]
			out[name][n] = p.LastMirrorEpoch
			mirrored, reset := splitReset(batches, p.LastMirrorEpoch)
			if p.LeaderEpoch <= p.LastMirrorEpoch || (len(reset) > 0 && p.LeaderEpoch < reset[0].Epoch) {
				fix.t.Fatalf("%s-%d: last mirror epoch %d, leader epoch %d, MIRROR_PID_RESET %v",
					name, n, p.LastMirrorEpoch, p.LeaderEpoch, reset)
			}
			if len(mirrored) == 0 {
				continue
			}
			if last := mirrored[len(mirrored)-1]; last.Epoch != p.LastMirrorEpoch ||
				(last.Producer >= 0 && len(reset) == 0) {
				fix.t.Fatalf("%s-%d: last mirror epoch %d, last mirrored batch %v, MIRROR_PID_RESET %v",
					name, n, p.LastMirrorEpoch, last, reset)
			}
		}
	}
	return out
}

// checkPrefix verifies that the mirrored batches are identical to the source's. It returns the
// offset at which each partition's local records begin.
func (fix *fixture) checkPrefix(
	names []string, lastMirrorEpochs map[string]map[int32]int32,
) map[string]map[int32]int64 {
	fix.t.Helper()
	out := map[string]map[int32]int64{}
	for _, name := range names {
		out[name] = map[int32]int64{}
		from := fix.fetchBatches(fix.source(), name)
		to := fix.fetchBatches(fix.dest(), name)
		ctx, cancel := fix.requestContext()
		ends, err := fix.dest().side.TopicEnds(ctx, name)
		cancel()
		require.NoError(fix.t, err)
		for n, batches := range to {
			mirrored, reset := splitReset(batches, lastMirrorEpochs[name][n])
			out[name][n] = ends[n].End - int64(len(reset))
			theirs := map[int64]e2e.Batch{}
			for _, b := range from[n] {
				theirs[b.Base] = b
			}
			for _, b := range mirrored {
				// Skip batches that retention has already deleted from the source.
				if gone := len(from[n]) == 0 || b.Base < from[n][0].Base; !gone && theirs[b.Base] != b {
					fix.t.Fatalf("%s-%d: %v on %s, %v on %s",
						name, n, b, fix.dest().name, theirs[b.Base], fix.source().name)
				}
			}
		}
	}
	return out
}

// deleteMirror deletes the mirror, and with it the stored last mirror epochs, which tell a failback
// where the logs diverge. The next failback therefore needs --force.
func (fix *fixture) deleteMirror() {
	fix.t.Helper()
	ctx, cancel := fix.requestContext()
	defer cancel()
	require.NoError(fix.t, fix.dest().adm.DeleteClusterMirror(ctx, mirror))
	fix.tracef("deleted the mirror on %s", fix.dest().name)
	if fix.rng.IntN(2) == 0 {
		fix.kill(fix.dest())
		fix.ensureRunning(fix.dest())
		ctx, cancel := fix.requestContext()
		defer cancel()
		have, err := fix.dest().adm.ListClusterMirrors(ctx)
		require.NoError(fix.t, err)
		require.Empty(fix.t, have, "mirrors after a restart")
	}
}

// shutDown shuts both nodes down gracefully. A detected data race makes the exit code nonzero.
func (fix *fixture) shutDown() {
	fix.t.Helper()
	fix.removeFaults()
	for _, c := range fix.nodes {
		fix.terminate(c)
	}
}
