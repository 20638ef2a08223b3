package admin

import (
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kagami/fsm/protection"
)

// HealthSample describes the protection of one mirror across the cluster.
type HealthSample struct {
	Mirror   string
	Level    protection.Level
	RPO      time.Duration // negative if unknown
	Findings []protection.Finding
	Target   *protection.Target // nil if the mirror has none, or its coordinator has not reported
	// Active means that the coordinator has reported, and that not all topics are paused or stopped.
	Active  bool
	Feeds   bool  // the coordinator has reported, and the mirror feeds a target
	Stalled int32 // counts only the partitions that this node leads
}

func statusValues(s *Sample, add func(float64, ...string)) {
	for _, h := range s.Health {
		for _, level := range []protection.Level{
			protection.Protected, protection.CatchingUp, protection.AtRisk, protection.FailedOver,
		} {
			value := 0.0
			if level == h.Level {
				value = 1
			}
			add(value, h.Mirror, level.String())
		}
	}
}

func targetUpValues(s *Sample, add func(float64, ...string)) {
	for _, h := range s.Health {
		if _, down := protection.Find(h.Findings, protection.KindTargetDown); down {
			add(0, h.Mirror)
		} else if h.Feeds {
			add(1, h.Mirror)
		}
	}
}

func findingValues(s *Sample, add func(float64, ...string)) {
	counts := map[[3]string]int{}
	for _, h := range s.Health {
		for _, f := range h.Findings {
			severity := "note"
			if f.Risk {
				severity = "risk"
			}
			counts[[3]string{h.Mirror, string(f.Kind), severity}] += max(1, len(f.Topics)+len(f.Groups))
		}
	}
	for labels, n := range counts {
		add(float64(n), labels[:]...)
	}
}

func underReplicatedValues(s *Sample, add func(float64, ...string)) {
	for _, h := range s.Health {
		if h.Target != nil && h.Target.UnderReplicated != nil {
			add(float64(*h.Target.UnderReplicated), h.Mirror)
		}
	}
}

func healthMetrics() []metric {
	return []metric{
		{
			name: "kagami_mirror_status", kind: prometheus.GaugeValue, labels: []string{"mirror", "status"},
			values: statusValues,
			help: "1 for the status that kagami status shows (protected, catching up, at risk or failed over), " +
				"else 0. Every node reports the whole cluster.",
		},
		{
			name: "kagami_mirror_findings", kind: prometheus.GaugeValue, labels: []string{"mirror", "kind", "severity"},
			values: findingValues,
			help: "Topics or groups with a risk or a note in kagami status, or 1 if it concerns the whole mirror. " +
				"Absent if there is none.",
		},
		{
			name: "kagami_mirror_source_up", kind: prometheus.GaugeValue, labels: []string{"mirror"},
			help: "0 if no broker of the source responds, else 1. Absent if all topics are paused or stopped, " +
				"or the mirror's coordinator does not respond.",
			values: func(s *Sample, add func(float64, ...string)) {
				for _, h := range s.Health {
					if _, down := protection.Find(h.Findings, protection.KindSourceDown); h.Active && down {
						add(0, h.Mirror)
					} else if h.Active {
						add(1, h.Mirror)
					}
				}
			},
		},
		{
			name: "kagami_mirror_target_up", kind: prometheus.GaugeValue, labels: []string{"mirror"},
			values: targetUpValues,
			help: "0 if no broker of the target has responded for 30 s, else 1. " +
				"Absent if no target is fed, or the mirror's coordinator does not respond.",
		},
		{
			name: "kagami_mirror_rpo_seconds", kind: prometheus.GaugeValue, labels: []string{"mirror"},
			help: "Period of writes that a failover could lose, as in kagami status. " +
				"+Inf if unknown, such as during an initial copy, and 0 after a failover.",
			values: func(s *Sample, add func(float64, ...string)) {
				for _, h := range s.Health {
					switch {
					case h.Level == protection.FailedOver:
						add(0, h.Mirror)
					case h.RPO < 0:
						add(math.Inf(1), h.Mirror)
					default:
						add(h.RPO.Seconds(), h.Mirror)
					}
				}
			},
		},
		{
			name: "kagami_mirror_target_under_replicated_partitions", kind: prometheus.GaugeValue,
			labels: []string{"mirror"},
			help: "Mirrored partitions with a replica that is out of sync on a broker of the target, whose own " +
				"UnderReplicatedPartitions omits them. Absent without a target, or while its state is unknown.",
			values: underReplicatedValues,
		},
		{
			name: "kagami_mirror_stalled_partitions", kind: prometheus.GaugeValue, labels: []string{"mirror"},
			help: "Partitions that this node leads and that should be mirroring, are not known to be caught up, " +
				"and have made no progress for 60 s.",
			values: func(s *Sample, add func(float64, ...string)) {
				for _, h := range s.Health {
					add(float64(h.Stalled), h.Mirror)
				}
			},
		},
	}
}
