//go:build integration

package cli

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/disk"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/test/kafka/proxy"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// randomSite is one of the two clusters of TestRandomOperations, with the settings that random
// commands have changed. The embedded site describes node 1.
type randomSite struct {
	*site
	name         string
	cluster      *nodetest.Cluster
	ids          []messages.NodeID
	peer         *randomSite
	topics       []*siteTopic
	sourceConfig string // --mirror-config file with which the other cluster connects to this one

	hasMirror bool
	disabled  bool // set while mirroring is turned off with mirror.version=0
	// Set while an ACL on this cluster restricts the user of the other cluster's mirror.
	denies bool
	evicts bool // set while full disks may evict quarantine entries
	// Applies to this cluster's responses to the other one; nil if they are true.
	falsification atomic.Pointer[falsification]
}

// newRandomSite starts a cluster of one or three nodes. The other cluster's mirror connects to it
// as user alice and through proxies, so that faults can affect the mirror but not the test's own
// clients.
func newRandomSite(t *testing.T, name string, nodes int) *randomSite {
	t.Helper()
	s := &randomSite{name: name, site: &site{t: t}, ids: []messages.NodeID{1, 2, 3}[:nodes]}
	var peers []messages.NodeID
	if s.replicated() {
		peers = s.ids
	}
	s.cluster = nodetest.NewCluster(t, peers, nodetest.EnableACLs, "allow.everyone.if.no.acl.found=true",
		"super.users=User:ANONYMOUS",
		fmt.Sprint("default.replication.factor=", nodes), fmt.Sprint("mirror.state.topic.replication.factor=", nodes),
		"sasl.enabled.mechanisms=PLAIN", "listener.name.sasl_plaintext.plain.sasl.jaas.config="+nodetest.PlainUsers,
		"mirror.failed.retry.initial.backoff.ms=20", "mirror.failed.retry.max.backoff.ms=200",
		"mirror.failed.retry.max.attempts=0",
		"mirror.fetch.backoff.ms=50", "replica.fetch.wait.max.ms=100", "transaction.state.log.num.partitions=1",
		// The test applies retention after every command.
		"log.cleaner.backoff.ms=100", "log.retention.check.interval.ms=86400000")
	listeners := map[messages.NodeID][]string{}
	var bootstrap string
	for _, id := range s.ids {
		plain := nodetest.FreeAddr(t)
		sasl := nodetest.FreeAddr(t)
		front, err := proxy.Listen(proxy.AnyPort)
		require.NoError(t, err)
		t.Cleanup(front.Close)
		front.ServeKafka(sasl, func(req proxy.RequestHeader, response []byte) []byte {
			return s.falsification.Load().apply(req, response)
		})
		both := "listeners=PLAINTEXT://" + plain + ",SASL_PLAINTEXT://"
		listeners[id] = []string{both + sasl, "advertised." + both + front.Addr()}
		if id == 1 {
			s.address, s.dir, bootstrap = plain, s.cluster.DataDir(id), front.Addr()
		}
	}
	s.cluster.PerNode = func(id messages.NodeID) []string { return listeners[id] }
	s.sourceConfig = nodetest.WriteFile(t, filepath.Join(t.TempDir(), name), "bootstrap.servers="+bootstrap+`
security.protocol=SASL_PLAINTEXT
sasl.mechanism=PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="alice" password="alice-4711";
mirror.acl.include=
`)
	s.startUp()
	return s
}

func (s *randomSite) replicated() bool { return len(s.ids) > 1 }

// canMirror reports whether this cluster can mirror from the other one: both have mirroring
// enabled, and no ACL restricts the mirror's user.
func (s *randomSite) canMirror() bool { return !s.disabled && !s.peer.disabled && !s.peer.denies }

func (s *randomSite) startUp() {
	s.cluster.Start(s.ids...)
	s.node = s.cluster.Nodes[1]
	s.mirrors, s.cl, s.adm = nodetest.Connect(s.t, s.address)
	s.awaitReady()
}

func (s *randomSite) shutDown() {
	s.cl.Close()
	var stopping sync.WaitGroup
	for _, id := range s.ids {
		stopping.Go(func() { s.cluster.Stop(id) })
	}
	stopping.Wait()
}

// awaitReady waits as an orchestrator does before it removes the next node.
func (s *randomSite) awaitReady() {
	for id, n := range s.cluster.Nodes {
		testkit.Await(s.t, fmt.Sprintf("node %d of %s to be ready", id, s.name), func() error {
			resp, err := http.Get(n.AdminURL() + "/readyz")
			if err != nil {
				return err
			}
			defer resp.Body.Close()
			body, _ := io.ReadAll(resp.Body)
			if resp.StatusCode != http.StatusOK {
				return fmt.Errorf("%s: %s", resp.Status, body)
			}
			return nil
		})
	}
}

// image returns the newest metadata that any running node has.
func (s *randomSite) image() *metadata.Image {
	newest := s.node.Store.Image()
	for _, n := range s.cluster.Nodes {
		if image := n.Store.Image(); image.Offset() > newest.Offset() {
			newest = image
		}
	}
	return newest
}

// awaitMetadata waits until all running nodes have acted on the newest metadata.
func (s *randomSite) awaitMetadata() {
	offset := s.image().Offset()
	for _, n := range s.cluster.Nodes {
		require.NoError(s.t, n.Replicas.WaitApplied(s.t.Context(), offset))
	}
}

// leader returns the replica that leads a partition.
func (s *randomSite) leader(tp messages.TopicPartition) (*replica.Replica, error) {
	for _, n := range s.cluster.Nodes {
		if r, err := n.Replicas.Get(tp); err == nil && r.Leads() {
			return r, nil
		}
	}
	return nil, fmt.Errorf("none of the nodes %v leads %v", slices.Sorted(maps.Keys(s.cluster.Nodes)), tp)
}

func (s *randomSite) applyRetention() {
	for _, n := range s.cluster.Nodes {
		n.Replicas.RetainNow(s.t.Context())
	}
}

// setDisksFull fills or frees the disks of all nodes, and waits until all nodes have noticed.
func (s *randomSite) setDisksFull(full bool) {
	want := 0
	for _, n := range s.cluster.Nodes {
		n.Disk.Free()
		if full {
			n.Disk.Fill()
			want++
		}
	}
	for _, n := range s.cluster.Nodes {
		testkit.Eventually(s.t, func() bool { return len(n.Disks.Reached(disk.ProduceReserve)) == want })
	}
}
