//go:build integration

package e2e

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

// The test isolates a partition leader, the mirror's coordinator, the controller and a journal
// stream leader in turn, by dropping all packets of the node. It needs root and
// KAGAMI_CLUSTER_NAMESPACES=1.
func TestClusterSurvivesNetworkIsolation(t *testing.T) {
	if os.Getenv("KAGAMI_CLUSTER_NAMESPACES") == "" {
		t.Skip("set KAGAMI_CLUSTER_NAMESPACES=1 to run; requires root and ip(8)")
	}
	network, err := NewNamespaces(t.TempDir(), 1, 2, 3)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, network.Close()) })
	nodes := StartCluster(t, ClusterOptions{Net: network})
	s := withStubSource(t, nodes, network.Host())
	mirrored := []string{"ns-a", "ns-b"}
	written := []string{"ns-stopped"}
	s.createStubTopics(5, map[string]int{"ns-a": 3, "ns-b": 3})
	// ProduceHistory, which writes to this topic below, expects it to start empty.
	s.createStubTopics(0, map[string]int{"ns-stopped": 3})
	s.createStubMirror(scriptMirror)
	s.start(scriptMirror, "ns-a", "ns-b", "ns-stopped")
	s.runMirrorsTool("--stop", "--mirror", scriptMirror, "--topics", written[0])
	s.awaitState(scriptMirror, "STOPPED", written...)
	load := s.startSourceLoad(mirrored...)
	detail, err := s.b.Topic(s.ctx, written[0])
	require.NoError(t, err)
	history, err := StartProduceHistory(nodes, detail)
	require.NoError(t, err)
	defer history.Stop()
	for i, role := range clusterRoles {
		id := s.nodeWithRole(role, scriptMirror, mirrored[0])
		t.Logf("round %d: isolating the %s, node %d", i+1, role, id)
		history.TakeLongestStall()
		t.Logf("round %d: %v, longest producer stall %v; %s",
			i+1, s.surviveFault("isolation", id, scriptMirror, mirrored, written),
			history.TakeLongestStall(), history.Counts())
		s.checkLeadership()
		healing := time.Now()
		s.awaitJournalCaughtUp()
		t.Logf("round %d: all journal replicas caught up after %v", i+1, time.Since(healing).Round(time.Millisecond))
	}
	load()
	s.awaitStateAndLag(scriptMirror, "MIRRORING", 0, mirrored...)
	s.awaitMatchesSource(mirrored...)
	require.NoError(t, history.Check(s.ctx, s.b))
	s.awaitReplicas(3, messages.MirrorStateTopic, written[0])
	s.checkLeadership()
}

// startSourceLoad appends records to source topics until stop is called.
func (s *stubFixture) startSourceLoad(topics ...string) (stop func()) {
	end := make(chan struct{})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		tick := time.NewTicker(20 * time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-end:
				return
			case <-tick.C:
			}
			s.script.Update(func(st *stub.State) {
				for _, topic := range topics {
					for _, p := range st.Topics[topic].Partitions {
						p.Fill(1)
					}
				}
			})
		}
	}()
	return func() { close(end); <-ended }
}

// awaitJournalCaughtUp waits until all replicas of every journal stream have caught up. Call it
// between faults, because losing a node while another one is behind would break the quorum.
func (fix *fixture) awaitJournalCaughtUp() {
	fix.t.Helper()
	testkit.Await(fix.t, "the journal replicas", func() error {
		rows, err := fix.nodes.Node(fix.nodes.Running()[0]).Query(fix.ctx, "journal")
		if err != nil {
			return err
		}
		for _, row := range rows {
			if raw, _ := row["current"].([]any); len(raw) != len(fix.nodes.IDs()) {
				return fmt.Errorf("journal %v is current on nodes %v: %v", row["shard"], raw, row["error"])
			}
		}
		return nil
	})
}
