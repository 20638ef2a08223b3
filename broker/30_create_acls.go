package broker

// CreateAcls: served versions 1-3. Requires ALTER on the cluster.
//
// Creating an existing ACL succeeds. Resource type 8 is a cluster mirror (KIP-1279).

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

func (s *Server) handleCreateACLs(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.CreateACLsRequest)
	resp := req.ResponseKind().(*kmsg.CreateACLsResponse)
	items := make([]messages.Item, len(req.Creations))
	if err := s.checkACLAccess(r, OpAlter); err != nil {
		failAll(items, err)
	} else if len(req.Creations) > 0 {
		var cmd messages.CreateACLs
		for _, c := range req.Creations {
			cmd.Entries = append(cmd.Entries, messages.ACL{
				Type: messages.ACLResourceType(c.ResourceType), Pattern: messages.ACLPattern(c.ResourcePatternType),
				Name:      c.ResourceName,
				Principal: c.Principal, Host: c.Host, Operation: messages.ACLOperation(c.Operation),
				Permission: messages.ACLPermission(c.PermissionType),
			})
		}
		mergeResults(items, allIndexes(items), s.submitToController(ctx, r, 0, cmd))
	}
	for _, item := range items {
		resp.Results = append(resp.Results, kmsg.CreateACLsResponseResult{
			ErrorCode:    r.errorCode(item.Err),
			ErrorMessage: errorText(item.Err),
		})
	}
	return respond(resp)
}
