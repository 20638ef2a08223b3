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
			"sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512", "sasl.mechanism.controller.protocol=PLAIN",
			"listener.name.sasl_plaintext.plain.sasl.jaas.config="+brokerLogin,
			"listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config="+scramListener,
			"listener.name.controller.plain.sasl.jaas.config="+brokerLogin,
			"listener.name.controller.scram-sha-512.sasl.jaas.config="+scramListener,
			"authorizer.class.name="+standardAuthorizer, "super.users=User:ANONYMOUS;User:broker",
		),
	})
	fix := newFixture(t, NodeOptions{})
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
		const login = "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username=%q password=%q;"
		w.settings = "--target-config=" + fix.writeMirrorConfig(
			"bootstrap.servers="+secured, "security.protocol=SASL_PLAINTEXT", "sasl.mechanism=SCRAM-SHA-512",
			fmt.Sprintf(login, "broker-user", passwords["broker-user"]),
			fmt.Sprintf("controller."+login, "controller-user", passwords["controller-user"]))
	}
	for _, user := range []string{"broker-user", "controller-user"} {
		setPassword(user, "first-secret")
		w.onC(0, "acl", "grant", "guest", "User:"+user)
	}
	w.onC(0, "acl", "add", "--allow-principal", "User:shop", "--producer", "--consumer", "--topic", topic, "--group", "*")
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
		t.Log(shown)
		require.Regexp(t, `(?s)`+text+`.*would not finish.*`+text+`.*--to kagami`, shown)
		require.NotContains(t, shown, "-secret")
	}
	denial := literalACLs().Topics(topic).Deny("User:broker-user").DenyHosts("*").Operations(kadm.OpAlterConfigs)
	created, err := admin.CreateACLs(w.ctx, denial)
	require.NoError(t, errors.Join(err, created[0].Err))
	awaitRisk("lacks ALTER_CONFIGS")
	_, err = admin.DeleteACLs(w.ctx, denial)
	require.NoError(t, err)
	w.awaitProtected()

	setPassword("controller-user", "second-secret")
	awaitRisk("new logins to the target's active controller")
	setPassword("broker-user", "second-secret")
	awaitRisk("new logins to the target's broker")
	w.kagami(0, "target", "add", w.settings)
	w.awaitProtected()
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
		res, err := w.onTarget.source.Tool(w.ctx, "org.apache.kafka.tools.FeatureCommand", "upgrade", "--release-version", "4.4")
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
	requireConsent(toA, "the quarantine is disabled", "reverse", "--target", a.Bootstrap())
	require.Contains(t, toA.kagami(0, "target", "status"), "shared with other users")

	toA.kagami(0, "switchover", "--yes", "--quiet-period", "1s")
	toA.kagami(0, "reverse", "--yes", "--no-target")
	toC.awaitProtected()
	require.Contains(t, toC.kagami(0, "reverse", "--dry-run", "--dedicated=false"), "shared with other users")
	require.Contains(t, toC.kagami(0, "reverse", "--yes"), "dedicated to this mirror")
}
