//go:build integration

package e2e

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

func TestTargetIsCheckedInsteadOfKagami(t *testing.T) {
	t.Parallel()
	const topic, note = "checked-orders", "auto.create.topics.enable is true on the source, but false on the target"
	open := func() map[string]string {
		return settings("authorizer.class.name="+standardAuthorizer, "allow.everyone.if.no.acl.found=true",
			"auto.create.topics.enable=true")
	}
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{Properties: open()}), NodeOptions{Properties: open()})
	fix.createTopic(topic, 1, 1)
	fix.produceToSource(topic, Records{Count: 5})
	fix.createMirror("m")
	c := open()
	c["auto.create.topics.enable"] = "false"
	c["super.users"] = "User:ANONYMOUS"
	w := fix.forTarget("m", kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID, Properties: c}))
	w.kagami(0, "mirror", "start", "--topics", topic)
	w.awaitProtected()
	w.kagami(0, "target", "add", "--yes", acceptAnyRisk, w.settings)
	w.awaitOutput("which Kafka does not reveal", 1, "check")
	w.kagami(0, "waive", "acl-missing-topic")
	w.awaitProtected()
	require.Contains(t, w.kagami(0, "check"), note)

	everyone := func() *kadm.ACLBuilder {
		return kadm.NewACLs().Topics(topic).ResourcePatternType(kadm.ACLPatternLiteral)
	}
	for _, acl := range []*kadm.ACLBuilder{
		everyone().Allow("User:*").Operations(kadm.OpAll), everyone().Deny("User:*").Operations(kadm.OpWrite),
	} {
		results, err := fix.a.Admin.CreateACLs(w.ctx, acl)
		require.NoError(t, errors.Join(err, results[0].Err))
	}
	w.awaitOutput("an ACL denies everyone reading or writing, so applications would be refused on the target", 1,
		"status")
	require.Contains(t, w.kagami(0, "switchover", "--yes", "--quiet-period", "1s"), note)
	_, err := w.write(topic)
	require.NoError(t, err)
}

func TestTargetThatWouldRefuseTheApplicationsIsARisk(t *testing.T) {
	t.Parallel()
	const topic = "refused-orders"
	strict := settings("authorizer.class.name="+standardAuthorizer, "super.users=User:ANONYMOUS")
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{Properties: strict}), NodeOptions{})
	fix.createTopic(topic, 1, 1)
	results, err := fix.a.Admin.CreateACLs(fix.ctx,
		literalACLs().Topics(topic).Allow("User:shop").Operations(kadm.OpAll))
	require.NoError(t, errors.Join(err, results[0].Err))
	producer := fix.dial(fix.source.Bootstrap(), kgo.TransactionalID("shop"), kgo.TransactionTimeout(10*time.Minute))
	require.NoError(t, errors.Join(producer.BeginTransaction(),
		producer.ProduceSync(fix.ctx, &kgo.Record{Topic: topic}).FirstErr(),
		producer.EndTransaction(fix.ctx, kgo.TryCommit)))
	fix.createMirror("m")
	strict["transaction.max.timeout.ms"] = "60000"
	w := fix.forTarget("m", kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID, Properties: strict}))
	w.kagami(0, "mirror", "start", "--topics", topic)
	w.awaitEqual(topic)
	require.Contains(t, w.kagami(1, "target", "add", "--yes", w.settings),
		"this cluster has none and so copies no ACLs")
	w.kagami(0, "target", "add", "--yes", acceptAnyRisk, w.settings)
	w.awaitOutput("no ACL on the target allows reading or writing", 1, "check")
	w.awaitOutput("than the target allows", 1, "check")
}

func TestGrantsToOperatorsDoNotHideThatApplicationsWouldBeRefused(t *testing.T) {
	t.Parallel()
	const topic, group = "ungranted-orders", "ungranted-shop"
	const topicRisk, groupRisk = " allows reading or writing", " allows joining or committing"
	strict := func() map[string]string {
		return settings("authorizer.class.name="+standardAuthorizer, "super.users=User:ANONYMOUS")
	}
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{}), NodeOptions{Properties: strict()})
	fix.createTopic(topic, 1, 1)
	testkit.Await(t, "a commit", func() error {
		return fix.a.Admin.CommitAllOffsets(fix.ctx, group, kadm.OffsetsList{{Topic: topic, LeaderEpoch: -1}}.Offsets())
	})
	fix.createMirror("m")
	w := fix.forTarget("m", kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID, Properties: strict()}))
	onKagami := func(code int, args ...string) string {
		res, err := Run(w.ctx, "kagami", append(args, "--bootstrap-server", w.bootstrap())...)
		require.NoError(t, err)
		require.Equal(t, code, res.Code, "%v: %s%s", args, res.Stdout, res.Stderr)
		return res.Stdout
	}
	onKagami(0, "acl", "grant", "oncall", "User:oncall")
	for _, role := range []string{"mirror", "guest"} {
		onKagami(0, "acl", "grant", role, "User:"+role)
		w.onC(0, "acl", "grant", role, "User:"+role)
	}
	grant := []string{"acl", "add", "--allow-principal", "User:shop", "--consumer", "--topic", topic, "--group", group}

	w.kagami(0, "mirror", "start", "--topics", topic)
	w.awaitOutput("no ACL here"+topicRisk, 1, "check")
	w.awaitOutput("no ACL here"+groupRisk, 1, "check")
	onKagami(0, grant...)
	w.awaitProtected()

	w.kagami(0, "target", "add", "--yes", acceptAnyRisk, w.settings)
	w.awaitOutput("no ACL on the target"+topicRisk, 1, "check")
	w.awaitOutput("no ACL on the target"+groupRisk, 1, "check")
	w.onC(0, grant...)
	w.awaitProtected()
}

func TestTargetGetsMinInSyncReplicasAndProgressAfterRecords(t *testing.T) {
	t.Parallel()
	const rows, strict, late, progress = "cdc-rows", "cdc-strict", "cdc-late", "cdc-connect-offsets"
	fix := newFixture(t, NodeOptions{})
	fix.createTopic(rows, 1, 1, "min.insync.replicas=2")
	fix.createTopic(strict, 1, 1, "min.insync.replicas=3")
	fix.createTopic(progress, 1, 1)
	fix.produceToSource(progress, Records{Count: 1})
	fix.createMirror("m")
	w := fix.forTarget("m", kafka.Start(t, kafka.Options{
		Brokers: 3, ClusterID: kafka.OtherClusterID, Properties: settings("min.insync.replicas=1"),
	}))
	w.kagami(0, "mirror", "start", "--topics", "cdc-.*")
	w.awaitProtected()
	const noSpare = "a failover waits while one of those brokers is down"
	require.Contains(t, w.kagami(0, "target", "add", "--dry-run", "--replication-factor", "1", w.settings), noSpare)
	plan := w.kagami(0, "target", "add", "--yes", w.settings)
	require.Contains(t, plan, strict+" (1 instead of 3)")
	require.NotContains(t, plan, noSpare)
	w.awaitProtected()
	w.awaitOutput("run kagami target status", 0, "mirror", "describe")

	// The target cannot get the records of a topic whose name it uses itself.
	w.onTarget.createTopic(late, 1, 3)
	fix.createTopic(late, 1, 1)
	w.awaitStatus("another topic of that name")
	fix.produceToSource(late, Records{Count: 100})
	fix.produceToSource(progress, Records{Count: 1, From: 1})
	w.awaitEqual(progress)
	fix.produceToSource(rows, Records{Count: 100})
	w.awaitFed([]int{1, 2, 3}, rows)
	w.runFor(3 * time.Second)
	require.EqualValues(t, 1, w.endOffset(w.onTarget.a, progress, 0))
	require.Contains(t, w.kagami(1, "failover", "--dry-run"), late)

	w.kagami(0, "mirror", "alter", "--set", "mirror.topics.exclude="+late)
	_, err := w.b.Admin.DeleteTopic(w.ctx, late)
	require.NoError(t, err)
	w.awaitFed([]int{1, 2, 3}, progress)
	w.awaitProtected()
	_, err = w.write(late)
	require.NoError(t, err)

	require.NoError(t, w.node.Kill9())
	w.promote(0)
	w.awaitOverride(rows, "min.insync.replicas", "2")
	w.awaitOverride(strict, "min.insync.replicas", "")
}

// Strimzi's operator unregisters unknown brokers at every reconciliation. Here that also happens during the handover.
func TestTargetThatKeepsUnregisteringTheGuestIsProtectedAndTakesOver(t *testing.T) {
	t.Parallel()
	const topic = "unregistered-orders"
	fix := newClusterFixture(t, ClusterOptions{})
	fix.createTopic(topic, 3, 1)
	fix.createMirror("m")
	w := fix.addTarget(startTargetCluster(t, kafka.Latest), "unregistered-")
	report, err := w.adm.Target(w.ctx, messages.TargetRequest{Action: messages.TargetStatus, Mirror: "m"})
	require.NoError(t, err)
	// unregister removes the guest as soon as it has registered. Kafka refuses the request until then.
	unregister := func() {
		testkit.Await(t, "a registered guest", func() error {
			resp, err := (&kmsg.UnregisterBrokerRequest{BrokerID: report.Guest.BrokerID}).RequestWith(w.ctx,
				w.onTarget.a.cl)
			if err != nil {
				return err
			}
			return kerr.ErrorForCode(resp.ErrorCode)
		})
	}
	for range 3 {
		unregister()
		fix.produceToSource(topic, Records{Count: 100})
		w.awaitFed([]int{1, 2, 3}, topic)
	}
	require.Contains(t, w.kagami(0, "status"), "keeps unregistering the guest")

	fix.produceToSource(topic, Records{Count: 100})
	w.awaitEqual(topic)
	unregister()
	done := make(chan struct{})
	var failover kafka.Result
	go func() {
		defer close(done)
		failover, err = Run(w.ctx, "kagami", "failover", "--yes", "--bootstrap-server", w.bootstrap())
	}()
	// The handover begins with the offset jump. It cannot end meanwhile, because the guest never gets to lead again.
	for w.endOffset(w.b, topic, 0) <= 400 {
		unregister()
	}
	unregister()
	<-done
	require.NoError(t, err)
	require.Zero(t, failover.Code, failover.Stdout+failover.Stderr)
	w.awaitCopies([]int{1, 2, 3}, topic)
	w.requireNoTrace(topic)
	_, err = w.write(topic)
	require.NoError(t, err)
}
