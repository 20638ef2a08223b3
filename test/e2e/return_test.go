//go:build integration

package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/kafka/leak"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// patientController keeps Kafka's controller from fencing a broker on a busy machine.
const patientController = "broker.session.timeout.ms=60000"

func TestReturnToSecureKafka(t *testing.T) {
	t.Parallel()
	target := kafka.Start(t, kafka.Options{Brokers: 3, Secure: true, Properties: settings(
		// No elections on a busy machine.
		patientController, "controller.quorum.fetch.timeout.ms=30000", "controller.quorum.request.timeout.ms=10000",
	)})
	w := newRoundTrip(newClusterFixtureFor(t, target, StartCluster(t, ClusterOptions{Direct: true})), "m")
	w.checkRefusals()
	w.diverge()
	// The clients use the inter-broker listener, which is a risk.
	started := w.beginWayBack(acceptAnyRisk)
	w.checkGuestListener(started.GuestAddress)
	w.checkGuestForwardsAsTheClient()
	w.checkJavaAdmin()
	w.checkNoSecrets()
	w.endWayBack()
	w.checkNoSecrets()
	w.repeat(acceptAnyRisk)
	t.Run("one node", func(t *testing.T) {
		newFixtureFor(t, target, NodeOptions{Properties: settings("log.cleaner.backoff.ms=100")}).checkUnusualLogs()
	})
	for _, id := range w.nodes.IDs() {
		require.False(t, w.hasLogged(id, "cannot reach the target's active controller"),
			"finding the active controller is not a problem")
	}
}

func TestReturnToKafka39(t *testing.T) {
	t.Parallel()
	target := kafka.Start(t, kafka.Options{Version: kafka.V39, Properties: settings(patientController)})
	t.Run("one node", func(t *testing.T) {
		w := newRoundTrip(newFixtureFor(t, target, NodeOptions{}), "one")
		w.diverge()
		refused := w.runJSON(1, w.mirror, "reverse --yes")
		require.Empty(t, refused.Phase)
		require.Contains(t, strings.Join(refused.RiskLines(), "\n"), "cannot be cordoned")
		w.awaitRestored()
		w.beginWayBack(acceptAnyRisk)
		w.endWayBack()
		w.repeat(acceptAnyRisk)
	})
	if t.Failed() {
		return // A guest may still be registered, and would get partitions of the next topics.
	}
	t.Run("three nodes", func(t *testing.T) {
		w := newRoundTrip(newClusterFixtureFor(t, target, StartCluster(t, ClusterOptions{Direct: true})), "three")
		w.diverge()
		w.beginWayBack(acceptAnyRisk)
		w.endWayBack()
	})
}

// Kagami mirrors a cluster in ZooKeeper mode and hands the topics to a new, empty one.
func TestReturnMigratesKafka21ToEmptyCluster(t *testing.T) {
	t.Parallel()
	const orders, high, empty = "orders", "high", "empty"
	topics := []string{orders, high, empty}
	authorizer := settings("authorizer.class.name="+standardAuthorizer, "super.users=User:ANONYMOUS", patientController)
	old := newFixtureFor(t, kafka.Start(t, kafka.Options{Version: kafka.V21}), NodeOptions{Properties: settings(
		"authorizer.class.name="+standardAuthorizer, "super.users=User:ANONYMOUS")})
	old.createTopic(orders, 2, 1, "retention.ms=3600000000", "max.message.bytes=2000000", "message.format.version=2.1")
	old.createTopicAtHighOffset(high, 1)
	old.createTopicAtHighOffset(empty, 1)
	old.produceToSource(high, Records{Count: 100})
	old.produceToSource(orders, Records{Count: 200, Headers: 2})
	_, err := ProduceTransactions(old.ctx, old.source.Bootstrap(), orders, 3, false)
	require.NoError(t, err)
	old.createMirror("m")
	old.start("m", topics...)
	old.failOver("m", topics...)
	require.NoError(t, Produce(old.ctx, old.bootstrap(), orders, Records{Count: 100, From: 1000}))
	old.commitOffset(old.b, "app", high, highOffset+60)
	acl := aclBinding{
		kmsg.ACLResourceTypeTopic, kmsg.ACLResourcePatternTypePrefixed, "ord", "User:app", "*", kmsg.ACLOperationRead,
		kmsg.ACLPermissionTypeAllow,
	}
	require.NoError(t, addACLs(old.ctx, old.b, acl))
	old.requireRefusals(old.runJSON(1, "m", "reverse --dry-run"), "ZooKeeper mode")
	require.NoError(t, old.source.Close())

	w := &fixture{t: t, node: old.node, source: kafka.Start(t, kafka.Options{Properties: authorizer})}
	w.connect(testTimeout)
	logs := w.snapshotLogs(w.b, topics...)
	producer := w.newProducerID()
	require.Equal(t, producer, producerOf(logs[messages.TopicPartition{Topic: high}].batches),
		"both clusters begin with the same producer ID")
	target := w.targetConfig("bootstrap.servers=" + w.source.Bootstrap())
	w.runJSON(0, "m", "reverse --dry-run", target)
	// The broker creates an internal topic in the background, but before any topic that is requested later.
	w.createTopic("later", 1, 1)
	created, err := w.a.Admin.ListTopicsWithInternal(w.ctx)
	require.NoError(t, err)
	require.Equal(t, []string{"later"}, created.Names(), "a plan changes nothing")
	w.startReturn("m", target, "--dedicated", acceptAnyRisk)
	w.switchBack("m")
	w.requireReturned(logs)
	require.Equal(t, highOffset+60, w.committedOffset(w.a, "app", high))
	// The failover has added a marker to the log that had a producer, and none to the empty one.
	require.Equal(t, highOffset+101, w.produceFirstBatch(w.a, high, producer))
	require.Equal(t, highOffset, w.produceFirstBatch(w.a, empty, producer))
	for key, want := range settings("retention.ms=3600000000", "max.message.bytes=2000000") {
		got, _ := w.topicConfig(w.a, orders, key)
		require.Equal(t, want, got, key)
	}
	var acls []string
	testkit.Eventually(t, func() bool {
		acls, err = listACLs(w.ctx, w.a)
		return err == nil && len(acls) > 0
	}, "the broker applies the ACL")
	require.Equal(t, []string{acl.String()}, acls)

	// The mirror's source is still the old cluster, so Kagami keeps the topics read-only until the reversal.
	w.awaitState("m", "STOPPED", topics...)
	require.Error(t, Produce(w.ctx, w.bootstrap(), orders, Records{Count: 1}, kgo.DisableIdempotentWrite(),
		kgo.RecordRetries(0)))
	require.Equal(t, logs, w.snapshotLogs(w.b, topics...))

	onNew := w.forTarget("m", w.source)
	onNew.takeNextStep("reverse", cycle.Always)
	w.produceToSource(orders, Records{Count: 10, From: 2000})
	onNew.awaitProtected()
	require.NoError(t, AwaitEnds(w.ctx, w.a, w.b, topics...))
	require.Equal(t, w.snapshotLogs(w.a, topics...), w.snapshotLogs(w.b, topics...))
	require.Contains(t, onNew.kagami(0, "status"), "Mirror m of "+w.source.Bootstrap()+" is protected")
}

// checkUnusualLogs hands back logs whose beginnings differ between the clusters, a log that Kagami has
// compacted, a batch above the target's size limit, an empty topic and a share group. Its user has only
// the ACLs that the runbook lists.
func (fix *fixture) checkUnusualLogs() {
	const trimmedHere, emptiedHere, trimmedThere, trimmedTail, emptiedThere = "trimmed-here", "emptied-here", "trimmed-there", "trimmed-tail", "emptied-there"
	const cleaned, large, created = "cleaned-here", "large", "empty"
	t := fix.t
	topics := []string{trimmedHere, emptiedHere, trimmedThere, trimmedTail, emptiedThere, cleaned, large}
	for _, topic := range topics {
		fix.createTopic(topic, 1, 3, "min.insync.replicas=2")
		fix.produceToSource(topic, Records{Count: 100, Keys: 10})
	}
	fix.createMirror("m")
	fix.start("m", topics...)
	fix.failOver("m", topics...)
	alter := func(topic string, configs ...string) {
		for key, value := range settings(configs...) {
			res, err := fix.b.Admin.AlterTopicConfigs(fix.ctx, []kadm.AlterConfig{{Name: key, Value: &value}}, topic)
			require.NoError(t, errors.Join(err, res[0].Err))
		}
	}
	alter(large, "max.message.bytes=8000000")
	alter(cleaned, "cleanup.policy=compact", "segment.ms=1", "min.cleanable.dirty.ratio=0")
	for _, topic := range topics {
		fix.produceToSource(topic, Records{Count: 100, From: 100, Keys: 10})
		require.NoError(t, Produce(fix.ctx, fix.bootstrap(), topic, Records{Count: 200, From: 1000, Keys: 10}))
	}
	require.NoError(t, Produce(fix.ctx, fix.bootstrap(), large, Records{Count: 1, Size: 6 << 20, Random: true},
		kgo.ProducerBatchMaxBytes(7<<20)))
	testkit.Await(fix.t, "compaction on Kagami", func() error {
		if log := fix.snapshotLogs(fix.b, cleaned)[messages.TopicPartition{Topic: cleaned}]; strings.HasPrefix(
			log.records[0][0], "0 ") {
			return errors.New("the first record still exists")
		}
		return nil
	})
	alter(cleaned, "min.compaction.lag.ms="+noCompaction)
	fix.deleteRecords(trimmedThere, 0, 57)
	fix.deleteRecords(trimmedTail, 0, 157)
	fix.deleteRecords(emptiedThere, 0, 200)
	var before kadm.Offsets
	before.AddOffset(trimmedHere, 0, 257, -1)
	before.AddOffset(emptiedHere, 0, 301, -1)
	deleted, err := fix.b.Admin.DeleteRecords(fix.ctx, before)
	require.NoError(t, errors.Join(err, deleted.Error()))
	share := kmsg.NewPtrAlterShareGroupOffsetsRequest()
	share.GroupID = "share"
	share.Topics = []kmsg.AlterShareGroupOffsetsRequestTopic{{
		Topic: large, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: 222}},
	}}
	altered, err := share.RequestWith(fix.ctx, fix.b.cl)
	require.NoError(t, err)
	require.NoError(t, kerr.ErrorForCode(altered.ErrorCode))

	awaitRestored := fix.rememberTargetSettings(topics[:5]...) // The configs of the others follow Kagami's.
	fix.createLocalTopic(created, 1, 1)
	fix.commitOffset(fix.b, "app", large, 150)
	all := append(topics, created)
	fix.startReturn("m", fix.grantDocumentedACLs(all, "app", "share"), acceptAnyRisk,
		"--topics", strings.Join(all, ","))
	logs := fix.snapshotLogs(fix.b, all...)
	kept := messages.TopicPartition{Topic: trimmedThere}
	logs[kept], err = fix.readRange(fix.b, kept, Ends{57, 301}, 301) // Only the difference is copied.
	require.NoError(t, err)
	fix.finishReturn("m")
	awaitRestored()
	fix.requireReturned(logs)
	limit, _ := fix.topicConfig(fix.a, large, "max.message.bytes")
	require.Equal(t, "8000000", limit)
	require.EqualValues(t, 150, fix.committedOffset(fix.a, "app", large))
	for topic, from := range map[string]int64{trimmedHere: 100, emptiedHere: 100, trimmedThere: 100, trimmedTail: 157} {
		q, err := fix.adm.ListQuarantine(fix.ctx, topic)
		require.NoError(t, err)
		require.True(t, slices.ContainsFunc(q.Entries, func(e client.QuarantineEntry) bool {
			return e.Reason == messages.RemovalTargetTail && e.StartOffset == from && e.EndOffset == 200
		}), "%+v", q.Entries)
		require.Equal(t, topic == trimmedHere ||
			topic == emptiedHere, slices.ContainsFunc(q.Entries, func(e client.QuarantineEntry) bool {
			return e.Reason == messages.RemovalTargetRecopy && e.StartOffset == 0 && e.EndOffset == 100
		}), "%+v", q.Entries)
	}
	describe := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
	describe.Groups = []kmsg.DescribeShareGroupOffsetsRequestGroup{{
		GroupID: "share",
		Topics:  []kmsg.DescribeShareGroupOffsetsRequestGroupTopic{{Topic: large, Partitions: []int32{0}}},
	}}
	described, err := describe.RequestWith(fix.ctx, fix.a.cl)
	require.NoError(t, err)
	require.EqualValues(t, 222, described.Groups[0].Topics[0].Partitions[0].StartOffset)
	fix.awaitState("m", "MIRRORING", topics...)
	require.NoError(t, AwaitConverged(fix.ctx, fix.a, fix.b, topics...))
}

// grantDocumentedACLs gives the target's other user the ACLs from docs/reference/target.md, and returns
// the option --target-config for that user.
func (fix *fixture) grantDocumentedACLs(topics []string, groups ...string) string {
	s := fix.source.Security()
	var acls []aclBinding
	grant := func(kind kmsg.ACLResourceType, names []string, ops ...kmsg.ACLOperation) {
		for _, name := range names {
			for _, op := range ops {
				acls = append(acls, aclBinding{
					kind, kmsg.ACLResourcePatternTypeLiteral, name, "User:" + s.Other.Name, "*", op,
					kmsg.ACLPermissionTypeAllow,
				})
			}
		}
	}
	grant(kmsg.ACLResourceTypeCluster, []string{"kafka-cluster"}, kmsg.ACLOperationClusterAction,
		kmsg.ACLOperationAlter, kmsg.ACLOperationDescribeConfigs)
	grant(kmsg.ACLResourceTypeTopic, topics, kmsg.ACLOperationRead, kmsg.ACLOperationAlterConfigs,
		kmsg.ACLOperationCreate)
	grant(kmsg.ACLResourceTypeGroup, groups, kmsg.ACLOperationRead)
	grant(kmsg.ACLResourceTypeGroup, []string{"*"}, kmsg.ACLOperationDescribe)
	grant(kmsg.ACLResourceTypeTransactionalId, []string{"*"}, kmsg.ACLOperationDescribe)
	require.NoError(fix.t, addACLs(fix.ctx, fix.a, acls...))
	fix.createTopic("after-acls", 1, 1) // Once all brokers know this topic, they also have the ACLs.
	return fix.targetConfig(propertyLines(s.ClientProperties(s.Other))...)
}

// The brokers have a listener of their own, and the guest also has the clients', so the plan lists no risks.
func TestReturnAuthenticatesBrokers(t *testing.T) {
	t.Parallel()
	const topic, scramJAAS = "orders", `org.apache.kafka.common.security.scram.ScramLoginModule required username="broker" password="scram-secret";`
	for protocol, principal := range map[string]string{"SSL": "User:CN=broker", "SASL_PLAINTEXT": "User:broker"} {
		t.Run(protocol, func(t *testing.T) {
			ports, err := proc.Ports(1)
			require.NoError(t, err)
			w := newFixtureFor(t, kafka.Start(t, kafka.Options{Secure: true,
				Listeners: []string{"BROKERS://" + proc.Addr(ports[0])}, Properties: settings(
					patientController, "inter.broker.listener.name=BROKERS",
					"listener.security.protocol.map=SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL,BROKERS:"+protocol,
					"sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512",
					"listener.name.brokers.sasl.enabled.mechanisms=SCRAM-SHA-512",
					"listener.name.brokers.scram-sha-512.sasl.jaas.config="+scramJAAS,
					"listener.name.brokers.ssl.client.auth=required",
				)}), NodeOptions{})
			_, err = w.b.Admin.AlterUserSCRAMs(w.ctx, nil, []kadm.UpsertSCRAM{{
				User: "broker", Mechanism: kadm.ScramSha512, Iterations: 4096, Password: "scram-secret",
			}})
			require.NoError(t, err)
			w.createTopic(topic, 1, 1)
			w.produceToSource(topic, Records{Count: 100})
			w.createMirror("m")
			w.start("m", topic)
			w.failOver("m", topic)
			require.NoError(t, Produce(w.ctx, w.bootstrap(), topic, Records{Count: 100, From: 1000}))
			logs := w.snapshotLogs(w.b, topic)
			s := w.source.Security()
			trusting := func(principal string) string {
				return "--target-config=" + w.writeMirrorConfig("guest.principals="+principal,
					"guest.client.listeners=SASL_SSL",
					"guest.ssl.keystore.type=PEM", "guest.ssl.keystore.location="+s.KeyStoreFile,
					"guest.ssl.truststore.type=PEM", "guest.ssl.truststore.location="+s.CAFile)
			}
			if protocol == "SSL" {
				w.checkRejectedBrokersKeepTheirTopic(topic, trusting("User:other"))
			} else { // the plan can tell that no broker could log in
				w.requireRefusals(w.runJSON(1, "m", "reverse --yes", trusting("User:other")),
					"login with which the brokers connect as other")
			}
			w.startReturn("m", trusting(principal))
			w.checkGuestForwardsAsTheClient()
			w.finishReturn("m")
			w.requireReturned(logs)
		})
	}
}

// checkRejectedBrokersKeepTheirTopic starts a return whose guest serves none of the brokers, and aborts it.
func (fix *fixture) checkRejectedBrokersKeepTheirTopic(topic, settings string) {
	fix.produceToSource(topic, Records{Count: 10, From: 100})
	awaitRestored := fix.rememberTargetSettings(topic)
	logs := fix.snapshotLogs(fix.a, topic)
	fix.runJSON(0, "m", "reverse --yes", settings)
	testkit.Await(fix.t, "the reason in the status", func() error {
		report, err := fix.adm.Target(fix.ctx, messages.TargetRequest{
			Action: messages.TargetStatus, Return: true, Mirror: "m",
		})
		if err == nil && !strings.Contains(report.Partitions[0].Problem, "guest.principals") {
			err = fmt.Errorf("%+v", report.Partitions)
		}
		return err
	})
	require.Equal(fix.t, "its original records, unchanged", fix.abortReturn("m").Partitions[0].Stored.Holds())
	awaitRestored()
	require.Equal(fix.t, logs, fix.snapshotLogs(fix.a, topic))
}

// checkGuestForwardsAsTheClient requires that a request to the guest has the permissions of its sender.
func (fix *fixture) checkGuestForwardsAsTheClient() {
	t := fix.t
	s := fix.source.Security()
	var guest kadm.BrokerDetail
	testkit.Await(t, "the guest among the brokers", func() error {
		brokers, err := fix.a.Admin.ListBrokers(fix.ctx)
		if err != nil || len(brokers) <= len(fix.source.IDs()) {
			return errors.Join(err, fmt.Errorf("the brokers are %v", brokers))
		}
		guest = brokers[len(brokers)-1]
		return nil
	})
	for user, want := range map[kafka.User]error{s.Broker: nil, s.Other: kerr.TopicAuthorizationFailed} {
		cl := testkit.Client(t, fmt.Sprint(guest.Host, ":", guest.Port), s.ClientOptions(user)...)
		req := kmsg.NewPtrCreateTopicsRequest()
		req.ValidateOnly = true
		req.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: "forwarded", NumPartitions: 1, ReplicationFactor: 1}}
		resp, err := req.RequestWith(fix.ctx, cl.SeedBrokers()[0])
		require.NoError(t, err, user.Name)
		require.Equal(t, want, kerr.ErrorForCode(resp.Topics[0].ErrorCode), user.Name)
	}
}

// checkJavaAdmin requires that Kafka's tools work although they see the guest, and that the guest gets
// no partitions of a new topic.
func (w *roundTrip) checkJavaAdmin() {
	const topic, partitions = "created-meanwhile", 12
	s := w.source.Security()
	connection := []string{
		"--bootstrap-server", w.source.Bootstrap(),
		"--command-config", w.writeMirrorConfig(propertyLines(s.ClientProperties(s.Broker))...),
	}
	groups, err := JavaTool(w.ctx, kafka.ConsumerGroups, append(connection, "--list", "--timeout", "60000")...)
	require.NoError(w.t, err)
	require.Contains(w.t, groups.Stdout, w.mirror+"-app")
	_, err = JavaTool(w.ctx, kafka.Topics, append(connection, "--create", "--topic", topic,
		"--partitions", fmt.Sprint(partitions), "--replication-factor", "3")...)
	require.NoError(w.t, err)
	require.NoError(w.t, testkit.AwaitTopic(w.ctx, w.a.cl, topic, partitions))
	detail, err := w.a.Topic(w.ctx, topic)
	require.NoError(w.t, err)
	for _, p := range detail.Partitions {
		require.ElementsMatch(w.t, []int32{1, 2, 3}, p.Replicas)
	}
}

func (fix *fixture) requireRefusals(plan messages.TargetReport, patterns ...string) {
	fix.t.Helper()
	require.Empty(fix.t, plan.Phase)
	require.Len(fix.t, plan.Refusals, len(patterns))
	for i, pattern := range patterns {
		require.Regexp(fix.t, pattern, plan.Refusals[i])
	}
}

// checkRefusals requires that unsuitable topics and settings prevent a start and change nothing.
func (w *roundTrip) checkRefusals() {
	const mirror, busy, open, unrelated = "refused", "busy", "open", "unrelated"
	t := w.t
	topics := []string{busy, open, unrelated}
	for _, topic := range topics {
		w.createTopic(topic, 1, 3)
		w.produceToSource(topic, Records{Count: 10})
	}
	w.createMirror(mirror)
	w.start(mirror, busy, open)
	w.failOver(mirror, busy, open)
	w.createLocalTopic(unrelated, 1, -1)
	require.NoError(t, Produce(w.ctx, w.bootstrap(), unrelated, Records{Count: 10, Seed: 1}))
	w.beginTransaction(w.source.Bootstrap(), open, w.sourceOptions()...)
	load, err := StartLoad(w.source.Bootstrap(), LoadOptions{
		Topics: []string{busy}, Pause: loadPause, Client: w.sourceOptions(),
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, load.Stop()) }()
	awaitRestored := w.rememberTargetSettings(topics...)
	logs := w.snapshotLogs(w.a, open, unrelated)

	var refused messages.TargetReport
	testkit.Eventually(t, func() bool {
		refused = w.runJSON(1, mirror, "reverse --yes", acceptAnyRisk, "--topics", strings.Join(topics, ","))
		return strings.Contains(strings.Join(refused.Refusals, "\n"), "producers are writing")
	}, "a write during the three seconds for which a plan watches the target")
	// The records of the open transaction count as recent writes for a while, so this refusal depends on how long the
	// steps above have taken.
	refused.Refusals = slices.DeleteFunc(refused.Refusals, func(text string) bool {
		return strings.HasPrefix(text, "clients have recently written") && strings.HasSuffix(text, ": "+open)
	})
	w.requireRefusals(refused,
		"the guest cannot listen .* set guest.principals", "topic unrelated on the target is unrelated",
		"producers are writing .*: busy$",
		"open transactions .*: open$", "transactional IDs .*: open-open$")
	w.requireRefusals(w.runJSON(1, mirror, "reverse --dry-run", "--topics", unrelated,
		w.targetConfig("guest.ssl.keystore.location=/missing.pem")),
		`check the guest\.ssl\.\* .*/missing.pem`, "is unrelated")
	res, err := w.tryCommand(mirror, "reverse --dry-run", w.targetConfig("guest.prot=1"))
	require.NoError(t, err)
	require.Contains(t, res.Stderr, "guest.prot is not a setting")

	awaitRestored()
	require.Equal(t, logs, w.snapshotLogs(w.a, open, unrelated))
	res, err = w.tryCommand(mirror, "target status")
	require.NoError(t, err)
	require.Contains(t, res.Stderr, "has no target")
}

// checkGuestListener requires that the guest serves only the target's brokers, and only the topics of
// the return.
func (w *roundTrip) checkGuestListener(address string) {
	t := w.t
	s := w.source.Security()
	// read returns the results of ListOffsets and Fetch, sent in the name of broker 1.
	read := func(user kafka.User, side *Side, topic string) (listed, fetched error) {
		detail, err := side.Topic(w.ctx, topic)
		require.NoError(t, err)
		cl := testkit.Client(t, address, s.ClientOptions(user)...)
		defer cl.Close()
		list := kmsg.NewPtrListOffsetsRequest()
		list.ReplicaID = 1
		list.Topics = []kmsg.ListOffsetsRequestTopic{{
			Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: -1}},
		}}
		offsets, err := list.RequestWith(w.ctx, cl.SeedBrokers()[0])
		if err != nil {
			return err, err
		}
		fetch := kmsg.NewPtrFetchRequest()
		fetch.ReplicaState.ID, fetch.Topics = 1, []kmsg.FetchRequestTopic{{
			TopicID: detail.ID, Partitions: []kmsg.FetchRequestTopicPartition{{PartitionMaxBytes: 1 << 20}},
		}}
		records, err := fetch.RequestWith(w.ctx, cl.SeedBrokers()[0])
		require.NoError(t, err)
		require.Empty(t, records.Topics[0].Partitions[0].RecordBatches)
		return kerr.ErrorForCode(offsets.Topics[0].Partitions[0].ErrorCode),
			kerr.ErrorForCode(records.Topics[0].Partitions[0].ErrorCode)
	}
	listed, _ := read(s.Broker, w.b, w.plain)
	require.NoError(t, listed)
	listed, _ = read(kafka.User{Name: s.Broker.Name, Password: "wrong"}, w.b, w.plain)
	require.ErrorIs(t, listed, io.EOF)
	listed, fetched := read(s.Other, w.b, w.plain)
	require.Equal(t, []error{kerr.TopicAuthorizationFailed, kerr.TopicAuthorizationFailed}, []error{listed, fetched})
	listed, fetched = read(s.Broker, w.b, "busy")
	require.Equal(t, []error{kerr.NotLeaderForPartition, kerr.NotLeaderForPartition}, []error{listed, fetched})
}

// checkNoSecrets searches the logs and the responses that describe a return for passwords.
func (w *roundTrip) checkNoSecrets() {
	t := w.t
	s := w.source.Security()
	outputs := map[string][]byte{}
	for _, command := range []string{
		"target status --show-all", "target status --json", "audit --events", "status --show-all",
	} {
		res, err := Run(w.ctx, "kagami",
			append(strings.Fields(command), "--bootstrap-server", w.bootstrap(), "--mirror", w.mirror)...)
		require.NoError(t, err)
		require.Contains(t, res.Stdout, w.plain, "%s: %s", command, res.Stderr)
		outputs[command] = []byte(res.Stdout + res.Stderr)
	}
	req := kmsg.NewPtrDescribeConfigsRequest()
	req.IncludeSynonyms = true
	req.Resources = []kmsg.DescribeConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceType(messages.ResourceClusterMirror), ResourceName: w.mirror,
	}}
	resp, err := req.RequestWith(w.ctx, w.b.cl)
	require.NoError(t, err)
	outputs["DescribeConfigs"] = resp.AppendTo(nil)
	require.True(t, bytes.Contains(outputs["DescribeConfigs"], []byte("sasl.jaas.config")))
	for _, id := range w.nodes.IDs() {
		outputs[fmt.Sprint("log of node ", id)] = []byte(w.nodes.Node(id).Process().Log())
	}
	scanner := leak.New(t, map[string]string{"broker": s.Broker.Password, "other user": s.Other.Password})
	for _, name := range slices.Sorted(maps.Keys(outputs)) {
		require.Empty(t, scanner.Find(outputs[name]), name)
	}
}

func (fix *fixture) createLocalTopic(name string, partitions int32, replicas int16) {
	fix.t.Helper()
	testkit.CreateTopic(fix.t, fix.b.cl, name, partitions, replicas)
}

// commitOffset commits an offset of partition 0 with the partition's current leader epoch.
func (fix *fixture) commitOffset(side *Side, group, topic string, offset int64) {
	fix.t.Helper()
	detail, err := side.Topic(fix.ctx, topic)
	require.NoError(fix.t, err)
	var offsets kadm.Offsets
	offsets.AddOffset(topic, 0, offset, detail.Partitions[0].LeaderEpoch)
	testkit.Await(fix.t, "commit of "+group, func() error {
		return side.Admin.CommitAllOffsets(fix.ctx, group, offsets)
	})
}

func (fix *fixture) committedOffset(side *Side, group, topic string) int64 {
	fix.t.Helper()
	offsets, err := side.Admin.FetchOffsets(fix.ctx, group)
	require.NoError(fix.t, err)
	require.NoError(fix.t, offsets.Error())
	return offsets[topic][0].At
}
