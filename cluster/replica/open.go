package replica

import (
	"cmp"
	"context"
	"errors"

	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/cluster/reconcile"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// opener implements reconcile.Replicas, which documents its exported methods.
type opener struct {
	opts       ReplicasOptions
	log        *zap.Logger
	topics     *topicTable
	logs       *logDirectory
	quarantine *nodeQuarantine // nil if removed records are not quarantined

	startShards   func(context.Context) // nil in a single-node cluster
	shardsStarted bool                  // set once journal delivery to topic replicas has begun
}

// openTask is the work of bringing one partition's local replica in line with the metadata.
type openTask struct {
	reconcile.Partition
	info   persistence.Info
	next   *topicReplicas
	opened *Replica // set if this task has opened the replica
}

func (o *opener) Replica(key messages.PartitionKey) reconcile.Replica {
	if r, _, _ := o.topics.lookup(key); r != nil {
		return claimant{r}
	}
	return nil
}

func (o *opener) Start(ctx context.Context) {
	if o.startShards != nil {
		o.shardsStarted = true
		o.startShards(ctx)
	}
}

func (o *opener) Prune(ctx context.Context, img *metadata.Image, topics map[string]struct{}) {
	o.logs.deleteStrayLogs(ctx, img)
	var gone []func()
	for _, t := range o.topics.removeDeleted(img, topics) {
		for p, r := range t.replicas {
			if r != nil || t.failed != nil && t.failed[p] != nil {
				gone = append(gone, func() { o.removeDeleted(ctx, infoOf(t.topic, int32(p)), r) })
			}
		}
	}
	reconcile.InParallel(o.opts.Parallel, len(gone), func(i int) { gone[i]() })
	if o.quarantine != nil {
		o.quarantine.observe(img, topics, &o.opts)
	}
}

func infoOf(t *metadata.Topic, partition int32) persistence.Info {
	return persistence.Info{TopicPartition: messages.TopicPartition{Topic: t.Name, Partition: partition}, Key: t.Key(partition)}
}

func (o *opener) Update(ctx context.Context, g reconcile.Group) {
	node := o.opts.nodeConfig(g.Image)
	next := make(map[string]*topicReplicas, len(g.Topics))
	for _, t := range g.Topics {
		n := &topicReplicas{topic: t, settings: o.opts.settings(t, node), replicas: make([]*Replica, len(t.Partitions)), failed: make([]error, len(t.Partitions))}
		if have := o.topics.named(t.Name); have != nil {
			copy(n.replicas, have.replicas)
		}
		next[t.Name] = n
	}
	tasks := make([]openTask, len(g.Partitions))
	reconcile.InParallel(o.opts.Parallel, len(tasks), func(i int) {
		if p := g.Partitions[i]; ctx.Err() == nil {
			tasks[i] = openTask{Partition: p, info: infoOf(p.Topic, p.Index), next: next[p.Topic.Name]}
			o.update(ctx, &tasks[i])
		}
	})
	o.checkpointNew(tasks)
	for _, n := range next {
		if cmp.Or(n.failed...) == nil {
			n.failed = nil
		}
	}
	opened := openedReplicas(tasks)
	o.topics.publish(next, opened)
	if rep := o.opts.Replicator; rep != nil {
		for _, r := range opened {
			rep.attach(r)
		}
	}
}

func openedReplicas(tasks []openTask) (out []*Replica) {
	for _, k := range tasks {
		if k.opened != nil {
			out = append(out, k.opened)
		}
	}
	return out
}

// checkpointNew checkpoints new replicas before any operation reaches them. Without a checkpoint, a
// replica would look after a crash as if it had never had data. If the write fails, checkpointNew
// closes the replicas, and opening them is retried later.
func (o *opener) checkpointNew(tasks []openTask) {
	if o.opts.Replicator == nil {
		return
	}
	err := o.opts.Replicator.checkpointNew(openedReplicas(tasks))
	if err == nil {
		return
	}
	o.log.Error("checkpointing new replicas failed; will retry", zap.Error(err))
	for i := range tasks {
		k := &tasks[i]
		if r := k.opened; r != nil && r.order.(*replicatedOrderer).fresh {
			k.next.replicas[k.Index], k.next.failed[k.Index], k.opened = nil, errors.Join(err, r.Close()), nil
		}
	}
}

// update opens, reconfigures or removes one replica as the metadata requires. It also resigns the
// leadership if the metadata names another node as the leader.
func (o *opener) update(ctx context.Context, k *openTask) {
	switch r := k.next.replicas[k.Index]; {
	case !k.Assigned:
		o.removeUnassigned(ctx, k)
	case r == nil:
		var err error
		if k.opened, err = o.open(ctx, k); err != nil {
			o.releaseUnopened(ctx, k)
			o.log.Error("opening a replica failed; will retry", zap.String(messages.FieldTopic, k.Topic.Name), zap.Int32(messages.FieldPartition, k.Index), zap.Error(err))
		}
		k.next.replicas[k.Index], k.next.failed[k.Index] = k.opened, err
	default:
		if o.topics.named(k.Topic.Name).settings.log != k.next.settings.log {
			r.SetConfig(k.next.settings.log)
		}
		if !k.Leader && r.Leads() {
			r.resign()
		}
	}
}

func (o *opener) releaseUnopened(ctx context.Context, k *openTask) {
	if o.shardsStarted {
		o.opts.Replicator.releaseUnopened(ctx, k.info.Key, k.Assigned)
	}
}

// open opens or creates a partition's log and restores its replica.
func (o *opener) open(ctx context.Context, k *openTask) (*Replica, error) {
	info := k.info
	if err := o.logs.deleteStaleLog(ctx, info); err != nil {
		return nil, err
	}
	replicaFaultPoint(info.TopicPartition, "open", "before")
	cfg := k.next.settings.log
	if o.opts.Replicator == nil { // in a cluster, a lost log is copied from a peer
		_, cfg.MustExist = o.opts.Checkpoints.Peek(info.Key)
	}
	log, err := openOrCreate(ctx, o.logs, info, cfg)
	if err != nil {
		return nil, err
	}
	replicaFaultPoint(info.TopicPartition, "open", "after")
	r, err := Open(Options{
		Key: info.Key, Partition: info.TopicPartition, Node: o.opts.Node, Log: log, Checkpoints: o.opts.Checkpoints,
		Admit: k.Topic.Desired == messages.DesiredNone, Logger: o.log, quarantine: o.quarantine, disks: o.opts.Disks,
		shard: o.shardOf(info.Key), created: k.New, added: k.Added, shardStarted: o.shardsStarted,
		startsEmpty: k.New && o.opts.Replicator != nil && o.opts.Replicator.startsEmpty(info.Key, k.CreatedFrom),
	})
	if err != nil {
		return nil, errors.Join(err, log.Close())
	}
	return r, nil
}

func (o *opener) shardOf(key messages.PartitionKey) *shardReplicas {
	if o.opts.Replicator == nil {
		return nil
	}
	return o.opts.Replicator.shardOf(key)
}

// removeDeleted closes and deletes a replica of a deleted or recreated topic. r is nil if it failed to
// open.
func (o *opener) removeDeleted(ctx context.Context, info persistence.Info, r *Replica) {
	tp := info.TopicPartition
	if r != nil {
		r.rejectChanges()
	}
	replicaFaultPoint(tp, "delete", "before")
	err := o.logs.Delete(ctx, tp)
	replicaFaultPoint(tp, "delete", "deleted")
	if errors.Is(err, persistence.ErrNotFound) {
		err = nil
	}
	o.logs.forget(tp)
	if shard := o.shardOf(info.Key); shard != nil {
		shard.unpin(info.Key)
	}
	if err = errors.Join(err, o.opts.Checkpoints.Delete(info.Key)); err != nil {
		o.log.Error("deleting a replica failed", zap.Stringer("replica", tp), zap.Error(err))
	}
	replicaFaultPoint(tp, "delete", "after")
}

// removeUnassigned deletes any local log of a partition that has moved to other nodes, including
// one that moved while this node was down. After a failure, the next start tries again.
func (o *opener) removeUnassigned(ctx context.Context, k *openTask) {
	key, tp := k.info.Key, k.info.TopicPartition
	o.releaseUnopened(ctx, k)
	found, onDisk := o.logs.leftover(tp)
	cp, checkpointed := o.opts.Checkpoints.Peek(key)
	r := k.next.replicas[k.Index]
	switch {
	case r != nil:
		k.next.replicas[k.Index] = nil
	case !onDisk && !checkpointed, o.opts.Replicator == nil:
		return
	case found.Key.CreatedAt > key.CreatedAt, cp.State.Epoch > k.Topic.Partitions[k.Index].LeaderEpoch:
		o.log.Warn("keeping a log that is not assigned to this node, because this node's metadata may be outdated", zap.Stringer("replica", tp))
		return
	}
	o.log.Info("deleting a replica that has moved to other nodes", zap.Stringer("replica", tp))
	// Delete the checkpoint before the log. If the node crashes in between and later gets the
	// replica back, the leftover log has no checkpoint and so is not trusted.
	err := errors.Join(closeAndDeleteCheckpoint(o.opts.Checkpoints, key, r), o.opts.Checkpoints.Sync())
	if shard := o.shardOf(key); shard != nil {
		// Stop blocking journal trimming even after an error. If the checkpoint's deletion could not be
		// written, it is written before this node stores its next journal position.
		shard.unpin(key)
	}
	if err == nil {
		err = o.logs.Delete(ctx, tp)
	}
	if err != nil && !errors.Is(err, persistence.ErrNotFound) {
		o.log.Error("deleting a replica failed", zap.Stringer("replica", tp), zap.Error(err))
		return
	}
	o.logs.forget(tp)
}

// closeAndDeleteCheckpoint deletes a partition's checkpoint and closes r, which is nil if the replica
// is not open. A closed replica skips operations while this node's journal position advances, so
// both steps happen under one lock. Otherwise a crash could leave a checkpoint that lacks those
// operations but is not marked as out of sync.
func closeAndDeleteCheckpoint(checkpoints *checkpoint.Store, key messages.PartitionKey, r *Replica) error {
	if r != nil {
		defer r.rejectChanges()
		if o, ok := r.order.(*replicatedOrderer); ok {
			o.mu.Lock()
			defer o.mu.Unlock()
			o.closed = true
		}
	}
	return checkpoints.Delete(key)
}
