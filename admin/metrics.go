package admin

import (
	"math"
	"net/http"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"kagami/actors/cleaner"
	"kagami/broker"
	"kagami/fetch"
	"kagami/messages"
	"kagami/persistence"
)

// Sample is a snapshot of a node's metric values. Counters start at zero when the node starts.
// Only partitions that the node leads are included, so values can be summed across nodes.
type Sample struct {
	// Time since group offsets were last synced, for each mirror that this node coordinates.
	OffsetSyncAges map[string]time.Duration
	// How far back each mirror with a rewind window can be rewound, for those that this node coordinates.
	RewindReaches map[string]time.Duration

	States        map[messages.State]int // partitions by state
	RefreshErrors int64                  // failed refreshes of source metadata
	ConfigErrors  int64                  // failed syncs of topic configs
	GroupErrors   int64                  // failed syncs of consumer group offsets
	ShareErrors   int64                  // failed syncs of share group offsets
	ACLErrors     int64                  // failed syncs of ACLs
	Partitions    []PartitionSample      // partitions in state MIRRORING
	Fetchers      int
	Health        []HealthSample
	Workers       []fetch.WorkerSample
	// Relayed is keyed by the ID of a peer node. The value is true if that node's replication port
	// is unreachable.
	Relayed map[messages.NodeID]bool
	// StagedBytes counts the bytes of large appends that were sent directly to the followers.
	// FallbackBytes counts those that had to go through the replication journal instead.
	StagedBytes, FallbackBytes int64
	DeadFetchers               int64 // fetchers that could not be started
	Traffic                    broker.Traffic
	MirroredBytesIn            int64
	Auth                       []broker.AuthStats
	Certificates               []CertificateSample
	Version                    string
	Groups                     []GroupSample // groups that this node coordinates
	Txns                       TxnSample
	Cluster                    ClusterSample
	Cleaner                    cleaner.Counts
	Secrets                    []SecretSample
	Quarantine                 QuarantineSample
	Scrub                      persistence.ScrubStats
	SinceCleaner               time.Duration // time since the cleaner's last full pass; 0 before the first
}

// GroupSample counts the groups of one type in one state.
type GroupSample struct {
	Type, State              string
	Groups, Members, Offsets int
}

// PartitionSample describes a partition in state MIRRORING.
type PartitionSample struct {
	Mirror    string
	Topic     string
	Partition string
	Lag       int64 // records by which the partition is behind the source; -1 if unknown
}

// metric defines one Prometheus metric. Where Kafka or KIP-1279 has an equivalent JMX metric, the
// name is derived from it.
type metric struct {
	name   string
	help   string
	kind   prometheus.ValueType
	labels []string
	// values calls add once for each time series.
	values func(s *Sample, add func(value float64, labels ...string))
}

const (
	manager = "kafka_server_mirror_metadata_manager_"
	fetcher = "kafka_server_mirror_fetcher_manager_"

	groupCoordinator = "kafka_server_group_coordinator_metrics_"
	txnCoordinator   = "kafka_server_transaction_coordinator_metrics_"
	cleanerManager   = "kafka_log_log_cleaner_manager_"
	logCleaner       = "kafka_log_log_cleaner_"
)

// stateMetric counts the partitions in one state.
func stateMetric(name string, state messages.State) metric {
	help := "Mirror partitions led by this node in state " + state.String() + "."
	if state == messages.StateFailed {
		help += " Those of an ordinary deletion on the source do not count."
	}
	return unlabeledMetric(manager+name, help, prometheus.GaugeValue,
		func(s *Sample) float64 { return float64(s.States[state]) })
}

func allMetrics() []metric {
	return slices.Concat(mirrorMetrics(), healthMetrics(), clusterMetrics(), fetcherMetrics(), trafficMetrics(),
		authMetrics(), groupMetrics(), txnMetrics(), cleanerMetrics(), scrubMetrics(), secretMetrics(),
		quarantineMetrics())
}

func mirrorMetrics() []metric {
	return []metric{
		stateMetric("log_truncation_partition_state", messages.StateLogTruncation),
		stateMetric("epoch_fencing_partition_state", messages.StateEpochFencing),
		stateMetric("mirroring_partition_state", messages.StateMirroring),
		stateMetric("pausing_partition_state", messages.StatePausing),
		stateMetric("paused_partition_state", messages.StatePaused),
		stateMetric("stopping_partition_state", messages.StateStopping),
		stateMetric("stopped_partition_state", messages.StateStopped),
		stateMetric("failed_partition_state", messages.StateFailed),
		unlabeledMetric(manager+"topic_metadata_refresh_error_total", "Failed refreshes of source topic metadata.",
			prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.RefreshErrors) }),
		unlabeledMetric(manager+"topic_config_sync_error_total", "Failed syncs of topic configs.",
			prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.ConfigErrors) }),
		unlabeledMetric(manager+"consumer_group_offset_sync_error_total",
			"Syncs of consumer group offsets that failed for at least one group.", prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.GroupErrors) }),
		{
			name: "kagami_mirror_group_offset_sync_age_seconds", kind: prometheus.GaugeValue,
			labels: []string{"mirror"},
			help: "Time since group offsets were last copied without errors, or else since this node began to " +
				"coordinate the mirror. Only the coordinator reports it.",
			values: func(s *Sample, add func(float64, ...string)) {
				for mirror, age := range s.OffsetSyncAges {
					add(age.Seconds(), mirror)
				}
			},
		},
		{
			name: "kagami_mirror_rewind_reach_seconds", kind: prometheus.GaugeValue, labels: []string{"mirror"},
			help: "How far back kagami failover --at can return all topics that have a restore point in the rewind " +
				"window. Only the coordinator of a mirror with a window reports it.",
			values: func(s *Sample, add func(float64, ...string)) {
				for mirror, reach := range s.RewindReaches {
					add(reach.Seconds(), mirror)
				}
			},
		},
		unlabeledMetric(manager+"share_group_offset_sync_error_total",
			"Syncs of share group offsets that failed for at least one group.", prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.ShareErrors) }),
		unlabeledMetric(manager+"acl_sync_error_total", "Failed syncs of ACLs.", prometheus.CounterValue,
			func(s *Sample) float64 { return float64(s.ACLErrors) }),
		unlabeledMetric(fetcher+"max_lag", "Largest lag of any MIRRORING partition, in records. "+
			"NaN instead of 0 if the lag of any partition is unknown.", prometheus.GaugeValue,
			func(s *Sample) float64 { return maxLag(s.Partitions) }),
		unlabeledMetric(fetcher+"failed_partitions_count", "Mirror partitions in state FAILED.", prometheus.GaugeValue,
			func(s *Sample) float64 { return float64(s.States[messages.StateFailed]) }),
		unlabeledMetric(fetcher+"fetchers", "Running fetchers. There is one per mirror, source broker and fetcher ID.",
			prometheus.GaugeValue,
			func(s *Sample) float64 { return float64(s.Fetchers) }),
		{
			name:   "kafka_server_fetcher_lag_metrics_consumer_lag",
			help:   "Lag of a MIRRORING partition, in records. Absent while it is unknown or stale.",
			kind:   prometheus.GaugeValue,
			labels: []string{"mirror", "topic", "partition"},
			values: func(s *Sample, add func(float64, ...string)) {
				for _, p := range s.Partitions {
					if p.Lag >= 0 {
						add(float64(p.Lag), p.Mirror, p.Topic, p.Partition)
					}
				}
			},
		},
	}
}

// maxLag returns the largest lag of the partitions. It returns NaN instead of 0 if any lag is
// unknown, because 0 would claim that all partitions are caught up.
func maxLag(partitions []PartitionSample) float64 {
	largest := int64(0)
	unknown := false
	for _, p := range partitions {
		largest = max(largest, p.Lag)
		unknown = unknown || p.Lag < 0
	}
	if largest == 0 && unknown {
		return math.NaN()
	}
	return float64(largest)
}

func groupMetrics() []metric {
	return []metric{
		{
			name: groupCoordinator + "group_count", help: "Groups that this node coordinates, by protocol and state.",
			kind:   prometheus.GaugeValue,
			labels: []string{"protocol", "state"},
			values: func(s *Sample, add func(float64, ...string)) {
				for _, g := range s.Groups {
					add(float64(g.Groups), g.Type, g.State)
				}
			},
		},
		{
			name: groupCoordinator + "members", help: "Members of the groups that this node coordinates.",
			kind: prometheus.GaugeValue,
			values: func(s *Sample, add func(float64, ...string)) {
				n := 0
				for _, g := range s.Groups {
					n += g.Members
				}
				add(float64(n))
			},
		},
		{
			name: groupCoordinator + "num_offsets", help: "Committed offsets of the groups that this node coordinates.",
			kind: prometheus.GaugeValue,
			values: func(s *Sample, add func(float64, ...string)) {
				n := 0
				for _, g := range s.Groups {
					n += g.Offsets
				}
				add(float64(n))
			},
		},
	}
}

// MetricsHandler serves node, Go runtime and process metrics in Prometheus format. It calls sample
// once per scrape.
func MetricsHandler(sample func() Sample) http.Handler {
	reg := prometheus.NewRegistry()
	reg.MustRegister(newCollector(sample), collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return promhttp.HandlerFor(reg, promhttp.HandlerOpts{})
}

// collector converts a Sample into Prometheus metrics.
type collector struct {
	sample func() Sample
	rows   []metric
	descs  []*prometheus.Desc
}

func newCollector(sample func() Sample) *collector {
	c := &collector{sample: sample, rows: allMetrics()}
	for _, m := range c.rows {
		c.descs = append(c.descs, prometheus.NewDesc(m.name, m.help, m.labels, nil))
	}
	return c
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range c.descs {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	s := c.sample()
	for i, m := range c.rows {
		m.values(&s, func(value float64, labels ...string) {
			out <- prometheus.MustNewConstMetric(c.descs[i], m.kind, value, labels...)
		})
	}
}

// unlabeledMetric defines a metric without labels.
func unlabeledMetric(name, help string, kind prometheus.ValueType, value func(s *Sample) float64) metric {
	return metric{
		name:   name,
		help:   help,
		kind:   kind,
		values: func(s *Sample, add func(float64, ...string)) { add(value(s)) },
	}
}
