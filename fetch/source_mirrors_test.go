package fetch_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/fetch"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/kafka/stub"
)

// During a leader change on the source, no broker reports the state of a partition that the source
// mirrors. CheckLoop must detect this from the topic's mirror.name config. Treating the partition
// as never mirrored would make a failback truncate the entire local log.
func TestLoopCheckCoversPartitionsThatNoBrokerReports(t *testing.T) {
	const mirrored, others, plain, code = "m.stopped", "other.stopped", "", 0
	for name, row := range map[string]struct {
		value  string // mirror.name of the topic on the source
		code   int16  // error code of DescribeConfigs
		listed []int32
		// want has, for each partition, the expected last mirror epoch that the source reports, or -1.
		want []int32
		loop error
	}{
		"both partitions listed":        {mirrored, code, []int32{0, 1}, []int32{5, 5}, nil},
		"one leader is moving":          {mirrored, code, []int32{0}, []int32{5}, fetch.ErrMirrorMoving},
		"all leaders are moving":        {mirrored, code, nil, nil, fetch.ErrMirrorMoving},
		"the topic was never mirrored":  {plain, code, nil, []int32{-1, -1}, nil},
		"stopped in a hidden mirror":    {others, code, nil, []int32{-1, -1}, fetch.ErrLoopUnknown},
		"active in a hidden mirror":     {"other", code, nil, []int32{-1, -1}, fetch.ErrMirrorLoop},
		"active and leaders are moving": {"m", code, nil, nil, fetch.ErrMirrorMoving},
		"not authorized to read configs": {
			mirrored, kerr.TopicAuthorizationFailed.Code, []int32{0}, []int32{5}, fetch.ErrLoopUnknown,
		},
		"topic deleted concurrently": {
			mirrored, kerr.UnknownTopicOrPartition.Code, []int32{0}, []int32{5, -1}, nil,
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := startStub(t, 2)
			c.Update(func(st *stub.State) {
				st.Versions = stub.VersionsWithMirrors()
				topic := st.NewTopic("t", topicID, 2)
				topic.Configs[messages.MirrorNameConfig] = row.value
				topic.Code = row.code
				st.NewTopic("u", messages.TopicID{2}, 1)
				listed := map[messages.TopicPartition]int32{tp("x", 0): 1}
				for _, n := range row.listed {
					listed[tp("t", n)] = 5
				}
				st.Mirrors[0] = []wire.DescribeClusterMirrorsResponseDescribedMirror{
					stub.Mirror("m", messages.StateStopped, listed),
				}
			})
			m, err := newSource(t, c.Address()).AllMirrors(t.Context())
			require.NoError(t, err)
			for n, want := range row.want {
				requireLastMirrorEpoch(t, want, m, tp("t", int32(n)))
			}
			require.ErrorIs(t, m.CheckLoop("t"), row.loop)
			require.NoError(t, m.CheckLoop("u"))
		})
	}
}

func TestLastMirrorEpochsCountOnlyForACopyOfThisCluster(t *testing.T) {
	for _, tc := range []struct {
		mirror, copies string
		want           int32
	}{{"m", "ours", 3}, {"other", "ours", 3}, {"m", "third", -1}, {"m", "", 3}, {"other", "", -1}} {
		stopped := map[messages.TopicPartition]fetch.MirroredPartition{tp("t", 0): {
			State: "STOPPED", LastMirrorEpoch: 3,
		}}
		m := fetch.Mirrors{
			Mirrors: map[string]fetch.SourceMirror{tc.mirror: {SourceClusterID: tc.copies, Partitions: stopped}},
		}
		requireLastMirrorEpoch(t, tc.want, m, tp("t", 0))
	}
}

func TestPartitionsOfATopicShareItsEpochs(t *testing.T) {
	m, err := newSource(t, startStub(t, 1).Address()).AllMirrors(t.Context())
	require.NoError(t, err)
	first := m.ReachedEpochs("m", "ours", "t", 4)
	require.Same(t, &first[0], &m.ReachedEpochs("m", "ours", "t", 4)[0])
	require.Len(t, m.ReachedEpochs("m", "ours", "t", 5), 5, "the topic has grown")
}

func requireLastMirrorEpoch(t *testing.T, want int32, m fetch.Mirrors, tp messages.TopicPartition) {
	t.Helper()
	got := m.LastMirrorEpochs("m", "ours", tp.Topic, 4).At(tp.Partition)
	require.Equal(t, want, got)
}

func TestLastMirrorEpochsAreMergedFromAllBrokers(t *testing.T) {
	t.Parallel()
	c := startStub(t, 2)
	s := newSource(t, c.Address())
	m, err := s.AllMirrors(t.Context())
	require.NoError(t, err)
	require.False(t, m.Supported, "the source lacks DescribeClusterMirrors")
	requireLastMirrorEpoch(t, messages.NoEpoch, m, tp("t", 0))

	c.Update(func(st *stub.State) { st.Versions = stub.VersionsWithMirrors() })
	s = newSource(t, c.Address())
	m, err = s.AllMirrors(t.Context())
	require.NoError(t, err)
	require.True(t, m.Supported)
	requireLastMirrorEpoch(t, messages.NoEpoch, m, tp("t", 0))

	c.Update(func(st *stub.State) {
		st.Mirrors[0] = []wire.DescribeClusterMirrorsResponseDescribedMirror{
			stub.Mirror("m", messages.StateStopped, map[messages.TopicPartition]int32{tp("t", 0): 5}),
			stub.Mirror("back", messages.StateMirroring, map[messages.TopicPartition]int32{tp("u", 0): -1}),
		}
		st.Mirrors[1] = []wire.DescribeClusterMirrorsResponseDescribedMirror{
			stub.Mirror("m", messages.StateStopped, map[messages.TopicPartition]int32{tp("t", 1): 7, tp("t", 2): -1}),
		}
	})
	m, err = s.AllMirrors(t.Context())
	require.NoError(t, err)
	for partition, want := range []int32{5, 7, -1, -1} {
		requireLastMirrorEpoch(t, want, m, tp("t", int32(partition)))
	}
	m, err = s.AllMirrors(t.Context())
	require.NoError(t, err)
	require.NoError(t, m.CheckLoop("t"))
	require.ErrorIs(t, m.CheckLoop("u"), fetch.ErrMirrorLoop)
	require.False(t, fetch.Retriable(m.CheckLoop("u")))

	// With one broker down, AllMirrors must fail instead of returning an incomplete list.
	c.Broker(1).Down()
	_, err = s.AllMirrors(t.Context())
	require.True(t, fetch.IsConnection(err), "%v", err)

	// The reachable broker now lacks the mirroring API. That is enough to conclude that the cluster
	// does not support mirroring, although broker 1 is still down.
	c.Update(func(st *stub.State) { st.Versions = stub.NewestVersions() })
	m, err = newSource(t, c.Address()).AllMirrors(t.Context())
	require.NoError(t, err)
	require.False(t, m.Supported)
}
