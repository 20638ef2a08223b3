package broker

// OffsetFetch: served versions 1-10.
//
// From v2, a null topic list requests all offsets. v5 adds leader epochs, v7 RequireStable, v8
// multiple groups (KIP-709), v9 the member ID and epoch (KIP-848), v10 topic IDs.
//
// An unknown group or a partition without a commit returns offset -1 and no error. With
// RequireStable, a pending transactional commit returns UNSTABLE_OFFSET_COMMIT.

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
)

const (
	fetchGroupsSince    = 8
	fetchAllSince       = 2
	fetchTopErrorsSince = 2
)

func (s *Server) handleOffsetFetch(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.OffsetFetchRequest)
	resp := req.ResponseKind().(*kmsg.OffsetFetchResponse)
	if req.Version >= fetchGroupsSince {
		groupsSeen := repeats[string]{}
		for i := range req.Groups {
			g := &req.Groups[i]
			if groupsSeen.exceeded(g.Group) {
				continue
			}
			resp.Groups = append(resp.Groups, s.fetchGroupOffsets(ctx, r, g, req))
		}
		return respond(resp)
	}
	g := kmsg.OffsetFetchRequestGroup{Group: req.Group, MemberEpoch: -1}
	if req.Topics != nil || req.Version < fetchAllSince {
		g.Topics = []kmsg.OffsetFetchRequestGroupTopic{}
	}
	for _, t := range req.Topics {
		g.Topics = append(g.Topics, kmsg.OffsetFetchRequestGroupTopic{Topic: t.Topic, Partitions: t.Partitions})
	}
	out := s.fetchGroupOffsets(ctx, r, &g, req)
	resp.ErrorCode = out.ErrorCode
	if req.Version < fetchTopErrorsSince && out.ErrorCode != 0 {
		out.Topics = topicsWithError(g.Topics, out.ErrorCode)
	}
	for _, t := range out.Topics {
		rt := kmsg.NewOffsetFetchResponseTopic()
		rt.Topic = t.Topic
		for _, p := range t.Partitions {
			rt.Partitions = append(rt.Partitions, kmsg.OffsetFetchResponseTopicPartition(p))
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}

// limitPartitionRepeats removes entries from g so that no partition is listed more than repeatsMax
// times. This bounds the response size, because the response repeats the commit's metadata for
// every entry.
func limitPartitionRepeats(g *kmsg.OffsetFetchRequestGroup) {
	seen := repeats[partitionRef]{}
	for i := range g.Topics {
		t := &g.Topics[i]
		t.Partitions = slices.DeleteFunc(t.Partitions, func(n int32) bool {
			return seen.exceeded(partitionRef{topic: t.Topic, id: t.TopicID, partition: n})
		})
	}
}

// fetchGroupOffsets builds the response for one group.
func (s *Server) fetchGroupOffsets(
	ctx context.Context, r *request, g *kmsg.OffsetFetchRequestGroup, req *kmsg.OffsetFetchRequest,
) kmsg.OffsetFetchResponseGroup {
	all := g.Topics == nil
	byID := req.Version >= groupTopicIDSince
	out := kmsg.NewOffsetFetchResponseGroup()
	out.Group = g.Group
	img := s.image()
	fetch := groups.Fetch{
		Group:         g.Group,
		All:           all,
		Member:        stringOrEmpty(g.MemberID),
		Epoch:         g.MemberEpoch,
		RequireStable: req.RequireStable,
	}
	topics := make([]resolvedTopic, len(g.Topics))
	limitPartitionRepeats(g)
	for i, t := range g.Topics {
		topics[i] = s.resolveTopic(r, img, OpDescribe, t.Topic, t.TopicID, byID)
		if errors.Is(topics[i].err, messages.ErrUnknownTopicOrPartition) {
			topics[i].err = nil // an unknown topic simply has no offsets
		}
		if topics[i].err == nil {
			fetch.Topics = append(fetch.Topics, groups.Partitions{Topic: topics[i].name, Partitions: t.Partitions})
		}
	}
	a, err := callGroupCoordinator[*groups.Fetched](ctx, s, r, OpDescribe, fetch)
	if err == nil {
		err = a.Err
	}
	if errors.Is(err, messages.ErrCoordinatorNotAvailable) {
		// As in Kafka, the consumer looks for its coordinator. Before 3.9, the Java consumer fails on the original
		// error.
		err = messages.ErrNotCoordinator
	}
	if err != nil {
		out.ErrorCode = r.errorCode(err)
		return out
	}
	if all {
		out.Topics = s.groupOffsetsByTopic(r, img, a.Positions, byID)
		return out
	}
	next := 0
	for i, t := range g.Topics {
		rt := kmsg.NewOffsetFetchResponseGroupTopic()
		rt.Topic = t.Topic
		rt.TopicID = t.TopicID
		for _, n := range t.Partitions {
			rp := noOffsetResult(n, r.errorCode(topics[i].err))
			if topics[i].err == nil {
				rp = r.offsetResultWithError(a.Positions[next])
				next++
			}
			rt.Partitions = append(rt.Partitions, rp)
		}
		out.Topics = append(out.Topics, rt)
	}
	return out
}

// groupOffsetsByTopic converts committed offsets to response topics, omitting topics that the
// client may not describe. If byID is true, it also omits deleted topics, which have no ID.
func (s *Server) groupOffsetsByTopic(
	r *request, img *metadata.Image, positions []groups.Position, byID bool,
) []kmsg.OffsetFetchResponseGroupTopic {
	out := []kmsg.OffsetFetchResponseGroupTopic{}
	for _, p := range positions {
		t := img.Topic(p.Topic)
		if !s.allowed(r, OpDescribe, KindTopic, p.Topic) || (byID && t == nil) {
			continue
		}
		if n := len(out); n == 0 || out[n-1].Topic != p.Topic {
			rt := kmsg.NewOffsetFetchResponseGroupTopic()
			rt.Topic = p.Topic
			if t != nil {
				rt.TopicID = t.ID
			}
			out = append(out, rt)
		}
		rt := &out[len(out)-1]
		rt.Partitions = append(rt.Partitions, r.offsetResultWithError(p))
	}
	return out
}

func (r *request) offsetResultWithError(p groups.Position) kmsg.OffsetFetchResponseGroupTopicPartition {
	rp := offsetResult(p)
	rp.ErrorCode = r.errorCode(p.Err)
	return rp
}

func offsetResult(p groups.Position) kmsg.OffsetFetchResponseGroupTopicPartition {
	rp := kmsg.NewOffsetFetchResponseGroupTopicPartition()
	rp.Partition = p.Partition
	rp.Offset = p.Offset
	rp.LeaderEpoch = p.LeaderEpoch
	rp.Metadata = &p.Metadata
	return rp
}

func noOffsetResult(partition int32, code int16) kmsg.OffsetFetchResponseGroupTopicPartition {
	rp := offsetResult(groups.Position{Partition: partition, Offset: messages.NoOffset, LeaderEpoch: messages.NoEpoch})
	rp.ErrorCode = code
	return rp
}

func topicsWithError(topics []kmsg.OffsetFetchRequestGroupTopic, code int16) []kmsg.OffsetFetchResponseGroupTopic {
	var out []kmsg.OffsetFetchResponseGroupTopic
	for _, t := range topics {
		rt := kmsg.NewOffsetFetchResponseGroupTopic()
		rt.Topic = t.Topic
		for _, n := range t.Partitions {
			rt.Partitions = append(rt.Partitions, noOffsetResult(n, code))
		}
		out = append(out, rt)
	}
	return out
}
