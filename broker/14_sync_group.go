package broker

// SyncGroup: served versions 0-5.
//
// v3 adds static members (KIP-345), and v5 the protocol type and name, which must match the
// group's. The response is sent once the leader's assignment is stored.

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/groups"
)

const syncProtocolSince = 5

func (s *Server) handleSyncGroup(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.SyncGroupRequest)
	resp := req.ResponseKind().(*kmsg.SyncGroupResponse)
	sync := groups.Sync{
		Sender: groups.Sender{
			Group:      req.Group,
			Generation: req.Generation,
			Member:     req.MemberID,
			Instance:   stringOrEmpty(req.InstanceID),
		},
		Assignments: make(map[string][]byte, len(req.GroupAssignment)),
	}
	if req.Version >= syncProtocolSince {
		sync.ProtocolType = req.ProtocolType
		sync.Protocol = req.Protocol
	}
	for _, a := range req.GroupAssignment {
		// A slice of the request would keep all of it in memory.
		sync.Assignments[a.MemberID] = slices.Clone(a.MemberAssignment)
	}
	a, err := callGroupCoordinator[*groups.Synced](ctx, s, r, OpRead, sync)
	if err == nil {
		err = a.Err
	}
	if errors.Is(err, messages.ErrCoordinatorLoading) {
		// As in Kafka, the member joins again. The Java consumer fails on the original error.
		err = messages.ErrRebalanceInProgress
	}
	if err != nil {
		resp.ErrorCode = r.errorCode(err)
		return respond(resp)
	}
	resp.ProtocolType = nilIfEmpty(a.ProtocolType)
	resp.Protocol = nilIfEmpty(a.Protocol)
	resp.MemberAssignment = a.Assignment
	return respond(resp)
}
