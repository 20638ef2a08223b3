package admin

import (
	"github.com/prometheus/client_golang/prometheus"
)

// CleanerSample holds the log cleaner's totals since startup and the findings of its last pass.
type CleanerSample struct {
	Cleaned           int64 // completed compactions
	BytesIn, BytesOut int64
	Failures          int64
	LastMillis        int64
	DirtyRatioMax     float64
	Uncleanable       int
}

func cleanerMetrics() []metric {
	return []metric{
		scalar(cleaner+"cleaned_total", "Completed log compactions.", prometheus.CounterValue, func(s *Sample) float64 { return float64(s.Cleaner.Cleaned) }),
		scalar(cleaner+"bytes_in_total", "Segment bytes read by compaction.", prometheus.CounterValue, func(s *Sample) float64 { return float64(s.Cleaner.BytesIn) }),
		scalar(cleaner+"bytes_out_total", "Segment bytes retained by compaction.", prometheus.CounterValue, func(s *Sample) float64 { return float64(s.Cleaner.BytesOut) }),
		scalar(cleaner+"failures_total", "Failed compactions. They are retried.", prometheus.CounterValue, func(s *Sample) float64 { return float64(s.Cleaner.Failures) }),
		scalar(cleanerManager+"max_dirty_percent", "Highest dirty ratio of any log in the cleaner's last pass, in percent.", prometheus.GaugeValue,
			func(s *Sample) float64 { return 100 * s.Cleaner.DirtyRatioMax }),
		scalar(cleanerManager+"time_since_last_run_ms", "Milliseconds since the cleaner last finished a pass over all logs. 0 before the first pass.", prometheus.GaugeValue,
			func(s *Sample) float64 { return float64(s.SinceCleaner.Milliseconds()) }),
		scalar(cleanerManager+"uncleanable_partitions_count", "Partitions whose most recent compaction failed.", prometheus.GaugeValue,
			func(s *Sample) float64 { return float64(s.Cleaner.Uncleanable) }),
	}
}
