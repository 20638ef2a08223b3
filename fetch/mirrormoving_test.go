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

// A source of several nodes moves a partition's leader: none of them lists it for a
// moment. That isn't "in no mirror", which would cut the copy to nothing.
func TestMirroredPartitionThatNobodyLists(t *testing.T) {
	const mirrored, others, plain, code = "m.stopped", "other.stopped", "", 0
	for name, row := range map[string]struct {
		value  string // mirror.name of the topic on the source
		code   int16  // of its DescribeConfigs
		listed []int32
		want   []int32 // LME by partition
		loop   error
	}{
		"both are listed":                 {mirrored, code, []int32{0, 1}, []int32{5, 5}, nil},
		"one moves":                       {mirrored, code, []int32{0}, []int32{5}, fetch.ErrMirrorMoving},
		"all of the topic move":           {mirrored, code, nil, nil, fetch.ErrMirrorMoving},
		"the topic was never mirrored":    {plain, code, nil, []int32{-1, -1}, nil},
		"it is in another, hidden mirror": {others, code, nil, []int32{-1, -1}, fetch.ErrLoopUnknown},
		"it is active in a hidden mirror": {"other", code, nil, []int32{-1, -1}, fetch.ErrMirrorLoop},
		"an active one moves: who knows":  {"m", code, nil, nil, fetch.ErrMirrorMoving},
		"its configs may not be read":     {mirrored, kerr.TopicAuthorizationFailed.Code, []int32{0}, []int32{5}, fetch.ErrLoopUnknown},
		"it was deleted in between":       {mirrored, kerr.UnknownTopicOrPartition.Code, []int32{0}, []int32{5, -1}, nil},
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
				st.Mirrors[0] = []wire.DescribeClusterMirrorsResponseDescribedMirror{stub.Mirror("m", messages.StateStopped, listed)}
			})
			m, err := newSource(t, c.Address()).AllMirrors(t.Context())
			require.NoError(t, err)
			for n, want := range row.want {
				requireLME(t, want, m, tp("t", int32(n)))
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
		stopped := map[messages.TopicPartition]fetch.MirroredPartition{tp("t", 0): {State: "STOPPED", LME: 3}}
		m := fetch.Mirrors{Mirrors: map[string]fetch.SourceMirror{tc.mirror: {SourceClusterID: tc.copies, Partitions: stopped}}}
		requireLME(t, tc.want, m, tp("t", 0))
	}
}
