//go:build deploy

package deploy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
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
	users, err := connect(r.asAdmin()).AlterUserSCRAMs(t.Context(), nil,
		[]kadm.UpsertSCRAM{{User: "app", Mechanism: kadm.ScramSha512, Iterations: 4096, Password: "app"}})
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

// requireCertificateForOperators checks that the listener without passwords admits neither an anonymous client nor one
// with the certificate of the other listeners.
func (r *release) requireCertificateForOperators(t *testing.T, p *pod) {
	t.Helper()
	serverPEM := []byte(r.objects["Secret/server"].Data["tls-combined.pem"])
	other, err := tls.X509KeyPair(serverPEM, serverPEM)
	require.NoError(t, err)
	for _, certificate := range []*tls.Certificate{{}, &other} {
		config := &tls.Config{
			RootCAs: x509.NewCertPool(),
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				return certificate, nil
			},
		}
		config.RootCAs.AppendCertsFromPEM([]byte(r.objects["Secret/cluster"].Data["ca.crt"]))
		conn, err := tls.Dial("tcp", r.addresses[p.host+":9093"], config)
		require.NoError(t, err) // with TLS 1.3, the server's verdict arrives later
		require.NoError(t, conn.SetDeadline(time.Now().Add(testkit.Timeout)))
		_, err = conn.Read([]byte{0})
		require.ErrorContains(t, err, "remote error: tls:")
		_ = conn.Close()
	}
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
	const nodes, namespace = "[map[podSelector:map[matchLabels:map[app.kubernetes.io/instance:dr " +
		"app.kubernetes.io/name:kagami]]]]", "[map[podSelector:map[]]]"
	release := nodes + strings.Replace(nodes, "name:kagami", "name:kagami-job", 1)
	require.Equal(t, map[int]string{
		7094: nodes, 7095: nodes, 9093: release, 9094: namespace, 9095: namespace, 9644: release + namespace,
	}, sources("--set=guestPorts={9095}"))
	require.Equal(t, release, sources("--set-json=networkPolicy.monitoring=[]")[9644])
	require.NotContains(t, sources("--set-json=networkPolicy.guest=[]"), 9095)

	open := render(t, withTLS, "--set=networkPolicy.enabled=false,auth.enabled=false")
	require.NotContains(t, open.objects, "NetworkPolicy/dr-kagami")
	require.NotContains(t, open.objects, generatedSecret)
	require.NotRegexp(t, "SASL|authorizer", open.objects["ConfigMap/dr-kagami"].Data["node.properties"])
}

func TestChartKeepsItsSuperUsers(t *testing.T) {
	settings := render(t, withTLS,
		`--set-json=config={"super.users": "User:boss"}`).objects["ConfigMap/dr-kagami"].Data["node.properties"]
	require.Contains(t, settings, "super.users=User:boss;User:admin;User:kagami-pod")
}

func TestChartKeepsGeneratedSecretsOnUpgrade(t *testing.T) {
	password := func(values ...string) string {
		return render(t, append(values, withTLS)...).objects[generatedSecret].Data["password"]
	}
	require.Len(t, password(), 32)
	require.NotEqual(t, password(), password())
	require.Empty(t, password("--set=auth.secretName=mine"))

	const kept = `{"apiVersion": "v1", "kind": "Secret", "data": {"password": "a2VwdA=="}}`
	installed := upgradeOf(t, map[string]string{
		"/api/v1/namespaces/ns/secrets/dr-kagami-superuser":   kept,
		"/api/v1/namespaces/ns/secrets/dr-kagami-cluster-tls": kept,
	})
	require.Equal(t, "kept", password(installed...))
	require.Equal(t, "kept",
		render(t, append(installed, withTLS,
			"--set=tls.clusterSecretName=")...).objects["Secret/dr-kagami-cluster-tls"].Data["password"])
}

func TestChartNeverStopsTwoPodsWhenItScales(t *testing.T) {
	checksum := func(replicas string) string {
		return render(t, withTLS,
			"--set=external.enabled=true,replicas="+replicas).set.Metadata.Annotations["checksum/pod"]
	}
	require.Equal(t, checksum("3"), checksum("5"), "scaling must not restart the pods")
	for name, tc := range map[string]struct{ values, replace, with, refusal string }{
		"one less":                 {values: "replicas=4"},
		"more, with an update":     {values: "replicas=7,image=other"},
		"two less":                 {values: "replicas=3", refusal: "one at a time"},
		"one less, with an update": {values: "replicas=4,image=other", refusal: "an upgrade of its own"},
		"another is still stopping": {
			values: "replicas=4", replace: `"status": {"replicas": 5`, with: `"status": {"replicas": 6`,
			refusal: "one at a time",
		},
		"during an update": {
			values: "replicas=4", replace: `"updateRevision": "1"`, with: `"updateRevision": "2"`,
			refusal: "in progress",
		},
		"a pod that stays is unready": {
			values: "replicas=4", replace: `"True"`, with: `"False"`, refusal: "is not ready",
		},
		"a larger volume": {values: "replicas=5,storage.size=1Ti", refusal: "Grow the volumes"},
	} {
		change := func(text string) string { return strings.Replace(text, tc.replace, tc.with, 1) }
		objects := map[string]string{"/apis/apps/v1/namespaces/ns/statefulsets/dr-kagami": change(
			fmt.Sprintf(`{"apiVersion": "apps/v1", "kind": "StatefulSet",
			"metadata": {"annotations": {"checksum/pod": %q}}, "status": {"replicas": 5, "currentRevision": "1", "updateRevision": "1"},
			"spec": {"replicas": 5, "volumeClaimTemplates": [{"spec": {"resources": {"requests": {"storage": "100Gi"}}}}]}}`, checksum("5")))}
		for id := range 4 {
			objects[fmt.Sprint("/api/v1/namespaces/ns/pods/dr-kagami-", id)] = change(
				`{"apiVersion": "v1", "kind": "Pod", "status": {"conditions": [{"type": "Ready", "status": "True"}]}}`)
		}
		rendered, err := helm(t, append([]string{
			"template", "dr", chart, "--namespace=ns", withTLS, "--set=external.enabled=true," + tc.values,
		}, upgradeOf(t, objects)...)...)
		if tc.refusal == "" {
			require.NoError(t, err, name)
			require.Equal(t, name == "one less", strings.Contains(rendered, `[cluster, drain, "4"`), name)
		} else {
			require.ErrorContains(t, err, tc.refusal, name)
		}
	}
}

// upgradeOf starts as much of an API server as Helm needs to look up the objects of an installed release, which are
// given as JSON by path. It returns the options with which "helm template" uses it.
func upgradeOf(t *testing.T, responses map[string]string) []string {
	t.Helper()
	responses["/version"] = `{"major": "1", "minor": "34", "gitVersion": "v1.34.0"}`
	responses["/api"] = `{"kind": "APIVersions", "versions": ["v1"]}`
	var groups []string
	for group, kinds := range map[string]string{
		"": "Secret ConfigMap Service Pod", "apps": "StatefulSet", "batch": "Job", "policy": "PodDisruptionBudget",
		"networking.k8s.io": "NetworkPolicy",
	} {
		at := "/api/v1"
		version := path.Join(group, "v1")
		if group != "" {
			at = "/apis/" + version
			groups = append(groups,
				fmt.Sprintf(`{"name": %q, "versions": [{"groupVersion": %q, "version": "v1"}]}`, group, version))
		}
		var resources []string
		for kind := range strings.FieldsSeq(kinds) {
			resources = append(resources,
				fmt.Sprintf(`{"name": "%ss", "kind": %q, "namespaced": true}`, strings.ToLower(kind), kind))
		}
		responses[at] = fmt.Sprintf(`{"kind": "APIResourceList", "groupVersion": %q, "resources": [%s]}`, version,
			strings.Join(resources, ","))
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
	t.Cleanup(api.Close)
	kubeconfig := nodetest.WriteFile(t, filepath.Join(t.TempDir(), "config"),
		fmt.Sprintf(
			`{"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}], "clusters": [{"name": "c", "cluster": {"server": %q}}]}`,
			api.URL,
		))
	return []string{"--is-upgrade", "--dry-run=server", "--disable-openapi-validation", "--kubeconfig=" + kubeconfig}
}
