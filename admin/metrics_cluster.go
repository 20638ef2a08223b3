package admin

import "github.com/prometheus/client_golang/prometheus"

// ClusterSample describes the whole cluster as this node sees it, and this node's disk.
type ClusterSample struct {
	Offline, UnderReplicated int               // numbers of offline and under-replicated partitions, over all topics
	MirrorPartitions         map[string]int    // number of partitions, by mirror name
	Sick                     map[string]string // the cause of each sick node's fault, by node ID
	DiskBytes, DiskFreeBytes int64             // DiskBytes is not positive if unknown

	Node, DataDir                           string
	MirrorReserveBytes, ProduceReserveBytes int64
}

func clusterMetrics() []metric {
	disk := func(name, help string, value func(ClusterSample) int64) metric {
		return metric{name: name, help: help + " Only on Linux.", kind: prometheus.GaugeValue,
			values: func(s *Sample, add func(float64, ...string)) {
				if s.Cluster.DiskBytes > 0 {
					add(float64(value(s.Cluster)))
				}
			}}
	}
	return []metric{
		{
			name: "kagami_cluster_mirror_partitions", kind: prometheus.GaugeValue, labels: []string{"mirror"},
			help: "Partitions of the mirror's topics, in any state. Every node reports the whole cluster.",
			values: func(s *Sample, add func(float64, ...string)) {
				for mirror, count := range s.Cluster.MirrorPartitions {
					add(float64(count), mirror)
				}
			},
		},
		unlabeledMetric("kagami_cluster_offline_partitions",
			"Partitions whose leader is dead, or fenced because of its disk. The mirror metrics omit them. "+
				"Every node reports the whole cluster.",
			prometheus.GaugeValue, func(s *Sample) float64 { return float64(s.Cluster.Offline) }),
		unlabeledMetric("kagami_cluster_under_replicated_partitions",
			"Partitions with a replica that is out of sync, or on a node that is dead or fenced because of its disk. "+
				"Every node reports the whole cluster.",
			prometheus.GaugeValue, func(s *Sample) float64 { return float64(s.Cluster.UnderReplicated) }),
		{
			name: "kagami_node_sick", kind: prometheus.GaugeValue, labels: []string{"node", "reason"},
			help: "1 for each node that runs but cannot work. The reason is disk, journal or network. " +
				"Every node reports the whole cluster.",
			values: func(s *Sample, add func(float64, ...string)) {
				for node, reason := range s.Cluster.Sick {
					add(1, node, reason)
				}
			},
		},
		disk("kagami_disk_size_bytes", "Size of the file system that holds log.dirs.", func(c ClusterSample) int64 {
			return c.DiskBytes
		}),
		disk("kagami_disk_free_bytes", "Usable space on the file system that holds log.dirs.",
			func(c ClusterSample) int64 { return c.DiskFreeBytes }),
		{
			name: "kagami_disk_reserve_bytes", kind: prometheus.GaugeValue, labels: []string{"node", "dir", "stops"},
			help: "Free space at which mirroring or producing to this node's disk stops. Only on Linux.",
			values: func(s *Sample, add func(float64, ...string)) {
				if c := s.Cluster; c.DiskBytes > 0 {
					add(float64(c.MirrorReserveBytes), c.Node, c.DataDir, "mirroring")
					add(float64(c.ProduceReserveBytes), c.Node, c.DataDir, "producing")
				}
			},
		},
	}
}
