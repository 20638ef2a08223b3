package broker

// DeleteAcls: served versions 1-3. Requires ALTER on the cluster.
//
// The response lists the ACLs that each filter deleted.

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

func (s *Server) handleDeleteACLs(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.DeleteACLsRequest)
	resp := req.ResponseKind().(*kmsg.DeleteACLsResponse)
	items := make([]messages.Item, len(req.Filters))
	if err := s.checkACLAccess(r, OpAlter); err != nil {
		failAll(items, err)
	} else if len(req.Filters) > 0 {
		var cmd messages.DeleteACLs
		for _, f := range req.Filters {
			cmd.Filters = append(cmd.Filters, messages.ACLFilter{
				Type: messages.ACLResourceType(f.ResourceType), Pattern: messages.ACLPattern(f.ResourcePatternType),
				Name:      f.ResourceName,
				Principal: f.Principal, Host: f.Host, Operation: messages.ACLOperation(f.Operation),
				Permission: messages.ACLPermission(f.PermissionType),
			})
		}
		mergeResults(items, allIndexes(items), s.submitToController(ctx, r, 0, cmd))
	}
	for _, item := range items {
		rr := kmsg.NewDeleteACLsResponseResult()
		rr.ErrorCode, rr.ErrorMessage = r.errorCode(item.Err), errorText(item.Err)
		for _, a := range item.ACLs {
			m := kmsg.NewDeleteACLsResponseResultMatchingACL()
			m.ResourceType = kmsg.ACLResourceType(a.Type)
			m.ResourceName = a.Name
			m.ResourcePatternType = kmsg.ACLResourcePatternType(a.Pattern)
			m.Principal = a.Principal
			m.Host = a.Host
			m.Operation = kmsg.ACLOperation(a.Operation)
			m.PermissionType = kmsg.ACLPermissionType(a.Permission)
			rr.MatchingACLs = append(rr.MatchingACLs, m)
		}
		resp.Results = append(resp.Results, rr)
	}
	return respond(resp)
}
