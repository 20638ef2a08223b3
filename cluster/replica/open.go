package replica

import (
	"cmp"
	"context"
	"errors"

	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/cluster/reconcile"
	"kagami/internal/parallel"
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
	info    persistence.Info
	next    *topicReplicas
	created bool               // the partition was created while this process ran, possibly before the previous image
	opened  *Replica           // set if this task has opened the replica
	order   *replicatedOrderer // the orderer of opened in a multi-node cluster
}

// openError is why a replica failed to open. It keeps for the next attempt how this node got the replica,
// which a later image no longer shows.
type openError struct {
	error
	created, added bool
}

func (e openError) Unwrap() error { return e.error }

func (k *openTask) fail(err error) {
	k.next.replicas[k.Index] = nil
	k.next.failed[k.Index] = openError{err, k.created, k.Added}
	k.opened = nil
	k.order = nil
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
	o.logs.image = img
	o.logs.deleteStrayLogs(ctx, img)
	var gone []func()
	for _, t := range o.topics.removeDeleted(img, topics) {
		for p, r := range t.replicas {
			if r != nil || (t.failed != nil && t.failed[p] != nil) {
				gone = append(gone, func() { o.removeDeleted(ctx, infoOf(t.topic, int32(p)), r) })
			}
		}
	}
	parallel.For(len(gone), partitionsParallel, func(i int) { gone[i]() })
	if o.quarantine != nil {
		o.quarantine.observe(img, topics, &o.opts)
	}
}

func infoOf(t *metadata.Topic, partition int32) persistence.Info {
	return persistence.Info{
		TopicPartition: messages.TopicPartition{Topic: t.Name, Partition: partition},
		Key:            t.Key(partition),
	}
}

func (o *opener) Update(ctx context.Context, g reconcile.Group) {
	node := o.opts.nodeConfig(g.Image)
	next := make(map[string]*topicReplicas, len(g.Topics))
	for _, t := range g.Topics {
		n := &topicReplicas{
			topic:    t,
			settings: o.opts.settings(t, node),
			replicas: make([]*Replica, len(t.Partitions)),
			failed:   make([]error, len(t.Partitions)),
		}
		if have := o.topics.named(t.Name); have != nil {
			copy(n.replicas, have.replicas)
		}
		next[t.Name] = n
	}
	tasks := make([]openTask, len(g.Partitions))
	parallel.For(len(tasks), partitionsParallel, func(i int) {
		p := g.Partitions[i]
		if ctx.Err() == nil {
			tasks[i] = openTask{Partition: p, info: infoOf(p.Topic, p.Index), next: next[p.Topic.Name], created: p.New}
			if have := o.topics.named(p.Topic.Name); have != nil && int(p.Index) < len(have.failed) {
				if e, ok := errors.AsType[openError](have.failed[p.Index]); ok {
					tasks[i].created = e.created
					tasks[i].Added = e.added
				}
			}
			o.update(ctx, &tasks[i])
		}
	})
	o.checkpointNew(tasks)
	for _, n := range next {
		if cmp.Or(n.failed...) == nil {
			n.failed = nil
		}
	}
	var opened []*Replica
	for _, k := range tasks {
		if k.opened != nil {
			opened = append(opened, k.opened)
		}
		if k.order != nil { // before the topic is visible, because the shard stops waiting for it then
			k.order.rep.route(k.order)
			k.order.attach()
			k.order.rep.unpin(k.info.Key)
		}
	}
	o.topics.publish(next, opened)
}

// checkpointNew checkpoints new replicas before any operation reaches them. Without a checkpoint, a
// replica would look after a crash as if it had never had data. If the write fails, checkpointNew
// closes the replicas, and opening them is retried later.
func (o *opener) checkpointNew(tasks []openTask) {
	var fresh []*openTask
	var records []checkpoint.Record
	for i, k := range tasks {
		if k.order != nil && k.order.fresh {
			fresh = append(fresh, &tasks[i])
			k.order.withLog(func(d *applier, _ bool) { records = append(records, d.checkpoint(d.state)) })
		}
	}
	if len(fresh) == 0 {
		return
	}
	if err := o.opts.Checkpoints.Put(true, records...); err != nil {
		o.log.Error("checkpointing new replicas failed; will retry", zap.Error(err))
		for _, k := range fresh {
			k.fail(errors.Join(err, k.opened.Close()))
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
		if k.opened, k.order, err = o.open(ctx, k); err != nil {
			k.fail(err)
			o.releaseUnopened(ctx, k)
			o.log.Error("opening a replica failed; will retry", zap.String(messages.FieldTopic, k.Topic.Name),
				zap.Int32(messages.FieldPartition, k.Index), zap.Error(err))
		}
		k.next.replicas[k.Index] = k.opened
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
func (o *opener) open(ctx context.Context, k *openTask) (*Replica, *replicatedOrderer, error) {
	info := k.info
	if err := o.logs.deleteStaleLog(ctx, info); err != nil {
		return nil, nil, err
	}
	replicaFaultPoint(info.TopicPartition, "open", "before")
	cfg := k.next.settings.log
	if o.opts.Replicator == nil { // in a cluster, a lost log is copied from a peer
		_, cfg.MustExist = o.opts.Checkpoints.Peek(info.Key)
	}
	log, err := openOrCreate(ctx, o.logs, info, cfg)
	if err != nil {
		return nil, nil, err
	}
	replicaFaultPoint(info.TopicPartition, "open", "after")
	r, order, err := open(Options{
		Key: info.Key, Partition: info.TopicPartition, Node: o.opts.Node, Log: log, Checkpoints: o.opts.Checkpoints,
		Admit: k.Topic.Desired == messages.DesiredNone, Logger: o.log, quarantine: o.quarantine, disks: o.opts.Disks,
		retainFrom: o.opts.RetainFrom, windowFrom: o.opts.WindowFrom,
		replicator: o.opts.Replicator, created: k.created, added: k.Added, shardStarted: o.shardsStarted,
		startsEmpty: k.New && o.opts.Replicator != nil && o.opts.Replicator.startsEmpty(info.Key, k.CreatedFrom),
	})
	if err != nil {
		return nil, nil, errors.Join(err, log.Close())
	}
	return r, order, nil
}

// removeDeleted closes and deletes a replica of a deleted or recreated topic. r is nil if it failed to
// open.
func (o *opener) removeDeleted(ctx context.Context, info persistence.Info, r *Replica) {
	tp := info.TopicPartition
	var log persistence.Log
	if r != nil {
		r.rejectChanges()
		log = r.log
	}
	replicaFaultPoint(tp, "delete", "before")
	err := o.logs.deleteTopicLog(ctx, info, log)
	replicaFaultPoint(tp, "delete", "deleted")
	if errors.Is(err, persistence.ErrNotFound) {
		err = nil
	}
	if rep := o.opts.Replicator; rep != nil {
		rep.unpin(info.Key)
	}
	if err = errors.Join(err, o.opts.Checkpoints.Delete(info.Key)); err != nil {
		o.log.Error("deleting a replica failed", zap.Stringer("replica", tp), zap.Error(err))
	}
	replicaFaultPoint(tp, "delete", "after")
}

// removeUnassigned deletes any local log of a partition that has moved to other nodes, including
// one that moved while this node was down. After a failure, the next start tries again.
func (o *opener) removeUnassigned(ctx context.Context, k *openTask) {
	key := k.info.Key
	tp := k.info.TopicPartition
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
		o.log.Warn("keeping a log that is not assigned to this node, because this node's metadata may be outdated",
			zap.Stringer("replica", tp))
		return
	}
	o.log.Info("deleting a replica that has moved to other nodes", zap.Stringer("replica", tp))
	// Delete the checkpoint before the log. If the node crashes in between and later gets the
	// replica back, the leftover log has no checkpoint and so is not trusted.
	var err error
	if r != nil {
		err = r.order.deleteCheckpoint()
		r.rejectChanges()
	} else {
		err = o.opts.Checkpoints.Delete(key)
	}
	err = errors.Join(err, o.opts.Checkpoints.Sync())
	if rep := o.opts.Replicator; rep != nil {
		// Stop blocking journal trimming even after an error. If the checkpoint's deletion could not be
		// written, it is written before this node stores its next journal position.
		rep.unpin(key)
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
