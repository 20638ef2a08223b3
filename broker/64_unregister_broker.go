package broker

// UnregisterBroker: served version 0.
//
// It removes a permanently lost node and reassigns its replicas. A live node is rejected, because
// it would register again on its next start.

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

func (s *Server) handleUnregisterBroker(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.UnregisterBrokerRequest)
	resp := req.ResponseKind().(*kmsg.UnregisterBrokerResponse)
	err := r.deniedCluster(OpAlter)
	if s.allowed(r, OpAlter, KindCluster, ClusterResourceName) {
		err = s.submitToController(ctx, r, 0, messages.UnregisterNode{ID: messages.NodeID(req.BrokerID)}).Err
	}
	resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
	return respond(resp)
}
