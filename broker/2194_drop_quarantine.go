package broker

// DropQuarantine: served version 0, specific to Kagami. Requires DELETE on the topic.
//
// It deletes this node's copy of a quarantine entry, which holds records that mirroring removed
// from a partition. Deleting an unknown entry succeeds.

import (
	"context"

	"kagami/messages/wire"
)

func (s *Server) handleDropQuarantine(ctx context.Context, r *request) reply {
	req := r.body.(*wire.DropQuarantineRequest)
	resp := wire.NewPtrDropQuarantineResponse()
	err := s.checkQuarantineAccess(r, OpDelete, req.Topic)
	if err == nil {
		err = s.deps.Quarantine.Drop(ctx, req.Topic, req.EntryID, r.requester)
	}
	resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
	return respond(resp)
}
