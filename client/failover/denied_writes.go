package failover

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/escape"
	"kagami/messages"
	"kagami/messages/wire"
)

// aclTimeout limits how long the review of ACLs can delay the report.
const aclTimeout = 5 * time.Second

// Denial is an ACL that was copied from the source and rejects writes to one of the topics. Operators
// create such ACLs to stop writes on the source.
type Denial struct {
	ACL string `json:"acl"`
	// RemoveArgs are the options of "kagami acl remove" that select the ACL, without those for the connection,
	// quoted for a POSIX shell.
	RemoveArgs string `json:"removeArgs"`
}

// reviewACLs adds the ACLs that keep producers from writing to the topics of r.
func (op *operation) reviewACLs(ctx context.Context, r *Report) *Report {
	ctx, cancel := context.WithTimeoutCause(ctx, aclTimeout, messages.ErrTimedOut)
	defer cancel()
	req := kmsg.NewPtrDescribeACLsRequest()
	req.ResourceType = kmsg.ACLResourceTypeTopic
	req.ResourcePatternType = kmsg.ACLResourcePatternTypeAny
	req.Operation = kmsg.ACLOperationAny
	req.PermissionType = kmsg.ACLPermissionTypeAny
	resp, err := req.RequestWith(ctx, op.dst.Kgo())
	if err == nil && resp.ErrorCode != kerr.SecurityDisabled.Code {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err != nil {
		op.logf("Cannot check whether copied ACLs deny writes to the topics, which needs DESCRIBE on the cluster: %v",
			err)
		return r
	}
	var topics []string
	for _, t := range r.Topics {
		topics = append(topics, t.Name)
	}
	slices.Sort(topics)
	for _, res := range resp.Resources {
		for _, e := range res.ACLs {
			a := messages.ACL{
				Type: messages.ACLTopic, Pattern: messages.ACLPattern(res.ResourcePatternType), Name: res.ResourceName,
				Principal: e.Principal, Host: e.Host, Operation: messages.ACLOperation(e.Operation),
				Permission: messages.ACLPermission(e.PermissionType),
			}
			copied := false
			e.UnknownTags.Each(func(tag uint32, _ []byte) { copied = copied || tag == wire.TagCopied })
			// A producer cannot find a topic's leaders without DESCRIBE.
			blocks := a.Permission == messages.ACLDeny &&
				(a.Includes(messages.ACLWrite) || a.Includes(messages.ACLDescribe))
			if copied && blocks && len(a.CoveredIn(topics)) > 0 {
				r.Denials = append(r.Denials, Denial{ACL: a.String(), RemoveArgs: fmt.Sprintf(
					"--deny-principal %s --deny-host %s --operation %s --topic %s --resource-pattern-type %s",
					escape.Shell(a.Principal), escape.Shell(a.Host), a.Operation, escape.Shell(a.Name),
					strings.ToLower(a.Pattern.String()))})
			}
		}
	}
	return r
}
