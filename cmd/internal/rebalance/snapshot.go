package rebalance

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// snapshot is the state of the cluster at one poll.
type snapshot struct {
	racks      map[messages.NodeID]string // the rack of each live node
	cordoned   []messages.NodeID
	partitions []partition
	logs       map[messages.NodeID]map[messages.TopicPartition]int64 // log sizes in bytes
	// How many replication streams depend on the node being drained.
	journal messages.JournalUse
}

type partition struct {
	messages.TopicPartition
	leader   messages.NodeID
	replicas []messages.NodeID // the target replicas if the partition is moving, else the current ones
	adding   []messages.NodeID
	moving   bool
}

func convert[To, From ~int32](ids []From) []To {
	out := make([]To, len(ids))
	for i, id := range ids {
		out[i] = To(id)
	}
	return out
}

// describe reads the cluster's state. The assignments come from the controller, because other nodes
// may not have seen the latest reassignments yet.
func describe(ctx context.Context, cl *kgo.Client, draining messages.NodeID) (*snapshot, error) {
	nodes, err := kmsg.NewPtrDescribeClusterRequest().RequestWith(ctx, cl)
	if err != nil {
		return nil, fmt.Errorf("find the controller: %w", err)
	}
	s := &snapshot{racks: map[messages.NodeID]string{}, logs: map[messages.NodeID]map[messages.TopicPartition]int64{}}
	if err := s.readAssignments(ctx, cl.Broker(int(nodes.ControllerID))); err != nil {
		return nil, fmt.Errorf("read the replica assignments: %w", err)
	}
	for _, id := range s.nodes() {
		if err := s.readLogs(ctx, cl, id, id == draining); err != nil {
			return nil, fmt.Errorf("describe the logs of node %d: %w", id, err)
		}
	}
	return s, nil
}

func (s *snapshot) nodes() []messages.NodeID { return slices.Sorted(maps.Keys(s.racks)) }

func (s *snapshot) readAssignments(ctx context.Context, controller kmsg.Requestor) error {
	list, err := kmsg.NewPtrListPartitionReassignmentsRequest().RequestWith(ctx, controller)
	if err != nil {
		return err
	}
	meta, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, controller)
	if err := errors.Join(err, kerr.ErrorForCode(list.ErrorCode)); err != nil {
		return err
	}
	moves := map[messages.TopicPartition]kmsg.ListPartitionReassignmentsResponseTopicPartition{}
	for _, t := range list.Topics {
		for _, p := range t.Partitions {
			moves[messages.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = p
		}
	}
	for _, b := range meta.Brokers {
		s.racks[messages.NodeID(b.NodeID)] = orEmpty(b.Rack)
	}
	ids := convert[messages.NodeID, int32]
	for _, t := range meta.Topics {
		for _, p := range t.Partitions {
			part := partition{
				TopicPartition: messages.TopicPartition{Topic: orEmpty(t.Topic), Partition: p.Partition},
				leader:         messages.NodeID(p.Leader),
				replicas:       ids(p.Replicas),
			}
			if m, ok := moves[part.TopicPartition]; ok {
				part.replicas = messages.NodesExcept(ids(m.Replicas), ids(m.RemovingReplicas))
				part.adding = ids(m.AddingReplicas)
				part.moving = true
			}
			s.partitions = append(s.partitions, part)
		}
	}
	return nil
}

func orEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

func (s *snapshot) readLogs(ctx context.Context, cl *kgo.Client, id messages.NodeID, withJournal bool) error {
	req := kmsg.NewPtrDescribeLogDirsRequest()
	if withJournal {
		req.UnknownTags.Set(messages.TagJournalUse, nil)
	}
	resp, err := req.RequestWith(ctx, cl.Broker(int(id)))
	if err != nil {
		return err
	}
	s.logs[id] = map[messages.TopicPartition]int64{}
	for _, dir := range resp.Dirs {
		if dir.IsCordoned {
			s.cordoned = append(s.cordoned, id)
		}
		for _, t := range dir.Topics {
			for _, p := range t.Partitions {
				s.logs[id][messages.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = p.Size
			}
		}
	}
	if err := kerr.ErrorForCode(resp.ErrorCode); err != nil || !withJournal {
		return err
	}
	err = errors.New("the node does not report its journal streams: upgrade it first")
	resp.UnknownTags.Each(func(tag uint32, value []byte) {
		if tag == messages.TagJournalUse {
			err = json.Unmarshal(value, &s.journal)
		}
	})
	return err
}

// bytesLeft estimates how much the replicas that are being added to p still have to copy.
func (s *snapshot) bytesLeft(p partition) (bytes int64) {
	for _, id := range p.adding {
		bytes += max(s.logs[p.leader][p.TopicPartition]-s.logs[id][p.TopicPartition], 0)
	}
	return bytes
}
