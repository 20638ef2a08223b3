package failover

import (
	"context"
	"fmt"

	"kagami/client"
	"kagami/messages"
)

// checkPermissions fails with [ErrNotPermitted] if the cluster would refuse one of the operation's changes to this
// user. rewind may be nil.
func (op *operation) checkPermissions(ctx context.Context, m client.MirrorStatus, rewind *messages.RewindPlan) error {
	stop := client.StopOptions{Patterns: op.Topics}
	if rewind != nil {
		stop.RewindTo = rewind.At
	}
	err := op.dst.AuthorizeStop(ctx, op.Mirror, topicNames(m), stop)
	hadTarget := m.Target != nil || m.Return != nil
	changesTarget := m.Target.Fed() || (hadTarget && op.AcceptDataLoss)
	if err == nil && op.ToKagami && changesTarget {
		err = op.dst.AuthorizeCluster(ctx, messages.ACLAlter)
	}
	return explainDenial(err)
}

// explainDenial wraps the result of a check of permissions, which may be nil.
func explainDenial(err error) error {
	switch {
	case err == nil:
		return nil
	case isPermanent(err):
		return newError(ErrNotPermitted, []string{err.Error()},
			"nothing was changed, and this user may not move the topics: %w. An administrator can add that ACL, or "+
				"all that the runbooks need with kagami acl grant oncall PRINCIPAL", err)
	}
	return fmt.Errorf("check this user's permissions: %w", err)
}
