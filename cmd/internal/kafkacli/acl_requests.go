package kafkacli

import (
	"cmp"
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
)

// These requests do not use kadm, whose ACL builder lacks the resource type of mirrors.

// StoredACL is an ACL of a cluster.
type StoredACL struct {
	messages.ACL
	// Copied is true if a mirror copied the ACL from its source.
	Copied bool
}

// AllACLs returns the filter that selects every ACL.
func AllACLs() messages.ACLFilter {
	return messages.ACLFilter{
		Type:       messages.ACLAnyResource,
		Pattern:    messages.ACLPatternAny,
		Operation:  messages.ACLAny,
		Permission: messages.ACLPermissionAny,
	}
}

// ExactACL returns the filter that selects a.
func ExactACL(a messages.ACL) messages.ACLFilter {
	return messages.ACLFilter{
		Type:       a.Type,
		Pattern:    a.Pattern,
		Name:       &a.Name,
		Principal:  &a.Principal,
		Host:       &a.Host,
		Operation:  a.Operation,
		Permission: a.Permission,
	}
}

func aclError(code int16, text *string) error {
	if text == nil {
		return kerr.ErrorForCode(code)
	}
	return withMessage(kerr.ErrorForCode(code), *text)
}

// CreateACLs creates ACLs, and returns the first error. The other ACLs may then have been created.
func CreateACLs(ctx context.Context, cl *kgo.Client, acls []messages.ACL) error {
	req := kmsg.NewPtrCreateACLsRequest()
	for _, e := range acls {
		req.Creations = append(req.Creations, kmsg.CreateACLsRequestCreation{
			ResourceType: kmsg.ACLResourceType(e.Type), ResourceName: e.Name,
			ResourcePatternType: kmsg.ACLResourcePatternType(e.Pattern),
			Principal:           e.Principal, Host: e.Host, Operation: kmsg.ACLOperation(e.Operation),
			PermissionType: kmsg.ACLPermissionType(e.Permission),
		})
	}
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return fmt.Errorf("create ACLs: %w", err)
	}
	for _, res := range resp.Results {
		err = cmp.Or(err, aclError(res.ErrorCode, res.ErrorMessage))
	}
	return err
}

// DeleteACLs deletes the ACLs that the filters select. It returns those that were deleted, and the
// first error.
func DeleteACLs(ctx context.Context, cl *kgo.Client, filters []messages.ACLFilter) (removed []messages.ACL, _ error) {
	req := kmsg.NewPtrDeleteACLsRequest()
	for _, f := range filters {
		req.Filters = append(req.Filters, kmsg.DeleteACLsRequestFilter{
			ResourceType: kmsg.ACLResourceType(f.Type), ResourceName: f.Name,
			ResourcePatternType: kmsg.ACLResourcePatternType(f.Pattern),
			Principal:           f.Principal, Host: f.Host, Operation: kmsg.ACLOperation(f.Operation),
			PermissionType: kmsg.ACLPermissionType(f.Permission),
		})
	}
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return nil, fmt.Errorf("delete ACLs: %w", err)
	}
	for _, res := range resp.Results {
		err = cmp.Or(err, aclError(res.ErrorCode, res.ErrorMessage))
		for _, m := range res.MatchingACLs {
			if m.ErrorCode != 0 {
				err = cmp.Or(err, aclError(m.ErrorCode, m.ErrorMessage))
				continue
			}
			removed = append(removed, messages.ACL{
				Type: messages.ACLResourceType(m.ResourceType), Name: m.ResourceName,
				Pattern:   messages.ACLPattern(m.ResourcePatternType),
				Principal: m.Principal, Host: m.Host, Operation: messages.ACLOperation(m.Operation),
				Permission: messages.ACLPermission(m.PermissionType),
			})
		}
	}
	return removed, err
}

// DescribeACLs returns the ACLs that f selects, in the order of the cluster's response.
func DescribeACLs(ctx context.Context, cl *kgo.Client, f messages.ACLFilter) (acls []StoredACL, _ error) {
	req := kmsg.NewPtrDescribeACLsRequest()
	req.ResourceType = kmsg.ACLResourceType(f.Type)
	req.ResourceName = f.Name
	req.ResourcePatternType = kmsg.ACLResourcePatternType(f.Pattern)
	req.Principal = f.Principal
	req.Host = f.Host
	req.Operation = kmsg.ACLOperation(f.Operation)
	req.PermissionType = kmsg.ACLPermissionType(f.Permission)
	resp, err := req.RequestWith(ctx, cl)
	if err == nil {
		err = aclError(resp.ErrorCode, resp.ErrorMessage)
	}
	if err != nil {
		return nil, fmt.Errorf("describe ACLs: %w", err)
	}
	for _, res := range resp.Resources {
		for _, e := range res.ACLs {
			a := StoredACL{ACL: messages.ACL{
				Type: messages.ACLResourceType(res.ResourceType), Name: res.ResourceName,
				Pattern:   messages.ACLPattern(res.ResourcePatternType),
				Principal: e.Principal, Host: e.Host, Operation: messages.ACLOperation(e.Operation),
				Permission: messages.ACLPermission(e.PermissionType),
			}}
			e.UnknownTags.Each(func(tag uint32, _ []byte) { a.Copied = a.Copied || tag == wire.TagCopied })
			acls = append(acls, a)
		}
	}
	return acls, nil
}
