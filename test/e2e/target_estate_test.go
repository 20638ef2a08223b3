//go:build integration

package e2e

import (
	"fmt"
	"maps"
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
)

const brokerLogin = `org.apache.kafka.common.security.plain.PlainLoginModule required username="broker" password="broker-secret" user_broker="broker-secret";`

// estateWithTarget is an estate whose Kafka clusters both use TLS. The target has three brokers, which use SASL_SSL among
// themselves too. Its applications share that listener.
type estateWithTarget struct {
	*estate
	c       *kafka.Cluster
	onC     *Side
	keyFile string
}

func newEstateWithTarget(t *testing.T) *estateWithTarget {
	t.Helper()
	ports, err := proc.Ports(4)
	require.NoError(t, err)
	e := &estateWithTarget{keyFile: filepath.Join(t.TempDir(), "server.pem"), estate: &estate{
		ca: new(pki.NewAuthority(t)), caFile: filepath.Join(t.TempDir(), "ca.pem"), onA: proc.Addr(ports[0]), onB: proc.Addr(ports[1]),
	}}
	pki.Put(t, e.caFile, e.ca.CA())
	pki.Put(t, e.keyFile, e.ca.Issue(t, "server", e.ca.Cert.NotAfter).PEM(t))
	secured := maps.Clone(estateSecurity)
	maps.Copy(secured, settings(
		"listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config="+scramListener, "ssl.keystore.type=PEM", "ssl.keystore.location="+e.keyFile,
		"ssl.truststore.type=PEM", "ssl.truststore.location="+e.caFile,
		"broker.session.timeout.ms=60000", "controller.quorum.fetch.timeout.ms=30000", "controller.quorum.request.timeout.ms=10000", // for a busy machine
	))
	source := kafka.Start(t, kafka.Options{Listeners: []string{"SASL_SSL://" + e.onA}, Properties: secured})
	e.c = kafka.Start(t, kafka.Options{Brokers: 3, ClusterID: kafka.OtherClusterID, Properties: secured, EditProperties: func(id int, all map[string]string) {
		all["listeners"] += ",SASL_SSL://" + proc.Addr(ports[id])
		maps.Copy(all, settings(
			"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:SASL_SSL", "inter.broker.listener.name=SASL_SSL",
			"sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512", "sasl.mechanism.inter.broker.protocol=PLAIN", "sasl.mechanism.controller.protocol=PLAIN",
			"listener.name.sasl_ssl.plain.sasl.jaas.config="+brokerLogin, "listener.name.controller.plain.sasl.jaas.config="+brokerLogin,
			"listener.name.controller.scram-sha-512.sasl.jaas.config="+scramListener,
			"super.users=User:ANONYMOUS;User:broker", "min.insync.replicas=2", "default.replication.factor=3",
		))
	}})
	e.fixture = newClusterFixtureFor(t, source, StartCluster(t, ClusterOptions{Properties: estateSecurity, Direct: true, DefaultTimers: true}))
	e.onC = connectSide(t, "C", e.c.Bootstrap())
	e.populate()
	return e
}

// addTarget gives the guest only the documented ACLs, and creates the applications' users once the status has named them.
func (e *estateWithTarget) addTarget() {
	e.createUser(e.onC, "guest")
	e.grant(e.onC, "guest", literalACLs().Clusters().Operations(kadm.OpClusterAction, kadm.OpAlter, kadm.OpAlterConfigs, kadm.OpDescribeConfigs))
	e.grant(e.onC, "guest", literalACLs().Topics("*").Operations(kadm.OpCreate, kadm.OpRead, kadm.OpAlter, kadm.OpAlterConfigs))
	e.grant(e.onC, "guest", literalACLs().Groups("*").Operations(kadm.OpRead, kadm.OpAlterConfigs))
	e.grant(e.onC, "guest", literalACLs().Groups("__kagami_target").Operations(kadm.OpDelete))
	file := e.writeMirrorConfig(slices.Concat(propertyLines(e.login("guest")), []string{
		"bootstrap.servers=" + e.onB, "guest.principals=User:broker", "guest.sasl.jaas.config=" + brokerLogin,
		"guest.ssl.keystore.type=PEM", "guest.ssl.keystore.location=" + e.keyFile,
	})...)
	w := e.asTarget()
	w.awaitOutput("Plan for the target", 0, "target", "add", "--dry-run", "--target-config", file) // the brokers learn of the ACLs
	e.kagami("target", "add", "--yes", "--accept-risks", "--target-config", file)
	w.awaitStatus("create them there: connect, debezium, shop")
	for _, user := range []string{"connect", "debezium", "shop"} {
		e.createUser(e.onC, user)
	}
}

func (e *estateWithTarget) asTarget() *fedTarget {
	return &fedTarget{fixture: e.fixture, mirror: "dr", onTarget: &fixture{t: e.t, ctx: e.ctx, source: e.c, a: e.onC}}
}

// Kafka Connect, Debezium, Kafka Streams and plain clients continue on an unmodified Kafka, and Kafka Streams stays exact.
func TestEstateMovesToTarget(t *testing.T) {
	for _, how := range []string{"switchover", "failover"} {
		t.Run(how, func(t *testing.T) {
			e := newEstateWithTarget(t)
			var movedAt time.Time
			e.move(how, "exactly_once_v2", e.addTarget, func() {
				movedAt, e.movedTo, e.b = time.Now(), e.c, e.onC
			})
			quotas, err := e.onC.Admin.DescribeClientQuotas(e.ctx, false, nil)
			require.NoError(t, err)
			require.Contains(t, fmt.Sprint(quotas), "producer_byte_rate")
			e.runFor(time.Until(movedAt.Add(time.Minute)))
			status, err := Run(e.ctx, "kagami", "status", "-b", e.nodes.Bootstrap())
			require.NoError(t, err)
			require.Contains(t, strings.Join(strings.Fields(status.Stdout), " "), "They no longer need Kagami")
			t.Log(status.Stdout)
			e.asTarget().requireNoTrace(estateInput, estateOutput, "connect-offsets")
		})
	}
}
