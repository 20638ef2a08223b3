package replica

import (
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/test/sample"
)

// crashModel is the expected state of a partition.
type crashModel struct {
	mode    messages.Mode
	epoch   int32
	seal    int64 // log end when the partition switched to ModeSealed, or -1 in other modes
	kept    int64 // records below this offset are synced and must survive
	end     int64
	pending int64 // offset of an incomplete truncation, or -1
}

// Acknowledged mode changes, leadership claims, truncations and synced records survive random
// crashes and power failures. Interrupted truncations are completed after the restart.
func TestReplicaSurvivesRandomCrashes(t *testing.T) {
	for seed := range sample.Count[uint64](60) {
		runCrashSeed(t, seed)
	}
}

func runCrashSeed(t *testing.T, seed uint64) {
	t.Helper()
	rnd := rand.New(rand.NewPCG(seed, 7))
	g := newReplicaFixture(t)
	m := &crashModel{mode: messages.ModeWritable, epoch: 5, seal: -1, pending: -1}
	for step := range 120 {
		if m.pending >= 0 || rnd.IntN(10) == 0 {
			g.crash(rnd, m, seed, step)
			continue
		}
		g.applyRandomOperation(rnd, m)
		s := g.r.State()
		if s.End != m.end || s.Mode != m.mode || s.LeaderEpoch != m.epoch {
			t.Fatalf("seed %d, step %d: state %+v, want %+v", seed, step, s, *m)
		}
	}
	g.kill()
}

// applyRandomOperation performs a random operation and updates the model.
func (f *replicaFixture) applyRandomOperation(rnd *rand.Rand, m *crashModel) {
	f.t.Helper()
	ctx := f.t.Context()
	switch rnd.IntN(8) {
	case 0:
		m.mode = messages.Mode(1 + rnd.IntN(3))
		offset := f.setMode(m.mode)
		switch {
		case m.mode != messages.ModeSealed:
			m.seal = -1
		case m.seal < 0:
			// Switching to ModeSealed flushes the log, so all current records must survive a crash.
			m.seal = offset
			m.kept = m.end
			require.Equal(f.t, m.end, offset)
		default:
			require.Equal(f.t, m.seal, offset)
		}
	case 1:
		m.epoch += int32(rnd.IntN(2))
		require.NoError(f.t, f.r.Claim(ctx, m.epoch))
	case 2:
		require.NoError(f.t, f.log.Flush())
		m.kept = m.end
	case 3:
		f.truncate(rnd, m)
	default:
		n := 1 + rnd.IntN(4)
		var err error
		switch m.mode {
		case messages.ModeWritable:
			_, err = f.r.produce(ctx, records(0, n, 0), anyEpoch)
		case messages.ModeSealed:
			_, err = f.r.AppendInternal(ctx, records(0, n, 0))
		case messages.ModeMirroring:
			_, err = f.r.AppendMirror(ctx, m.end, records(m.end, n, 1))
		}
		require.NoError(f.t, err)
		m.end += int64(n)
	}
}

func (f *replicaFixture) truncate(rnd *rand.Rand, m *crashModel) {
	f.t.Helper()
	if m.mode == messages.ModeWritable || m.end == 0 {
		return
	}
	at := rnd.Int64N(m.end)
	fails := rnd.IntN(3) == 0
	f.log.beforeTruncate = func() error {
		if fails {
			return errFault
		}
		return nil
	}
	want := f.r.batchBoundary(at)
	_, err := f.r.Truncate(f.t.Context(), at, testRemoval)
	f.log.beforeTruncate = nil
	if fails {
		require.ErrorIs(f.t, err, errFault)
		m.pending = want
		return
	}
	require.NoError(f.t, err)
	f.truncateModel(m, want)
}

func (f *replicaFixture) truncateModel(m *crashModel, end int64) {
	m.end = end
	m.kept = min(m.kept, end)
	if m.seal >= 0 {
		m.seal = min(m.seal, end)
	}
}

// crash simulates a process crash or a power failure and reopens the partition.
func (f *replicaFixture) crash(rnd *rand.Rand, m *crashModel, seed uint64, step int) {
	f.t.Helper()
	f.kill()
	if rnd.IntN(2) == 0 {
		f.log.powerLoss()
		m.end = min(m.end, f.log.End())
	}
	f.open()
	if m.pending >= 0 {
		f.truncateModel(m, min(m.end, m.pending))
		m.pending = -1
	}
	if m.seal >= 0 {
		m.seal = min(m.seal, m.end)
	}
	s := f.r.State()
	if s.End != m.end || s.End < m.kept || s.Mode != m.mode || s.LeaderEpoch != m.epoch {
		f.t.Fatalf("seed %d, step %d, after a crash: state %+v, want %+v", seed, step, s, *m)
	}
	require.NoError(f.t, f.r.Claim(f.t.Context(), m.epoch))
	if m.mode == messages.ModeSealed {
		require.Equal(f.t, m.seal, f.setMode(messages.ModeSealed), "seed %d, step %d", seed, step)
	}
	if errors.Is(f.r.order.(*directOrderer).local.failed, errFault) {
		f.t.Fatal("a failed truncation is still pending after recovery")
	}
}
