package admin

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"kagami/messages"
	"kagami/persistence"
)

// SecretSample counts the secrets in the metadata that are encrypted with one key.
type SecretSample struct {
	Key      string // key ID, or "clear" for unencrypted secrets
	Readable bool   // true if this node can decrypt the secrets
	Count    int
}

func secretMetrics() []metric {
	return []metric{{
		name: "kagami_metadata_secrets",
		help: "Secrets in the metadata (mirror passwords and SCRAM credentials), by encryption key ID and by whether " +
			"this node has that key. The key `clear` means unencrypted. Every node reports all secrets.",
		kind: prometheus.GaugeValue, labels: []string{"key", "readable"},
		values: func(s *Sample, add func(float64, ...string)) {
			for _, k := range s.Secrets {
				add(float64(k.Count), k.Key, strconv.FormatBool(k.Readable))
			}
		},
	}}
}

// QuarantineSample is the state of this node's quarantine.
type QuarantineSample struct {
	ByReason      map[messages.RemovalReason]messages.QuarantineStats
	EarlyRemovals int64
}

func quarantineMetrics() []metric {
	byReason := func(name, help string, kind prometheus.ValueType, value func(messages.QuarantineStats) int64) metric {
		return metric{name: name, help: help, kind: kind, labels: []string{"reason"},
			values: func(s *Sample, add func(float64, ...string)) {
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
		byReason("kagami_quarantine_evicted_bytes_total",
			"Quarantined bytes deleted before they expired, because of the byte bound or low disk space.",
			prometheus.CounterValue, func(s messages.QuarantineStats) int64 { return s.EvictedBytes }),
		{
			name: "kagami_mirror_early_removed_records_total", kind: prometheus.CounterValue,
			help: "Records, counted by offset, that a source removed although its current or recent retention " +
				"settings would have kept them.",
			values: func(s *Sample, add func(float64, ...string)) { add(float64(s.Quarantine.EarlyRemovals)) },
		},
	}
}

func cleanerMetrics() []metric {
	return []metric{
		unlabeledMetric(logCleaner+"cleaned_total", "Completed log compactions.", prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.Cleaner.Cleaned) }),
		unlabeledMetric(logCleaner+"bytes_in_total", "Segment bytes read by compaction.", prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.Cleaner.BytesIn) }),
		unlabeledMetric(logCleaner+"bytes_out_total", "Segment bytes retained by compaction.", prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.Cleaner.BytesOut) }),
		unlabeledMetric(logCleaner+"failures_total", "Failed compactions. They are retried.", prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.Cleaner.Failures) }),
		unlabeledMetric(cleanerManager+"max_dirty_percent",
			"Highest dirty ratio of any log in the cleaner's last pass, in percent.", prometheus.GaugeValue,
			func(s *Sample) float64 { return 100 * s.Cleaner.DirtyRatioMax }),
		unlabeledMetric(cleanerManager+"time_since_last_run_ms",
			"Milliseconds since the cleaner last finished a pass over all logs. 0 before the first pass.",
			prometheus.GaugeValue,
			func(s *Sample) float64 { return float64(s.SinceCleaner.Milliseconds()) }),
		unlabeledMetric(cleanerManager+"uncleanable_partitions_count",
			"Partitions whose most recent compaction failed.", prometheus.GaugeValue,
			func(s *Sample) float64 { return float64(s.Cleaner.Uncleanable) }),
	}
}

func scrubMetrics() []metric {
	of := func(name, help string, kind prometheus.ValueType, value func(persistence.ScrubStats) int64) metric {
		return unlabeledMetric(name, help, kind, func(s *Sample) float64 { return float64(value(s.Scrub)) })
	}
	return []metric{
		of("kagami_scrub_bytes_total", "Bytes of segments that the scrub has verified.",
			prometheus.CounterValue, func(s persistence.ScrubStats) int64 { return s.Bytes }),
		of("kagami_scrub_passes_total", "Completed passes of the scrub over all logs on this node.",
			prometheus.CounterValue, func(s persistence.ScrubStats) int64 { return s.Passes }),
		of("kagami_damaged_segments_total", "Damaged segments found by the scrub, a read or recovery.",
			prometheus.CounterValue, func(s persistence.ScrubStats) int64 { return s.Found }),
		of("kagami_repaired_segments_total", "Damaged segments that were repaired in place from other replicas.",
			prometheus.CounterValue, func(s persistence.ScrubStats) int64 { return s.Repaired }),
		of("kagami_damaged_logs", "Logs on this node with damage that is not repaired yet.",
			prometheus.GaugeValue, func(s persistence.ScrubStats) int64 { return s.DamagedLogs }),
	}
}
