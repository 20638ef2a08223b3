package sim

import (
	"errors"
	"strconv"
	"strings"

	"kagami/fsm"
	"kagami/fsm/mirrorstate"
	"kagami/messages"
)

// gate decides whether a node accepts client writes for a partition.
type gate struct{ admit, forcedClosed bool }

func (g gate) isOpen() bool { return g.admit && !g.forcedClosed }

// node runs a real fsm.Partition for each partition. A crash loses all its state.
type node struct {
	c           *cluster
	id          int
	name        string // The cluster name followed by the node ID, such as "b0".
	incarnation int
	version     int
	image       []topicImage
	parts       []*partitionActor
	gates       []gate
}

// partitionActor stands in for the actor that owns an fsm.Partition.
type partitionActor struct {
	core             *fsm.Partition
	epoch            int32 // The leader epoch in which this node leads the mirror partition, or -1 if it does not.
	write            *fsm.Write
	reading          *fsm.ReadState
	timer            uint32
	timerSet         bool
	jobs             []*job // The jobs that wait for the running job to finish.
	running          *job
	fetcher          *fetcher
	opening          uint32
	priorTruncations fsm.Truncation // The log's cumulative truncation counts when this node became leader.
	term             int            // Changes when leadership starts or ends, so that stale job results can be dropped.
}

func newNode(c *cluster, id int) *node {
	n := &node{c: c, id: id, name: c.name + strconv.Itoa(id)}
	n.reset()
	return n
}

func (n *node) reset() {
	n.parts = nil
	n.image = nil
	n.version = 0
	n.gates = make([]gate, simPartitions)
	for p := range simPartitions {
		n.parts = append(n.parts, &partitionActor{
			core:  fsm.NewPartition(simMirror, topicOf(p), messages.NoOffset),
			epoch: -1,
		})
		n.gates[p].forcedClosed = true
	}
}

func (n *node) restart() {
	n.incarnation++
	n.c.w.dropActionsOf(n)
	for p, pt := range n.parts {
		if pt.epoch >= 0 {
			n.c.audits[p].disturbed = true
		}
	}
	n.reset()
	version := n.c.version
	image := append([]topicImage(nil), n.c.image...)
	n.scheduleLocal("image", func(bool) { n.applyImage(version, image) })
}

// scheduleLocal schedules an action that is lost if the node crashes first.
func (n *node) scheduleLocal(name string, run func(fault bool)) {
	n.c.w.schedule(&action{name: n.name + ":" + name, node: n, run: run})
}

// applyImage applies a metadata image unless the node already has a newer one.
func (n *node) applyImage(version int, image []topicImage) {
	if version <= n.version {
		return
	}
	n.version = version
	n.image = image
	for p, t := range image {
		n.updateLeadership(p, t)
	}
}

func (n *node) updateLeadership(p int, t topicImage) {
	pt := n.parts[p]
	rep := n.c.replicas[p]
	g := &n.gates[p]
	g.forcedClosed = t.desired != messages.DesiredStopped && t.desired != messages.DesiredNone
	if g.forcedClosed {
		g.admit = false
	}
	other := rep.node != n.id
	leads := t.leader == n.id && rep.claim(t.epoch, n.id)
	if pt.epoch >= 0 && (!leads || other) {
		// Resign if another node has led the partition in the meantime, even if this node never
		// received the metadata that named the other leader.
		pt.epoch = -1
		pt.term++
		n.c.audits[p].disturbed = true
		n.stepPartition(p, fsm.Resign{})
	}
	if !leads {
		return
	}
	if t.desired == messages.DesiredNone {
		g.admit = true
		return
	}
	pt.epoch = t.epoch
	if pt.core.View().LeaderEpoch == messages.NoEpoch {
		pt.priorTruncations = rep.truncations
		pt.term++
	}
	n.stepPartition(p, fsm.Lead{Epoch: t.epoch, Desired: t.desired, NowMillis: int64(n.incarnation)})
	n.admitWritesIfStopped(p)
}

// holdsClaim reports whether this node leads partition p and the log agrees, that is, the log
// records this node and its current leader epoch as the leader.
func (n *node) holdsClaim(p int) bool {
	rep := n.c.replicas[p]
	return n.parts[p].epoch >= 0 && n.parts[p].epoch == rep.claimed && rep.node == n.id
}

// admitWritesIfStopped lets clients write once the log is writable, the partition is STOPPED and
// the operator has not requested another start.
func (n *node) admitWritesIfStopped(p int) {
	if pt := n.parts[p]; pt.opening == opened && pt.core.State() == messages.StateStopped &&
		pt.core.View().Desired == messages.DesiredStopped {
		n.gates[p].admit = true
	}
}

// opened is the value of partitionActor.opening once the log is writable. Until then, that field
// holds the ID of the pending request to make the log writable, or zero.
const opened = ^uint32(0)

func (n *node) notify(p int, in fsm.Input) {
	pt := n.parts[p]
	term := n.parts[p].term
	n.scheduleLocal("notify:"+topics[p]+":"+inputName(in), func(bool) {
		if pt.term == term {
			n.stepPartition(p, in)
		}
	})
}

func (n *node) stepPartition(p int, in fsm.Input) {
	env := fsm.Env{Policy: fsm.DefaultRetryPolicy(), Random: 0.5}
	for _, o := range n.parts[p].core.Step(in, env) {
		n.handleOutput(p, o)
	}
}

func (n *node) handleOutput(p int, o fsm.Output) {
	pt := n.parts[p]
	switch o := o.(type) {
	case fsm.ReadState:
		pt.reading = &o
		pt.write = nil
		n.sendRead(p, o)
	case fsm.PersistWrite:
		w := o.Write
		pt.write = &w
		n.sendWrite(p, w)
	case fsm.ClosePartition:
		n.gates[p].admit = false
		pt.opening = 0
	case fsm.Cancel:
		n.cancelJobs(p)
	case fsm.SetTimer:
		pt.timer = o.Timer
		pt.timerSet = true
	case fsm.StopTimer:
		pt.timerSet = false
	case fsm.OpenPartition:
		pt.opening = o.Work
		n.enqueueJob(p, o, false)
	case fsm.Unfetch, fsm.Fetch:
		n.enqueueJob(p, o, true)
	case fsm.Align, fsm.AwaitReplicas, fsm.RaiseEpoch, fsm.RunStep:
		n.enqueueJob(p, o, false)
	case fsm.Mismatch:
		n.c.w.fail(invLastMirrorEpoch, "%s %s: LME %d is stored, the log says %d",
			n.name, topics[p], o.Stored, o.Computed)
	case fsm.Refused:
		if !errors.Is(o.Err, fsm.ErrRefused) {
			n.c.w.fail(invTable, "%s %s: %v", n.name, topics[p], o.Err)
		}
	}
}

func (n *node) fireRetryTimer(p int) bool {
	pt := n.parts[p]
	if !pt.timerSet {
		return false
	}
	pt.timerSet = false
	n.stepPartition(p, fsm.RetryDue{Timer: pt.timer})
	return true
}

// resend retries the coordinator requests that have no response yet.
func (n *node) resend() {
	for p, pt := range n.parts {
		switch {
		case pt.epoch < 0:
		case pt.write != nil:
			n.sendWrite(p, *pt.write)
		case pt.reading != nil:
			n.sendRead(p, *pt.reading)
		}
	}
}

func (n *node) sendWrite(p int, w fsm.Write) {
	incarnation := n.incarnation
	c := n.c
	name := n.name + ":write:" + topics[p] + ":" + strings.ToLower(w.State.String())
	c.w.schedule(&action{name: name, net: true, run: func(bool) {
		c.coord.queueWrite(c, waitingWrite{write: w, respond: func(a mirrorstate.Result) {
			c.w.schedule(&action{name: name + ":response", net: true, run: func(bool) {
				if n.incarnation == incarnation {
					n.onWriteResponse(p, w, a)
				}
			}})
		}})
	}})
}

func (n *node) onWriteResponse(p int, w fsm.Write, a mirrorstate.Result) {
	if pt := n.parts[p]; pt.write != nil && pt.write.Number == w.Number {
		pt.write = nil
	}
	if a.Err != nil {
		n.stepPartition(p, fsm.WriteRefused{
			Number:      w.Number,
			FencedEpoch: errors.Is(a.Err, messages.ErrFencedLeaderEpoch),
			Text:        a.Err.Error(),
		})
		return
	}
	n.stepPartition(p, fsm.Written{Number: w.Number, Previous: a.Previous, Attempt: a.Attempt})
}

func (n *node) sendRead(p int, r fsm.ReadState) {
	incarnation := n.incarnation
	c := n.c
	name := n.name + ":read:" + topics[p]
	c.w.schedule(&action{name: name, net: true, run: func(bool) {
		shard := c.coord.shard
		if shard == nil {
			return
		}
		state := shard.Read(simMirror, topicOf(p), messages.NoOffset, r.Epoch, r.Number)
		ticket := shard.Ticket()
		c.w.schedule(&action{name: name + ":response", net: true, run: func(bool) {
			pt := n.parts[p]
			if n.incarnation == incarnation && pt.reading != nil && *pt.reading == r {
				pt.reading = nil
				n.onStateLoaded(p, state, ticket)
			}
		}})
	}})
}

// onStateLoaded passes the state read from the coordinator to the partition's state machine. If the
// log counts more truncated records than that state, an earlier leader failed to report a
// truncation, so the log's counts are passed as well.
func (n *node) onStateLoaded(p int, state messages.PartitionState, ticket int64) {
	pt := n.parts[p]
	rep := n.c.replicas[p]
	in := fsm.Loaded{State: state, LogEmpty: rep.end() == 0, Ticket: ticket}
	if pt.priorTruncations.Records > state.TruncatedRecords {
		in.Truncations = pt.priorTruncations
	}
	n.stepPartition(p, in)
}
