package admin

import "github.com/prometheus/client_golang/prometheus"

// TxnSample describes the transaction coordinators on this node.
type TxnSample struct {
	States map[string]int // transactional IDs by state; nil while a coordinator is loading
	Counts TxnCounts
}

// TxnCounts holds totals since startup, except for Pending, which is a current value.
type TxnCounts struct {
	TimedOut                         int64 // transactions aborted by their timeout
	Pending                          int64 // markers not yet written, one per partition
	Loads, LoadMillis, LoadMillisMax int64 // loads of __transaction_state partitions
}

// CleanerSample holds the log cleaner's totals since startup and the findings of its last pass.
type CleanerSample struct {
	Cleaned           int64 // completed compactions
	BytesIn, BytesOut int64
	Failures          int64
	LastMillis        int64
	DirtyRatioMax     float64
	Uncleanable       int
}

// scalar defines a metric without labels.
func count(name, help string, kind prometheus.ValueType, of func(s *Sample) float64) metric {
	return metric{name: name, help: help, kind: kind, values: func(s *Sample, add func(float64, ...string)) { add(of(s)) }}
}

func txnMetrics() []metric {
	return []metric{
		{
			name: txnCoordinator + "transactional_id_count", help: "Transactional ids that this node coordinates, by the state of their last transaction.",
			kind: prometheus.GaugeValue, labels: []string{"state"},
			values: func(s *Sample, add func(float64, ...string)) {
				for state, n := range s.Txns.States {
					add(float64(n), state)
				}
			},
		},
		count(txnCoordinator+"timed_out_total", "Transactions aborted because they exceeded the producer's transaction timeout.", prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.Txns.Counts.TimedOut) }),
		count("kafka_coordinator_transaction_transaction_marker_channel_manager_pending_markers", "Commit and abort markers waiting to be written, one per partition.", prometheus.GaugeValue,
			func(s *Sample) float64 { return float64(s.Txns.Counts.Pending) }),
		count(txnCoordinator+"partition_loads_total", "Partitions of __transaction_state that were loaded.", prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.Txns.Counts.Loads) }),
		count(txnCoordinator+"partition_load_time_ms_total", "Total time spent loading __transaction_state partitions, in milliseconds.", prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.Txns.Counts.LoadMillis) }),
		count(txnCoordinator+"partition_load_time_max", "Longest time spent loading one __transaction_state partition, in milliseconds.", prometheus.GaugeValue,
			func(s *Sample) float64 { return float64(s.Txns.Counts.LoadMillisMax) }),
	}
}

func cleanerMetrics() []metric {
	return []metric{
		count(cleaner+"cleaned_total", "Completed log compactions.", prometheus.CounterValue, func(s *Sample) float64 { return float64(s.Cleaner.Cleaned) }),
		count(cleaner+"bytes_in_total", "Segment bytes read by compaction.", prometheus.CounterValue, func(s *Sample) float64 { return float64(s.Cleaner.BytesIn) }),
		count(cleaner+"bytes_out_total", "Segment bytes retained by compaction.", prometheus.CounterValue, func(s *Sample) float64 { return float64(s.Cleaner.BytesOut) }),
		count(cleaner+"failures_total", "Failed compactions. They are retried.", prometheus.CounterValue, func(s *Sample) float64 { return float64(s.Cleaner.Failures) }),
		count(cleanerManager+"max_dirty_percent", "Highest dirty ratio of any log in the cleaner's last pass, in percent.", prometheus.GaugeValue,
			func(s *Sample) float64 { return 100 * s.Cleaner.DirtyRatioMax }),
		count(cleanerManager+"time_since_last_run_ms", "Milliseconds since the cleaner last finished a pass over all logs. 0 before the first pass.", prometheus.GaugeValue,
			func(s *Sample) float64 { return float64(s.SinceCleaner.Milliseconds()) }),
		count(cleanerManager+"uncleanable_partitions_count", "Partitions whose most recent compaction failed.", prometheus.GaugeValue,
			func(s *Sample) float64 { return float64(s.Cleaner.Uncleanable) }),
	}
}
