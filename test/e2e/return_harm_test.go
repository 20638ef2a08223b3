//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// harmTest is a return to a Kafka cluster that allows everything for which it has no ACL.
type harmTest struct {
	*fixture
	// revoked was deleted on Kagami, and shared is on both clusters. The others were added on Kagami. On Kafka, first
	// and cluster would be the first ACLs of their resources.
	revoked, harmless, first, cluster, shared aclBinding
}

// The topics of a harmTest have 100 records in common.
const (
	shortLived = "short-lived" // its retention is raised on Kagami
	expired    = "expired"     // Kafka's log has expired beyond the divergence point
	retried    = "retried"     // Kafka has 19 further records
)

func TestReturnNeverHarmsKafka(t *testing.T) {
	t.Parallel()
	ports, err := proc.Ports(1)
	require.NoError(t, err)
	authorizer := "authorizer.class.name=" + standardAuthorizer
	external := proc.Addr(ports[0])
	w := harmTest{fixture: &fixture{
		t: t, node: StartNode(t, NodeOptions{Properties: settings(authorizer, "super.users=User:ANONYMOUS")}),
	}}
	w.source = kafka.Start(t, kafka.Options{Listeners: []string{"EXTERNAL://" + external}, Properties: settings(
		patientController, authorizer, "allow.everyone.if.no.acl.found=true", "log.retention.check.interval.ms=200",
		"log.initial.task.delay.ms=0",
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,EXTERNAL:PLAINTEXT",
	)})
	w.connect(clusterTestTimeout)
	w.diverge()

	plan := w.runJSON(1, "m", "reverse --yes --lock-out-writers")
	require.Contains(t, strings.Join(plan.RiskLines(), "\n"), "listeners EXTERNAL")
	require.Contains(t, strings.Join(plan.RiskLines(), "\n"), "such resources stay open there")
	require.Contains(t, strings.Join(plan.Notes, "\n"), "retention.ms from 60000 to 604800000")
	start := []string{acceptAnyRisk, w.targetConfig("guest.client.listeners=EXTERNAL")}
	awaitRestored := w.rememberTargetSettings(expired, shortLived)
	w.startReturn("m", start...)
	w.abortReturn("m")
	testkit.Eventually(t, func() bool {
		retention, _ := w.topicConfig(w.a, shortLived, "retention.ms")
		return retention == "60000"
	}, "an abort restores the retention")
	for _, adoption := range w.runJSON(0, "m", "reverse --dry-run", start...).Adoptions {
		require.Zero(t, adoption.Quarantined, "%s has only Kagami's records now", adoption.Name)
	}
	guest := w.startReturn("m", start...).GuestAddress
	w.checkAdminClients(w.source.Bootstrap(), guest, external)

	w.alterConfig(w.b, retried, "max.message.bytes", "5000000")
	logs := w.snapshotLogs(w.b, shortLived, expired, retried)
	w.finishReturn("m")
	w.awaitState("m", "MIRRORING", shortLived, expired, retried)
	require.NoError(t, AwaitConverged(w.ctx, w.a, w.b, shortLived, expired, retried))
	w.requireReturned(logs)
	w.checkOutcome()
	w.alterConfig(w.a, shortLived, "retention.ms", "60000") // Nothing else has changed.
	awaitRestored()
}

func (w *harmTest) alterConfig(side *Side, topic, key, value string) {
	w.t.Helper()
	res, err := side.Admin.AlterTopicConfigs(w.ctx, []kadm.AlterConfig{{Name: key, Value: &value}}, topic)
	require.NoError(w.t, errors.Join(err, res[0].Err))
}

func (w *harmTest) diverge() {
	t := w.t
	topics := []string{shortLived, expired, retried}
	read := func(user string) aclBinding {
		return aclBinding{
			kmsg.ACLResourceTypeTopic, kmsg.ACLResourcePatternTypeLiteral, retried, "User:" + user, "*",
			kmsg.ACLOperationRead, kmsg.ACLPermissionTypeAllow,
		}
	}
	w.revoked, w.harmless, w.shared, w.cluster = read("fired"), read("hired"), read("ANONYMOUS"), read("ops")
	w.first = read("hired")
	w.first.name = expired
	w.shared.op = kmsg.ACLOperationAll
	w.cluster.kind = kmsg.ACLResourceTypeCluster
	w.cluster.name = "kafka-cluster"
	w.cluster.op = kmsg.ACLOperationAlter
	require.NoError(t, addACLs(w.ctx, w.a, w.revoked, w.shared))
	w.createTopic(shortLived, 1, 1, "retention.ms=60000")
	w.createTopic(expired, 1, 1)
	w.createTopic(retried, 1, 1)
	for range 100 {
		require.NoError(t, w.a.cl.ProduceSync(w.ctx, &kgo.Record{Topic: shortLived}, &kgo.Record{Topic: expired},
			&kgo.Record{Topic: retried}).FirstErr())
	}
	for _, group := range []string{"idle", "rewound"} {
		w.commitOffset(w.a, group, retried, 20)
	}
	w.createMirror("m")
	w.start("m", topics...)
	testkit.Await(t, "the mirrored ACLs and offsets", func() error {
		retention, _ := w.topicConfig(w.b, shortLived, "retention.ms")
		if offsets, _ := w.b.Admin.FetchOffsets(w.ctx, "idle"); offsets[retried][0].At != 20 || retention != "60000" {
			return fmt.Errorf("the offsets are %v and the retention is %s", offsets, retention)
		}
		return compareACLs(w.ctx, w.a, w.b)
	})
	w.failOver("m", topics...)

	w.produceToSource(expired, Records{Count: 100, From: 100})
	w.deleteRecords(expired, 0, 150)
	w.deleteRecords(shortLived, 0, 40)
	w.produceToSource(retried, Records{Count: 19, From: 100})
	w.commitOffset(w.a, "late", expired, 150)
	w.commitOffset(w.a, "early", expired, 70)
	w.commitOffset(w.a, "idle", retried, 90)
	w.commitOffset(w.a, "rewound", retried, 90)

	w.commitOffset(w.b, "rewound", retried, 20)
	w.alterConfig(w.b, shortLived, "retention.ms", "604800000")
	require.NoError(
		t,
		errors.Join(deleteACL(w.ctx, w.b, w.revoked), addACLs(w.ctx, w.b, w.harmless, w.first, w.cluster)),
	)
	for _, topic := range topics { // These records are older than a minute.
		require.NoError(t, Produce(w.ctx, w.bootstrap(), topic, Records{Count: 500, From: 1000, PerFlush: 50}))
	}
}

func (w *harmTest) checkOutcome() {
	t := w.t
	for side, want := range map[*Side][]aclBinding{
		w.a: {w.harmless, w.shared}, w.b: {w.cluster, w.first, w.harmless, w.shared},
	} {
		testkit.Await(t, "the ACLs of "+side.Name, func() error {
			got, err := listACLs(w.ctx, side)
			if fmt.Sprint(got) != fmt.Sprint(sortedStrings(want)) {
				err = errors.Join(err, fmt.Errorf("got %q", got))
			}
			return err
		})
		retention, _ := w.topicConfig(side, shortLived, "retention.ms")
		limit, _ := w.topicConfig(side, retried, "max.message.bytes")
		require.Equal(t, []string{"604800000", "5000000"}, []string{retention, limit}, side.Name)
	}
	require.Equal(t, []int64{100, 70, 20, 20}, []int64{
		w.committedOffset(w.a, "late", expired), w.committedOffset(w.a, "early", expired),
		w.committedOffset(w.a, "idle", retried), w.committedOffset(w.a, "rewound", retried),
	})
	w.createLocalTopic("restored", 1, 1)
	for topic, count := range map[string]int{retried: 19, expired: 50} {
		out := w.runQuarantineTool(w.bootstrap(), 0, "restore", "--topic", topic, "--to-topic", "restored").Stdout
		require.Contains(t, out, fmt.Sprintf("Restored %d records", count))
	}
}

func sortedStrings(acls []aclBinding) (out []string) {
	for _, a := range acls {
		out = append(out, a.String())
	}
	slices.Sort(out)
	return out
}

// checkAdminClients runs the admin job of every client library once per bootstrap address. Kafka names
// the guest as its controller in every second response.
func (w *harmTest) checkAdminClients(bootstraps ...string) {
	const records = "unrelated"
	w.createTopic(records, 1, 1)
	w.produceToSource(records, Records{Count: 10})
	w.t.Run("librdkafka", func(t *testing.T) {
		kafka.RequireProgram(t, "kcat") // It installs the library.
		kafka.RequireProgram(t, "gcc")
		program := filepath.Join(t.TempDir(), "admin")
		runIn(w.ctx, t, clientDir(t, "c"), "gcc", "-o", program, "admin.c", "-l:librdkafka.so.1")
		for i, bootstrap := range slices.Repeat(bootstraps, 4) {
			runIn(w.ctx, t, ".", program, bootstrap, fmt.Sprint("librdkafka-", i), records)
		}
	})
	for family, newClients := range map[string]func(*testing.T, string) []matrixClient{
		"java": javaClients, "node": nodeClients, "go": goClients,
	} {
		w.t.Run(family, func(t *testing.T) {
			sub := *w.fixture
			sub.t = t
			for _, c := range newClients(t, t.TempDir()) {
				for i, bootstrap := range bootstraps {
					name := fmt.Sprint(sanitizedName(c), "-", i)
					sub.commitOffset(w.a, name, records, 0)
					for _, phase := range []string{"make", "remove"} {
						c.job(w.ctx, t, "admin", "bootstrap="+bootstrap, "name="+name, "topic="+name,
							"records="+records, "group="+name, "phase="+phase)
					}
				}
			}
		})
	}
}
