package fetch

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
)

// ErrSecurityDisabled means that the source has no authorizer and therefore no ACLs.
var ErrSecurityDisabled = errors.New("the remote cluster has no authorizer")

// SourceACL is an ACL binding on the source. Its enums use the Kafka protocol's codes.
type SourceACL struct {
	ResourceType int8
	ResourceName string
	PatternType  int8 // 3 for a literal resource name, 4 for a prefix
	Principal    string
	Host         string
	Operation    int8
	Permission   int8 // 2 for DENY, 3 for ALLOW
	// Via has the clusters from which a Kagami source keeps copying the ACL.
	Via messages.Route
}

// ACL converts the binding. The result may be invalid.
func (a SourceACL) ACL() messages.ACL {
	return messages.ACL{
		Type: messages.ACLResourceType(a.ResourceType), Pattern: messages.ACLPattern(a.PatternType),
		Name:      a.ResourceName,
		Principal: a.Principal, Host: a.Host, Operation: messages.ACLOperation(a.Operation),
		Permission: messages.ACLPermission(a.Permission),
	}
}

// ACLs returns all ACLs of the source, and never a partial list. The error wraps
// [ErrSecurityDisabled] if the source has no authorizer.
func (s *Source) ACLs(ctx context.Context) ([]SourceACL, error) {
	resp, err := describeAllACLs().RequestWith(ctx, s)
	if err != nil {
		return nil, err
	}
	return listedACLs(resp)
}

// ACLsOf is like [Source.ACLs] but queries one broker, whose metadata may be out of date.
func (s *Source) ACLsOf(ctx context.Context, b Broker) ([]SourceACL, error) {
	resp, err := describeAllACLs().RequestWith(ctx, s.client.Broker(int(b.ID)))
	if err != nil {
		return nil, s.connectionError("DescribeAcls", err)
	}
	return listedACLs(resp)
}

func describeAllACLs() *kmsg.DescribeACLsRequest {
	req := kmsg.NewPtrDescribeACLsRequest()
	req.ResourceType = kmsg.ACLResourceTypeAny
	req.ResourcePatternType = kmsg.ACLResourcePatternTypeAny
	req.Operation = kmsg.ACLOperationAny
	req.PermissionType = kmsg.ACLPermissionTypeAny
	return req
}

func listedACLs(resp *kmsg.DescribeACLsResponse) ([]SourceACL, error) {
	if resp.ErrorCode == kerr.SecurityDisabled.Code {
		return nil, fmt.Errorf("read ACLs: %w", ErrSecurityDisabled)
	}
	if err := codeError("DescribeAcls", resp.ErrorCode, resp.ErrorMessage); err != nil {
		return nil, err
	}
	var out []SourceACL
	for _, r := range resp.Resources {
		pattern := r.ResourcePatternType
		if resp.Version == 0 {
			pattern = kmsg.ACLResourcePatternTypeLiteral // Kafka before 2.0 has no other type.
		}
		for _, a := range r.ACLs {
			out = append(out, SourceACL{
				ResourceType: int8(r.ResourceType), ResourceName: r.ResourceName, PatternType: int8(pattern),
				Principal: a.Principal, Host: a.Host, Operation: int8(a.Operation), Permission: int8(a.PermissionType),
				Via: routeOf(a.UnknownTags),
			})
		}
	}
	return out, nil
}

// routeOf returns the content of [wire.TagCopied].
func routeOf(tags kmsg.Tags) (route messages.Route) {
	tags.Each(func(tag uint32, value []byte) {
		if tag == wire.TagCopied {
			route = messages.NewRoute(string(value))
		}
	})
	return route
}
