//go:build integration

package stream

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"kagami/cluster"
	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/test/testkit"
)

// Follow delivers every message exactly once across stream leader elections, restarts and
// reconnects.
func TestStreamSurvivesRestarts(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	s := openTestStreams(t, c.Servers[1], nil)
	st, err := s.Open(bustest.Context(t), "0", 3)
	require.NoError(t, err)
	f := startReader(t, st, 1, false)

	var want []string
	publish := func(n int) {
		texts := numberedMessages(len(want)+1, len(want)+n)
		want = append(want, texts...)
		publishWithRetry(t, st, texts...)
	}
	publish(10)
	for _, leader := range []messages.NodeID{2, 1, 3} {
		require.NoError(t, st.StepDown(bustest.Context(t), leader))
		publish(10)
	}
	require.NoError(t, st.StepDown(bustest.Context(t), -1))
	publish(10)
	for _, id := range []messages.NodeID{2, 3} {
		c.Stop(id)
		publish(10)
		c.Start(id)
		publish(10)
	}
	require.NoError(t, s.read.ForceReconnect())
	publish(10)
	require.NoError(t, s.send.ForceReconnect())
	publish(10)
	require.Equal(t, want, f.wait(t, len(want)))

	// Without a quorum, the outcome of a publish is unknown.
	c.Stop(2)
	c.Stop(3)
	require.ErrorIs(t, publishAll(st, "isolated")[0].err, ErrOutcomeUnknown)
	c.Start(2)
	publishWithRetry(t, st, "isolated")
	require.Equal(t, append(want, "isolated"), f.wait(t, len(want)+1))
}

func TestRequestIsRetriedAfterReconnect(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	s := openTestStreams(t, c.Servers[1], nil)
	other := openTestStreams(t, c.Servers[1], nil)
	requests := 0
	sub, err := other.read.Subscribe("ask", func(m *nats.Msg) {
		if requests++; requests == 1 {
			assert.NoError(t, s.read.ForceReconnect())
			return
		}
		assert.NoError(t, m.Respond([]byte(`{}`)))
	})
	require.NoError(t, err)
	require.NoError(t, other.read.Flush())
	require.NoError(t, s.retry(bustest.Context(t), func(ctx context.Context) error {
		_, err := s.request(ctx, &nats.Msg{Subject: "ask"})
		return err
	}))
	require.NoError(t, sub.Unsubscribe())
	require.Equal(t, 2, requests)
}

// Follow returns journal.ErrJournalRewound after JetStream's directories were restored from a
// backup that lacks messages that were already read.
func TestStreamDetectsRewind(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	ids := []messages.NodeID{1, 2, 3}
	s := openTestStreams(t, c.Servers[1], nil)
	st, err := s.Open(bustest.Context(t), "0", 3)
	require.NoError(t, err)
	publishWithRetry(t, st, numberedMessages(1, 10)...)
	stopAll := func() {
		require.NoError(t, s.Close())
		for _, id := range ids {
			c.Stop(id)
		}
	}
	startAll := func() {
		for _, id := range ids {
			c.Start(id)
		}
		s = openTestStreams(t, c.Servers[1], nil)
		st, err = s.Open(bustest.Context(t), "0", 3)
		require.NoError(t, err)
	}
	stopAll()
	for _, id := range ids {
		replaceDir(t, c.StoreDir(id), filepath.Join(c.Dir, "copies", bus.ServerName(id)))
	}
	startAll()
	publishWithRetry(t, st, numberedMessages(11, 20)...)
	require.Equal(t, numberedMessages(15, 20), startReader(t, st, 15, false).wait(t, 6))
	stopAll()
	for _, id := range ids {
		replaceDir(t, filepath.Join(c.Dir, "copies", bus.ServerName(id)), c.StoreDir(id))
	}
	startAll()
	require.ErrorIs(t, startReader(t, st, 21, false).result(t), journal.ErrJournalRewound)
	require.ErrorIs(t, startReader(t, st, 12, false).result(t), journal.ErrJournalRewound)
	ahead := startReader(t, st, 11, false)
	publishWithRetry(t, st, "other")
	require.Equal(t, []string{"other"}, ahead.wait(t, 1))
}

// A stream is scaled from one replica to three, and keeps all its messages when its original node
// stops.
func TestScaledUpStreamSurvivesLossOfOriginalNode(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	s := openTestStreams(t, c.Servers[1], nil)
	third := messages.NodeID(3)
	st, err := s.OpenStream(bustest.Context(t), Options{Name: "0", Replicas: 1, Leader: &third})
	require.NoError(t, err)
	leader, err := st.Leader(bustest.Context(t))
	require.NoError(t, err)
	require.Equal(t, third, leader)
	require.NoError(t, st.StepDown(bustest.Context(t), third), "it leads already")
	f := startReader(t, st, 1, false)
	publishWithRetry(t, st, numberedMessages(1, 10)...)
	require.NoError(t, st.Scale(bustest.Context(t), 3))
	require.NoError(t, st.Scale(bustest.Context(t), 3), "again")
	testkit.Eventually(t, func() bool {
		state, err := st.State(bustest.Context(t))
		return err == nil && state.Replicas == 3 && len(state.Current) == 3 && !state.Moving
	}, "three replicas without a lag")
	c.Stop(3)
	publishWithRetry(t, st, numberedMessages(11, 20)...)
	require.Equal(t, numberedMessages(1, 20), f.wait(t, 20))
}

// Messages missing from the middle of the stream are reported as a gap.
func TestStreamReportsInteriorGap(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	s := openTestStreams(t, c.Servers[1], nil)
	st := s.stream("0")
	config := st.config(Options{Replicas: 3})
	config.DenyDelete = false
	require.NoError(t, st.call(bustest.Context(t), "CREATE", config, nil))
	publishWithRetry(t, st, numberedMessages(1, 6)...)
	for _, lost := range []int{3, 4} {
		require.NoError(t, st.call(bustest.Context(t), "MSG.DELETE", map[string]int{"seq": lost}, nil))
	}
	f := startReader(t, st, 1, false)
	require.Equal(t, &journal.GapError{Journal: "0", Next: 3, First: 5}, f.result(t))
	require.Equal(t, 2, f.count())
	require.Equal(t, numberedMessages(5, 6), startReader(t, st, 5, false).wait(t, 2))
}

func TestStreamReadsFromLeaderIfDirectGetFails(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	s := openTestStreams(t, c.Servers[1], nil)
	st, err := s.Open(bustest.Context(t), "0", 3)
	require.NoError(t, err)
	publishWithRetry(t, st, numberedMessages(1, 5)...)
	info, err := st.leaderInfo(bustest.Context(t))
	require.NoError(t, err)
	info.Config.AllowDirect = false
	require.NoError(t, st.update(bustest.Context(t), info.Config))
	require.Equal(t, numberedMessages(1, 5), startReader(t, st, 1, false).wait(t, 5))
}

func TestCloseCompletesEveryPublishInFlight(t *testing.T) {
	c := bustest.StartCluster(t, 3, nil)
	s := openTestStreams(t, c.Servers[2], patient)
	st, err := s.Open(bustest.Context(t), "0", 3)
	require.NoError(t, err)
	publishWithRetry(t, st, "m1") // wait until the new stream accepts messages
	outcomes := make(chan error, 1000)
	for _, text := range numberedMessages(2, 1001) {
		st.Publish(text, []byte(text), func(_ uint64, err error) { outcomes <- err })
	}
	require.NoError(t, s.Close())
	var closed int
	for range 1000 {
		if err := <-outcomes; err != nil {
			require.ErrorIs(t, err, cluster.ErrClosed)
			closed++
		}
	}
	t.Logf("%d of 1000 were in flight", closed)
	again := openTestStreams(t, c.Servers[3], nil)
	st, err = again.Open(bustest.Context(t), "0", 3)
	require.NoError(t, err)
	_, last, err := st.Bounds(bustest.Context(t))
	require.NoError(t, err)
	require.GreaterOrEqual(t, int(last), 1001-closed)
	texts := startReader(t, st, 1, false).wait(t, int(last))
	require.Equal(t, numberedMessages(1, int(last)), texts[:last])
	require.True(t, slices.IsSortedFunc(texts, func(a, b string) int { return len(a) - len(b) }))
}

// replaceDir replaces the directory dst with a copy of src.
func replaceDir(tb testing.TB, src, dst string) {
	tb.Helper()
	require.NoError(tb, os.RemoveAll(dst))
	require.NoError(tb, os.CopyFS(dst, os.DirFS(src)))
}

// No message is lost when one stream leader is killed and the next is suspended long enough to be
// replaced in an election.
func TestStreamSurvivesKills(t *testing.T) {
	c := bustest.NewCluster(t, 3, nil)
	srv := c.Start(1)
	second := c.StartChild(2)
	third := c.StartChild(3)
	s := openTestStreams(t, srv, func(o *ClientOptions) { o.PublishTimeout = 3 * time.Second })
	st, err := s.Open(bustest.Context(t), "0", 3)
	require.NoError(t, err)
	f := startReader(t, st, 1, false)
	var want []string
	publish := func(n int) {
		texts := numberedMessages(len(want)+1, len(want)+n)
		want = append(want, texts...)
		publishWithRetry(t, st, texts...)
	}
	lead := func(id messages.NodeID) {
		t.Helper()
		testkit.Eventually(t, func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			if st.StepDown(ctx, id) != nil {
				return false
			}
			got, err := st.Leader(ctx)
			return err == nil && got == id
		}, "the leadership transfer")
	}
	publish(10)
	lead(2)
	publish(10)
	second.Kill()
	publish(10)
	second = c.StartChild(2)
	publish(10)
	lead(3)
	publish(10)
	third.Signal(syscall.SIGSTOP)
	publish(10)
	third.Signal(syscall.SIGCONT)
	publish(50)
	second.Kill()
	third.Kill()
	c.StartChild(3)
	publish(10)
	require.Equal(t, want, f.wait(t, len(want)))
	require.Equal(t, want, startReader(t, st, 1, false).wait(t, len(want)), "a new reader must see the same messages")
}

// peersOf returns the nodes that have a replica of the stream, and its leader.
func peersOf(t *testing.T, st *Stream) (peers []messages.NodeID, leader messages.NodeID) {
	t.Helper()
	info := new(jetstream.StreamInfo)
	if err := st.try(bustest.Context(t), "INFO", nil, info); err != nil || info.Cluster == nil {
		return nil, messages.NoNode
	}
	leader, _ = bus.NodeOfServer(info.Cluster.Leader)
	peers = append(peers, leader)
	for _, p := range info.Cluster.Replicas {
		id, _ := bus.NodeOfServer(p.Name)
		peers = append(peers, id)
	}
	slices.Sort(peers)
	return slices.Compact(peers), leader
}

// After a dead server is removed, its stream replicas move to other servers, and two of the
// remaining three form a quorum. An empty server can then rejoin under the removed server's name.
func TestRemovedServerIsReplacedAndCanRejoin(t *testing.T) {
	c := bustest.StartCluster(t, 4, nil)
	all := []messages.NodeID{1, 2, 3, 4}
	s := openTestStreams(t, c.Servers[1], nil)
	var streams []*Stream
	for _, name := range []string{"0", "1", "2", "3", "4", "5"} {
		st, err := s.Open(bustest.Context(t), name, 3)
		require.NoError(t, err)
		streams = append(streams, st)
	}
	var had []*Stream
	for _, st := range streams {
		testkit.Eventually(t, func() bool { peers, _ := peersOf(t, st); return len(peers) == 3 }, "peers of "+st.Name())
		if peers, _ := peersOf(t, st); slices.Contains(peers, 4) {
			had = append(had, st)
		}
	}
	require.NotEmpty(t, had)
	members, err := c.Servers[1].JournalServers(append(all, 9))
	require.NoError(t, err)
	require.Equal(t, all, members)

	c.Stop(4)
	testkit.Eventually(t, func() bool {
		if err := c.Servers[1].RemoveServer(bustest.Context(t), 4); err != nil {
			t.Log(err)
			return false
		}
		members, err := c.Servers[2].JournalServers(all)
		return err == nil && slices.Equal(members, []messages.NodeID{1, 2, 3})
	}, "the removal of node 4")
	require.NoError(t, c.Servers[1].RemoveServer(bustest.Context(t), 4), "again")
	for _, st := range streams {
		testkit.Eventually(t, func() bool {
			peers, _ := peersOf(t, st)
			state, err := st.State(bustest.Context(t))
			return slices.Equal(peers, []messages.NodeID{1, 2, 3}) && err == nil && len(state.Current) == 3
		}, "replicas of "+st.Name())
	}
	c.Stop(3) // two of three servers can still create streams
	_, err = s.Open(bustest.Context(t), "two", 1)
	require.NoError(t, err)
	c.Start(3)

	c.Dir = t.TempDir() // node 4 returns with an empty directory
	c.Start(4)
	testkit.Eventually(t, func() bool {
		members, err := c.Servers[1].JournalServers(all)
		return err == nil && slices.Equal(members, all)
	}, "node 4 to rejoin")
	other := openTestStreams(t, c.Servers[4], nil)
	node := messages.NodeID(4)
	st, err := other.OpenStream(bustest.Context(t), Options{Name: "on-4", Replicas: 1, Leader: &node})
	require.NoError(t, err)
	testkit.Eventually(t, func() bool { _, leader := peersOf(t, st); return leader == 4 }, "a stream on node 4")
}

func TestStreamLosesNothingWithShortElections(t *testing.T) {
	bustest.RunWithShortElections(t, "TestStreamSurvivesKills", "TestScaledUpStreamSurvivesLossOfOriginalNode")
}

func TestFullStreamAcceptsExtraCapacity(t *testing.T) {
	c := bustest.StartCluster(t, 2, nil)
	s := openTestStreams(t, c.Servers[1], func(o *ClientOptions) { o.BytesMax = 64 << 10 })
	st, err := s.Open(bustest.Context(t), "wide", 1)
	require.NoError(t, err)
	fill := func() (err error) {
		// A new or updated stream can briefly lack a leader, so the loop retries publishes whose
		// outcome is unknown. This context limits how long it retries.
		ctx := bustest.Context(t)
		for err == nil || (errors.Is(err, ErrOutcomeUnknown) && ctx.Err() == nil) {
			err = publishAll(st, fmt.Sprint(time.Now().UnixNano(), strings.Repeat("x", 1000)))[0].err
		}
		return err
	}
	require.ErrorIs(t, fill(), journal.ErrJournalFull)
	require.NoError(t, st.SetExtraCapacity(bustest.Context(t), 64<<10))
	publishWithRetry(t, st, "after")
	require.ErrorIs(t, fill(), journal.ErrJournalFull)
	_, last, err := st.Bounds(bustest.Context(t))
	require.NoError(t, err)
	require.NoError(t, st.Purge(bustest.Context(t), last-1))
	require.NoError(t, st.SetExtraCapacity(bustest.Context(t), 0))
	publishWithRetry(t, st, "narrow")
}
