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

// topicPlanner creates, grows and deletes topics.
type topicPlanner struct {
	*draft
	newID    func() messages.TopicID
	assigner *replicaAssigner

	newTopics map[string]struct{}           // names of the topics that this command creates
	newIDs    map[messages.TopicID]struct{} // ids of the topics that this command creates
	// collisionKeys maps each topic name with '.' replaced by '_' to the real name, to find names
	// that would collide in metrics. It is built on first use.
	collisionKeys map[string]string
}

// partitionsMax limits the partitions of a topic, so that creating it stays within
// CommandRecordsMax.
const partitionsMax = 100_000

func (p *topicPlanner) createTopics(c messages.CreateTopics) {
	for _, t := range c.Topics {
		if _, ok := internalTopics[t.Name]; ok {
			t = p.assigner.internalTopic(t.Name)
		} else if messages.IsInternalTopic(t.Name) {
			p.addResult(t.Name, fmt.Errorf("%w: %s is reserved for internal use", messages.ErrInvalidTopic, t.Name))
			continue
		}
		before := len(p.records)
		var item messages.Item
		item.Err = p.checkCollision(t.Name)
		if item.Err == nil && p.img.Topic(t.Name) == nil {
			item.Err = checkNotMoving(p.img, t.Name)
		}
		if item.Err == nil {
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
func (p *topicPlanner) createTopic(t messages.NewTopic) (messages.Item, error) {
	if err := p.checkNewTopic(t); err != nil {
		return messages.Item{}, err
	}
	if t.ID.IsZero() {
		t.ID = p.newID()
	} else if live := len(p.assigner.layout().Eligible); int(t.ReplicationFactor) > live {
		return messages.Item{},
			fmt.Errorf("%w: %s live and not cordoned, and a topic with a given id needs all of its %d replicas",
				messages.ErrInvalidReplication, plural.Phrase(live, "node is", "nodes are"), t.ReplicationFactor)
	}
	assignment, err := p.assigner.assignReplicas(t)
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

func (p *topicPlanner) createInternalTopic(name string) error {
	_, err := p.createTopic(p.assigner.internalTopic(name))
	return err
}

// isNew reports whether this command has created a topic with the given name.
func (p *topicPlanner) isNew(name string) bool {
	_, created := p.newTopics[name]
	return created
}

func (p *topicPlanner) checkNewTopic(t messages.NewTopic) error {
	if err := messages.CheckTopicName(t.Name); err != nil {
		return err
	}
	if p.isNew(t.Name) || p.img.Topic(t.Name) != nil {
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
func (p *topicPlanner) checkCollision(name string) error {
	if other, ok := p.topicsByCollisionKey()[collisionKey(name)]; ok && other != name {
		return fmt.Errorf("%w: topic name %s collides with topic %s: they differ only in '.' and '_'",
			messages.ErrInvalidTopic, name, other)
	}
	return nil
}

func (p *topicPlanner) topicsByCollisionKey() map[string]string {
	if p.collisionKeys == nil {
		p.collisionKeys = make(map[string]string)
		for _, t := range p.img.Topics() {
			p.collisionKeys[collisionKey(t.Name)] = t.Name
		}
	}
	return p.collisionKeys
}

func (p *topicPlanner) reserveTopicNameAndID(name string, id messages.TopicID) {
	if p.newTopics == nil {
		p.newTopics = make(map[string]struct{})
		p.newIDs = make(map[messages.TopicID]struct{})
	}
	p.newTopics[name] = struct{}{}
	p.newIDs[id] = struct{}{}
	p.topicsByCollisionKey()[collisionKey(name)] = name
}

func (p *topicPlanner) addTopic(t messages.NewTopic, assignment [][]messages.NodeID) {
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
func (p *topicPlanner) addPartition(id messages.TopicID, n int32, replicas []messages.NodeID, assigned bool) {
	p.addRecords(metadata.PartitionRecord(id, n, metadata.Partition{
		Leader:   replicas[0],
		Replicas: replicas,
		ISR:      replicas,
		Manual:   assigned && len(replicas) > 1,
	}))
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

func (p *topicPlanner) deleteTopics(c messages.DeleteTopics) {
	removed := make(map[messages.TopicID]bool)
	one := func(t *metadata.Topic, name string, missing error) {
		item := messages.Item{Name: name}
		switch {
		case t == nil || removed[t.ID]:
			item.Err = missing
		case messages.IsInternalTopic(t.Name):
			item.TopicID = t.ID
			item.Err = fmt.Errorf("%w: internal topic %s cannot be deleted", messages.ErrInvalidRequest, t.Name)
		case checkNotFed(t) != nil && !mayLeaveAdoption(p.img, t):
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

func (p *topicPlanner) createPartitions(c messages.CreatePartitions) {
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

func (p *topicPlanner) growTopic(t *metadata.Topic, want messages.PartitionCount, mirror bool) error {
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
	if err := p.assigner.reservePartitions(t.Name, int(want.Count-first)); err != nil {
		return err
	}
	factor := len(t.Partitions[0].Intended())
	if mirror {
		factor = p.assigner.fitToCluster(factor) // the partitions must be mirrored now, and gain replicas later
	}
	if want.Assignment == nil {
		if err := p.assigner.checkReplicationFactor(factor); err != nil {
			return err
		}
		for n := first; n < want.Count; n++ {
			p.addPartition(t.ID, n, p.assigner.chooseReplicas(t.Name, t.ID, n, factor), false)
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
		if err := p.assigner.checkReplicas(int(n), replicas); err != nil {
			return err
		}
		p.addPartition(t.ID, n, replicas, true)
	}
	return nil
}

// collisionKey replaces '.' with '_' in a topic name. Two topics with the same result would have
// the same metric names in Kafka.
func collisionKey(name string) string { return strings.ReplaceAll(name, ".", "_") }
