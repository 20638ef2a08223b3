//go:build integration

package console

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os/exec"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func commitOffset(t *testing.T, cl *kgo.Client, group, topic string) {
	t.Helper()
	var offsets kadm.Offsets
	offsets.AddOffset(topic, 0, 7, -1)
	testkit.Await(t, "an offset commit", func() error {
		return kadm.NewClient(cl).CommitAllOffsets(t.Context(), group, offsets)
	})
}

func TestConsoleFollowsMirrorFromCreationToFailover(t *testing.T) {
	t.Parallel()
	src := nodetest.Start(t, t.TempDir())
	dst := nodetest.Start(t, t.TempDir(), "kagami.admin.user=ops", "kagami.admin.password=secret-4711")
	b := openBrowser(t, strings.Replace(dst.AdminURL(), "//", "//ops:secret-4711@", 1))
	b.awaitText("#view", "No mirrors yet")
	b.awaitText("#view", "kagami server --mirror-from HOST:9092")
	b.checkLayouts("no-mirrors")

	_, producer, _ := nodetest.Connect(t, src.Kafka())
	mirrors, application, _ := nodetest.Connect(t, dst.Kafka())
	nodetest.CreateTopic(t, producer, "orders", 60, 30, nil)
	nodetest.CreateTopic(t, producer, "payments.eu", 1, 12, nil)
	commitOffset(t, producer, "billing", "orders")
	commitOffset(t, producer, "fraud", "payments.eu")
	require.NoError(t,
		mirrors.CreateClusterMirror(t.Context(), "m", map[string]*string{"bootstrap.servers": new(src.Kafka())}))
	b.awaitText(".mirror.bad", "No topic is mirrored")
	nodetest.StartTopics(t, mirrors, src, "m", "orders", "payments.eu")
	b.awaitText(".mirror.good", "61 protected")
	b.awaitText(".source .writers", "Writes")
	b.await(".throughput strong", "a throughput above 0", func(text string) bool {
		nodetest.Produce(t, producer, "orders", 1)
		return regexp.MustCompile(`^[1-9].*B/s$`).MatchString(text)
	})
	b.click("button", "Commands")
	b.awaitText(".commands", "kagami failover -b "+dst.Kafka()+" --mirror m")
	b.checkLayouts("healthy")

	b.open("Topics")
	b.await("tbody tr", "the age of group offsets",
		regexp.MustCompile(`(?s)^\s*orders\s+Protected\s+m\s+60\s.* ago.*payments`).MatchString)
	b.click("th button", "Partitions")
	b.awaitText("th[aria-sort=descending]", "Partitions")
	b.click("th button", "Partitions")
	b.awaitText("tbody tr:first-child", "payments.eu")
	b.checkLayouts("topics")
	b.open("Partitions")
	b.awaitText(".pager", "1–50 of 61")
	b.click("button", "Next")
	b.awaitText(".pager", "51–61 of 61")
	b.awaitText("tbody tr:first-child", "orders-50")
	b.click("button", "Previous")
	b.awaitText(".pager", "1–50 of 61")
	b.click("th button", "Size")
	b.awaitText("tbody tr:nth-child(-n+2)", "payments.eu-0")
	b.search("PAY")
	b.awaitText(".pager", "1–1 of 1")
	b.click("td .disclosure", "")
	b.awaitText(".details", "kagami mirror pause")
	b.awaitText(".details", `--topics 'payments\.eu'`)
	b.checkLayouts("partitions")
	b.open("Groups")
	b.await("tbody", "the lags", regexp.MustCompile(`(?s)billing.*fraud\s+Empty\s+classic\s+0\s+5\s`).MatchString)
	b.open("Nodes")
	b.awaitText("tbody", "PLAINTEXT://"+dst.Kafka())
	b.awaitText(".disk", "B free")
	b.checkLayouts("nodes")

	b.open("Overview")
	nodetest.Stop(t, src)
	b.awaitText(".mirror.bad", "61 at risk")
	b.awaitText(".inbound .halted", "Interrupted")
	b.awaitText(".lag strong", "–")
	require.NotContains(t, strings.ToLower(b.text("body")), "protected")
	b.awaitText(".mirror.bad", "The source has not responded since")
	b.checkLayouts("source-lost")
	b.open("Audit")
	b.await(".events", "the outage", func(text string) bool {
		b.click(".toolbar button", "Now")
		b.awaitText(".events", "mirror create by")
		return strings.Contains(text, "source lost")
	})
	b.open("Overview")

	nodetest.StopTopics(t, mirrors, "orders", "payments.eu")
	b.awaitText(".mirror.info", "accept writes")
	b.awaitText(".kagami .writers", "Writes")
	require.Empty(t, b.text(".source .writers"))
	b.awaitText(".failover", "User:ANONYMOUS from 127.0.0.1")
	b.awaitText(".lost", "0 records known to be missing, and any that the source accepted after 20")
	b.awaitText(".resumed strong", "0 of 2")
	commitOffset(t, application, "billing", "orders")
	// The lag of 6 includes the control record that the stop has appended.
	b.await(".resumed", "a group that has resumed",
		regexp.MustCompile(`(?s)1 of 2.*fraud\s+Not resumed\s+0\s+6\s+billing\s+Resumed`).MatchString)
	b.await(".writes strong", "writes on this cluster", func(text string) bool {
		nodetest.Produce(t, application, "orders", 5)
		return regexp.MustCompile(`^[1-9].*/s$`).MatchString(text)
	})
	b.click("footer button", "Commands")
	b.checkLayouts("failed-over")
	require.NotContains(t, b.text(".back"), "Apache Kafka", "the source is known to be Kagami")
	b.click(".back button", "fail back")
	b.awaitText(".back", `--mirror back --wait --topics 'orders,payments\.eu'`)
	b.checkLayouts("way-back")

	b.open("Audit")
	b.awaitText(".replay .legend", "61 STOPPED")
	b.awaitText(".incident.info", "orders-[0-59], payments.eu-0: STOPPED")
	require.Contains(t, evaluate[string](b, `document.querySelector('.labels').textContent`), "stop by User:ANONYMOUS")
	b.click(".incident.info a", "events")
	b.awaitText(".events", "STOPPING → STOPPED")
	require.NotContains(t, b.text(".events"), "start requested")
	b.click(".tabs button", "Incidents")
	b.awaitText(".incident", "start by User:ANONYMOUS")
	b.search("MIRRORING -> STOPPING")
	b.awaitText(".events .pager", "1–50 of 61")
	b.click(".events button", "Next")
	b.awaitText(".events .pager", "51–61 of 61")
	evaluate[bool](b, `(location.hash = '#/audit?search=start+requested', true)`)
	b.click(".events li button", "start requested")
	b.await(".replay .legend", "states before the stop", func(text string) bool {
		return strings.Contains(text, "UNKNOWN") && !strings.Contains(text, "STOP")
	})
	b.click("button", "Now")
	b.awaitText(".replay .legend", "61 STOPPED")
	b.do(chromedp.Click(".timeline input"))
	b.await(".replay code", "the moment that was clicked", func(text string) bool {
		at := evaluate[string](b, `new URLSearchParams(location.hash).get('at') ?? 'none'`)
		return strings.HasSuffix(text, "--mirror m --at "+at)
	})
	b.open("Overview")
	b.open("Audit")
	b.awaitText(".replay .legend", "61 STOPPED")
	b.checkLayouts("audit")
}

func TestConsoleStaysShortWithAThousandTopics(t *testing.T) {
	src := nodetest.Start(t, t.TempDir())
	dst := nodetest.Start(t, t.TempDir())
	mirrors, _, _ := nodetest.Connect(t, dst.Kafka())
	var names []string
	for i := range 1000 {
		names = append(names, fmt.Sprintf("topic-%03d", i))
	}
	creator := kadm.NewClient(nodetest.Dial(t, src.Kafka()))
	creator.SetTimeoutMillis(int32(testkit.Timeout.Milliseconds()))
	created, err := creator.CreateTopics(t.Context(), 1, 1, nil, names...)
	require.NoError(t, err)
	require.NoError(t, created.Error())
	nodetest.CreateMirror(t, mirrors, "m", map[string]*string{
		"bootstrap.servers": new(src.Kafka()), "mirror.topics.include": new(".*"),
	})
	b := openBrowser(t, dst.AdminURL())
	requireShort := func(scene string) {
		t.Helper()
		b.checkLayouts(scene)
		require.Less(t, strings.Count(b.text("main"), "topic-"), 100, scene)
	}
	b.awaitText(".mirror.good", "1,000 protected")
	nodetest.StopTopics(t, mirrors, names[1:]...)
	b.awaitText(".kagami .writers", "Writes to 999 topics")
	require.Equal(t, "Writes to 1 topic", strings.TrimSpace(b.text(".source .writers")))
	b.awaitText(".next code", "--undo")
	requireShort("many-topics-overview")
	b.click(".next button", "Show all")
	b.awaitText(".next code", "topic-998,topic-999'")
	b.open("Topics")
	b.awaitText(".pager", "1–50 of 1,000")
	requireShort("many-topics")
	b.open("Audit")
	b.awaitText(".replay .legend", "999 STOPPED")
	requireShort("many-topics-audit")
}

func TestConsoleShowsProgressOfThrottledCopy(t *testing.T) {
	t.Parallel()
	src := nodetest.Start(t, t.TempDir())
	dst := nodetest.Start(t, t.TempDir(), "replica.fetch.max.bytes=1000", "kagami.fetch.window.max.bytes=0")
	_, producer, _ := nodetest.Connect(t, src.Kafka())
	mirrors, _, _ := nodetest.Connect(t, dst.Kafka())
	nodetest.CreateTopic(t, producer, "t", 1, 1000, nil)
	// Limit fetches from the source to 500 bytes per second, so that the copy is still in progress
	// when the test looks at the page.
	quotas, err := kadm.NewClient(producer).AlterClientQuotas(t.Context(), []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "client-id"}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "consumer_byte_rate", Value: 500}},
	}})
	require.NoError(t, err)
	require.NoError(t, quotas[0].Err)
	require.NoError(t,
		mirrors.CreateClusterMirror(t.Context(), "m", map[string]*string{"bootstrap.servers": new(src.Kafka())}))
	nodetest.StartTopics(t, mirrors, src, "m", "t")
	b := openBrowser(t, dst.AdminURL())
	b.awaitText(".mirror.warn .progress", "of 1,000 offsets")
	b.awaitSituation("Catching up", "")
	b.checkLayouts("catching-up")
}

func TestConsoleKeepsChartsAcrossARestartAndShowsTheConsistentPoint(t *testing.T) {
	t.Parallel()
	p := nodetest.StartPair(t)
	cl := nodetest.Dial(t, p.Src.Kafka(), kgo.TransactionalID("app"))
	require.NoError(t, cl.BeginTransaction())
	require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Value: []byte("x")}).FirstErr())
	require.NoError(t, cl.EndTransaction(t.Context(), kgo.TryCommit))
	b := openBrowser(t, p.Dst.AdminURL())
	b.await(".notice.note", "the point",
		regexp.MustCompile(`topic t: a failover rolls back to the consistent point, which undoes`).MatchString)
	b.awaitText(".ranges", "This range has no data before")
	begin := b.text(".ranges span")
	require.NotContains(t, begin, "Shaded")

	b.do(chromedp.Navigate("about:blank"))
	p.RestartDestination()
	b.do(chromedp.Navigate(p.Dst.AdminURL() + "/#/overview?range=24h"))
	b.awaitText(".ranges [aria-pressed=true]", "24 h")
	b.awaitText(".ranges", begin+" Shaded: no data")
	b.awaitText(".mirror.good .notice.note", "a failover rolls back to the consistent point")
	b.checkLayouts("restarted")
}

func TestConsoleShowsStuckReturn(t *testing.T) {
	t.Parallel()
	p := nodetest.StartPair(t)
	p.StoreStuckReturn("secret")
	b := openBrowser(t, p.Dst.AdminURL())
	b.awaitText(".diagram", "Interrupted")
	b.awaitSituation("Returning", "kagami ")
	b.click("footer button", "Commands")
	b.awaitText(".mirror", "kagami target status")
	b.checkLayouts("return")
	b.open("Audit")
	b.awaitText(".events", "return COPYING")
}

func TestConsoleShowsUnreachableTarget(t *testing.T) {
	t.Parallel()
	const target = "127.0.0.1:1"
	p := nodetest.StartPair(t)
	out := p.Dst.Controller.Submit(t.Context(), messages.Requester{}, messages.StartTarget{
		Target: messages.Target{
			Mirror: "m", ID: "1", Address: target, ClusterID: "target", Controllers: []string{target},
		},
		Settings: map[string]string{"bootstrap.servers": target},
	})
	require.NoError(t, out.Err)
	b := openBrowser(t, p.Dst.AdminURL())
	b.awaitText(".target code", target)
	b.awaitText(".target .bad", "Not ready")
	b.awaitText(".outbound .halted", "Interrupted")
	b.awaitText(".inbound .good", "Mirroring")
	b.checkLayouts("target")
	nodetest.StopTopics(t, p.Mirrors, "t")
	b.awaitText(".target .writers", "Writes wait")
	b.awaitSituation("Failing over", "kagami failover")
	b.open("Audit")
	b.awaitText(".events", "target FEEDING")
}

func TestConsoleWithdrawsStatusWhenNodeStopsResponding(t *testing.T) {
	t.Parallel()
	p := nodetest.StartPair(t)
	target, err := url.Parse(p.Dst.AdminURL())
	require.NoError(t, err)
	// Serve the console through a proxy that the test can make hang. The proxy adds the path prefix
	// /kagami, which also tests that the console works under a prefix.
	proxy := http.StripPrefix("/kagami", httputil.NewSingleHostReverseProxy(target))
	var hang atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if hang.Load() {
			<-r.Context().Done()
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	b := openBrowser(t, server.URL+"/kagami/")
	requireUnknown := func() {
		t.Helper()
		b.awaitText(".alerts", "This node is not responding")
		require.NotContains(t, strings.ToLower(b.text("body")+b.text("title")), "protected")
	}
	b.awaitText(".mirror", "Protected")
	hang.Store(true)
	requireUnknown()
	b.checkLayouts("node-lost")
	hang.Store(false)
	b.open("Topics")
	b.awaitText("tbody", "Protected")
	nodetest.Stop(t, p.Dst)
	requireUnknown()
}

func TestConsoleShowsHostileTextLiterally(t *testing.T) {
	t.Parallel()
	const hostile = `<img src=x onerror=window.pwned=1>"'</td><script>window.pwned=1</script>$(id)`
	p := nodetest.StartPair(t)
	b := openBrowser(t, p.Dst.AdminURL())
	requireLiteral := func(selector, scene string) {
		t.Helper()
		b.awaitText(selector, hostile)
		require.False(t,
			evaluate[bool](b, `'pwned' in window || document.querySelector('main img, main script') !== null`))
		b.checkLayouts(scene)
	}

	for _, group := range []string{hostile, "evil\u202egnp.exe", strings.Repeat("long", 100)} {
		commitOffset(t, p.SrcClient, group, "t")
	}
	b.open("Groups")
	b.awaitText("tbody", `evil\u202egnp.exe`)
	requireLiteral("tbody", "groups")

	var offsets kadm.Offsets
	offsets.AddOffset("t", 0, 30, -1)
	_, err := kadm.NewClient(p.SrcClient).DeleteRecords(t.Context(), offsets)
	require.NoError(t, err)
	b.open("Quarantine")
	b.awaitText("tbody", "source-deleted")
	b.click("td .disclosure", "")
	b.awaitText(".details", "kagami quarantine export -b "+p.Dst.Kafka()+" --id ")
	b.checkLayouts("quarantine")

	// Get the hostile HTML onto more pages. As the path of a missing trust store, it appears in the
	// mirror's error messages. As the client ID of the request, it appears in the audit trail.
	cl := nodetest.Dial(t, p.Dst.Kafka(), client.MaxVersions(), kgo.ClientID(hostile))
	result := nodetest.AlterMirror(t, cl, "m", map[string]*string{
		"security.protocol": new("SSL"), "ssl.truststore.location": new("/" + hostile),
	})
	require.Zero(t, result.ErrorCode, "%v", result.ErrorMessage)
	b.open("Overview")
	b.awaitText(".verdict", "cannot log in")
	b.click("button", "Details")
	requireLiteral(".mirror.bad", "hostile-overview")
	b.open("Partitions")
	requireLiteral("tbody", "hostile-partitions")
	b.open("Audit")
	b.awaitText(".events", "<script>window.pwned=1</script>")
	b.checkLayouts("hostile-audit")
	evaluate[bool](b, `(location.hash = '#/audit?mirror=' + encodeURIComponent(%q), true)`, hostile)
	requireLiteral(".events .notice", "hostile-url")

	word := evaluate[string](b, `import('./console/format.js').then(m => m.shellWord(%q))`, hostile)
	out, err := exec.CommandContext(t.Context(), "sh", "-c", "printf %s "+word).Output()
	require.NoError(t, err)
	require.Equal(t, hostile, string(out))
}
