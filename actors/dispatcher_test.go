package actors

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestCrowdRunsAllMailboxesButOnlySomeAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d CrowdDispatcher
		for range 2 { // the workers end in between
			var begun atomic.Int32
			release := make(chan struct{})
			for range 3 * crowdWorkersMax {
				d.Schedule(func() {
					begun.Add(1)
					<-release
				})
			}
			synctest.Wait()
			require.EqualValues(t, crowdWorkersMax, begun.Load())
			close(release)
			synctest.Wait()
			require.EqualValues(t, 3*crowdWorkersMax, begun.Load())
		}
	})
}
