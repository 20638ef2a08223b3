package replica

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// topicTable indexes the topic replicas on this node. It is safe for concurrent use.
type topicTable struct {
	mu     sync.RWMutex
	byName map[string]*topicReplicas
	byID   map[messages.TopicID]*topicReplicas
	// latest is the newest metadata image received. It determines which topics reject client
	// writes, even before replicas have been opened or deleted to match it.
	latest *metadata.Image
}

// topicReplicas holds the local replicas of one topic. It is immutable once it is stored in
// the topicTable.
type topicReplicas struct {
	topic    *metadata.Topic
	settings topicSettings
	replicas []*Replica // indexed by partition; nil if not assigned to this node or not open
	failed   []error    // why each partition failed to open; nil if none failed
}

// Get returns a local replica. It fails with messages.ErrUnknownTopicOrPartition, with
// messages.ErrNotLeader if the partition is not on this node, or with messages.ErrStorage if its
// log failed to open.
func (tt *topicTable) Get(tp messages.TopicPartition) (*Replica, error) {
	return tt.named(tp.Topic).get(tp.Topic, tp.Partition)
}

// ByID is like Get but takes a topic ID. An unknown ID returns messages.ErrUnknownTopicID.
func (tt *topicTable) ByID(id messages.TopicID, partition int32) (*Replica, error) {
	tt.mu.RLock()
	t := tt.byID[id]
	tt.mu.RUnlock()
	if t == nil {
		return nil, fmt.Errorf("topic %s: %w", id, messages.ErrUnknownTopicID)
	}
	return t.get(t.topic.Name, partition)
}

// lookup returns the local replica of a partition, or nil, without waiting. ok is false if the
// metadata processed so far does not include the partition. t is the topic that currently has the
// key's topic ID, which may be a recreated one.
func (tt *topicTable) lookup(key messages.PartitionKey) (r *Replica, t *topicReplicas, ok bool) {
	tt.mu.RLock()
	defer tt.mu.RUnlock()
	t = tt.byID[key.TopicID]
	if t != nil && t.topic.CreatedAt == key.CreatedAt && int(key.Partition) < len(t.replicas) {
		return t.replicas[key.Partition], t, true
	}
	return nil, t, false
}

// Leading returns a local replica like Get, but fails with messages.ErrNotLeader unless this node
// is the leader. If id is not zero and differs from the topic's ID, it returns
// messages.ErrUnknownTopicID.
func (tt *topicTable) Leading(tp messages.TopicPartition, id messages.TopicID) (*Replica, error) {
	r, err := tt.Get(tp)
	switch {
	case err != nil:
		return nil, err
	case !id.IsZero() && id != r.key.TopicID:
		return nil, fmt.Errorf("%s has topic id %s, not %s: %w", tp, r.key.TopicID, id, messages.ErrUnknownTopicID)
	case !r.Leads():
		return nil, fmt.Errorf("%s: %w", tp, messages.ErrNotLeader)
	default:
		return r, nil
	}
}

func (t *topicReplicas) get(topic string, partition int32) (*Replica, error) {
	if t == nil || partition < 0 || int(partition) >= len(t.replicas) {
		return nil, fmt.Errorf("%s-%d: %w", topic, partition, messages.ErrUnknownTopicOrPartition)
	}
	if r := t.replicas[partition]; r != nil {
		return r, nil
	}
	if t.failed != nil && t.failed[partition] != nil {
		return nil, fmt.Errorf("%s-%d: %w: %w", topic, partition, messages.ErrStorage, t.failed[partition])
	}
	return nil, fmt.Errorf("%s-%d is not on this node: %w", topic, partition, messages.ErrNotLeader)
}

// Range calls f for every replica, in no particular order, until f returns false.
func (tt *topicTable) Range(f func(*Replica) bool) {
	for _, t := range tt.allTopics() {
		for _, r := range t.replicas {
			if r != nil && !f(r) {
				return
			}
		}
	}
}

func (tt *topicTable) allTopics() []*topicReplicas {
	tt.mu.RLock()
	defer tt.mu.RUnlock()
	return slices.Collect(maps.Values(tt.byName))
}

// unopenedKeys returns the local replicas that failed to open.
func (tt *topicTable) unopenedKeys() map[messages.PartitionKey]struct{} {
	out := make(map[messages.PartitionKey]struct{})
	for _, t := range tt.allTopics() {
		for p, err := range t.failed {
			if err != nil {
				out[t.topic.Key(int32(p))] = struct{}{}
			}
		}
	}
	return out
}

func (tt *topicTable) named(topic string) *topicReplicas {
	tt.mu.RLock()
	defer tt.mu.RUnlock()
	return tt.byName[topic]
}

// latestImage returns the newest metadata image received, or nil.
func (tt *topicTable) latestImage() *metadata.Image {
	tt.mu.RLock()
	defer tt.mu.RUnlock()
	return tt.latest
}

// setLatest stores a new metadata image, and blocks or allows client writes to its changed topics.
func (tt *topicTable) setLatest(img *metadata.Image, topics map[string]struct{}) {
	tt.mu.Lock()
	tt.latest = img
	tt.mu.Unlock()
	for name := range topics {
		if have := tt.named(name); have != nil {
			for _, r := range have.replicas {
				if r != nil && r.gate.follow(r.key, img.Topic(name)) {
					r.notifyWatchers()
				}
			}
		}
	}
}

// publish makes topics visible to lookups. Under the same lock, it decides whether each of their
// newly opened replicas accepts client writes. It uses the latest metadata image for that, because a
// mirror may have been started since the image for which they were opened.
func (tt *topicTable) publish(topics map[string]*topicReplicas, opened []*Replica) {
	tt.mu.Lock()
	defer tt.mu.Unlock()
	for _, r := range opened {
		r.gate.follow(r.key, tt.latest.Topic(r.tp.Topic))
	}
	for name, t := range topics {
		tt.byName[name] = t
		tt.byID[t.topic.ID] = t
	}
}

// removeDeleted removes and returns those of the named topics that img has deleted or recreated.
func (tt *topicTable) removeDeleted(img *metadata.Image, topics map[string]struct{}) (gone []*topicReplicas) {
	tt.mu.Lock()
	defer tt.mu.Unlock()
	for name := range topics {
		have := tt.byName[name]
		now := img.Topic(name)
		if have == nil || (now != nil && now.Key(0) == have.topic.Key(0)) {
			continue
		}
		delete(tt.byName, name)
		if tt.byID[have.topic.ID] == have {
			delete(tt.byID, have.topic.ID)
		}
		gone = append(gone, have)
	}
	return gone
}
