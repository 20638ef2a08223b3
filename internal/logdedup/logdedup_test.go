package logdedup

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/internal/clock"
)

func TestRepeatsAreCountedPeriodically(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out, logs := observer.New(zap.InfoLevel)
		core := New(out, clock.Wall{})
		warn := func(times int) {
			for i := range times {
				zap.New(core).With(zap.Int("partition", i)).Warn("retrying", zap.Int("attempt", i),
					zap.Duration("after", time.Duration(i)), zap.Error(fmt.Errorf("read tcp 10.0.0.1:%d: reset", i)))
			}
		}
		countsAfter := func(d time.Duration) (counts []any) {
			require.NoError(t, clock.Wall{}.Sleep(t.Context(), d))
			synctest.Wait()
			for _, e := range logs.TakeAll() {
				counts = append(counts, e.ContextMap()["repeated"])
			}
			return counts
		}
		warn(100)
		require.Equal(t, []any{nil}, countsAfter(0))
		require.Equal(t, []any{int64(99)}, countsAfter(interval))
		warn(5)
		require.Equal(t, []any{int64(5)}, countsAfter(3*interval))
		warn(3)
		core.Close()
		require.Equal(t, []any{nil, int64(2)}, countsAfter(interval),
			"a cause that returns is new, and Close reports the rest")
	})
}

func TestDistinctCausesAreAllLogged(t *testing.T) {
	level := zap.NewAtomicLevel()
	out, logs := observer.New(level)
	core := New(out, clock.Wall{})
	defer core.Close()
	log := zap.New(core)
	refused := zap.Error(errors.New("refused"))
	log.Warn("retrying", refused)
	log.Warn("retrying", zap.Error(errors.New("disk full")))
	for i := range 2 {
		log.With(zap.String("mirror", fmt.Sprint("dc-", i))).Warn("retrying", refused)
		log.Warn("log truncated", zap.Int("partition", i))
		log.Info("state changed")
	}
	level.SetLevel(zap.DebugLevel)
	log.Warn("retrying", refused)
	require.Equal(t, 9, logs.Len())
}
