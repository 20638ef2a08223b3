package membership

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

const (
	simTick      = 250 * time.Millisecond
	simDeadAfter = 2500 * time.Millisecond
)

// simNode is a node of a simCluster. A test changes its exported fields.
type simNode struct {
	CheckEvery time.Duration // 0 if no check passes
	LocalOnly  bool          // checks pass only StageLocal
	Paused     bool
	Starting   bool
	Roles      int

	table     *livenessTable
	sent      uint64
	checks    Checks
	checkedAt time.Time
}

// simCluster exchanges heartbeats between liveness tables.
type simCluster struct {
	now    time.Time
	nodes  map[messages.NodeID]*simNode
	broken map[[2]messages.NodeID]bool
	// everUnfit holds the running nodes that any node has found unfit.
	everUnfit map[messages.NodeID]bool
}

func newSimCluster(size messages.NodeID) *simCluster {
	c := &simCluster{
		now: time.Unix(1e9, 0), nodes: map[messages.NodeID]*simNode{}, broken: map[[2]messages.NodeID]bool{},
		everUnfit: map[messages.NodeID]bool{},
	}
	for id := messages.NodeID(1); id <= size; id++ {
		n := &simNode{
			CheckEvery: time.Second, table: newLivenessTable(id, messages.TopicID{byte(id)}, simDeadAfter),
			checkedAt: c.now.Add(time.Duration(id) * simTick),
		}
		n.table.roles = func(id messages.NodeID) int { return c.nodes[id].Roles }
		c.nodes[id] = n
	}
	c.run(10 * time.Second)
	return c
}

func (c *simCluster) setLink(a, b messages.NodeID, works bool) {
	c.broken[[2]messages.NodeID{a, b}], c.broken[[2]messages.NodeID{b, a}] = !works, !works
}

func (c *simCluster) run(d time.Duration) {
	for range d / simTick {
		c.now = c.now.Add(simTick)
		for _, id := range slices.Sorted(maps.Keys(c.nodes)) {
			if !c.nodes[id].Paused {
				c.step(id, c.nodes[id])
			}
		}
	}
}

func (c *simCluster) step(id messages.NodeID, n *simNode) {
	if n.CheckEvery > 0 && c.now.Sub(n.checkedAt) >= n.CheckEvery {
		n.checkedAt = c.now
		n.checks.Passed[StageLocal]++
		if !n.LocalOnly && !n.Starting {
			n.checks.Passed[StageJournal]++
		}
	}
	if own := n.table.nodes[id]; own != nil && c.now.Sub(own.at) >= simDeadAfter {
		n.table.restartTimeouts(c.now)
	}
	n.table.sweep(c.now)
	n.sent++
	b := testHeartbeat(id, byte(id), n.sent)
	b.Checks, b.Starting, b.Hears, b.Unreachable = n.checks, n.Starting, n.table.recentlyHeard(c.now),
		n.table.unreachable(c.now)
	b.Yields = n.table.yields
	n.table.recordOwnHeartbeat(c.now, b)
	for other, to := range c.nodes {
		if !to.Paused && !c.broken[[2]messages.NodeID{id, other}] {
			to.table.receive(c.now, b)
		}
	}
	for other, fault := range n.table.unfit {
		if fault.Cause != CauseDown {
			c.everUnfit[other] = true
		}
	}
}

// requireUnfit requires that all nodes that are not paused find exactly these nodes unfit.
func (c *simCluster) requireUnfit(t *testing.T, want map[messages.NodeID]Cause) {
	t.Helper()
	for id, n := range c.nodes {
		got := map[messages.NodeID]Cause{}
		for other, fault := range n.table.unfit {
			got[other] = fault.Cause
		}
		require.True(t, n.Paused || maps.Equal(want, got), "node %d finds %v unfit", id, got)
	}
}

func TestNodeWithoutProgressIsUnfitUntilItPassesAgain(t *testing.T) {
	for _, size := range []messages.NodeID{3, 5, 9} {
		c := newSimCluster(size)
		c.nodes[2].CheckEvery, c.nodes[2].checks.Fault = 0, Fault{CauseDisk, "its disk hangs"}
		c.run(3 * time.Second)
		c.requireUnfit(t, nil)
		c.run(4 * time.Second)
		c.requireUnfit(t, map[messages.NodeID]Cause{2: CauseDisk})
		c.nodes[2].CheckEvery = time.Second
		c.run(simTick)
		c.requireUnfit(t, nil)
	}
}

// A stream's leader that is stuck keeps all nodes from passing the journal stage.
func TestOnlyTheNodeThatStopsTheJournalIsUnfit(t *testing.T) {
	c := newSimCluster(3)
	c.nodes[1].CheckEvery, c.nodes[2].LocalOnly, c.nodes[3].LocalOnly = 0, true, true
	c.run(time.Minute)
	c.requireUnfit(t, map[messages.NodeID]Cause{1: CauseJournal})
	require.Len(t, c.everUnfit, 1)
}

func TestSecondNodeCanBecomeUnfitButNotTheLast(t *testing.T) {
	c := newSimCluster(3)
	c.nodes[1].LocalOnly = true
	c.run(10 * time.Second)
	c.nodes[2].CheckEvery = 0
	c.run(10 * time.Second)
	c.nodes[3].CheckEvery = 0
	c.run(time.Minute)
	c.requireUnfit(t, map[messages.NodeID]Cause{1: CauseJournal, 2: CauseJournal})
	c.nodes[3].Paused = true
	c.run(time.Minute)
	require.NotEmpty(t, slices.DeleteFunc([]messages.NodeID{1, 2}, func(id messages.NodeID) bool {
		return c.nodes[1].table.unfit[id] != Fault{}
	}))
}

func TestSharedFaultMakesNoNodeUnfit(t *testing.T) {
	for name, apply := range map[string]func(n *simNode, id messages.NodeID){
		"all disks hang":      func(n *simNode, _ messages.NodeID) { n.CheckEvery = 0 },
		"the journal is down": func(n *simNode, _ messages.NodeID) { n.LocalOnly = true },
		"all are paused":      func(n *simNode, _ messages.NodeID) { n.Paused = true },
		"uneven overload": func(n *simNode, id messages.NodeID) {
			n.CheckEvery = time.Duration(id*id+3) * time.Second
		},
		"one is slow": func(n *simNode, id messages.NodeID) {
			n.CheckEvery = time.Duration(1+id/3*3) * time.Second
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newSimCluster(3)
			for id := range messages.NodeID(3) {
				apply(c.nodes[id+1], id+1)
				c.run(simTick)
			}
			c.run(10 * time.Minute)
			for id := range messages.NodeID(3) {
				n := c.nodes[id+1]
				n.CheckEvery = time.Second
				n.LocalOnly = false
				n.Paused = false
				c.run(time.Second)
			}
			c.run(time.Minute)
			require.Empty(t, c.everUnfit)
		})
	}
}

func TestExactlyOneEndOfABrokenLinkYields(t *testing.T) {
	for name, tc := range map[string]struct {
		size   messages.NodeID
		roles  map[messages.NodeID]int
		broken [][2]messages.NodeID
		want   messages.NodeID
	}{
		"equal roles":       {3, nil, [][2]messages.NodeID{{2, 3}}, 3},
		"fewer roles":       {3, map[messages.NodeID]int{2: 1, 3: 2}, [][2]messages.NodeID{{2, 3}}, 2},
		"more broken links": {5, map[messages.NodeID]int{2: 9}, [][2]messages.NodeID{{2, 3}, {2, 4}}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			c := newSimCluster(tc.size)
			for id, roles := range tc.roles {
				c.nodes[id].Roles = roles
			}
			for _, link := range tc.broken {
				c.setLink(link[0], link[1], false)
			}
			c.run(6 * time.Second)
			c.requireUnfit(t, map[messages.NodeID]Cause{tc.want: CauseNetwork})
			c.run(time.Minute)
			c.requireUnfit(t, map[messages.NodeID]Cause{tc.want: CauseNetwork})
			clear(c.broken)
			c.run(time.Second)
			c.requireUnfit(t, nil)
		})
	}
}

// The end that yields leads a stream, so the other end is cut off from the journal until that has moved.
func TestOtherEndOfABrokenLinkGetsTimeForAnElection(t *testing.T) {
	c := newSimCluster(3)
	c.setLink(1, 3, false)
	c.run(simDeadAfter)
	c.nodes[1].LocalOnly = true
	c.run(6500 * time.Millisecond)
	c.nodes[1].LocalOnly = false
	c.run(time.Minute)
	require.Equal(t, map[messages.NodeID]bool{3: true}, c.everUnfit)
}

// Each of the three nodes sees only its own two broken links.
func TestNodeThatYieldsByItselfIsUnfitForAll(t *testing.T) {
	c := newSimCluster(5)
	c.nodes[1].Roles = 100
	for _, link := range [][2]messages.NodeID{{1, 2}, {1, 3}, {2, 3}} {
		c.setLink(link[0], link[1], false)
	}
	c.run(time.Minute)
	for id, n := range c.nodes {
		require.Equal(t, n.table.unfit[id].Cause, c.nodes[5].table.unfit[id].Cause, "node %d", id)
	}
	require.Len(t, c.nodes[5].table.unfit, 3)
}

func TestCrashAndReturnAreNotABrokenLink(t *testing.T) {
	c := newSimCluster(3)
	c.nodes[3].Roles, c.nodes[3].Paused = 100, true
	c.run(time.Minute)
	c.requireUnfit(t, map[messages.NodeID]Cause{3: CauseDown})
	c.nodes[3].Paused = false
	c.setLink(2, 3, false)
	c.run(2 * time.Second)
	c.setLink(2, 3, true)
	c.run(time.Minute)
	require.Empty(t, c.everUnfit)
}

func TestSlowStartIsNoSicknessAndEndsAtOnce(t *testing.T) {
	c := newSimCluster(3)
	c.nodes[3].Starting = true
	c.run(time.Minute)
	c.requireUnfit(t, map[messages.NodeID]Cause{3: CauseStarting})
	c.nodes[3].Starting, c.nodes[3].checkedAt = false, c.now
	c.run(simTick)
	c.requireUnfit(t, nil)
}
