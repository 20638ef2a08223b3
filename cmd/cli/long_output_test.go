package cli

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/client/failover"
	"kagami/cmd/internal/status"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

const screenLines = 24

func TestCommandsListEveryTopicOnlyOnRequest(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSite(t)
		b := newSite(t)
		for i := range 12 {
			nodetest.CreateTopic(t, a.cl, fmt.Sprint("topic-", i), 1, 1, nil)
		}
		requireShortened := func(code int, line string, want ...string) string {
			t.Helper()
			out := b.kagami(code, "", line, want...)
			require.Equal(t, 5, strings.Count(out, "topic-"), out)
			require.LessOrEqual(t, strings.Count(out, "\n"), screenLines, out)
			require.GreaterOrEqual(t, strings.Count(b.kagami(code, "", line+" --show-all"), "topic-"), 12)
			return out
		}
		b.createMirrorOf(a)
		requireShortened(exitOK, "mirror start --topics .* --dry-run", "and 7 more partitions")
		requireShortened(exitOK, "mirror start --topics .*", "Started 12 mirror topics")
		b.awaitStatus(exitOK, "is protected")
		for _, line := range []string{"status", "failover --dry-run"} {
			out := requireShortened(exitOK, line, "you would lose at most the last ", "All 12 topics")
			require.NotRegexp(t, "known|may be missing", out)
		}
		requireShortened(exitOK, "verify", "All 12 compared partitions of 12 topics are equal.")
		nodetest.Stop(t, a.node)
		const repeated = "An earlier command has already stopped"
		require.NotContains(t, requireShortened(exitOK, "failover --yes", "All 12 topics", "run: kagami audit",
			"Next steps:"), repeated)
		b.kagami(exitOK, "", "failover", repeated, "12 topics of mirror m are writable")
		b.kagami(exitOK, "", "failover --dry-run", repeated)
		require.Equal(t, 12, strings.Count(b.kagami(exitOK, "", "audit --mirror m --events"), "last known lag 0"))
		b.awaitStatus(exitFailed, "is failed over")
		requireShortened(exitFailed, "status")
	})
}

func TestShortReportCountsEveryLoss(t *testing.T) {
	r := &failover.Report{Mirror: "m"}
	for i := range 1000 {
		r.Topics = append(r.Topics, failover.TopicReport{
			Name: fmt.Sprint("t", i), Partitions: 2, Missing: int64(i), RolledBack: 1,
			MissingAfter: time.Unix(int64(60+i), 0),
		})
	}
	text := func() string {
		var b strings.Builder
		require.NoError(t, reportPage{Report: r, conn: &connection{}}.print(&b))
		return strings.Join(strings.Fields(b.String()), " ")
	}
	require.Regexp(t, `COPIED t999 .* All 1000 topics 2000 \S+ 1000 499500 known; writes after 1970-01-01T00:01:00Z`,
		text())
	r.Topics[500].Missing, r.Topics[500].RolledBack = -1, -1
	require.Regexp(t, `COPIED t500 .* at least 999 at least 499000; unknown in 1 topic `, text())
}

func TestShortStatusBuriesNoRisk(t *testing.T) {
	var m client.MirrorStatus
	for i := range 1000 {
		name := fmt.Sprint("t", i)
		m.Topics = append(m.Topics, client.TopicStatus{
			Name: name, Exposure: client.Exposure{Status: protection.Protected, LastKnownLag: 9},
		})
		m.Findings = append(m.Findings, protection.Finding{
			Kind: protection.KindEarlyRemoval, Risk: true, Topics: []string{name}, Text: "purged",
		})
	}
	m.Topics[700].Exposure = client.Exposure{Status: protection.AtRisk, Reason: "paused"}
	m.Findings = append(m.Findings, protection.Finding{Kind: protection.KindDamaged, Risk: true, Text: "damaged"})
	var b strings.Builder
	require.NoError(t, status.Print(&b, m, status.Options{}))
	require.Regexp(t, `(?s)998 more findings.*Risk: damaged.*STATUS\nt700 .*paused.*1 at risk, 999 protected`,
		b.String())
	require.LessOrEqual(t, strings.Count(b.String(), "\n"), screenLines)
}

func TestStatusSaysOnceThatTopicsHaveMoved(t *testing.T) {
	m := client.MirrorStatus{
		Name: "m", Source: "a", Exposure: client.Exposure{Status: protection.FailedOver},
		Situation: protection.Situation{Name: protection.MovedToTarget, Sentence: "Run them there."},
		Topics:    []client.TopicStatus{{Name: "t", Exposure: client.Exposure{Status: protection.FailedOver}}},
		Findings: []protection.Finding{
			{Kind: protection.KindTargetMoved, Topics: []string{"t"}, Text: "moved"},
			{Kind: protection.KindStopped, Topics: []string{"t"}, Text: "moved"},
			{Kind: protection.KindStopped, Topics: []string{"u"}, Text: "stopped here"},
		},
	}
	var b strings.Builder
	require.NoError(t, status.Print(&b, m, status.Options{}))
	require.Equal(t, "Mirror m of a is failed over: topics have moved to the target.\nRun them there.\nNote: "+
		"topic u: stopped here.\n", b.String())
}

func TestReportWarnsAboutLibrdkafkaOnlyWithTransactions(t *testing.T) {
	for _, target := range []string{"", "c:9092"} {
		page := reportPage{
			Report: &failover.Report{Target: target, Topics: []failover.TopicReport{{Name: "t"}}}, conn: &connection{},
		}
		page.Topics[0].Jumps = map[int32]messages.OffsetJump{0: {}}
		require.NotContains(t, fmt.Sprint(page.steps()), "librdkafka")
		page.Transactional = true
		require.Contains(t, fmt.Sprint(page.steps()), "a librdkafka consumer that closes with a backlog can skip")
	}
}
