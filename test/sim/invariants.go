package sim

import (
	"fmt"

	"kagami/fsm"
	"kagami/fsm/mirrorstate"
	"kagami/messages"
)

// The invariants. A violation is reported with the text given here.
const (
	invTable           = "stored transitions are in the table, and their leader epochs never decrease"
	invRecord          = "every record of __mirror_state can be applied"
	invReplay          = "a coordinator's state equals a replay of its log"
	invRising          = "batch epochs never decrease within a log"
	invLeaderEpoch     = "no batch epoch exceeds the local leader epoch"
	invGate            = "only a STOPPED mirror partition accepts client writes"
	invAcked           = "only a counted truncation, retention or an unclean election removes an acknowledged record"
	invOnce            = "a record is stored only once"
	invAppend          = "no fetched batch is appended in STOPPED, PAUSED or LOG_TRUNCATION"
	invMatching        = "a mirror's log equals the source's below the fetch offset"
	invTruncation      = "only the leader of an active mirror partition truncates its log"
	invView            = "a leader's state equals the stored state unless a write is in flight"
	invRetry           = "a failed partition waits for its timer, unless the failure is permanent or held"
	invLoop            = "a log is never truncated to match a cluster that is mirroring it"
	invCounted         = "the truncation count equals the number of records removed"
	invGap             = "every gap is recorded"
	invConverge        = "MIRRORING begins when the replicas have converged"
	invLastMirrorEpoch = "the last mirror epoch matches the log, is written once per stop, and is removed only by " +
		"the next stop"
	invStopped = "a STOPPED log is sealed, has no open transaction or producer state, " +
		"and continues in a higher epoch"
	invReset    = "a stop writes MIRROR_PID_RESET once"
	invLost     = "a partition without a stored state skips the stop sequence only if its log is empty"
	invNoSource = "a stop finishes without the source"
	invHeal     = "after faults end, partitions reach their desired state and mirrors equal their source"
)

// audit is the history of one partition that the invariant checks need.
type audit struct {
	// stopping is true from the start of a failover until it completes, including while a failed
	// attempt awaits its retry.
	stopping    bool
	stopEpoch   int32
	epochWrites int // How often a last mirror epoch was stored during the current stop.
	resets      int // The number of MIRROR_PID_RESET batches appended during the current stop.
	converged   bool
	removed     int64 // The total number of records that mirroring has truncated.
	gaps        int
	disturbed   bool // The leader crashed or changed during this stop.
}

func newAudit() audit { return audit{stopEpoch: messages.NoEpoch} }

// fail records the first broken invariant.
func (s *simulation) fail(invariant, format string, args ...any) {
	if s.violation == "" {
		s.violation = invariant + ": " + fmt.Sprintf(format, args...)
	}
}

// checkInvariants verifies the invariants that must hold after every command.
func (s *simulation) checkInvariants() {
	for _, c := range s.clusters {
		for p, r := range c.replicas {
			if r.dirty {
				r.dirty = false
				s.checkLog(c, p, r)
			}
			for _, n := range c.nodes {
				s.checkNode(n, p, c.storedState(p).State)
			}
		}
	}
}

func (s *simulation) checkNode(n *node, p int, stored messages.State) {
	if n.gates[p].isOpen() && n.logAcceptsWrites(p) && !n.mayWrite(p, stored) {
		s.fail(invGate, "%s %s: the gate is open in %s", n.name, topics[p], stored)
	}
	if !n.holdsClaim(p) {
		return
	}
	v := n.parts[p].core.View()
	switch {
	case !v.Loaded || v.Writing:
	case v.State != stored:
		s.fail(invView, "%s %s: %s, stored is %s", n.name, topics[p], v.State, stored)
	case stored == messages.StateFailed && !v.Permanent && !n.parts[p].timerSet:
		s.fail(invRetry, "%s %s: attempt %d", n.name, topics[p], v.RetryAttempt)
	}
}

func (s *simulation) checkLog(c *cluster, p int, r *replica) {
	top := int32(-1)
	seen := map[uint32]bool{}
	for i, b := range r.log {
		switch {
		case b.epoch < top:
			s.fail(invRising, "%s %s: epoch %d at %d after %d", c.name, topics[p], b.epoch, r.start+i, top)
		case seen[b.id]:
			s.fail(invOnce, "%s %s: record %d is stored again at %d", c.name, topics[p], b.id, r.start+i)
		}
		top = b.epoch
		seen[b.id] = true
	}
	if top > r.claimed {
		s.fail(invLeaderEpoch, "%s %s: batch epoch %d above leader epoch %d", c.name, topics[p], top, r.claimed)
	}
	for id, offset := range r.acked {
		if offset < r.start || offset >= r.end() || r.at(offset).id != id {
			s.fail(invAcked, "%s %s: record %d was acknowledged at %d", c.name, topics[p], id, offset)
		}
	}
}

// logAcceptsWrites reports whether the journal would accept a client batch from this node.
func (n *node) logAcceptsWrites(p int) bool {
	rep := n.c.replicas[p]
	return rep.mode == messages.ModeWritable && rep.node == n.id && n.image != nil && n.image[p].epoch == rep.claimed
}

// mayWrite reports whether the node may accept client writes without violating an invariant. That
// is the case if the partition is STOPPED, or if the node does not know yet that the topic is
// mirrored.
func (n *node) mayWrite(p int, stored messages.State) bool {
	return stored == messages.StateStopped ||
		(stored == messages.StateUnknown && n.image[p].desired == messages.DesiredNone)
}

// truncate removes the records from offset on. It reports a violation if the log is writable or the
// partition is STOPPED, PAUSED or UNKNOWN.
func (c *cluster) truncate(p, offset int) fsm.Truncation {
	rep := c.replicas[p]
	a := &c.audits[p]
	if offset >= rep.end() {
		return fsm.Truncation{}
	}
	s := c.storedState(p).State
	if rep.mode == messages.ModeWritable || s == messages.StateStopped || s == messages.StatePaused ||
		s == messages.StateUnknown {
		c.w.fail(invTruncation, "%s %s: truncated to %d in %s, %s", c.name, topics[p], offset, s, rep.mode)
	}
	before := len(rep.log)
	truncation := rep.truncate(offset)
	c.w.recordEvent("%s %s: truncated to %d, %d records removed", c.name, topics[p], offset, truncation.Records)
	a.removed += int64(before - len(rep.log))
	a.converged = false
	c.truncateFollower(p)
	return truncation
}

// checkAppend is called before n appends a fetched batch. It reports a violation if n is not the
// leader or the partition's stored state forbids such appends.
func (c *cluster) checkAppend(n *node, p int) {
	s := c.storedState(p).State
	switch s {
	case messages.StateStopped, messages.StatePaused, messages.StateLogTruncation, messages.StateUnknown:
		c.w.fail(invAppend, "%s %s: a fetched batch is appended in %s", n.name, topics[p], s)
	case messages.StateMirroring, messages.StateEpochFencing, messages.StatePausing, messages.StateStopping,
		messages.StateFailed:
	}
	if !n.holdsClaim(p) {
		c.w.fail(invAppend, "%s %s: a fetched batch is appended by a non-leader", n.name, topics[p])
	}
}

// checkLogsMatch verifies that the mirror and its source have the same records below the fetch
// offset. It checks only fetch responses that report neither an error nor a diverging epoch.
func (c *cluster) checkLogsMatch(n *node, p int, got fetchResponse) {
	rep := c.replicas[p]
	src := c.source.replicas[p]
	if got.reply.Code != 0 || got.reply.DivergingEpoch >= 0 || !n.holdsClaim(p) || rep.mode != messages.ModeMirroring {
		return
	}
	for i := max(rep.start, src.start); i < min(got.offset, src.end()); i++ {
		if rep.at(i).id != src.at(i).id {
			c.w.fail(invMatching, "%s %s: offset %d is record %d@%d, on the source %d@%d", n.name, topics[p], i,
				rep.at(i).id, rep.at(i).epoch, src.at(i).id, src.at(i).epoch)
			return
		}
	}
}

// appendPIDReset appends a MIRROR_PID_RESET batch and checks that it is the only one of the
// current stop.
func (c *cluster) appendPIDReset(p int, b record) {
	a := &c.audits[p]
	a.resets++
	c.w.recordEvent("%s %s: MIRROR_PID_RESET at %d, epoch %d", c.name, topics[p], c.replicas[p].end(), b.epoch)
	if a.resets > 1 {
		c.w.fail(invReset, "%s %s: %d of them (leader disturbed: %v)", c.name, topics[p], a.resets, a.disturbed)
	}
	c.replicas[p].append(b)
}

// checkRecord verifies that the __mirror_state record r makes a legal change to partition p. before
// and after are the partition's stored state without and with the record.
func (c *cluster) checkRecord(p int, r mirrorstate.Record, before, after messages.PartitionState) {
	isStateRecord := r.Kind == mirrorstate.RecordState && r.Partition == topicOf(p)
	if before.LastMirrorEpoch != after.LastMirrorEpoch {
		c.checkLastMirrorEpochChange(p, r, isStateRecord, before, after)
	}
	if !isStateRecord {
		return
	}
	to := r.State.State
	if before.State != to {
		c.w.recordEvent("%s %s: %s -> %s", c.name, topics[p], before.State, to)
	}
	if before.State != to && !fsm.CanTransition(before.State, to) {
		c.w.fail(invTable, "%s %s: %s follows %s", c.name, topics[p], to, before.State)
	}
	if r.State.LeaderEpoch < before.LeaderEpoch {
		c.w.fail(invTable, "%s %s: a record of epoch %d after one of %d",
			c.name, topics[p], r.State.LeaderEpoch, before.LeaderEpoch)
	}
	if before.State != to {
		c.checkTransition(p, before, to)
	}
}

func (c *cluster) checkTransition(p int, before messages.PartitionState, to messages.State) {
	a := &c.audits[p]
	rep := c.replicas[p]
	switch to {
	case messages.StateStopping:
		if !a.stopping {
			*a = audit{stopping: true, stopEpoch: rep.claimed, removed: a.removed, gaps: a.gaps}
		}
	case messages.StateStopped:
		if before.State == messages.StateUnknown {
			if rep.end() > 0 {
				c.w.fail(invLost, "%s %s: %d records", c.name, topics[p], len(rep.log))
			}
			return
		}
		c.checkStopped(p, before)
		a.stopping = false
	case messages.StateLogTruncation:
		a.converged = false
		a.stopping = false
	case messages.StateMirroring:
		if before.State == messages.StateLogTruncation && !a.converged {
			c.w.fail(invConverge, "%s %s", c.name, topics[p])
		}
		a.stopping = false
	case messages.StateFailed, messages.StateEpochFencing, messages.StatePausing, messages.StatePaused,
		messages.StateUnknown:
	}
}

// checkStopped runs when STOPPED is stored. It verifies that the log accepts no more mirrored
// batches, has neither open transactions nor producer state, and continues in a newer leader epoch. A
// MIRROR_PID_RESET may be from the previous stop, if mirroring was restarted but changed nothing.
func (c *cluster) checkStopped(p int, before messages.PartitionState) {
	a := &c.audits[p]
	rep := c.replicas[p]
	reset := rep.resetEpoch(rep.modeOffset)
	switch {
	case rep.mode != messages.ModeSealed:
		c.w.fail(invStopped, "%s %s: the journal is %s", c.name, topics[p], rep.mode)
	case len(rep.openTransactions()) > 0:
		c.w.fail(invStopped, "%s %s: transactions %v are open", c.name, topics[p], rep.openTransactions())
	case rep.hasProducerState(p):
		c.w.fail(invStopped, "%s %s: the source's producer state remains", c.name, topics[p])
	case reset == messages.NoEpoch && rep.claimed <= max(before.LastMirrorEpoch, a.stopEpoch):
		c.w.fail(invStopped, "%s %s: leader epoch %d, LME %d, epoch at the stop %d",
			c.name, topics[p], rep.claimed, before.LastMirrorEpoch, a.stopEpoch)
	case reset != messages.NoEpoch && (reset <= before.LastMirrorEpoch || (a.resets > 0 && reset <= a.stopEpoch)):
		c.w.fail(invStopped, "%s %s: reset epoch %d, LME %d, epoch at the stop %d",
			c.name, topics[p], reset, before.LastMirrorEpoch, a.stopEpoch)
	case before.Previous != messages.StateLogTruncation && before.LastMirrorEpoch != rep.epochBefore(rep.modeOffset):
		c.w.fail(invLastMirrorEpoch, "%s %s: LME %d is stored, the log says %d",
			c.name, topics[p], before.LastMirrorEpoch, rep.epochBefore(rep.modeOffset))
	}
	resets := 0
	for i := max(rep.modeOffset, rep.start); i < rep.end(); i++ {
		b := rep.at(i)
		if b.kind == kindData || b.kind == kindTxn || b.epoch <= rep.modeEpoch {
			c.w.fail(invStopped, "%s %s: %s of epoch %d at %d, above the seal", c.name, topics[p], b.kind, b.epoch, i)
		}
		if b.kind == kindReset {
			resets++
		}
	}
	if resets > 1 {
		c.w.fail(invReset, "%s %s: %d of them above the seal", c.name, topics[p], resets)
	}
}

func (c *cluster) checkLastMirrorEpochChange(
	p int, r mirrorstate.Record, isStateRecord bool, before, after messages.PartitionState,
) {
	a := &c.audits[p]
	rep := c.replicas[p]
	c.w.recordEvent("%s %s: LME %d -> %d", c.name, topics[p], before.LastMirrorEpoch, after.LastMirrorEpoch)
	if after.LastMirrorEpoch == messages.NoEpoch {
		keeps := r.State.Previous == messages.StateLogTruncation || r.State.Previous == messages.StateStopping
		if !isStateRecord || r.State.State != messages.StateStopping || keeps {
			c.w.fail(invLastMirrorEpoch, "%s %s: LME %d is dropped by a record of kind %s",
				c.name, topics[p], before.LastMirrorEpoch, r.Kind)
		}
		return
	}
	a.epochWrites++
	switch {
	case before.State != messages.StateStopping || before.Previous == messages.StateLogTruncation:
		c.w.fail(invLastMirrorEpoch, "%s %s: LME %d is written in %s, previous %s",
			c.name, topics[p], after.LastMirrorEpoch, before.State, before.Previous)
	case a.epochWrites > 1:
		c.w.fail(invLastMirrorEpoch, "%s %s: LME %d becomes %d in one stop",
			c.name, topics[p], before.LastMirrorEpoch, after.LastMirrorEpoch)
	case rep.mode != messages.ModeSealed || after.LastMirrorEpoch != rep.epochBefore(rep.modeOffset):
		c.w.fail(invLastMirrorEpoch, "%s %s: LME %d is written, the log says %d, journal %s",
			c.name, topics[p], after.LastMirrorEpoch, rep.epochBefore(rep.modeOffset), rep.mode)
	}
}
