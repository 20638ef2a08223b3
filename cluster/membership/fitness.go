package membership

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/messages"
)

// A heartbeat proves only that a process runs. A node is unfit for roles if other nodes can work and it
// cannot, or if it is chosen as the end of a broken link that must yield.
//
// Every node repeats a check of its disk and its journal, and counts the passes in its heartbeats. The time
// without a pass is not measured with a clock, but in check periods. A period ends only once at least half of
// the fit nodes have passed. The count of periods therefore stands still during a pause or a fault that the nodes
// share, and slows down under overload, so that none of these makes a node unfit.
//
// Each node reaches the verdicts by itself from the heartbeats, so they need neither a controller nor a
// journal, and the unfit node need not agree.

// Cause classifies a [Fault]. Its values appear as a metric label.
type Cause string

// The causes of a fault.
const (
	CauseDisk     Cause = "disk"     // writes to the data directory fail or do not complete
	CauseJournal  Cause = "journal"  // the node's JetStream does not work, or the node does not apply the journal
	CauseNetwork  Cause = "network"  // the node cannot reach another live node
	CauseStarting Cause = "starting" // the node does not serve clients yet
	CauseDown     Cause = "down"     // no node receives its heartbeats
)

// Fault says why a node cannot work. The zero value means that it can.
type Fault struct {
	Cause Cause
	Text  string // a clause about the node, such as "its disk completes no writes"
}

// The stages of a node's check. They are judged separately, because a stream's leader that fails the first
// stage can make all nodes fail the second.
const (
	StageLocal   = iota // the node's disk and its own JetStream
	StageJournal        // the same, and a round trip through every shard of the journal
	stages
)

// Checks is the result of a node's checks of itself.
type Checks struct {
	Passed     [stages]uint64 // how often this process has passed each stage
	Fault      Fault          // what the latest check has found, or what it waits for
	FailingFor time.Duration  // how long the checks have found a fault other than CauseStarting; sent in milliseconds
}

// StalledPeriods is the number of complete check periods without a pass after which a node is unfit.
const StalledPeriods = 5

// CheckInterval returns the time between a node's checks, which is also the shortest check period, for the time
// after which a silent node is dead.
func CheckInterval(deadAfter time.Duration) time.Duration {
	return max(2*deadAfter/StalledPeriods, time.Second)
}

// period is the current check period of one stage.
type period struct {
	number int64
	began  time.Time
}

// notePasses records the stages that a node has passed between its previous heartbeat and b. The end of a
// node's startup counts as a pass.
func (t *livenessTable) notePasses(n *nodeLiveness, b *Heartbeat) {
	previous := &n.heartbeat
	for stage, passed := range b.Checks.Passed {
		hasPassed := passed > 0 && passed != previous.Checks.Passed[stage]
		hasStarted := previous.Starting && !b.Starting
		if hasPassed || previous.Number == 0 || hasStarted {
			n.passedIn[stage] = t.periods[stage].number
		}
	}
}

// endPeriods starts the next check period of each stage that enough nodes have passed.
func (t *livenessTable) endPeriods(now time.Time) {
	for stage := range t.periods {
		r := &t.periods[stage]
		fit := 0
		passed := 0
		for id, n := range t.nodes {
			if _, unfit := t.unfit[id]; unfit || !n.live {
				continue
			}
			fit++
			if n.passedIn[stage] == r.number {
				passed++
			}
		}
		if passed > 0 && 2*passed >= fit && now.Sub(r.began) >= CheckInterval(t.deadAfter) {
			r.number = r.number + 1
			r.began = now
		}
	}
}

func (t *livenessTable) stalled(n *nodeLiveness) bool {
	for stage, r := range t.periods {
		if r.number-n.passedIn[stage] > StalledPeriods {
			return true
		}
	}
	return false
}

// recentlyHeard returns the other nodes whose latest heartbeat is well within its timeout. A node that has
// crashed thus leaves the lists of all nodes before any of them declares it dead.
func (t *livenessTable) recentlyHeard(now time.Time) []messages.NodeID {
	return slices.DeleteFunc(t.liveNodes(), func(id messages.NodeID) bool {
		return id == t.self || now.Sub(t.nodes[id].at) >= t.deadAfter/2
	})
}

// noteBrokenLinks records which nodes are heard by a live node, but not by this one.
func (t *livenessTable) noteBrokenLinks(now time.Time) {
	heard := map[messages.NodeID]bool{}
	for id, n := range t.nodes {
		if n.live && id != t.self {
			for _, other := range n.heartbeat.Hears {
				heard[other] = true
			}
		}
	}
	for id := range heard {
		t.entry(id)
	}
	for id, n := range t.nodes {
		switch {
		case n.live, !heard[id], n.heartbeat.final:
			n.brokenSince = time.Time{}
		case n.brokenSince.IsZero():
			n.brokenSince = now
		}
	}
}

// unreachable returns the nodes to which this node's link has been broken for long enough. After a start or a
// network partition, the links of a node come up at different times.
func (t *livenessTable) unreachable(now time.Time) (ids []messages.NodeID) {
	for id, n := range t.nodes {
		if !n.live && !n.brokenSince.IsZero() && now.Sub(n.brokenSince) >= t.deadAfter {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// judge replaces t.unfit. Some live node always stays fit.
func (t *livenessTable) judge() {
	unfit := t.yieldingNodes()
	_, t.yields = unfit[t.self]
	for id, n := range t.nodes {
		// A node does not see the links between the nodes that it cannot reach, and may yield needlessly. It
		// has stopped serving all the same.
		if id != t.self && n.live && n.heartbeat.Yields {
			unfit[id] = cmp.Or(unfit[id], Fault{CauseNetwork, "it cannot reach all other nodes"})
		}
		switch {
		case !t.stalled(n):
		case n.live && n.heartbeat.Starting:
			unfit[id] = Fault{CauseStarting, "it is starting"}
		case n.live:
			unfit[id] = cmp.Or(n.heartbeat.Checks.Fault, Fault{CauseJournal, "it makes no progress"})
		case !n.running():
			unfit[id] = Fault{CauseDown, "it is down or unreachable"}
		}
	}
	if !slices.ContainsFunc(t.liveNodes(), func(id messages.NodeID) bool { return unfit[id] == Fault{} }) {
		clear(unfit)
	}
	for id := range unfit {
		if _, was := t.unfit[id]; !was {
			t.excuseJournalStage(unfit)
		}
	}
	t.unfit = unfit
}

// excuseJournalStage gives the fit nodes new time for StageJournal. A node that has just become unfit may lead
// a stream, and so be the reason why they fail.
func (t *livenessTable) excuseJournalStage(unfit map[messages.NodeID]Fault) {
	for id, n := range t.nodes {
		if _, is := unfit[id]; !is {
			n.passedIn[StageJournal] = max(n.passedIn[StageJournal], t.periods[StageJournal].number-1)
		}
	}
}

// yieldingNodes chooses one end of every broken link. It prefers the node with the most broken links, and then
// the one with the fewest roles. That node is left with even fewer, so the choice is stable.
func (t *livenessTable) yieldingNodes() map[messages.NodeID]Fault {
	broken := map[messages.NodeID][]messages.NodeID{}
	for id, n := range t.nodes {
		for _, other := range n.heartbeat.Unreachable {
			if n.live && !slices.Contains(broken[id], other) {
				broken[id], broken[other] = append(broken[id], other), append(broken[other], id)
			}
		}
	}
	yielding := map[messages.NodeID]Fault{}
	for len(broken) > 0 {
		chosen := slices.MaxFunc(slices.Collect(maps.Keys(broken)), func(a, b messages.NodeID) int {
			return cmp.Or(cmp.Compare(len(broken[a]), len(broken[b])), cmp.Compare(t.roles(b), t.roles(a)),
				cmp.Compare(a, b))
		})
		others := slices.Sorted(slices.Values(broken[chosen]))
		yielding[chosen] = Fault{CauseNetwork, fmt.Sprintf("it cannot reach %s", nodeList(others))}
		delete(broken, chosen)
		for _, other := range others {
			broken[other] = messages.NodesExcept(broken[other], []messages.NodeID{chosen})
			if len(broken[other]) == 0 {
				delete(broken, other)
			}
		}
	}
	return yielding
}
