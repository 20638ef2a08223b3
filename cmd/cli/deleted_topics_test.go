package cli

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/admin/history"
	"kagami/client"
	"kagami/client/failover"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

func (s *site) deleteTopics(names ...string) {
	s.t.Helper()
	deleted, err := s.adm.DeleteTopics(s.t.Context(), names...)
	require.NoError(s.t, err)
	require.NoError(s.t, deleted.Error())
}

func (s *site) mirrorStatus() client.MirrorStatus {
	s.t.Helper()
	all, err := messages.CompilePatterns([]string{".*"})
	require.NoError(s.t, err)
	mirrors, err := s.mirrors.Status(s.t.Context(), "m", all)
	require.NoError(s.t, err)
	return mirrors[0]
}

// sitesWithDeletedTopic is like sitesMirroringAll, but the source has deleted the topic orders three minutes ago.
func sitesWithDeletedTopic(t *testing.T) (a, b *site) {
	t.Helper()
	a, b = sitesMirroringAll(t)
	a.commit("g", "orders", 2)
	time.Sleep(5 * time.Second)
	a.deleteTopics("orders")
	time.Sleep(3 * time.Minute)
	return a, b
}

func TestTopicsComeAndGoWhileTheMirrorIsProtected(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesMirroringAll(t)
		old := "orders"
		for i := range 12 {
			name := fmt.Sprint("job-", i)
			nodetest.CreateTopic(t, a.cl, name, 1, 3, nil)
			a.deleteTopics(old)
			old = name
			for range 25 {
				time.Sleep(200 * time.Millisecond)
				m := b.mirrorStatus()
				require.NotEqual(t, protection.AtRisk, m.Status, m.Reason)
			}
		}
		time.Sleep(time.Minute)
		status := b.awaitEverywhere(protection.Protected, "")
		require.Regexp(t, `you would lose at most the last \S{1,5}s of writes`, status)
		require.Regexp(t, "kagami retire .*--quarantine", status)
		require.Contains(t, status, "mirror.topics.ephemeral")
		require.NotContains(t, status, "failover", "nobody restores that many topics")
		require.Regexp(t, `(?m)^job-11 .* protected$`, status, "the live topics come first")
		metrics := adminPage(t, b.node, "/metrics")
		require.Contains(t, metrics, `kagami_mirror_findings{kind="deleted",mirror="m",severity="note"}`)
		require.Contains(t, metrics, `kagami_mirror_stalled_partitions{mirror="m"} 0`)
		require.Contains(t, metrics, "failed_partition_state 0")
		require.Regexp(t, `kagami_mirror_rpo_seconds{mirror="m"} \d(\.\d+)?\n`, metrics)
	})
}

func TestDeletedTopicSetsNoFigureOfAFailover(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesWithDeletedTopic(t)
		require.Regexp(t, `orders +1 +- +3m\S* +protected: deleted on the source`, b.kagami(exitOK, "", "status"))
		nodetest.Stop(t, a.node)
		died := time.Now()
		nodetest.Stop(t, b.node) // the new coordinator never reaches the source
		b.start()
		time.Sleep(30 * time.Second)
		b.awaitStatus(exitFailed, "the source is down")
		require.WithinDuration(t, died, b.mirrorStatus().MissingAfter, 15*time.Second)

		const apart = `(?s)\nt +1 .*The source had deleted these topics earlier.*\norders +1 `
		require.Regexp(t, apart, b.kagami(exitOK, "", "failover --dry-run"))
		require.Regexp(t, apart, b.kagami(exitOK, "", "failover --yes"))
		out, err := b.runKagami("failover", "--json", "--yes")
		require.NoError(t, err)
		var report failover.Report
		require.NoError(t, json.NewDecoder(strings.NewReader(out[strings.Index(out, "{"):])).Decode(&report))
		require.WithinDuration(t, died, report.CheckpointsSafeBefore, 30*time.Second)
		_, deleted := report.SplitTopics()
		require.Len(t, deleted, 1)
		require.WithinDuration(t, died.Add(-3*time.Minute), deleted[0].MissingAfter, 5*time.Second)
		require.Equal(t, 3, b.countRecords("orders", ""), "the copy is kept")

		time.Sleep(5 * time.Second)
		var loss history.Loss
		for line := range strings.Lines(b.kagami(exitOK, "", "audit --mirror m --json")) {
			var in history.Incident
			if json.Unmarshal([]byte(line), &in) == nil && in.Loss != nil && in.Loss.Partitions > 0 {
				loss = *in.Loss
			}
		}
		require.Equal(t, []int{2, 1}, []int{loss.Partitions, loss.Deleted})
		require.WithinDuration(t, died, time.UnixMilli(loss.CompleteAt), 15*time.Second)
		require.Contains(t, adminPage(t, b.node, "/api/console/overview"), "that leaves out 1 partition")
	})
}

func TestDeletedTopicHindersNoCommand(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		_, b := sitesWithDeletedTopic(t)
		b.kagami(exitOK, "", "check")
		b.drill(func(string) {})
		b.kagami(exitOK, "", "verify --mirror m", "orders")
		b.kagami(exitOK, "", "failover --yes")
		time.Sleep(10 * time.Second)
		b.kagami(exitOK, "", "failover --undo --yes", "topic orders: deleted on the source")
		b.kagami(exitOK, "", "retire --yes --topics orders")
		b.awaitEverywhere(protection.Protected, "")
	})
}

func TestSwitchoverKeepsTheCopyOfADeletedTopic(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		_, b := sitesWithDeletedTopic(t)
		b.kagami(exitOK, "", switchover+" --dry-run")
		out := b.kagami(exitOK, "", switchover, "2 topics of mirror m are writable", "The source had deleted these")
		require.NotContains(t, out, "left alone")
		b.awaitEverywhere(protection.FailedOver, "")
		b.kagami(exitOK, "", switchover)
		require.Equal(t, 3, b.countRecords("orders", ""))
	})
}

func TestDoubtfulDeletionsAreRisks(t *testing.T) {
	for name, tc := range map[string]struct {
		cause  func(a, b *site)
		reason string
	}{
		"most topics": {
			func(a, _ *site) { a.deleteTopics("t", "orders") }, "which has lost most of the mirror's topics at once",
		},
		"behind": {
			func(a, b *site) {
				b.mustRunTool("--pause --topics t")
				b.awaitOutput("--describe", "PAUSED")
				a.produce(5)
				time.Sleep(10 * time.Second)
				a.deleteTopics("t")
				b.mustRunTool("--resume --topics t")
			},
			"topic t: deleted on the source while the copy was behind",
		},
		"hidden": {
			func(a, _ *site) { a.denyOperation(messages.ACLTopic, "t", kmsg.ACLOperationAll) }, "",
		},
		"created again": {
			func(a, b *site) {
				a.deleteTopics("t")
				time.Sleep(10 * time.Second)
				b.awaitStatus(exitOK, "Note: topic t: deleted on the source")
				nodetest.CreateTopic(a.t, a.cl, "t", 1, 0, nil)
			},
			"topic t: deleted and created again on the source",
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				a, b := sitesMirroringAll(t)
				tc.cause(a, b)
				time.Sleep(10 * time.Second)
				m := b.mirrorStatus()
				require.Equal(t, protection.AtRisk, m.Status)
				require.Contains(t, m.Reason, tc.reason)
			})
		})
	}
}

func TestDeletedTopicWithTransactionsCastsNoDoubtOnTheOthers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		startProcessor(t, a, b, nil).session.Close()
		a.deleteTopics("state")
		time.Sleep(3 * time.Minute)
		require.NotContains(t, b.kagami(exitOK, "", "status"), "no consistent point")
		nodetest.Stop(t, a.node)
		b.awaitStatus(exitFailed, "the source is down")
		require.WithinDuration(t, time.Now(), b.mirrorStatus().MissingAfter, time.Minute)
		out := b.kagami(exitOK, "", "failover --yes", "topics out, t: at the consistent point")
		require.NotContains(t, out+b.kagami(exitOK, "", "audit --mirror m"), "NOT ")
	})
}
