package controller

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// partitionsMax limits the partitions of a topic, so that creating it stays within
// CommandRecordsMax.
const partitionsMax = 100_000

func (p *plan) createTopics(c messages.CreateTopics) {
	for _, t := range c.Topics {
		if _, ok := internalTopics[t.Name]; ok {
			t = p.internalTopic(t.Name)
		} else if messages.IsInternalTopic(t.Name) {
			p.addResult(t.Name, fmt.Errorf("%w: %s is reserved for internal use", messages.ErrInvalidTopic, t.Name))
			continue
		}
		before := len(p.records)
		var item messages.Item
		if item.Err = p.checkCollision(t.Name); item.Err == nil {
			item, item.Err = p.createTopic(t)
		}
		item.Name = t.Name
		if c.ValidateOnly || item.Err != nil {
			p.records = p.records[:before]
		}
		if c.ValidateOnly {
			item.TopicID = messages.TopicID{}
		}
		p.items = append(p.items, item)
	}
}

// createTopic validates a new topic and adds its records.
func (p *plan) createTopic(t messages.NewTopic) (messages.Item, error) {
	if err := p.checkNewTopic(t); err != nil {
		return messages.Item{}, err
	}
	if t.ID.IsZero() {
		t.ID = p.env.newID()
	} else if live := len(p.layout().Eligible); int(t.ReplicationFactor) > live {
		return messages.Item{},
			fmt.Errorf("%w: %s live and not cordoned, and a topic with a given id needs all of its %d replicas",
				messages.ErrInvalidReplication, plural.Phrase(live, "node is", "nodes are"), t.ReplicationFactor)
	}
	assignment, err := p.assignReplicas(t)
	if err != nil {
		return messages.Item{}, err
	}
	values, err := newTopicConfigs(t.Configs)
	if err != nil {
		return messages.Item{}, err
	}
	p.reserveTopicNameAndID(t.Name, t.ID)
	p.addTopic(t, assignment)
	for _, key := range slices.Sorted(maps.Keys(values)) {
		v := values[key]
		p.setConfig(messages.ResourceTopic, t.Name, key, &v)
	}
	return messages.Item{TopicID: t.ID, Partitions: int32(len(assignment)), Replication: int16(len(assignment[0]))}, nil
}

func (p *plan) checkNewTopic(t messages.NewTopic) error {
	if err := messages.CheckTopicName(t.Name); err != nil {
		return err
	}
	if _, ours := p.newTopics[t.Name]; ours || p.img.Topic(t.Name) != nil {
		return fmt.Errorf("%w: topic %s", messages.ErrTopicExists, t.Name)
	}
	if t.ID.IsZero() {
		return nil
	}
	if t.ID == messages.MetadataTopicID {
		return fmt.Errorf("%w: topic id %s is reserved for the metadata log; use the id of the source topic",
			messages.ErrInvalidRequest, t.ID)
	}
	if other := p.img.TopicByID(t.ID); other != nil {
		return fmt.Errorf("%w: topic id %s belongs to topic %s", messages.ErrTopicExists, t.ID, other.Name)
	}
	if _, ours := p.newIDs[t.ID]; ours {
		return fmt.Errorf("%w: topic id %s is given twice", messages.ErrTopicExists, t.ID)
	}
	return nil
}

// checkCollision rejects a topic name that differs from an existing one only in '.' and '_', as
// Kafka does to keep metric names unique. Mirror topics skip this check, because two sources may
// legitimately use such names.
func (p *plan) checkCollision(name string) error {
	if other, ok := p.topicsByCollisionKey()[collisionKey(name)]; ok && other != name {
		return fmt.Errorf("%w: topic name %s collides with topic %s: they differ only in '.' and '_'",
			messages.ErrInvalidTopic, name, other)
	}
	return nil
}

func (p *plan) topicsByCollisionKey() map[string]string {
	if p.collisionKeys == nil {
		p.collisionKeys = make(map[string]string)
		for _, t := range p.img.Topics() {
			p.collisionKeys[collisionKey(t.Name)] = t.Name
		}
	}
	return p.collisionKeys
}

func (p *plan) reserveTopicNameAndID(name string, id messages.TopicID) {
	if p.newTopics == nil {
		p.newTopics = make(map[string]struct{})
		p.newIDs = make(map[messages.TopicID]struct{})
	}
	p.newTopics[name] = struct{}{}
	p.newIDs[id] = struct{}{}
	p.topicsByCollisionKey()[collisionKey(name)] = name
}

func (p *plan) addTopic(t messages.NewTopic, assignment [][]messages.NodeID) {
	r := wire.NewPtrTopicRecord()
	r.Name = t.Name
	r.TopicID = t.ID
	p.addRecords(r)
	for n, replicas := range assignment {
		p.addPartition(t.ID, int32(n), replicas, len(t.Assignment) > 0)
	}
}

// addPartition adds a partition that its first replica leads in epoch 0. If the client has assigned the replicas,
// they keep their order. A single replica has no order, and may still be joined by others when the cluster grows.
func (p *plan) addPartition(id messages.TopicID, n int32, replicas []messages.NodeID, assigned bool) {
	p.addRecords(metadata.PartitionRecord(id, n, metadata.Partition{
		Leader:   replicas[0],
		Replicas: replicas,
		ISR:      replicas,
		Manual:   assigned && len(replicas) > 1,
	}))
}

// assignReplicas returns the replicas of every partition of a new topic.
func (p *plan) assignReplicas(t messages.NewTopic) ([][]messages.NodeID, error) {
	if len(t.Assignment) > 0 {
		return p.assignManually(t)
	}
	count := t.Partitions
	factor := int(t.ReplicationFactor)
	if count == -1 {
		count = int32(p.settings().Int(config.NumPartitions))
	}
	if count < 1 || count > partitionsMax {
		return nil, fmt.Errorf("%w: %d, want 1 to %d, or -1 for the default",
			messages.ErrInvalidPartitions, t.Partitions, partitionsMax)
	}
	if factor == -1 {
		factor = p.fitToCluster(p.settings().Int(config.DefaultReplicationFactor))
	}
	if err := p.checkReplicationFactor(factor); err != nil {
		return nil, err
	}
	if err := p.reservePartitions(t.Name, int(count)); err != nil {
		return nil, err
	}
	out := make([][]messages.NodeID, count)
	for n := range out {
		out[n] = p.chooseReplicas(t.Name, t.ID, int32(n), factor)
	}
	return out, nil
}

// fitToCluster caps a replication factor at the number of nodes that can be assigned a replica,
// including those that are down.
func (p *plan) fitToCluster(factor int) int {
	return min(factor, max(1, len(p.layout().Eligible)+len(p.downNodes())))
}

func (p *plan) checkReplicationFactor(factor int) error {
	switch {
	case factor < 1:
		return fmt.Errorf("%w: %d, want at least 1, or -1 for the default", messages.ErrInvalidReplication, factor)
	case len(p.layout().Eligible) == 0:
		return fmt.Errorf("%w: no node is live and not cordoned", messages.ErrInvalidReplication)
	case factor > p.fitToCluster(factor):
		return fmt.Errorf("%w: %s wanted, but the cluster has %s not cordoned",
			messages.ErrInvalidReplication, plural.Count(factor, "replica"),
			plural.Phrase(p.fitToCluster(factor), "node that is", "nodes that are"))
	}
	return nil
}

func (p *plan) assignManually(t messages.NewTopic) ([][]messages.NodeID, error) {
	if t.Partitions != -1 || t.ReplicationFactor != -1 {
		return nil, fmt.Errorf("%w: with an assignment, partitions and replication factor must be -1",
			messages.ErrInvalidRequest)
	}
	if err := p.reservePartitions(t.Name, len(t.Assignment)); err != nil {
		return nil, err
	}
	out := make([][]messages.NodeID, len(t.Assignment))
	for n := range out {
		replicas, ok := t.Assignment[int32(n)]
		if !ok {
			return nil, fmt.Errorf("%w: partitions must be numbered consecutively from 0, but %d is missing",
				messages.ErrInvalidAssignment, n)
		}
		if len(replicas) != len(t.Assignment[0]) {
			return nil, fmt.Errorf("%w: partition %d has %s, partition 0 has %d",
				messages.ErrInvalidAssignment, n, plural.Count(len(replicas), "replica"), len(t.Assignment[0]))
		}
		for _, id := range replicas {
			// KIP-1279 has its own error for a topic with a given ID and an inactive replica.
			if !t.ID.IsZero() && p.img.Node(id) != nil && !slices.Contains(p.env.live, id) {
				return nil, fmt.Errorf("%w: node %d is not live, and a topic with a given id needs all of its replicas",
					messages.ErrInvalidReplication, id)
			}
		}
		if err := p.checkReplicas(n, replicas); err != nil {
			return nil, err
		}
		out[n] = replicas
	}
	return out, nil
}

func (p *plan) checkReplicas(partition int, replicas []messages.NodeID) error {
	if len(replicas) == 0 {
		return fmt.Errorf("%w: partition %d has no replicas", messages.ErrInvalidAssignment, partition)
	}
	for i, n := range replicas {
		switch {
		case slices.Contains(replicas[:i], n):
			return fmt.Errorf("%w: partition %d names node %d twice", messages.ErrInvalidAssignment, partition, n)
		case p.img.Cordoned(n):
			return cordonedError(n)
		case !slices.Contains(p.env.live, n):
			return fmt.Errorf("%w: node %d of partition %d is not live", messages.ErrInvalidAssignment, n, partition)
		}
	}
	return nil
}

// newTopicConfigs validates the configs in a CreateTopics request.
func newTopicConfigs(given map[string]*string) (map[string]string, error) {
	values := make(map[string]string, len(given))
	for _, key := range slices.Sorted(maps.Keys(given)) {
		if err := config.Topic().Settable(key); err != nil {
			return nil, err
		}
		if given[key] == nil {
			return nil, fmt.Errorf("%w: %s has no value", messages.ErrInvalidConfig, key)
		}
		values[key] = *given[key]
	}
	return values, config.Topic().Validate(values)
}

func (p *plan) deleteTopics(c messages.DeleteTopics) {
	removed := make(map[messages.TopicID]bool)
	one := func(t *metadata.Topic, name string, missing error) {
		item := messages.Item{Name: name}
		switch {
		case t == nil || removed[t.ID]:
			item.Err = missing
		case messages.IsInternalTopic(t.Name):
			item.TopicID = t.ID
			item.Err = fmt.Errorf("%w: internal topic %s cannot be deleted", messages.ErrInvalidRequest, t.Name)
		case checkNotFed(t) != nil && !p.mayLeaveAdoption(t):
			item.TopicID = t.ID
			item.Err = checkNotFed(t)
		default:
			removed[t.ID] = true
			item.Name = t.Name
			item.TopicID = t.ID
			p.removeTopic(t)
		}
		p.items = append(p.items, item)
	}
	for _, name := range c.Names {
		one(p.img.Topic(name), name, fmt.Errorf("%w: topic %q", messages.ErrUnknownTopicOrPartition, name))
	}
	for _, id := range c.IDs {
		one(p.img.TopicByID(id), "", fmt.Errorf("%w: %s", messages.ErrUnknownTopicID, id))
	}
}

func (p *plan) createPartitions(c messages.CreatePartitions) {
	done := make(map[string]bool)
	for _, want := range c.Topics {
		t := p.img.Topic(want.Topic)
		before := len(p.records)
		err := p.growTopic(t, want, c.Mirror)
		if err == nil && done[want.Topic] {
			err = fmt.Errorf("%w: topic %s is named twice", messages.ErrInvalidRequest, want.Topic)
		}
		if err != nil || c.ValidateOnly {
			p.records = p.records[:before]
		}
		done[want.Topic] = true
		item := messages.Item{Name: want.Topic, Err: err}
		if t != nil {
			item.TopicID = t.ID
			item.Partitions = int32(len(t.Partitions))
			if err == nil {
				item.Partitions = want.Count
			}
		}
		p.items = append(p.items, item)
	}
}

func (p *plan) growTopic(t *metadata.Topic, want messages.PartitionCount, mirror bool) error {
	switch {
	case t == nil:
		return fmt.Errorf("%w: topic %q", messages.ErrUnknownTopicOrPartition, want.Topic)
	case messages.IsInternalTopic(t.Name):
		return fmt.Errorf("%w: the partition count of internal topic %s cannot be changed",
			messages.ErrInvalidRequest, t.Name)
	case mirror && t.Desired != messages.DesiredActive:
		return fmt.Errorf("%w: topic %s is not active in a mirror", messages.ErrInvalidMirrorStates, t.Name)
	case !mirror && (t.Desired == messages.DesiredActive || t.Desired == messages.DesiredPaused):
		return fmt.Errorf("%w: topic %s belongs to mirror %s and is %s there; it gets partitions when the source does",
			messages.ErrReadOnlyTopic, t.Name, t.Mirror, t.Desired)
	case int(want.Count) <= len(t.Partitions):
		return fmt.Errorf("%w: topic %s already has %s, so %d is not an increase",
			messages.ErrInvalidPartitions, t.Name, plural.Count(len(t.Partitions), "partition"), want.Count)
	case want.Count > partitionsMax:
		return fmt.Errorf("%w: %d, at most %d", messages.ErrInvalidPartitions, want.Count, partitionsMax)
	}
	if err := checkNotFed(t); err != nil && !mirror { // a target follows the source's partitions
		return err
	}
	first := int32(len(t.Partitions))
	if err := p.reservePartitions(t.Name, int(want.Count-first)); err != nil {
		return err
	}
	factor := len(t.Partitions[0].Intended())
	if mirror {
		factor = p.fitToCluster(factor) // the partitions must be mirrored now, and gain replicas later
	}
	if want.Assignment == nil {
		if err := p.checkReplicationFactor(factor); err != nil {
			return err
		}
		for n := first; n < want.Count; n++ {
			p.addPartition(t.ID, n, p.chooseReplicas(t.Name, t.ID, n, factor), false)
		}
		return nil
	}
	if len(want.Assignment) != int(want.Count-first) {
		return fmt.Errorf("%w: %s new, %s assigned",
			messages.ErrInvalidAssignment, plural.Phrase(want.Count-first, "partition is", "partitions are"),
			plural.Phrase(len(want.Assignment), "is", "are"))
	}
	for i, replicas := range want.Assignment {
		n := first + int32(i)
		if len(replicas) != factor {
			return fmt.Errorf("%w: partition %d has %s, the topic has %d",
				messages.ErrInvalidAssignment, n, plural.Count(len(replicas), "replica"), factor)
		}
		if err := p.checkReplicas(int(n), replicas); err != nil {
			return err
		}
		p.addPartition(t.ID, n, replicas, true)
	}
	return nil
}

// collisionKey replaces '.' with '_' in a topic name. Two topics with the same result would have
// the same metric names in Kafka.
func collisionKey(name string) string { return strings.ReplaceAll(name, ".", "_") }
