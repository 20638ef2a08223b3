package sim

import (
	"fmt"

	"kagami/fsm"
	"kagami/messages"
)

// drain runs up to limit pending actions, oldest first.
func (w *simulation) drain(limit int) {
	for range limit {
		if len(w.actions) == 0 || w.violation != "" {
			return
		}
		w.exec("run " + w.actions[0].name)
	}
}

// round retries requests, fetches, optionally fires timers, and then runs the resulting actions
// without faults.
func (w *simulation) round(timers bool) {
	for _, c := range w.clusters {
		if c.coord.shard == nil {
			c.coord.load(c)
		}
		for _, n := range c.nodes {
			n.resend()
			for p := range simPartitions {
				n.sendFetch(p)
				if timers {
					n.timerDue(p)
				}
			}
		}
	}
	w.drain(400)
}

const (
	healRounds  = 150
	refreshEach = 4
	recoverEach = 12
)

// heal ends all faults and checks liveness. First every stop must finish while the sources are
// unreachable. Then every partition must reach its desired state and every mirror must match its
// source.
func (w *simulation) heal() {
	for _, c := range w.clusters {
		if c.link == linkUp {
			c.link = linkDown
		}
		c.follower, c.lookup = followerUp, lookupOK
		clear(c.behind)
	}
	if !w.runUntil(w.stopsDone) {
		w.fail(invNoSource, "%s", w.unsettled(true))
		return
	}
	for p := range simPartitions {
		a, b := w.clusters[0], w.clusters[1]
		if a.mirrors(p) && b.mirrors(p) { // Resolve a mirror loop as an operator would.
			a.setDesired(p, "stopped")
		}
	}
	for _, c := range w.clusters {
		c.link = linkUp
	}
	if !w.runUntil(func() bool { return w.unsettled(false) == "" }) {
		w.fail(invHeal, "%s", w.unsettled(false))
	}
}

func (c *cluster) mirrors(p int) bool {
	d := c.image[p].desired
	return d == messages.DesiredActive || d == messages.DesiredPaused
}

// runUntil runs rounds until done returns true, periodically recovering failed partitions. It
// returns false if it runs out of rounds.
func (w *simulation) runUntil(done func() bool) bool {
	for i := range healRounds {
		if w.violation != "" {
			return true
		}
		if done() {
			return true
		}
		for _, c := range w.clusters {
			if i%refreshEach == refreshEach-1 {
				c.refresh("")
			}
			for p := range simPartitions {
				if i%recoverEach == recoverEach-1 {
					c.notifyLeaders(p, fsm.FaultCleared{})
					c.notifyLeaders(p, fsm.Recover{})
				}
			}
		}
		w.round(true)
	}
	return false
}

func (w *simulation) stopsDone() bool { return w.unsettled(true) == "" }

// unsettled describes the first partition or action that has not settled, or returns "".
func (w *simulation) unsettled(stopsOnly bool) string {
	for _, c := range w.clusters {
		for p := range simPartitions {
			if c.image[p].desired == messages.DesiredNone || stopsOnly && c.image[p].desired != messages.DesiredStopped {
				continue
			}
			if why := c.unsettled(p); why != "" {
				return fmt.Sprintf("%s %s: %s", c.name, topics[p], why)
			}
		}
	}
	if len(w.actions) > 0 {
		return "an action is still pending: " + w.actions[0].name
	}
	return ""
}

func (c *cluster) unsettled(p int) string {
	want := map[messages.Desired]messages.State{
		messages.DesiredActive: messages.StateMirroring, messages.DesiredPaused: messages.StatePaused, messages.DesiredStopped: messages.StateStopped,
	}[c.image[p].desired]
	pt, stored := c.nodes[c.image[p].leader].parts[p], c.stored(p)
	switch {
	case stored.State != want:
		return fmt.Sprintf("%s is stored, wanted %s", stored.State, want)
	case pt.core.State() != want || pt.core.View().Writing || pt.running != nil:
		return fmt.Sprintf("its leader is in %s, wanted %s", pt.core.State(), want)
	case want == messages.StateMirroring && pt.fetcher == nil:
		return "no fetcher is running"
	case want == messages.StateStopped && !c.nodes[c.image[p].leader].gates[p].open():
		return "clients may not write"
	case stored.TruncatedRecords != c.audits[p].removed:
		return fmt.Sprintf("%s: %d records counted, %d removed", invCounted, stored.TruncatedRecords, c.audits[p].removed)
	case c.audits[p].gaps > 0 && stored.GapTo == 0:
		return invGap
	case want == messages.StateMirroring:
		return c.differs(p)
	}
	return ""
}

// differs describes how a mirror differs from its source, or returns "".
func (c *cluster) differs(p int) string {
	rep, src := c.replicas[p], c.source.replicas[p]
	if rep.end() != src.end() {
		return fmt.Sprintf("the log ends at %d, the source's at %d", rep.end(), src.end())
	}
	for i := max(rep.start, src.start); i < rep.end(); i++ {
		if rep.at(i) != src.at(i) {
			return fmt.Sprintf("offset %d holds %v, on the source %v", i, rep.at(i), src.at(i))
		}
	}
	return ""
}
