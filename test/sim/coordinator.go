package sim

import (
	"kagami/fsm"
	"kagami/fsm/mirrorstate"
)

// coordinator is a cluster's only mirror coordinator shard. It batches writes and may crash
// before, during or after an append.
type coordinator struct {
	shard       *mirrorstate.Shard // Nil while the coordinator is down or loading.
	queue       []waitingWrite
	incarnation int64
}

type waitingWrite struct {
	write   fsm.Write
	respond func(mirrorstate.Result)
}

func (coo *coordinator) crash(c *cluster) {
	coo.shard, coo.queue = nil, nil
	coo.incarnation++
	c.w.schedule(&action{name: c.name + ":load", run: func(bool) {
		if coo.shard == nil {
			coo.load(c)
		}
	}})
}

func (coo *coordinator) load(c *cluster) {
	coo.incarnation++
	coo.shard = mirrorstate.NewShard(coo.incarnation)
	for _, r := range c.log {
		if err := coo.shard.Apply(r); err != nil {
			c.w.fail(invRecord, "replay on %s: %v", c.name, err)
		}
	}
}

func (coo *coordinator) queueWrite(c *cluster, ww waitingWrite) {
	if coo.shard == nil {
		return // The sender gets no response and retries.
	}
	coo.queue = append(coo.queue, ww)
	if len(coo.queue) == 1 {
		incarnation := coo.incarnation
		c.w.schedule(&action{name: c.name + ":store", run: func(fault bool) {
			if coo.incarnation == incarnation && coo.shard != nil {
				coo.storeQueuedWrites(c, fault)
			}
		}})
	}
}

// storeQueuedWrites appends the records of the queued writes. If fault is set, the coordinator
// crashes after appending half of the records.
func (coo *coordinator) storeQueuedWrites(c *cluster, fault bool) {
	group := coo.queue
	coo.queue = nil
	writes := make([]fsm.Write, len(group))
	for i, g := range group {
		writes[i] = g.write
	}
	plan := coo.shard.Plan(writes)
	for i, r := range plan.Records {
		if fault && 2*i >= len(plan.Records) {
			break
		}
		c.appendStateRecord(r)
	}
	if fault {
		coo.crash(c)
		return
	}
	coo.shard.Commit(plan)
	coo.checkReplayMatches(c)
	for i, g := range group {
		g.respond(plan.Results[i])
	}
}

func (coo *coordinator) checkReplayMatches(c *cluster) {
	for p := range simPartitions {
		live, again := coo.shard.Get(simMirror, topicOf(p), -1), c.storedState(p)
		if live != again {
			c.w.fail(invReplay, "%s %s: live %+v, replayed %+v", c.name, topics[p], live, again)
		}
	}
}
