package progress

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLongWaitShowsProgressWithoutATerminal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		m := New(&out)
		for _, left := range []int64{900, 800, 700, 600, 500, 500, 500, 500} {
			m.Show("Stopping", left, "partition")
			time.Sleep(time.Second)
		}
		require.Equal(t, "Stopping\nStopping: 700 partitions left\nStopping: 500 partitions left\n", out.String())
	})
}

func TestBarShowsWhatIsLeftAndNoRate(t *testing.T) {
	var out strings.Builder
	m := New(&out)
	m.terminal = true
	m.Show("Stopping", 1, "partition")
	require.Contains(t, out.String(), "Stopping: 1 partition left")
	require.NotContains(t, out.String(), "/")
}
