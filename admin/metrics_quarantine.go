package admin

import (
	"github.com/prometheus/client_golang/prometheus"

	"kagami/messages"
)

// QuarantineSample is the state of this node's quarantine.
type QuarantineSample struct {
	ByReason      map[messages.RemovalReason]messages.QuarantineStats
	EarlyRemovals int64
}

func quarantineMetrics() []metric {
	byReason := func(name, help string, kind prometheus.ValueType, value func(messages.QuarantineStats) int64) metric {
		return metric{name: name, help: help, kind: kind, labels: []string{"reason"}, values: func(s *Sample, add func(float64, ...string)) {
			for reason, stats := range s.Quarantine.ByReason {
				add(float64(value(stats)), string(reason))
			}
		}}
	}
	return []metric{
		byReason("kagami_quarantine_entries", "Quarantine entries on this node. Every replica counts its own copy.",
			prometheus.GaugeValue, func(s messages.QuarantineStats) int64 { return s.Entries }),
		byReason("kagami_quarantine_bytes", "Size of the quarantined records on this node.",
			prometheus.GaugeValue, func(s messages.QuarantineStats) int64 { return s.Bytes }),
		byReason("kagami_quarantine_evicted_bytes_total", "Quarantined bytes deleted before they expired, because of the byte bound or low disk space.",
			prometheus.CounterValue, func(s messages.QuarantineStats) int64 { return s.EvictedBytes }),
		{
			name: "kagami_mirror_early_removed_records_total", kind: prometheus.CounterValue,
			help:   "Records, counted by offset, that a source removed although its current or recent retention settings would have kept them.",
			values: func(s *Sample, add func(float64, ...string)) { add(float64(s.Quarantine.EarlyRemovals)) },
		},
	}
}
