package controller

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

type nodeList = []messages.NodeID

// newMoveFixture has four nodes and the topic t, whose only partition is on nodes 1 and 2.
func newMoveFixture(t *testing.T) *fixture {
	t.Helper()
	w := newFixture(t, 1, 2, 3, 4)
	w.mustRun(messages.CreateTopics{
		Topics: []messages.NewTopic{{
			Name: "t", Partitions: -1, ReplicationFactor: -1, Assignment: map[int32]nodeList{0: {1, 2}},
		}},
	})
	return w
}

func (f *fixture) part() metadata.Partition { return f.img.Topic("t").Partitions[0] }

func (f *fixture) reassign(r messages.Reassignment) error {
	r.TopicID = f.img.Topic("t").ID
	return f.run(messages.ReassignPartitions{Changes: []messages.Reassignment{r}}).Items[0].Err
}

// confirmation returns a command that reports the target replicas of every reassignment in progress
// as in sync, which advances each reassignment by one step.
func (f *fixture) confirmation() (cmd messages.AdvanceReassignments) {
	for _, t := range f.img.Topics() {
		for i, p := range t.Partitions {
			if p.Moving() {
				cmd.Confirmed = append(cmd.Confirmed, messages.PartitionVersion{
					Key: t.Key(int32(i)), PartitionEpoch: p.PartitionEpoch,
				})
			}
		}
	}
	return cmd
}

// settle alternately places leaders and replicas and advances reassignments, until nothing changes.
func (f *fixture) settle() {
	for before := (*metadata.Image)(nil); before != f.img; {
		before = f.img
		f.mustRun(messages.PlaceLeaders{Live: f.env.live, Back: 100, Max: 1000})
		f.mustRun(f.confirmation())
	}
}

func TestRemovedReplicaIsKeptUntilConfirmationUnderNewEpoch(t *testing.T) {
	for _, target := range []nodeList{{1, 3}, {4, 3}, {1}, {3, 4, 1}} {
		w := newMoveFixture(t)
		require.NoError(t, w.reassign(messages.Reassignment{Replicas: target, Resize: true}))
		require.Equal(t, nodeList{1, 2}, w.part().Established())
		first := w.confirmation()
		w.mustRun(first)
		w.mustRun(first)
		switched := w.part()
		require.Equal(t, target, switched.Replicas)
		require.EqualValues(t, 1, switched.LeaderEpoch)
		require.Contains(t, switched.Holders(), messages.NodeID(2),
			"a confirmation from the old epoch must not release a replica")
		w.apply([]metadata.Record{metadata.PartitionRecord(w.img.Topic("t").ID, 0, switched)})
		require.Equal(t, switched, w.part(), "a snapshot must keep the state")
		w.mustRun(w.confirmation())
		require.Equal(t, target, w.part().Holders())
		require.False(t, w.part().Moving())
	}
}

func TestCancelRestoresOriginalReplicas(t *testing.T) {
	w := newMoveFixture(t)
	require.ErrorIs(t, w.reassign(messages.Reassignment{Cancel: true}), messages.ErrNoReassignment)
	require.NoError(t, w.reassign(messages.Reassignment{Replicas: nodeList{2, 3}}))
	require.NoError(t, w.reassign(messages.Reassignment{Replicas: nodeList{4, 2}}))
	w.mustRun(messages.PlaceLeaders{Live: nodeList{4}, Max: 1})
	require.ErrorIs(t, w.reassign(messages.Reassignment{Cancel: true, InSync: nodeList{4}}),
		messages.ErrInvalidAssignment)
	require.NoError(t, w.reassign(messages.Reassignment{Cancel: true, InSync: nodeList{2, 4}}))
	require.Equal(t, metadata.Partition{
		Leader: 2, LeaderEpoch: 2, PartitionEpoch: 4, Replicas: nodeList{1, 2}, ISR: nodeList{1, 2},
		Former: nodeList{3, 4}, Manual: true,
		Joined: nodeList{3, 4},
	}, w.part())
	w.settle()
	require.Equal(t, nodeList{1, 2}, w.part().Holders())
}

func TestReassignmentRejectsInvalidTargets(t *testing.T) {
	w := newMoveFixture(t)
	w.mustRun(alter(messages.ResourceBroker, "4", set(config.CordonedLogDirs, "*")...))
	for _, target := range []nodeList{{}, {1, 1}, {1, 9}, {1, -1}, {1, 4}} {
		require.ErrorIs(t, w.reassign(messages.Reassignment{Replicas: target}), messages.ErrInvalidAssignment, target)
	}
	require.ErrorIs(t, w.reassign(messages.Reassignment{Replicas: nodeList{1, 2, 3}}), messages.ErrInvalidReplication)
}

func TestReassignmentToUnregisteredNodeGetsAnotherTarget(t *testing.T) {
	w := newMoveFixture(t)
	require.NoError(t, w.reassign(messages.Reassignment{Replicas: nodeList{3, 4}}))
	w.env.live = nodeList{1, 2, 3}
	w.settle()
	require.Equal(t, nodeList{3, 4}, w.part().Adding)
	w.mustRun(messages.UnregisterNode{ID: 4})
	w.settle()
	require.Len(t, w.part().Holders(), 2)
	require.Subset(t, w.env.live, w.part().Holders())
}

func TestControllerKeepsManualAssignmentOfMirrorTopic(t *testing.T) {
	w := newFixture(t, 1, 2, 3)
	w.env.static = map[string]string{config.DefaultReplicationFactor: "3"}
	w.createMirror("m")
	w.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(4, "t")})
	for p := range int32(4) {
		require.NoError(t, w.reassign(messages.Reassignment{Partition: p, Replicas: nodeList{2, 1}, Resize: true}))
	}
	w.settle()
	for _, p := range w.img.Topic("t").Partitions {
		require.Equal(t, nodeList{2, 1}, p.Replicas)
	}
}

func TestEveryPlacementSpreadsReplicasOverRacks(t *testing.T) {
	w := newFixture(t, 1)
	w.env.live = nil
	w.env.static = map[string]string{config.DefaultReplicationFactor: "3"}
	for i, rack := range "aabbcc" {
		node := *w.img.Node(1)
		node.ID = messages.NodeID(i + 1)
		node.Rack = string(rack)
		w.mustRun(messages.RegisterNode{Node: node})
		w.env.live = append(w.env.live, node.ID)
		if i == 1 {
			w.createMirror("m") // creates an internal topic while only one rack exists
		}
		w.settle()
	}
	w.mustRun(messages.CreateTopics{Topics: []messages.NewTopic{
		{Name: "t", Partitions: 24, ReplicationFactor: 3}, {Name: messages.ConsumerOffsetsTopic},
	}})
	w.mustRun(messages.CreatePartitions{Topics: []messages.PartitionCount{{Topic: "t", Count: 48}}})
	w.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(24, "copied")})
	check := func() {
		for _, topic := range w.img.Topics() {
			for i, p := range topic.Partitions {
				var got []string
				for _, node := range p.Holders() {
					got = append(got, w.img.Racks()[node])
				}
				require.ElementsMatch(t, []string{"a", "b", "c"}, got, "%s-%d", topic.Name, i)
			}
		}
	}
	check()
	w.env.live = w.env.live[:5]
	w.mustRun(messages.UnregisterNode{ID: 6})
	w.settle()
	check()
}
