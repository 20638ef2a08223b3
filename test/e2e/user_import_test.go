//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// A user of Apache Kafka logs in to Kagami with the same password, and has the same quota. The first
// credential comes from a snapshot of the KRaft log, and later changes from the log itself.
func TestUsersAreImportedFromKafka(t *testing.T) {
	t.Parallel()
	source := kafka.Start(t, kafka.Options{Secure: true, Properties: map[string]string{
		"metadata.log.max.record.bytes.between.snapshots": "1024", "metadata.log.segment.ms": "1000",
		"metadata.max.retention.ms": "1000", "metadata.max.retention.bytes": "1024",
	}})
	ports, err := proc.Ports(1)
	require.NoError(t, err)
	clients := proc.Addr(ports[0])
	w := newFixtureFor(t, source, NodeOptions{Listeners: []string{"CLIENTS://" + clients},
		Properties: map[string]string{
			"listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CLIENTS:SASL_PLAINTEXT",
			"sasl.enabled.mechanisms":        "SCRAM-SHA-512",
			"authorizer.class.name":          standardAuthorizer, "super.users": "User:ANONYMOUS",
		}})
	alter := func(deleted []kadm.DeleteSCRAM, set ...kadm.UpsertSCRAM) {
		t.Helper()
		res, err := w.a.Admin.AlterUserSCRAMs(w.ctx, deleted, set)
		require.NoError(t, errors.Join(err, res.Error()))
	}
	password := func(user, text string) kadm.UpsertSCRAM {
		return kadm.UpsertSCRAM{User: user, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: text}
	}
	alter(nil, password("app", "first-4711"), password("leaver", "leaver-4711"))
	w.createTopic("orders", 1, 1)
	const literal, allow = kmsg.ACLResourcePatternTypeLiteral, kmsg.ACLPermissionTypeAllow
	mirrorUser := source.Security().Other
	principal := "User:" + mirrorUser.Name
	require.NoError(t, addACLs(w.ctx, w.a,
		aclBinding{kmsg.ACLResourceTypeTopic, literal, "orders", "User:app", "*", kmsg.ACLOperationWrite, allow},
		aclBinding{kmsg.ACLResourceTypeTopic, literal, "*", principal, "*", kmsg.ACLOperationAll, allow},
		aclBinding{kmsg.ACLResourceTypeGroup, literal, "*", principal, "*", kmsg.ACLOperationAll, allow},
		aclBinding{
			kmsg.ACLResourceTypeCluster, literal, "kafka-cluster", principal, "*", kmsg.ACLOperationDescribe, allow,
		},
		aclBinding{
			kmsg.ACLResourceTypeCluster, literal, "kafka-cluster", principal, "*",
			kmsg.ACLOperationDescribeConfigs, allow,
		}))
	_, err = w.a.Admin.AlterClientQuotas(w.ctx, []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "user", Name: new("app")}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: 123456}},
	}})
	require.NoError(t, err)
	w.configureShareGroups(w.a, "queue", "share.auto.offset.reset=earliest")

	lines := []string{"mirror.users.import=true", "mirror.topics.include=orders"}
	for key, value := range source.Security().ClientProperties(mirrorUser) {
		lines = append(lines, key+"="+value)
	}
	w.createMirror("m", lines...)
	awaitOutput := func(want string, args ...string) {
		t.Helper()
		testkit.Await(t, want, func() error {
			res, err := Run(w.ctx, args[0], append(args[1:], "--bootstrap-server", w.bootstrap())...)
			if err == nil && !strings.Contains(res.Stdout, want) {
				err = errors.New(res.Stdout + res.Stderr)
			}
			return err
		})
	}
	awaitOutput("could not log in after a failover (app)", "kagami", "status")
	awaitOutput("--operation ClusterAction", "kagami", "check", "--mirror", "m")
	testkit.Eventually(t, func() bool {
		quotas, err := w.b.Admin.DescribeClientQuotas(w.ctx, false, nil)
		return err == nil && len(quotas) == 1 && quotas[0].Values[0].Value == 123456
	})
	awaitOutput("share.auto.offset.reset=earliest", "kafka-configs", "--describe", "--entity-type", "groups",
		"--entity-name", shareGroupsOf("queue")[0])

	testkit.Await(t, "a snapshot has replaced the start of the metadata log", func() error {
		if first, _ := filepath.Glob(filepath.Join(source.LogDir(1), "__cluster_metadata-0",
			"00000000000000000000.log")); len(first) > 0 {
			return fmt.Errorf("%s exists", first[0])
		}
		return nil
	})
	require.NoError(t, addACLs(w.ctx, w.a, aclBinding{
		kmsg.ACLResourceTypeCluster, literal, "kafka-cluster", principal, "*", kmsg.ACLOperationClusterAction, allow,
	}))
	login := func(text string) *kgo.Client {
		t.Helper()
		cl := testkit.Client(t, clients, kgo.SASL(scram.Auth{User: "app", Pass: text}.AsSha512Mechanism()))
		testkit.Await(t, "the login", func() error { return cl.Ping(w.ctx) })
		return cl
	}
	login("first-4711")
	awaitOutput("is protected", "kagami", "status")
	alter([]kadm.DeleteSCRAM{{User: "leaver", Mechanism: kadm.ScramSha512}}, password("app", "second-4711"))
	app := login("second-4711")
	testkit.Eventually(t, func() bool {
		users, err := w.b.Admin.DescribeUserSCRAMs(w.ctx)
		return err == nil && len(users) == 1
	})

	awaitOutput("writable on this cluster", "kagami", "failover", "--yes")
	require.NoError(t, app.ProduceSync(w.ctx, &kgo.Record{Topic: "orders"}).FirstErr())

	// A return lists the users of applications that Kafka lacks.
	_, err = w.b.Admin.AlterUserSCRAMs(w.ctx, nil, []kadm.UpsertSCRAM{password("newcomer", "newcomer-4711")})
	require.NoError(t, err)
	require.NoError(t, addACLs(w.ctx, w.b, aclBinding{
		kmsg.ACLResourceTypeTopic, literal, "orders", "User:newcomer", "*", kmsg.ACLOperationWrite, allow,
	}))
	require.NoError(t, addACLs(w.ctx, w.a, aclBinding{
		kmsg.ACLResourceTypeCluster, literal, "kafka-cluster", principal, "*", kmsg.ACLOperationAll, allow,
	}))
	awaitOutput("create them there: newcomer\n", "kagami", "reverse", "--dry-run", "--mirror", "m")
	require.NotContains(t, w.node.Process().Log(), "-4711")
}
