//go:build deploy

package deploy

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/test/nodetest"
	"kagami/test/testkit"
)

const generatedSecret = "Secret/dr-kagami-superuser"

type ingressRule struct {
	From  []map[string]any
	Ports []struct{ Port int }
}

func (r *release) asAdmin() kgo.Opt {
	return kgo.SASL(scram.Auth{User: "admin", Pass: r.objects[generatedSecret].Data["password"]}.AsSha512Mechanism())
}

// requireOnlyAdminHasAccess checks that neither an anonymous client nor a user without ACLs can
// create a topic.
func (r *release) requireOnlyAdminHasAccess(t *testing.T, address string, options []kgo.Opt) {
	t.Helper()
	connect := func(more ...kgo.Opt) *kadm.Client {
		return kadm.NewClient(testkit.Client(t, address, slices.Concat(options, more)...))
	}
	users, err := connect(r.asAdmin()).AlterUserSCRAMs(t.Context(), nil, []kadm.UpsertSCRAM{{User: "app", Mechanism: kadm.ScramSha512, Iterations: 4096, Password: "app"}})
	require.NoError(t, err)
	require.NoError(t, users.Error())
	app := connect(kgo.SASL(scram.Auth{User: "app", Pass: "app"}.AsSha512Mechanism()))
	testkit.Eventually(t, func() bool { _, err := app.ListBrokers(t.Context()); return err == nil })
	_, err = app.CreateTopic(t.Context(), 1, -1, nil, "denied")
	require.ErrorIs(t, err, kerr.TopicAuthorizationFailed)

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	_, err = connect().ListBrokers(ctx)
	require.Error(t, err)
}

func TestChartRestrictsTheNetworkUnlessDisabled(t *testing.T) {
	sources := func(values ...string) map[int]string {
		byPort := map[int]string{}
		for _, rule := range render(t, append(values, withTLS)...).objects["NetworkPolicy/dr-kagami"].Spec.Ingress {
			require.NotEmpty(t, rule.From, "the rule admits everyone")
			require.NotEmpty(t, rule.Ports, "the rule opens every port")
			for _, p := range rule.Ports {
				byPort[p.Port] += fmt.Sprint(rule.From)
			}
		}
		return byPort
	}
	const nodes, namespace = "[map[podSelector:map[matchLabels:map[app.kubernetes.io/instance:dr app.kubernetes.io/name:kagami]]]]", "[map[podSelector:map[]]]"
	require.Equal(t, map[int]string{7094: nodes, 7095: nodes, 9094: namespace, 9644: namespace}, sources())
	require.NotContains(t, sources("--set-json=networkPolicy.monitoring=[]"), 9644)

	open := render(t, withTLS, "--set=networkPolicy.enabled=false,auth.enabled=false")
	require.NotContains(t, open.objects, "NetworkPolicy/dr-kagami")
	require.NotContains(t, open.objects, generatedSecret)
	require.NotRegexp(t, "SASL|authorizer", open.objects["ConfigMap/dr-kagami"].Data["node.properties"])
}

func TestChartKeepsTheGeneratedPasswordOnUpgrade(t *testing.T) {
	password := func(values ...string) string {
		return render(t, append(values, withTLS)...).objects[generatedSecret].Data["password"]
	}
	require.Len(t, password(), 32)
	require.NotEqual(t, password(), password())
	require.Empty(t, password("--set=auth.secretName=mine"))

	// This is as much of an API server as Helm needs to look up the Secret of an installed release.
	responses := map[string]string{
		"/version": `{"major": "1", "minor": "34", "gitVersion": "v1.34.0"}`,
		"/api":     `{"kind": "APIVersions", "versions": ["v1"]}`,
		"/api/v1/namespaces/ns/secrets/dr-kagami-superuser": `{"apiVersion": "v1", "kind": "Secret", "data": {"password": "a2VwdA=="}}`,
	}
	var groups []string
	for group, kinds := range map[string]string{"": "Secret ConfigMap Service", "apps": "StatefulSet", "policy": "PodDisruptionBudget", "networking.k8s.io": "NetworkPolicy"} {
		at, version := "/api/v1", path.Join(group, "v1")
		if group != "" {
			at = "/apis/" + version
			groups = append(groups, fmt.Sprintf(`{"name": %q, "versions": [{"groupVersion": %q, "version": "v1"}]}`, group, version))
		}
		var resources []string
		for kind := range strings.FieldsSeq(kinds) {
			resources = append(resources, fmt.Sprintf(`{"name": "%ss", "kind": %q, "namespaced": true}`, strings.ToLower(kind), kind))
		}
		responses[at] = fmt.Sprintf(`{"kind": "APIResourceList", "groupVersion": %q, "resources": [%s]}`, version, strings.Join(resources, ","))
	}
	responses["/apis"] = `{"kind": "APIGroupList", "groups": [` + strings.Join(groups, ",") + `]}`
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, ok := responses[r.URL.Path]
		if !ok {
			http.NotFound(w, r)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = fmt.Fprint(w, body)
	}))
	defer api.Close()
	kubeconfig := nodetest.WriteFile(t, filepath.Join(t.TempDir(), "config"),
		fmt.Sprintf(`{"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}], "clusters": [{"name": "c", "cluster": {"server": %q}}]}`, api.URL))
	require.Equal(t, "kept", password("--is-upgrade", "--dry-run=server", "--disable-openapi-validation", "--kubeconfig="+kubeconfig))
}
