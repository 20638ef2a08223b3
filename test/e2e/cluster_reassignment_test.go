//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// movedTopic is a writable topic whose replicas the tests reassign. mirroredTopic is mirrored from
// the stub source.
const movedTopic, mirroredTopic = "moved", "mirrored"

// startRacks starts one node for each letter in racks, with that letter as its broker.rack. It then
// starts mirroring mirroredTopic.
func startRacks(t *testing.T, racks string) *stubFixture {
	t.Helper()
	nodes := StartCluster(t, ClusterOptions{Nodes: len(racks), Alone: true, Properties: map[string]string{
		"offsets.topic.num.partitions": "6", "mirror.state.topic.num.partitions": "6",
	}})
	for i, rack := range racks {
		require.NoError(t, nodes.Node(i+1).Configure(map[string]string{"broker.rack": string(rack)}))
		require.NoError(t, nodes.Join(i+1))
	}
	require.NoError(t, nodes.Start(t.Context(), nodes.IDs()...))
	s := withStubSource(t, nodes, "")
	s.createStubTopics(10, map[string]int{mirroredTopic: 6})
	s.createStubMirror(scriptMirror)
	s.start(scriptMirror, mirroredTopic)
	return s
}

func (s *stubFixture) createMovedTopic(assignment ...[]int32) {
	s.t.Helper()
	topic := kmsg.CreateTopicsRequestTopic{Topic: movedTopic, NumPartitions: -1, ReplicationFactor: -1}
	for p, replicas := range assignment {
		topic.ReplicaAssignment = append(topic.ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{
			Partition: int32(p), Replicas: replicas,
		})
	}
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = append(req.Topics, topic)
	testkit.Await(s.t, "the controller to create "+movedTopic, func() error {
		resp, err := req.RequestWith(s.ctx, s.b.cl)
		// An attempt that timed out may have created it.
		if err != nil || resp.Topics[0].ErrorCode == kerr.TopicAlreadyExists.Code {
			return err
		}
		return kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	})
	require.NoError(s.t, testkit.AwaitTopic(s.ctx, s.b.cl, movedTopic, int32(len(assignment))))
	require.NoError(s.t, Produce(s.ctx, s.bootstrap(), movedTopic, Records{
		Count: 80, Size: 100_000, Random: true, PerFlush: 4,
	}))
}

// loadMovedTopic writes to movedTopic in the background. The batches are large enough to be sent
// directly to the followers instead of through the journal. The returned function stops the writes
// and checks that the replicas are equal and have grown by exactly the acknowledged records.
func (s *stubFixture) loadMovedTopic() (check func(replicas int)) {
	s.t.Helper()
	total := func() (records int64) {
		testkit.Await(s.t, "the end offsets", func() error {
			ends, err := s.b.TopicEnds(s.ctx, movedTopic)
			records = 0
			for _, e := range ends {
				records += e.End - e.Start
			}
			return err
		})
		return records
	}
	before := total()
	load, err := StartLoad(s.bootstrap(), LoadOptions{
		Topics: []string{movedTopic}, Size: 70_000, Burst: 1, Pause: 25 * time.Millisecond,
		Client: []kgo.Opt{
			kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MetadataMinAge(100 * time.Millisecond),
		},
	})
	require.NoError(s.t, err)
	return func(replicas int) {
		require.NoError(s.t, load.Stop())
		s.awaitReplicas(replicas, movedTopic)
		require.Equal(s.t, before+load.Acked(), total())
	}
}

// logCount returns the number of partition directories that a node has for a topic.
func (s *stubFixture) logCount(id int, topic string) int {
	// Glob fails only for a malformed pattern, so ignore the error.
	dirs, _ := filepath.Glob(filepath.Join(s.nodes.Node(id).DataDir(), topic+"-*"))
	return len(dirs)
}

func (s *stubFixture) awaitLogCount(id, want int) {
	s.t.Helper()
	testkit.Eventually(s.t, func() bool { return s.logCount(id, movedTopic) == want })
}

// checkServes checks that the cluster still works. It writes to every partition of movedTopic,
// commits offsets for many groups and fails over the mirror topic.
func (s *stubFixture) checkServes(partitions int32) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, testkit.Timeout)
	defer cancel()
	s.awaitLeaders([]string{movedTopic, mirroredTopic}, s.nodes.Running()...)
	cl, err := newProducer(s.nodes.BootstrapOf(s.nodes.Running()...), historyClient...)
	require.NoError(s.t, err)
	defer cl.Close()
	for p := range partitions {
		require.NoError(s.t, cl.ProduceSync(ctx, &kgo.Record{Topic: movedTopic, Partition: p}).FirstErr())
		s.commitOffset(kadm.NewClient(cl), fmt.Sprint("group-", p))
	}
	s.stop(scriptMirror, mirroredTopic)
	require.NoError(s.t, cl.ProduceSync(ctx, &kgo.Record{Topic: mirroredTopic}).FirstErr())
}

func (s *stubFixture) commitOffset(adm *kadm.Client, group string) {
	s.t.Helper()
	var offsets kadm.Offsets
	offsets.AddOffset(movedTopic, 0, 0, -1)
	testkit.Await(s.t, "the offset commit", func() error { return adm.CommitAllOffsets(s.ctx, group, offsets) })
}

func TestClusterSurvivesLossOfRack(t *testing.T) {
	t.Parallel()
	s := startRacks(t, "aabbcc")
	testkit.CreateTopic(t, s.b.cl, movedTopic, 48, 3)
	s.commitOffset(s.b.Admin, "early")
	var streams []map[string]any
	testkit.Await(s.t, "one journal replica in each rack", func() (err error) {
		streams, err = s.nodes.Node(1).Query(s.ctx, "journal")
		holders := map[any]bool{} // of the shards for partitions
		for _, stream := range streams {
			var racks []int
			current, _ := stream["current"].([]any)
			for _, id := range current {
				racks = append(racks, (int(id.(float64))-1)/2)
				if stream["shard"] != "meta" {
					holders[id] = true
				}
			}
			slices.Sort(racks)
			if !slices.Equal(racks, []int{0, 1, 2}) {
				return fmt.Errorf("the current replicas are in racks %v: %v", racks, stream)
			}
		}
		// Until the load is even, a replica may move within a rack, which then has two of the stream's four.
		if err == nil && len(holders) < len(s.nodes.IDs()) {
			return fmt.Errorf("the load is not even yet: %v", streams)
		}
		return err
	})
	require.NotEmpty(t, streams)
	require.NoError(t, s.nodes.Node(1).Kill9())
	require.NoError(t, s.nodes.Node(2).Kill9())
	s.checkServes(48)
}

func TestKafkaToolMovesThrottlesAndCancels(t *testing.T) {
	t.Parallel()
	kafka.Require(t)
	s := startRacks(t, "abc")
	s.createMovedTopic([]int32{1})
	file := filepath.Join(t.TempDir(), "plan.json")
	tool := func(args ...string) string {
		res, err := JavaTool(s.ctx, kafka.ReassignPartitions, append(args, "--bootstrap-server", s.bootstrap())...)
		require.NoError(t, err)
		return res.Stdout
	}
	withPlan := func(args ...string) string { return tool(append(args, "--reassignment-json-file", file)...) }
	execute := func(replicas string, args ...string) {
		plan := `{"version":1,"partitions":[{"topic":%q,"partition":0,"replicas":[%s]},{"topic":%q,"partition":0,"replicas":[%[2]s]}]}`
		require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, plan, movedTopic, replicas, mirroredTopic), 0o600))
		require.Contains(t, withPlan(append(args, "--execute")...), "Successfully started")
	}
	awaitCompletion := func() {
		testkit.Await(s.t, "the reassignment", func() error {
			if out := withPlan("--verify"); strings.Count(out, "is completed") != 2 {
				return errors.New(out)
			}
			return nil
		})
	}
	require.NoError(t, os.WriteFile(file, []byte(`{"version":1,"topics":[{"topic":"moved"}]}`), 0o600))
	require.Contains(t, tool("--generate", "--topics-to-move-json-file", file, "--broker-list", "2"), `"replicas":[2]`)

	check := s.loadMovedTopic()
	execute("2", "--throttle", "1000", "--replica-alter-log-dirs-throttle", "1000")
	s.awaitLogCount(2, 1)
	controller := s.nodeWithRole("controller", "", "")
	require.NoError(t, s.nodes.Node(controller).Stop())
	require.NoError(t, s.nodes.Start(s.ctx, controller))
	require.Contains(t, tool("--list"), "moved-0: replicas: 2,1. adding: 2. removing: 1.")
	require.Contains(t, withPlan("--cancel"), "Successfully cancelled")
	s.awaitLogCount(2, 0)

	execute("2", "--additional", "--throttle", "100000000")
	awaitCompletion()
	s.awaitLogCount(1, 0)
	execute("3,1")
	awaitCompletion()
	s.awaitLogCount(2, 0)
	check(2)
	s.checkServes(1)
}

func TestRebalanceAndDrainUnderLoad(t *testing.T) {
	t.Parallel()
	s := startRacks(t, "aaaa")
	s.createMovedTopic(slices.Repeat([][]int32{{1, 2, 3}}, 8)...)
	s.commitOffset(s.b.Admin, "early")
	check := s.loadMovedTopic()
	run := func(ctx context.Context, args ...string) string {
		res, err := Run(ctx, "kagami",
			slices.Concat([]string{"cluster"}, args, []string{"--bootstrap-server", s.bootstrap()})...)
		out := fmt.Sprint(res.Stdout, res.Stderr, err)
		t.Log(args, out)
		return out
	}
	ctx, cancel := context.WithTimeout(s.ctx, 2*testTimeout)
	defer cancel()
	require.Contains(t, run(ctx, "rebalance", "--dry-run"), movedTopic+"-")
	s.awaitLogCount(4, 0)

	first, interrupt := context.WithCancel(ctx)
	defer interrupt()
	interrupted := make(chan string, 1)
	go func() { interrupted <- run(first, "rebalance", "--throttle", "1000") }()
	testkit.Eventually(t, func() bool { return s.logCount(4, movedTopic) > 0 })
	interrupt()
	require.NotContains(t, <-interrupted, "balanced")
	require.Contains(t, run(ctx, "rebalance", "--throttle", "100000000"), "The cluster is balanced.")
	for _, id := range s.nodes.IDs() {
		// The 14 partitions have 42 replicas in total, so each of the four nodes must have 10 or
		// 11.
		testkit.Eventually(t, func() bool {
			return slices.Contains([]int{10, 11}, s.logCount(id, movedTopic)+s.logCount(id, mirroredTopic))
		})
	}

	// The first progress line does not depend on timing, because it is printed before any move starts.
	drained := run(ctx, "drain", "1")
	require.Regexp(t, `0 partitions moving, [1-9]\d* waiting, \d+\.\d MiB left to copy\. Node 1 has [1-9]\d* replicas`,
		drained)
	require.Contains(t, drained, "Node 1 is drained.")
	require.Contains(t, run(ctx, "rebalance", "--dry-run"), "0 partitions moving, 0 waiting")
	require.Contains(t, run(ctx, "drain", "2"), "add a node first")
	s.awaitLogCount(1, 0)
	check(3)

	// Without the drained node, the cluster still tolerates a failure.
	require.NoError(t, s.nodes.Node(1).Stop())
	require.NoError(t, s.nodes.Node(2).Kill9())
	s.checkServes(8)
}
