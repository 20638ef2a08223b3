package persistence_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
)

const scrubInterval = time.Hour

// scrubClock is a clock for Manager.RunScrub. It records the pauses of the first pass without
// waiting, and stops RunScrub before the second pass.
type scrubClock struct {
	clock.Wall
	started bool
	pauses  []time.Duration
}

// scrubContext is a context key that lets scrubClock tell RunScrub's calls from those of the
// manager's other goroutines, which use the same clock.
type scrubContext struct{}

func (c *scrubClock) Sleep(ctx context.Context, d time.Duration) error {
	switch {
	case ctx.Value(scrubContext{}) == nil:
		return c.Wall.Sleep(ctx, d)
	case d == scrubInterval:
		return context.Canceled
	case c.started:
		c.pauses = append(c.pauses, d)
	}
	// The first call is the delay before the scrub starts, so only later calls are recorded as pauses
	// of the rate limit.
	c.started = true
	return nil
}

// The scrub (the background verification of logs) pauses after every 256 KiB, and counts each log
// as an additional 64 KiB.
func TestScrubKeepsToItsRateLimit(t *testing.T) {
	const bytesPerSecond = 128 << 10
	for name, row := range map[string]struct{ logs, batches, valueBytes, wantPauses int }{
		"one large log":   {logs: 1, batches: 16, valueBytes: 64 << 10, wantPauses: 4},
		"many small logs": {logs: 12, batches: 1, valueBytes: 1, wantPauses: 3},
	} {
		t.Run(name, func(t *testing.T) {
			clk := &scrubClock{}
			opts := options(faultfs.New())
			opts.Clock = clk
			m, err := persistence.Open(t.Context(), "/data", opts)
			require.NoError(t, err)
			defer m.Close()
			var size int64
			for p := range int32(row.logs) {
				info := persistence.Info{
					TopicPartition: messages.TopicPartition{Topic: "t", Partition: p},
					Key:            messages.PartitionKey{TopicID: messages.TopicID{9}, Partition: p},
				}
				l, err := m.Create(t.Context(), info, persistence.Config{})
				require.NoError(t, err)
				for range row.batches {
					b := batch.Single(1, nil, make([]byte, row.valueBytes))
					batch.SetOffsetAndEpoch(b, l.End(), 0)
					_, err = l.Append(b, persistence.AppendOptions{})
					require.NoError(t, err)
				}
				size += l.SizeBytes()
			}

			m.RunScrub(context.WithValue(t.Context(), scrubContext{}, true), scrubInterval, bytesPerSecond)
			require.Equal(t, persistence.ScrubStats{Bytes: size, Passes: 1}, m.ScrubStats())
			require.Len(t, clk.pauses, row.wantPauses)
			for _, pause := range clk.pauses {
				require.InDelta(t, 2, pause.Seconds(), 0.01, "256 KiB at 128 KiB/s, plus batch headers")
			}
		})
	}
}

func TestKnownDamageSurvivesRestartUntilItIsResolved(t *testing.T) {
	const segment = "/data/t-0/00000000000000000000"
	info := persistence.Info{
		TopicPartition: messages.TopicPartition{Topic: "t"}, Key: messages.PartitionKey{TopicID: messages.TopicID{9}},
	}
	for _, crash := range []bool{false, true} {
		fsys := faultfs.New()
		cfg := persistence.Config{SegmentBytes: 1500}
		m, err := persistence.Open(t.Context(), "/data", options(fsys))
		require.NoError(t, err)
		l, err := m.Create(t.Context(), info, cfg)
		require.NoError(t, err)
		add := func() {
			b := batch.Single(1, nil, make([]byte, 1000))
			batch.SetOffsetAndEpoch(b, l.End(), 0)
			_, err := l.Append(b, persistence.AppendOptions{})
			require.NoError(t, err)
			require.NoError(t, l.Flush())
		}
		restart := func() {
			if crash {
				fsys.Crash()
			}
			_ = m.Close() // fails after a crash
			fsys = fsys.Restart(faultfs.LoseUnsynced, nil)
			m, err = persistence.Open(t.Context(), "/data", options(fsys))
			require.NoError(t, err)
			l, err = m.Open(t.Context(), info.TopicPartition, cfg)
			require.NoError(t, err)
			add()
		}
		add()
		add()
		require.NoError(t, fsys.Flip(segment+".log", 500, 1))
		require.ErrorIs(t, m.Scrub(info.TopicPartition, func(int) error { return nil }), persistence.ErrCorrupt)
		restart()
		restart()
		require.True(t, l.Damaged(), "crash: %t", crash)
		require.Equal(t, []messages.TopicPartition{info.TopicPartition}, m.Damaged())

		require.NoError(t, fsys.Flip(segment+".log", 500, 1)) // as if restored from a backup
		restart()
		require.False(t, l.Damaged())
		_, err = fsys.Stat(segment + ".damaged")
		require.Error(t, err)
		require.NoError(t, m.Close())
	}
}
