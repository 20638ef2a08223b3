package broker

// DropQuarantine: served version 0, specific to Kagami.
//
// Deletes this node's copy of an entry; an unknown entry is not an error. Needs DELETE on
// the topic.

import (
	"context"

	"kagami/messages/wire"
)

func (s *Server) handleDropQuarantine(_ context.Context, r *request) reply {
	req, resp := r.body.(*wire.DropQuarantineRequest), wire.NewPtrDropQuarantineResponse()
	err := s.checkQuarantineAccess(r, OpDelete, req.Topic)
	if err == nil {
		err = s.deps.Quarantine.Drop(req.Topic, req.EntryID, r.requester.Principal)
	}
	resp.ErrorCode, resp.ErrorMessage = r.code(err), errorText(err)
	return respond(resp)
}
