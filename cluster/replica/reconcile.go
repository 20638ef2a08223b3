package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// reconcileLoop opens and deletes replicas as each new metadata image requires. It must never wait
// for the journal. That could deadlock, because journal shards wait for this loop to open replicas.
func (rs *Replicas) reconcileLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-rs.wake:
		}
		rs.work.Lock()
		img, topics, broker := rs.target, rs.todo, rs.brokerChanged
		rs.target, rs.todo, rs.brokerChanged = nil, make(map[string]struct{}), false
		rs.work.Unlock()
		if img != nil {
			rs.reconcileImage(ctx, img, topics, broker)
			if ctx.Err() != nil {
				return
			}
			rs.previous = img
		}
		rs.queueClaims(img, topics)
		if rep := rs.opts.Replicator; rep != nil && img != nil && !rs.shardsStarted {
			rs.shardsStarted = true
			rep.startDataShards(ctx, rs)
		}
	}
}

// reconcileTask is the work of bringing one partition's local replica in line with the metadata.
type reconcileTask struct {
	topic    *metadata.Topic
	next     *topicReplicas
	settings topicSettings
	p        int32
	fresh    bool // the replica was opened by this task
}

func (rs *Replicas) reconcileImage(ctx context.Context, img *metadata.Image, topics map[string]struct{}, broker bool) {
	began := rs.opts.Clock.Now()
	rs.deleteStrayLogs(ctx, img)
	rs.removeDeletedTopics(ctx, img, topics)
	if broker {
		for _, t := range rs.allTopics() {
			topics[t.topic.Name] = struct{}{}
		}
	}
	rs.updateQuarantine(img, topics)
	node := rs.nodeConfig(img)
	left := make(map[messages.TopicID]*metadata.Topic, len(topics))
	order := make([]*metadata.Topic, 0, len(topics))
	for name := range topics {
		if t := img.Topic(name); t != nil {
			left[t.ID] = t
			order = append(order, t)
		}
	}
	// All nodes open topics in creation order. A follower has then usually opened a topic by the
	// time the leader's first journal operation for it arrives.
	slices.SortFunc(order, func(a, b *metadata.Topic) int { return cmp.Compare(a.CreatedAt, b.CreatedAt) })
	partitions := 0
	for len(left) > 0 {
		var now []*metadata.Topic
		now, order = rs.nextTopics(left, order)
		partitions += rs.reconcileTopics(ctx, now, node)
	}
	if partitions > 1000 {
		rs.log.Info("reconciled replicas with the metadata image", zap.Int("partitions", partitions),
			zap.Int64(messages.FieldOffset, img.Offset()), zap.Duration("took", rs.opts.Clock.Now().Sub(began)))
	}
}

// partitionsPerGroup is roughly how many partitions are opened before they become visible to
// lookups. It is small because a journal shard blocks when it delivers an operation for a
// partition that is not visible yet.
const partitionsPerGroup = 256

// nextTopics picks the next group of topics to reconcile and removes them from the pending map. It
// first takes the topics that a journal shard is waiting for in order to deliver an operation. It
// then fills the group from the head of queue, and returns the remainder of queue as rest.
func (rs *Replicas) nextTopics(pending map[messages.TopicID]*metadata.Topic, queue []*metadata.Topic) (out, rest []*metadata.Topic) {
	partitions := 0
	take := func(t *metadata.Topic) {
		out, partitions = append(out, t), partitions+len(t.Partitions)
		delete(pending, t.ID)
	}
	rs.work.Lock()
	for id := range rs.wanted {
		if t := pending[id]; t != nil {
			take(t)
		}
	}
	clear(rs.wanted)
	rs.work.Unlock()
	for len(queue) > 0 && partitions < partitionsPerGroup {
		if t := queue[0]; pending[t.ID] == t {
			take(t)
		}
		queue = queue[1:]
	}
	return out, queue
}

// reconcileTopics opens, reconfigures or deletes the local replicas of a group of topics, and makes
// the result visible to lookups. It returns the number of partitions processed.
func (rs *Replicas) reconcileTopics(ctx context.Context, topics []*metadata.Topic, node map[string]string) (partitions int) {
	var tasks []*reconcileTask
	next := make(map[string]*topicReplicas, len(topics))
	for _, t := range topics {
		n := rs.newTopicReplicas(t, rs.settings(t, node))
		next[t.Name] = n
		for p := range t.Partitions {
			tasks = append(tasks, &reconcileTask{topic: t, next: n, settings: n.settings, p: int32(p)})
		}
	}
	rs.parallel(len(tasks), func(i int) {
		if ctx.Err() == nil {
			rs.reconcile(ctx, tasks[i])
		}
	})
	rs.checkpointNew(tasks)
	rs.publishTopics(next, tasks)
	rs.attach(tasks)
	rs.work.Lock()
	if !rs.closed {
		rs.signalProgressLocked()
	}
	rs.work.Unlock()
	return len(tasks)
}

// newTopicReplicas builds the entry for a topic from its new metadata and settings, carrying over
// the replicas that are already open.
func (rs *Replicas) newTopicReplicas(t *metadata.Topic, s topicSettings) *topicReplicas {
	n := &topicReplicas{topic: t, settings: s, replicas: make([]*Replica, len(t.Partitions))}
	rs.mu.RLock()
	defer rs.mu.RUnlock()
	if have := rs.byName[t.Name]; have != nil {
		copy(n.replicas, have.replicas)
	}
	n.failed = make([]error, len(t.Partitions))
	return n
}

// publishTopics makes reconciled topics visible to lookups. Under the same lock, it decides whether
// each new replica accepts client writes. It uses the latest metadata image for that, because a
// mirror may have been started since the image that was reconciled.
func (rs *Replicas) publishTopics(next map[string]*topicReplicas, tasks []*reconcileTask) {
	for _, n := range next {
		failed := false
		for _, err := range n.failed {
			failed = failed || err != nil
		}
		if !failed {
			n.failed = nil
		}
	}
	rs.mu.Lock()
	defer rs.mu.Unlock()
	for _, k := range tasks {
		if r := k.next.replicas[k.p]; k.fresh && r != nil {
			// Block client writes if the latest metadata requires it. Doing so under rs.mu is safe,
			// because a newly opened replica has no watcher callbacks to run.
			gateFor(r, rs.latest.Topic(k.topic.Name)).apply()
		}
	}
	for name, n := range next {
		rs.byName[name] = n
		rs.byID[n.topic.ID] = n
	}
}

// checkpointNew checkpoints new replicas before any operation reaches them. Without a checkpoint, a
// replica would look after a crash as if it had never had data. If the write fails, checkpointNew
// closes the replicas, and opening them is retried later.
func (rs *Replicas) checkpointNew(tasks []*reconcileTask) {
	if rs.opts.Replicator == nil {
		return
	}
	err := rs.opts.Replicator.checkpointNew(freshReplicas(tasks))
	if err == nil {
		return
	}
	rs.log.Error("checkpointing new replicas failed; will retry", zap.Error(err))
	for _, k := range tasks {
		if r := k.next.replicas[k.p]; k.fresh && r.order.(*replicatedOrderer).origin == originNewPartition {
			k.next.replicas[k.p], k.next.failed[k.p], k.fresh = nil, errors.Join(err, r.Close()), false
		}
	}
}

// attach registers newly opened replicas with the Replicator, which repairs those that are out of
// sync.
func (rs *Replicas) attach(tasks []*reconcileTask) {
	if rs.opts.Replicator == nil {
		return
	}
	for _, r := range freshReplicas(tasks) {
		rs.opts.Replicator.attach(r)
	}
}

func freshReplicas(tasks []*reconcileTask) (out []*Replica) {
	for _, k := range tasks {
		if k.fresh {
			out = append(out, k.next.replicas[k.p])
		}
	}
	return out
}

// reconcile opens, reconfigures or removes one replica as the metadata requires. It also resigns
// the leadership if the metadata names another node as the leader.
func (rs *Replicas) reconcile(ctx context.Context, k *reconcileTask) {
	want := k.topic.Partitions[k.p]
	r := k.next.replicas[k.p]
	if !slices.Contains(want.Holders(), rs.opts.Node) && want.Leader != rs.opts.Node {
		rs.removeUnassigned(ctx, k)
		return
	}
	if r == nil {
		var err error
		if r, err = rs.open(ctx, k); err != nil {
			k.next.failed[k.p] = err
			rs.releaseUnopened(ctx, k, true)
			rs.log.Error("opening a replica failed; will retry", zap.String(messages.FieldTopic, k.topic.Name), zap.Int32(messages.FieldPartition, k.p), zap.Error(err))
			return
		}
		k.next.replicas[k.p], k.fresh = r, true
	} else {
		rs.reconfigure(r, k)
	}
	if want.Leader != rs.opts.Node && r.Leads() {
		r.resign()
	}
}

func (rs *Replicas) releaseUnopened(ctx context.Context, k *reconcileTask, assigned bool) {
	if rs.opts.Replicator != nil && rs.shardsStarted {
		rs.opts.Replicator.releaseUnopened(ctx, k.topic.Key(k.p), assigned)
	}
}

func (rs *Replicas) reconfigure(r *Replica, k *reconcileTask) {
	rs.mu.RLock()
	have := rs.byName[k.topic.Name]
	rs.mu.RUnlock()
	if have == nil || have.settings.log != k.settings.log {
		r.SetConfig(k.settings.log)
	}
}

// open opens or creates a partition's log and restores its replica.
func (rs *Replicas) open(ctx context.Context, k *reconcileTask) (*Replica, error) {
	info := persistence.Info{TopicPartition: messages.TopicPartition{Topic: k.topic.Name, Partition: k.p}, Key: k.topic.Key(k.p)}
	if err := rs.deleteStaleLog(ctx, info); err != nil {
		return nil, err
	}
	replicaFaultPoint(info.TopicPartition, "open", "before")
	log, err := openOrCreate(ctx, rs.opts.Logs, info, k.settings.log)
	if err != nil {
		return nil, err
	}
	replicaFaultPoint(info.TopicPartition, "open", "after")
	r, err := Open(Options{
		Key: info.Key, Partition: info.TopicPartition, Node: rs.opts.Node,
		Log: log, Checkpoints: rs.opts.Checkpoints, Admit: k.topic.Desired == messages.DesiredNone, Logger: rs.log,
		shard: rs.shardOf(info.Key), created: rs.isNew(k), added: rs.isAdded(k), startsEmpty: rs.startsEmpty(k), shardStarted: rs.shardsStarted, quarantine: rs.quarantine, disks: rs.opts.Disks,
	})
	if err != nil {
		return nil, errors.Join(err, log.Close())
	}
	return r, nil
}

func (rs *Replicas) shardOf(key messages.PartitionKey) *shardReplicas {
	if rs.opts.Replicator == nil {
		return nil
	}
	return rs.opts.Replicator.shardOf(key)
}

// startsEmpty reports whether a replica may start with an empty log instead of copying a peer's.
// That requires a newly created partition of which this node has missed no operation.
func (rs *Replicas) startsEmpty(k *reconcileTask) bool {
	if rs.opts.Replicator == nil || !rs.isNew(k) {
		return false
	}
	key := k.topic.Key(k.p)
	// A partition that was added to a topic is newer than its key says.
	return rs.opts.Replicator.startsEmpty(key, max(key.CreatedAt, rs.previous.Offset()+1))
}

// isAdded reports whether an existing partition was assigned to this node after the last reconciled
// metadata image.
func (rs *Replicas) isAdded(k *reconcileTask) bool {
	return rs.previous != nil && !rs.isNew(k) && !slices.Contains(rs.previous.Topic(k.topic.Name).Partitions[k.p].Holders(), rs.opts.Node)
}

// isNew reports whether the partition was created after the last reconciled metadata image. It
// returns false while the first image after startup is being reconciled.
func (rs *Replicas) isNew(k *reconcileTask) bool {
	if rs.previous == nil {
		return false
	}
	t := rs.previous.Topic(k.topic.Name)
	return t == nil || t.ID != k.topic.ID || t.CreatedAt != k.topic.CreatedAt || int(k.p) >= len(t.Partitions)
}

// deleteStaleLog deletes a log that belongs to an earlier topic with the same name. A crash can
// leave one behind.
func (rs *Replicas) deleteStaleLog(ctx context.Context, want persistence.Info) error {
	tp := want.TopicPartition
	rs.diskMu.Lock()
	have, ok := rs.disk[tp]
	rs.diskMu.Unlock()
	if !ok {
		return nil
	}
	if rs.belongsToOtherTopic(have.Key, want.Key) {
		rs.log.Warn("deleting the log of an earlier topic with the same name", zap.Stringer("log", tp), zap.Stringer("deleted_replica", have.Key), zap.Stringer("current_replica", want.Key))
		if err := rs.opts.Logs.Delete(ctx, tp); err != nil {
			return fmt.Errorf("delete stale log: %w", err)
		}
	}
	rs.forgetOnDisk(tp)
	return nil
}

func (rs *Replicas) forgetOnDisk(tp messages.TopicPartition) {
	rs.diskMu.Lock()
	defer rs.diskMu.Unlock()
	delete(rs.disk, tp)
}

func openOrCreate(ctx context.Context, logs LogStore, info persistence.Info, cfg persistence.Config) (persistence.Log, error) {
	log, err := logs.Open(ctx, info.TopicPartition, cfg)
	if errors.Is(err, persistence.ErrNotFound) {
		return logs.Create(ctx, info, cfg)
	}
	return log, err
}

// belongsToOtherTopic reports whether a log on disk belongs to a different topic with the same
// name.
//
// have is the key stored with the log, and want is the partition's key in the metadata. A crash can
// leave a log without a stored topic ID. Such a log is attributed to want only if want has a
// checkpoint, because a checkpoint is written before the first append.
//
// A multi-node cluster applies the same rule if the IDs are equal but the log lacks the topic's
// creation offset, because a recreated topic can reuse the ID. Deleting the log is safe there,
// because a log without a checkpoint is copied from a peer anyway.
func (rs *Replicas) belongsToOtherTopic(have, want messages.PartitionKey) bool {
	if have.TopicID.IsZero() || have.TopicID == want.TopicID && have.CreatedAt == 0 && rs.opts.Replicator != nil {
		_, known := rs.opts.Checkpoints.Peek(want)
		return !known
	}
	return have.TopicID != want.TopicID || have.CreatedAt > 0 && have.CreatedAt != want.CreatedAt
}

// removeDeletedTopics closes and deletes the replicas of deleted or recreated topics.
func (rs *Replicas) removeDeletedTopics(ctx context.Context, img *metadata.Image, topics map[string]struct{}) {
	var gone []deletedReplica
	rs.mu.Lock()
	for name := range topics {
		have, now := rs.byName[name], img.Topic(name)
		if have == nil || now != nil && now.ID == have.topic.ID && now.CreatedAt == have.topic.CreatedAt {
			continue
		}
		delete(rs.byName, name)
		if rs.byID[have.topic.ID] == have {
			delete(rs.byID, have.topic.ID)
		}
		for p, r := range have.replicas {
			if r != nil || have.failed != nil && have.failed[p] != nil {
				tp := messages.TopicPartition{Topic: name, Partition: int32(p)}
				gone = append(gone, deletedReplica{r: r, tp: tp, key: have.topic.Key(int32(p))})
			}
		}
	}
	rs.mu.Unlock()
	rs.parallel(len(gone), func(i int) {
		g := gone[i]
		if g.r != nil {
			g.r.rejectChanges()
		}
		replicaFaultPoint(g.tp, "delete", "before")
		err := rs.opts.Logs.Delete(ctx, g.tp)
		replicaFaultPoint(g.tp, "delete", "deleted")
		if errors.Is(err, persistence.ErrNotFound) {
			err = nil
		}
		rs.forgetOnDisk(g.tp)
		if rs.opts.Replicator != nil {
			rs.opts.Replicator.shardOf(g.key).unpin(g.key)
		}
		if err = errors.Join(err, rs.opts.Checkpoints.Delete(g.key)); err != nil {
			rs.log.Error("deleting a replica failed", zap.Stringer("replica", g.tp), zap.Error(err))
		}
		replicaFaultPoint(g.tp, "delete", "after")
	})
}

// deletedReplica is a replica to delete. r is nil if it failed to open.
type deletedReplica struct {
	r   *Replica
	tp  messages.TopicPartition
	key messages.PartitionKey
}

// deleteStrayLogs runs once and deletes the logs of topics that were deleted while this node was
// down. It keeps the logs of topics created after the image's offset. Those topics are missing from
// the image only because the image is out of date.
func (rs *Replicas) deleteStrayLogs(ctx context.Context, img *metadata.Image) {
	if rs.straysChecked || img.ClusterID() == "" {
		return
	}
	rs.straysChecked = true
	disk := make(map[messages.TopicPartition]persistence.Info)
	for _, info := range rs.opts.Logs.Infos() {
		tp := info.TopicPartition
		if tp.Topic == messages.ClusterMetadataTopic {
			continue
		}
		disk[tp] = info
		if t := img.Topic(tp.Topic); t != nil && int(tp.Partition) < len(t.Partitions) {
			continue
		}
		if info.Key.CreatedAt > img.Offset() {
			rs.log.Error("found a log whose topic was created after this node's latest metadata; keeping the log because the metadata may be outdated", zap.Stringer("log", tp), zap.Stringer("replica", info.Key))
			continue
		}
		rs.log.Info("deleting the log of a deleted topic", zap.Stringer("log", tp), zap.Stringer("replica", info.Key))
		if err := rs.opts.Logs.Delete(ctx, tp); err != nil {
			rs.log.Error("deleting the log of a deleted topic failed", zap.Stringer("log", tp), zap.Error(err))
			continue
		}
		delete(disk, tp)
	}
	rs.diskMu.Lock()
	rs.disk = disk
	rs.diskMu.Unlock()
	err := rs.opts.Checkpoints.Forget(func(key messages.PartitionKey) bool {
		t := img.TopicByID(key.TopicID)
		return key.TopicID == MetadataTopicID || key.CreatedAt > img.Offset() || t != nil && t.CreatedAt == key.CreatedAt
	})
	if err != nil {
		rs.log.Error("removing checkpoints of deleted topics failed", zap.Error(err))
	}
}
