package feed

// This file models Kafka's controller and followers, as far as a feed depends on them. Each batch has one record.

import (
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/targets"
)

const (
	guestID     = 100
	modelMinISR = 2
	oneDay      = "86400000"
)

var (
	hostIDs     = []int32{1, 2, 3}
	errRejected = errors.New("rejected")
)

type record struct {
	value string
	epoch int32
}

func (r record) encode(offset int64) []byte {
	b := batch.Single(0, nil, []byte(r.value))
	batch.SetOffsetAndEpoch(b, offset, r.epoch)
	return b
}

type replicaLog struct {
	records       []record
	highWatermark int64
	// removedBelow is the end of the records that retention has deleted, or that compaction may have removed.
	removedBelow int64
	// ledIn is the epoch in which the broker has led without appending, or 0. Kafka reports it as the log's latest
	// epoch.
	ledIn int32
}

func (l *replicaLog) end() int64 { return int64(len(l.records)) }

func (l *replicaLog) values() (values []string) {
	for _, r := range l.records {
		values = append(values, r.value)
	}
	return values
}

func (l *replicaLog) committed() HostLog {
	return HostLog{
		End: l.highWatermark, Read: func(offset int64, _ int32) ([]byte, error) {
			return l.records[offset].encode(offset), nil
		},
	}
}

func (l *replicaLog) lastEpoch() int32 {
	switch {
	case l.ledIn > 0:
		return l.ledIn
	case len(l.records) == 0:
		return messages.NoEpoch
	}
	return l.records[len(l.records)-1].epoch
}

func (l *replicaLog) truncate(end int64) {
	l.records = l.records[:end:end]
	l.highWatermark = min(l.highWatermark, end)
	l.ledIn = 0
}

// truncateTo reacts to a diverging epoch (KIP-595).
func (l *replicaLog) truncateTo(epoch int32, leaderEnd int64) {
	end := l.end()
	for end > 0 && l.records[end-1].epoch > epoch {
		end--
	}
	if end == 0 || l.records[end-1].epoch == epoch {
		end = min(end, leaderEnd)
	}
	l.truncate(end)
}

// follow copies another host's log. Like Kafka, it takes records with the same offset and epoch to be the same.
func (l *replicaLog) follow(leader *replicaLog) {
	end := min(l.end(), leader.end())
	for end > 0 && l.records[end-1].epoch != leader.records[end-1].epoch {
		end--
	}
	l.truncate(end)
	l.records = append(l.records, leader.records[end:]...)
	l.highWatermark = leader.highWatermark
}

type kafkaModel struct {
	brokers    map[int32]targets.Broker
	topics     map[string]targets.Topic
	partitions map[messages.TopicPartition]targets.Partition
	logs       map[targets.Replica]*replicaLog
	offsets    map[messages.TopicPartition]int64 // of the only group
	originals  map[string]targets.Original
	acls       map[messages.ACL]bool
	counter    int64 // for broker epochs and topic IDs
}

func newKafkaModel() *kafkaModel {
	k := &kafkaModel{
		brokers: map[int32]targets.Broker{}, topics: map[string]targets.Topic{},
		partitions: map[messages.TopicPartition]targets.Partition{},
		logs:       map[targets.Replica]*replicaLog{}, offsets: map[messages.TopicPartition]int64{},
		originals: map[string]targets.Original{}, acls: map[messages.ACL]bool{},
	}
	for _, id := range hostIDs {
		k.register(id)
		k.setFenced(id, false)
	}
	return k
}

func (k *kafkaModel) snapshot() *targets.Snapshot {
	s := &targets.Snapshot{
		Brokers: maps.Clone(k.brokers), Topics: maps.Clone(k.topics), Partitions: maps.Clone(k.partitions),
		Names: map[messages.TopicID]string{},
	}
	for name, t := range k.topics {
		s.Names[t.ID] = name
	}
	return s
}

func (k *kafkaModel) sortedPartitions() []targets.Partition {
	return slices.SortedFunc(maps.Values(k.partitions), func(a, b targets.Partition) int {
		return a.Compare(b.TopicPartition)
	})
}

func (k *kafkaModel) log(r targets.Replica) *replicaLog {
	if k.logs[r] == nil {
		k.logs[r] = &replicaLog{}
	}
	return k.logs[r]
}

// inSync returns the logs of the hosts that could be elected.
func (k *kafkaModel) inSync(tp messages.TopicPartition) (logs []*replicaLog) {
	for _, id := range without(k.partitions[tp].ISR, guestID) {
		logs = append(logs, k.log(k.partitions[tp].ReplicaOn(id)))
	}
	return logs
}

func (k *kafkaModel) register(id int32) targets.Registration {
	k.counter++
	k.brokers[id] = targets.Broker{
		Registration: targets.Registration{BrokerID: id, Epoch: k.counter},
		Endpoints:    []targets.Endpoint{{}}, Fenced: true,
		Guest: id == guestID,
	}
	return k.brokers[id].Registration
}

func (k *kafkaModel) unregister(id int32) {
	k.setFenced(id, true)
	delete(k.brokers, id)
}

func (k *kafkaModel) changeBroker(id int32, change func(*targets.Broker)) {
	b := k.brokers[id]
	change(&b)
	k.brokers[id] = b
}

func (k *kafkaModel) cordon(id int32) {
	k.changeBroker(id, func(b *targets.Broker) {
		b.Directories = []messages.TopicID{{1}}
		b.CordonedDirectories = b.Directories
	})
}

// refuses reports whether an assignment is empty, or names a broker that is unregistered or cordoned.
func (k *kafkaModel) refuses(replicas []int32) bool {
	return len(replicas) == 0 || slices.ContainsFunc(replicas, func(id int32) bool {
		b, registered := k.brokers[id]
		return !registered || b.Cordoned()
	})
}

func (k *kafkaModel) grow(g Growth) error {
	first := k.partitions[messages.TopicPartition{Topic: g.Topic}]
	isInvalid := func(replicas []int32) bool { return k.refuses(replicas) || len(replicas) != len(first.Replicas) }
	if k.topics[g.Topic].Partitions+int32(len(g.Replicas)) != g.Count || slices.ContainsFunc(g.Replicas, isInvalid) {
		return errRejected
	}
	k.addPartitions(g.Topic, g.Replicas)
	return nil
}

func (k *kafkaModel) setFenced(id int32, fenced bool) {
	b, registered := k.brokers[id]
	if !registered || b.Fenced == fenced {
		return
	}
	b.Fenced = fenced
	k.brokers[id] = b
	for _, p := range k.sortedPartitions() {
		if fenced && len(p.ISR) > 1 {
			p.ISR = without(p.ISR, id)
		}
		k.update(p)
	}
}

// update completes a partition's reassignment if it can, elects a leader if it needs one, and stores it.
func (k *kafkaModel) update(p targets.Partition) {
	old := k.partitions[p.TopicPartition]
	wanted := p.Intended()
	isr := slices.DeleteFunc(slices.Clone(p.ISR), func(id int32) bool { return !slices.Contains(wanted, id) })
	added := !slices.ContainsFunc(p.Adding, func(id int32) bool { return !slices.Contains(isr, id) })
	if added && len(isr) > 0 && (len(p.Removing) <= len(p.Adding) || len(isr) == len(wanted)) {
		p.Replicas = wanted
		p.ISR = isr
		p.Adding = nil
		p.Removing = nil
	}
	canLead := func(id int32) bool { return slices.Contains(p.ISR, id) && k.brokers[id].Live() }
	if !canLead(p.Leader) {
		p.Leader = -1
		if at := slices.IndexFunc(p.Replicas, canLead); at >= 0 {
			p.Leader = p.Replicas[at]
		}
	}
	if p.Leader == old.Leader && slices.Equal(p.ISR, old.ISR) && slices.Equal(p.Replicas, old.Replicas) &&
		slices.Equal(p.Removing, old.Removing) {
		return
	}
	p.PartitionEpoch++
	if p.Leader != old.Leader || len(p.Replicas) < len(old.Replicas) {
		p.LeaderEpoch++
		k.log(p.LeaderReplica()).ledIn = p.LeaderEpoch
	}
	k.partitions[p.TopicPartition] = p
}

func (k *kafkaModel) createTopic(name string, configs map[string]string, assignments ...[]int32) error {
	isInvalid := func(replicas []int32) bool {
		return k.refuses(replicas) ||
			!slices.ContainsFunc(replicas, func(id int32) bool { return k.brokers[id].Live() })
	}
	if _, exists := k.topics[name]; exists || len(assignments) == 0 || slices.ContainsFunc(assignments, isInvalid) {
		return errRejected
	}
	k.counter++
	k.topics[name] = targets.Topic{
		ID: messages.TopicID{0: 1, 14: byte(k.counter >> 8), 15: byte(k.counter)}, Configs: configs,
	}
	k.addPartitions(name, assignments)
	return nil
}

func (k *kafkaModel) addPartitions(name string, assignments [][]int32) {
	t := k.topics[name]
	for _, replicas := range assignments {
		p := targets.Partition{
			TopicPartition: messages.TopicPartition{Topic: name, Partition: t.Partitions}, TopicID: t.ID,
			Replicas: replicas,
		}
		p.ISR = slices.DeleteFunc(slices.Clone(replicas), func(id int32) bool { return !k.brokers[id].Live() })
		p.Leader = p.ISR[0]
		k.partitions[p.TopicPartition] = p
		t.Partitions++
	}
	k.topics[name] = t
}

func (k *kafkaModel) deleteTopic(name string) {
	delete(k.topics, name)
	delete(k.originals, name)
	maps.DeleteFunc(k.partitions, func(tp messages.TopicPartition, _ targets.Partition) bool {
		return tp.Topic == name
	})
	maps.DeleteFunc(k.offsets, func(tp messages.TopicPartition, _ int64) bool { return tp.Topic == name })
}

func (k *kafkaModel) setConfigs(changes ConfigChanges) {
	for name, values := range changes {
		t, exists := k.topics[name]
		if !exists {
			continue
		}
		t.Configs = maps.Clone(t.Configs)
		for key, value := range values {
			delete(t.Configs, key)
			if value != nil {
				t.Configs[key] = *value
			}
		}
		k.topics[name] = t
	}
}

func (k *kafkaModel) unlock(name string) {
	k.setConfigs(ConfigChanges{name: k.originals[name].Unlock(k.topics[name].Configs)})
}

// removable reports whether a topic's configs let a broker remove a record of the given age.
func removable(configs map[string]string, age time.Duration) bool {
	if configs["cleanup.policy"] == "compact" {
		lag, _ := strconv.ParseInt(configs["min.compaction.lag.ms"], 10, 64)
		return age.Milliseconds() > lag
	}
	retention, err := strconv.ParseInt(configs["retention.ms"], 10, 64)
	return err == nil && retention >= 0 && age.Milliseconds() > retention
}

// clean lets every running host apply its topics' current configs.
func (k *kafkaModel) clean(ageOf func(value string) time.Duration) {
	for r, l := range k.logs {
		isRunning := k.brokers[r.Broker].Live()
		for isRunning && l.removedBelow < l.highWatermark &&
			removable(k.topics[r.Topic].Configs, ageOf(l.records[l.removedBelow].value)) {
			l.removedBelow++
		}
	}
}

func (k *kafkaModel) reassign(a targets.Assignment) error {
	p, exists := k.partitions[a.TopicPartition]
	notIn := func(ids, others []int32) []int32 {
		return slices.DeleteFunc(slices.Clone(ids), func(id int32) bool { return slices.Contains(others, id) })
	}
	switch {
	case !exists || (a.Replicas == nil && len(notIn(p.ISR, p.Adding)) == 0):
		return errRejected
	case a.Replicas == nil:
		p.Replicas, p.ISR, p.Adding, p.Removing = notIn(p.Replicas, p.Adding), notIn(p.ISR, p.Adding), nil, nil
	case k.refuses(a.Replicas):
		return errRejected
	default: // Kafka keeps each list of a running reassignment unless the new one has entries
		if adding := notIn(a.Replicas, p.Replicas); len(adding) > 0 {
			p.Adding = adding
		}
		removing := notIn(p.Replicas, a.Replicas)
		if len(removing) > 0 {
			p.Removing = removing
		}
		p.Replicas = slices.Concat(a.Replicas, removing)
	}
	k.update(p)
	return nil
}

func (k *kafkaModel) electPreferred(tp messages.TopicPartition) error {
	p, exists := k.partitions[tp]
	if !exists || !slices.Contains(p.ISR, p.Replicas[0]) || !k.brokers[p.Replicas[0]].Live() {
		return errRejected
	}
	p.Leader = p.Replicas[0]
	k.update(p)
	return nil
}

func (k *kafkaModel) alterISR(leader targets.Registration, c targets.ISRChange) error {
	p := k.partitions[c.Current.TopicPartition]
	if p.TopicID != c.Current.TopicID || p.PartitionEpoch != c.Current.PartitionEpoch || p.Leader != leader.BrokerID {
		return errRejected
	}
	p.ISR = nil
	for _, member := range slices.Concat([]targets.Registration{leader}, c.Followers) {
		if !k.brokers[member.BrokerID].IsLiveAs(member) {
			return errRejected
		}
		p.ISR = append(p.ISR, member.BrokerID)
	}
	k.update(p)
	return nil
}

// join adds a follower that has caught up with a host to the ISR.
func (k *kafkaModel) join(tp messages.TopicPartition, follower int32) {
	if p := k.partitions[tp]; slices.Contains(p.Replicas, follower) && !slices.Contains(p.ISR, follower) &&
		k.brokers[follower].Live() {
		p.ISR = slices.Concat(p.ISR, []int32{follower})
		k.update(p)
	}
}

// advance raises the high watermark of a host that leads.
func (k *kafkaModel) advance(tp messages.TopicPartition) {
	leader := k.log(k.partitions[tp].LeaderReplica())
	end := leader.end()
	for _, l := range k.inSync(tp) {
		end = min(end, l.end())
	}
	leader.highWatermark = max(leader.highWatermark, end)
}

// produce writes with acks=all, and returns the offset if that is acknowledged.
func (k *kafkaModel) produce(tp messages.TopicPartition, value string) (offset int64, acknowledged bool) {
	p, exists := k.partitions[tp]
	if !exists || hasWriteLock(k.topics[tp.Topic]) || p.Leader < 0 || len(p.ISR) < modelMinISR ||
		slices.Contains(p.ISR, guestID) {
		return 0, false
	}
	leader := k.log(p.LeaderReplica())
	leader.records = append(leader.records, record{value, p.LeaderEpoch})
	leader.ledIn = 0
	leader.highWatermark = leader.end()
	for _, l := range k.inSync(tp) {
		l.follow(leader)
	}
	return leader.end() - 1, true
}
