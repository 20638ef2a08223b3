package broker

// DeleteClusterMirror: served version 0 (KIP-1279). Requires ALTER on the mirror.
//
// A mirror with an active or paused topic returns CLUSTER_MIRROR_NOT_EMPTY. This node also
// verifies that every partition has reached STOPPED before it submits the deletion.

import (
	"context"
	"fmt"

	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handleDeleteClusterMirror(ctx context.Context, r *request) reply {
	req := r.body.(*wire.DeleteClusterMirrorRequest)
	resp := wire.NewPtrDeleteClusterMirrorResponse()
	err := s.deleteMirror(ctx, r, req.MirrorName)
	resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
	return respond(resp)
}

func (s *Server) deleteMirror(ctx context.Context, r *request, mirror string) error {
	if err := s.checkMirrorChange(r, mirror, nil); err != nil {
		return err
	}
	for _, t := range s.image().TopicsOfMirror(mirror) {
		if t.Desired != messages.DesiredStopped {
			return fmt.Errorf("%w: topic %s is %s, stop it first", messages.ErrMirrorNotEmpty, t.Name, t.Desired)
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, adminTimeoutDefault, messages.ErrTimedOut)
	defer cancel()
	epochs, err := s.deps.Mirrors.CheckDelete(ctx, mirror)
	if err != nil {
		return err
	}
	return firstError(s.submitToController(ctx, r, 0, messages.DeleteMirror{Name: mirror, LastEpochs: epochs}))
}
