package broker

// ElectLeaders: served versions 0-2.
//
// v1 adds election types (KIP-460). A preferred election requires that the preferred replica is
// alive and in sync.
//
// An unclean election never changes the leader. In-sync replicas are elected automatically, and
// any other replica would lose acknowledged records.
//
// A null topic list selects all partitions and omits those that need no election from the
// response.

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	electPreferred = 0
	electUnclean   = 1
)

func (s *Server) handleElectLeaders(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.ElectLeadersRequest)
	resp := kmsg.NewPtrElectLeadersResponse()
	resp.Version = req.Version
	if !s.allowedCluster(r, OpAlter) {
		resp.ErrorCode = r.errorCode(messages.ErrClusterNotAuthorized)
		return respond(resp)
	}
	if req.ElectionType != electPreferred && req.ElectionType != electUnclean {
		return invalidElectionResponse(r, req)
	}
	img := s.image()
	all := req.Topics == nil
	if all {
		for _, t := range img.Topics() {
			rt := kmsg.NewElectLeadersRequestTopic()
			rt.Topic = t.Name
			for n := range t.Partitions {
				rt.Partitions = append(rt.Partitions, int32(n))
			}
			req.Topics = append(req.Topics, rt)
		}
	}
	e := &leaderElections{s: s, img: img, preferred: req.ElectionType == electPreferred, inSync: s.inSyncChecker()}
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			e.addPartition(t.Topic, p)
		}
	}
	if len(e.cmd.Elections) > 0 {
		mergeResults(e.items, e.sent, s.submitToController(ctx, r, millis(req.TimeoutMillis), e.cmd))
	}
	n := 0
	for _, t := range req.Topics {
		rt := kmsg.NewElectLeadersResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			err := e.items[n].Err
			n++
			rp := kmsg.NewElectLeadersResponseTopicPartition()
			rp.Partition, rp.ErrorCode, rp.ErrorMessage = p, r.errorCode(err), errorText(err)
			if !all || rp.ErrorCode != kerr.ElectionNotNeeded.Code {
				rt.Partitions = append(rt.Partitions, rp)
			}
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}

func invalidElectionResponse(r *request, req *kmsg.ElectLeadersRequest) reply {
	resp := kmsg.NewPtrElectLeadersResponse()
	resp.Version = req.Version
	err := fmt.Errorf("%w: election type %d", messages.ErrInvalidRequest, req.ElectionType)
	resp.ErrorCode = r.errorCode(err)
	for _, t := range req.Topics {
		rt := kmsg.NewElectLeadersResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			rt.Partitions = append(rt.Partitions, kmsg.ElectLeadersResponseTopicPartition{Partition: p, ErrorCode: r.errorCode(err), ErrorMessage: errorText(err)})
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}

// leaderElections collects the controller command and the per-partition results of one
// ElectLeaders request.
type leaderElections struct {
	s         *Server
	img       *metadata.Image
	preferred bool
	inSync    func(messages.NodeID, messages.PartitionKey) bool
	items     []messages.Item
	sent      []int
	cmd       messages.ElectLeaders
}

func (e *leaderElections) addPartition(topic string, partition int32) {
	e.items = append(e.items, messages.Item{Name: topic, Partition: partition})
	item := &e.items[len(e.items)-1]
	t := e.img.Topic(topic)
	if t == nil {
		item.Err = fmt.Errorf("%w: topic %q", messages.ErrUnknownTopicOrPartition, topic)
		return
	}
	p, ok := t.Partition(partition)
	to := messages.NoNode
	if ok {
		to = p.Replicas[0]
	}
	alive := func(n messages.NodeID) bool { return e.s.cfg.Live == nil || e.s.cfg.Live(n) }
	switch {
	case !ok:
		item.Err = fmt.Errorf("%w: %s has %d partitions", messages.ErrUnknownTopicOrPartition, topic, len(t.Partitions))
	case e.preferred && p.Leader == to, !e.preferred && p.Leader != messages.NoNode && alive(p.Leader):
		item.Err = kafkaError(kerr.ElectionNotNeeded, "")
	case !e.preferred:
		item.Err = kafkaError(kerr.EligibleLeadersNotAvailable, "no in-sync replica is alive")
	case !alive(to) || !e.inSync(to, t.Key(partition)):
		item.Err = kafkaError(kerr.PreferredLeaderNotAvailable, fmt.Sprintf("node %d is down or not in sync", to))
	default:
		e.sent = append(e.sent, len(e.items)-1)
		e.cmd.Elections = append(e.cmd.Elections, messages.Election{TopicID: t.ID, Partition: partition, Node: to})
	}
}

// inSyncChecker returns a function that reports whether a replica is alive and caught up.
func (s *Server) inSyncChecker() func(messages.NodeID, messages.PartitionKey) bool {
	if s.cfg.InSync == nil {
		return func(messages.NodeID, messages.PartitionKey) bool { return true }
	}
	return s.cfg.InSync()
}
