package admin

import (
	"flag"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/actors/cleaner"
	"kagami/actors/txn"
	"kagami/broker"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/messages"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// Dashboards and alerts depend on this output, so a change must be deliberate.
func TestMetricsOutputMatchesGoldenFile(t *testing.T) {
	h := MetricsHandler(func() Sample {
		return Sample{
			States:        map[messages.State]int{messages.StateMirroring: 2, messages.StateFailed: 1},
			RefreshErrors: 4, ConfigErrors: 5, GroupErrors: 6, ShareErrors: 7, ACLErrors: 8, Fetchers: 1,
			DeadFetchers: 1, Version: "v1.2.3",
			Relayed:        map[messages.NodeID]bool{2: false, 3: true},
			OffsetSyncAges: map[string]time.Duration{"m": 1500 * time.Millisecond},
			RewindReaches:  map[string]time.Duration{"m": time.Hour},
			Workers: []fetch.WorkerSample{
				{
					ClientID: "broker-1-fetcher-0-mirror-m", Mirror: "m", Host: "a.example", Port: "9092", Requests: 50,
					Bytes: 111, Rate: 2.5,
				},
				{
					ClientID: "broker-1-fetcher-0-mirror-m", Mirror: "m", Host: "b.example", Port: "9092",
					Requests: 3, Rate: 0.5,
				},
			},
			Traffic: broker.Traffic{
				BytesIn: 1, MessagesIn: 2, BytesOut: 3, Produce: 5, Fetch: 6, FailedProduce: 7, FailedFetch: 8,
			}, MirroredBytesIn: 4,
			Auth: []broker.AuthStats{{
				Listener: "CLIENTS", Successful: broker.AuthCount{Total: 10, Rate: 0.5},
				Failed:          broker.AuthCount{Total: 9, Rate: 0.25},
				Reauthenticated: broker.AuthCount{Total: 8, Rate: 0.125},
				FailedReauths:   broker.AuthCount{Total: 7, Rate: 1},
				ExpiredKilled:   6, HandshakeFailures: 5,
			}},
			Health: []HealthSample{
				{
					Mirror: "m", Level: protection.Protected, Active: true, Feeds: true, RPO: time.Second / 2,
					Findings: []protection.Finding{{
						Kind: protection.KindDefaultExclude, Topics: []string{"__a", "__b"},
					}},
				},
				{
					Mirror: "down", Level: protection.AtRisk, Active: true, RPO: -1, Stalled: 2,
					Findings: []protection.Finding{{Kind: protection.KindSourceDown, Risk: true}},
				},
				{
					Mirror: "paused", Level: protection.AtRisk, RPO: time.Hour,
					Target: &protection.Target{UnderReplicated: new(4)},
				},
				{Mirror: "stopped", Level: protection.FailedOver, RPO: -1},
			},
			Cluster: ClusterSample{
				Offline: 1, UnderReplicated: 2, MirrorPartitions: map[string]int{"m": 3}, DiskBytes: 1000,
				DiskFreeBytes: 400, Node: "1", DataDir: "/data", MirrorReserveBytes: 450, ProduceReserveBytes: 200,
			},
			Certificates: []CertificateSample{{"CLIENTS", time.Unix(1800000000, 0)}},
			Groups: []GroupSample{
				{Type: "classic", State: "Stable", Groups: 2, Members: 5, Offsets: 7},
				{Type: "consumer", State: "Empty", Groups: 1, Offsets: 1},
			},
			Txns: TxnSample{
				States: map[string]int{"Ongoing": 3},
				Counts: txn.Counts{TimedOut: 1, Pending: 2, Loads: 3, LoadMillis: 40, LoadMillisMax: 25},
			},
			Secrets: []SecretSample{{Key: "clear", Readable: true, Count: 2}, {Key: "0123456789ab", Count: 1}},
			Cleaner: cleaner.Counts{
				Cleaned: 1, BytesIn: 200, BytesOut: 50, Failures: 2, DirtyRatioMax: 0.25, Uncleanable: 1,
			}, SinceCleaner: 1500 * time.Millisecond,
			Partitions: []PartitionSample{
				{Mirror: "m", Topic: "t", Partition: "0", Lag: 7},
				{Mirror: "m", Topic: "t", Partition: "1", Lag: -1},
			},
		}
	})
	rec := httptest.NewRecorder()
	h.ServeHTTP(rec, httptest.NewRequest("GET", "/metrics", nil))
	require.Equal(t, 200, rec.Code)
	lines := slices.DeleteFunc(strings.SplitAfter(rec.Body.String(), "\n"), func(l string) bool {
		return !strings.Contains(l, "kafka_") && !strings.Contains(l, "kagami_")
	})
	got := strings.Join(lines, "")
	file := filepath.Join("testdata", "metrics.txt")
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(got), 0o600))
	}
	want, err := os.ReadFile(file)
	require.NoError(t, err)
	if d := cmp.Diff(string(want), got); d != "" {
		t.Errorf("metrics (-want +got):\n%s", d)
	}
	require.Contains(t, rec.Body.String(), "go_goroutines")
	require.Contains(t, rec.Body.String(), "process_open_fds")
}
