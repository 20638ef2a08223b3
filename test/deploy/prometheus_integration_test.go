//go:build integration

package deploy

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func TestAlertRulesPassTheirUnitTests(t *testing.T) {
	t.Parallel()
	kafka.RequireProgram(t, "promtool")
	out, err := exec.CommandContext(t.Context(), "promtool", "test", "rules",
		"../../deploy/prometheus/alerts_test.yml").CombinedOutput()
	require.NoError(t, err, "%s", out)
}

func TestDashboardAndAlertsWorkWithRealPrometheus(t *testing.T) {
	t.Parallel()
	kafka.RequireProgram(t, "prometheus")
	pair := nodetest.StartPair(t)
	address := startPrometheus(t, strings.TrimPrefix(pair.Dst.AdminURL(), "http://"))
	awaitData := func(query string) {
		t.Helper()
		testkit.Await(t, query, func() error { return queryHasData(address, query) })
	}
	variables := strings.NewReplacer("$job", "kagami", "$mirror", "m", "$__rate_interval", "1m")
	for _, query := range dashboardQueries(t) {
		awaitData(variables.Replace(query))
	}
	awaitData("absent(ALERTS{severity='critical'})")

	nodetest.Stop(t, pair.Src)
	awaitData("ALERTS{alertname='KagamiSourceDown', mirror='m'}")
}

// dashboardQueries returns the PromQL of the dashboard's panels and variables.
func dashboardQueries(t *testing.T) (queries []string) {
	t.Helper()
	text, err := os.ReadFile("../../deploy/grafana/kagami.json")
	require.NoError(t, err)
	var dashboard struct {
		Templating struct {
			List []struct{ Type, Query string }
		}
		Panels []struct{ Targets []struct{ Expr string } }
	}
	require.NoError(t, json.Unmarshal(text, &dashboard))
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			queries = append(queries, target.Expr)
		}
	}
	require.Len(t, queries, strings.Count(string(text), `"expr"`), "a collapsed row hides its panels from this test")
	labelValues := regexp.MustCompile(`^label_values\((.+), (\w+)\)$`)
	for _, v := range dashboard.Templating.List {
		if v.Type == "query" {
			m := labelValues.FindStringSubmatch(v.Query)
			require.NotNil(t, m, v.Query)
			// label_values is a Grafana function, so translate it to PromQL. "unless vector(1)"
			// drops the group of series that lack the label, so the query returns data only if some
			// series has the label.
			queries = append(queries, fmt.Sprintf("count by (%s) (%s) unless vector(1)", m[2], m[1]))
		}
	}
	return queries
}

// startPrometheus runs Prometheus with the alert rules and one target, and returns its address.
func startPrometheus(t *testing.T, target string) string {
	t.Helper()
	dir := t.TempDir()
	address := nodetest.FreeAddr(t)
	rules, err := filepath.Abs("../../deploy/prometheus/alerts.yml")
	require.NoError(t, err)
	file := nodetest.WriteFile(t, filepath.Join(dir, "prometheus.yml"), fmt.Sprintf(`
global: {scrape_interval: 2s, evaluation_interval: 1s}
rule_files: [%q]
scrape_configs: [{job_name: kagami, static_configs: [{targets: [%q]}]}]
`, rules, target))
	p, err := proc.Start(proc.Spec{
		Name: "prometheus", Path: "prometheus", Log: filepath.Join(dir, "log"),
		Args: []string{
			"--config.file", file, "--storage.tsdb.path", filepath.Join(dir, "data"), "--web.listen-address", address,
		},
	})
	require.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(p.Tail(20))
		}
		require.NoError(t, p.Kill())
	})
	return address
}

// queryHasData returns an error unless an instant query returns a number.
func queryHasData(address, query string) error {
	resp, err := http.PostForm("http://"+address+"/api/v1/query", url.Values{"query": {query}})
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	var body struct {
		Error string
		Data  struct{ Result []struct{ Value [2]any } }
	}
	if err := json.NewDecoder(resp.Body).Decode(&body); err != nil {
		return err
	}
	if r := body.Data.Result; len(r) == 0 || r[0].Value[1] == "NaN" {
		return fmt.Errorf("no data: %+v", body)
	}
	return nil
}
