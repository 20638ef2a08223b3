package handback

// A handback's lock also rejects transaction markers, and Kafka's coordinator does not send a marker again after that
// error. The transactional ID of an application that tries to write too early then stays in PrepareAbort, and cannot be
// used until a coordinator loads it again. See docs/design/handback.md.

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/fetch/target"
	"kagami/messages"
)

const (
	// markerPatience is how long a transaction may wait for its markers before it counts as stuck.
	markerPatience = 2 * time.Second
	// reloadPatience is how long a new coordinator may take to load its partition and write the markers.
	reloadPatience = 30 * time.Second
	// retryPatience is how long a broker or controller that does not respond delays the end of the handback.
	retryPatience = 10 * time.Second
)

// completeTransactions makes the target complete the transactions that the lock on topics has left stuck. It adds to
// change what the operator has to do about those that remain.
func (r *run) completeTransactions(ctx context.Context, topics []messages.HandbackTopic, change *messages.ChangeHandback) error {
	notef := func(format string, args ...any) { change.Notes = append(change.Notes, fmt.Sprintf(format, args...)) }
	stuck, err := r.findStuckTransactions(ctx, topicNames(topics))
	if err != nil {
		notef("cannot check the target for transactional IDs that are stuck in PrepareAbort or PrepareCommit; restart the coordinator of any that is: %s", describe(err))
	}
	locked := slices.DeleteFunc(slices.Clone(topics), func(t messages.HandbackTopic) bool { return !t.LeftLocked })
	if ids := stuck.In(topicNames(locked)); len(ids) > 0 {
		notef("these transactional IDs cannot be used until a new handback finishes, or until you unlock their topics and restart their coordinators: %s", shortList(ids))
		maps.DeleteFunc(stuck, func(id string, _ []string) bool { return slices.Contains(ids, id) })
	}
	if len(stuck) == 0 {
		return nil
	}
	view := target.NewMetadata(r.controller, r.Clock, []string{messages.TransactionStateTopic}, r.guest.BrokerID)
	if err := view.CatchUp(ctx); err != nil {
		return err
	}
	patience := markerPatience
	for _, shard := range transactionShards(view, stuck) {
		next := slices.IndexFunc(shard.Replicas, func(id int32) bool { return id != shard.Leader && slices.Contains(shard.ISR, id) })
		if next < 0 || len(shard.Adding)+len(shard.Removing) > 0 || ctx.Err() != nil {
			continue
		}
		patience = reloadPatience
		if err := r.moveLeadership(ctx, shard, next); err != nil {
			notef("cannot move the leadership of %s, whose replicas should be %v: %s", shard.TopicPartition, shard.Replicas, describe(err))
		}
	}
	if stuck = r.awaitMarkers(ctx, stuck, patience); len(stuck) == 0 {
		return nil
	}
	if err := view.CatchUp(ctx); err != nil {
		return err
	}
	brokers := map[int32]bool{}
	for _, shard := range transactionShards(view, stuck) {
		brokers[shard.Leader] = true
	}
	change.StuckCoordinators = slices.Sorted(maps.Keys(brokers))
	notef("these transactional IDs wait for markers, and cannot be used until you restart the target's broker(s) %v: %s", change.StuckCoordinators, shortList(slices.Sorted(maps.Keys(stuck))))
	return nil
}

// findStuckTransactions returns all transactions that keep waiting for markers, provided that one of them does so in the
// topics. A coordinator sends the markers of several transactions in one request, and drops them all if one is rejected.
func (r *run) findStuckTransactions(ctx context.Context, topics []string) (target.Transactions, error) {
	bounded, cancel := context.WithTimeoutCause(ctx, retryPatience, messages.ErrTimedOut)
	defer cancel()
	waiting, err := r.cluster.Transactions(bounded, target.PrepareAbort, target.PrepareCommit)
	for err != nil && r.Clock.Sleep(bounded, pollInterval) == nil {
		waiting, err = r.cluster.Transactions(bounded, target.PrepareAbort, target.PrepareCommit)
	}
	if len(waiting.In(topics)) > 0 {
		waiting = r.awaitMarkers(ctx, waiting, markerPatience)
	}
	if len(waiting.In(topics)) == 0 {
		return nil, err
	}
	return waiting, err
}

// awaitMarkers returns those of the transactions that were still waiting for markers at every look for the given time.
func (r *run) awaitMarkers(ctx context.Context, waiting target.Transactions, patience time.Duration) target.Transactions {
	ctx, cancel := context.WithTimeoutCause(ctx, patience, messages.ErrTimedOut)
	defer cancel()
	for len(waiting) > 0 && r.Clock.Sleep(ctx, pollInterval) == nil {
		if now, err := r.cluster.DescribeTransactions(ctx, slices.Collect(maps.Keys(waiting)), target.PrepareAbort, target.PrepareCommit); err == nil {
			waiting = now
		}
	}
	return waiting
}

// transactionShards returns the target's partitions of __transaction_state that hold the transactions.
func transactionShards(view *target.Metadata, transactions target.Transactions) []target.Partition {
	topic, _ := view.Topic(messages.TransactionStateTopic)
	shards := map[int32]bool{}
	for id := range transactions {
		shards[messages.CoordinatorShard(id, max(1, topic.Partitions))] = true
	}
	return view.Partitions(func(p target.Partition) bool { return shards[p.Partition] })
}

// moveLeadership makes the replica with the index next the leader of one of the target's own partitions. The replicas
// get their order back, even if ctx ends, so the target's leader balancing undoes the move later.
func (r *run) moveLeadership(ctx context.Context, p target.Partition, next int) error {
	assign := func(ctx context.Context, replicas []int32) error {
		return r.controller.Reassign(ctx, []target.Assignment{{TopicPartition: p.TopicPartition, Replicas: replicas}})[0]
	}
	err := assign(ctx, slices.Concat(p.Replicas[next:], p.Replicas[:next]))
	if err == nil {
		err = r.controller.ElectPreferred(ctx, []messages.TopicPartition{p.TopicPartition})[0]
	}
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), retryPatience, messages.ErrTimedOut)
	defer cancel()
	restoreErr := assign(ctx, p.Replicas)
	for restoreErr != nil && r.Clock.Sleep(ctx, pollInterval) == nil {
		restoreErr = assign(ctx, p.Replicas)
	}
	return cmp.Or(err, restoreErr)
}
