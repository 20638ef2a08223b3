package fetch_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/messages"
	"kagami/test/kafka/stub"
)

func TestSourceListsGroupsAndCommittedOffsets(t *testing.T) {
	t.Parallel()
	for name, versions := range map[string]map[int16]stub.Range{"newest": stub.NewestVersions(), "2.1": stub.Versions21()} {
		t.Run(name, func(t *testing.T) {
			c := startStub(t, 2)
			c.Update(func(st *stub.State) {
				st.Versions = versions
				st.NewTopic("t", messages.TopicID{}, 2)
				st.Groups["g"] = &stub.Group{Type: "classic", State: "Empty", Offsets: map[messages.TopicPartition]stub.GroupOffset{
					tp("t", 0): {Offset: 5, Epoch: 2, Metadata: "m"}, tp("t", 1): {Offset: 0, Epoch: -1},
				}}
				st.Groups["s"] = &stub.Group{Type: "share", State: "Stable"}
			})
			s := newSource(t, c.Address())
			groups, err := s.Groups(t.Context())
			require.NoError(t, err)
			require.Len(t, groups, 2)
			if name == "newest" {
				require.Equal(t, fetch.SourceGroup{Name: "g", Type: "classic", State: "Empty", Protocol: "consumer"}, groups[0])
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
