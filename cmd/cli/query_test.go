package cli

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func TestQueryPrintsAndFiltersClusterState(t *testing.T) {
	t.Parallel()
	p := nodetest.StartPair(t)
	admin := p.Dst.Admin.Addr()
	testkit.Await(t, "the mirror's first refresh", func() error {
		if _, out, _ := runKagami(t, "query", "mirrors", "--admin", admin); !strings.Contains(out, p.Src.ClusterID()) {
			return errors.New(out)
		}
		return nil
	})
	for _, tc := range []struct {
		name string
		args []string
		code int
		want []string // substrings of the output
		not  []string
	}{
		{
			name: "partitions", args: []string{"partitions", "--admin", admin},
			want: []string{"MIRROR", "SOURCE-OFFSET", "MIRRORING", "t", "c"},
		},
		{
			name: "partitions of a topic", args: []string{"partitions", "--admin", admin, "--topic", "c"},
			want: []string{"c"}, not: []string{"t      "},
		},
		{
			name: "mirrors", args: []string{"mirrors", "--admin", admin},
			want: []string{p.Src.ClusterID(), p.Src.Kafka()},
		},
		{
			name: "actors", args: []string{"actors", "--admin", admin},
			want: []string{"controller", "mirror/m", "fetcher/m/", "partition/"},
		},
		{
			name: "actors by name", args: []string{"actors", "--admin", admin, "--prefix", "mirror/"},
			want: []string{"mirror/m"}, not: []string{"controller", "fetcher"},
		},
		{
			name: "actors of a mirror", args: []string{"actors", "--admin", admin, "--mirror", "m"},
			want: []string{"mirror/m", "partition/", "point/m"}, not: []string{"controller"},
		},
		{
			name: "unknown mirror", args: []string{"partitions", "--admin", admin, "--mirror", "x"}, code: exitFailed,
			want: []string{"unknown cluster mirror: x"},
		},
		{
			name: "no such query", args: []string{"nothing", "--admin", admin}, code: exitFailed,
			want: []string{"unknown query"},
		},
		{
			name: "unreachable node", args: []string{"mirrors", "--admin", "127.0.0.1:1"}, code: exitFailed,
			want: []string{"is the node running"},
		},
		{name: "help", args: []string{"--help"}, want: []string{"Usage", "--admin"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			code, out, errs := runKagami(t, append([]string{"query"}, tc.args...)...)
			require.Equal(t, tc.code, code, errs)
			for _, w := range tc.want {
				require.Contains(t, out+errs, w)
			}
			for _, w := range tc.not {
				require.NotContains(t, out, w)
			}
		})
	}
	httpClient, err := newAdminClient(adminOptions{address: admin})
	require.NoError(t, err)
	body, err := httpClient.get(t.Context(), "/metrics")
	require.NoError(t, err)
	require.Contains(t, string(body), "kafka_server_mirror_metadata_manager_mirroring_partition_state 3\n")
	require.Contains(t, string(body),
		`kafka_server_fetcher_lag_metrics_consumer_lag{mirror="m",partition="0",topic="t"} 0`)
	code, out, _ := runKagami(t, "query", "partitions", "--admin", admin, "--json")
	require.Zero(t, code)
	var rows []map[string]any
	require.NoError(t, json.Unmarshal([]byte(out), &rows))
	require.Len(t, rows, 3)
}

func TestPasswordOfANodesEnvironmentGoesOnlyToItsOwnAddress(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		user, password, _ := r.BasicAuth()
		http.Error(w, "login="+user+":"+password+".", http.StatusTeapot)
	}))
	defer server.Close()
	t.Setenv("KAGAMI_ADMIN", server.URL)
	t.Setenv("KAGAMI_ADMIN_USER", "ops")
	t.Setenv("KAGAMI_ADMIN_PASSWORD", "right-4711")
	_, _, errs := runKagami(t, "query", "nodes")
	require.Contains(t, errs, "login=ops:right-4711.")
	_, _, errs = runKagami(t, "query", "nodes", "--admin", server.URL)
	require.Contains(t, errs, "login=:.")
}
