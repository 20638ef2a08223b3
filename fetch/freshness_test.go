package fetch_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/kafka/stub"
)

// A broker that enforces a quota sends empty responses, as it does for idle partitions.
func TestIdleResponsesRefreshLagAndThrottledOnesDoNot(t *testing.T) {
	c := oneTopic(t, 1, nil)
	var throttling atomic.Bool
	c.Edit(keyFetch, func(_ *stub.Request, r kmsg.Response) {
		if resp := r.(*kmsg.FetchResponse); throttling.Load() {
			resp.ThrottleMillis, resp.Topics = 1, nil
		}
	})
	_, lag := follow(t, c, newMemSink(), nil)
	advances := func() {
		before := lag.Snapshot().Progress.CompleteAt
		require.Eventually(t, func() bool { return lag.Snapshot().Progress.CompleteAt > before }, 20*time.Second, time.Millisecond)
	}
	advances()
	advances()

	throttling.Store(true)
	require.Eventually(t, func() bool { return strings.Contains(lag.Snapshot().Delay, "quota") }, 20*time.Second, time.Millisecond)
	before, requests := lag.Snapshot().Progress, len(c.Seen(keyFetch))
	require.NoError(t, c.Wait(within(t, 20*time.Second), func(_ *stub.State, seen []stub.Seen) bool { return len(fetches(seen)) >= requests+3 }))
	require.Equal(t, before, lag.Snapshot().Progress)

	throttling.Store(false)
	advances()
}
