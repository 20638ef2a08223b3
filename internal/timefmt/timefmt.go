// Package timefmt writes the durations and times that operators read, and parses the times that they enter.
// admin/console/format.js writes them by the same rules.
package timefmt

import (
	"fmt"
	"time"
)

// Duration formats d as "0.3s" below a minute, and otherwise in whole seconds, as "2m8s" or "1h5m0s". It rounds up, so
// that a loss is never understated. A negative duration is unknown, and yields "-".
func Duration(d time.Duration) string {
	const tenth = 100 * time.Millisecond
	if d < 0 {
		return "-"
	}
	if rounded := roundUp(d, tenth); rounded < time.Minute {
		return fmt.Sprintf("%.1fs", rounded.Seconds())
	}
	return roundUp(d, time.Second).String()
}

func roundUp(d, unit time.Duration) time.Duration {
	if down := d.Truncate(unit); down < d && down+unit > down { // the sum overflows near the largest duration
		return down + unit
	}
	return d.Truncate(unit)
}

// Millis is [Duration] for milliseconds.
func Millis(millis int64) string {
	const longest = int64(1<<63-1) / int64(time.Millisecond)
	return Duration(time.Duration(min(max(millis, -1), longest)) * time.Millisecond)
}

// Time formats t as "2026-01-31T09:30:00Z". It rounds down, so that the time after which writes may be missing is never
// too late.
func Time(t time.Time) string { return t.UTC().Format(time.RFC3339) }
