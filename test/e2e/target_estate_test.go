//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/test/kafka"
	"kagami/test/kafka/pki"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

const brokerLogin = `org.apache.kafka.common.security.plain.PlainLoginModule required username="broker" password="broker-secret" user_broker="broker-secret";`

// estateWithTarget is an estate whose Kafka clusters both use TLS. The target has three brokers. Each cluster uses
// SASL_SSL internally too, and its applications share that listener.
type estateWithTarget struct {
	*estate
	c       *kafka.Cluster
	onC     *Side
	keyFile string
}

func newEstateWithTarget(t *testing.T, versionOfA kafka.Version) *estateWithTarget {
	t.Helper()
	e, startTarget := newSecuredEstate(t, versionOfA, ClusterOptions{})
	startTarget()
	return e
}

// newSecuredEstate returns an estate whose target does not run until startTarget is called.
func newSecuredEstate(
	t *testing.T, versionOfA kafka.Version, nodes ClusterOptions,
) (_ *estateWithTarget, startTarget func()) {
	t.Helper()
	ports, err := proc.Ports(4)
	require.NoError(t, err)
	e := &estateWithTarget{keyFile: filepath.Join(t.TempDir(), "server.pem"), estate: &estate{
		ca: new(pki.NewAuthority(t)), caFile: filepath.Join(t.TempDir(), "ca.pem"), onA: proc.Addr(ports[0]),
		onB: proc.Addr(ports[1]),
	}}
	pki.Put(t, e.caFile, e.ca.CA())
	pki.Put(t, e.keyFile, e.ca.Issue(t, "server", e.ca.Cert.NotAfter).PEM(t))
	secured := maps.Clone(estateSecurity)
	maps.Copy(secured, settings(
		"listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config="+scramListener, "ssl.keystore.type=PEM",
		"ssl.keystore.location="+e.keyFile,
		"ssl.truststore.type=PEM", "ssl.truststore.location="+e.caFile,
		// For a busy machine.
		"broker.session.timeout.ms=60000", "controller.quorum.fetch.timeout.ms=30000",
		"controller.quorum.request.timeout.ms=10000",
	))
	listenOn := func(ports []int) func(int, map[string]string) {
		return func(id int, all map[string]string) {
			all["listeners"] += ",SASL_SSL://" + proc.Addr(ports[id-1])
			maps.Copy(all, settings(
				"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL",
				"inter.broker.listener.name=SASL_SSL",
				"sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512", "sasl.mechanism.inter.broker.protocol=PLAIN",
				"sasl.mechanism.controller.protocol=PLAIN",
				"listener.name.sasl_ssl.plain.sasl.jaas.config="+brokerLogin,
				"listener.name.controller.plain.sasl.jaas.config="+brokerLogin,
				"listener.name.controller.scram-sha-512.sasl.jaas.config="+scramListener,
				"super.users=User:ANONYMOUS;User:broker",
			))
		}
	}
	source := kafka.Start(t, kafka.Options{
		Version: versionOfA, Properties: secured, EditProperties: listenOn(ports[:1]),
	})
	nodes.Properties = estateSecurity
	nodes.Direct = true
	nodes.DefaultTimers = true
	e.fixture = newClusterFixtureFor(t, source, StartCluster(t, nodes))
	e.populate()
	return e, func() {
		e.c = kafka.Start(t, kafka.Options{Brokers: 3, ClusterID: kafka.OtherClusterID, Properties: secured,
			EditProperties: func(id int, all map[string]string) {
				listenOn(ports[1:])(id, all)
				maps.Copy(all, settings("min.insync.replicas=2", "default.replication.factor=3"))
			}})
		e.onC = connectSide(t, "C", e.c.Bootstrap())
	}
}

// admitGuest gives the guest only the documented ACLs on a cluster, and returns its settings file.
func (e *estateWithTarget) admitGuest(cluster *kafka.Cluster, side *Side, address string) string {
	e.createUser(side, "guest")
	res, err := Run(e.ctx, "kagami", "acl", "grant", "guest", "User:guest", "-b", cluster.Bootstrap())
	require.NoError(e.t, err)
	require.Zero(e.t, res.Code, res.Stderr)
	return e.writeMirrorConfig(slices.Concat(propertyLines(e.login("guest")), []string{
		"bootstrap.servers=" + address, "guest.principals=User:broker", "guest.sasl.jaas.config=" + brokerLogin,
		"guest.ssl.keystore.type=PEM", "guest.ssl.keystore.location=" + e.keyFile,
	})...)
}

// addTarget creates the applications' users once the status has named them.
func (e *estateWithTarget) addTarget(args ...string) {
	w := e.asTarget()
	file := e.admitGuest(e.c, e.onC, e.onB)
	// The brokers learn of the ACLs.
	w.awaitOutput("Plan for the target", 0, "target", "add", "--dry-run", "--target-config", file)
	e.kagami(append([]string{"target", "add", "--yes", acceptAnyRisk, "--target-config", file}, args...)...)
	w.awaitStatus("create them there: connect, debezium, shop")
	for _, user := range []string{"connect", "debezium", "shop"} {
		e.createUser(e.onC, user)
	}
}

func (e *estateWithTarget) asTarget() *fedTarget {
	return &fedTarget{fixture: e.fixture, mirror: "dr", onTarget: &fixture{t: e.t, ctx: e.ctx, source: e.c, a: e.onC}}
}

// Kafka Connect, Debezium, Kafka Streams and plain clients continue on an unmodified Kafka, and Kafka Streams stays
// exact.
func TestEstateMovesToTarget(t *testing.T) {
	for _, how := range []string{"switchover", "failover"} {
		t.Run(how, func(t *testing.T) {
			e := newEstateWithTarget(t, kafka.Latest)
			var movedAt time.Time
			e.move(how, "exactly_once_v2", func() { e.addTarget("--dedicated") }, func() {
				movedAt = time.Now()
				e.movedTo = e.c
				e.b = e.onC
			})
			quotas, err := e.onC.Admin.DescribeClientQuotas(e.ctx, false, nil)
			require.NoError(t, err)
			require.Contains(t, fmt.Sprint(quotas), "producer_byte_rate")
			e.runFor(time.Until(movedAt.Add(time.Minute)))
			status, err := Run(e.ctx, "kagami", "status", "-b", e.nodes.Bootstrap())
			require.NoError(t, err)
			want := map[string]string{
				"switchover": "They no longer need Kagami", "failover": "You have no standby",
			}[how]
			require.Contains(t, strings.Join(strings.Fields(status.Stdout), " "), want)
			t.Log(status.Stdout)
			e.asTarget().requireNoTrace(estateInput, estateOutput, "connect-offsets")
		})
	}
}

// aclsOf returns the target's ACLs of a user, in order.
func (e *estateWithTarget) aclsOf(user string) []string { return e.aclsOn(e.onC, user) }

func (e *estateWithTarget) aclsOn(side *Side, user string) (acls []string) {
	results, err := side.Admin.DescribeACLs(e.ctx,
		kadm.NewACLs().AnyResource().ResourcePatternType(
			kadm.ACLPatternAny).Allow().AllowHosts().Deny().DenyHosts().Operations(kadm.OpAny))
	require.NoError(e.t, err)
	for _, r := range results {
		for _, acl := range r.Described {
			if acl.Principal == "User:"+user {
				acls = append(acls, fmt.Sprint(acl.Permission, " ", acl.Pattern, " ", acl.Name))
			}
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(acls)))
}

// tool runs one of Kafka's tools against the target as the tenant, and returns its output.
func (e *estateWithTarget) tool(class string, args ...string) string {
	e.t.Helper()
	res, err := kafka.Tool(e.ctx, class, append(args, "--bootstrap-server", e.onB,
		"--command-config", e.writeMirrorConfig(propertyLines(e.login("hr"))...))...)
	require.NoError(e.t, err)
	require.Zero(e.t, res.Code, res.Stdout+res.Stderr)
	return res.Stdout + res.Stderr
}

func TestSharedTargetKeepsItsTenant(t *testing.T) {
	e := newEstateWithTarget(t, kafka.Latest)
	w := e.asTarget()
	e.createUser(e.onC, "hr")
	e.grant(e.onC, "hr",
		kadm.NewACLs().Topics("payroll").ResourcePatternType(kadm.ACLPatternPrefixed).Operations(kadm.OpAll))
	e.grant(e.onC, "hr", literalACLs().Topics("*").Groups("*").Operations(kadm.OpDescribe))
	e.grant(e.onC, "hr", literalACLs().Clusters().Operations(kadm.OpDescribe, kadm.OpAlter, kadm.OpAlterConfigs))
	w.onTarget.createTopic("payroll", 1, 3)
	e.commitOffset(e.onC, "payroll-run", "payroll", 0)
	tenant := e.aclsOf("hr")
	e.grant(e.a, "etl", literalACLs().Topics("*").Operations(kadm.OpAll))
	denied, err := e.a.Admin.CreateACLs(e.ctx, literalACLs().Topics("payroll").Deny("User:hr").Operations(kadm.OpAll))
	require.NoError(t, errors.Join(err, denied[0].Err))
	e.commitOffset(e.a, "shop-app", estateInput, 0)
	e.addTarget()
	w.awaitGroupOffset("shop-app", estateInput, 0)

	// The guest is uncordoned for each new topic of the source.
	var own []string
	for i := range 60 {
		if i%3 == 0 {
			e.createTopic(fmt.Sprint("shop-", i), 1, 1)
		}
		own = append(own, fmt.Sprint("payroll-", i))
		_, err := e.onC.Admin.CreateTopic(e.ctx, 2, 3, nil, own[i])
		require.NoError(t, err)
	}
	w.awaitPartitions("shop-57", "the guest as the leader", func(p kadm.PartitionDetail) bool {
		return !isHost(p.Leader)
	})
	for _, topic := range own {
		w.awaitPartitions(topic, "three hosts in sync", func(p kadm.PartitionDetail) bool {
			return slices.Equal(slices.Sorted(slices.Values(p.ISR)), []int32{1, 2, 3}) && len(p.Replicas) == 3
		})
	}
	testkit.Eventually(t, func() bool { return slices.Contains(e.aclsOf("etl"), "ALLOW LITERAL shop-57") },
		"the ACL for a new topic")
	require.Contains(t, w.kagami(1, "target", "add", "--yes", "--dedicated"),
		"would also apply to its own topics and their users: payroll")
	require.NotContains(t, e.aclsOf("etl"), "ALLOW LITERAL *")
	require.Equal(t, tenant, e.aclsOf("hr"))

	require.Regexp(t, `(?s)payroll-run +payroll +0 +0 +0.*shop-app +`+estateInput+` +0 +0 +0`,
		e.tool(groupsTool, "--describe", "--all-groups"))
	moves := filepath.Join(t.TempDir(), "moves.json")
	require.NoError(t, os.WriteFile(moves,
		[]byte(`{"version":1,"partitions":[{"topic":"payroll","partition":0,"replicas":[3,2,1]}]}`), 0o600))
	e.tool(reassignTool, "--execute", "--reassignment-json-file", moves, "--throttle", "1000000")
	require.Contains(t, e.tool(reassignTool, "--verify", "--reassignment-json-file", moves),
		"Clearing topic-level throttles")

	e.kagami("failover", "--yes", "--topics", "shop-0,shop-3")
	_, err = e.onC.Admin.DeleteACLs(e.ctx,
		literalACLs().Topics("shop-3").Allow("User:etl").AllowHosts().Operations(kadm.OpAny))
	require.NoError(t, err)
	e.createTopic("shop-last", 1, 1)
	testkit.Eventually(t, func() bool {
		return slices.Contains(e.aclsOf("etl"), "ALLOW LITERAL shop-last")
	}, "another sync")
	e.kagami("target", "remove", "--yes")
	testkit.Eventually(t, func() bool { return slices.Equal(e.aclsOf("etl"), []string{"ALLOW LITERAL shop-0"}) },
		"only the ACL of the moved topic")
	require.Equal(t, tenant, e.aclsOf("hr"))
}

const (
	groupsTool   = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"
	reassignTool = "org.apache.kafka.tools.reassign.ReassignPartitionsCommand"
)
