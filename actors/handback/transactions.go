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

	"go.uber.org/zap"

	"kagami/fetch/target"
	"kagami/messages"
)

const (
	// markerPatience is how long a transaction may wait for its markers before it counts as stuck.
	markerPatience = 2 * time.Second
	// reloadPatience is how long a new coordinator may take to load its partition and write the markers.
	reloadPatience = 30 * time.Second
)

// completeTransactions makes the target complete the transactions whose markers the lock has rejected in topics, which
// must be unlocked. It adds to change what the operator has to do about those that stay stuck.
func (r *run) completeTransactions(ctx context.Context, topics []string, change *messages.ChangeHandback) error {
	bounded, cancel := context.WithTimeoutCause(ctx, statusTimeout, messages.ErrTimedOut)
	defer cancel()
	stuck, err := r.cluster.Transactions(bounded, topics, target.PrepareAbort, target.PrepareCommit)
	if err != nil { // a broker that does not respond must not hold up the handback
		change.Notes = append(change.Notes, "cannot check the target for transactional IDs that are stuck in PrepareAbort; if one is, restart its coordinator: "+describe(err))
	}
	if stuck = r.awaitMarkers(ctx, stuck, topics, markerPatience); len(stuck) == 0 {
		return nil
	}
	view := target.NewMetadata(r.controller, r.Clock, []string{messages.TransactionStateTopic}, r.guest.BrokerID)
	if err := view.CatchUp(ctx); err != nil {
		return err
	}
	var moved []string
	for shard, ids := range byTransactionShard(view, stuck) {
		now, _ := view.Partition(shard)
		if err := r.moveLeadership(ctx, now); err != nil {
			r.log.Warn("cannot move the coordinator of stuck transactions", zap.Stringer(messages.FieldPartition, shard), zap.Error(err))
			continue
		}
		moved = append(moved, ids...)
	}
	stuck = slices.DeleteFunc(stuck, func(id string) bool { return slices.Contains(moved, id) })
	stuck = append(stuck, r.awaitMarkers(ctx, moved, topics, reloadPatience)...)
	if err := view.CatchUp(ctx); err != nil || len(stuck) == 0 {
		return err
	}
	brokers := map[int32]bool{}
	for shard := range byTransactionShard(view, stuck) {
		now, _ := view.Partition(shard)
		brokers[now.Leader] = true
	}
	change.StuckCoordinators = slices.Sorted(maps.Keys(brokers))
	change.Notes = append(change.Notes, fmt.Sprintf(
		"the lock has rejected the markers of these transactional IDs, which cannot be used until you restart the target's broker(s) %v: %s", change.StuckCoordinators, shortList(stuck)))
	return nil
}

// awaitMarkers returns those of the transactional IDs that have been waiting for markers in topics at every look for the
// given time.
func (r *run) awaitMarkers(ctx context.Context, ids, topics []string, patience time.Duration) []string {
	ctx, cancel := context.WithTimeoutCause(ctx, patience, messages.ErrTimedOut)
	defer cancel()
	for len(ids) > 0 && r.Clock.Sleep(ctx, pollInterval) == nil {
		if waiting, err := r.cluster.FilterTransactions(ctx, ids, topics, target.PrepareAbort, target.PrepareCommit); err == nil {
			ids = waiting
		}
	}
	return ids
}

// byTransactionShard groups transactional IDs by their partition of the target's __transaction_state.
func byTransactionShard(view *target.Metadata, ids []string) map[messages.TopicPartition][]string {
	topic, _ := view.Topic(messages.TransactionStateTopic)
	shards := map[messages.TopicPartition][]string{}
	for _, id := range ids {
		shard := messages.TopicPartition{Topic: messages.TransactionStateTopic, Partition: messages.CoordinatorShard(id, max(1, topic.Partitions))}
		shards[shard] = append(shards[shard], id)
	}
	return shards
}

// moveLeadership makes another in-sync replica the leader of one of the target's own partitions. The replicas get their
// order back, so the target's leader balancing undoes the move later.
func (r *run) moveLeadership(ctx context.Context, now target.Partition) error {
	next := slices.IndexFunc(now.Replicas, func(id int32) bool { return id != now.Leader && slices.Contains(now.ISR, id) })
	if next < 0 || len(now.Adding)+len(now.Removing) > 0 {
		return fmt.Errorf("%s has no other replica in sync, or is being reassigned", now.TopicPartition)
	}
	// An abort must not leave the replicas in the other order.
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), statusTimeout, messages.ErrTimedOut)
	defer cancel()
	assign := func(replicas []int32) error {
		return r.controller.Reassign(ctx, []target.Assignment{{TopicPartition: now.TopicPartition, Replicas: replicas}})[0]
	}
	err := assign(slices.Concat(now.Replicas[next:], now.Replicas[:next]))
	if err == nil {
		err = r.controller.ElectPreferred(ctx, []messages.TopicPartition{now.TopicPartition})[0]
	}
	return cmp.Or(err, assign(now.Replicas))
}
