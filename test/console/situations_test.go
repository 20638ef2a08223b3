//go:build integration

package console

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/fsm/protection"
	"kagami/test/nodetest"
)

// awaitSituation waits for a situation, and requires that a laptop's screen shows its sentence and its command, if
// there is one, without scrolling.
func (b *browser) awaitSituation(name, command string) {
	b.t.Helper()
	const width, height, browserBars = 1366, 768, 140
	b.do(chromedp.EmulateViewport(width, height))
	b.awaitText(".verdict .badge", name)
	last := ".verdict p"
	if command != "" {
		last = ".next code"
		b.awaitText(last, command)
	}
	require.Less(b.t, evaluate[float64](b, `document.querySelector(%q).getBoundingClientRect().bottom + scrollY`, last),
		float64(height-browserBars), name)
	require.Equal(b.t, strings.Count(command, "--latest"), strings.Count(b.text("#view"), "--latest"), name)
	if dir := os.Getenv("KAGAMI_SCREENSHOTS"); dir != "" {
		png, err := chromedp.Run(b.ctx, chromedp.CaptureScreenshot())
		require.NoError(b.t, err)
		require.NoError(b.t, os.WriteFile(filepath.Join(dir,
			"situation-"+strings.ReplaceAll(strings.ToLower(name), " ", "-")+".png"), png, 0o644))
	}
}

func TestConsoleShowsTheNextStepOfEachSituation(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	address := nodetest.FreeAddr(t)
	startSource := func(dir string) *nodetest.Node { return nodetest.Start(t, dir, "listeners=PLAINTEXT://"+address) }
	src := startSource(dir)
	dst := nodetest.Start(t, t.TempDir())
	back, producer, _ := nodetest.Connect(t, address)
	mirrors, cl, _ := nodetest.Connect(t, dst.Kafka())
	nodetest.CreateTopic(t, producer, "orders", 3, 30, nil)
	nodetest.CreateTopic(t, producer, "payments", 1, 12, nil)
	nodetest.CreateTopic(t, producer, "refunds", 1, 0, nil)
	commitOffset(t, producer, "billing", "orders")
	require.NoError(t, mirrors.CreateClusterMirror(t.Context(), "m", map[string]*string{
		"bootstrap.servers": &address, "mirror.topics.include": new("orders,payments"),
	}))
	b := openBrowser(t, dst.AdminURL())
	here := " -b " + dst.Kafka() + " --mirror m"
	b.awaitSituation("Protected", "")

	alter := func(configs map[string]*string) {
		require.Zero(t, nodetest.AlterMirror(t, cl, "m", configs).ErrorCode)
	}
	alter(map[string]*string{"mirror.topics.include": new("orders,payments,refnuds")})
	b.awaitSituation("At risk", "kagami check"+here)
	alter(map[string]*string{
		"mirror.topics.include": new("orders,payments"), "security.protocol": new("SSL"),
		"ssl.truststore.location": new("/missing"),
	})
	b.awaitSituation("Source refuses us", "kagami check"+here)
	alter(map[string]*string{"security.protocol": nil, "ssl.truststore.location": nil})
	b.awaitSituation("Protected", "")

	_, err := kadm.NewClient(producer).DeleteTopic(t.Context(), "payments")
	require.NoError(t, err)
	b.awaitSituation("Protected", "kagami failover"+here+" --topics payments --latest")
	b.awaitText("#view", "Details (1 note)")
	_, err = mirrors.RetireMirrorTopics(t.Context(), "m", []string{"payments"})
	require.NoError(t, err)

	nodetest.Stop(t, src)
	b.awaitSituation("Source down", "kagami failover"+here)
	rebuilt := startSource(t.TempDir())
	b.awaitSituation("Source replaced", "kagami check"+here)
	nodetest.Stop(t, rebuilt)
	b.awaitSituation("Source down", "kagami failover"+here)
	nodetest.StopTopics(t, mirrors, "orders")
	b.awaitSituation("Failed over", "")

	startSource(dir)
	b.awaitSituation("Source is back", "kagami mirror create -b "+address)
	b.awaitText(".mirror.warn", "keep clients away")
	require.NotContains(t, b.text("#view"), "retire")
	nodetest.CreateMirror(t, back, "back", map[string]*string{"bootstrap.servers": new(dst.Kafka())})
	nodetest.StartTopics(t, back, dst, "back", "orders")
	b.awaitSituation("Failing back", "kagami switchover -b "+address)
	b.awaitText(".inbound .backward", "Failing back")
}

// These situations last only for moments, so the test puts them into the node's response.
func TestConsoleShowsBriefSituations(t *testing.T) {
	t.Parallel()
	p := nodetest.StartPair(t)
	target, err := url.Parse(p.Dst.AdminURL())
	require.NoError(t, err)
	var view atomic.Pointer[protection.View]
	view.Store(&protection.View{Mirror: "m", Summary: protection.Summary{Risk: "no coordinator"}})
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ModifyResponse = func(resp *http.Response) error {
		if resp.Request.URL.Path != "/api/console/overview" {
			return nil
		}
		defer resp.Body.Close()
		var overview map[string]any
		if err := json.NewDecoder(resp.Body).Decode(&overview); err != nil {
			return err
		}
		m := overview["mirrors"].([]any)[0].(map[string]any)
		v := view.Load()
		m["level"], _ = v.Summary.Level()
		m["situation"] = v.Situation(protection.Connection{Bootstrap: p.Dst.Kafka()})
		body, err := json.Marshal(overview)
		resp.Body = io.NopCloser(bytes.NewReader(body))
		resp.Header.Del("Content-Length")
		return err
	}
	server := httptest.NewServer(proxy)
	t.Cleanup(server.Close)
	b := openBrowser(t, server.URL)
	b.awaitSituation("Status unknown", "--watch")
	view.Store(&protection.View{
		Mirror: "m", Summary: protection.Summary{Partitions: 2, FailedOver: 2}, Report: &protection.Report{},
	})
	b.awaitSituation("Failing over", "kagami mirror describe")
}
