package admin

import (
	"math"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"kagami/fetch"
)

const brokerTopics = "kafka_server_broker_topic_metrics_"

// fetcherMetrics returns the metrics of mirror fetchers, labeled by client ID and source broker as
// in Kafka.
func fetcherMetrics() []metric {
	labels := []string{"mirror", "client_id", "broker_host", "broker_port"}
	each := func(name, help string, value func(w fetch.WorkerSample) float64) metric {
		return metric{name: "kafka_server_fetcher_stats_" + name, help: help, kind: prometheus.CounterValue,
			labels: labels, values: func(s *Sample, add func(float64, ...string)) {
				for _, w := range s.Workers {
					add(value(w), w.Mirror, w.ClientID, w.Host, w.Port)
				}
			}}
	}
	return []metric{
		each("requests_total", "Completed fetch requests to the source broker.", func(w fetch.WorkerSample) float64 {
			return float64(w.Requests)
		}),
		each("bytes_total", "Bytes of record batches fetched from the source broker.",
			func(w fetch.WorkerSample) float64 { return float64(w.Bytes) }),
		{
			name: fetcher + "min_fetch_rate",
			help: "Lowest request rate of any fetcher, per second over the last 10 s. 0 if there are no fetchers.",
			kind: prometheus.GaugeValue,
			values: func(s *Sample, add func(float64, ...string)) {
				least := math.Inf(1)
				for _, w := range s.Workers {
					least = min(least, w.Rate)
				}
				if len(s.Workers) == 0 {
					least = 0
				}
				add(least)
			},
		},
		unlabeledMetric(fetcher+"dead_thread_count",
			"Fetchers that stopped because their connection settings are unusable.", prometheus.GaugeValue,
			func(s *Sample) float64 { return float64(s.DeadFetchers) }),
	}
}

// trafficMetrics returns the equivalents of Kafka's BrokerTopicMetrics, the replication path to each
// peer, and the build information.
func trafficMetrics() []metric {
	count := func(name, help string, value func(s *Sample) int64) metric {
		return unlabeledMetric(brokerTopics+name, help, prometheus.CounterValue,
			func(s *Sample) float64 { return float64(value(s)) })
	}
	return []metric{
		count("bytes_in_total", "Bytes produced by clients, excluding mirrored data.", func(s *Sample) int64 {
			return s.Traffic.BytesIn
		}),
		count("messages_in_total", "Records produced by clients, excluding mirrored records.", func(s *Sample) int64 {
			return s.Traffic.MessagesIn
		}),
		count("bytes_out_total", "Bytes fetched by clients.", func(s *Sample) int64 { return s.Traffic.BytesOut }),
		count("replication_bytes_in_total", "Bytes mirrored from source clusters.", func(s *Sample) int64 {
			return s.MirroredBytesIn
		}),
		count("total_produce_requests_total", "Produce requests.", func(s *Sample) int64 { return s.Traffic.Produce }),
		count("total_fetch_requests_total", "Fetch requests from clients.", func(s *Sample) int64 {
			return s.Traffic.Fetch
		}),
		count("failed_produce_requests_total", "Partition-level errors in Produce responses, "+
			"including writes to read-only mirror topics.", func(s *Sample) int64 { return s.Traffic.FailedProduce }),
		count("failed_fetch_requests_total", "Partition-level errors in Fetch responses.", func(s *Sample) int64 {
			return s.Traffic.FailedFetch
		}),
		{
			name: "kagami_replication_large_append_bytes_total",
			help: "Bytes of large appends that this node led. The path is staged if they went directly to the " +
				"followers, and inline if too few replicas responded and the journal carried them.",
			kind: prometheus.CounterValue, labels: []string{"path"},
			values: func(s *Sample, add func(float64, ...string)) {
				add(float64(s.StagedBytes), "staged")
				add(float64(s.FallbackBytes), "inline")
			},
		},
		{
			name: "kagami_replication_relayed",
			help: "1 if this node sends records to the peer through NATS because the peer's replication port is " +
				"unreachable, otherwise 0. A peer appears after the first request to or from it.",
			kind: prometheus.GaugeValue, labels: []string{"peer"},
			values: func(s *Sample, add func(float64, ...string)) {
				for peer, relayed := range s.Relayed {
					value := 0.0
					if relayed {
						value = 1
					}
					add(value, strconv.Itoa(int(peer)))
				}
			},
		},
		{
			name: "kagami_build_info", help: "Always 1. The label holds the Kagami version.",
			kind: prometheus.GaugeValue, labels: []string{"version"},
			values: func(s *Sample, add func(float64, ...string)) { add(1, s.Version) },
		},
	}
}
