package cli

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// awaitAgreement is like awaitEverywhere, and also requires that kagami check has the reason and the matching exit
// code.
func (s *site) awaitAgreement(level protection.Level, reason string) (check string) {
	s.t.Helper()
	s.awaitEverywhere(level, reason)
	return s.kagami(map[bool]int{false: exitOK, true: exitFailed}[level == protection.AtRisk], "",
		"check --mirror m", reason)
}

func TestMistypedTopicsAreReportedEverywhere(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSite(t)
		b := newSite(t)
		for _, topic := range []string{"t", "payments", "orders-eu", "_schemas"} {
			nodetest.CreateTopic(t, a.cl, topic, 1, 1, nil)
		}
		file := func(topics string) string {
			return fmt.Sprintf("mirrors:\n  m:\n    topics: [%s]\n    config:\n      bootstrap.servers: %s\n",
				topics, a.address)
		}
		const typo = "topic paymnets: selected by the mirror, but the source has no such topic; " +
			"if you meant payments, which has no copy"
		b.kagami(exitFailed, "", "check --topics t,paymnets --source "+a.address, typo)
		b.kagami(exitOK, file("t, paymnets"), "apply --dry-run -f -", "Note: "+typo)
		b.kagami(exitOK, file("t, paymnets"), "apply -f -", "Note: "+typo)
		require.Contains(t, b.awaitAgreement(protection.AtRisk, typo), "waive: topic-missing:paymnets")

		const unused = `no topic that the source lists matches the regular expression "orders-*" (did you mean "orders-.*"?)`
		b.kagami(exitOK, file("t, payments, 'orders-*'"), "apply -f -", "Note: "+unused)
		require.Contains(t, b.awaitAgreement(protection.Protected, ""), unused)
		b.kagami(exitOK, "", "status", "Note: "+unused,
			"Note: topic _schemas: not mirrored, although a schema registry")

		// A dot may stand for itself or for any character.
		require.NotContains(t, b.kagami(exitOK, file("t, payments, orders.eu, _schemas"), "apply -f -"), "Note")
		require.NotContains(t, b.awaitAgreement(protection.Protected, ""), "WARNING")
	})
}

func TestWaiverCoversOnlyWhatItNames(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSite(t)
		b := newSite(t)
		nodetest.CreateTopic(t, a.cl, "t", 1, 1, nil)
		nodetest.CreateTopic(t, a.cl, "unselected", 1, 1, nil)
		file := "mirrors:\n  m:\n    topics: [t, planned, later]\n    config:\n      bootstrap.servers: " + a.address
		b.kagami(exitOK, file, "apply -f -")
		b.awaitAgreement(protection.AtRisk, "topics later, planned: selected by the mirror")
		for _, name := range []string{"topic-missing:t", "topic-mising", "stopped", "topic-missing:later,source-down"} {
			b.kagami(exitFailed, "", "waive "+name, "nothing was changed")
		}
		b.kagami(exitOK, "", "waive topic-missing:planned")
		b.awaitAgreement(protection.AtRisk, "topic later: selected by the mirror")
		b.kagami(exitOK, "", "waive topic-missing:later")
		b.kagami(exitOK, file, "apply -f -", "unchanged")
		require.Contains(t, b.awaitAgreement(protection.Protected, ""), "create the topic there (waived)")
		b.kagami(exitOK, "", "waive --revoke topic-missing:later")
		b.awaitAgreement(protection.AtRisk, "topic later: selected by the mirror")

		// No waiver hides records that are not being copied.
		b.kagami(exitOK, "", "failover --yes --topics t")
		require.Zero(t, nodetest.AlterMirror(t, b.cl, "m",
			map[string]*string{config.MirrorChecksWaived: new("topic-missing,stopped")}).ErrorCode)
		b.awaitAgreement(protection.AtRisk, "mirroring is stopped")
	})
}

func TestTopicsAndGroupsThatTheSourceHidesAreRisks(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		source := nodetest.StartWithUsers(t, t.TempDir())
		b := newSite(t)
		admin := source.DialAs(t, "admin")
		nodetest.CreateTopic(t, admin, "orders.eu", 1, 1, nil)
		nodetest.CreateTopic(t, admin, "orders.us", 1, 1, nil)
		var offsets kadm.Offsets
		offsets.AddOffset("orders.eu", 0, 1, -1)
		testkit.Await(t, "a commit", func() error {
			return kadm.NewClient(admin).CommitAllOffsets(t.Context(), "billing", offsets)
		})
		nodetest.CreateACLs(t, admin, nodetest.Allow("alice", messages.ACLTopic, "orders.eu", messages.ACLAll))
		configs := nodetest.PlainMirrorConfig(source, "alice", "alice-4711")
		configs[config.MirrorTopicsInclude], configs[config.MirrorACLInclude] = new("orders.*"), new("")
		require.NoError(t, b.mirrors.CreateClusterMirror(t.Context(), "m", configs))
		require.Contains(t, b.awaitAgreement(protection.AtRisk, "the source may hide groups"),
			"the source may hide selected topics")

		// kagami check runs the checks at once, and the status has their results.
		nodetest.CreateACLs(t, admin,
			nodetest.Allow("alice", messages.ACLCluster, messages.ACLClusterName, messages.ACLDescribe))
		exact := []string{
			"topic orders.us: not mirrored, because the source denies access",
			"group billing: offsets cannot be copied",
		}
		require.NotContains(t, b.kagami(exitFailed, "", "check --mirror m",
			append(exact, "--operation Describe --group 'billing'")...), "may hide")
		b.kagami(exitFailed, "", "status", exact...)
		b.kagami(exitFailed, "", "waive groups-denied", "nothing was changed")

		nodetest.CreateACLs(t, admin, prefixed(nodetest.Allow("alice", messages.ACLTopic, "orders.", messages.ACLAll)),
			nodetest.Allow("alice", messages.ACLGroup, "billing", messages.ACLDescribe))
		b.awaitAgreement(protection.Protected, "")
		b.kagami(exitOK, "", "status", "orders.us", "READ is missing on the source's __")
	})
}

func TestCheckAsksForExactlyTheACLsOfTheMirrorRole(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		source := nodetest.StartWithUsers(t, t.TempDir())
		b := newSite(t)
		admin := source.DialAs(t, "admin")
		nodetest.CreateTopic(t, admin, "orders", 1, 1, nil)
		var offsets kadm.Offsets
		offsets.AddOffset("orders", 0, 0, -1)
		testkit.Await(t, "a commit", func() error {
			return kadm.NewClient(admin).CommitAllOffsets(t.Context(), "billing", offsets)
		})
		configure := kmsg.NewPtrIncrementalAlterConfigsRequest()
		configure.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: "billing",
			Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{
				Name: "share.auto.offset.reset", Value: new("earliest"),
			}},
		}}
		configured, err := configure.RequestWith(t.Context(), admin.SeedBrokers()[0])
		require.NoError(t, err)
		require.Zero(t, configured.Resources[0].ErrorCode)
		role := roles.Mirror().ACLs("User:alice")
		for _, acl := range role {
			nodetest.CreateACLs(t, admin, nodetest.Allow("alice", acl.Type, acl.Name, acl.Operation))
		}
		configs := nodetest.PlainMirrorConfig(source, "alice", "alice-4711")
		configs[config.MirrorTopicsInclude], configs[config.MirrorACLInclude] = new("orders"), new("")
		require.NoError(t, b.mirrors.CreateClusterMirror(t.Context(), "m", configs))
		awaitCheck := func(pattern string, matches bool) {
			testkit.Await(t, pattern, func() error {
				if _, out := b.tryKagami("",
					"check --mirror m"); regexp.MustCompile(pattern).MatchString(out) != matches {
					return errors.New(out)
				}
				return nil
			})
		}
		for _, acl := range role {
			if acl.Type == messages.ACLTransactionalID { // a source omits such IDs without an error
				continue
			}
			b.awaitAgreement(protection.Protected, "")
			awaitCheck("On the source, run", false)
			grant := nodetest.Allow("alice", acl.Type, acl.Name, acl.Operation)
			nodetest.DeleteACLs(t, admin, grant)
			awaitCheck(fmt.Sprintf(`(?i)User:alice .*--operation %s .*--%s\b`,
				strings.ReplaceAll(acl.Operation.String(), "_", ""), acl.Type), true)
			nodetest.CreateACLs(t, admin, grant)
		}
	})
}

func TestEachSituationHasOneNextStep(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesMirroringAll(t)
		await := func(name protection.SituationName, headline, command string) {
			t.Helper()
			b.awaitStatusText(headline+"\n", command)
			require.Contains(t, adminPage(t, b.node, "/api/console/overview"),
				fmt.Sprintf(`"situation":{"name":%q`, name))
		}
		here := " -b " + b.address + " --mirror m"
		require.NotContains(t, b.kagami(exitOK, "", "status"), "kagami ")

		b.mustRunTool("--pause --topics t")
		await("at risk", "mirroring is paused.", "kagami mirror resume"+here+" --topics '.*'\n")
		b.mustRunTool("--resume --topics t")

		_, err := a.adm.DeleteTopic(t.Context(), "orders")
		require.NoError(t, err)
		b.awaitStatus(exitOK, "kagami failover"+here+" --topics orders --latest --to kagami\n")
		b.kagami(exitFailed, "n\n", "retire --topics orders", "the health check", "nothing was changed")
		b.kagami(exitOK, "", "retire --yes --topics orders")

		for _, topic := range []string{"x", "y"} {
			nodetest.CreateTopic(t, a.cl, topic, 1, 1, nil)
			b.awaitStatus(exitOK, "\n"+topic+" ")
		}
		a.deleteTopics("x", "y")
		await(protection.TopicDeleted, "a topic was deleted on the source.",
			"kagami failover"+here+" --topics 'x,y' --latest --to kagami\n")
		b.retireAsAdvised(b.kagami(exitFailed, "", "status"))

		nodetest.Stop(t, a.node)
		await(protection.SourceIsDown, "is at risk: the source is down.",
			"copied:\n  kagami failover"+here+" --to kagami\n")
		rebuilt := &site{t: t, dir: t.TempDir(), address: a.address}
		rebuilt.start()
		await(protection.SourceIsReplaced, "the source has been replaced.", "kagami check"+here+"\n")
		require.Contains(t, adminPage(t, b.node, "/metrics"), `kagami_mirror_source_up{mirror="m"} 1`)
		nodetest.Stop(t, rebuilt.node)

		b.kagami(exitOK, "", "failover --yes")
		await("failed over", "is failed over.", "start the applications here")
		a.start()
		await(protection.SourceIsBack, "the source is back.",
			"kagami mirror create -b "+a.address+" --mirror back --source "+b.address+"\n")
		require.NotContains(t, b.kagami(exitFailed, "", "status"), "kagami retire")
		a.createMirrorOf(b)
		b.awaitStatus(exitFailed, "kagami mirror start -b "+a.address+" --mirror m --topics t\n")
		a.mustRunTool("--start --topics t --wait")
		await(protection.FailingBack, "a failback is in progress.", "kagami switchover -b "+a.address+" --reverse\n")
	})
}

func TestChangedPasswordIsNotAnOutage(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		login := nodetest.FreeAddr(t)
		a := &site{t: t, dir: t.TempDir(), address: nodetest.FreeAddr(t)}
		b := newSite(t)
		a.options = []string{
			"listeners=PLAINTEXT://" + a.address + ",SASL_PLAINTEXT://" + login,
			"sasl.enabled.mechanisms=SCRAM-SHA-256",
		}
		a.start()
		nodetest.CreateTopic(t, a.cl, "t", 1, 1, nil)
		nodetest.SetSCRAM(t, a.cl, "mirror", "old-4711")
		require.NoError(t, b.mirrors.CreateClusterMirror(t.Context(), "m", map[string]*string{
			config.BootstrapServers: &login, "security.protocol": new("SASL_PLAINTEXT"),
			"sasl.mechanism": new("SCRAM-SHA-256"), config.MirrorTopicsInclude: new("t"),
			config.SASLJAAS: new(
				`org.apache.kafka.common.security.scram.ScramLoginModule required username="mirror" password="old-4711";`,
			),
		}))
		b.awaitAgreement(protection.Protected, "")

		nodetest.SetSCRAM(t, a.cl, "mirror", "new-4711")
		b.awaitAgreement(protection.AtRisk, "new connections to the source fail")
		nodetest.SetSCRAM(t, a.cl, "mirror", "old-4711")
		b.kagami(exitOK, "", "check --mirror m")

		nodetest.SetSCRAM(t, a.cl, "mirror", "new-4711")
		nodetest.Stop(t, b.node)
		b.start()
		time.Sleep(time.Minute)
		b.awaitAgreement(protection.AtRisk, "this cluster cannot log in to the source")
		status := b.kagami(exitFailed, "", "status", "is at risk: the source refuses us.", "Do not fail over")
		require.NotContains(t, status, "kagami failover")
		require.NotContains(t, status, "down")

		// Both clusters would take writes, so a failover does not make the mirror healthy.
		b.kagami(exitOK, "", "failover --yes", "both clusters will take writes")
		b.awaitAgreement(protection.AtRisk, "mirroring is stopped")
	})
}

func TestRisksOutlastTheSourceAndTheCoordinator(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSite(t)
		b := newSite(t)
		for _, topic := range []string{"t", "both", "payments"} {
			nodetest.CreateTopic(t, a.cl, topic, 1, 1, nil)
		}
		nodetest.CreateTopic(t, b.cl, "both", 1, 0, nil)
		b.kagami(exitOK, "mirrors:\n  m:\n    topics: [t, both, paymnets]\n    config:\n      bootstrap.servers: "+
			a.address, "apply -f -")
		time.Sleep(time.Minute)
		nodetest.Stop(t, a.node)
		nodetest.Stop(t, b.node)
		b.start()
		b.awaitStatusText("the source is down",
			"if you meant payments, which has no copy, correct the name (as of the last check)")
		b.kagami(exitOK, "", "failover --dry-run", "Also lost: topic both")
		b.kagami(exitOK, "", "retire --yes --topics both")
		require.NotContains(t, b.kagami(exitFailed, "", "status"), "topic both")

		a.start()
		b.kagami(exitOK, "", "waive topic-missing")
		b.awaitAgreement(protection.Protected, "")
		require.NotContains(t, b.kagami(exitOK, "", "status"), "as of the last check")
	})
}

func TestFailoverNamesTopicsWhoseConfigsWereNeverCopied(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		source := nodetest.StartWithUsers(t, t.TempDir())
		b := newSite(t)
		admin := source.DialAs(t, "admin")
		nodetest.CreateTopic(t, admin, "t", 1, 1, nil)
		nodetest.CreateACLs(t, admin, nodetest.Allow("alice", messages.ACLTopic, "t", messages.ACLRead))
		configs := nodetest.PlainMirrorConfig(source, "alice", "alice-4711")
		configs[config.MirrorTopicsInclude] = new("t")
		require.NoError(t, b.mirrors.CreateClusterMirror(t.Context(), "m", configs))
		testkit.Eventually(t, func() bool { return b.node.Store.Image().Topic("t") != nil }, "the copy exists")

		const pending = "topic t: the configs were not copied after the last start"
		b.kagami(exitOK, "", "failover --yes", "Warning: "+pending)
		b.kagami(exitFailed, "", "status", pending)
		_, err := kadm.NewClient(b.cl).AlterTopicConfigs(t.Context(),
			[]kadm.AlterConfig{{Op: kadm.DeleteConfig, Name: config.MirrorConfigsPending}}, "t")
		require.NoError(t, err)
		require.NotContains(t, b.kagami(exitFailed, "", "status"), pending)
	})
}
