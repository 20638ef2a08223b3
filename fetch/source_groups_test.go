package fetch_test

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch"
	"kagami/messages"
	"kagami/test/kafka/stub"
)

func TestSourceListsGroupsAndCommittedOffsets(t *testing.T) {
	t.Parallel()
	for name, versions := range map[string]map[int16]stub.Range{
		"newest": stub.NewestVersions(), "2.1": stub.Versions21(),
	} {
		t.Run(name, func(t *testing.T) {
			c := startStub(t, 2)
			c.Update(func(st *stub.State) {
				st.Versions = versions
				st.NewTopic("t", messages.TopicID{}, 2)
				st.Groups["g"] = &stub.Group{Type: "classic", State: "Empty",
					Offsets: map[messages.TopicPartition]stub.GroupOffset{
						tp("t", 0): {Offset: 5, Epoch: 2, Metadata: "m"}, tp("t", 1): {Offset: 0, Epoch: -1},
					}}
				st.Groups["s"] = &stub.Group{Type: "share", State: "Stable"}
			})
			s := newSource(t, c.Address())
			groups, err := s.Groups(t.Context())
			require.NoError(t, err)
			require.Len(t, groups, 2)
			if name == "newest" {
				require.Equal(t, fetch.SourceGroup{
					Name: "g", Type: "classic", State: "Empty", Protocol: "consumer",
				}, groups[0])
			}
			all := s.GroupsOffsets(t.Context(), []string{"g", "nobody"})
			require.Len(t, all, 2)
			require.NoError(t, all["g"].Err)
			require.Empty(t, all["nobody"].Offsets)
			offsets := all["g"].Offsets
			require.Equal(t, int64(5), offsets[tp("t", 0)].Offset)
			require.Equal(t, int64(0), offsets[tp("t", 1)].Offset)
			require.Equal(t, "m", offsets[tp("t", 0)].Metadata)
			require.Equal(t, int32(2), offsets[tp("t", 0)].LeaderEpoch)
			brokers, err := s.Brokers(t.Context())
			require.NoError(t, err)
			knows, err := s.SupportsShareGroups(t.Context(), brokers)
			require.NoError(t, err)
			require.False(t, knows)
			require.Zero(t, c.Dropped())

			c.Broker(1).Down()
			groups, err = s.Groups(t.Context())
			require.Error(t, err, "one broker is down")
			require.Len(t, groups, 2, "the other broker's groups are still returned")
		})
	}
}

func TestSourceFindsTheNextCoordinatorAfterOneIsLost(t *testing.T) {
	t.Parallel()
	c := startStub(t, 2)
	c.Update(func(st *stub.State) {
		st.NewTopic("t", messages.TopicID{}, 1)
		st.Groups["g"] = &stub.Group{
			Type: "classic", State: "Empty",
			Offsets: map[messages.TopicPartition]stub.GroupOffset{tp("t", 0): {Offset: 5}},
		}
	})
	var brokers atomic.Pointer[[]kmsg.MetadataResponseBroker]
	var lost atomic.Bool
	c.Edit(kmsg.Metadata.Int16(), func(_ *stub.Request, resp kmsg.Response) {
		metadata := resp.(*kmsg.MetadataResponse)
		if lost.Load() {
			metadata.Brokers = metadata.Brokers[:1]
		}
		brokers.Store(&metadata.Brokers)
	})
	c.Edit(kmsg.FindCoordinator.Int16(), func(_ *stub.Request, resp kmsg.Response) {
		live := *brokers.Load()
		last := live[len(live)-1]
		found := &resp.(*kmsg.FindCoordinatorResponse).Coordinators[0]
		found.NodeID = last.NodeID
		found.Host = last.Host
		found.Port = last.Port
	})
	s := newSource(t, c.Address())
	_, err := s.Brokers(t.Context())
	require.NoError(t, err)
	require.NoError(t, s.GroupsOffsets(t.Context(), []string{"g"})["g"].Err)

	c.Broker(1).Down()
	lost.Store(true)
	s.GroupsOffsets(t.Context(), []string{"g"}) // may still go to the lost broker
	found := s.GroupsOffsets(t.Context(), []string{"g"})["g"]
	require.NoError(t, found.Err)
	require.Equal(t, int64(5), found.Offsets[tp("t", 0)].Offset)
}
