package feed

// The target's operator moves replicas, and cordons and unregisters brokers, while the guest joins and leaves the same
// partitions. This file keeps the guest from undoing such a change, and reports what the change means for a handover.

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"kagami/fsm/protection"
	"kagami/internal/escape"
	"kagami/messages"
	"kagami/messages/targets"
)

// isMoving reports whether a reassignment is adding or removing hosts.
func isMoving(there targets.Partition, guest int32) bool {
	return len(without(slices.Concat(there.Adding, there.Removing), guest)) > 0
}

// checkJoin returns an error if the guest cannot be put in front of a partition's intended hosts. address is that of
// the target.
//
// A request that only reorders the replicas leaves a running reassignment as it is. After one that adds the guest,
// Kafka waits for the guest alone, and would remove the old replicas before the new ones have the records.
func checkJoin(view *targets.Snapshot, there targets.Partition, guest int32, address string) error {
	if cordoned := view.CordonedHosts(there, guest); len(cordoned) > 0 {
		return fmt.Errorf("the guest cannot join a partition while broker %d is cordoned; move the replica to "+
			"another broker, or remove cordoned.log.dirs there", cordoned[0])
	}
	for _, id := range without(there.Replicas, guest) {
		// It gives the stray back, and must not count as a host.
		if other := view.Brokers[id]; other.Guest && other.Live() {
			return fmt.Errorf("the target has assigned a partition to broker %d, which is the guest of "+
				"another mirror", id)
		}
	}

	addsGuest := !slices.Contains(there.Replicas, guest) || slices.Contains(there.Adding, guest)
	removesCopy := slices.ContainsFunc(without(there.Removing, guest), view.IsRegistered)
	if (addsGuest && removesCopy) || len(view.HostsOf(there, guest)) == 0 {
		plan := fmt.Sprintf(`{"partitions":[{"topic":%q,"partition":%d,"replicas":%s}]}`,
			there.Topic, there.Partition, strings.ReplaceAll(fmt.Sprint(there.Intended()), " ", ","))
		return fmt.Errorf("the guest cannot join a partition during its reassignment; wait for that, or cancel it "+
			"with echo %s > move.json && kafka-reassign-partitions.sh --bootstrap-server %s --cancel "+
			"--preserve-throttles --reassignment-json-file move.json",
			escape.Shell(plan), escape.Shell(address))
	}
	return nil
}

// describeReplicas returns notes about the topics that a handover leaves with other replicas than they should have.
// Their texts hold both before and after it.
func (p *pass) describeReplicas(topics iter.Seq[topic]) (notes []protection.Finding) {
	byText := map[string][]string{}
	for t := range topics {
		for tp := range t.partitions {
			for _, text := range p.replicaFaults(t, p.View.Partitions[tp]) {
				byText[text] = append(byText[text], t.Name)
			}
		}
	}
	for _, text := range slices.Sorted(maps.Keys(byText)) {
		notes = append(notes, protection.Finding{
			Kind:   protection.KindTargetReplicas,
			Topics: slices.Compact(byText[text]),
			Text:   text,
		})
	}
	return notes
}

func (p *pass) replicaFaults(t topic, there targets.Partition) (texts []string) {
	const repair = "with kafka-reassign-partitions.sh"
	view := p.View
	guest := p.guestID
	for _, id := range view.MissingHosts(there, guest) {
		texts = append(texts, fmt.Sprintf("the replicas on broker %d of the target are missing, because that broker "+
			"was unregistered; a handover leaves them out, so assign others %s", id, repair))
	}
	for _, id := range view.CordonedHosts(there, guest) {
		texts = append(texts, fmt.Sprintf("broker %d of the target is cordoned, so a handover leaves the guest, "+
			"broker %d, among the replicas; uncordon it or leave it out, and remove the guest %s", id, guest, repair))
	}
	if id, found := lostDestination(view, there, guest); found {
		texts = append(texts, fmt.Sprintf("a reassignment on the target cannot complete, because it was adding "+
			"broker %d when that was unregistered; cancel it and begin another %s", id, repair))
	}
	keepsOwnFactor := t.adopted != nil && !p.Stored.FixedReplication
	if !keepsOwnFactor && there.Leader == guest && len(there.Replicas)-1 < int(t.ReplicationFactor) {
		texts = append(texts, fmt.Sprintf("some partitions have fewer than %d replicas on the target's brokers; "+
			"assign more %s, or choose fewer with kagami target add --replication-factor", t.ReplicationFactor, repair))
	}
	return texts
}

// create adds the request that creates a topic.
func (a *Place) create(view *targets.Snapshot, guest int32, t messages.PlannedTopic) error {
	t.Replicas = PlaceTopic(view, guest, t)
	if t.Replicas == nil {
		return errors.New("a new topic needs a broker on the target that is registered and not cordoned; add or " +
			"uncordon one")
	}
	a.Create = append(a.Create, t)
	return nil
}

// grow adds the requests that give a topic its missing partitions.
func (a *Place) grow(view *targets.Snapshot, guest int32, t topic) error {
	if g, ok := planGrowth(view, guest, t); ok {
		a.Grow = append(a.Grow, g)
		return nil
	}

	first := view.Partitions[messages.TopicPartition{Topic: t.Name}]
	hosts := view.HostsOf(first, guest)
	canShrink := len(view.MissingHosts(first, guest)) > 0 && len(hosts) > 0 && !isMoving(first, guest)
	if canShrink && first.Replicas[0] == guest {
		a.join(first, guest, hosts)
	}
	return fmt.Errorf("the new partitions need %d brokers on the target that are registered and not cordoned; add or "+
		"uncordon one, or give partition 0 fewer replicas", len(without(first.Replicas, guest)))
}

func (a *Place) join(there targets.Partition, guest int32, hosts []int32) {
	replicas := slices.Concat([]int32{guest}, hosts)
	a.Join = append(a.Join, targets.Assignment{TopicPartition: there.TopicPartition, Replicas: replicas})
}

// lostDestination returns a host that was unregistered while a reassignment was adding it. Once the guest's next
// request has left that host out, Kafka lists it as both adding and removing, and waits forever even if the broker
// returns. The guest does not cancel the move, which could remove replicas that a handover needs.
func lostDestination(view *targets.Snapshot, there targets.Partition, guest int32) (host int32, found bool) {
	for _, id := range without(there.Adding, guest) {
		if !view.IsRegistered(id) || slices.Contains(there.Removing, id) {
			return id, true
		}
	}
	return 0, false
}
