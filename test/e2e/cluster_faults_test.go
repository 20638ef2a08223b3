//go:build integration

package e2e

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/test/testkit"
)

// clusterRounds returns which rounds of TestClusterSurvivesNodeFaultsUnderLoad to run: the first,
// counting from 1, and how many. Each round injects one fault into one node. Four rounds cover all
// of clusterRoles, and twelve cover every combination with clusterFaults.
func clusterRounds(t *testing.T) (first, rounds int) {
	t.Helper()
	return EnvInt(t, "KAGAMI_CLUSTER_FIRST", 1), EnvInt(t, "KAGAMI_CLUSTER_ROUNDS", 2)
}

// The roles that a fault can target, and the kinds of fault.
var (
	clusterRoles  = []string{"leader", "coordinator", "controller", "journal"}
	clusterFaults = []string{"kill -9", "SIGSTOP", "isolation"}
)

// nodeWithRole returns the id of the node that currently has a role. "leader" is the leader of the
// topic's partition 0, "coordinator" is the mirror's coordinator, "controller" is the active
// controller, and "journal" is the node that leads the most JetStream streams.
func (fix *fixture) nodeWithRole(role, mirror, topic string) int {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	var node int
	require.NoError(fix.t, testkit.Poll(ctx, func() (err error) {
		node, err = fix.findRole(ctx, role, mirror, topic)
		if err == nil && node < 1 {
			err = fmt.Errorf("no node is the %s", role)
		}
		return err
	}))
	return node
}

func (fix *fixture) findRole(ctx context.Context, role, mirror, topic string) (int, error) {
	switch role {
	case "leader":
		d, err := fix.b.Topic(ctx, topic)
		return int(d.Partitions[0].Leader), err
	case "coordinator":
		d, err := fix.b.Topic(ctx, messages.MirrorStateTopic)
		if err != nil {
			return 0, err
		}
		shard := messages.CoordinatorShard(mirror, int32(len(d.Partitions)))
		return int(d.Partitions[shard].Leader), nil
	case "controller":
		m, err := fix.b.Admin.BrokerMetadata(ctx)
		return int(m.Controller), err
	default:
		rows, err := fix.nodes.Node(fix.nodes.Running()[0]).Query(ctx, "journal")
		if err != nil {
			return 0, err
		}
		leads := map[int]int{}
		for _, row := range rows {
			if leader, ok := row["streamLeader"].(float64); ok && leader > 0 {
				leads[int(leader)]++
			}
		}
		best := 0
		for id, n := range leads {
			if n > leads[best] {
				best = id
			}
		}
		return best, nil
	}
}

// surviveFault injects a fault into node id and waits until the remaining nodes mirror all
// partitions. It then undoes the fault and waits until the node is back in every ISR. mirrored
// lists the topics that are being mirrored, and written the ones that clients produce to.
func (fix *fixture) surviveFault(fault string, id int, mirror string, mirrored, written []string) recoveryTimes {
	fix.t.Helper()
	began := time.Now()
	undo := fix.injectFault(fault, id)
	all := slices.Concat([]string{messages.MirrorStateTopic}, mirrored, written)
	alive := fix.nodes.Others(id)
	fix.awaitLeadersAmong(alive, all...)
	out := recoveryTimes{led: time.Since(began)}
	fix.awaitFetchingOn(mirror, alive, mirrored...)
	out.fetching = time.Since(began)
	fix.viaNodes(alive, func(w *fixture) { w.awaitStateAndLag(mirror, "MIRRORING", math.MaxInt64, mirrored...) })
	out.described = time.Since(began)
	undone := time.Now()
	undo()
	fix.awaitISR(all, fix.nodes.IDs()...)
	out.inSync = time.Since(undone)
	return out
}

// recoveryTimes measures the recovery from a node fault. The field led is the time from the fault
// until all partitions have a leader, fetching until they all fetch again, and described until they
// are all reported as MIRRORING. The field inSync is the time from the end of the fault until the
// node is back in every ISR.
type recoveryTimes struct{ led, fetching, described, inSync time.Duration }

func (t recoveryTimes) String() string {
	ms := func(d time.Duration) time.Duration { return d.Round(time.Millisecond) }
	return fmt.Sprintf("new leaders after %v, fetching after %v, MIRRORING after %v; in sync %v after the fault ended",
		ms(t.led), ms(t.fetching), ms(t.described), ms(t.inSync))
}

// awaitLeadersAmong waits until the given nodes lead all partitions of the topics, according to
// the metadata of each of those nodes.
func (fix *fixture) awaitLeadersAmong(ids []int, topics ...string) {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	for _, id := range ids {
		require.NoError(fix.t, testkit.Poll(ctx, func() error {
			leaders, err := fix.nodes.Node(id).Leaders(ctx, topics...)
			if err != nil {
				return fmt.Errorf("node %d: %w", id, err)
			}
			for _, topic := range topics {
				for p, leader := range leaders[topic] {
					if !slices.Contains(ids, int(leader)) {
						return fmt.Errorf("node %d says that %s-%d is led by node %d, want one of %v",
							id, topic, p, leader, ids)
					}
				}
			}
			return nil
		}))
	}
}

// awaitFetchingOn waits until every partition is led by one of the given nodes and has mirrored
// new records. A producer must be writing to the source.
func (fix *fixture) awaitFetchingOn(mirror string, ids []int, topics ...string) {
	fix.t.Helper()
	first := map[string]int64{}
	testkit.Await(fix.t, "mirroring on the given nodes", func() error {
		rows, err := fix.nodes.Node(ids[0]).MirrorRows(fix.ctx, mirror)
		if err != nil {
			return err
		}
		var behind error
		for _, row := range rows {
			if !slices.Contains(topics, row.Topic) {
				continue
			}
			at := fmt.Sprintf("%s-%d", row.Topic, row.Partition)
			if row.End < 0 || !slices.Contains(ids, row.Leader) {
				behind = fmt.Errorf("%s, of node %d: %s", at, row.Leader, row.Error)
				continue
			}
			if _, ok := first[at]; !ok {
				first[at] = row.End
			}
			if row.State != "MIRRORING" || row.End <= first[at] {
				behind = fmt.Errorf("%s of node %d is %s at %d, was at %d: %s",
					at, row.Leader, row.State, row.End, first[at], row.Error)
			}
		}
		return behind
	})
}

// viaNodes runs f with clients that bootstrap from the given nodes only. Use it to avoid an
// isolated or paused node, which would return stale data or not respond.
func (fix *fixture) viaNodes(ids []int, f func(w *fixture)) {
	fix.t.Helper()
	some := *fix
	var err error
	some.b, err = NewSide("B", fix.nodes.BootstrapOf(ids...))
	require.NoError(fix.t, err)
	defer some.b.Close()
	some.adm, err = fix.nodes.AdminOf(ids...)
	require.NoError(fix.t, err)
	defer some.adm.Close()
	f(&some)
}

// awaitISR waits until the ISR size of every partition equals the number of given nodes.
func (fix *fixture) awaitISR(topics []string, ids ...int) {
	fix.t.Helper()
	testkit.Await(fix.t, "the ISR", func() error {
		for _, topic := range topics {
			d, err := fix.b.Topic(fix.ctx, topic)
			if err != nil {
				return err
			}
			for p, detail := range d.Partitions {
				if len(detail.ISR) != len(ids) {
					return fmt.Errorf("%s-%d: ISR is %v, want %v", topic, p, detail.ISR, ids)
				}
			}
		}
		return nil
	})
}

// TestClusterSurvivesNodeFaultsUnderLoad kills, pauses and isolates nodes in each role, with two
// rolling restarts halfway through. Meanwhile Java and librdkafka groups consume mirror topics, and
// other clients produce to a STOPPED topic. Afterwards all replicas must be identical and
// consistent with everything that clients observed.
func TestClusterSurvivesNodeFaultsUnderLoad(t *testing.T) {
	t.Parallel()
	first, rounds := clusterRounds(t)
	seed := killSeed(t)
	t.Logf("repeat with KAGAMI_CLUSTER_FIRST=%d KAGAMI_CLUSTER_ROUNDS=%d KAGAMI_KILL_SEED=%d go test -tags "+
		"integration -run TestClusterSurvivesNodeFaultsUnderLoad ./test/e2e", first, rounds, seed)
	rng := rand.New(rand.NewPCG(seed, 9))
	w := newClusterFixture(t, ClusterOptions{})
	mirrored := []string{"cf-a", "cf-b"}
	written := []string{"cf-stopped"}
	for _, topic := range slices.Concat(mirrored, written) {
		w.createTopic(topic, 3, 2, "segment.bytes=1048576")
	}
	w.createMirror("m")
	w.start("m", slices.Concat(mirrored, written)...)
	w.runMirrorsTool("--stop", "--mirror", "m", "--topics", written[0])
	w.awaitState("m", "STOPPED", written...)
	load, err := StartLoad(w.source.Bootstrap(), LoadOptions{
		Topics: mirrored, Size: 300, Pause: 20 * time.Millisecond, Burst: 6,
	})
	require.NoError(t, err)
	readers := w.startReaders(mirrored...)
	epochs := w.watchClusterEpochs("m", mirrored...)
	defer epochs.stop()
	detail, err := w.b.Topic(w.ctx, written[0])
	require.NoError(t, err)
	history, err := StartProduceHistory(w.nodes, detail)
	require.NoError(t, err)
	defer history.Stop()
	for i := first - 1; i < first-1+rounds; i++ {
		if i == first-1+rounds/2 {
			w.rollingRestart(2, history, slices.Concat(mirrored, written)...)
		}
		w.awaitFetching("m", mirrored...)
		w.runFor(time.Duration(rng.IntN(500)) * time.Millisecond)
		role := clusterRoles[i%len(clusterRoles)]
		fault := clusterFaults[(i+i/len(clusterRoles))%len(clusterFaults)]
		id := w.nodeWithRole(role, "m", mirrored[0])
		t.Logf("round %d: %s of the %s, node %d", i+1, fault, role, id)
		history.TakeLongestStall()
		t.Logf("round %d: %v, longest producer stall %v; %s",
			i+1, w.surviveFault(fault, id, "m", mirrored, written), history.TakeLongestStall(), history.Counts())
		w.checkLeadership()
		readers.checkCommits()
	}
	w.awaitFetching("m", mirrored...)
	require.NoError(t, load.Stop())
	w.awaitStateAndLag("m", "MIRRORING", 0, mirrored...)
	w.awaitEqual(mirrored...)
	readers.awaitAllConsumed()
	epochs.check(t)
	require.NoError(t, history.Check(w.ctx, w.b))
	t.Log(history.Counts())
	w.awaitReplicas(3, slices.Concat([]string{messages.MirrorStateTopic}, mirrored, written)...)
	w.checkLeadership()
	w.runMirrorsTool("--stop", "--mirror", "m", "--topics", strings.Join(mirrored, ","))
	w.awaitState("m", "STOPPED", mirrored...)
}

// rollingRestart restarts the nodes one by one and waits for each to rejoin the ISRs. It repeats
// this the given number of times.
func (fix *fixture) rollingRestart(times int, history *ProduceHistory, topics ...string) {
	fix.t.Helper()
	for range times {
		for _, id := range fix.nodes.IDs() {
			history.TakeLongestStall()
			began := time.Now()
			require.NoError(fix.t, fix.nodes.Node(id).Stop(), "node %d", id)
			stopped := time.Since(began)
			require.NoError(fix.t, fix.nodes.Start(fix.ctx, id))
			serves := time.Since(began)
			fix.awaitISR(topics, fix.nodes.IDs()...)
			fix.t.Logf("rolling restart of node %d: exited after %v, ready after %v, in sync after %v, "+
				"longest producer stall %v", id, stopped.Round(time.Millisecond), serves.Round(time.Millisecond),
				time.Since(began).Round(time.Millisecond), history.TakeLongestStall())
		}
	}
}
