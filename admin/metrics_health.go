package admin

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// HealthSample describes the health of one mirror, considering only the partitions that this node
// leads.
type HealthSample struct {
	Mirror   string
	Active   bool // some partition is neither paused nor stopped
	SourceUp bool
	RPO      time.Duration
	Stalled  int32
}

func healthMetrics() []metric {
	return []metric{
		{
			name: "kagami_mirror_source_up", kind: prometheus.GaugeValue, labels: []string{"mirror"},
			help: "1 if a fetch from the source succeeded in the last 15 s, else 0. Absent if all partitions that this node leads are paused or stopped.",
			values: func(s *Sample, add func(float64, ...string)) {
				for _, h := range s.Health {
					if h.Active && h.SourceUp {
						add(1, h.Mirror)
					} else if h.Active {
						add(0, h.Mirror)
					}
				}
			},
		},
		{
			name: "kagami_mirror_rpo_seconds", kind: prometheus.GaugeValue, labels: []string{"mirror"},
			help: "Time since the copy was last known to be complete, for the worst partition that is not stopped. During an initial copy, the time since that copy began.",
			values: func(s *Sample, add func(float64, ...string)) {
				for _, h := range s.Health {
					add(h.RPO.Seconds(), h.Mirror)
				}
			},
		},
		{
			name: "kagami_mirror_stalled_partitions", kind: prometheus.GaugeValue, labels: []string{"mirror"},
			help: "Partitions that should be mirroring, are not known to be caught up, and have made no progress for 60 s.",
			values: func(s *Sample, add func(float64, ...string)) {
				for _, h := range s.Health {
					add(float64(h.Stalled), h.Mirror)
				}
			},
		},
	}
}
