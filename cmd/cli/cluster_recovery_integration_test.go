//go:build integration

package cli

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/cluster/membership"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// produceStaged writes one record for each letter in keys, with that letter as its key. Each record
// is large enough to be "staged": sent directly to the replicas instead of through the replication
// journal.
func produceStaged(t *testing.T, addr, topic, keys string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	_, cl, _ := nodetest.Connect(t, addr)
	defer cl.Close()
	for _, key := range []byte(keys) {
		value := make([]byte, 100<<10)
		_, _ = rand.Read(value)
		require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Topic: topic, Key: []byte{key}, Value: value}).FirstErr())
	}
}

// startMirroringCluster starts three nodes with the local topic t and the mirror topic u. Every
// replica of both has the records a and b.
func startMirroringCluster(t *testing.T, settings ...string) (c *nodetest.Cluster, source *site) {
	t.Helper()
	c = nodetest.StartCluster(t, settings...)
	source = newSite(t)
	mirrors, cl, adm := c.Connect(1)
	testkit.CreateTopic(t, cl, "t", 1, 3)
	nodetest.CreateTopic(t, source.cl, "u", 1, 0, nil)
	nodetest.CreateMirror(t, mirrors, "m", map[string]*string{"bootstrap.servers": &source.address})
	nodetest.StartTopics(t, mirrors, source.node, "m", "u")
	commitGroupOffset(t, adm, "t", 1)
	produceToBoth(t, c.Nodes[1].Kafka(), source, "ab", "ab", "ab")
	awaitEqualCopies(c)
	return c, source
}

// produceToBoth writes one record for each letter in keys to the local topic t and to the source's
// topic u. It then requires that the cluster at addr has the keys wantLocal in t and wantMirrored
// in u.
func produceToBoth(t *testing.T, addr string, source *site, keys, wantLocal, wantMirrored string) {
	t.Helper()
	produceStaged(t, addr, "t", keys)
	produceStaged(t, source.address, "u", keys)
	require.Equal(t, wantLocal, committedKeys(t, addr, "t", keys))
	require.Equal(t, wantMirrored, committedKeys(t, addr, "u", keys))
}

func awaitEqualCopies(c *nodetest.Cluster) {
	for _, id := range []messages.NodeID{1, 2} {
		c.AwaitEqualReplicas("t", 1, id, 3)
		c.AwaitEqualReplicas("u", 1, id, 3)
		c.AwaitEqualReplicas(messages.ConsumerOffsetsTopic, 3, id, 3)
	}
}

func stopTogether(c *nodetest.Cluster, ids ...messages.NodeID) {
	var stopping sync.WaitGroup
	for _, id := range ids {
		stopping.Go(func() { c.Stop(id) })
	}
	stopping.Wait()
}

func TestRebuiltClusterGrowsBackAndRefusesOldNodes(t *testing.T) {
	t.Parallel()
	id := membership.NewClusterID()
	c, source := startMirroringCluster(t, "cluster.id="+id, "kagami.journal.checkpoint.interval.ms=60000")
	// crashed is a copy of node 3's directory as a crash would leave it: the records are in the
	// logs, but were written after the last checkpoint.
	var crashed string
	testkit.Await(t, "a copy of node 3", func() error {
		crashed = t.TempDir()
		return os.CopyFS(crashed, os.DirFS(c.DataDir(3)))
	})
	produceToBoth(t, c.Nodes[1].Kafka(), source, "cd", "abcd", "abcd")
	downstream := newSite(t)
	require.NoError(t, downstream.mirrors.CreateClusterMirror(t.Context(), "m",
		map[string]*string{"bootstrap.servers": new(c.Nodes[3].Kafka())}))
	nodetest.StartTopics(t, downstream.mirrors, c.Nodes[3], "m", "t")
	committedKeys(t, downstream.address, "t", "d")
	lost := c.Nodes[1].Store.Image()
	stale := c.DataDir(1)
	stopTogether(c, 1, 2, 3)
	require.Regexp(t, ` t-0 1 0 4 \d+ intact`,
		runClusterCommand(t, exitOK, "rebuild", "--from", crashed, "--from", stale))

	c.Dir = t.TempDir()
	runClusterCommand(t, exitOK, "rebuild", "--from", crashed, "--to", c.DataDir(3), "--execute")
	require.NoError(t, c.TryStart(3, "cluster.peers="))
	img := c.Nodes[3].Store.Image()
	addr := c.Nodes[3].Kafka()
	require.Equal(t, id, img.ClusterID())
	require.Greater(t, img.NextProducerID(), lost.NextProducerID())
	require.Greater(t, img.Topic("t").Partitions[0].LeaderEpoch, lost.Topic("t").Partitions[0].LeaderEpoch)
	brokers, err := kadm.NewClient(testkit.Client(t, addr)).ListBrokers(t.Context())
	require.NoError(t, err)
	require.Equal(t, []int32{3}, brokers.NodeIDs(), "clients must not be sent to the lost nodes")
	produceToBoth(t, addr, source, "efg", "abefg", "abcdefg")
	nodetest.AlterMirror(t, downstream.cl, "m", map[string]*string{"bootstrap.servers": &addr})
	downstream.awaitOutput("--describe --failed", "source-diverged")
	(&site{t: t, address: addr}).requireAudit("cluster-rebuild")

	c.Stop(3)
	c.Start(1, 2, 3)
	produceToBoth(t, c.Nodes[1].Kafka(), source, "h", "abefgh", "abcdefgh")
	awaitEqualCopies(c)
	_, _, adm := c.Connect(2)
	require.EqualValues(t, 1, groupOffset(t, adm, "t"))
	c.Stop(1)
	require.ErrorIs(t, c.TryStart(1, fmt.Sprint("log.dirs=", stale)), membership.ErrForeignCluster)
}

func TestRebuiltNodeStartsTogetherWithEmptyNodes(t *testing.T) {
	t.Parallel()
	c, source := startMirroringCluster(t)
	stopTogether(c, 1, 2, 3)
	require.NoError(t, os.RemoveAll(c.DataDir(1)))
	require.NoError(t, os.RemoveAll(c.DataDir(2)))
	// The result of an attempt that was interrupted before the first rename is not used.
	runClusterCommand(t, exitOK, "rebuild", "--from", c.DataDir(3), "--to", c.DataDir(3)+".rebuilt",
		"--execute", "--node-id", "7")
	replace := []string{"rebuild", "--from", c.DataDir(3), "--replace", "--execute"}
	runClusterCommand(t, exitOK, replace...)
	// One that was interrupted between the renames is completed.
	require.NoError(t, os.Rename(c.DataDir(3), c.DataDir(3)+".rebuilt"))
	require.Contains(t, runClusterCommand(t, exitOK, replace...), "rebuilt already")
	kept, err := filepath.Glob(c.DataDir(3) + ".*")
	require.NoError(t, err)
	require.Len(t, kept, 1)
	require.DirExists(t, filepath.Join(kept[0], "t-0"))
	c.Start(1, 2, 3)
	require.FileExists(t, filepath.Join(c.DataDir(3), "rebuild-report.txt"))
	produceToBoth(t, c.Nodes[1].Kafka(), source, "cd", "abcd", "abcd")
	awaitEqualCopies(c)
}

// Node 3 is down while two records are written. Then node 1 stops and node 2 loses its logs, so no
// live replica has those records. Node 1 returns only after the unclean election.
func TestUncleanElectionContinuesWithTheLongestSurvivingLog(t *testing.T) {
	t.Parallel()
	c, source := startMirroringCluster(t)
	c.Stop(3)
	produceToBoth(t, c.Nodes[1].Kafka(), source, "cd", "abcd", "abcd")
	_, _, adm := c.Connect(1)
	commitGroupOffset(t, adm, "t", 4)
	require.Contains(t, runClusterCommand(t, exitOK, "recover", "--execute", "--bootstrap-server", c.Nodes[1].Kafka()),
		"No selected partition")
	stopTogether(c, 1, 2)
	require.NoError(t, os.RemoveAll(filepath.Join(c.DataDir(2), "t-0")))
	require.NoError(t, os.RemoveAll(filepath.Join(c.DataDir(2), "u-0")))
	c.Start(2, 3)

	addr := c.Nodes[2].Kafka()
	_, _, adm = c.Connect(2)
	for range 2 { // without --execute the command changes nothing, so both runs print the same
		testkit.Await(t, "both partitions are reported as unavailable", func() error {
			topics, err := adm.ListTopics(t.Context(), "t", "u")
			for _, topic := range topics {
				if p := topic.Partitions[0]; p.Leader != -1 || len(p.ISR) > 0 {
					return fmt.Errorf("%+v", p)
				}
			}
			return err
		})
		require.Contains(t, runClusterCommand(t, exitOK, "recover", "--topic", "t", "--bootstrap-server", addr),
			"t-0: node 3 continues at offset 2, without offsets 2 to 3 and any later records; node 1 is down")
	}
	runClusterCommand(t, exitOK, "recover", "--execute", "--bootstrap-server", addr)
	require.EqualValues(t, 2, groupOffset(t, adm, "t"))
	produceToBoth(t, addr, source, "e", "abe", "abcde")

	c.Start(1)
	awaitEqualCopies(c)
	recovered := &site{t: t, address: addr}
	recovered.awaitQuarantined(2)
	recovered.requireAudit("unclean-election-at-offset-2")

	// Rebuilding the cluster afterwards must keep the quarantined records.
	stopTogether(c, 1, 2, 3)
	to := t.TempDir()
	runClusterCommand(t, exitOK, "rebuild", "--from", c.DataDir(3), "--from", c.DataDir(1), "--node-id", "7",
		"--to", to, "--execute")
	recovered.address = nodetest.Start(t, to, "node.id=7").Kafka()
	recovered.awaitQuarantined(2)
}

func TestOneFullDiskOfThreeKeepsTheConsistentPoint(t *testing.T) {
	t.Parallel()
	a := newSite(t)
	c := nodetest.StartCluster(t)
	b := &site{t: t, node: c.Nodes[1], address: c.Nodes[1].Kafka()}
	b.mirrors, b.cl, b.adm = c.Connect(1)
	nodetest.CreateTopic(t, a.cl, "t", 2, 20, nil)
	b.createMirrorOf(a)
	nodetest.StartTopics(t, b.mirrors, a.node, "m", "t")
	b.awaitStatus(exitOK, "is protected")
	failOverBeforeAGap(a, b, func() {
		full := c.Nodes[1].Store.Image().Topic("t").Partitions[0].Leader
		c.Disk(full).Fill()
		testkit.Eventually(t, func() bool { return c.Nodes[1].Store.Image().Topic("t").Partitions[0].Leader != full })
		b.awaitStatusText("topic state: partition 0 holds back the consistent point")
	})
}
