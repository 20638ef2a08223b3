//go:build integration

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// obstacleTest is a return from three nodes to a Kafka cluster with ACLs, to which the guest logs in with SCRAM.
type obstacleTest struct {
	*fedTarget
	secured   string // the address of Kafka's SASL listener
	guestPort int
}

func TestReturnReportsItsObstaclesBeforeTheSwitchover(t *testing.T) {
	t.Parallel()
	ports, err := proc.Ports(2)
	require.NoError(t, err)
	w := obstacleTest{secured: proc.Addr(ports[0]), guestPort: ports[1]}
	authorizer := "authorizer.class.name=" + standardAuthorizer
	superUsers := "super.users=User:ANONYMOUS"
	a := kafka.Start(t, kafka.Options{Listeners: []string{"SASL_PLAINTEXT://" + w.secured}, Properties: settings(
		patientController, authorizer, superUsers, "sasl.enabled.mechanisms=SCRAM-SHA-512",
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
		"listener.name.sasl_plaintext.scram-sha-512.sasl.jaas.config="+scramListener,
	)})
	nodes := StartCluster(t, ClusterOptions{Direct: true, Properties: settings(authorizer, superUsers)})
	w.fedTarget = newClusterFixtureFor(t, a, nodes).forTarget("m", a)
	w.setGuestPassword("first-secret")
	w.onC(0, "acl", "grant", "guest", "User:guest")
	require.NoError(t, addACLs(w.ctx, w.a, shopWrites(kmsg.ACLPermissionTypeAllow)))
	for _, topic := range []string{"k-orders", "k-deleted", "k-recreated"} {
		w.createTopic(topic, 1, 1, "retention.ms=3600000000")
		w.produceToSource(topic, Records{Count: 10})
	}
	w.createMirror("m", "mirror.users.exclude=guest")
	w.kagami(0, "mirror", "start", "--topics", "k-.*")
	w.awaitProtected()
	w.kagami(0, "failover", "--yes")
	require.NoError(t, Produce(w.ctx, w.bootstrap(), "k-orders", Records{Count: 10, From: 100}))

	w.checkDeletedTopics()
	w.checkNewTopic()
	w.checkDenial()
	w.checkMissingUser()
	w.checkChangedPassword()
	logs := w.snapshotLogs(w.b, "k-orders", "k-recreated", "k-late")
	w.finishReturn("m")
	w.requireReturned(logs)
	w.awaitRetention("3600000000")

	lock := messages.TargetLock()[messages.LockSize]
	altered, err := w.a.Admin.AlterTopicConfigs(w.ctx,
		[]kadm.AlterConfig{{Name: messages.LockSize, Value: &lock}}, "k-late")
	require.NoError(t, errors.Join(err, altered[0].Err))
	w.awaitOutput(`"source-locked"`, 1, "status", "--json")
}

func shopWrites(permission kmsg.ACLPermissionType) aclBinding {
	return aclBinding{
		kmsg.ACLResourceTypeTopic, kmsg.ACLResourcePatternTypePrefixed, "k-", "User:shop", "*",
		kmsg.ACLOperationWrite, permission,
	}
}

func (w obstacleTest) setPassword(side *Side, user, password string) {
	altered, err := side.Admin.AlterUserSCRAMs(w.ctx, nil, []kadm.UpsertSCRAM{
		{User: user, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: password},
	})
	require.NoError(w.t, errors.Join(err, altered.Error()))
	w.awaitApplied()
}

// awaitApplied waits until Kafka's broker has applied all earlier changes. Unlike createTopic, it does not ask the
// guest.
func (w obstacleTest) awaitApplied() {
	marker := fmt.Sprint("marker-", messages.NewTopicID())
	create := kmsg.NewPtrCreateTopicsRequest()
	create.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: marker, NumPartitions: 1, ReplicationFactor: 1}}
	_, err := create.RequestWith(w.ctx, w.a.cl.Broker(1))
	require.NoError(w.t, err)
	testkit.Eventually(w.t, func() bool {
		list := kmsg.NewPtrMetadataRequest()
		list.Topics = []kmsg.MetadataRequestTopic{{Topic: &marker}}
		listed, err := list.RequestWith(w.ctx, w.a.cl.Broker(1))
		return err == nil && listed.Topics[0].ErrorCode == 0
	}, "the broker knows "+marker)
}

func (w obstacleTest) setGuestPassword(password string) {
	w.setPassword(w.a, "guest", password)
	const login = "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required " +
		`username="guest" password=%q;`
	w.settings = w.targetConfig(
		"bootstrap.servers="+w.secured, "security.protocol=SASL_PLAINTEXT", "sasl.mechanism=SCRAM-SHA-512",
		fmt.Sprintf(login, password), "controller.security.protocol=PLAINTEXT", fmt.Sprint("guest.port=", w.guestPort))
}

func (w obstacleTest) awaitRetention(want string) {
	testkit.Eventually(w.t, func() bool {
		got, _ := w.topicConfig(w.a, "k-orders", "retention.ms")
		return got == want
	}, "Kafka has the retention "+want)
}

// requireRefused requires that the dry run and the switchover fail at the first attempt, and returns the output.
func (w obstacleTest) requireRefused(text string, args ...string) (out string) {
	w.t.Helper()
	for _, mode := range []string{"--dry-run", "--yes"} {
		out = w.kagami(1, append([]string{"switchover", mode}, args...)...)
		require.Contains(w.t, out, text)
	}
	require.Equal(w.t, messages.ReturnCopying, w.returnStatus("m").Step())
	return out
}

func (w obstacleTest) requireRisk(text string) {
	w.t.Helper()
	for _, command := range []string{"check", "status"} {
		out := strings.Join(strings.Fields(w.kagami(1, command)), " ")
		require.Contains(w.t, out, text, command)
	}
}

func (w obstacleTest) checkDeletedTopics() {
	deleted, err := w.b.Admin.DeleteTopics(w.ctx, "k-deleted", "k-recreated")
	require.NoError(w.t, errors.Join(err, deleted.Error()))
	w.createLocalTopic("k-recreated", 1, -1)
	require.NoError(w.t, Produce(w.ctx, w.bootstrap(), "k-recreated", Records{Count: 3, Seed: 1}))
	w.awaitOutput(`"local-namesake"`, 1, "status", "--json")
	plan := w.runJSON(1, "m", "reverse --yes --lock-out-writers", w.settings, acceptAnyRisk)
	w.requireRefusals(plan, "--replace k-recreated")
	require.Regexp(w.t, "(?m)delete them there.*: k-deleted$", strings.Join(plan.Notes, "\n"))
	w.kagami(0, "reverse", "--yes", "--lock-out-writers", w.settings, acceptAnyRisk,
		"--replace=k-recreated")
	w.awaitReturn("m", func(r messages.TargetReport) bool { return r.Ready })
	w.awaitRetention(messages.RetentionHold()["retention.ms"])
}

func (w obstacleTest) checkNewTopic() {
	w.createLocalTopic("k-late", 1, -1)
	require.NoError(w.t, Produce(w.ctx, w.bootstrap(), "k-late", Records{Count: 4}))
	w.awaitReturn("m", func(r messages.TargetReport) bool { return len(r.Topics) == 3 })

	// The guest keeps its port for a while, and another node plans the next return.
	other := int(w.returnStatus("m").Node)%len(w.nodes.IDs()) + 1
	w.kagami(0, "target", "remove", "--yes")
	req := wire.NewPtrManageTargetRequest()
	req.Request, _ = json.Marshal(messages.TargetRequest{
		Action: messages.TargetPlan, Mirror: "m", LockOutWriters: true,
		Reverse: &messages.ReverseOptions{Topics: []string{"k-late"}},
	})
	resp, err := req.RequestWith(w.ctx, w.adm.Kgo().Broker(other))
	require.NoError(w.t, err)
	var plan messages.TargetReport
	require.NoError(w.t, json.Unmarshal(resp.Report, &plan))
	w.requireRefusals(plan)
	w.startReturn("m", acceptAnyRisk)
}

// checkDenial fences the target, and then runs the command that the refusal prints.
func (w obstacleTest) checkDenial() {
	const risk = "DENY ACL that would refuse applications"
	require.NoError(w.t, addACLs(w.ctx, w.a, shopWrites(kmsg.ACLPermissionTypeDeny)))
	w.awaitApplied()
	options := regexp.MustCompile(
		`kafka-acls.sh --bootstrap-server \S+ (.*)`,
	).FindStringSubmatch(
		w.requireRefused(risk),
	)
	w.requireRisk(risk)
	args := strings.Fields(strings.ReplaceAll(options[1], "'", ""))
	res, err := JavaTool(w.ctx, kafka.ACLs, append(args, "--force", "--bootstrap-server", w.source.Bootstrap())...)
	require.NoError(w.t, err)
	require.Zero(w.t, res.Code, res.Stdout+res.Stderr)
	w.awaitApplied()
}

func (w obstacleTest) checkMissingUser() {
	const risk = "create them there: shop"
	w.setPassword(w.b, "auditor", "unused-secret") // it has no ACL, and would be listed first
	w.setPassword(w.b, "shop", "shop-secret")
	w.requireRisk(risk)
	w.requireRefused(risk)
	w.setPassword(w.a, "shop", "shop-secret")
	w.kagami(0, "switchover", "--dry-run")
}

func (w obstacleTest) checkChangedPassword() {
	w.setGuestPassword("second-secret")
	out := w.kagami(1, "switchover", "--dry-run")
	require.Regexp(w.t, "(?s)would not finish.*logins? to the target's broker", out)
	out += w.kagami(1, "switchover", "--yes", "--timeout=6s")
	require.Equal(w.t, messages.ReturnCopying, w.returnStatus("m").Step(), "a repair must not pause writes")
	w.awaitOutput("give kagami reverse the new settings", 1, "check", "--json")
	w.requireRisk("new logins to the target's broker")
	require.NotContains(w.t, out, "-secret")
	w.kagami(0, "reverse", "--yes", w.settings)
}
