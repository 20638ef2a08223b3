package sim

import (
	"kagami/fsm"
	"kagami/fsm/mirrorstate"
)

// coordinator is a cluster's mirror coordinator, which stores partition states in __mirror_state.
// It batches writes and may crash before, during or after an append.
type coordinator struct {
	shard       *mirrorstate.Shard // Nil while the coordinator is down or loading.
	queue       []waitingWrite
	incarnation int64
}

type waitingWrite struct {
	write   fsm.Write
	respond func(mirrorstate.Result)
}

func (coord *coordinator) crash(c *cluster) {
	coord.shard = nil
	coord.queue = nil
	coord.incarnation++
	c.w.schedule(&action{name: c.name + ":load", run: func(bool) {
		if coord.shard == nil {
			coord.load(c)
		}
	}})
}

func (coord *coordinator) load(c *cluster) {
	coord.incarnation++
	coord.shard = mirrorstate.NewShard(coord.incarnation)
	for _, r := range c.log {
		if err := coord.shard.Apply(r); err != nil {
			c.w.fail(invRecord, "replay on %s: %v", c.name, err)
		}
	}
}

func (coord *coordinator) queueWrite(c *cluster, ww waitingWrite) {
	if coord.shard == nil {
		return // The sender gets no response and retries.
	}
	coord.queue = append(coord.queue, ww)
	if len(coord.queue) == 1 {
		incarnation := coord.incarnation
		c.w.schedule(&action{name: c.name + ":store", run: func(fault bool) {
			if coord.incarnation == incarnation && coord.shard != nil {
				coord.storeQueuedWrites(c, fault)
			}
		}})
	}
}

// storeQueuedWrites appends the records of the queued writes. If fault is set, the coordinator
// crashes after appending half of the records.
func (coord *coordinator) storeQueuedWrites(c *cluster, fault bool) {
	group := coord.queue
	coord.queue = nil
	writes := make([]fsm.Write, len(group))
	for i, g := range group {
		writes[i] = g.write
	}
	plan := coord.shard.Plan(writes)
	for i, r := range plan.Records {
		if fault && 2*i >= len(plan.Records) {
			break
		}
		c.appendStateRecord(r)
	}
	if fault {
		coord.crash(c)
		return
	}
	coord.shard.Commit(plan)
	coord.checkReplayMatches(c)
	for i, g := range group {
		g.respond(plan.Results[i])
	}
}

func (coord *coordinator) checkReplayMatches(c *cluster) {
	for p := range simPartitions {
		live := coord.shard.Get(simMirror, topicOf(p), -1)
		again := c.storedState(p)
		if live != again {
			c.w.fail(invReplay, "%s %s: live %+v, replayed %+v", c.name, topics[p], live, again)
		}
	}
}
