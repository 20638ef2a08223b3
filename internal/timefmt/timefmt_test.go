package timefmt

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDurationRoundsUp(t *testing.T) {
	for millis, want := range map[int64]string{
		-1: "-", math.MinInt64: "-", 0: "0.0s", 1: "0.1s", 1200: "1.2s", 59_900: "59.9s", 59_901: "1m0s",
		127_666: "2m8s", 3_900_000: "1h5m0s",
		math.MaxInt64: "2562047h47m16s",
	} {
		require.Equal(t, want, Millis(millis), "%d ms", millis)
	}
}

func TestTimeRoundsDownInUTC(t *testing.T) {
	at := time.Date(2026, 1, 31, 10, 30, 0, 999e6, time.FixedZone("", 3600))
	require.Equal(t, "2026-01-31T09:30:00Z", Time(at))
}
