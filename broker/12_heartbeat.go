package broker

// Heartbeat: served versions 0-4.
//
// v3 adds static members (KIP-345).
//
// As in Kafka, a heartbeat succeeds while the coordinator is loading, because the Java consumer fails
// on COORDINATOR_LOAD_IN_PROGRESS in this response.

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
)

func (s *Server) handleHeartbeat(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.HeartbeatRequest)
	resp := req.ResponseKind().(*kmsg.HeartbeatResponse)
	a, err := callGroupCoordinator[*groups.Done](ctx, s, r, OpRead, groups.Heartbeat{Sender: groups.Sender{
		Group: req.Group, Generation: req.Generation, Member: req.MemberID, Instance: stringOrEmpty(req.InstanceID),
	}})
	if err == nil {
		err = a.Err
	}
	if !errors.Is(err, messages.ErrCoordinatorLoading) {
		resp.ErrorCode = r.errorCode(err)
	}
	return respond(resp)
}
