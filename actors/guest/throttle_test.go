package guest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestThrottleLimitsTheRateAndChangesAtOnce(t *testing.T) {
	var throttle Throttle
	now := time.Unix(1e9, 0)
	send := func(rate int64, batch int) (total int) {
		for range 10 * time.Second / PollInterval {
			for ; throttle.Delay(rate, now) == 0; total += batch {
				throttle.Charge(batch, now)
			}
			now = now.Add(PollInterval)
		}
		return total
	}
	require.InEpsilon(t, 10_000_000, send(1_000_000, 1000), 0.03)
	require.Equal(t, 1_000_000, send(1000, 1_000_000), "one large batch uses the allowance of 1000 seconds")
	require.InEpsilon(t, 10_000_000, send(1_000_000, 1000), 0.03,
		"the debt of the lower throttle must not delay the higher one")
}
