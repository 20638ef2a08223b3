package admin

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"kagami/broker"
)

// CertificateSample holds the expiry time of a certificate or trust store.
type CertificateSample struct {
	Listener string
	Expires  time.Time
}

const socketServer = "kafka_server_socket_server_metrics_"

// authMetrics returns the per-listener authentication metrics, named after those of Kafka's
// SocketServer.
func authMetrics() []metric {
	labels := []string{"listener"}
	total := func(name, help string, value func(l broker.AuthStats) int64) metric {
		return metric{name: name, help: help, kind: prometheus.CounterValue, labels: labels,
			values: func(s *Sample, add func(float64, ...string)) {
				for _, l := range s.Auth {
					add(float64(value(l)), l.Listener)
				}
			}}
	}
	both := func(name, what string, value func(l broker.AuthStats) broker.AuthCount) []metric {
		return []metric{
			total(socketServer+name+"_total", what+".", func(l broker.AuthStats) int64 { return value(l).Total }),
			{
				name: socketServer + name + "_rate", help: what + " per second, over the last 30 s.",
				kind: prometheus.GaugeValue, labels: labels,
				values: func(s *Sample, add func(float64, ...string)) {
					for _, l := range s.Auth {
						add(value(l).Rate, l.Listener)
					}
				},
			},
		}
	}
	var out []metric
	out = append(out, both("successful_authentication", "Successful SASL or TLS authentications",
		func(l broker.AuthStats) broker.AuthCount { return l.Successful })...)
	out = append(out, both("failed_authentication", "Failed SASL or TLS authentications",
		func(l broker.AuthStats) broker.AuthCount { return l.Failed })...)
	out = append(out, both("successful_reauthentication", "Successful SASL reauthentications",
		func(l broker.AuthStats) broker.AuthCount { return l.Reauthenticated })...)
	out = append(out, both("failed_reauthentication", "Failed SASL reauthentications",
		func(l broker.AuthStats) broker.AuthCount { return l.FailedReauths })...)
	return append(out,
		total(socketServer+"expired_connections_killed_count",
			"Connections closed because they did not reauthenticate in time.", func(l broker.AuthStats) int64 {
				return l.ExpiredKilled
			}),
		total("kagami_tls_handshake_failures_total",
			"TLS handshakes that were rejected by either side, aborted or timed out.", func(l broker.AuthStats) int64 {
				return l.HandshakeFailures
			}),
		metric{
			name: "kagami_tls_certificate_not_after_seconds",
			help: "Expiry of a certificate as a Unix timestamp. The label is a listener's name, `admin`, `cluster`, " +
				"`nats`, `mirror:NAME`, `target:NAME`, `target-controller:NAME` or `guest:NAME`, " +
				"followed by `/ca` for the CAs that it trusts.", kind: prometheus.GaugeValue, labels: labels,
			values: func(s *Sample, add func(float64, ...string)) {
				for _, c := range s.Certificates {
					add(float64(c.Expires.Unix()), c.Listener)
				}
			},
		},
	)
}
