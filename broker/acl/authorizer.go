package acl

import (
	"slices"
	"sync/atomic"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// Options configures an Authorizer.
type Options struct {
	// Image returns the latest cluster metadata, which contains the ACLs.
	Image func() *metadata.Image
	// SuperUsers lists the principals, as User:name, that bypass all ACLs.
	SuperUsers []string
	// AllowIfNone allows access to resources that have no ACLs (allow.everyone.if.no.acl.found).
	AllowIfNone bool
}

// Authorizer evaluates the ACLs in the metadata image. It is safe for concurrent use.
type Authorizer struct {
	image       func() *metadata.Image
	super       map[string]bool
	allowIfNone bool
	index       atomic.Pointer[index]
}

// New returns an Authorizer.
func New(o Options) *Authorizer {
	a := &Authorizer{image: o.Image, allowIfNone: o.AllowIfNone, super: make(map[string]bool, len(o.SuperUsers))}
	for _, u := range o.SuperUsers {
		a.super[u] = true
	}
	return a
}

func (a *Authorizer) indexOf(image *metadata.Image) *index {
	acls := image.ACLs()
	if x := a.index.Load(); x.builtFrom(acls) {
		return x
	}
	x := newIndex(acls)
	a.index.Store(x) // if a racing call stores an older index, the next call rebuilds it
	return x
}

// Allowed reports whether the requester may perform op on a resource. Super users always may.
// Otherwise any matching DENY wins, and access requires a matching ALLOW unless AllowIfNone
// applies. Copied ACLs neither grant [messages.AdministrativeOperations], nor lock operators out, nor reach the
// users and topics of another source: see docs/reference/security.md.
func (a *Authorizer) Allowed(
	requester messages.Requester, op messages.ACLOperation, resourceType messages.ACLResourceType, name string,
) bool {
	if a.super[requester.Principal] {
		return true
	}
	if resourceType <= 0 || resourceType > messages.ACLClusterMirror {
		return false
	}
	image := a.image()
	x := a.indexOf(image)
	q := query{
		requester, op, resourceType, name, ruleFor(image, op, resourceType, name), scopeFor(image, resourceType, name),
	}
	if a.decide(x, q) {
		return true
	}
	q.copies = copiesIgnored
	return x.copies && overridesCopies(x, q) && a.decide(x, q)
}

// AllowedLocally reports whether the requester would be allowed if no ACL had been copied.
func (a *Authorizer) AllowedLocally(
	requester messages.Requester, op messages.ACLOperation, resourceType messages.ACLResourceType, name string,
) bool {
	valid := resourceType > 0 && resourceType <= messages.ACLClusterMirror
	return a.super[requester.Principal] ||
		(valid && a.decide(a.indexOf(a.image()), query{requester, op, resourceType, name, copiesIgnored, scope{}}))
}

// AllowedThroughCluster reports whether the requester has op on the cluster, as a substitute for op on
// the topic. A grant that would be withheld on the topic is withheld here too.
func (a *Authorizer) AllowedThroughCluster(requester messages.Requester, op messages.ACLOperation, topic string) bool {
	image := a.image()
	q := query{
		requester, op, messages.ACLCluster, messages.ACLClusterName, ruleFor(image, op, messages.ACLTopic, topic),
		scopeFor(image, messages.ACLTopic, topic),
	}
	return a.super[requester.Principal] || a.decide(a.indexOf(image), q)
}

// ruleFor decides whether copied ACLs may grant op on a resource. Internal topics are protected like
// mirrored ones, because their configs can make a stop fail.
func ruleFor(image *metadata.Image, op messages.ACLOperation, kind messages.ACLResourceType, name string) copyRule {
	if !slices.Contains(messages.AdministrativeOperations(kind), op) {
		return copiesApply
	}
	if kind == messages.ACLTopic && !messages.IsInternalTopic(name) && !image.Topic(name).IsMirrored() {
		return copiesApply
	}
	return copiesDenyOnly
}

// overridesCopies reports whether local ACLs alone may allow q. That is so for the status of a mirror,
// for what an operator reads during a failover or switchover, and for an administrator's removal of
// the ACLs that deny writes afterwards.
func overridesCopies(x *index, q query) bool {
	switch {
	case q.op == messages.ACLDescribe && q.kind == messages.ACLClusterMirror:
		return true
	case q.op == messages.ACLDescribe, q.op == messages.ACLDescribeConfigs && q.kind != messages.ACLCluster:
		return x.isOperator(q.who)
	case q.op == messages.ACLAlter && q.kind == messages.ACLCluster, q.kind == messages.ACLClusterMirror:
		return x.isAdministrator(q.who)
	default:
		return false
	}
}

// decide evaluates q for a user who is not a super user. With AllowIfNone, a mirror without ACLs is as
// protected as the cluster, because whoever controls a mirror controls its credentials and the ACLs
// that it copies.
func (a *Authorizer) decide(x *index, q query) bool {
	switch v := x.evaluate(&q); {
	case v.deny:
		return false
	case v.allow:
		return true
	case v.found || !a.allowIfNone:
		return false
	case q.kind == messages.ACLClusterMirror:
		return a.allowedOnEveryMirror(x, q)
	default:
		return true
	}
}

// allowedOnEveryMirror reports whether the cluster's ACLs permit q on the mirrors that have no
// ACLs. CREATE on the cluster does not count, because applications have it to create topics.
func (a *Authorizer) allowedOnEveryMirror(x *index, q query) bool {
	onCluster := func(op messages.ACLOperation) bool {
		copies := q.copies
		if copies == copiesApply && slices.Contains(messages.AdministrativeOperations(messages.ACLCluster), op) {
			copies = copiesDenyOnly
		}
		return a.decide(x, query{q.who, op, messages.ACLCluster, messages.ACLClusterName, copies, q.scope})
	}
	return onCluster(messages.ACLAlter) || (q.op != messages.ACLCreate && onCluster(q.op))
}

// anyName is an arbitrary resource name. Like Kafka, AllowedAny first checks access to this name,
// which succeeds for super users and wildcard ACLs.
const anyName = "hardcode"

// AllowedAny reports whether the requester may perform op on at least one resource of the type.
// This requires an ALLOW ACL that matches some resource name that no DENY ACL matches.
func (a *Authorizer) AllowedAny(
	requester messages.Requester, op messages.ACLOperation, resourceType messages.ACLResourceType,
) bool {
	if a.Allowed(requester, op, resourceType, anyName) {
		return true
	}
	x := a.indexOf(a.image())
	return resourceType > 0 && int(resourceType) < len(x.byType) && x.byType[resourceType].grantsAny(requester, op)
}

// grantsAny reports whether an ALLOW ACL for op matches some resource name that no DENY ACL matches.
func (i *typeIndex) grantsAny(requester messages.Requester, op messages.ACLOperation) bool {
	if i.hasRule(i.literal[messages.ACLWildcard], requester, op, true) {
		return false
	}
	for name, entries := range i.literal {
		if i.hasRule(entries, requester, op, false) &&
			(name == messages.ACLWildcard || !i.isNameDenied(requester, op, name, i.literal[name])) {
			return true
		}
	}
	for prefix, entries := range i.prefixed {
		if i.hasRule(entries, requester, op, false) && !i.isNameDenied(requester, op, prefix, nil) {
			return true
		}
	}
	return false
}

// hasRule reports whether entries contain an ALLOW (or a DENY, if deny is set) for op or ALL.
// Implied operations do not count.
func (*typeIndex) hasRule(entries []entry, requester messages.Requester, op messages.ACLOperation, deny bool) bool {
	for i := range entries {
		e := &entries[i]
		coversOperation := e.op == op || e.op == messages.ACLAll
		if e.deny == deny && coversOperation && e.appliesTo(requester) {
			return true
		}
	}
	return false
}

// isNameDenied reports whether name is denied by the given literal entries or by a prefixed ACL.
func (i *typeIndex) isNameDenied(
	requester messages.Requester, op messages.ACLOperation, name string, literal []entry,
) bool {
	if i.hasRule(literal, requester, op, true) {
		return true
	}
	for _, n := range i.lengths {
		if n <= len(name) && i.hasRule(i.prefixed[name[:n]], requester, op, true) {
			return true
		}
	}
	return false
}
