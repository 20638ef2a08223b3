package config

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestShareAutoOffsetReset(t *testing.T) {
	for value, want := range map[string]time.Duration{
		"latest": 0, "earliest": -1, "by_duration:PT1.5S": 1500 * time.Millisecond,
		"by_duration:P2DT3H4M": 51*time.Hour + 4*time.Minute,
	} {
		require.NoError(t, Group().Check(ShareAutoOffsetReset, value))
		require.Equal(t, want,
			ShareValues(map[string]string{ShareAutoOffsetReset: value}, BrokerValues(nil, nil)).ResetAge, value)
	}
	for _, value := range []string{"none", "by_duration:P", "by_duration:1h", "by_duration:PT99999999999H"} {
		require.Error(t, Group().Check(ShareAutoOffsetReset, value), value)
	}
}
