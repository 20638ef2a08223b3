//go:build integration

package e2e

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/kafka/pki"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// rotationFixture is a three-node cluster with two mirrors of a secured source. The
// credentials of mirror "live" keep changing, and mirror "calm" must be unaffected.
type rotationFixture struct {
	*fixture
	secured *securedKafka
	now     map[string]string // current configs of mirror "live"
}

const (
	liveTopic, calmTopic = "secured-live", "secured-calm"
	livePartitions       = 3
)

// replaceMirrorConfigs replaces all configs of mirror "live" in one request.
func (f *rotationFixture) replaceMirrorConfigs(configs map[string]string) {
	f.t.Helper()
	cl := testkit.Client(f.t, f.nodes.Bootstrap(), client.MaxVersions())
	defer cl.Close()
	res := kmsg.NewIncrementalAlterConfigsRequestResource()
	res.ResourceType = kmsg.ConfigResourceType(messages.ResourceClusterMirror)
	res.ResourceName = "live"
	for k, v := range configs {
		res.Configs = append(res.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: k, Value: &v})
	}
	for k := range f.now {
		if _, ok := configs[k]; !ok {
			res.Configs = append(res.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{
				Name: k, Op: kmsg.IncrementalAlterConfigOpDelete,
			})
		}
	}
	f.now = configs
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.Resources = append(req.Resources, res)
	require.NoError(f.t, testkit.Poll(f.ctx, func() error {
		resp, err := req.RequestWith(f.ctx, cl)
		if err == nil {
			err = kerr.ErrorForCode(resp.Resources[0].ErrorCode)
		}
		return err
	}))
}

// awaitProgress waits until all partitions of both mirrors receive new records.
func (f *rotationFixture) awaitProgress(what string) {
	f.t.Helper()
	began := time.Now()
	ids := f.nodes.Running()
	f.awaitFetchingOn("live", ids, liveTopic)
	f.awaitFetchingOn("calm", ids, calmTopic)
	f.t.Logf("%s: mirroring after %s", what, time.Since(began).Round(time.Millisecond))
}

// awaitAuthFailure waits until mirror "live" reports an error that contains want. It checks that
// mirror "live" copies nothing while mirror "calm" stays healthy.
func (f *rotationFixture) awaitAuthFailure(want string) {
	f.t.Helper()
	testkit.Await(f.t, "the authentication error", func() error {
		ps, err := Partitions(f.ctx, f.adm, "live")
		if err != nil {
			return err
		}
		reported := 0
		for _, p := range ps {
			if strings.Contains(strings.ToUpper(p.ErrorText), strings.ToUpper(want)) {
				reported++
			}
		}
		if reported != livePartitions {
			return fmt.Errorf("%d of %d partitions report %s: %+v", reported, livePartitions, want, ps)
		}
		return nil
	})
	testkit.Await(f.t, "the error in the mirror's status", func() error {
		rows, err := f.nodes.Node(f.nodes.Running()[0]).Query(f.ctx, "mirrors")
		if err != nil {
			return err
		}
		for _, row := range rows {
			if row["mirror"] == "live" && row["error"] != nil &&
				strings.Contains(strings.ToUpper(fmt.Sprint(row["error"])), strings.ToUpper(want)) {
				f.t.Logf("reported error: %v", row["error"])
				return nil
			}
		}
		return fmt.Errorf("query mirrors: %v", rows)
	})
	// Batches that were fetched before the error may still be appended, but then copying must stop.
	testkit.Await(f.t, "copying to stop", func() error {
		before := f.allEnds([]string{liveTopic})[liveTopic]
		f.awaitFetchingOn("calm", f.nodes.Running(), calmTopic)
		if after := f.allEnds([]string{liveTopic})[liveTopic]; !maps.Equal(before, after) {
			return fmt.Errorf("records are copied with wrong credentials: log ends moved from %v to %v", before, after)
		}
		return nil
	})
	testkit.Await(f.t, "mirror calm to be healthy", func() error {
		ps, err := Partitions(f.ctx, f.adm, "calm")
		for _, p := range ps {
			if p.State != "MIRRORING" || p.ErrorText != "" {
				return fmt.Errorf("partition %d is %s (%s)", p.Partition, p.State, p.ErrorText)
			}
		}
		return err
	})
	for _, args := range [][]string{
		{"--describe", "--mirror", "live"}, {"--describe", "--mirror", "live", "--failed"}, {"--describe", "--json"},
	} {
		f.requireNoSecret(f.runMirrorsTool(args...))
	}
}

func (f *rotationFixture) requireNoSecret(text string) {
	f.t.Helper()
	// The test's secrets end in these digits. Match the preceding character too, because a port or
	// a duration can contain the same digits.
	for _, secret := range []string{"-4711", ">4711", "-0815"} {
		require.NotContains(f.t, text, secret)
	}
}

// startFaultyTokenEndpoint starts a proxy for an OAuth token endpoint. It returns the proxy's URL
// and a value that selects the proxy's fault. To inject a fault, set that value to the error text
// that the mirror should report, such as "HTTP status 500".
func startFaultyTokenEndpoint(t *testing.T, target string) (string, *atomic.Value) {
	t.Helper()
	mode := new(atomic.Value)
	mode.Store("")
	ended := make(chan struct{})
	server := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		switch mode.Load() {
		case "HTTP status 500":
			rw.Header().Set("Content-Type", "text/html")
			rw.WriteHeader(http.StatusInternalServerError)
			fmt.Fprint(rw, "<html>4711</html>")
			return
		case "not a token":
			fmt.Fprint(rw, "<html>4711</html>")
			return
		case "HTTP status 307":
			http.Redirect(rw, r, target, http.StatusTemporaryRedirect)
			return
		case "no response within":
			select {
			case <-r.Context().Done():
			case <-ended:
			}
			return
		}
		out, err := http.NewRequestWithContext(r.Context(), r.Method, target, r.Body)
		if err != nil {
			t.Error(err)
			return
		}
		out.Header = r.Header.Clone()
		resp, err := http.DefaultClient.Do(out)
		if err != nil {
			return
		}
		defer func() { _ = resp.Body.Close() }()
		maps.Copy(rw.Header(), resp.Header)
		rw.WriteHeader(resp.StatusCode)
		_, _ = io.Copy(rw, resp.Body)
	}))
	t.Cleanup(server.Close)
	t.Cleanup(func() { close(ended) })
	return server.URL, mode
}

// rewriteFile atomically rewrites a file and returns a function that restores it.
func rewriteFile(t *testing.T, file string, change func(string) string) (undo func()) {
	t.Helper()
	was, err := os.ReadFile(file)
	require.NoError(t, err)
	pki.Put(t, file, []byte(change(string(was))))
	return func() { pki.Put(t, file, was) }
}

// A mirror under load switches between authentication mechanisms, gets wrong credentials, and loses
// its token endpoint, its KDC and its coordinator. It must report the cause of each failure and
// recover automatically without losing or duplicating records. KAGAMI_SECURITY_LIVE=all adds more
// faults.
func TestCredentialsRotateUnderLoad(t *testing.T) {
	t.Parallel()
	kafka.Require(t)
	kafka.RequireProgram(t, "keytool")
	source := startSecuredKafka(t)
	long := os.Getenv("KAGAMI_SECURITY_LIVE") != ""
	nodes := StartCluster(t, ClusterOptions{
		Properties: map[string]string{"authorizer.class.name": standardAuthorizer, "super.users": "User:ANONYMOUS"},
		Env:        func(string) []string { return []string{"KRB5_CONFIG=" + source.kdc.Config} },
	})
	w := &rotationFixture{fixture: newClusterFixtureFor(t, source.Cluster, nodes), secured: source}
	source.createMirrorUser(w.ctx, t)
	endpoint, mode := startFaultyTokenEndpoint(t, source.valid["OAUTH"]["sasl.oauthbearer.token.endpoint.url"])
	source.valid["OAUTH"]["sasl.oauthbearer.token.endpoint.url"] = endpoint
	right := func(name string) map[string]string { return source.valid[name] }
	wrong := func(name string) map[string]string {
		out := maps.Clone(source.valid[name])
		maps.Copy(out, source.wrong[name])
		return out
	}
	for _, topic := range []string{liveTopic, calmTopic} {
		w.createTopic(topic, livePartitions, 1)
	}
	for mirror, row := range map[string]struct{ login, topic string }{
		"live": {"PLAIN", liveTopic}, "calm": {"SCRAM", calmTopic},
	} {
		configs := map[string]*string{}
		for k, v := range right(row.login) {
			configs[k] = &v
		}
		require.NoError(t, w.adm.CreateClusterMirror(w.ctx, mirror, configs))
		startByAPI(w.fixture, mirror, row.topic)
	}
	w.now = right("PLAIN")
	load, err := StartLoad(source.Bootstrap(), LoadOptions{
		Topics: []string{liveTopic, calmTopic}, Pause: 20 * time.Millisecond,
	})
	require.NoError(t, err)
	w.awaitProgress("PLAIN")

	w.replaceMirrorConfigs(right("SCRAM"))
	w.awaitProgress("SCRAM")
	w.replaceMirrorConfigs(wrong("SCRAM"))
	w.awaitAuthFailure("SASL_AUTHENTICATION_FAILED")
	w.replaceMirrorConfigs(right("MTLS"))
	w.awaitProgress("mTLS")
	if long {
		w.replaceMirrorConfigs(wrong("MTLS"))
		w.awaitAuthFailure("certificate")
	}
	w.replaceMirrorConfigs(right("OAUTH"))
	w.awaitProgress("OAUTHBEARER")
	faults := []string{"HTTP status 500"}
	if long {
		faults = append(faults, "not a token", "HTTP status 307", "no response within")
	}
	for _, fault := range faults {
		mode.Store(fault)
		w.awaitAuthFailure(fault)
		mode.Store("")
		w.awaitProgress("OAUTHBEARER after " + fault)
	}
	if long {
		w.replaceMirrorConfigs(wrong("OAUTH"))
		w.awaitAuthFailure("HTTP status 401")
	}

	w.replaceMirrorConfigs(right("GSSAPI"))
	w.awaitProgress("GSSAPI")
	ports, err := proc.Ports(1)
	require.NoError(t, err)
	undo := rewriteFile(t, source.kdc.Config, func(text string) string {
		before, after, _ := strings.Cut(text, "  kdc = ")
		_, after, _ = strings.Cut(after, "\n")
		return before + "  kdc = " + proc.Addr(ports[0]) + "\n" + after
	})
	w.awaitAuthFailure("KDC")
	undo()
	w.awaitProgress("GSSAPI after the KDC outage")
	if long {
		other, err := os.ReadFile(source.kdc.Keytabs["other"])
		require.NoError(t, err)
		undo = rewriteFile(t, source.kdc.Keytabs["mirror"], func(string) string { return string(other) })
		w.awaitAuthFailure("keytab")
		undo()
		w.awaitProgress("GSSAPI after another keytab")
	}

	// Change credentials while the coordinator or the controller fails over.
	deaths := []struct{ role, login string }{{"coordinator", "SCRAM"}, {"controller", "PLAIN"}}
	if !long {
		deaths = deaths[:1]
	}
	for _, row := range deaths {
		id := w.nodeWithRole(row.role, "live", liveTopic)
		require.NoError(t, nodes.Node(id).Kill9())
		w.replaceMirrorConfigs(right(row.login))
		w.awaitLeadersAmong(nodes.Others(id), liveTopic, calmTopic)
		w.awaitProgress(row.login + " while the " + row.role + "'s node died")
		require.NoError(t, nodes.Start(w.ctx, id))
		w.awaitISR([]string{liveTopic, calmTopic, messages.MirrorStateTopic}, nodes.IDs()...)
	}
	w.awaitProgress("in the end")
	require.NoError(t, load.Stop())
	w.awaitEqual(liveTopic, calmTopic)
	w.awaitStateAndLag("live", "MIRRORING", 0, liveTopic)
	w.awaitStateAndLag("calm", "MIRRORING", 0, calmTopic)
	require.NoError(t, testkit.Poll(w.ctx, func() error { return compareACLs(w.ctx, w.a, w.b) }))
	for _, id := range nodes.IDs() {
		w.requireNoSecret(nodes.Node(id).Process().Log())
		for _, path := range []string{
			"/metrics", "/api/mirrors", "/api/partitions?" + url.Values{"mirror": {"live"}}.Encode(), "/api/actors",
		} {
			body, err := nodes.Node(id).Get(w.ctx, path)
			require.NoError(t, err)
			w.requireNoSecret(string(body))
		}
	}
}
