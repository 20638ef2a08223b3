package broker

// DescribeAcls: served versions 1-3. Requires DESCRIBE on the cluster.
//
// ACLs on mirrors have resource type 8 (KIP-1279), which Kafka's tools display as UNKNOWN. From
// version 2, copied ACLs have the tag [wire.TagCopied].

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func (s *Server) handleDescribeACLs(_ context.Context, r *request) reply {
	req := r.body.(*kmsg.DescribeACLsRequest)
	resp := req.ResponseKind().(*kmsg.DescribeACLsResponse)
	filter := messages.ACLFilter{
		Type: messages.ACLResourceType(req.ResourceType), Pattern: messages.ACLPattern(req.ResourcePatternType),
		Name:      req.ResourceName,
		Principal: req.Principal, Host: req.Host, Operation: messages.ACLOperation(req.Operation),
		Permission: messages.ACLPermission(req.PermissionType),
	}
	err := filter.Check()
	if rejected := s.checkACLAccess(r, OpDescribe); rejected != nil {
		err = rejected
	}
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	resp.Resources = []kmsg.DescribeACLsResponseResource{}
	image := s.image()
	routes := metadata.NewRoutes(image)
	for _, a := range image.ACLs() {
		if !filter.Matches(a.ACL) {
			continue
		}
		// ACLs are sorted by resource, so a new response entry is needed only when the resource
		// changes.
		if n := len(resp.Resources); n == 0 || !sameResource(&resp.Resources[n-1], a.ACL) {
			rr := kmsg.NewDescribeACLsResponseResource()
			rr.ResourceType = kmsg.ACLResourceType(a.Type)
			rr.ResourceName = a.Name
			rr.ResourcePatternType = kmsg.ACLResourcePatternType(a.Pattern)
			resp.Resources = append(resp.Resources, rr)
		}
		last := &resp.Resources[len(resp.Resources)-1]
		last.ACLs = append(last.ACLs, kmsg.DescribeACLsResponseResourceACL{
			Principal: a.Principal, Host: a.Host, Operation: kmsg.ACLOperation(a.Operation),
			PermissionType: kmsg.ACLPermissionType(a.Permission),
		})
		if a.IsCopied() {
			last.ACLs[len(last.ACLs)-1].UnknownTags.Set(wire.TagCopied, []byte(routes.OfACL(a)))
		}
	}
	return respond(resp)
}

func sameResource(r *kmsg.DescribeACLsResponseResource, a messages.ACL) bool {
	return r.ResourceName == a.Name && int8(r.ResourceType) == int8(a.Type) &&
		int8(r.ResourcePatternType) == int8(a.Pattern)
}

// checkACLAccess returns an error unless an authorizer is configured and the client may perform op
// on the cluster.
func (s *Server) checkACLAccess(r *request, op Operation) error {
	switch {
	case s.noAuthorizer:
		return messages.ErrSecurityDisabled
	case !s.allowedCluster(r, op):
		return r.deniedCluster(op)
	default:
		return nil
	}
}
