//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// acceptAnyRisk is the option for tests that are not about the plan's risks.
var acceptAnyRisk = "--accept-risks=" + strings.Join(plan.RiskKinds(), ",")

// runPrinted runs the command with which a refusal for lack of consent ends.
func (w *fedTarget) runPrinted(refusal string) {
	w.t.Helper()
	line := regexp.MustCompile(`(?m)^ +kagami .*--accept-.*$`).FindString(refusal)
	require.NotEmpty(w.t, line, refusal)
	shell{}.run(w.fixture, []step{{commands: line}})
}

func TestTargetIsAtRiskWhileTheGuestHasLostItsAccess(t *testing.T) {
	t.Parallel()
	const topic = "rotated-orders"
	ports, err := proc.Ports(1)
	require.NoError(t, err)
	secured := proc.Addr(ports[0])
	c := kafka.Start(t, kafka.Options{
		ClusterID: kafka.OtherClusterID, Listeners: []string{"SASL_PLAINTEXT://" + secured},
		Properties: settings(
			"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
			"sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512",
			"sasl.mechanism.controller.protocol=PLAIN",
			"listener.name.sasl_plaintext.plain.sasl.jaas.config="+brokerLogin,
			"listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config="+scramListener,
			"listener.name.controller.plain.sasl.jaas.config="+brokerLogin,
			"listener.name.controller.scram-sha-512.sasl.jaas.config="+scramListener,
			"authorizer.class.name="+standardAuthorizer,
			"super.users=User:ANONYMOUS;User:broker",
		),
	})
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{}), NodeOptions{})
	fix.createTopic(topic, 2, 1)
	fix.produceToSource(topic, Records{Count: 10})
	fix.createMirror("m")
	w := fix.forTarget("m", c)
	admin := w.onTarget.a.Admin
	passwords := map[string]string{}
	setPassword := func(user, password string) {
		altered, err := admin.AlterUserSCRAMs(w.ctx, nil, []kadm.UpsertSCRAM{
			{User: user, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: password},
		})
		require.NoError(t, errors.Join(err, altered.Error()))
		passwords[user] = password
		const login = "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username=%q " +
			"password=%q;"
		w.settings = "--target-config=" + fix.writeMirrorConfig(
			"bootstrap.servers="+secured, "security.protocol=SASL_PLAINTEXT", "sasl.mechanism=SCRAM-SHA-512",
			fmt.Sprintf(login, "broker-user", passwords["broker-user"]),
			fmt.Sprintf("controller."+login, "controller-user", passwords["controller-user"]))
	}
	for _, user := range []string{"broker-user", "controller-user"} {
		setPassword(user, "first-secret")
		w.onC(0, "acl", "grant", "guest", "User:"+user)
	}
	w.onC(0, "acl", "add", "--allow-principal", "User:shop",
		"--producer", "--consumer", "--topic", topic, "--group", "*")
	w.kagami(0, "mirror", "start", "--topics", topic)
	w.awaitProtected()
	w.awaitOutput("--accept-risks missing-listeners,no-authorizer", 0, "target", "add", "--dry-run", w.settings)
	refusal := w.kagami(1, "target", "add", "--yes", "--accept-risks", "no-authorizer", w.settings)
	require.Contains(t, refusal, "not accepted (missing-listeners)")
	w.runPrinted(refusal)
	w.awaitProtected()

	awaitRisk := func(text string) {
		w.awaitOutput(text, 1, "status")
		shown := w.kagami(1, "check") + w.kagami(1, "failover", "--dry-run")
		require.Regexp(t, `(?s)`+text+`.*would not finish.*`+text+`.*--to kagami`, shown)
		require.NotContains(t, shown, "-secret")
	}
	for user, op := range map[string]kadm.ACLOperation{
		"User:broker-user": kadm.OpDescribeConfigs, "User:controller-user": kadm.OpAlterConfigs,
	} {
		denial := literalACLs().Topics(topic).Deny(user).DenyHosts("*").Operations(op)
		created, err := admin.CreateACLs(w.ctx, denial)
		require.NoError(t, errors.Join(err, created[0].Err))
		awaitRisk("lacks " + op.String())
		_, err = admin.DeleteACLs(w.ctx, denial)
		require.NoError(t, err)
	}
	w.awaitProtected()

	setPassword("controller-user", "second-secret")
	require.Regexp(t, "logins? to the target's active controller",
		w.kagami(1, "switchover", "--dry-run", "--quiet-period", "0s"))
	awaitRisk("new logins to the target's active controller")
	setPassword("broker-user", "second-secret")
	awaitRisk("new logins to the target's broker")
	require.Regexp(t, "(?m)^"+topic+" .* at risk$", w.kagami(1, "status"))

	// The failover is not refused. It waits, and finishes once the settings are repaired.
	require.NoError(t, errors.Join(fix.node.Kill9(), fix.node.Start(w.ctx)))
	awaitRisk("new logins to the target's")
	w.awaitOutput("new logins to the target's", 1, "failover", "--yes", "--timeout", "10s")
	w.awaitStatus("not writable on the target")
	w.kagami(0, "target", "add", w.settings)
	w.kagami(0, "failover", "--yes")
	_, err = w.write(topic)
	require.NoError(t, err)
}

func TestTargetGetsShareGroupsOnceItIsUpgraded(t *testing.T) {
	t.Parallel()
	const topic = "upgraded-queue"
	kafka.Require(t, kafka.V44)
	fix := newFixture(t, NodeOptions{})
	c := kafka.Start(t, kafka.Options{Version: kafka.V39, ClusterID: kafka.OtherClusterID})
	fix.createTopic(topic, 1, 1)
	fix.produceToSource(topic, Records{Count: 10})
	fix.createMirror("m")
	w := fix.addTarget(c, topic, "--accept-risks", "no-cordon")
	fix.setShareOffsets(fix.a, "upgraded-early", topic, 3)
	w.awaitOutput("share groups are not enabled on the target", 1, "status")

	require.NoError(t, errors.Join(c.UseRelease(w.ctx, kafka.V44), c.Stop(1), c.Restart(w.ctx, 1)))
	w.upgradeFeatures()
	fix.setShareOffsets(fix.a, "upgraded-late", topic, 7)
	for group, want := range map[string]int64{"upgraded-early": 3, "upgraded-late": 7} {
		testkit.Await(t, "the offset of "+group, func() error {
			got, err := shareStartOffsets(w.ctx, w.onTarget.a, group)
			if err == nil && got[topic+"-0"] != want {
				err = fmt.Errorf("it begins at %v", got)
			}
			return err
		})
	}
	w.awaitProtected()
}

// upgradeFeatures enables the features of Kafka 4.4 on the target, as soon as the guest advertises them.
func (w *fedTarget) upgradeFeatures() {
	w.t.Helper()
	testkit.Await(w.t, "the upgrade of the features", func() error {
		res, err := w.onTarget.source.Tool(w.ctx, "org.apache.kafka.tools.FeatureCommand", "upgrade",
			"--release-version", "4.4")
		if err == nil && res.Code != 0 {
			err = errors.New(res.Stdout + res.Stderr)
		}
		return err
	})
}

func TestLossesNeedConsentAndDedicationIsRemembered(t *testing.T) {
	t.Parallel()
	const topic = "consent-orders"
	a := kafka.Start(t, kafka.Options{})
	fix := newFixtureFor(t, a, NodeOptions{Properties: settings(config.QuarantineRetentionMs + "=0")})
	fix.createTopic(topic, 1, 1)
	fix.produceToSource(topic, Records{Count: 10})
	fix.createMirror("m")
	toC := fix.addTarget(kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID}), topic)
	toA := toC.reversed()
	requireConsent := func(w *fedTarget, loss string, args ...string) {
		_, err := w.write(topic)
		require.NoError(t, err)
		refusal := w.kagami(1, append(args, "--yes", acceptAnyRisk)...)
		require.Regexp(t, `(?s)Losses.*`+loss+`.*use --accept-data-loss`, refusal)
		_, err = w.write(topic)
		require.NoError(t, err, "the topic is not locked")
		w.runPrinted(refusal)
		w.awaitReversed(topic)
	}

	toC.kagami(0, "target", "remove", "--yes")
	toC.promote(0, "--accept-data-loss")
	requireConsent(toC, "1 record of "+topic+" is only on the target", "target", "add", "--dedicated", toC.settings)
	toC.kagami(0, "failover", "--yes")
	requireConsent(toA, "the quarantine is disabled", "reverse", "--target", a.Bootstrap(), "--lock-out-writers")
	require.Contains(t, toA.kagami(0, "target", "status"), "shared with other users")

	toA.kagami(0, "switchover", "--yes", "--quiet-period", "1s")
	toA.kagami(0, "reverse", "--yes", "--no-target")
	toC.awaitProtected()
	require.Contains(t, toC.kagami(0, "reverse", "--dry-run", "--dedicated=false"), "shared with other users")
	require.Contains(t, toC.kagami(0, "reverse", "--yes"), "dedicated to this mirror")
}

// The mirror m feeds a cluster, and the mirror back hands a topic back to it, while one of its three nodes is down.
func TestHostThatIsDownIsOnlyANote(t *testing.T) {
	t.Parallel()
	const fed, returned = "degraded-orders", "returned-orders"
	c := startTargetCluster(t, kafka.Latest)
	fix := newFixture(t, NodeOptions{Properties: settings("log.retention.check.interval.ms=200")})
	fix.createTopic(fed, 3, 1)
	fix.createMirror("m")
	w := fix.addTarget(c, fed, "--target", c.Addr(1))
	back := w.reversed()
	back.mirror = "back"
	back.createTopic(returned, 1, 3, "segment.bytes=1048576")
	back.produceToSource(returned, Records{Count: 1000, Size: 2000, Random: true})
	back.commitOffset(back.a, "returned-app", returned, 1000)
	back.createMirror("back", "mirror.topic.properties.exclude"+"=retention.bytes")
	back.start("back", returned)
	back.awaitEqual(returned)

	require.NoError(t, c.Stop(1))
	w.awaitOutput("no bootstrap server of the target responds", 0, "status")
	w.awaitOutput("controller "+c.Controllers()[0]+" does not respond", 0, "status")
	w.kagami(0, "failover", "--yes")

	// Kagami loses older records as the standby, and the applications then delete the rest.
	fix.alterTopic(fix.b, returned, map[string]*string{"retention.bytes": new("1")})
	back.awaitStatus("the copy lacks older records")
	fix.alterTopic(fix.b, returned, map[string]*string{"retention.bytes": new("-1")})
	back.kagami(0, "failover", "--yes")
	deleted, err := fix.b.Admin.DeleteRecords(w.ctx, kadm.OffsetsList{{Topic: returned, At: 1000}}.Offsets())
	require.NoError(t, errors.Join(err, deleted.Error()))
	require.NoError(t, Produce(w.ctx, fix.bootstrap(), returned, Records{Count: 10}))

	refusal := back.kagami(1, "reverse", "--yes")
	require.Regexp(t, `(?s)Notes.*outside the ISR.*Losses.*up to 1000 records of `+returned+` are older`, refusal)
	back.runPrinted(refusal)
	back.kagami(0, "switchover", "--yes")
	require.NoError(t, c.Restart(w.ctx, 1))
	w.awaitPartitions(returned, "all replicas in sync", func(p kadm.PartitionDetail) bool { return len(p.ISR) == 3 })
	require.Len(t, fix.snapshotLogs(back.a, returned)[messages.TopicPartition{Topic: returned}].records[1], 10)
}
