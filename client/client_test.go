package client

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/messages/wire/wiretest"
)

func newFakeClusterAndClient(t *testing.T, nodes int) (*wiretest.Cluster, *Client) {
	t.Helper()
	cluster, err := wiretest.NewCluster(nodes)
	require.NoError(t, err)
	t.Cleanup(cluster.Close)
	cl, err := New(kgo.SeedBrokers(cluster.Addr(0)))
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return cluster, cl
}

func TestCreateSendsConfigsSorted(t *testing.T) {
	cluster, cl := newFakeClusterAndClient(t, 1)
	cluster.Handle(wire.KeyCreateClusterMirror, func(int32, kmsg.Request) kmsg.Response {
		return wire.NewPtrCreateClusterMirrorResponse()
	})
	servers := "a:9092"
	require.NoError(t, cl.CreateClusterMirror(t.Context(), "m", map[string]*string{
		"b": nil, "bootstrap.servers": &servers,
	}))
	req := cluster.Requests(wire.KeyCreateClusterMirror)[0].(*wire.CreateClusterMirrorRequest)
	require.Equal(t, "m", req.MirrorName)
	require.Equal(t, "b", req.Config[0].Name)
	require.Nil(t, req.Config[0].Value)
	require.Equal(t, "a:9092", *req.Config[1].Value)
}

// A start that follows the creation can reach another node, which must know the mirror by then.
func TestCreateWaitsUntilEveryNodeListsTheMirror(t *testing.T) {
	cluster, cl := newFakeClusterAndClient(t, 2)
	cluster.Handle(wire.KeyCreateClusterMirror, func(int32, kmsg.Request) kmsg.Response {
		return wire.NewPtrCreateClusterMirrorResponse()
	})
	var asked atomic.Int32
	cluster.Handle(wire.KeyListClusterMirrors, func(node int32, _ kmsg.Request) kmsg.Response {
		resp := wire.NewPtrListClusterMirrorsResponse()
		if node == 0 || asked.Add(1) >= 2 {
			resp.Mirrors = []wire.ListClusterMirrorsResponseListedMirror{{MirrorName: "m"}}
		}
		return resp
	})
	require.NoError(t, cl.CreateClusterMirror(t.Context(), "m", nil))
	require.EqualValues(t, 2, asked.Load())
}

func TestErrorsCarryCodeAndText(t *testing.T) {
	cluster, cl := newFakeClusterAndClient(t, 1)
	cluster.Handle(wire.KeyDeleteClusterMirror, func(int32, kmsg.Request) kmsg.Response {
		resp := wire.NewPtrDeleteClusterMirrorResponse()
		resp.ErrorCode = wire.CodeClusterMirrorNotEmpty
		resp.ErrorMessage = new("mirror m still has topic t")
		return resp
	})
	err := cl.DeleteClusterMirror(t.Context(), "m")
	require.ErrorIs(t, err, messages.ErrMirrorNotEmpty)
	require.EqualError(t, err, "mirror m still has topic t")
	var e *wire.Error
	require.ErrorAs(t, err, &e)
	require.Equal(t, "CLUSTER_MIRROR_NOT_EMPTY", e.Name)
}

func TestTopicErrorsAreParsedFromTopLevelMessage(t *testing.T) {
	cluster, cl := newFakeClusterAndClient(t, 1)
	cluster.Handle(wire.KeyStartMirrorTopics, func(int32, kmsg.Request) kmsg.Response {
		resp := wire.NewPtrStartMirrorTopicsResponse()
		resp.ErrorMessage = new("b: matches the exclude entry b.*\nc: other")
		resp.Topics = []wire.StartMirrorTopicsResponseTopicResult{
			{Name: "a"}, {Name: "b", ErrorCode: 42}, {Name: "d", ErrorCode: 2138},
		}
		return resp
	})
	rs, err := cl.StartMirrorTopics(t.Context(), "m", []string{"a", "b", "d"}, StartOptions{
		IncludePatterns: []string{"a"}, ExcludePatterns: []string{"x"},
		TopicMetadata: map[string]TopicMetadata{"a": {ID: messages.TopicID{1}, Partitions: 3}},
	})
	require.NoError(t, err)
	require.Equal(t, []string{"a"}, rs.Accepted())
	require.EqualError(t, rs.Err(), "b: matches the exclude entry b.*\nd: The topic is already in a cluster mirror.")
	require.ErrorIs(t, rs.Failed()[1].Err, messages.ErrTopicInMirror)
	req := cluster.Requests(wire.KeyStartMirrorTopics)[0].(*wire.StartMirrorTopicsRequest)
	require.Equal(t, int32(3), req.Topics[0].NumPartitions)
	require.Equal(t, messages.TopicID{1}, req.Topics[0].TopicID)
	require.Zero(t, req.Topics[1].NumPartitions)
	require.Equal(t, []string{"x"}, req.ExcludePatterns)
}

// instantClock counts calls to Sleep and returns from them immediately.
type instantClock struct {
	pauses int
	pause  time.Duration // how far each Sleep moves the clock
}

func (c *instantClock) Now() time.Time {
	return time.Unix(0, 0).Add(time.Duration(c.pauses) * c.pause)
}
func (*instantClock) AfterFunc(time.Duration, func()) func() bool  { return func() bool { return true } }
func (c *instantClock) Sleep(context.Context, time.Duration) error { c.pauses++; return nil }

func TestUnavailableCoordinatorIsRetried(t *testing.T) {
	for name, tc := range map[string]struct {
		bad    int // The number of COORDINATOR_NOT_AVAILABLE responses.
		pauses int
		err    bool
		takes  time.Duration // The duration of one attempt.
	}{
		"twice":             {2, 2, false, 0},
		"always":            {1000, attemptsMax - 1, true, 0},
		"always and slowly": {1000, 1, true, 30 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			cluster, cl := newFakeClusterAndClient(t, 1)
			clk := &instantClock{pause: tc.takes}
			cl.clock = clk
			n := 0
			cluster.Handle(wire.KeyDeleteClusterMirror, func(int32, kmsg.Request) kmsg.Response {
				resp := wire.NewPtrDeleteClusterMirrorResponse()
				if n++; n <= tc.bad {
					resp.ErrorCode = 15
				}
				return resp
			})
			err := cl.DeleteClusterMirror(t.Context(), "m")
			require.Equal(t, tc.err, err != nil, err)
			require.Equal(t, tc.pauses, clk.pauses)
		})
	}
}

func partitionDetail(partition int32, state string, epoch int32) wire.DescribeClusterMirrorsResponsePartitionDetail {
	p := wire.NewDescribeClusterMirrorsResponsePartitionDetail()
	p.PartitionIndex = partition
	p.State = state
	p.LeaderEpoch = epoch
	return p
}

func describeResponse(
	mirror, topic string, ps ...wire.DescribeClusterMirrorsResponsePartitionDetail,
) *wire.DescribeClusterMirrorsResponse {
	resp := wire.NewPtrDescribeClusterMirrorsResponse()
	m := wire.NewDescribeClusterMirrorsResponseDescribedMirror()
	m.MirrorName = mirror
	m.Topics = []wire.DescribeClusterMirrorsResponseTopicPartitions{{TopicName: topic, Partitions: ps}}
	resp.Mirrors = append(resp.Mirrors, m)
	return resp
}

func TestDescribeMergesResponsesOfAllNodes(t *testing.T) {
	cluster, cl := newFakeClusterAndClient(t, 2)
	cluster.Handle(wire.KeyDescribeClusterMirrors, func(node int32, _ kmsg.Request) kmsg.Response {
		if node == 0 {
			return describeResponse("m", "t", partitionDetail(2, "MIRRORING", 4), partitionDetail(1, "STOPPING", 3))
		}
		return describeResponse("m", "t", partitionDetail(0, "PAUSED", 9), partitionDetail(1, "STOPPED", 5))
	})
	d, err := cl.DescribeClusterMirrors(t.Context(), []string{"m"}, DescribeOptions{IncludeAuthorizedOperations: true})
	require.NoError(t, err)
	require.Empty(t, d.Unreachable)
	require.Equal(t, []string{"m"}, d.Names())
	var got []string
	for _, p := range d.Mirrors["m"].Partitions {
		got = append(got, p.State)
	}
	require.Equal(t, []string{"PAUSED", "STOPPED", "MIRRORING"}, got)
	req := cluster.Requests(wire.KeyDescribeClusterMirrors)[0].(*wire.DescribeClusterMirrorsRequest)
	require.True(t, req.IncludeAuthorizedOperations)
}

func TestDescribeListsUnreachableNodes(t *testing.T) {
	cluster, cl := newFakeClusterAndClient(t, 2)
	cluster.SetTopic("t", wiretest.Topic{Leaders: []int32{0, 1, -1}})
	serveOneMirrorTopic(cluster)
	cluster.Down(1)
	d, err := cl.DescribeClusterMirrors(t.Context(), nil, DescribeOptions{})
	require.NoError(t, err)
	require.Len(t, d.Unreachable, 1)
	require.Equal(t, int32(1), d.Unreachable[0].Node)
	require.Error(t, d.Unreachable[0].Err)
	ps := d.Mirrors["m"].Partitions
	require.Len(t, ps, 3)
	require.Equal(t, []string{"MIRRORING", "-", "-"}, []string{ps[0].State, ps[1].State, ps[2].State})
	require.Equal(t, []int32{0, 1, -1}, []int32{ps[0].Node, ps[1].Node, ps[2].Node})
}

// During a leader change neither node reports the partition, but it must still be listed.
func TestDescribeListsPartitionDuringLeaderChange(t *testing.T) {
	cluster, cl := newFakeClusterAndClient(t, 2)
	cluster.SetTopic("t", wiretest.Topic{Leaders: []int32{0, 1}})
	serveOneMirrorTopic(cluster)
	d, err := cl.DescribeClusterMirrors(t.Context(), nil, DescribeOptions{})
	require.NoError(t, err)
	require.Empty(t, d.Unreachable)
	ps := d.Mirrors["m"].Partitions
	require.Len(t, ps, 2)
	require.Equal(t, []string{"MIRRORING", "-"}, []string{ps[0].State, ps[1].State})
}

// serveOneMirrorTopic puts topic t in mirror m and reports only its partition 0. It also adds a topic
// that is not mirrored.
func serveOneMirrorTopic(cluster *wiretest.Cluster) {
	cluster.SetTopic("other", wiretest.Topic{Leaders: []int32{1}})
	cluster.Handle(wire.KeyDescribeClusterMirrors, func(int32, kmsg.Request) kmsg.Response {
		return describeResponse("m", "t", partitionDetail(0, "MIRRORING", 4))
	})
	serveMirrorNames(cluster, map[string]string{"t": "m.paused", "other": ""})
}

func TestDescribeFailsIfNoNodeResponds(t *testing.T) {
	cluster, cl := newFakeClusterAndClient(t, 1)
	cluster.Handle(wire.KeyDescribeClusterMirrors, func(int32, kmsg.Request) kmsg.Response { return nil })
	_, err := cl.DescribeClusterMirrors(t.Context(), nil, DescribeOptions{})
	require.ErrorContains(t, err, "no node responded")
}

func TestDescribeReturnsTopLevelError(t *testing.T) {
	cluster, cl := newFakeClusterAndClient(t, 1)
	cluster.Handle(wire.KeyDescribeClusterMirrors, func(int32, kmsg.Request) kmsg.Response {
		resp := wire.NewPtrDescribeClusterMirrorsResponse()
		resp.ErrorCode = 35
		return resp
	})
	_, err := cl.DescribeClusterMirrors(t.Context(), nil, DescribeOptions{})
	var e *wire.Error
	require.True(t, errors.As(err, &e))
	require.Equal(t, "UNSUPPORTED_VERSION", e.Name)
}

func TestMirrorTopicsReturnsMirrorAndDesiredState(t *testing.T) {
	_, none := newFakeClusterAndClient(t, 1)
	rs, err := none.MirrorTopics(t.Context())
	require.NoError(t, err)
	require.Empty(t, rs)
	cluster, cl := newFakeClusterAndClient(t, 1)
	for _, name := range []string{"a", "b", "c", "d", "__mirror_state"} {
		cluster.SetTopic(name, wiretest.Topic{Leaders: []int32{0}})
	}
	values := map[string]string{"a": "m", "b": "m.stopped", "c": "n.paused", "__mirror_state": "never requested"}
	serveMirrorNames(cluster, values)
	rs, err = cl.MirrorTopics(t.Context())
	require.NoError(t, err)
	require.Equal(t, map[string]Membership{
		"a": {"m", messages.DesiredActive}, "b": {"m", messages.DesiredStopped}, "c": {"n", messages.DesiredPaused},
	}, rs)
}

// serveMirrorNames serves each topic's mirror.name. Other topics are unauthorized.
func serveMirrorNames(cluster *wiretest.Cluster, values map[string]string) {
	cluster.Handle(32, func(_ int32, req kmsg.Request) kmsg.Response {
		resp := kmsg.NewPtrDescribeConfigsResponse()
		for _, r := range req.(*kmsg.DescribeConfigsRequest).Resources {
			res := kmsg.NewDescribeConfigsResponseResource()
			res.ResourceType = r.ResourceType
			res.ResourceName = r.ResourceName
			if v, ok := values[r.ResourceName]; ok {
				cfg := kmsg.NewDescribeConfigsResponseResourceConfig()
				cfg.Name = r.ConfigNames[0]
				cfg.Value = &v
				res.Configs = append(res.Configs, cfg)
			} else {
				res.ErrorCode = 29
			}
			resp.Resources = append(resp.Resources, res)
		}
		return resp
	})
}
