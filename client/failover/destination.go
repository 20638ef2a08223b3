package failover

import (
	"cmp"
	"context"
	"slices"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/internal/escape"
)

// thisCluster stands for the Kagami cluster where other clusters have their bootstrap servers.
const thisCluster = "kagami"

// destination returns the cluster that the options name, or "" if they leave that to the mirror.
func (o Options) destination() string {
	if o.ToKagami {
		return thisCluster
	}
	return o.To
}

// route sorts the selected topics by what a move does with them. Each list is in order.
type route struct {
	moves   []string // they move, or an earlier command has begun the same move
	arrived []string // they are writable at the destination, so a stop could only move them away
	stay    []string // they are stopped, and cannot move to the destination
	refused []string // they are mirrored, but their standby is another cluster
}

// planRoute returns the route to the cluster to, which may be empty. If takes is set, the move may take topics from
// any target. The switchover of a return needs no route.
func planRoute(m client.MirrorStatus, to string, takes bool) (r route) {
	allows := func(cluster string) bool { return to == "" || takes || client.ShareAddress(to, cluster) }
	for _, t := range m.Topics {
		p := positionOf(m, t)
		writer := addressOf(m, p.State.Writes())
		goal := addressOf(m, cycle.Destination(p, cycle.Stop))
		if p.HasReturned() && m.Return != nil { // the guest may use another listener of the source
			writer = m.Return.Address
			goal = m.Return.Address
		}
		list := &r.stay
		switch {
		case p.IsReturning():
			if p.State.Writes() == cycle.Kagami && allows(thisCluster) {
				list = &r.arrived
			}
		case (p.HasReturned() || p.State.Writes() == cycle.Source) && client.ShareAddress(to, writer):
			list = &r.arrived
		case allows(goal), m.Situation.Name == protection.StatusUnknown,
			t.State == "" && !p.IsFollowing(): // it may have gone anywhere
			list = &r.moves
		case p.IsFollowing():
			list = &r.refused
		case p.State.Writes() == cycle.Source && allows(standbyOf(m)):
			list = &r.moves // the move explains why it is not writable here
		}
		*list = append(*list, t.Name)
	}
	return r
}

func positionOf(m client.MirrorStatus, t client.TopicStatus) cycle.Position {
	facts := m.Cycle[t.Name].Facts | cycle.HasTarget.If(m.Target.Fed())
	return cycle.Position{State: t.State, Facts: facts}.Confirm(t.Status == protection.FailedOver)
}

// addressOf returns the bootstrap servers of the cluster that has a role in m, or "" if m does not name it.
func addressOf(m client.MirrorStatus, role cycle.Cluster) string {
	switch {
	case role == cycle.Source:
		return m.Source
	case role == cycle.Kagami:
		return thisCluster
	case role == cycle.Target && m.Target != nil:
		return m.Target.Address
	}
	return ""
}

// standbyOf returns the cluster to which a stop moves the topics of m.
func standbyOf(m client.MirrorStatus) string {
	if m.Target.Fed() {
		return m.Target.Address
	}
	return thisCluster
}

// checkDestination limits the operation to the topics that it moves, and returns their status. If there are none, it
// sets op.unchanged or fails with [ErrWrongDestination]. See planRoute for takes.
func (op *operation) checkDestination(takes bool) (client.MirrorStatus, error) {
	m := op.selected
	to := op.destination()
	if len(m.Topics) == 0 { // the patterns match only topics of a return that belong to no mirror
		if op.reclaims() && len(op.createdAndReturned()) > 0 {
			return m, nil
		}
		return m, newError(ErrNoTopics, nil, "mirror %s copies none of the selected topics, so nothing was changed; "+
			"for the next step, run: kagami status", m.Name)
	}
	r := planRoute(m, to, takes)
	stranded := except(r.stay, m.Uncounted())
	switch {
	case len(r.refused) > 0:
		return m, newError(ErrWrongDestination, r.refused,
			"nothing was changed, because the standby of these topics is %s, and not %s; correct --to:%s",
			escape.OneLine(standbyOf(m)), to, bulletList(r.refused))
	case len(r.moves) > 0:
		if rest := slices.Concat(r.arrived, stranded); len(rest) > 0 {
			op.logf("Note: %s.", protection.Finding{Topics: rest, Text: "stopped earlier, and left alone"})
		}
		return op.selectTopics(m, slices.Concat(r.arrived, r.stay)), nil
	case len(r.arrived) > 0 && len(stranded) == 0 && op.At == nil:
		op.unchanged = &Report{Mirror: m.Name, Topics: []TopicReport{}, Unchanged: r.arrived, Target: op.To}
		return m, nil
	}
	if len(r.stay) == 0 {
		r.stay = r.arrived
	}
	// The status has the next step itself, with the operator's connection.
	return m, newError(ErrWrongDestination, r.stay, "nothing was changed, because this command cannot move these "+
		"topics there at present:%s\n%s\nFor the next step, run: kagami status",
		bulletList(r.stay), escape.OneLine(m.Situation.Sentence))
}

// findLateRepetition returns the result of a failover whose topics are all returning from an earlier one, and
// writable on one running cluster. Otherwise it returns nil, also if the options name another cluster: a success would
// tell a script to start the applications there.
func (op *operation) findLateRepetition() *Report {
	if op.At != nil || op.AcceptDataLoss {
		return nil
	}
	m := op.selected
	report := &Report{Mirror: m.Name, Topics: []TopicReport{}}
	writer := op.destination()
	for _, t := range m.Topics {
		p := positionOf(m, t)
		if p.Has(cycle.Retired) && t.Status == protection.FailedOver {
			continue
		}
		address := addressOf(m, p.State.Writes())
		writer = cmp.Or(writer, address)
		isLost := p.State.Writes() == cycle.Source && p.Has(cycle.SourceDown)
		mayBeWritable := !isLost && !p.Has(cycle.Aborting)
		if !p.IsOnWayBack() || !mayBeWritable || !client.ShareAddress(writer, address) {
			return nil
		}
		report.Unchanged = append(report.Unchanged, t.Name)
	}
	if len(report.Unchanged) == 0 {
		return nil
	}
	if writer != thisCluster {
		report.Target = writer
	}
	return report
}

// awaitCoordinator replaces op.selected if it lacks the report of the mirror's coordinator, which names the targets.
// It reports whether that has responded before ctx has ended.
func (op *operation) awaitCoordinator(ctx context.Context) bool {
	for op.selected.Situation.Name == protection.StatusUnknown {
		op.Progress(Event{Blocked, "Waiting: the mirror's coordinator does not respond", -1})
		if op.clock.Sleep(ctx, pollInterval) != nil {
			return false
		}
		m, err := readMirror(ctx, op.dst, op.Mirror, op.patterns)
		if err == nil && len(m.Topics) >= len(op.selected.Topics) {
			op.selected = m
		}
	}
	return true
}
