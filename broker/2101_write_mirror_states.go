package broker

// WriteMirrorStates: served version 0 (KIP-1279), an inter-broker API with Kagami-specific tagged
// fields.
//
// The request is forwarded unchanged to the mirror's coordinator. A forwarding error is reported
// for every partition.

import (
	"context"
	"fmt"

	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handleWriteMirrorStates(ctx context.Context, r *request) reply {
	req := r.body.(*wire.WriteMirrorStatesRequest)
	resp := wire.NewPtrWriteMirrorStatesResponse()
	if err := s.checkInterBrokerAccess(r); err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, adminTimeoutDefault, messages.ErrTimedOut)
	defer cancel()
	body, err := s.deps.Bus.WriteMirrorStates(ctx, req.MirrorName, req.AppendTo(nil))
	if err == nil {
		if err = resp.ReadFrom(body); err == nil {
			return respond(resp)
		}
		err = fmt.Errorf("%w: %w", errCoordinatorResponse, err)
	}
	*resp = wire.NewWriteMirrorStatesResponse()
	for _, t := range req.Topics {
		rt := wire.NewWriteMirrorStatesResponseTopicResult()
		rt.Name = t.Name
		for _, p := range t.Partitions {
			rp := wire.NewWriteMirrorStatesResponsePartitionResult()
			rp.PartitionIndex = p.PartitionIndex
			rp.ErrorCode = r.errorCode(err)
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}
