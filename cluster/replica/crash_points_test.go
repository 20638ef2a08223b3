package replica

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
)

// faultFixture is a partition with real segments and checkpoints on a file system that can crash.
type faultFixture struct {
	fs          *faultfs.FS
	manager     *persistence.Manager
	checkpoints *checkpoint.Store
	r           *Replica
}

const faultDir = "/data"

// newFaultFS returns a file system in which the data directory is already durable.
func newFaultFS(t *testing.T) *faultfs.FS {
	t.Helper()
	fsys := faultfs.New()
	require.NoError(t, fsys.MkdirAll(faultDir))
	require.NoError(t, fsys.SyncDir("/"))
	return fsys
}

func openFaultFixture(ctx context.Context, fsys *faultfs.FS) (g *faultFixture, err error) {
	g = &faultFixture{fs: fsys}
	defer func() {
		if err != nil {
			g.close()
		}
	}()
	options := persistence.Options{NodeID: 1, FS: fsys, FlushInterval: -1}
	if g.manager, err = persistence.Open(ctx, faultDir, options); err != nil {
		return g, err
	}
	if g.checkpoints, err = checkpoint.Open(fsys, faultDir, zap.NewNop()); err != nil {
		return g, err
	}
	info := persistence.Info{TopicPartition: messages.TopicPartition{Topic: "t"}, Key: testKey}
	log, err := openOrCreate(ctx, g.manager, info, persistence.Config{})
	if err != nil {
		return g, err
	}
	g.r, _, err = open(Options{
		Key: testKey, Partition: info.TopicPartition, Node: 1, Log: log, Checkpoints: g.checkpoints, Admit: true,
		Logger: zap.NewNop(),
	})
	if err == nil {
		countedTruncations(g.r) // attribute later truncations to mirror m
	}
	return g, err
}

// countedTruncations returns the totals of the records that were truncated under mirror "m" before
// the replica was opened.
func countedTruncations(r *Replica) persistence.Truncation {
	return r.ReconcileTruncations("m", persistence.Truncation{})
}

// close ignores errors, which are expected after a simulated crash.
func (f *faultFixture) close() {
	if f.checkpoints != nil {
		_ = f.checkpoints.Close()
	}
	if f.manager != nil {
		_ = f.manager.Close()
	}
}

// faultModel is the expected state of the partition.
type faultModel struct {
	values    []string // record values by offset; empty below the log start
	start     int64
	mode      messages.Mode
	epoch     int32
	seal      int64 // log end when the partition switched to ModeSealed, or -1 in other modes
	synced    int64 // records below this offset were acknowledged as durable
	truncated int64 // number of records removed by truncations; RestartAt above the log end does not add to it
}

func (m faultModel) end() int64 { return int64(len(m.values)) }

// faultStep is one step of the crash test. Given the expected state before the step, it returns the
// expected state after it and a function that performs the step.
type faultStep func(ctx context.Context, g *faultFixture, m faultModel) (faultModel, func() error)

func stepAppend(class messages.Class, n int) faultStep {
	return func(ctx context.Context, g *faultFixture, m faultModel) (faultModel, func() error) {
		var rs []batch.Record
		m.values = slices.Clone(m.values)
		for range n {
			v := fmt.Sprintf("%s-%d-%d", class, m.epoch, len(m.values))
			m.values = append(m.values, v)
			rs = append(rs, batch.Record{Value: []byte(v)})
		}
		b := batch.Append(nil, batch.Plain(), rs...)
		return m, func() (err error) {
			switch class {
			case messages.ClassClient:
				_, err = g.r.produce(ctx, b, anyEpoch)
			case messages.ClassInternal:
				_, err = g.r.AppendInternal(ctx, b)
			case messages.ClassMirror:
				base := m.end() - int64(n)
				batch.SetOffsetAndEpoch(b, base, m.epoch)
				_, err = g.r.AppendMirror(ctx, base, b)
			}
			return err
		}
	}
}

func stepMode(mode messages.Mode) faultStep {
	return func(ctx context.Context, g *faultFixture, m faultModel) (faultModel, func() error) {
		if m.mode != mode {
			m.mode = mode
			m.seal = -1
			if mode == messages.ModeSealed {
				m.seal, m.synced = m.end(), m.end()
			}
		}
		return m, func() error { _, err := g.r.SetMode(ctx, mode); return err }
	}
}

func stepClaim(epoch int32) faultStep {
	return func(ctx context.Context, g *faultFixture, m faultModel) (faultModel, func() error) {
		m.epoch = epoch
		return m, func() error { return g.r.Claim(ctx, epoch) }
	}
}

func stepTruncate(to int64) faultStep {
	return func(ctx context.Context, g *faultFixture, m faultModel) (faultModel, func() error) {
		m.truncated += m.end() - to
		m.values = m.values[:to:to]
		m.synced = min(m.synced, to)
		m.seal = min(m.seal, to)
		return m, func() error { _, err := g.r.Truncate(ctx, to, testRemoval); return err }
	}
}

func stepRestartAt(to int64) faultStep {
	return func(ctx context.Context, g *faultFixture, m faultModel) (faultModel, func() error) {
		m.values = make([]string, to)
		m.start = to
		m.synced = to
		if m.seal >= 0 {
			m.seal = to
		}
		return m, func() error { _, _, err := g.r.RestartAt(ctx, to, testRemoval); return err }
	}
}

func stepRaise(to int64) faultStep {
	return func(ctx context.Context, g *faultFixture, m faultModel) (faultModel, func() error) {
		m.start = to
		return m, func() error { return g.r.RaiseLogStart(ctx, to) }
	}
}

// faultScript returns the steps of the crash test. They take a partition through client writes,
// mirroring, divergence, failover, failback, and a jump to a higher offset as after source
// retention.
func faultScript() []faultStep {
	return []faultStep{
		stepClaim(2), stepAppend(messages.ClassClient, 2), stepAppend(messages.ClassClient, 3),
		stepAppend(messages.ClassClient, 1),
		stepMode(messages.ModeSealed), stepTruncate(2), stepMode(messages.ModeMirroring),
		stepAppend(messages.ClassMirror, 2), stepAppend(messages.ClassMirror, 2), stepTruncate(4),
		stepClaim(5), stepAppend(messages.ClassMirror, 3), stepAppend(messages.ClassMirror, 1),
		stepMode(messages.ModeSealed), stepClaim(9), stepAppend(messages.ClassInternal, 1),
		stepAppend(messages.ClassInternal, 1),
		stepMode(messages.ModeWritable), stepAppend(messages.ClassClient, 2), stepRaise(4),
		stepMode(messages.ModeSealed), stepTruncate(7), stepMode(messages.ModeMirroring),
		stepAppend(messages.ClassMirror, 2),
		stepRestartAt(50), stepAppend(messages.ClassMirror, 4), stepMode(messages.ModeSealed),
		stepMode(messages.ModeWritable),
	}
}

// runFaultScript runs the steps of faultScript until one fails. It returns the state after the last
// successful step and the state that the failed step would have produced.
func runFaultScript(ctx context.Context, fsys *faultfs.FS) (acked, wanted faultModel, err error) {
	acked = faultModel{mode: messages.ModeWritable, epoch: messages.NoEpoch, seal: -1}
	g, err := openFaultFixture(ctx, fsys)
	if err != nil {
		return acked, acked, err
	}
	defer g.close()
	for i, step := range faultScript() {
		next, do := step(ctx, g, acked)
		if err := do(); err != nil {
			return acked, next, fmt.Errorf("step %d: %w", i, err)
		}
		acked = next
	}
	fsys.Crash() // always end with a crash instead of a clean shutdown
	return acked, acked, nil
}

// The test injects a crash or power failure before each disk operation in turn. Afterwards no
// acknowledged change may be undone, no truncated record may reappear, and the partition must be
// usable.
func TestReplicaSurvivesCrashAtEveryDiskOperation(t *testing.T) {
	clean := newFaultFS(t)
	first := clean.Effects() + 1
	_, _, err := runFaultScript(t.Context(), clean)
	require.NoError(t, err)
	effects := clean.Effects()
	require.Greater(t, effects, 60)
	t.Logf("%d effects", effects)
	for at := first; at <= effects; at++ {
		for _, loss := range []faultfs.Loss{faultfs.LoseNothing, faultfs.LoseUnsynced, faultfs.LoseSome} {
			seeds := 1
			if loss == faultfs.LoseSome {
				seeds = 4
			}
			for seed := range seeds {
				fsys := newFaultFS(t)
				fsys.CrashAt = at
				acked, wanted, _ := runFaultScript(t.Context(), fsys)
				after := fsys.Restart(loss, rand.New(rand.NewPCG(uint64(at), uint64(seed))))
				if err := checkAfterCrash(t.Context(), after, loss, acked, wanted); err != nil {
					t.Fatalf("crash at effect %d, %s, seed %d: %v\nacknowledged %+v\nwanted %+v",
						at, loss, seed, err, acked, wanted)
				}
			}
		}
	}
}

func checkAfterCrash(ctx context.Context, fsys *faultfs.FS, loss faultfs.Loss, acked, wanted faultModel) error {
	g, err := openFaultFixture(ctx, fsys)
	if err != nil {
		return fmt.Errorf("OpenStream: %w", err)
	}
	defer g.close()
	s := g.r.State()
	got, err := readValues(g.r)
	if err != nil {
		return err
	}
	switch {
	case s.Mode != acked.mode && s.Mode != wanted.mode:
		return fmt.Errorf("mode %s", s.Mode)
	case s.LeaderEpoch != acked.epoch && s.LeaderEpoch != wanted.epoch:
		return fmt.Errorf("epoch %d", s.LeaderEpoch)
	case s.End < min(acked.synced, wanted.end()):
		return fmt.Errorf("log end %d, synced was %d", s.End, acked.synced)
	case countedTruncations(g.r).Records != acked.truncated && countedTruncations(g.r).Records != wanted.truncated:
		return fmt.Errorf("truncations %+v", countedTruncations(g.r))
	case !isPrefix(s, got, acked) && !isPrefix(s, got, wanted):
		return fmt.Errorf("start %d, end %d, records %q", s.LogStart, s.End, got)
	case loss == faultfs.LoseNothing && s.End != acked.end() && s.End != wanted.end():
		return fmt.Errorf("log end %d after a mere crash of the process", s.End)
	}
	if err := g.r.Claim(ctx, max(acked.epoch, wanted.epoch, 0)); err != nil {
		return err
	}
	if s.Mode == messages.ModeSealed {
		seal, err := g.r.SetMode(ctx, messages.ModeSealed)
		if a, w := min(acked.seal, s.End), min(wanted.seal, s.End); err != nil || (seal != a && seal != w) {
			return fmt.Errorf("sealed at %d, error %w", seal, err)
		}
	}
	if _, err := g.r.SetMode(ctx, messages.ModeWritable); err != nil {
		return err
	}
	info, err := g.r.produce(ctx, records(0, 1, 0), anyEpoch)
	if err != nil || info.FirstOffset != s.End {
		return fmt.Errorf("append after the crash at %d: %w", info.FirstOffset, err)
	}
	return nil
}

// isPrefix reports whether got, the record values in the log, equals the model's values at the same
// offsets. The log may end earlier than the model, and may start earlier.
func isPrefix(s persistence.ReplicaState, got []string, m faultModel) bool {
	if s.End > m.end() || s.LogStart > m.start || s.End < m.start {
		return s.End == 0 && len(got) == 0 && m.start == 0
	}
	return slices.Equal(got, m.values[s.LogStart:s.End])
}

func readValues(r *Replica) (out []string, err error) {
	for at := r.State().LogStart; at < r.State().End; {
		c, err := r.Log().Read(at, 1, r.State().HighWatermark, true)
		if err != nil {
			return nil, err
		}
		b, err := c.ReadAll()
		c.Release()
		if err != nil {
			return nil, err
		}
		for rec, err := range batch.Records(b) {
			if err != nil {
				return nil, err
			}
			if rec.Offset >= at {
				out = append(out, string(rec.Value))
			}
		}
		at = c.NextOffset
	}
	return out, nil
}
