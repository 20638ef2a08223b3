package admin

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"
)

// SecretSample counts the secrets in the metadata that are encrypted with one key.
type SecretSample struct {
	Key      string // key ID, or "clear" for unencrypted secrets
	Readable bool   // this node has the key
	Count    int
}

func secretMetrics() []metric {
	return []metric{{
		name: "kagami_metadata_secrets", help: "Secrets in the metadata (mirror passwords and SCRAM credentials), by encryption key ID and by whether this node has that key. The key `clear` means unencrypted. Every node reports all secrets.",
		kind: prometheus.GaugeValue, labels: []string{"key", "readable"},
		values: func(s *Sample, add func(float64, ...string)) {
			for _, k := range s.Secrets {
				add(float64(k.Count), k.Key, strconv.FormatBool(k.Readable))
			}
		},
	}}
}
