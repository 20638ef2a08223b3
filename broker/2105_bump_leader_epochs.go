package broker

// BumpLeaderEpochs: served version 0 (KIP-1279), an inter-broker API.
//
// Each partition's leader epoch becomes max(MinLeaderEpoch, current) + 1. The request identifies
// topics by ID. The response lists them in the same order by name, with an empty name for an
// unknown ID.

import (
	"context"

	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handleBumpLeaderEpochs(ctx context.Context, r *request) reply {
	req := r.body.(*wire.BumpLeaderEpochsRequest)
	resp := wire.NewPtrBumpLeaderEpochsResponse()
	if err := s.checkInterBrokerAccess(r); err != nil {
		resp.ErrorCode = r.errorCode(err)
		return respond(resp)
	}
	var cmd messages.BumpLeaderEpochs
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			cmd.Bumps = append(cmd.Bumps, messages.EpochBump{
				TopicID:        t.TopicID,
				Partition:      p.PartitionIndex,
				MinLeaderEpoch: p.MinLeaderEpoch,
			})
		}
	}
	sent := make([]int, len(cmd.Bumps))
	for i := range sent {
		sent[i] = i
	}
	items := make([]messages.Item, len(cmd.Bumps))
	if len(cmd.Bumps) > 0 {
		out := s.submitToController(ctx, r, 0, cmd)
		if out.Err != nil {
			resp.ErrorCode = r.errorCode(out.Err)
			return respond(resp)
		}
		mergeResults(items, sent, out)
	}
	img := s.image()
	for _, t := range req.Topics {
		rt := wire.NewBumpLeaderEpochsResponseTopicResult()
		if have := img.TopicByID(t.TopicID); have != nil {
			rt.TopicName = have.Name
		}
		for _, p := range t.Partitions {
			rp := wire.NewBumpLeaderEpochsResponsePartitionResult()
			rp.PartitionIndex = p.PartitionIndex
			rp.ErrorCode = r.errorCode(items[0].Err)
			items = items[1:]
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}
