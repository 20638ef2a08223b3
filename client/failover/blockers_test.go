package failover

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSlowReadDoesNotCountAsQuiet(t *testing.T) {
	t.Parallel()
	var watch activity
	start, ends := time.Unix(1000, 0), offsets{{Topic: "t"}: 1}
	watch.observe(sourceState{readAt: start, ends: ends}, start, 5*time.Second)
	watch.observe(sourceState{readAt: start.Add(time.Second), ends: ends}, start.Add(time.Minute), 5*time.Second)
	require.Equal(t, time.Second, watch.quietFor)
}
