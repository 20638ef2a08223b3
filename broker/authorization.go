package broker

import (
	"fmt"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) allowed(r *request, op Operation, kind ResourceKind, name string) bool {
	ok := s.deps.Authorizer.Allowed(r.requester, op, kind, name)
	if !ok && isPartOfStop(r, op) {
		ok = s.deps.Authorizer.AllowedLocally(r.requester, op, kind, name)
	}
	readsAuditTrail := op == OpRead && kind == KindTopic && name == messages.MirrorStateTopic
	if ok && readsAuditTrail {
		return s.mayReadHistory(r)
	}
	if !ok && r.log.Core().Enabled(zap.DebugLevel) {
		r.log.Debug("authorization denied", zap.String("api", r.api.name),
			zap.String(messages.FieldPrincipal, r.requester.Principal), zap.Stringer("operation", op),
			zap.Stringer("resource_type", kind), zap.String("resource", name))
	}
	return ok
}

// mayReadHistory reports whether the client may see who has changed which configs and ACLs. Both the metadata log and
// __mirror_state reveal that.
func (s *Server) mayReadHistory(r *request) bool {
	return s.allowedCluster(r, OpDescribe) && s.allowedCluster(r, OpDescribeConfigs)
}

// isPartOfStop reports whether r needs op to stop topics, or to set their write fence on the source in a
// switchover. No copied ACL may prevent that.
func isPartOfStop(r *request, op Operation) bool {
	if dryRun, ok := r.body.(*wire.PlanMirrorStartRequest); ok {
		return dryRun.AuthorizeKey == wire.KeyStopMirrorTopics
	}
	return r.api.key == wire.KeyStopMirrorTopics || (r.api.key == wire.KeyRelayToSource && op == OpAlterConfigs)
}

// denied returns the error for a client that lacks a permission. The message names the missing
// ACL, so the client must already know the resource's name.
func (r *request) denied(op Operation, kind ResourceKind, name string) error {
	err := messages.ErrClusterNotAuthorized
	resource := "the cluster"
	switch kind { //nolint:exhaustive // The other kinds have no error message in any response.
	case KindTopic:
		err = messages.ErrTopicNotAuthorized
		resource = fmt.Sprintf("topic %q", name)
	case KindGroup:
		err = messages.ErrGroupNotAuthorized
		resource = fmt.Sprintf("group %q", name)
	case KindTxn:
		err = messages.ErrTxnNotAuthorized
		resource = fmt.Sprintf("transactional ID %q", name)
	case KindClusterMirror:
		err = messages.ErrMirrorNotAuthorized
		resource = fmt.Sprintf("mirror %q", name)
	}
	return fmt.Errorf("%w: %s needs %s on %s", err, r.requester.Principal, op, resource)
}

func (r *request) deniedCluster(op Operation) error {
	return r.denied(op, KindCluster, ClusterResourceName)
}

func (s *Server) allowedCluster(r *request, op Operation) bool {
	return s.allowed(r, op, KindCluster, ClusterResourceName)
}

// unprivileged returns the client's principal unless it has ALTER on the cluster, with which it
// could grant itself any permission.
func (s *Server) unprivileged(r *request) string {
	if s.deps.Authorizer.Allowed(r.requester, OpAlter, KindCluster, ClusterResourceName) {
		return ""
	}
	return r.requester.Principal
}

func (s *Server) allowedAny(r *request, op Operation, kind ResourceKind) bool {
	return s.deps.Authorizer.AllowedAny(r.requester, op, kind)
}

// missingTopicError returns the error to report for a topic that does not exist. That is err,
// unless the client lacks permission for op on the topic name. Such a client gets an authorization
// error, so it cannot discover which topics exist. name is empty for lookups by ID.
func (s *Server) missingTopicError(r *request, op Operation, name string, err error) error {
	if name != "" && !s.allowed(r, op, KindTopic, name) {
		return messages.ErrTopicNotAuthorized
	}
	return err
}

// noOperations is the value of an AuthorizedOperations field that was not requested.
const noOperations = -2147483648

// authorizedClusterOperations returns the client's authorized operations on the cluster, or 0 if it lacks
// DESCRIBE.
func (s *Server) authorizedClusterOperations(r *request) int32 {
	if !s.allowedCluster(r, OpDescribe) {
		return 0
	}
	return s.authorizedOperations(r, KindCluster, ClusterResourceName)
}

// authorizedOperations returns the client's authorized operations on a resource as a bit field.
func (s *Server) authorizedOperations(r *request, kind ResourceKind, name string) int32 {
	var bits int32
	for _, op := range messages.ACLOperations(kind) {
		if s.allowed(r, op, kind, name) {
			bits |= 1 << op
		}
	}
	return bits
}
