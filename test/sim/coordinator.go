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

func (k *coordinator) crash(c *cluster) {
	k.shard, k.queue = nil, nil
	k.incarnation++
	c.w.schedule(&action{name: c.name + ":load", run: func(bool) {
		if k.shard == nil {
			k.load(c)
		}
	}})
}

func (k *coordinator) load(c *cluster) {
	k.incarnation++
	k.shard = mirrorstate.NewShard(k.incarnation)
	for _, r := range c.log {
		if err := k.shard.Apply(r); err != nil {
			c.w.fail(invRecord, "replay on %s: %v", c.name, err)
		}
	}
}

func (k *coordinator) queueWrite(c *cluster, ww waitingWrite) {
	if k.shard == nil {
		return // The sender gets no response and retries.
	}
	k.queue = append(k.queue, ww)
	if len(k.queue) == 1 {
		incarnation := k.incarnation
		c.w.schedule(&action{name: c.name + ":store", run: func(fault bool) {
			if k.incarnation == incarnation && k.shard != nil {
				k.storeQueuedWrites(c, fault)
			}
		}})
	}
}

// storeQueuedWrites appends the records of the queued writes. If fault is set, the coordinator
// crashes after appending half of the records.
func (k *coordinator) storeQueuedWrites(c *cluster, fault bool) {
	group := k.queue
	k.queue = nil
	writes := make([]fsm.Write, len(group))
	for i, g := range group {
		writes[i] = g.write
	}
	plan := k.shard.Plan(writes)
	for i, r := range plan.Records {
		if fault && 2*i >= len(plan.Records) {
			break
		}
		c.appendStateRecord(r)
	}
	if fault {
		k.crash(c)
		return
	}
	k.shard.Commit(plan)
	k.checkReplayMatches(c)
	for i, g := range group {
		g.respond(plan.Results[i])
	}
}

func (k *coordinator) checkReplayMatches(c *cluster) {
	for p := range simPartitions {
		live, again := k.shard.Get(simMirror, topicOf(p), -1), c.storedState(p)
		if live != again {
			c.w.fail(invReplay, "%s %s: live %+v, replayed %+v", c.name, topics[p], live, again)
		}
	}
}
