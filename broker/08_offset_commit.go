package broker

// OffsetCommit: served versions 2-10.
//
// v2-4 carry a retention time. v6 adds leader epochs, v7 static members (KIP-345), v9 members of
// the consumer protocol (KIP-848), v10 topic IDs.
//
// The response is sent once the offsets are stored. As in Kafka, they are not validated against
// the log. A member's commit to an unknown group returns GROUP_ID_NOT_FOUND from v9, and
// ILLEGAL_GENERATION before that.

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
)

const (
	groupTopicIDSince      = 10
	commitNotFoundSince    = 9
	commitMemberEpochSince = 9
	commitRetentionVersion = 4 // last version with a retention time
)

func (s *Server) handleOffsetCommit(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.OffsetCommitRequest)
	resp := req.ResponseKind().(*kmsg.OffsetCommitResponse)
	commit := groups.Commit{
		Sender: groups.Sender{
			Group:      req.Group,
			Generation: req.Generation,
			Member:     req.MemberID,
			Instance:   stringOrEmpty(req.InstanceID),
		},
		RetentionMillis: -1, PreMemberEpoch: req.Version < commitMemberEpochSince,
	}
	if req.Version <= commitRetentionVersion {
		commit.RetentionMillis = req.RetentionTimeMillis
	}
	img := s.image()
	errs := map[[2]int]error{} // errors found so far, keyed by {topic index, partition index} in req
	for i := range req.Topics {
		t := &req.Topics[i]
		topic := s.resolveTopic(r, img, OpRead, t.Topic, t.TopicID, req.Version >= groupTopicIDSince)
		for n, p := range t.Partitions {
			if rejected := topic.checkPartition(p.Partition); rejected != nil {
				errs[[2]int{i, n}] = rejected
				continue
			}
			commit.Positions = append(commit.Positions, groups.Position{
				Topic: topic.name, Partition: p.Partition, Offset: p.Offset, LeaderEpoch: p.LeaderEpoch,
				Metadata: stringOrEmpty(p.Metadata),
			})
		}
	}
	out, err := callGroupCoordinator[*groups.Committed](ctx, s, r, OpRead, commit)
	if err == nil {
		err = out.Err
	}
	if errors.Is(err, groups.ErrNoSuchGroup) && req.Version >= commitNotFoundSince {
		err = messages.ErrUnknownGroup
	}
	stored := 0
	for i := range req.Topics {
		t := &req.Topics[i]
		rt := kmsg.NewOffsetCommitResponseTopic()
		rt.Topic = t.Topic
		rt.TopicID = t.TopicID
		for n, p := range t.Partitions {
			rejected, ok := errs[[2]int{i, n}]
			switch {
			case err != nil:
				rejected = err
			case !ok:
				rejected = out.Positions[stored]
				stored++
			}
			rp := kmsg.NewOffsetCommitResponseTopicPartition()
			rp.Partition = p.Partition
			rp.ErrorCode = r.errorCode(rejected)
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}
