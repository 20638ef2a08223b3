package sim

import (
	"fmt"
	"strings"

	"kagami/fsm"
	"kagami/messages"
)

// job carries out one action that the state machine requested (an fsm.Output). The result is
// delivered in a later simulation step, so a crash or cancellation can happen in between.
type job struct {
	out             fsm.Output
	name            string
	keep            bool // The job cannot be cancelled.
	cancelled       bool
	requested       bool  // The job has sent its request and awaits the result.
	minEpoch        int32 // The job waits for a leader epoch above this one.
	lastMirrorEpoch int32 // The last mirror epoch that the source returned.
}

func (n *node) enqueueJob(p int, o fsm.Output, keep bool) {
	n.parts[p].jobs = append(n.parts[p].jobs, &job{out: o, keep: keep, name: jobName(o) + ":" + topics[p]})
	n.startNextJob(p)
}

func (n *node) startNextJob(p int) {
	pt := n.parts[p]
	if pt.running != nil || len(pt.jobs) == 0 {
		return
	}
	pt.running = pt.jobs[0]
	pt.jobs = pt.jobs[1:]
	n.runLater(p, pt.running)
}

func (n *node) runLater(p int, j *job) {
	n.scheduleLocal(j.name, func(fault bool) { n.runJob(p, j, fault) })
}

func (n *node) runJob(p int, j *job, fault bool) {
	if j.cancelled {
		n.finishJob(p, nil)
		return
	}
	in, again := n.advanceJob(p, j, fault)
	switch {
	case again:
		n.runLater(p, j)
	case in == nil:
		n.finishJob(p, nil)
	default:
		term := n.parts[p].term
		n.scheduleLocal(j.name+":done", func(bool) {
			if n.parts[p].term != term {
				in = nil // Drop the job's result, because the leadership that started the job has ended.
			}
			n.finishJob(p, in)
		})
	}
}

func (n *node) finishJob(p int, in fsm.Input) {
	n.parts[p].running = nil
	if in != nil {
		n.stepPartition(p, in)
	}
	n.startNextJob(p)
}

// cancelJobs abandons all running and queued jobs that can be cancelled.
func (n *node) cancelJobs(p int) {
	pt := n.parts[p]
	if pt.running != nil && !pt.running.keep {
		pt.running.cancelled = true
	}
	var kept []*job
	for _, j := range pt.jobs {
		if j.keep {
			kept = append(kept, j)
		}
	}
	pt.jobs = kept
}

func jobName(o fsm.Output) string {
	switch o := o.(type) {
	case fsm.RunStep:
		return "stop-" + o.Step.String()
	case fsm.AwaitReplicas:
		return "await"
	case fsm.OpenPartition:
		return "open"
	case fsm.RaiseEpoch:
		return "raise"
	default:
		return strings.ToLower(strings.TrimPrefix(fmt.Sprintf("%T", o), "fsm."))
	}
}

func inputName(in fsm.Input) string {
	if _, ok := in.(fsm.LossObserved); ok {
		return "loss"
	}
	return strings.ToLower(strings.TrimPrefix(fmt.Sprintf("%T", in), "fsm."))
}

// advanceJob runs one part of a job. again is true if the job must run once more.
func (n *node) advanceJob(p int, j *job, fault bool) (in fsm.Input, again bool) {
	pt := n.parts[p]
	rep := n.c.replicas[p]
	switch o := j.out.(type) {
	case fsm.Unfetch:
		n.removeFetcher(p)
		return fsm.FetcherGone(o), false
	case fsm.OpenPartition:
		if fault || !n.holdsClaim(p) {
			return nil, pt.epoch >= 0
		}
		rep.setMode(messages.ModeWritable)
		if pt.opening == o.Work {
			pt.opening = opened
			n.admitWritesIfStopped(p)
		}
	case fsm.Align:
		return n.runAlign(p, j, o, fault)
	case fsm.AwaitReplicas:
		c := n.c.countTruncatedReplicas(p)
		if c.Done() {
			n.c.audits[p].converged = true
		} else {
			n.stepPartition(p, fsm.Converged{Work: o.Work, Convergence: c})
			return nil, true
		}
		return fsm.Converged{Work: o.Work, Convergence: c}, false
	case fsm.Fetch:
		return n.startFetcher(p, o, fault), false
	case fsm.RaiseEpoch:
		return n.runEpochBump(p, j, o, fault)
	case fsm.RunStep:
		return n.runStopStep(p, j, o, fault)
	}
	return nil, false
}

func jobFailure(work uint32, cause fsm.Cause, text string) (fsm.Input, bool) {
	return fsm.Failed{Work: work, Cause: cause, Text: text}, false
}

// runAlign carries out fsm.Align, the truncation that precedes mirroring, in two calls. The first
// call blocks appends and asks the source for the last mirror epoch, the last leader epoch that
// both logs share. The second call truncates the log to the end of that epoch.
func (n *node) runAlign(p int, j *job, o fsm.Align, fault bool) (fsm.Input, bool) {
	rep := n.c.replicas[p]
	src := n.c.source
	if !n.holdsClaim(p) {
		return jobFailure(o.Work, fsm.CauseInternal, "not leader")
	}
	if n.parts[p].fetcher != nil {
		n.c.w.fail(invTruncation, "%s %s: truncation started while a fetcher is running", n.name, topics[p])
	}
	if !j.requested {
		if rep.mode == messages.ModeSealed {
			// Sealing (closing the log to appends) must record the current log end, but setMode
			// does so only when the mode changes. The log is already sealed, so switch to another
			// mode first.
			rep.setMode(messages.ModeMirroring)
		}
		rep.setMode(messages.ModeSealed)
		if fault || n.c.link != linkUp || n.c.lookup == lookupFails {
			return jobFailure(o.Work, fsm.CauseConnection, "no response")
		}
		d := src.describeMirror(p)
		switch {
		case d.listed && !d.known:
			return jobFailure(o.Work, fsm.CauseConnection, "the source partition has no leader")
		case d.wouldLoop():
			return fsm.Failed{Work: o.Work, Hold: messages.HoldMirrorLoop, Text: "a loop"}, false
		}
		j.requested = true
		j.lastMirrorEpoch = d.lastMirrorEpoch
		if n.c.lookup == lookupEmpty {
			j.lastMirrorEpoch = messages.NoEpoch
		}
		return nil, true
	}
	offset := int64(0)
	if j.lastMirrorEpoch != messages.NoEpoch {
		_, offset, _ = rep.epochEnd(j.lastMirrorEpoch)
	}
	if theirs := src.replicas[p]; theirs.mode == messages.ModeMirroring && int(offset) < rep.end() {
		n.c.w.fail(invLoop, "%s %s: to %d, while %s is %s",
			n.name, topics[p], offset, src.name, src.storedState(p).State)
	}
	truncation := n.c.truncate(p, int(offset))
	return fsm.Truncated{Work: o.Work, Truncation: truncation}, false
}

// runEpochBump does the work of the EPOCH_FENCING state. It requests a local leader epoch above the
// source's, and asks to run again until the node leads in that epoch.
func (n *node) runEpochBump(p int, j *job, o fsm.RaiseEpoch, fault bool) (fsm.Input, bool) {
	pt := n.parts[p]
	if !j.requested {
		if fault || n.c.link != linkUp {
			return jobFailure(o.Work, fsm.CauseConnection, "no response")
		}
		sourceEpoch := n.c.source.image[p].epoch
		if o.BatchEpoch == messages.NoEpoch && sourceEpoch <= pt.epoch-fsm.BumpThreshold {
			return fsm.Raised{Work: o.Work, Epoch: pt.epoch, Min: pt.epoch - 1}, false
		}
		minEpoch, err := fsm.BumpTarget(max(sourceEpoch, o.BatchEpoch))
		if err != nil {
			return jobFailure(o.Work, fsm.CauseInternal, err.Error())
		}
		n.c.bumpLeaderEpoch(p, minEpoch)
		j.requested = true
		j.minEpoch = minEpoch
		return nil, true
	}
	switch {
	case fault:
		return jobFailure(o.Work, fsm.CauseInternal, "timed out")
	case pt.epoch <= j.minEpoch || !n.holdsClaim(p):
		return nil, true
	}
	return fsm.Raised{Work: o.Work, Epoch: pt.epoch, Min: j.minEpoch}, false
}

// runStopStep runs one step of a failover: remove the fetcher, bump the leader epoch, abort open
// transactions, or append MIRROR_PID_RESET. It returns true if it must be called again.
func (n *node) runStopStep(p int, j *job, o fsm.RunStep, fault bool) (fsm.Input, bool) {
	pt := n.parts[p]
	rep := n.c.replicas[p]
	if !n.holdsClaim(p) && !(o.Step == fsm.StepBump && j.requested) {
		return jobFailure(o.Work, fsm.CauseInternal, "not leader")
	}
	switch o.Step {
	case fsm.StepDetach:
		n.removeFetcher(p)
		seal := rep.setMode(messages.ModeSealed)
		if fault {
			return jobFailure(o.Work, fsm.CauseInternal, "injected")
		}
		return fsm.Sealed{Work: o.Work, LastEpoch: rep.epochBefore(seal), ResetEpoch: rep.resetEpoch(seal)}, false
	case fsm.StepBump:
		if !j.requested {
			j.requested = true
			j.minEpoch = max(o.Min, pt.epoch)
			n.c.bumpLeaderEpoch(p, o.Min)
			return nil, true
		}
		switch {
		case fault:
			return jobFailure(o.Work, fsm.CauseInternal, "injected")
		case pt.epoch <= j.minEpoch || !n.holdsClaim(p):
			return nil, true
		}
		return fsm.StepDone{Work: o.Work, Step: o.Step, Epoch: pt.epoch}, false
	case fsm.StepAbort:
		for _, txn := range rep.openTransactions() {
			rep.append(record{epoch: rep.claimed, kind: kindAbort, id: n.c.w.nextRecordID(), txn: txn})
			if fault {
				return jobFailure(o.Work, fsm.CauseInternal, "half of the markers")
			}
		}
	case fsm.StepReset:
		if fault && len(rep.log)%2 == 0 {
			return jobFailure(o.Work, fsm.CauseInternal, "injected") // Fail before the append.
		}
		if rep.hasProducerState(p) {
			n.c.appendPIDReset(p, record{epoch: rep.claimed, kind: kindReset, id: n.c.w.nextRecordID()})
		}
		if fault {
			return jobFailure(o.Work, fsm.CauseInternal, "no acknowledgement")
		}
	}
	return fsm.StepDone{Work: o.Work, Step: o.Step}, false
}
