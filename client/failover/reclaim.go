package failover

// This file has the part of a failover that concerns topics which have moved to another cluster. They stay read-only
// here, unless the operator gives that cluster up and reclaims them.

import (
	"context"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/messages"
)

func (o Options) reclaims() bool { return o.ToKagami && o.AcceptDataLoss && o.At == nil }

// findReclaimable returns the sorted topics of the operation that a stop or a return has left to another cluster.
func (op *operation) findReclaimable(ctx context.Context) []string {
	// Neither list is enough alone: the first needs the mirror's coordinator, and the second DESCRIBE_CONFIGS.
	moved := op.selected.Cycle.In(
		cycle.Releasing, cycle.Stranded, cycle.OnTarget, cycle.Returned, cycle.Relocated, cycle.Elsewhere)
	moved = slices.AppendSeq(moved, maps.Keys(op.findMoves(ctx, topicNames(op.selected))))
	slices.Sort(moved)
	return slices.DeleteFunc(slices.Compact(moved), op.skipsRetired)
}

// reclaim makes those topics writable here.
func (op *operation) reclaim(ctx context.Context) error {
	moved := op.findReclaimable(ctx)
	if len(moved) == 0 {
		return nil
	}
	_, err := op.dst.Target(ctx, messages.TargetRequest{
		Action: messages.TargetReclaim,
		Mirror: op.Mirror,
		Topics: moved,
	})
	return err
}

// skipsRetired reports whether a selected topic is retired, and nobody expects it to become writable.
func (op *operation) skipsRetired(topic string) bool {
	return op.leftAlone[topic] && op.selected.Cycle[topic].Has(cycle.Retired)
}

// createdAndReturned returns the selected topics that a return has moved away, and that are not in the mirror because
// they were created on this cluster. The status has no partitions for them.
func (op *operation) createdAndReturned() []string {
	members := topicNames(op.selected)
	return slices.DeleteFunc(op.selected.Cycle.Where(cycle.Position.HasReturned), func(topic string) bool {
		_, isMember := slices.BinarySearch(members, topic)
		return isMember || op.leftAlone[topic]
	})
}

// describeCreated returns a report's rows for those of them that the operation reclaims.
func (op *operation) describeCreated(ctx context.Context) (rows []TopicReport) {
	topics := op.createdAndReturned()
	if !op.reclaims() || len(topics) == 0 {
		return nil
	}
	described, _ := kadm.NewClient(op.dst.Kgo()).ListTopics(ctx, topics...) // only the counts depend on it
	for _, topic := range topics {
		partitions := len(described[topic].Partitions)
		rows = append(rows, TopicReport{Name: topic, Partitions: partitions, Missing: -1, OffsetsAgeMillis: -1})
	}
	return rows
}

// findReadOnly returns the reason for each selected topic that stays read-only after the failover's stop.
func (op *operation) findReadOnly(ctx context.Context) map[string]string {
	found, _ := op.findMovedAway(ctx, op.selected) // a failover does not depend on this check
	if op.reclaims() || op.To != "" || op.selected.Return == nil {
		return found
	}
	for _, topic := range op.createdAndReturned() {
		if !op.selected.Cycle[topic].Has(cycle.Retired) {
			found[topic] = describeMove(op.selected.Return.ClusterID)
		}
	}
	return found
}

// predictReadOnly is like findReadOnly before the stop.
func (op *operation) predictReadOnly(ctx context.Context) map[string]string {
	command := cycle.ToKagami
	if op.reclaims() {
		command = cycle.Reclaim
	}
	found := op.findReadOnly(ctx)
	maps.DeleteFunc(found, func(topic, _ string) bool {
		p, isKnown := op.selected.Cycle[topic]
		return op.ToKagami && (!isKnown || cycle.Decide(p, command).Accepts())
	})
	return found
}

// withoutEarlierStops returns m without the losses and offset jumps of the topics that this or an earlier operation
// takes back from a lost cluster. Those figures belong to an earlier stop, and do not cover what that cluster has
// accepted since.
func (op *operation) withoutEarlierStops(m client.MirrorStatus) client.MirrorStatus {
	// The partitions do not report this operation in a dry run, or before their leaders have the new metadata.
	takesBack := map[string]bool{}
	if op.reclaims() {
		for _, topic := range stoppedTopics(op.selected) {
			state := op.selected.Cycle[topic].State
			takesBack[topic] = state != cycle.Moving && state.Writes() != cycle.Kagami
		}
	}
	m.Details = slices.Clone(m.Details)
	for i, p := range m.Details {
		if p.Reclaimed || takesBack[p.Topic] {
			m.Details[i].Stop = &messages.StopRecord{Lag: -1, LagAgeMillis: -1}
			m.Details[i].Jump = messages.OffsetJump{}
		}
	}
	return m
}

// describeMove says why a topic is read-only here, given the ID of the cluster to which it has moved.
func describeMove(cluster string) string {
	return "writing has moved to the cluster " + cluster + ". Only if that cluster is lost, kagami failover " +
		"--to kagami --accept-data-loss makes a topic writable here, without any record that it has accepted"
}
