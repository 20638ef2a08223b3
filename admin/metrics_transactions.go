package admin

import (
	"github.com/prometheus/client_golang/prometheus"

	"kagami/actors/txn"
)

// TxnSample describes the transaction coordinators on this node.
type TxnSample struct {
	States map[string]int // number of transactional IDs by state; nil while a coordinator is loading
	Counts txn.Counts
}

func txnMetrics() []metric {
	return []metric{
		{
			name: txnCoordinator + "transactional_id_count",
			help: "Transactional ids that this node coordinates, by the state of their last transaction.",
			kind: prometheus.GaugeValue, labels: []string{"state"},
			values: func(s *Sample, add func(float64, ...string)) {
				for state, n := range s.Txns.States {
					add(float64(n), state)
				}
			},
		},
		unlabeledMetric(txnCoordinator+"timed_out_total",
			"Transactions aborted because they exceeded the producer's transaction timeout.", prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.Txns.Counts.TimedOut) }),
		unlabeledMetric("kafka_coordinator_transaction_transaction_marker_channel_manager_pending_markers",
			"Commit and abort markers waiting to be written, one per partition.", prometheus.GaugeValue,
			func(s *Sample) float64 { return float64(s.Txns.Counts.Pending) }),
		unlabeledMetric(txnCoordinator+"partition_loads_total", "Partitions of __transaction_state that were loaded.",
			prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.Txns.Counts.Loads) }),
		unlabeledMetric(txnCoordinator+"partition_load_time_ms_total",
			"Total time spent loading __transaction_state partitions, in milliseconds.", prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.Txns.Counts.LoadMillis) }),
		unlabeledMetric(txnCoordinator+"partition_load_time_max",
			"Longest time spent loading one __transaction_state partition, in milliseconds.", prometheus.GaugeValue,
			func(s *Sample) float64 { return float64(s.Txns.Counts.LoadMillisMax) }),
	}
}
