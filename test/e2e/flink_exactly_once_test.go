//go:build integration

package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/kafka/proxy"
	"kagami/test/testkit"
)

const (
	flinkInput  = "flink-input"
	flinkOutput = "flink-output"
	// flinkRefusal is the failure of a job whose repeated commit is answered with INVALID_PRODUCER_ID_MAPPING.
	flinkRefusal = "InvalidPidMappingException"
)

// flinkCopy is a Flink job that copies flinkInput to flinkOutput exactly once, with a sink task for each
// input partition.
type flinkCopy struct {
	*engineRun
	naming string // the sink's TransactionNamingStrategy
}

// runFlinkCopy runs check for both transaction versions, and for both ways in which Flink names transactions.
func runFlinkCopy(t *testing.T, check func(*flinkCopy)) {
	t.Helper()
	for _, c := range []struct {
		source kafka.Version
		naming string
	}{{kafka.V44, "INCREMENTING"}, {kafka.V39, "INCREMENTING"}, {kafka.V44, "POOLING"}} {
		t.Run(fmt.Sprint(c.source, "-", c.naming), func(t *testing.T) {
			f := &flinkCopy{newEngineRun(t, c.source, kafka.Flink), c.naming}
			f.mirror(wordPartitions, flinkInput, flinkOutput)
			check(f)
		})
	}
}

func (f *flinkCopy) startCopy(job, bootstrap string, settings ...string) error {
	return f.startJob(job, bootstrap, append(settings, "input="+flinkInput, "output="+flinkOutput, "naming="+f.naming,
		fmt.Sprint("parallelism=", wordPartitions))...)
}

func (f *flinkCopy) restore(job, checkpoint string) error {
	return f.startCopy(job, f.bootstrap(), "restore="+checkpoint)
}

// feed writes input for every task and waits until the job has read it.
func (f *flinkCopy) feed(job, bootstrap, prefix string) []string {
	f.t.Helper()
	values := f.write(bootstrap, flinkInput, prefix, 30, wordPartitions)
	f.requireRead(job, values...)
	return values
}

// commit takes a checkpoint and waits until the given values are committed output.
func (f *flinkCopy) commit(job string, side *Side, values []string) (checkpoint string) {
	f.t.Helper()
	checkpoint = f.do("checkpoint", job)
	reader := &fixture{t: f.t, ctx: f.ctx, b: side}
	testkit.Eventually(f.t, func() bool {
		output := valuesOf(reader.readAll(flinkOutput, kgo.ReadCommitted()))
		return !slices.ContainsFunc(values, func(v string) bool { return !slices.Contains(output, v) })
	}, "the output of %s is committed", checkpoint)
	return checkpoint
}

// finish writes new input to the destination, and returns its input and output once the job has processed all of it.
func (f *flinkCopy) finish(job string) (input, output []string) {
	f.t.Helper()
	f.commit(job, f.b, f.feed(job, f.bootstrap(), "new-"))
	return valuesOf(f.readAll(flinkInput, kgo.ReadCommitted())), valuesOf(f.readAll(flinkOutput, kgo.ReadCommitted()))
}

// crash kills the source and Flink, fails over, and starts a new Flink cluster. It returns the time before which the
// failover calls a checkpoint safe.
func (f *flinkCopy) crash() time.Time {
	f.t.Helper()
	require.NoError(f.t, f.source.Kill(1))
	require.NoError(f.t, f.engine.Kill())
	f.engine = kafka.Flink(f.t)
	printed := regexp.MustCompile(`checkpoint from before (\S+Z)`).FindStringSubmatch(f.kagami("failover", "--yes"))
	require.NotNil(f.t, printed, "the failover prints no time for checkpoints")
	safe, err := time.Parse(time.RFC3339, printed[1])
	require.NoError(f.t, err)
	return safe
}

// Every restore repeats the commits of the savepoint's transactions, which only the source has coordinated.
func TestFlinkIsExactlyOnceAcrossSwitchover(t *testing.T) {
	runFlinkCopy(t, func(f *flinkCopy) {
		onA := f.source.Bootstrap()
		require.NoError(f.t, f.startCopy("old", onA))
		f.commit("old", f.a, f.feed("old", onA, "checkpoint-"))
		f.feed("old", onA, "savepoint-")
		savepoint := f.do("savepoint", "old")
		unread := f.write(onA, flinkInput, "unread-", 30, wordPartitions)
		f.kagami("switchover", "--yes")

		// The first attempt ends before its first checkpoint, so the second repeats the commits again.
		require.NoError(f.t, f.restore("first", savepoint))
		f.requireRead("first", unread...)
		f.do("cancel", "first")
		require.NoError(f.t, f.restore("second", savepoint))
		input, output := f.finish("second")
		require.Len(f.t, input, 120)
		f.requireSameResults(flinkOutput, input, output)
	})
}

// The copy has the input of a checkpoint but not its commits. Starting from there would lose that output.
func TestFlinkRefusesCheckpointWhoseOutputWasLost(t *testing.T) {
	runFlinkCopy(t, func(f *flinkCopy) {
		onA := f.source.Bootstrap()
		require.NoError(f.t, f.startCopy("old", onA))
		f.commit("old", f.a, f.feed("old", onA, "early-"))
		copied := f.commit("old", f.a, f.feed("old", onA, "copied-"))
		f.awaitPoint("dr", time.Now(), flinkOutput)
		open := f.feed("old", onA, "open-")
		f.awaitEqual(flinkInput, flinkOutput)
		f.link.Set(proxy.Reset)
		cut := time.Now()
		commitLost := f.commit("old", f.a, open)
		allLost := f.commit("old", f.a, f.feed("old", onA, "lost-"))
		idle := f.do("checkpoint", "old")
		require.Less(f.t, f.crash(), cut)

		// A checkpoint without output has no commit to repeat, so only its time shows that it is unsafe.
		require.NoError(f.t, f.restore("idle", idle))
		f.do("cancel", "idle")
		require.ErrorContains(f.t, f.restore("all-lost", allLost), flinkRefusal)
		require.ErrorContains(f.t, f.restore("commit-lost", commitLost), flinkRefusal)
		require.NoError(f.t, f.restore("copied", copied))
		input, output := f.finish("copied")
		require.Len(f.t, input, 120)
		f.requireSameResults(flinkOutput, input, output)
	})
}

// This is the advice in docs/how-to/failover.md.
func TestFlinkStartsFromCheckpointBeforeSafeTime(t *testing.T) {
	runFlinkCopy(t, func(f *flinkCopy) {
		safe := f.crashUnderLoad()
		checkpoints := slices.DeleteFunc(f.retained("old"), func(c retainedCheckpoint) bool {
			return !c.completed.Before(safe)
		})
		require.NotEmpty(f.t, checkpoints)
		f.requireNoLoss(f.stepBack(checkpoints[:1]))
	})
}

// Every checkpoint of this job has output, so the first one that starts is safe, whatever its time.
func TestFlinkStepsBackToCheckpointThatStarts(t *testing.T) {
	runFlinkCopy(t, func(f *flinkCopy) {
		f.crashUnderLoad()
		f.requireNoLoss(f.stepBack(f.retained("old")))
	})
}

// crashUnderLoad runs the job "old" with steady input and frequent checkpoints, and then calls crash.
func (f *flinkCopy) crashUnderLoad() time.Time {
	require.NoError(f.t, f.startCopy("old", f.source.Bootstrap(), "interval=500ms"))
	defer f.streamInput()()
	f.awaitProgress(flinkOutput)
	// The safe time has a margin of some seconds, and a checkpoint with output must precede it.
	testkit.Eventually(f.t, func() bool { return len(f.retained("old")) >= 24 }, "Flink has taken checkpoints")
	f.awaitPoint("dr", time.Now(), flinkOutput)
	f.runFor(rand.N(time.Second))
	return f.crash()
}

// requireNoLoss requires a result for all input on the destination. Results may be repeated, or stem from lost input.
func (f *flinkCopy) requireNoLoss(job string) {
	input, output := f.finish(job)
	distinct := slices.Compact(slices.Sorted(slices.Values(output)))
	f.t.Logf("%d results are repeated", len(output)-len(distinct))
	missing := slices.DeleteFunc(input, func(v string) bool { return slices.Contains(distinct, v) })
	require.Empty(f.t, missing, "this input has no result")
}

// streamInput writes distinct values to the source until stop is called. It ignores errors, because the source dies.
func (f *flinkCopy) streamInput() (stop func()) {
	cl := f.dial(f.source.Bootstrap())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i, pace := 0, time.Tick(10*time.Millisecond); cl.Context().Err() == nil; i++ {
			cl.TryProduce(f.ctx, &kgo.Record{
				Topic: flinkInput, Partition: int32(i % wordPartitions), Value: fmt.Append(nil, "steady-", i),
			}, nil)
			<-pace
		}
	}()
	return func() { cl.Close(); <-done }
}

// retainedCheckpoint is a completed checkpoint on disk.
type retainedCheckpoint struct {
	path      string
	completed time.Time
}

// retained returns a job's checkpoints, newest first.
func (f *flinkCopy) retained(job string) (checkpoints []retainedCheckpoint) {
	files, err := filepath.Glob(filepath.Join(f.state, job, "*", "chk-*", "_metadata"))
	require.NoError(f.t, err)
	for _, file := range files {
		info, err := os.Stat(file)
		require.NoError(f.t, err)
		checkpoints = append(checkpoints, retainedCheckpoint{filepath.Dir(file), info.ModTime()})
	}
	slices.SortFunc(checkpoints, func(a, b retainedCheckpoint) int { return b.completed.Compare(a.completed) })
	return checkpoints
}

// stepBack restores one checkpoint after the other, and returns the first job that starts.
func (f *flinkCopy) stepBack(checkpoints []retainedCheckpoint) (job string) {
	for refused, c := range checkpoints {
		job = filepath.Base(c.path)
		err := f.restore(job, c.path)
		if err == nil {
			f.t.Logf("%s of %s starts after %d refusals", job, c.completed.UTC().Format(time.RFC3339Nano), refused)
			return job
		}
		require.ErrorContains(f.t, err, flinkRefusal)
	}
	f.t.Fatalf("none of %d checkpoints starts", len(checkpoints))
	return ""
}

// This is the advice in docs/reference/target.md. The target confirms no commit of the source, so the job gets a new
// sink.
func TestFlinkContinuesOnTarget(t *testing.T) {
	for _, how := range []string{"switchover", "failover"} {
		t.Run(how, func(t *testing.T) {
			f := &flinkCopy{newEngineRun(t, kafka.Latest, kafka.Flink), "INCREMENTING"}
			c := kafka.Start(t, kafka.Options{
				ClusterID:  kafka.OtherClusterID,
				Properties: settings("transaction.max.timeout.ms=3600000", patientController),
			})
			f.mirror(wordPartitions, flinkInput, flinkOutput)
			w := f.forTarget("dr", c)
			w.awaitProtected()
			w.kagami(0, "target", "add", "--yes", w.settings)
			w.awaitProtected()
			checkpoint := ""
			onA := f.source.Bootstrap()
			if how == "switchover" {
				require.NoError(t, f.startCopy("old", onA))
				f.feed("old", onA, "savepoint-")
				checkpoint = f.do("savepoint", "old")
				f.write(onA, flinkInput, "unread-", 30, wordPartitions)
				f.kagami("switchover", "--yes")
			} else {
				safe := f.crashUnderLoad()
				checkpoint = slices.DeleteFunc(f.retained("old"), func(c retainedCheckpoint) bool {
					return !c.completed.Before(safe)
				})[1].path
			}
			f.movedTo = c
			f.b = w.onTarget.a
			require.ErrorContains(t, f.restore("unchanged", checkpoint), flinkRefusal)
			require.NoError(t, f.startCopy("new", f.bootstrap(), "restore="+checkpoint, "sinkUid=new"))
			if how == "failover" {
				f.requireNoLoss("new")
				return
			}
			input, output := f.finish("new")
			require.Len(t, input, 90)
			f.requireSameResults(flinkOutput, input, output)
		})
	}
}
