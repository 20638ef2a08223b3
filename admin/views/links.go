package views

import (
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// linkTally rates the two links of a mirror separately, whereas its status rates the whole way from the source to the
// standby.
type linkTally struct {
	// Reported counts the mirrored partitions whose leaders have responded. The next three count those whose copy on
	// this cluster is not protected.
	Reported, Paused, AtRisk, CatchingUp int
	// Trailing counts those that the target is slow to get.
	Trailing int
	// Lag is the number of records by which this cluster trails the source, and TargetLag that by which the target
	// trails this cluster. Each is -1 if unknown.
	Lag, TargetLag int64
	// Stopping counts the partitions that are about to accept writes on this cluster.
	Stopping int
}

func (l *linkTally) add(t *metadata.Topic, p *Partition) {
	if p.State == "" {
		return
	}
	if !t.IsMirrored() {
		if !t.IsWriteFenced() && p.State != messages.StateStopped.String() {
			l.Stopping++
		}
		return
	}
	one := linkTally{Reported: 1, Lag: p.Here.Lag, TargetLag: p.Protection.TargetLag}
	if p.Protection.IsDeleted() {
		one.Lag = 0
	}
	switch {
	case t.Desired == messages.DesiredPaused:
		one.Paused = 1
	case p.Here.Level == protection.CatchingUp:
		one.CatchingUp = 1
	case p.Here.Level != protection.Protected:
		one.AtRisk = 1
	}
	// If the first link has already lowered the level, only the lag shows whether the second one is behind too.
	masked := p.Here.Level != protection.Protected
	if p.Protection.Level != p.Here.Level || (masked && one.TargetLag != 0) {
		one.Trailing = 1
	}
	l.merge(one)
}

func (l *linkTally) merge(other linkTally) {
	l.Reported += other.Reported
	l.Paused += other.Paused
	l.AtRisk += other.AtRisk
	l.CatchingUp += other.CatchingUp
	l.Trailing += other.Trailing
	l.Stopping += other.Stopping
	l.Lag = protection.AddLags(l.Lag, other.Lag)
	l.TargetLag = protection.AddLags(l.TargetLag, other.TargetLag)
}

// isComplete reports whether the coordinator and the leaders of all mirrored partitions have responded.
func (f *facts) isComplete() bool {
	partitions := 0
	for _, t := range f.topics {
		if t.IsMirrored() {
			partitions += len(t.Partitions)
		}
	}
	return f.report != nil && f.links.Reported >= partitions
}

func flowing(label string, t tone, detail string) arrow {
	return arrow{State: caption{label, t}, Detail: detail, Flowing: true}
}

func halted(label string, t tone, detail string) arrow {
	return arrow{State: caption{label, t}, Detail: detail}
}

func behind(lag int64) string {
	if lag < 0 {
		return "lag unknown"
	}
	return count(lag, "record") + " behind"
}

// inbound returns the arrows between the source and this cluster.
func (f *facts) inbound(w writers) []arrow {
	var back arrow
	switch _, lost := protection.FindOutage(f.findings()); {
	case f.back.Runs() && f.returnsToSource():
		back = f.returnArrow()
	case w.reversed > 0 && !lost:
		back = flowing("Failing back", info, "")
	default:
		return []arrow{f.mirroringArrow(w)}
	}
	back.Back = true
	if w.mirrored == 0 {
		return []arrow{back}
	}
	return []arrow{f.mirroringArrow(w), back}
}

func (f *facts) mirroringArrow(w writers) arrow {
	l := f.links
	_, lost := protection.FindOutage(f.findings())
	leavesOut := func(k protection.Kind) bool { return k.NotCopied() && k != protection.KindStopped }
	switch {
	case len(f.topics) == 0:
		return halted("No topics", neutral, "")
	case w.mirrored == 0:
		return halted("Stopped", neutral, "")
	case lost:
		return halted("Interrupted", bad, "")
	case !f.isComplete():
		return arrow{State: unknown}
	case l.Paused == l.Reported:
		return halted("Paused", warn, "")
	case l.AtRisk > 0:
		return arrow{
			State: caption{"At risk", bad}, Detail: fraction(l.AtRisk, l.Reported, "partition"),
			Flowing: l.AtRisk+l.Paused < l.Reported,
		}
	case f.hasRisk(leavesOut):
		return flowing("Incomplete", bad, "not everything is copied")
	case l.Paused > 0:
		return flowing("Partly paused", warn, fraction(l.Paused, l.Reported, "partition"))
	case l.CatchingUp > 0:
		return flowing("Catching up", warn, behind(l.Lag))
	}
	return flowing("Mirroring", good, behind(l.Lag))
}

// outbound returns the arrow from this cluster to the target.
func (f *facts) outbound(w writers) arrow {
	fed := w.mirrored - w.promoted + w.moving
	switch {
	case len(f.topics) == 0:
		return halted("No topics", neutral, "")
	case fed == 0 || !f.target.Feeds():
		return halted("Stopped", neutral, "")
	case !f.isComplete() || f.report.Target == nil:
		return arrow{State: unknown}
	}
	lag := behind(f.links.TargetLag)
	if w.moving > 0 { // a stopped partition reports no lag
		lag = ""
	}
	_, stalled := f.find(protection.KindTargetStalled)
	switch t := f.report.Target; {
	case t.Problem != "" && len(t.Stuck) > 0 && len(t.Stuck) < fed:
		return flowing("Partly interrupted", bad, fraction(len(t.Stuck), fed, "topic"))
	case t.Problem != "":
		return halted("Interrupted", bad, lag)
	case stalled:
		return flowing("Too far behind", bad, lag)
	case w.moving > 0:
		return flowing("Handing over", warn, "")
	case len(t.Adopting) > 0:
		return halted("Waiting for Kagami", warn, count(len(t.Adopting), "topic"))
	case f.links.Trailing > 0:
		return flowing("Behind", warn, lag)
	}
	return flowing("Feeding", good, lag)
}

// returnArrow returns the arrow from this cluster to the target of its return.
func (f *facts) returnArrow() arrow {
	switch {
	case !f.back.Runs():
		return halted("Stopped", neutral, "")
	case !f.back.Feeds():
		return halted("Being removed", warn, "")
	case f.report == nil || f.report.Return == nil:
		return arrow{State: unknown}
	case f.report.Return.Problem != "" || f.report.Return.Failed:
		return halted("Interrupted", bad, "")
	case f.back.Step() != messages.ReturnCopying:
		return flowing("Handing over", warn, "")
	case f.report.Return.Ready:
		return flowing("Returning", info, "caught up")
	}
	return flowing("Returning", info, "catching up")
}
