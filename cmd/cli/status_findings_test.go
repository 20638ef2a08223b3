package cli

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// awaitEverywhere waits until kagami status, the console, the health endpoint and the metrics all give
// mirror m the level, and all but the metrics contain the reason. It returns the output of kagami status.
func (s *site) awaitEverywhere(level protection.Level, reason string) (status string) {
	s.t.Helper()
	health := []string{"ok"}
	if level == protection.AtRisk {
		health = []string{"mirror m is at risk", reason}
	}
	testkit.Await(s.t, fmt.Sprint("everything says ", level, ": ", reason), func() (err error) {
		_, status = s.tryKagami("", "status")
		for output, wanted := range map[string][]string{
			status: {" is " + level.String(), reason},
			adminPage(s.t, s.node, "/api/console/overview"): {fmt.Sprintf(`"level":%q`, level), reason},
			adminPage(s.t, s.node, "/healthz/mirrors"):      health,
			adminPage(s.t, s.node, "/metrics"): {
				fmt.Sprintf(`kagami_mirror_status{mirror="m",status=%q} 1`, level),
			},
		} {
			for _, want := range wanted {
				if !strings.Contains(output, want) {
					err = errors.Join(err, fmt.Errorf("no %q in %.1000s", want, output))
				}
			}
		}
		return err
	})
	return status
}

// retireAsAdvised runs the command that the output of kagami status names.
func (s *site) retireAsAdvised(status string) {
	s.t.Helper()
	advice := regexp.MustCompile(`kagami (retire -b .*)\n`).FindStringSubmatch(status)
	require.NotNil(s.t, advice, status)
	s.kagami(exitOK, "", strings.ReplaceAll(advice[1], "'", "")+" --yes", "Retired")
}

// sitesMirroringAll returns a source with the topics t and orders, and a destination that mirrors
// every topic. options are settings of the destination.
func sitesMirroringAll(t *testing.T, options ...string) (a, b *site) {
	t.Helper()
	a = newSite(t)
	b = &site{t: t, dir: t.TempDir(), address: nodetest.FreeAddr(t), options: options}
	b.start()
	nodetest.CreateTopic(t, a.cl, "t", 1, 3, nil)
	nodetest.CreateTopic(t, a.cl, "orders", 1, 3, nil)
	b.createMirrorOf(a)
	b.mustRunTool("--start --topics .*")
	b.awaitEverywhere(protection.Protected, "")
	return a, b
}

func TestStoppedTopicCountsUntilItIsRetiredOrSwitchedOver(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesMirroringAll(t)
		const stopped = "topic orders: mirroring is stopped (since 20"
		b.kagami(exitFailed, "", "retire --topics .*", "nothing was changed")
		b.kagami(exitOK, "", "failover --yes --topics orders.*")
		status := b.awaitEverywhere(protection.AtRisk, stopped)
		require.Contains(t, status, "you would lose an unknown number of records")
		require.Contains(t, adminPage(t, b.node, "/metrics"),
			`kagami_mirror_findings{kind="stopped",mirror="m",severity="risk"} 1`)
		require.NotContains(t, status, "selected topics")
		b.kagami(exitFailed, "", "status --wait 2s", "Waiting for a risk to end")
		b.kagami(exitOK, "", "status --topics t --wait "+testkit.Timeout.String(),
			"This covers only the selected topics. The mirror has 1 more.")
		b.kagami(exitOK, "", "retire --yes --topics orders", "Retired") // without writes, the status offers the undo
		b.awaitEverywhere(protection.Protected, "")
		b.requireAudit("retired")

		nodetest.CreateTopic(t, a.cl, "orders.new", 1, 1, nil)
		b.retireAsAdvised(b.awaitEverywhere(protection.AtRisk,
			"topic orders.new: not mirrored, because of the pattern of an earlier stop"))
		b.awaitEverywhere(protection.Protected, "")

		// A start undoes the retirement, so the next drill counts again, even if it stops every topic.
		b.mustRunTool("--start --topics orders --wait")
		b.kagami(exitOK, "", "failover --yes")
		b.awaitEverywhere(protection.AtRisk, "topics orders, t: mirroring is stopped")
		b.awaitStatusText("The topics have failed over to this cluster")
		b.mustRunTool("--start --topics orders,t --wait")
		b.kagami(exitOK, "", switchover+" --topics orders")
		b.awaitEverywhere(protection.Protected, "")
	})
}

func TestPatternsSkipSwitchedOverTopics(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		_, b := sitesMirroringAll(t)
		const skipped = "name it exactly in --topics: t\n"
		b.kagami(exitOK, "", switchover+" --topics t")
		b.produce(2)
		b.kagami(exitOK, "", "verify --mirror m", skipped, "orders")
		b.kagami(exitFailed, "", "verify --mirror m --topics t", "DIFFERENT")
		b.kagami(exitInconclusive, "", "verify --mirror m --topics t.*", "nothing to compare")

		b.kagami(exitOK, "", "failover --yes --topics orders.*")
		require.Contains(t, b.mustRunTool("--start --topics .* --dry-run"), skipped)
		out := b.mustRunTool("--start --topics .* --force --wait")
		require.Contains(t, out, "Started 1 mirror topic(s) in mirror m: [orders]")
		require.Contains(t, out, skipped)
		b.produce(1)
		require.Contains(t, b.mustRunTool("--start --topics t --force"), "truncating 3 local records")
	})
}

func TestPatternFailsBackATopicThatWasSwitchedOver(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		for range 2 {
			b.kagami(exitOK, "", switchover+" --reverse")
			b.produce(2)
			a.awaitCopyOf(b)
			require.Contains(t, b.mustRunTool("--start --topics t.*"), "No topic was started")
			a.kagami(exitOK, "", "failover --yes")
			require.Contains(t, b.mustRunTool("--start --topics t.* --wait"), "Started 1 mirror topic(s)")
			b.awaitCopyOf(a)
		}
	})
}

func TestStatusNamesEachTopicThatIsNotCopied(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesMirroringAll(t)
		nodetest.CreateTopic(t, a.cl, "__connect-offsets", 1, 1, nil)
		b.awaitStatus(exitOK,
			"Note: topic __connect-offsets: not mirrored, because mirror.topics.exclude has the default pattern __.*")
		require.Contains(t, runCheck(t, b.node, "--mirror", "m"),
			"warning topics: topic __connect-offsets: not mirrored")

		_, err := a.adm.DeleteTopic(t.Context(), "orders")
		require.NoError(t, err)
		b.awaitStatus(exitOK, "Note: topic orders: deleted on the source")
		b.kagami(exitOK, "", "retire --yes --topics orders", "Retired")
		b.awaitEverywhere(protection.Protected, "")
		require.Equal(t, 3, strings.Count(b.kagami(exitOK, "", "topic consume orders --group g"), "\n"),
			"each copy is kept")

		nodetest.CreateTopic(t, a.cl, "orders", 1, 0, nil)
		b.retireAsAdvised(b.awaitEverywhere(protection.AtRisk, "topic orders: deleted and created again on the source"))
		b.awaitEverywhere(protection.Protected, "")

		nodetest.CreateACLs(t, a.cl, nodetest.Allow("bob", messages.ACLTopic, "secret", messages.ACLRead))
		// The mirror copies that ACL, which would hide the topic here too.
		nodetest.CreateACLs(t, b.cl, nodetest.Allow("ANONYMOUS", messages.ACLTopic, "secret", messages.ACLDescribe))
		require.Zero(t, nodetest.AlterMirror(t, b.cl, "m",
			map[string]*string{config.MirrorTopicsInclude: new("t,secret")}).ErrorCode)
		b.awaitEverywhere(protection.AtRisk, "topic secret: not mirrored, because the source denies access")

		// A user who may not describe the topic sees the risk, but not the name.
		b.denyOperation(messages.ACLTopic, "secret", kmsg.ACLOperationDescribe)
		require.NotContains(t, b.kagami(exitFailed, "", "status", "is at risk: 1 resource that you may not describe"),
			"secret")
	})
}

func TestDeletedTopicIsNamedBeforeTheNextRefresh(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesMirroringAll(t, config.MirrorRefreshInterval+"=3600000")
		_, err := a.adm.DeleteTopic(t.Context(), "orders")
		require.NoError(t, err)
		b.awaitStatus(exitOK, "topic orders: deleted on the source")
	})
}

func TestFailbackEndsTheRiskOfAStoppedTopic(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesMirroringAll(t, config.MirrorRefreshInterval+"=200")
		b.kagami(exitOK, "", "failover --yes")
		b.awaitEverywhere(protection.AtRisk, "mirroring is stopped")
		a.createMirrorOf(b)
		a.mustRunTool("--start --topics orders,t --wait")
		b.awaitEverywhere(protection.FailedOver, "")
	})
}

func TestLostSourceIsReportedOnceAndAudited(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesMirroringAll(t)
		awaitEvent := func(event string) {
			testkit.Await(t, event, func() error {
				_, audit := b.tryKagami("", "audit --mirror m")
				if page := adminPage(t, b.node, "/api/console/events?mirror=m"); !strings.Contains(audit, event) ||
					!strings.Contains(page, event) {
					return errors.New(audit + page)
				}
				return nil
			})
		}
		nodetest.Stop(t, a.node)
		awaitEvent("source lost")
		status := b.awaitEverywhere(protection.AtRisk, "the source is down or unreachable (since 20")
		require.Equal(t, 1, strings.Count(status, "the source is down or unreachable"), status)
		require.Contains(t, status, "If you failed over now, you would lose an unknown number of records")
		require.Regexp(t, `orders +1 +- +\S+s +at risk\n`, status)

		// The beginning of the outage outlasts a restart, and a failover from a lost source is no risk.
		since := regexp.MustCompile(`\(since \S+\)`).FindString(status)
		nodetest.Stop(t, b.node)
		b.start()
		b.awaitEverywhere(protection.AtRisk, since)
		b.kagami(exitOK, "", "failover --yes")
		b.awaitEverywhere(protection.FailedOver, "")

		a.start()
		awaitEvent("source regained")
		b.awaitEverywhere(protection.AtRisk, "topics orders, t: mirroring is stopped")
	})
}

func TestMirrorThatNeverReachedItsSourceIsAtRisk(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		b := newSite(t)
		require.NoError(t, b.mirrors.CreateClusterMirror(t.Context(), "m", map[string]*string{
			"bootstrap.servers": new("127.0.0.1:1"), config.MirrorTopicsInclude: new(".*"),
		}))
		b.awaitEverywhere(protection.AtRisk, "connection refused")
		metrics := adminPage(t, b.node, "/metrics")
		require.Contains(t, metrics, `kagami_mirror_source_up{mirror="m"} 0`)
		require.Contains(t, metrics, `kagami_mirror_rpo_seconds{mirror="m"} +Inf`)
	})
}
