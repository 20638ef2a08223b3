package broker

// ReadQuarantine: served version 0, specific to Kagami. Requires READ on the topic.
//
// A quarantine entry holds records that mirroring removed from a partition. The request returns the
// next page, about 1 MiB, of this node's copy of an entry.

import (
	"context"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/quarantine"
)

func (s *Server) handleReadQuarantine(ctx context.Context, r *request) reply {
	req := r.body.(*wire.ReadQuarantineRequest)
	resp := wire.NewPtrReadQuarantineResponse()
	var page quarantine.Page
	err := s.checkQuarantineAccess(r, OpRead, req.Topic)
	if err == nil {
		page, err = s.deps.Quarantine.Read(req.Topic, req.EntryID, quarantine.Cursor{
			Offset:   req.Offset,
			Position: req.Position,
		}, req.CommittedOnly)
	}
	// A restore happens in the client, so only its own word tells it from an export.
	if v := r.requester.Invocation; err == nil && v != nil && v.Command == string(messages.ActionRestore) {
		s.deps.Quarantine.NoteRestore(ctx, req.EntryID, page.Next.Offset, r.requester)
	}
	resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
	resp.Batches = page.Batches
	resp.StartOffset = page.From
	resp.EndOffset = page.To
	resp.NextOffset = page.Next.Offset
	resp.NextPosition = page.Next.Position
	return respond(resp)
}
