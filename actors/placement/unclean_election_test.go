package placement

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/bus/bustest"
	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/cluster/membership"
	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// openMetadataStore returns an empty, writable metadata store.
func openMetadataStore(t *testing.T) *metadata.Store {
	t.Helper()
	ctx := t.Context()
	dir := t.TempDir()
	log := zap.NewNop()
	logs, err := persistence.Open(ctx, dir, persistence.Options{NodeID: 1, Logger: log})
	require.NoError(t, err)
	t.Cleanup(func() { _ = logs.Close() })
	checkpoints, err := checkpoint.Open(persistence.OSFS{}, dir, log)
	require.NoError(t, err)
	t.Cleanup(func() { _ = checkpoints.Close() })
	r, err := replica.OpenMetadataReplica(ctx, 1, logs, checkpoints, log)
	require.NoError(t, err)
	t.Cleanup(func() { _ = r.Close() })
	require.NoError(t, r.Claim(ctx, 0))
	store, err := metadata.Open(ctx, metadata.Options{
		Journal: r, Source: r, Dir: t.TempDir(), Now: func() int64 { return 1 }, Logger: log,
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = store.Close() })
	return store
}

// newElector returns the elector on node 1 of a cluster in which the nodes in logEnds are alive. Each of them
// describes its replica of any partition as out of sync, with the given log end.
func newElector(t *testing.T, logEnds map[messages.NodeID]int64) Elector {
	t.Helper()
	buses := bustest.OpenNodes(t, 3, nil)
	n := Elector{Store: openMetadataStore(t), Bus: buses[1]}
	for id, end := range logEnds {
		members, err := membership.Open(t.Context(), membership.Options{
			Bus: buses[id], Interval: 20 * time.Millisecond, DeadAfter: time.Minute, Logger: zap.NewNop(),
		})
		require.NoError(t, err)
		t.Cleanup(func() { _ = members.Close() })
		if id == 1 {
			n.Members = members
		}
		bustest.Handle(t, buses[id],
			describeCandidate.Route(func(context.Context, messages.PartitionKey) (replica.Candidate, error) {
				return replica.Candidate{Node: id, State: journal.State{LogEnd: end}, KnownEnd: end}, nil
			}))
	}
	testkit.Eventually(t, func() bool { return len(n.Members.Live()) == len(logEnds) }, "all nodes alive")
	return n
}

// A replica that a reassignment has just removed may have records that the other replicas lack, so
// an unclean election must take its log into account.
func TestUncleanElectionConsidersFormerReplicas(t *testing.T) {
	n := newElector(t, map[messages.NodeID]int64{1: 5, 2: 9}) // node 3 is down
	for _, row := range []struct {
		name              string
		replica, former   messages.NodeID
		wantLoss, wantErr string
	}{
		{name: "longer", replica: 1, former: 2, wantErr: "node 2 has the longest log but is no longer a replica"},
		{name: "shorter", replica: 2, former: 1, wantLoss: "node 2 continues at offset 9, without any later records"},
		{
			name: "down", replica: 1, former: 3,
			wantLoss: "node 1 continues at offset 5, without any later records; node 3 is down and may have them",
		},
	} {
		t.Run(row.name, func(t *testing.T) {
			ctx := bustest.Context(t)
			topic := wire.NewPtrTopicRecord()
			replicas := []messages.NodeID{row.replica}
			topic.Name = row.name
			topic.TopicID = messages.NewTopicID()
			part := metadata.Partition{
				Leader: row.replica, Replicas: replicas, ISR: replicas, Former: []messages.NodeID{row.former},
			}
			offset, err := n.Store.Append(ctx,
				[]metadata.Record{topic, metadata.PartitionRecord(topic.TopicID, 0, part)}, messages.Requester{})
			require.NoError(t, err)
			require.NoError(t, n.Store.WaitFor(ctx, offset))

			loss, err := n.Elect(ctx, messages.Requester{}, n.Store.Image().Topic(row.name).Key(0), true)
			if row.wantErr == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, row.wantErr)
			}
			require.Equal(t, row.wantLoss, loss)
		})
	}
}
