package messages

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPlanJump(t *testing.T) {
	const from, seen = 100, 1000
	now := time.UnixMilli(seen).Add(10 * time.Minute)
	for name, tc := range map[string]struct {
		known Progress
		to    int64
	}{
		"no contact":       {Progress{End: 100}, 10_100},
		"lag":              {Progress{End: 100, SourceOffset: 700, SeenAt: seen, PeakRate: 1}, 10_700},
		"rollback":         {Progress{End: 100, CopiedEnd: 900, SourceOffset: 700, SeenAt: seen}, 10_900},
		"busy source":      {Progress{End: 100, SourceOffset: 700, SeenAt: seen, PeakRate: 6000}, 120_700},
		"impossible rate":  {Progress{End: 100, SeenAt: seen, PeakRate: 1 << 62}, from + 1<<30 - 1},
		"impossible ahead": {Progress{End: 100, SourceOffset: 1 << 62, SeenAt: seen}, from + 1<<30 - 1},
	} {
		require.Equal(t, OffsetJump{from, tc.to}, tc.known.PlanJump(from, now), name)
	}
}

func TestDistanceLeavesOutTheJump(t *testing.T) {
	for from, want := range map[int64]int64{0: 15, 10: 5, 50: 5, 102: 3, 105: 0, 107: -2} {
		require.Equal(t, want, OffsetJump{10, 100}.Distance(from, 105), from)
	}
}
