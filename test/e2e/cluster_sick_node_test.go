//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"kagami/test/testkit"
)

// diskReasons matches the reasons that a node with a bad disk may give. The journal is on the same
// disk, so either may be noticed first.
const diskReasons = "disk|journal"

func TestSickControllerWithFailedDiskIsReplacedAndExits(t *testing.T) {
	t.Parallel()
	s := newSickFixture(t, diskCluster(t))
	id := s.nodeWithRole("controller", "", "")
	require.NoError(t, s.nodes.Disk(id).Fail())
	// If the test fails while the node still has its roles, the producers could not flush.
	t.Cleanup(func() { require.NoError(t, s.nodes.Node(id).Close()) })
	s.checkServesWithout(diskReasons, id)

	process := s.nodes.Node(id).Process()
	testkit.Eventually(t, func() bool { return !process.Running() }, "node %d must exit", id)
	require.Error(t, process.Err(), "the exit code must not be zero")
	require.NoError(t, s.nodes.Disk(id).Remount())
	require.NoError(t, s.nodes.Start(s.ctx, id))
	s.checkRecovery()
}

func TestSickNodeWithHangingDiskLosesItsRoles(t *testing.T) {
	t.Parallel()
	s := newSickFixture(t, diskCluster(t))
	id := s.nodes.Others(s.nodeWithRole("controller", "", ""))[0]
	require.NoError(t, s.nodes.Disk(id).Hang())
	s.checkServesWithout(diskReasons, id)
	require.NoError(t, s.nodes.Disk(id).Heal())
	s.checkRecovery()
}

func TestSickJournalLeaderWithFrozenFileSystemLosesItsRoles(t *testing.T) {
	t.Parallel()
	s := newSickFixture(t, diskCluster(t))
	id := s.dataShardLeader()
	require.NoError(t, s.nodes.Disk(id).Freeze())
	s.checkServesWithout(diskReasons, id)
	require.NoError(t, s.nodes.Disk(id).Heal())
	s.checkRecovery()
}

// Each stall is too short to be judged by itself, and the node works in between.
func TestSickNodeWithStutteringDiskLosesItsRoles(t *testing.T) {
	t.Parallel()
	s := newSickFixture(t, diskCluster(t))
	id := s.nodeWithRole("controller", "", "")
	ctx, stop := context.WithCancel(s.ctx)
	var stutter errgroup.Group
	stutter.Go(func() (err error) {
		for ctx.Err() == nil && err == nil {
			err = s.nodes.Disk(id).Freeze()
			wait(ctx, 3500*time.Millisecond)
			err = errors.Join(err, s.nodes.Disk(id).Heal())
			wait(ctx, 300*time.Millisecond)
		}
		return err
	})
	end := func() {
		stop()
		require.NoError(t, stutter.Wait())
	}
	defer end()
	s.checkServesWithout(diskReasons, id)
	end()
	s.checkRecovery()
}

// The kernel cannot end a process that waits for its disk, so its sockets stay open unless it closes them first.
func TestSickNodeThatIsStoppedRefusesClientsAlthoughItsDiskHangs(t *testing.T) {
	t.Parallel()
	s := newSickFixture(t, diskCluster(t))
	id := s.dataShardLeader()
	node := s.nodes.Node(id)
	require.NoError(t, s.nodes.Disk(id).Freeze())
	require.NoError(t, node.Process().Signal(syscall.SIGTERM))
	testkit.Eventually(t, func() bool {
		conn, err := new(net.Dialer).DialContext(s.ctx, "tcp", node.Bootstrap())
		if err == nil {
			conn.Close()
		}
		return errors.Is(err, syscall.ECONNREFUSED)
	})
	s.awaitApplications()
	t.Logf("the running producers stalled for at most %v", s.writes.TakeLongestStall())
	require.NoError(t, s.nodes.Disk(id).Heal())
	testkit.Eventually(t, func() bool { return !node.Process().Running() })
	require.NoError(t, s.nodes.Start(s.ctx, id))
	s.checkRecovery()
}

func TestSickNodeWithFilledDiskLosesItsRoles(t *testing.T) {
	t.Parallel()
	s := newSickFixture(t, diskCluster(t))
	id := s.dataShardLeader()
	require.NoError(t, s.nodes.Disk(id).Fill())
	s.checkServesWithout(diskReasons, id)
	require.NoError(t, s.nodes.Disk(id).Heal())
	// A full disk can deadlock JetStream, and the node then needs a restart.
	testkit.Await(t, "the node to recover or exit", func() error {
		if !s.nodes.Node(id).Process().Running() {
			return nil
		}
		return s.checkReady(id)
	})
	if process := s.nodes.Node(id).Process(); !process.Running() {
		t.Logf("node %d has exited: %v", id, process.Err())
		require.Error(t, process.Err(), "the exit code must not be zero")
		require.NoError(t, s.nodes.Start(s.ctx, id))
	}
	s.checkRecovery()
}

func TestSickLinkBetweenTwoNodesCostsOneItsRoles(t *testing.T) {
	t.Parallel()
	s := newSickFixture(t, ClusterOptions{})
	ends := s.nodes.Others(s.nodeWithRole("controller", "", ""))
	s.surviveCut(ends[0], ends[1])
}

func TestSickLinkToControllerCostsOneNodeItsRoles(t *testing.T) {
	t.Parallel()
	s := newSickFixture(t, ClusterOptions{})
	controller := s.nodeWithRole("controller", "", "")
	s.surviveCut(controller, s.nodes.Others(controller)[0])
}

// surviveCut cuts the link between two nodes. The one that becomes sick must keep serving the
// partition of which it has the only replica.
func (s *sickFixture) surviveCut(a, b int) {
	const topic = "one-replica"
	testkit.CreateTopic(s.t, s.b.cl, topic, 3, 1)
	leaders := s.awaitLeaders([]string{topic}, s.nodes.IDs()...)[topic]
	require.ElementsMatch(s.t, []int32{1, 2, 3}, leaders)

	s.nodes.Cut(a, b)
	sick := s.checkServesWithout("network", a, b)
	require.NoError(s.t, writeToAll(s.ctx, s.nodes.Bootstrap(), topic, 3), "write to the only replica")
	partition := int32(slices.Index(leaders, int32(sick)))
	testkit.Await(s.t, "a read from the only replica", func() error {
		detail, err := s.b.Topic(s.ctx, topic)
		if err != nil {
			return err
		}
		batches, err := s.b.Batches(s.ctx, detail, partition, 0, 1)
		if err == nil && len(batches) != 1 {
			err = fmt.Errorf("read %d batches", len(batches))
		}
		return err
	})
	s.nodes.Mend(a, b)
	s.checkRecovery()
}

// A single node has nobody to give its roles to, and a restart would not help it.
func TestSickSingleNodeOutlastsHangingDisk(t *testing.T) {
	t.Parallel()
	opts := diskCluster(t)
	opts.Nodes = 1
	opts.Alone = true
	opts.DefaultTimers = true
	nodes := StartCluster(t, opts)
	w := newClusterFixtureFor(t, nil, nodes)
	require.NoError(t, nodes.Start(w.ctx, 1))
	testkit.CreateTopic(t, w.b.cl, probeTopic, 1, 1)
	require.NoError(t, writeToAll(w.ctx, nodes.Bootstrap(), probeTopic, 1))

	require.NoError(t, nodes.Disk(1).Hang())
	created := make(chan error, 1)
	go func() { created <- createTopicWithRetries(w.ctx, nodes.Bootstrap(), "during-fault") }()
	w.runFor(longerThanExitDelay)
	require.Empty(t, created, "a topic cannot be created while the disk hangs")
	require.NoError(t, nodes.Disk(1).Heal())

	require.NoError(t, <-created)
	require.NoError(t, writeToAll(w.ctx, nodes.Bootstrap(), probeTopic, 1))
	require.EqualValues(t, 2, w.endOffset(w.b, probeTopic, 0))
	w.awaitPage(1, "/readyz", "^ok")
	require.Equal(t, nodes.IDs(), nodes.Running())
}

// longerThanExitDelay exceeds the time after which a node that cannot recover exits.
const longerThanExitDelay = 40 * time.Second

func TestSickDisksOnAllNodesMoveNoLeader(t *testing.T) {
	t.Parallel()
	s := newSickFixture(t, diskCluster(t))
	s.surviveSharedFault(longerThanExitDelay,
		func(id int) error { return s.nodes.Disk(id).Hang() },
		func(id int) error { return s.nodes.Disk(id).Heal() })
}

func TestSickPauseOfAllNodesMovesNoLeader(t *testing.T) {
	t.Parallel()
	s := newSickFixture(t, ClusterOptions{})
	s.surviveSharedFault(20*time.Second, s.nodes.Pause, s.nodes.Continue)
}

// surviveSharedFault gives all nodes the same fault. No node may exit, no partition may get another
// leader, and no other role may move back and forth. A stream has lost its quorum, though. Its election can
// leave the load uneven, which the controller corrects with one move.
func (s *sickFixture) surviveSharedFault(length time.Duration, begin, end func(id int) error) {
	roles, err := WatchRoles(s.ctx, s.nodes.Node(1))
	require.NoError(s.t, err)
	defer roles.Stop()
	for _, id := range s.nodes.IDs() {
		require.NoError(s.t, begin(id))
	}
	s.runFor(length)
	for _, id := range s.nodes.IDs() {
		require.NoError(s.t, end(id))
	}
	ended := time.Now()
	s.awaitApplications()
	s.t.Logf("the applications continued %.1f s after the fault ended", time.Since(ended).Seconds())
	s.checkRecovery()
	for _, moves := range roles.Stop() {
		allowed := 0
		if moves.Kind == RoleStream {
			allowed = 1
		}
		if moves.Kind == RolePartition || moves.Returns() > allowed {
			s.t.Errorf("%s %s was on the nodes %v", moves.Kind, moves.Name, moves.Holders)
		}
	}
}

// checkServesWithout verifies, right after a fault, that exactly one of the suspects becomes sick for
// one of the reasons, and that the cluster does all its work without that node. It returns the node's id.
func (s *sickFixture) checkServesWithout(reasons string, suspects ...int) int {
	began := time.Now()
	s.writes.TakeLongestStall()
	ctx, cancel := context.WithTimeout(s.ctx, testkit.Timeout)
	defer func() { // The probes must not outlive a failed test.
		cancel()
		_ = s.probes.Wait()
	}()
	s.startProbes(ctx, began, "created-at-once")
	sick := suspects[0]
	if len(suspects) > 1 {
		sick = s.awaitSickNode(suspects)
	}
	first := sick
	s.startProbe(began, "the failover", func() error { return s.failOver(ctx, first) })
	if len(suspects) > 1 { // both ends of a link can yield at once, and one then resumes
		require.NoError(s.t, s.probes.Wait())
		sick = s.awaitSickNode(suspects)
	}
	s.awaitSickNode([]int{sick})
	s.t.Logf("node %d was sick after %.1f s", sick, time.Since(began).Seconds())
	testkit.Await(s.t, "the reports of the sick node", func() error { return s.checkReported(sick, reasons) })
	testkit.Await(s.t, "the sick node to lose its roles", func() error { return s.checkHasNoRole(sick) })
	require.NoError(s.t, s.probes.Wait())

	// The first probes may have succeeded before the fault had an effect.
	s.startProbes(ctx, time.Time{}, "created-later")
	require.NoError(s.t, s.probes.Wait())
	s.awaitApplications()
	s.t.Logf("the running producers stalled for at most %v", s.writes.TakeLongestStall())
	for _, id := range s.nodes.Others(sick) {
		require.NoError(s.t, s.checkReady(id), "node %d must stay healthy", id)
	}
	return sick
}

// sickNodes returns the reasons of the nodes that one node reports as sick.
func (s *sickFixture) sickNodes(by int) (map[int]string, error) {
	ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
	defer cancel()
	rows, err := s.nodes.Node(by).Query(ctx, "nodes")
	reasons := map[int]string{}
	for _, row := range rows {
		id, _ := row["node"].(float64)
		if reason, _ := row["sick"].(string); reason != "" {
			reasons[int(id)] = reason
		}
	}
	return reasons, err
}

// awaitSickNode waits until a node outside the suspects reports one of them as sick, and returns that one.
func (s *sickFixture) awaitSickNode(suspects []int) (sick int) {
	s.t.Helper()
	witness := slices.DeleteFunc(s.nodes.IDs(), func(id int) bool { return slices.Contains(suspects, id) })[0]
	testkit.Await(s.t, fmt.Sprintf("one of the nodes %v to be sick", suspects), func() error {
		reasons, err := s.sickNodes(witness)
		for _, sick = range suspects {
			if reasons[sick] != "" {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("node %d reports %v as sick", witness, reasons))
	})
	return sick
}

// checkReported returns an error unless the health checks, queries, metrics and status name exactly this node as sick.
func (s *sickFixture) checkReported(sick int, reasons string) error {
	if err := s.checkReady(sick); err == nil || !strings.Contains(err.Error(), "503") {
		return errors.Join(fmt.Errorf("/readyz of node %d does not return 503", sick), err)
	}
	for _, id := range s.nodes.Others(sick) {
		if err := s.checkReady(id); err != nil {
			return fmt.Errorf("node %d: %w", id, err)
		}
		named, err := s.sickNodes(id)
		if err != nil || len(named) != 1 || named[sick] == "" {
			return errors.Join(err, fmt.Errorf("node %d reports %v as sick", id, named))
		}
		series, err := s.sickSeries(id)
		if err != nil || len(series) != 1 ||
			!regexp.MustCompile(fmt.Sprintf(`node="%d",reason="(%s)"`, sick, reasons)).MatchString(series[0]) {
			return errors.Join(err, fmt.Errorf("node %d has the metrics %q", id, series))
		}
	}
	ctx, cancel := context.WithTimeout(s.ctx, 4*requestTimeout)
	defer cancel()
	res, err := Run(ctx, "kagami", "status", "--bootstrap-server", s.bootstrapFrom(sick))
	output := res.Stdout + res.Stderr
	if !strings.Contains(output, fmt.Sprintf("node %d is sick: ", sick)) {
		return errors.Join(err, fmt.Errorf("the status does not name node %d:\n%s", sick, output))
	}
	return nil
}

var sickSeriesPattern = regexp.MustCompile(`(?m)^kagami_node_sick\{.*\} 1$`)

// sickSeries returns the lines of a node's metrics that report a sick node.
func (s *sickFixture) sickSeries(by int) ([]string, error) {
	ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
	defer cancel()
	metrics, err := s.nodes.Node(by).Get(ctx, "/metrics")
	return sickSeriesPattern.FindAllString(string(metrics), -1), err
}

// checkHasNoRole returns an error if the node is the controller, or leads a journal stream or a replicated partition.
func (s *sickFixture) checkHasNoRole(sick int) error {
	ctx, cancel := context.WithTimeout(s.ctx, requestTimeout)
	defer cancel()
	witness := s.nodes.Node(s.nodes.Others(sick)[0])
	leaders, leadersErr := witness.Leaders(ctx, sickTopics...)
	nodes, nodesErr := witness.Query(ctx, "nodes")
	shards, shardsErr := witness.Query(ctx, "journal")
	err := errors.Join(leadersErr, nodesErr, shardsErr)
	for topic, ids := range leaders {
		if slices.Contains(ids, int32(sick)) {
			err = errors.Join(err, fmt.Errorf("%s has the leaders %v", topic, ids))
		}
	}
	for _, row := range nodes {
		if row["node"] == float64(sick) && row["controller"] == true {
			err = errors.Join(err, fmt.Errorf("node %d is the controller", sick))
		}
	}
	for _, row := range shards {
		if leader, _ := row["streamLeader"].(float64); leader < 1 || int(leader) == sick {
			err = errors.Join(err, fmt.Errorf("journal shard %v has the leader %v", row["shard"], leader))
		}
	}
	return err
}

// checkRecovery verifies after a fault that all nodes are healthy, in sync and leaders again, and that
// nothing that was acknowledged is lost.
func (s *sickFixture) checkRecovery() {
	ended := time.Now()
	require.Equal(s.t, s.nodes.IDs(), s.nodes.Running(), "a node has exited")
	for _, id := range s.nodes.IDs() {
		testkit.Await(s.t, fmt.Sprintf("node %d to be ready and report no sick node", id), func() error {
			named, namedErr := s.sickNodes(id)
			series, seriesErr := s.sickSeries(id)
			if len(named)+len(series) > 0 {
				return fmt.Errorf("it reports %v and %q", named, series)
			}
			return errors.Join(namedErr, seriesErr, s.checkReady(id))
		})
	}
	s.awaitISR(sickTopics, s.nodes.IDs()...)
	s.awaitJournalCaughtUp()
	s.t.Logf("all nodes were ready and in sync after %.1f s", time.Since(ended).Seconds())
	s.awaitEveryNodeLeads()
	s.awaitApplications()
	require.NoError(s.t, s.writes.Check(s.ctx, s.b))
	require.NoError(s.t, s.transactions.Check(s.ctx, s.b))
	s.stopSource()
	if s.failoverEnds == nil {
		s.awaitMatchesSource(standbyTopic)
	} else {
		ends, err := s.b.TopicEnds(s.ctx, standbyTopic)
		require.NoError(s.t, err)
		require.Equal(s.t, s.failoverEnds, ends, "the writes after the failover must remain")
	}
	s.awaitReplicas(3, sickTopics...)
	s.checkLeadership()
	require.Equal(s.t, s.nodes.IDs(), s.nodes.Running(), "a node has exited")
}
