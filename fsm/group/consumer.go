package group

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/groups"
)

// These are the states that only consumer-protocol groups have. Any change of members,
// subscriptions or topics returns the group to Assigning.
//
//	Empty -> Assigning -> Reconciling -> Stable
const (
	assigning   = "Assigning"   // The target assignment is older than the group epoch.
	reconciling = "Reconciling" // Some member does not have its target assignment yet.
)

// partition identifies a partition by topic ID, as assignments do.
type partition struct {
	topic  messages.TopicID
	number int32
}

func comparePartitions(a, b partition) int {
	return cmp.Or(bytes.Compare(a.topic[:], b.topic[:]), cmp.Compare(a.number, b.number))
}

// partitionEpochs maps a member's partitions to the member epoch in which each was assigned.
type partitionEpochs map[partition]int32

func (e partitionEpochs) sorted() []partition {
	return slices.SortedFunc(maps.Keys(e), comparePartitions)
}

// toRecord converts e to its stored form.
func (e partitionEpochs) toRecord() []groups.TopicPartitions {
	var out []groups.TopicPartitions
	for _, p := range e.sorted() {
		out = appendPartition(out, p)
		last := &out[len(out)-1]
		last.Epochs = append(last.Epochs, e[p])
	}
	return out
}

// sameKeys reports whether e and other contain the same partitions, ignoring epochs.
func (e partitionEpochs) sameKeys(other partitionEpochs) bool {
	return len(e) == len(other) && e.isSubsetOf(other)
}

func newPartitionEpochs(partitions []groups.TopicPartitions, epoch int32) partitionEpochs {
	out := partitionEpochs{}
	for _, t := range partitions {
		for i, n := range t.Partitions {
			out[partition{t.Topic, n}] = epoch
			if t.Epochs != nil {
				out[partition{t.Topic, n}] = t.Epochs[i]
			}
		}
	}
	return out
}

// topicPartitions groups sorted partitions by topic.
func topicPartitions(sorted []partition) []groups.TopicPartitions {
	out := []groups.TopicPartitions{}
	for _, p := range sorted {
		out = appendPartition(out, p)
	}
	return out
}

// appendPartition adds p to the last topic of the list, or as a new topic if that is another one.
func appendPartition(list []groups.TopicPartitions, p partition) []groups.TopicPartitions {
	if n := len(list); n == 0 || list[n-1].Topic != p.topic {
		list = append(list, groups.TopicPartitions{Topic: p.topic})
	}
	last := &list[len(list)-1]
	last.Partitions = append(last.Partitions, p.number)
	return list
}

// consumer holds the membership and assignments of a consumer-protocol group (KIP-848). Everything
// except topicsVersion and the members' deadlines is persisted.
type consumer struct {
	epoch       int32 // The group epoch, bumped when members, subscriptions or topics change.
	hash        int64 // A hash of the subscribed topics' metadata at the last group epoch bump.
	targetEpoch int32 // The group epoch of the target assignment.
	targetAt    int64 // When the target assignment was computed, in Unix milliseconds, or 0.
	members     map[string]*consumerMember
	statics     map[string]string // Maps instance IDs to member IDs.
	targets     map[string][]partition
	// The ID of the member that has each partition, kept until that member has revoked it.
	owners  map[partition]string
	regexes map[string]groups.Regex
	// topicsVersion is the version of the cluster's topic metadata (Topics.Version) at the last
	// check for changes to the subscribed topics, or -1 if there was no check yet.
	topicsVersion int64
}

func newConsumer() *consumer {
	return &consumer{
		epoch:   1, // As in Kafka, a new group has epoch 1, and the first join bumps it to 2.
		members: map[string]*consumerMember{}, statics: map[string]string{}, targets: map[string][]partition{},
		owners: map[partition]string{}, regexes: map[string]groups.Regex{}, topicsVersion: -1,
	}
}

// assignmentState is a member's progress towards its target assignment.
type assignmentState struct {
	epoch, previous int32
	stage           groups.MemberStage
	assigned        partitionEpochs // The partitions that the member may consume.
	revoking        partitionEpochs // The partitions that the member must revoke before its epoch advances.
}

// owned returns the assigned partitions plus those still being revoked.
func (s assignmentState) owned() partitionEpochs {
	out := partitionEpochs{}
	maps.Copy(out, s.assigned)
	maps.Copy(out, s.revoking)
	return out
}

func (s assignmentState) equal(o assignmentState) bool {
	return s.epoch == o.epoch && s.previous == o.previous && s.stage == o.stage && maps.Equal(s.assigned, o.assigned) &&
		maps.Equal(s.revoking, o.revoking)
}

func (s assignmentState) toRecord(group, member string) groups.Record {
	return groups.Record{Group: group, Member: member, Kind: groups.KindCurrent, Current: &groups.Current{
		Epoch: s.epoch, Previous: s.previous, State: s.stage, Assigned: s.assigned.toRecord(),
		Revoking: s.revoking.toRecord(),
	}}
}

// epochRecord returns the record of the group epoch. See [consumer] for hash.
func (g *group) epochRecord(epoch int32, hash int64) groups.Record {
	value := &groups.ConsumerGroup{Epoch: epoch, Hash: hash}
	return groups.Record{Group: g.id, Kind: groups.KindConsumer, Consumer: value}
}

// targetEpochRecord returns the record which says that the target assignment was computed for a group epoch.
func (g *group) targetEpochRecord(epoch int32, now int64) groups.Record {
	value := &groups.TargetEpoch{Epoch: epoch, Millis: now}
	return groups.Record{Group: g.id, Kind: groups.KindTargetEpoch, TargetEpoch: value}
}

// targetRecord returns the record of a member's sorted target assignment.
func (g *group) targetRecord(member string, target []partition) groups.Record {
	value := &groups.Target{Partitions: topicPartitions(target)}
	return groups.Record{Group: g.id, Member: member, Kind: groups.KindTarget, Target: value}
}

// consumerMember is a member of a consumer-protocol group. Deadlines are in Unix milliseconds.
type consumerMember struct {
	assignmentState
	id   string
	info groups.ConsumerMember

	expires  int64 // When the member's session expires unless it sends a heartbeat.
	revokeBy int64 // The deadline for revoking partitions, or 0.
	// rejoinBy is the deadline for a classic member's next JoinGroup or SyncGroup, or 0.
	rejoinBy int64
}

func (m *consumerMember) usesClassicProtocol() bool { return m.info.Classic != nil }

func (con *consumer) sortedMembers() []*consumerMember {
	out := make([]*consumerMember, 0, len(con.members))
	for _, id := range sortedKeys(con.members) {
		out = append(out, con.members[id])
	}
	return out
}

func (con *consumer) state() string {
	if len(con.members) == 0 {
		return Empty.String()
	}
	if con.epoch > con.targetEpoch {
		return assigning
	}
	for _, m := range con.members {
		if m.stage != groups.StageStable || m.epoch != con.targetEpoch {
			return reconciling
		}
	}
	return Stable.String()
}

func (con *consumer) apply(r groups.Record) {
	switch r.Kind {
	case groups.KindConsumer:
		con.epoch = r.Consumer.Epoch
		con.hash = r.Consumer.Hash
	case groups.KindConsumerMember:
		if r.Tombstone {
			con.deleteMember(r.Member)
			return
		}
		m := con.getOrCreateMember(r.Member)
		m.info = *r.ConsumerMember
		if m.info.Instance != "" {
			con.statics[m.info.Instance] = m.id
		}
	case groups.KindTargetEpoch:
		con.targetEpoch = 0
		con.targetAt = 0
		if !r.Tombstone {
			con.targetEpoch = r.TargetEpoch.Epoch
			con.targetAt = r.TargetEpoch.Millis
		}
	case groups.KindTarget:
		delete(con.targets, r.Member)
		if !r.Tombstone {
			con.targets[r.Member] = newPartitionEpochs(r.Target.Partitions, 0).sorted()
		}
	case groups.KindCurrent:
		if !r.Tombstone {
			m := con.getOrCreateMember(r.Member)
			con.setAssignment(m, assignmentState{
				epoch: r.Current.Epoch, previous: r.Current.Previous, stage: r.Current.State,
				assigned: newPartitionEpochs(r.Current.Assigned, r.Current.Epoch),
				revoking: newPartitionEpochs(r.Current.Revoking, r.Current.Previous),
			})
		} else if m := con.members[r.Member]; m != nil {
			con.setAssignment(m, assignmentState{epoch: groups.EpochLeave, previous: groups.EpochLeave})
		}
	case groups.KindRegex:
		delete(con.regexes, r.Pattern)
		if !r.Tombstone {
			con.regexes[r.Pattern] = *r.Regex
		}
	case groups.KindConsumerPartitions, groups.KindOffset, groups.KindGroup, groups.KindShare,
		groups.KindSharePartitions, groups.KindShareMember:
	}
}

// getOrCreateMember returns a member, creating it if needed, because its records can be replayed in any
// order.
func (con *consumer) getOrCreateMember(id string) *consumerMember {
	m := con.members[id]
	if m == nil {
		m = &consumerMember{id: id}
		con.members[id] = m
	}
	return m
}

func (con *consumer) deleteMember(id string) {
	m := con.members[id]
	if m == nil {
		return
	}
	con.setAssignment(m, assignmentState{})
	if con.statics[m.info.Instance] == id {
		delete(con.statics, m.info.Instance)
	}
	delete(con.members, id)
}

// setAssignment updates a member's assignment and the index of partition owners.
func (con *consumer) setAssignment(m *consumerMember, s assignmentState) {
	for _, h := range []partitionEpochs{m.assigned, m.revoking} {
		for p := range h {
			if con.owners[p] == m.id {
				delete(con.owners, p)
			}
		}
	}
	m.assignmentState = s
	for _, h := range []partitionEpochs{s.assigned, s.revoking} {
		for p := range h {
			con.owners[p] = m.id
		}
	}
}

// isAvailableTo reports whether no other member owns the partition.
func (con *consumer) isAvailableTo(p partition, member string) bool {
	owner, taken := con.owners[p]
	return !taken || owner == member
}

// preferredAssignor returns the assignor in known that most members prefer. If no member has a
// preference, it returns known[0].
func (con *consumer) preferredAssignor(known []string) string {
	votes := map[string]int{}
	for _, m := range con.members {
		if m.info.Assignor != "" {
			votes[m.info.Assignor]++
		}
	}
	best := ""
	for _, name := range known {
		if votes[name] > votes[best] || best == "" {
			best = name
		}
	}
	return best
}
