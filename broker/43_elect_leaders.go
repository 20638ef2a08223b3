package broker

// ElectLeaders: served versions 0-2.
//
// v1 adds election types (KIP-460). A preferred election requires that the preferred replica is
// alive and in sync.
//
// An unclean election applies only to a partition without an in-sync replica, and loses
// acknowledged records. On success, the partition's error message field describes the loss. Kagami
// adds the election type messages.ElectionTypeUncleanDryRun, which reports the loss without
// electing a leader.
//
// A null topic list selects all partitions and omits those that need no election from the response.

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"kagami/internal/plural"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	electPreferred = 0
	electUnclean   = 1
)

func (s *Server) handleElectLeaders(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.ElectLeadersRequest)
	resp := req.ResponseKind().(*kmsg.ElectLeadersResponse)
	if !s.allowedCluster(r, OpAlter) {
		resp.ErrorCode = r.errorCode(messages.ErrClusterNotAuthorized)
		return respond(resp)
	}
	if req.ElectionType != electPreferred && req.ElectionType != electUnclean &&
		req.ElectionType != messages.ElectionTypeUncleanDryRun {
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
	e.runUnclean(ctx, r, req)
	n := 0
	for _, t := range req.Topics {
		rt := kmsg.NewElectLeadersResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			err := e.items[n].Err
			rp := kmsg.NewElectLeadersResponseTopicPartition()
			rp.Partition = p
			rp.ErrorCode = r.errorCode(err)
			rp.ErrorMessage = cmp.Or(errorText(err), nilIfEmpty(e.losses[n]))
			n++
			if !all || rp.ErrorCode != kerr.ElectionNotNeeded.Code {
				rt.Partitions = append(rt.Partitions, rp)
			}
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}

func invalidElectionResponse(r *request, req *kmsg.ElectLeadersRequest) reply {
	resp := req.ResponseKind().(*kmsg.ElectLeadersResponse)
	err := fmt.Errorf("%w: election type %d", messages.ErrInvalidRequest, req.ElectionType)
	resp.ErrorCode = r.errorCode(err)
	for _, t := range req.Topics {
		rt := kmsg.NewElectLeadersResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			rt.Partitions = append(rt.Partitions, kmsg.ElectLeadersResponseTopicPartition{
				Partition:    p,
				ErrorCode:    r.errorCode(err),
				ErrorMessage: errorText(err),
			})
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
	unclean   []int    // indexes of the items that need an unclean election
	losses    []string // for each item, a description of the records that its unclean election loses
	cmd       messages.ElectLeaders
}

func (e *leaderElections) addPartition(topic string, partition int32) {
	e.items = append(e.items, messages.Item{Name: topic, Partition: partition})
	item := &e.items[len(e.items)-1]
	t := e.img.Topic(topic)
	if t == nil {
		item.Err = fmt.Errorf("%w: topic %.249q", messages.ErrUnknownTopicOrPartition, topic)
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
		item.Err = fmt.Errorf("%w: %s has %s",
			messages.ErrUnknownTopicOrPartition, topic, plural.Count(len(t.Partitions), "partition"))
	case !e.preferred && e.s.cfg.ElectUnclean != nil && !slices.ContainsFunc(p.Replicas, func(n messages.NodeID) bool {
		return e.inSync(n, t.Key(partition))
	}):
		e.unclean = append(e.unclean, len(e.items)-1)
	case e.preferred && p.Leader == to, !e.preferred && p.Leader != messages.NoNode && alive(p.Leader),
		!e.preferred && e.s.cfg.ElectUnclean != nil: // an in-sync replica is alive, and the controller will elect it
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

// uncleanElectionsMax limits the concurrent unclean elections of one request.
const uncleanElectionsMax = 32

// runUnclean runs the request's unclean elections and stores their results in e. Internal topics
// come first, because an election for a user topic lowers consumer group offsets, which requires
// the group coordinators to be available.
func (e *leaderElections) runUnclean(ctx context.Context, r *request, req *kmsg.ElectLeadersRequest) {
	ctx, cancel := context.WithTimeoutCause(ctx, clampTimeout(millis(req.TimeoutMillis)), messages.ErrTimedOut)
	defer cancel()
	e.losses = make([]string, len(e.items))
	for _, internal := range []bool{true, false} {
		var elections errgroup.Group
		elections.SetLimit(uncleanElectionsMax)
		for _, i := range e.unclean {
			item := &e.items[i]
			if messages.IsInternalTopic(item.Name) != internal {
				continue
			}
			elections.Go(func() (err error) {
				defer r.recoverPanic(&item.Err)
				key := e.img.Topic(item.Name).Key(item.Partition)
				if e.losses[i], err = e.s.cfg.ElectUnclean(ctx, r.requester, key,
					req.ElectionType != electUnclean); err != nil {
					item.Err = kafkaError(kerr.EligibleLeadersNotAvailable, err.Error())
				}
				return err
			})
		}
		_ = elections.Wait() // each election stores its error in e.items
	}
}

// inSyncChecker returns a function that reports whether a replica is alive and caught up.
func (s *Server) inSyncChecker() func(messages.NodeID, messages.PartitionKey) bool {
	if s.cfg.InSync == nil {
		return func(messages.NodeID, messages.PartitionKey) bool { return true }
	}
	return s.cfg.InSync()
}
