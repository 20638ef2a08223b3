package sim

import (
	"fmt"

	"kagami/fsm"
	"kagami/messages"
)

// runPendingActions runs up to limit pending actions, oldest first.
func (s *simulation) runPendingActions(limit int) {
	for range limit {
		if len(s.actions) == 0 || s.violation != "" {
			return
		}
		s.exec("run " + s.actions[0].name)
	}
}

// runPass makes every node retry its coordinator requests, send its fetches and, if timers is
// set, fire its retry timers. It then runs the resulting actions without faults.
func (s *simulation) runPass(timers bool) {
	for _, c := range s.clusters {
		if c.coord.shard == nil {
			c.coord.load(c)
		}
		for _, n := range c.nodes {
			n.resend()
			for p := range simPartitions {
				n.sendFetch(p)
				if timers {
					n.fireRetryTimer(p)
				}
			}
		}
	}
	s.runPendingActions(400)
}

const (
	healPasses  = 150
	refreshEach = 4
	recoverEach = 12
)

// heal ends all faults and checks liveness. First, with the sources unreachable, every partition
// that was told to stop must reach STOPPED. Then, with the sources reachable, every partition must
// reach its desired state, and every active mirror must have the same records as its source.
func (s *simulation) heal() {
	for _, c := range s.clusters {
		if c.link == linkUp {
			c.link = linkDown
		}
		c.follower = followerUp
		c.lookup = lookupOK
		clear(c.behind)
	}
	if !s.runUntil(s.stopsDone) {
		s.fail(invNoSource, "%s", s.describeUnsettled(true))
		return
	}
	for p := range simPartitions {
		a := s.clusters[0]
		b := s.clusters[1]
		// If the clusters mirror each other, break the loop as an operator would.
		if a.isMirroring(p) && b.isMirroring(p) {
			a.setDesired(p, "stopped")
		}
	}
	for _, c := range s.clusters {
		c.link = linkUp
	}
	if !s.runUntil(func() bool { return s.describeUnsettled(false) == "" }) {
		s.fail(invHeal, "%s", s.describeUnsettled(false))
	}
}

func (c *cluster) isMirroring(p int) bool {
	d := c.image[p].desired
	return d == messages.DesiredActive || d == messages.DesiredPaused
}

// runUntil runs passes until done returns true, periodically recovering failed partitions. It
// returns false if it runs out of passes.
func (s *simulation) runUntil(done func() bool) bool {
	for i := range healPasses {
		if s.violation != "" {
			return true
		}
		if done() {
			return true
		}
		for _, c := range s.clusters {
			if i%refreshEach == refreshEach-1 {
				c.refreshSourceMetadata("")
			}
			for p := range simPartitions {
				if i%recoverEach == recoverEach-1 {
					c.notifyLeaders(p, fsm.FaultCleared{})
					c.notifyLeaders(p, fsm.Recover{})
				}
			}
		}
		s.runPass(true)
	}
	return false
}

func (s *simulation) stopsDone() bool { return s.describeUnsettled(true) == "" }

// describeUnsettled describes the first mirror partition that has not fully reached its desired
// state, or else the first pending action. It returns "" if there is neither. With stopsOnly, it
// considers only partitions that were told to stop.
func (s *simulation) describeUnsettled(stopsOnly bool) string {
	for _, c := range s.clusters {
		for p := range simPartitions {
			if c.image[p].desired == messages.DesiredNone ||
				(stopsOnly && c.image[p].desired != messages.DesiredStopped) {
				continue
			}
			if why := c.describeUnsettled(p); why != "" {
				return fmt.Sprintf("%s %s: %s", c.name, topics[p], why)
			}
		}
	}
	if len(s.actions) > 0 {
		return "an action is still pending: " + s.actions[0].name
	}
	return ""
}

func (c *cluster) describeUnsettled(p int) string {
	want := map[messages.Desired]messages.State{
		messages.DesiredActive: messages.StateMirroring, messages.DesiredPaused: messages.StatePaused,
		messages.DesiredStopped: messages.StateStopped,
	}[c.image[p].desired]
	pt := c.nodes[c.image[p].leader].parts[p]
	stored := c.storedState(p)
	switch {
	case stored.State != want:
		return fmt.Sprintf("%s is stored, wanted %s", stored.State, want)
	case pt.core.State() != want || pt.core.View().Writing || pt.running != nil:
		return fmt.Sprintf("its leader is in %s, wanted %s", pt.core.State(), want)
	case want == messages.StateMirroring && pt.fetcher == nil:
		return "no fetcher is running"
	case want == messages.StateStopped && !c.nodes[c.image[p].leader].gates[p].isOpen():
		return "clients may not write"
	case stored.TruncatedRecords != c.audits[p].removed:
		return fmt.Sprintf("%s: %d records counted, %d removed",
			invCounted, stored.TruncatedRecords, c.audits[p].removed)
	case c.audits[p].gaps > 0 && stored.GapTo == 0:
		return invGap
	case want == messages.StateMirroring:
		return c.diffAgainstSource(p)
	}
	return ""
}

// diffAgainstSource describes how a mirror differs from its source, or returns "".
func (c *cluster) diffAgainstSource(p int) string {
	rep := c.replicas[p]
	src := c.source.replicas[p]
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
