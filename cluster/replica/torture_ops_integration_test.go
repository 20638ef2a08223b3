//go:build integration

package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// writeMetadata writes metadata through a random running node and reports whether it succeeded.
func (tor *torture) writeMetadata(build func(img *metadata.Image) []metadata.Record) bool {
	for range 3 {
		n := tor.nodes[tor.intn(len(tor.nodes))]
		run := n.run.Load()
		if run == nil || n.frozen.active() {
			continue
		}
		ctx, cancel := tor.withTimeout(tor.t.Context(), 3*time.Second)
		err := run.meta.Claim(ctx, run.meta.State().LeaderEpoch+1)
		if err == nil {
			if err = run.store.WaitFor(ctx, run.meta.State().End-1); err == nil {
				if records := build(run.store.Image()); len(records) > 0 {
					_, err = run.store.Append(ctx, records, messages.Requester{Principal: "User:test"})
				}
			}
		}
		cancel()
		if err == nil {
			return true
		}
	}
	return false
}

// createTopic creates a topic of two partitions.
func (tor *torture) createTopic() {
	tor.names++
	name := fmt.Sprint("t", tor.names)
	tor.writeMetadata(func(img *metadata.Image) []metadata.Record {
		if img.Topic(name) != nil {
			return nil
		}
		return tor.topicRecords(name)
	})
}

func (tor *torture) topicRecords(name string) []metadata.Record {
	r := wire.NewPtrTopicRecord()
	r.Name = name
	copy(r.TopicID[:], name)
	out := []metadata.Record{r}
	for p := range int32(2) {
		replicas := tor.someNodes()
		out = append(out, metadata.PartitionRecord(r.TopicID, p, metadata.Partition{
			Leader: replicas[0], Replicas: replicas, ISR: replicas,
		}))
	}
	return out
}

func (tor *torture) someNodes() []messages.NodeID {
	ids := []messages.NodeID{1, 2, 3}
	tor.rndMu.Lock()
	tor.rnd.Shuffle(3, func(i, rep int) { ids[i], ids[rep] = ids[rep], ids[i] })
	tor.rndMu.Unlock()
	return ids[:1+tor.intn(3)]
}

// deleteTopic deletes a random topic and usually recreates it with the same ID.
func (tor *torture) deleteTopic() {
	again := tor.intn(3) > 0
	tor.writeMetadata(func(img *metadata.Image) []metadata.Record {
		t := tor.anyTopic(img)
		if t == nil {
			return nil
		}
		r := wire.NewPtrRemoveTopicRecord()
		r.TopicID = t.ID
		out := []metadata.Record{r}
		if again {
			out = append(out, tor.topicRecords(t.Name)...)
		}
		return out
	})
}

func (tor *torture) anyTopic(img *metadata.Image) *metadata.Topic {
	var ts []*metadata.Topic
	ts = append(ts, img.Topics()...)
	if len(ts) == 0 {
		return nil
	}
	return ts[tor.intn(len(ts))]
}

func (tor *torture) moveLeader() {
	tor.writeMetadata(func(img *metadata.Image) []metadata.Record {
		t := tor.anyTopic(img)
		if t == nil {
			return nil
		}
		i := tor.intn(len(t.Partitions))
		p := t.Partitions[i]
		r := wire.NewPtrPartitionChangeRecord()
		r.TopicID, r.PartitionID, r.Leader = t.ID, int32(i), int32(p.Replicas[tor.intn(len(p.Replicas))])
		return []metadata.Record{r}
	})
}

// changeReplicas adds or removes a replica. It removes one only if another replica is the leader
// and is in sync (see leaderEstablished).
func (tor *torture) changeReplicas() {
	tor.writeMetadata(func(img *metadata.Image) []metadata.Record {
		t := tor.anyTopic(img)
		if t == nil {
			return nil
		}
		i := tor.intn(len(t.Partitions))
		p := t.Partitions[i]
		id := messages.NodeID(1 + tor.intn(3))
		replicas := slices.Clone(p.Replicas)
		if !slices.Contains(replicas, id) {
			replicas = append(replicas, id)
		} else {
			replicas = slices.DeleteFunc(replicas, func(o messages.NodeID) bool { return o == id })
			if id == p.Leader || !tor.leaderEstablished(t.Key(int32(i)), p) {
				return nil
			}
		}
		r := wire.NewPtrPartitionChangeRecord()
		r.TopicID = t.ID
		r.PartitionID = int32(i)
		for _, o := range replicas {
			r.Replicas = append(r.Replicas, int32(o))
		}
		return []metadata.Record{r}
	})
}

// leaderEstablished reports whether the partition's leader is reachable, is in sync and has taken
// over at the current leader epoch.
func (tor *torture) leaderEstablished(key messages.PartitionKey, p metadata.Partition) bool {
	n := tor.nodes[p.Leader-1]
	run := n.run.Load()
	if run == nil || n.unreachable() {
		return false
	}
	o := run.journal.replica(key)
	if o == nil {
		return false
	}
	shard := tor.shardOf(key)
	if run.journal.Layout().ShardOf(key) != shard {
		return false
	}
	st := tor.shared[shard]
	st.mu.Lock()
	// gap is true if the stream has trimmed messages that the node has not read. The node itself
	// may not have noticed yet.
	gap := run.journal.Shard(shard).Applied()+1 < tortureBase(shard)+st.first
	st.mu.Unlock()
	if gap {
		return false
	}
	s := o.State()
	return !o.isBehind() && s.Node == p.Leader && s.Epoch == p.LeaderEpoch
}

// startRandomOperation starts a random operation on a partition, usually on its leader.
func (tor *torture) startRandomOperation() {
	n := tor.nodes[tor.intn(len(tor.nodes))]
	run := n.run.Load()
	if run == nil {
		return
	}
	t := tor.anyTopic(run.store.Image())
	if t == nil {
		return
	}
	p := tor.intn(len(t.Partitions))
	if leader := t.Partitions[p].Leader; tor.intn(10) > 0 && leader > 0 {
		if run = tor.nodes[leader-1].run.Load(); run == nil {
			return
		}
	}
	r, err := run.replicas.ByID(t.ID, int32(p))
	if err != nil {
		return
	}
	kind := tor.intn(100)
	wait := time.Duration(1+tor.intn(4000)) * time.Millisecond
	tor.ops.Go(func() {
		ctx, cancel := tor.withTimeout(tor.t.Context(), wait)
		defer cancel()
		tor.runOperation(ctx, r, kind)
	})
}

func (tor *torture) runOperation(ctx context.Context, r *Replica, kind int) {
	s := r.State()
	switch {
	case kind < 70:
		tor.append(ctx, r, s)
	case kind < 73:
		_, _ = r.ApplyRetention(ctx, persistence.RetentionPolicy{Millis: -1, Bytes: int64(tor.intn(2000))})
	case kind < 82:
		_, _ = r.SetMode(ctx, messages.Mode(1+tor.intn(3)))
	case kind < 90:
		_, _ = r.Truncate(ctx, max(0, s.End-int64(tor.intn(12))), testRemoval)
	case kind < 93:
		_, _, _ = r.RestartAt(ctx, max(0, s.End+int64(tor.intn(20))-5), testRemoval)
	case kind < 98:
		_ = r.FollowLogStart(ctx, s.LogStart+int64(tor.intn(8)), sourceDeleted)
	default:
		_ = r.Claim(ctx, s.LeaderEpoch)
	}
}

// append appends a batch, usually as the kind of writer (client, mirror or broker) that the
// partition currently accepts. It then overwrites the buffer to expose code that retains it.
func (tor *torture) append(ctx context.Context, r *Replica, s persistence.ReplicaState) {
	rs := make([]batch.Record, 1+tor.intn(4))
	for i := range rs {
		rs[i].Value = fmt.Appendf(nil, "%d %0*d", tor.intn(1<<30), tor.intn(200), i)
		// Advance the timestamp by one day per offset, so that the log rolls a segment about every
		// seven offsets.
		rs[i].Timestamp = tor.clock.began.AddDate(0, 0, int(s.End)).UnixMilli()
	}
	b := batch.Append(nil, batch.Plain(), rs...)
	var err error
	class := tor.intn(20)
	switch {
	case s.Mode == messages.ModeMirroring && class > 0:
		base := s.End + int64(tor.intn(2)*tor.intn(3))
		batch.SetOffsetAndEpoch(b, base, max(0, min(s.LeaderEpoch, int32(tor.intn(4)))))
		if r.Log().LatestEpoch() > 0 {
			batch.SetOffsetAndEpoch(b, base, s.LeaderEpoch)
		}
		_, err = r.AppendMirrorAt(ctx, s.Generation, s.End, b)
	case class < 6:
		_, err = r.AppendInternal(ctx, b)
	default:
		tor.produce(ctx, r, b)
		return
	}
	tor.finishAppend(r, b, err)
}

// produce appends up to three copies of b as one group of a client.
func (tor *torture) produce(ctx context.Context, r *Replica, b []byte) {
	appends := make([]*persistence.ClientAppend, 1+tor.intn(3))
	replicasMin := []int{0, 0, 0, 0, 2, 3}[tor.intn(6)]
	for i := range appends {
		appends[i] = &persistence.ClientAppend{
			Batches: slices.Clone(b), LeaderEpoch: messages.NoEpoch, MinReplicas: replicasMin,
		}
	}
	r.AppendClient(ctx, appends...)
	for _, a := range appends {
		tor.finishAppend(r, a.Batches, a.Err)
	}
}

func (tor *torture) finishAppend(r *Replica, b []byte, err error) {
	if err == nil {
		tor.checkAcknowledged(r.key, b)
	}
	for i := range b {
		b[i] = 0xee
	}
}

// truncateAndCrash races truncations with periodic checkpoints and then crashes the node. A
// periodic checkpoint that started before a truncation must not overwrite the truncation's
// checkpoint.
func (tor *torture) truncateAndCrash(n *tortureNode) {
	run := n.run.Load()
	if run == nil || n.unreachable() {
		return
	}
	var truncation []*Replica
	run.replicas.Range(func(r *Replica) bool {
		if r.Leads() {
			truncation = append(truncation, r)
		}
		return true
	})
	n.truncating.Store(true)
	for _, r := range truncation {
		tor.ops.Go(func() {
			ctx, cancel := tor.withTimeout(tor.t.Context(), 4*time.Second)
			defer cancel()
			for ctx.Err() == nil && n.truncating.Load() {
				tor.runOperation(ctx, r, 0)
				_, _ = r.SetMode(ctx, messages.ModeSealed)
				_, _ = r.Truncate(ctx, max(0, r.State().End-int64(1+tor.intn(8))), testRemoval)
				_, _ = r.SetMode(ctx, messages.ModeWritable)
			}
		})
	}
	tor.sleep(time.Duration(500+tor.intn(1500)) * time.Millisecond)
	n.crash()
	n.truncating.Store(false)
}

// split lets n add a shard while operations are in flight, whatever state the other nodes are in.
func (tor *torture) split(n *tortureNode) {
	run := n.run.Load()
	if run == nil || run.journal.Layout().Next() == testShardsMax {
		return
	}
	for range 10 {
		tor.startRandomOperation()
	}
	tor.ops.Go(func() {
		ctx, cancel := tor.withTimeout(tor.t.Context(), 2*time.Second)
		defer cancel()
		_ = run.journal.Split(ctx, run.journal.Layout().Next()) // the oracle sees whether the split was stored
	})
}

// rewindStream stops all nodes and replaces the tail of a stream with different messages. Every
// node must detect this and refuse to continue, or its logs would mix two histories.
func (tor *torture) rewindStream() {
	id := int32(tor.intn(testShards))
	st := tor.shared[id]
	st.mu.Lock()
	first := st.first
	last := st.first + uint64(len(st.stored))
	st.mu.Unlock()
	for _, n := range tor.nodes {
		last = min(last, n.run.Load().journal.Shard(id).Applied())
	}
	// The stream will be cut back to keep. Choose it so that every node has already applied some of
	// the messages that are lost.
	keep := last - 1 - uint64(tor.intn(20))
	if last < 22 || keep < first {
		return
	}
	tor.tracef(traceStep+"shard %d is rewound to %d", id, keep)
	before := make(map[messages.NodeID]map[messages.PartitionKey]journal.State)
	for _, n := range tor.nodes {
		states := make(map[messages.PartitionKey]journal.State)
		n.run.Load().forEachReplica(func(r *Replica) {
			if tor.shardOf(r.key) == id {
				states[r.key] = r.order.State()
			}
		})
		before[n.id] = states
		n.stop()
	}
	tor.rewound.Store(true)
	st.mu.Lock()
	other := journal.Message{Author: journal.Author{Node: 9, Incarnation: messages.NewTopicID()}}
	lost := len(st.stored) - int(keep-st.first) - 1
	st.stored = slices.Clone(st.stored[:len(st.stored)-lost])
	for range lost + tor.intn(5) {
		other.Number++
		st.stored = append(st.stored, other.AppendTo(nil))
	}
	clear(st.ids)
	st.mu.Unlock()
	tor.restartAll()
	tor.sleep(5 * time.Second)
	ctx, cancel := context.WithTimeout(tor.t.Context(), testkit.Timeout)
	defer cancel()
	for _, n := range tor.nodes {
		run := n.run.Load()
		if run == nil {
			continue
		}
		// A shard starts after the metadata has been read, and is isolated only some time later.
		checkIsolated := func() error {
			if !run.journal.Shard(id).Isolated() {
				return errors.New("it is not isolated")
			}
			return nil
		}
		if err := testkit.Poll(ctx, checkIsolated); err != nil {
			tor.errorf("node %d follows shard %d, which was rewound: %v", n.id, id, err)
		}
		run.forEachReplica(func(r *Replica) {
			was, ok := before[n.id][r.key]
			if !ok || r.order.(*replicatedOrderer).isBehind() {
				return
			}
			if now := r.order.State(); now != was || r.Leads() {
				tor.markFailed(r.key, r.tp.String())
				tor.errorf("node %d continued on a rewound journal: %s leads %t, %+v, was %+v",
					n.id, r.tp, r.Leads(), now, was)
			}
		})
	}
}
