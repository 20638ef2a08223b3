package clock

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTasksThatStartAtDifferentTimesTickTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, phase := range []time.Duration{0, time.Nanosecond, 99 * time.Millisecond} {
			began := time.Now()
			time.Sleep(phase)
			require.NoError(t, Tick(t.Context(), Wall{}, 100*time.Millisecond))
			require.Equal(t, 100*time.Millisecond, time.Since(began))
		}
	})
}
