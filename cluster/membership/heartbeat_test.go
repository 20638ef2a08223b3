package membership

import (
	"bytes"
	"encoding/hex"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/cluster/disk"
	"kagami/cluster/journal"
	"kagami/messages"
)

func testHeartbeat(node messages.NodeID, incarnation byte, number uint64) *Heartbeat {
	return &Heartbeat{Node: node, Incarnation: messages.TopicID{incarnation}, Number: number}
}

// The encoding of heartbeat version 1 must not change, and a heartbeat of version 2 is rejected.
func TestHeartbeatEncodingIsStable(t *testing.T) {
	b := &Heartbeat{
		Node: 3, Incarnation: messages.TopicID{0xab, 15: 0xcd}, Number: 300, Leads: 7, Extension: []byte("ext"),
		Leaving: true, Starting: true, final: true,
		Shards: []journal.ShardProgress{
			{Shard: -1, Applied: 5, Checkpointed: 4}, {Shard: 12, Applied: 1 << 40, Checkpointed: 0},
		},
	}
	const golden = "010706ab0000000000000000000000000000cdac020702010504188080808080200003657874"
	require.Equal(t, golden, hex.EncodeToString(b.encode()))
	got, err := decodeHeartbeat(b.encode())
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(b, got, cmp.AllowUnexported(Heartbeat{})))

	b.Disk = disk.Usage{Dir: "/data", Size: 1 << 40, Free: 3, ProduceReserve: 4, MirrorReserve: 5}
	b.Checks = Checks{Passed: [stages]uint64{6, 7}, Fault: Fault{CauseDisk, "its disk hangs"}, FailingFor: time.Second}
	b.StaleDNS = true
	b.Hears = []messages.NodeID{1, 2}
	b.Unreachable = []messages.NodeID{4}
	b.Yields = true
	got, err = decodeHeartbeat(b.encode())
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(b, got, cmp.AllowUnexported(Heartbeat{})))

	next := b.encode()
	next[0]++
	_, err = decodeHeartbeat(next)
	require.ErrorContains(t, err, "version 2")
	for n := range b.encode() {
		_, err := decodeHeartbeat(b.encode()[:n])
		require.ErrorIs(t, err, errInvalidHeartbeat, "%d bytes", n)
	}
	_, err = decodeHeartbeat(append(b.encode(), 0))
	require.ErrorIs(t, err, errInvalidHeartbeat)
}

// FuzzHeartbeat checks that decoding never panics and that decoded heartbeats round-trip.
func FuzzHeartbeat(f *testing.F) {
	f.Add((&Heartbeat{
		Node: 1, Number: 1, Shards: []journal.ShardProgress{{Shard: 0, Applied: 1, Checkpointed: 1}},
		Extension: []byte("x"),
	}).encode())
	f.Add(testHeartbeat(-1, 1, 1<<60).encode())
	f.Fuzz(func(t *testing.T, in []byte) {
		b, err := decodeHeartbeat(in)
		if err != nil {
			return
		}
		again, err := decodeHeartbeat(b.encode())
		require.NoError(t, err)
		b.Leads = max(0, b.Leads)
		require.True(t, bytes.Equal(b.encode(), again.encode()))
	})
}

// Each step delivers a heartbeat or advances time, and then checks which nodes are alive.
func TestLivenessFollowsHeartbeats(t *testing.T) {
	type step struct {
		after     time.Duration
		heartbeat *Heartbeat // if nil, the step checks for timed-out nodes instead
		live      []messages.NodeID
		out       heartbeatOutcome
	}
	final := testHeartbeat(2, 1, 3)
	final.final = true
	duplicateFinal := testHeartbeat(1, 9, 3)
	duplicateFinal.final = true
	none := []messages.NodeID{}
	two := []messages.NodeID{2}
	twoThree := []messages.NodeID{2, 3}
	changed := heartbeatOutcome{changed: true}
	taken := heartbeatOutcome{duplicateID: true}
	for _, tc := range []struct {
		name  string
		steps []step
	}{
		{"node times out and returns", []step{
			{0, testHeartbeat(2, 1, 1), two, changed},
			{900 * time.Millisecond, nil, two, heartbeatOutcome{}},
			{0, testHeartbeat(2, 1, 2), two, heartbeatOutcome{}},
			{900 * time.Millisecond, nil, two, heartbeatOutcome{}},
			{100 * time.Millisecond, nil, none, changed},
			{0, testHeartbeat(2, 1, 3), two, changed},
		}},
		{"stale heartbeat does not extend liveness", []step{
			{0, testHeartbeat(2, 1, 5), two, changed},
			{999 * time.Millisecond, testHeartbeat(2, 1, 4), two, heartbeatOutcome{}},
			{time.Millisecond, nil, none, changed},
		}},
		{"final heartbeat", []step{
			{0, testHeartbeat(2, 1, 1), two, changed},
			{0, testHeartbeat(3, 1, 1), twoThree, changed},
			{0, final, []messages.NodeID{3}, changed},
			// A delayed heartbeat must not revive a node that has shut down.
			{0, testHeartbeat(2, 1, 2), []messages.NodeID{3}, heartbeatOutcome{}},
			{0, testHeartbeat(2, 2, 1), twoThree, changed},
		}},
		{"a restart", []step{
			{0, testHeartbeat(2, 1, 100), two, changed},
			{0, testHeartbeat(2, 2, 1), two, heartbeatOutcome{}},
			{0, testHeartbeat(2, 1, 101), two, heartbeatOutcome{}}, // a late heartbeat of the old process
			{0, testHeartbeat(2, 2, 2), two, heartbeatOutcome{}},
		}},
		{"two processes share a node ID", []step{
			{0, testHeartbeat(2, 1, 1), two, changed},
			{0, testHeartbeat(2, 2, 1), two, heartbeatOutcome{}},
			{0, testHeartbeat(2, 1, 2), two, heartbeatOutcome{}},
			{0, testHeartbeat(2, 2, 2), two, heartbeatOutcome{}},
			{0, testHeartbeat(2, 1, 3), two, taken},
		}},
		{"another process uses the local node ID", []step{
			// This heartbeat is from the local process, so it is no duplicate.
			{0, testHeartbeat(1, 1, 1), none, heartbeatOutcome{}},
			{0, testHeartbeat(1, 9, 1), none, heartbeatOutcome{}},
			// Node 1's ID is reported as taken only after two recent heartbeats from the other
			// process. The first heartbeat has expired by now, so this one counts as the first.
			{2 * time.Second, testHeartbeat(1, 9, 2), none, heartbeatOutcome{}},
			{0, duplicateFinal, none, heartbeatOutcome{}},
			{0, testHeartbeat(1, 9, 4), none, taken},
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			table := newLivenessTable(1, messages.TopicID{1}, time.Second)
			now := time.Unix(1000, 0)
			for i, s := range tc.steps {
				now = now.Add(s.after)
				var out heartbeatOutcome
				if s.heartbeat == nil {
					out.changed = table.sweep(now)
				} else {
					out = table.receive(now, s.heartbeat)
				}
				require.Equal(t, s.out, out, "step %d", i)
				require.Equal(t, s.live, table.liveNodes(), "step %d", i)
			}
		})
	}
}

func TestLivenessRestartsAfterSuspension(t *testing.T) {
	table := newLivenessTable(1, messages.TopicID{1}, time.Second)
	start := time.Unix(1000, 0)
	require.True(t, table.recordOwnHeartbeat(start, testHeartbeat(1, 1, 1)))
	table.receive(start, testHeartbeat(2, 1, 1))
	late := start.Add(time.Minute)
	table.restartTimeouts(late)
	require.False(t, table.sweep(late), "a local suspension must not expire peers")
	require.True(t, table.sweep(late.Add(time.Second)))
	require.Equal(t, []messages.NodeID{1}, table.liveNodes())
}

func TestElapsedIncludesSystemSleep(t *testing.T) {
	start := time.Unix(1000, 0)
	require.Equal(t, time.Minute, elapsed(start, start.Add(time.Minute)))
	now := time.Now()
	require.Equal(t, time.Hour, elapsed(now, now.Round(0).Add(time.Hour)),
		"the wall clock counts if the monotonic clock stopped")
}
