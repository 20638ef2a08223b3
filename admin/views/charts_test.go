package views

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func sampleOf(lag, mirrored int64) []mirrorRow {
	return []mirrorRow{{summaryRow: summaryRow{verdict: verdict{Lag: lag}}, Name: "m", Bytes: mirrored}}
}

func TestChartsKeepADayWithItsPeaksInBoundedMemory(t *testing.T) {
	const hour, step = int64(3_600_000), int64(10_000)
	var c charts
	now := 1000 * hour
	for end := now + 26*hour; now < end; now += step {
		lag := map[int64]int64{1001 * hour: 999, 1003 * hour: 500}[now]
		c.record(now, sampleOf(lag, now*2), sampleIntervalMin)
	}
	require.Less(t, len(c.points["m"]), 1500)
	day := c.since("m", now-24*hour)
	require.LessOrEqual(t, len(day), chartPoints+3)
	require.InDelta(t, now-24*hour, day[0].FromMillis, float64(hour/6))
	var peaks []int64
	for i, p := range day {
		require.Equal(t, int64(2000), p.Throughput)
		require.True(t, i == 0 || p.FromMillis == day[i-1].TimeMillis, "there is no gap")
		if p.Lag > 0 {
			peaks = append(peaks, p.Lag)
		}
	}
	require.Equal(t, []int64{500}, peaks)
	require.Len(t, c.since("m", now-hour/6), 60, "recent samples are not merged")

	c.record(now, nil, sampleIntervalMin)
	require.Empty(t, c.points, "a deleted mirror is forgotten")
}

func TestChartsSurviveARestartAndShowItAsAGap(t *testing.T) {
	before := New(Config{})
	after := New(Config{})
	for _, at := range []int64{10_000, 20_000, 20_500} { // the last one is too soon
		before.charts.record(at, sampleOf(7, at), sampleIntervalMin)
	}
	var file bytes.Buffer
	require.NoError(t, before.SaveCharts(&file))
	damaged := slices.Clone(file.Bytes())
	damaged[len(damaged)-5]++
	require.Error(t, after.LoadCharts(bytes.NewReader(damaged)))
	require.NoError(t, after.LoadCharts(&file))
	after.charts.record(25_000, sampleOf(-1, 90_000), sampleIntervalMin)
	after.charts.record(35_000, sampleOf(3, 5), sampleIntervalMin)
	after.charts.record(35_000+time.Minute.Milliseconds(), sampleOf(3, 10), sampleIntervalMin)
	require.Equal(t, []point{
		{10_000, 10_000, 0, 7, -1, -1}, {10_000, 20_000, 0, 7, 1000, -1},
		{25_000, 25_000, 0, -1, -1, -1}, // the restart
		{25_000, 35_000, 0, 3, -1, -1},  // the counter has dropped
		{95_000, 95_000, 0, 3, -1, -1},  // the process was suspended
	}, after.charts.since("m", 0))
}
