package membership

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/cluster/journal/stream"
	"kagami/messages"
	"kagami/persistence"
)

func TestBootstrapDecidesToWaitJoinOrCreate(t *testing.T) {
	node := func(id messages.NodeID, stored, configured string) nodeStatus {
		return nodeStatus{Node: id, Stored: stored, Configured: configured}
	}
	empty := func(ids ...messages.NodeID) map[messages.NodeID]nodeStatus {
		out := map[messages.NodeID]nodeStatus{}
		for _, id := range ids {
			out[id] = node(id, "", "")
		}
		return out
	}
	with := func(s nodeStatus) map[messages.NodeID]nodeStatus {
		out := empty(2, 3)
		out[s.Node] = s
		return out
	}
	for _, tc := range []struct {
		name     string
		self     nodeStatus
		statuses map[messages.NodeID]nodeStatus
		known    bool
		stream   string
		want     bootstrapAction
		id       string
		says     []string // expected substrings of the reason or error
	}{
		{"alone, no quorum", node(1, "", ""), nil, false, "", actionWait, "", []string{"quorum", "nodes 2, 3"}},
		{"all there, no leader yet", node(1, "", ""), empty(2, 3), false, "", actionWait, "", []string{"no leader"}},
		{"empty, one missing", node(1, "", ""), empty(2), true, "", actionWait, "", []string{"node 3"}},
		{"all empty, lowest", node(1, "", ""), empty(2, 3), true, "", actionCreate, "", nil},
		{
			"all empty, not lowest", node(2, "", ""), empty(1, 3), true, "", actionWait, "",
			[]string{"node 1 bootstraps"},
		},
		{"all empty, an unconfigured node is lower", node(1, "", ""), empty(0, 2, 3), true, "", actionCreate, "", nil},
		{"all empty, id configured", node(1, "", "C"), empty(2, 3), true, "", actionCreate, "C", nil},
		{
			"all empty, id configured elsewhere", node(1, "", ""), with(node(3, "", "C")), true, "",
			actionCreate, "C", nil,
		},
		{
			"all empty, two ids configured", node(1, "", "C"), with(node(3, "", "D")), true, "", 0, "",
			[]string{"C", "D", "node 3"},
		},
		{"data here", node(3, "A", ""), empty(1), true, "", actionCreate, "A", nil},
		{"data here, no quorum", node(3, "A", ""), nil, false, "", actionWait, "", []string{"nodes 1, 2"}},
		{"data there", node(1, "", ""), with(node(3, "A", "")), true, "", actionWait, "", []string{"node 3 has data"}},
		{
			"data there, other id configured", node(1, "", "B"), with(node(3, "A", "")), true, "", 0, "",
			[]string{"A", "B"},
		},
		{
			"data of two clusters", node(1, "B", ""), with(node(3, "A", "")), true, "", 0, "",
			[]string{"A", "B", "node 1", "node 3"},
		},
		{"data of one cluster on two", node(1, "A", ""), with(node(3, "A", "")), true, "", actionCreate, "A", nil},
		{"formed, empty", node(3, "", ""), nil, true, "A", actionJoin, "A", nil},
		{"formed, known", node(3, "A", ""), nil, true, "A", actionJoin, "A", nil},
		{"formed, right id configured", node(3, "", "A"), nil, true, "A", actionJoin, "A", nil},
		{"formed, other data", node(3, "B", ""), nil, true, "A", 0, "", []string{"A", "B", "node 3"}},
		{"formed, other id configured", node(3, "", "B"), nil, true, "A", 0, "", []string{"A", "B", "configured"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := bootstrapView{self: tc.self, statuses: tc.statuses, streamKnown: tc.known, streamID: tc.stream}
			for _, id := range []messages.NodeID{1, 2, 3} {
				if id != tc.self.Node {
					v.peers = append(v.peers, id)
				}
			}
			d, err := decideBootstrap(v)
			text := d.reason
			if tc.want == 0 {
				require.ErrorIs(t, err, ErrForeignCluster)
				text = err.Error()
			} else {
				require.NoError(t, err)
				require.Equal(t, tc.want, d.action)
				require.Equal(t, tc.id, d.id)
			}
			for _, s := range tc.says {
				require.Contains(t, text, s)
			}
		})
	}
}

// bootstrappingNode is a Bootstrap call running in the background.
type bootstrappingNode struct {
	out    BootstrapResult
	err    error
	waits  chan string
	ended  chan struct{}
	cancel context.CancelCauseFunc
}

func startBootstrap(tb testing.TB, srv *bus.Server, stored, configured string) *bootstrappingNode {
	tb.Helper()
	s := openStreams(tb, srv)
	ctx, cancel := context.WithCancelCause(bustest.Context(tb))
	n := &bootstrappingNode{waits: make(chan string, 100), ended: make(chan struct{}), cancel: cancel}
	go func() {
		defer close(n.ended)
		n.out, n.err = Bootstrap(ctx, BootstrapOptions{
			Streams: s, Stored: stored, Configured: configured, Interval: 20 * time.Millisecond,
			OnWait: func(reason string) { n.waits <- reason }, Logger: zap.NewNop(),
		})
	}()
	tb.Cleanup(func() { cancel(nil); <-n.ended })
	return n
}

func (n *bootstrappingNode) result(tb testing.TB) (BootstrapResult, error) {
	tb.Helper()
	<-n.ended // cannot hang, because Bootstrap's context has a timeout
	return n.out, n.err
}

// waitsFor blocks until the node reports a wait reason that contains text.
func (n *bootstrappingNode) waitsFor(tb testing.TB, text string) {
	tb.Helper()
	for {
		select {
		case reason := <-n.waits:
			if strings.Contains(reason, text) {
				return
			}
		case <-n.ended:
			tb.Fatalf("bootstrap returned without waiting for %q: %+v, %v", text, n.out, n.err)
		}
	}
}

func requireSameCluster(tb testing.TB, nodes ...*bootstrappingNode) (clusterID string, creators int) {
	tb.Helper()
	for _, n := range nodes {
		out, err := n.result(tb)
		require.NoError(tb, err)
		if clusterID == "" {
			clusterID = out.ClusterID
		}
		require.Equal(tb, clusterID, out.ClusterID)
		require.Equal(tb, nodes[0].out.Creator, out.Creator)
		if out.Created {
			creators++
		}
	}
	require.NotEmpty(tb, clusterID)
	return clusterID, creators
}

func TestBootstrapKeepsSingleNodeClusterID(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	empty := startBootstrap(t, c.Servers[1], "", "")
	old := startBootstrap(t, c.Servers[3], "old-id", "")
	late := startBootstrap(t, c.Servers[2], "", "old-id")
	id, creators := requireSameCluster(t, empty, old, late)
	require.Equal(t, "old-id", id)
	require.Equal(t, 1, creators)
	require.True(t, old.out.Created)
	require.Equal(t, OriginSingleNode, old.out.Origin)
	require.Equal(t, OriginSingleNode, empty.out.Origin)

	_, err := startBootstrap(t, c.Servers[2], "foreign", "").result(t)
	require.ErrorIs(t, err, ErrForeignCluster)
	require.ErrorContains(t, err, "foreign")
	require.ErrorContains(t, err, "old-id")
	_, err = startBootstrap(t, c.Servers[2], "a", "b").result(t)
	require.ErrorIs(t, err, ErrForeignCluster)
	require.ErrorIs(t, err, persistence.ErrForeignDir)
}

func TestBootstrapStopsWhenCancelled(t *testing.T) {
	c := bustest.StartCluster(t, 2, nil)
	n := startBootstrap(t, c.Servers[1], "", "")
	n.waitsFor(t, "node 2")
	stop := errors.New("stop")
	n.cancel(stop)
	_, err := n.result(t)
	require.ErrorIs(t, err, stop)
	require.ErrorContains(t, err, "node 2")
}

func TestBootstrapDetectsDuplicateNodeID(t *testing.T) {
	c := bustest.StartCluster(t, 2, nil)
	n := startBootstrap(t, c.Servers[1], "", "")
	other := startBootstrap(t, c.Servers[1], "", "")
	select {
	case <-n.ended:
	case <-other.ended:
		n = other
	}
	_, err := n.result(t)
	require.ErrorIs(t, err, cluster.ErrNodeIDTaken)
	require.ErrorContains(t, err, "node 1")
}

func openStreams(tb testing.TB, srv *bus.Server) *stream.Client {
	tb.Helper()
	s, err := stream.Connect(tb.Context(), srv, stream.ClientOptions{Logger: zap.NewNop()})
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, s.Close()) })
	return s
}

func TestClusterKeepsItsShardCount(t *testing.T) {
	for stored, want := range map[string]int32{"": 0, "4": 4, "7": 0, "0": 0, "many": 0} {
		got, err := parseCluster(map[string]string{metaClusterID: "id", metaCreator: "1", metaShards: stored})
		require.Equal(t, want == 0, err != nil, "%q: %v", stored, err)
		require.Equal(t, want, got.Shards)
	}
}
