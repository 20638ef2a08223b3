//go:build integration

package node_test

import (
	"context"
	"crypto/rand"
	"crypto/x509/pkix"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
	"go.uber.org/zap"

	"kagami/messages"
	"kagami/test/kafka/pki"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// testCertificates issues node certificates from a new CA. It returns a function that gives a
// node's settings for the CA, certificate and key files, in that order.
func testCertificates(t *testing.T, ids ...messages.NodeID) func(messages.NodeID) []string {
	t.Helper()
	ca := nodetest.NewAuthority(t)
	settings := map[messages.NodeID][]string{}
	write := func(text string) string { return nodetest.WriteFile(t, filepath.Join(t.TempDir(), "file.pem"), text) }
	for _, id := range ids {
		pair := ca.Issue(pkix.Name{CommonName: fmt.Sprint("node-", id)})
		settings[id] = []string{
			"cluster.tls.ca.file=" + write(ca.PEM()), "cluster.tls.certificate.file=" + write(pair),
			"cluster.tls.key.file=" + write(pair),
		}
	}
	return func(id messages.NodeID) []string { return settings[id] }
}

// produceLarge writes incompressible records to topic t and returns their total size. The records
// are large enough to be sent directly to the replicas instead of through NATS.
func produceLarge(t *testing.T, cl *kgo.Client) (size uint64) {
	t.Helper()
	for i := range 12 {
		value := make([]byte, 300<<10)
		_, _ = rand.Read(value)
		require.NoError(t,
			cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Key: []byte{byte(i)}, Value: value}).FirstErr())
		size += uint64(len(value))
	}
	return size
}

// requireEncryptedReplication checks that large records bypass NATS, and that the replication ports
// of all three nodes use TLS.
func requireEncryptedReplication(t *testing.T, c *nodetest.Cluster, cl *kgo.Client) {
	t.Helper()
	received := func() (size uint64) {
		for _, n := range c.Nodes {
			size += n.Bus.Conn().Stats().InBytes + n.Streams.Conn().Stats().InBytes
		}
		return size
	}
	testkit.Await(t, "large records bypass NATS", func() error {
		before := received()
		if size := produceLarge(t, cl); received()-before > size/10 {
			return fmt.Errorf("%d bytes passed through NATS for %d bytes of records", received()-before, size)
		}
		return nil
	})
	require.Equal(t, 3, c.Logs.FilterMessage("listening for replication").FilterField(zap.Bool("tls", true)).Len())
}

func TestClusterReplicatesAndRepairsWithBlockedReplicationPorts(t *testing.T) {
	t.Parallel()
	c := nodetest.StartCluster(t, "cluster.replication.advertised.listen="+nodetest.FreeAddr(t))
	_, cl, _ := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 3, 3)
	produceLarge(t, cl)
	c.Stop(3)
	produceLarge(t, cl)
	c.Start(3)
	c.AwaitEqualReplicas("t", 3, 1, 2)
	c.AwaitEqualReplicas("t", 3, 1, 3)
	require.True(t, c.Nodes[1].Peers.Relayed()[2] || c.Nodes[2].Peers.Relayed()[1])
}

// Three nodes form a cluster over TLS with a password. A node with the wrong password or without
// TLS cannot join, and no password is logged.
func TestJoiningSecuredClusterRequiresTLSAndPassword(t *testing.T) {
	t.Parallel()
	certificates := testCertificates(t, 1, 2, 3, 4)
	c := nodetest.NewCluster(t, []messages.NodeID{1, 2, 3}, "cluster.user=between", "cluster.password=right-4711")
	c.PerNode = certificates
	c.Start(1, 2, 3)
	_, cl, _ := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 3, 3)
	nodetest.Produce(t, cl, "t", 10)
	requireEncryptedReplication(t, c, cl)
	c.AwaitEqualReplicas("t", 3, 1, 2)
	c.AwaitEqualReplicas("t", 3, 1, 3)

	c.Peers[4] = nodetest.FreeAddr(t)
	for name, foreign := range map[string][]string{
		"password": {"cluster.password=wrong-0815"},
		"no TLS":   {"cluster.tls.ca.file=", "cluster.tls.certificate.file=", "cluster.tls.key.file="},
	} {
		t.Run(name, func(t *testing.T) {
			waits := func() int {
				return c.Logs.FilterMessage("waiting to join or bootstrap the cluster").FilterField(
					zap.Int32("test_node", 4)).Len()
			}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			before := waits()
			ended := make(chan error, 1)
			go func() { ended <- c.TryStartContext(ctx, 4, foreign...) }()
			testkit.Eventually(t, func() bool { return waits() > before }, "node 4 tries to join")
			defer time.AfterFunc(3*time.Second, cancel).Stop()
			err := <-ended
			require.ErrorIs(t, err, context.Canceled)
			require.ErrorContains(t, err, "bootstrap cluster")
		})
	}
	require.Len(t, c.Nodes[1].Members.Live(), 3)
	refused := false
	for _, e := range c.Logs.All() {
		line := fmt.Sprint(e.Message, e.ContextMap())
		require.NotContains(t, line, "right-4711")
		require.NotContains(t, line, "wrong-0815")
		refused = refused || (e.Message == "connection between nodes refused" &&
			strings.Contains(fmt.Sprint(e.ContextMap()["hint"]), "cluster.user, cluster.password"))
	}
	require.True(t, refused)
	c.Start(4) // with the correct password and TLS settings, node 4 can join
}

// ACLs and SCRAM users created through one node apply on all nodes.
func TestACLsApplyOnAllNodes(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, []messages.NodeID{1, 2, 3}, "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256",
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CLIENTS:SASL_PLAINTEXT",
		"listeners=PLAINTEXT://127.0.0.1:0,CLIENTS://127.0.0.1:0", "listener.name.clients.plain.sasl.jaas.config="+
			nodetest.PlainUsers, nodetest.EnableACLs, "super.users=User:admin")
	c.Start(1, 2, 3)
	at := func(id messages.NodeID, opts ...kgo.Opt) *kgo.Client {
		return nodetest.Dial(t, c.Nodes[id].Addr("CLIENTS"), opts...)
	}
	admin := at(2, nodetest.Plain("admin", "admin-4711"))
	testkit.CreateTopic(t, admin, "t", 3, 1)
	_, err := kadm.NewClient(admin).AlterUserSCRAMs(t.Context(), nil,
		[]kadm.UpsertSCRAM{{User: "carol", Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "carol-4711"}})
	require.NoError(t, err)
	nodetest.CreateACLs(t, admin, nodetest.Allow("carol", messages.ACLTopic, "t", messages.ACLDescribe))
	for _, id := range []messages.NodeID{1, 2, 3} {
		testkit.Eventually(t, func() bool {
			carol := at(id, kgo.SASL(scram.Auth{User: "carol", Pass: "carol-4711"}.AsSha256Mechanism()))
			topics, err := kadm.NewClient(carol).ListTopics(t.Context())
			return err == nil && len(topics.Names()) == 1
		}, "node %d", id)
		var brokers kadm.BrokerDetails
		testkit.Await(t, fmt.Sprintf("node %d lists all brokers", id), func() (err error) {
			// Poll, because a node omits brokers whose heartbeat is late.
			if brokers, err = kadm.NewClient(at(id, nodetest.Plain("admin", "admin-4711"))).ListBrokers(
				t.Context()); err == nil && len(brokers) != 3 {
				err = fmt.Errorf("brokers %v", brokers)
			}
			return err
		})
		for _, b := range brokers {
			_, port, err := net.SplitHostPort(c.Nodes[messages.NodeID(b.NodeID)].Addr("CLIENTS"))
			require.NoError(t, err)
			require.Equal(t, port, fmt.Sprint(b.Port), "clients stay on their listener")
		}
	}
}

// Nodes that keep running must use a replaced CA for routes and replication, in both directions.
func TestNodeRejoinsAfterTheCAWasReplacedOnDisk(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	caFile := filepath.Join(dir, "ca.pem")
	nodeFile := filepath.Join(dir, "node.pem")
	replace := func(nodeExpiry time.Time) time.Time {
		ca := pki.NewAuthority(t)
		pki.Put(t, caFile, ca.CA())
		pki.Put(t, nodeFile, ca.Issue(t, "node", nodeExpiry).PEM(t))
		return ca.Cert.NotAfter
	}
	replace(time.Now().Add(time.Hour))
	c := nodetest.StartCluster(t, "cluster.tls.ca.file="+caFile, "cluster.tls.certificate.file="+nodeFile,
		"cluster.tls.key.file="+nodeFile)
	_, cl, _ := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 3, 3)

	nodeExpiry := time.Now().Add(2 * time.Hour)
	caExpiry := replace(nodeExpiry)
	c.Stop(3)
	c.Start(3)
	produceLarge(t, cl)
	c.AwaitEqualReplicas("t", 3, 1, 3)
	testkit.Eventually(t, func() bool {
		produceLarge(t, cl)
		return !c.Nodes[1].Peers.Relayed()[3] && !c.Nodes[2].Peers.Relayed()[3] && !c.Nodes[3].Peers.Relayed()[1] &&
			!c.Nodes[3].Peers.Relayed()[2]
	})
	for label, want := range map[string]time.Time{"cluster": nodeExpiry, "cluster/ca": caExpiry} {
		require.EqualValues(t, want.Unix(),
			c.Nodes[1].Counter(t, fmt.Sprintf("kagami_tls_certificate_not_after_seconds{listener=%q}", label)))
	}
}
