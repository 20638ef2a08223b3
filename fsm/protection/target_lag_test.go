package protection

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLagIncludesWhatTheTargetLacks(t *testing.T) {
	now := time.UnixMilli(1_000_000)
	for name, c := range map[string]struct {
		local int64
		copy  Copy
		want  int64
	}{
		"behind":                  {5, Copy{End: 70, CompleteAt: 1}, 35},
		"during the first copy":   {5, Copy{End: 70}, 35},
		"empty at the last round": {0, Copy{CompleteAt: 1}, 100},
		"not heard of":            {0, Copy{}, -1},
		"the source is unknown":   {-1, Copy{End: 70, CompleteAt: 1}, -1},
	} {
		require.Equal(t, c.want, Partition{Level: Protected, Lag: c.local}.Through(c.copy, 100, now, Limits{}).Lag,
			name)
	}
}
