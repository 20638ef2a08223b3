package acl

import (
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

func (a *Authorizer) currentIndex() *index {
	acls := a.image().ACLs()
	if x := a.index.Load(); x.builtFrom(acls) {
		return x
	}
	x := newIndex(acls)
	a.index.Store(x) // if a racing call stores an older index, the next call rebuilds it
	return x
}

// Allowed reports whether the requester may perform op on a resource. Super users always may.
// Otherwise any matching DENY wins, and access requires a matching ALLOW unless AllowIfNone
// applies. A mirror without ACLs is then as protected as the cluster, because whoever controls a
// mirror controls its credentials and the ACLs that it copies.
func (a *Authorizer) Allowed(requester messages.Requester, op messages.ACLOperation, resourceType messages.ACLResourceType, name string) bool {
	if a.super[requester.Principal] {
		return true
	}
	x := a.currentIndex()
	if resourceType <= 0 || int(resourceType) >= len(x.byType) {
		return false
	}
	v := x.byType[resourceType].evaluate(requester, op, name)
	switch {
	case v.deny:
		return false
	case v.allow:
		return true
	case v.found || !a.allowIfNone:
		return false
	case resourceType == messages.ACLClusterMirror:
		return a.allowedOnEveryMirror(requester, op)
	default:
		return true
	}
}

// allowedOnEveryMirror reports whether the cluster's ACLs permit op on the mirrors that have no
// ACLs. CREATE on the cluster does not count, because applications have it to create topics.
func (a *Authorizer) allowedOnEveryMirror(requester messages.Requester, op messages.ACLOperation) bool {
	onCluster := func(op messages.ACLOperation) bool {
		return a.Allowed(requester, op, messages.ACLCluster, messages.ACLClusterName)
	}
	return onCluster(messages.ACLAlter) || op != messages.ACLCreate && onCluster(op)
}

// anyName is an arbitrary resource name. Like Kafka, AllowedAny first checks access to this name,
// which succeeds for super users and wildcard ACLs.
const anyName = "hardcode"

// AllowedAny reports whether the requester may perform op on at least one resource of the type.
// This requires an ALLOW ACL that matches some resource name that no DENY ACL matches.
func (a *Authorizer) AllowedAny(requester messages.Requester, op messages.ACLOperation, resourceType messages.ACLResourceType) bool {
	if a.Allowed(requester, op, resourceType, anyName) {
		return true
	}
	x := a.currentIndex()
	if resourceType <= 0 || int(resourceType) >= len(x.byType) {
		return false
	}
	k := &x.byType[resourceType]
	if k.hasRule(k.literal[messages.ACLWildcard], requester, op, true) {
		return false
	}
	for name, entries := range k.literal {
		if k.hasRule(entries, requester, op, false) && (name == messages.ACLWildcard || !k.isNameDenied(requester, op, name, k.literal[name])) {
			return true
		}
	}
	for prefix, entries := range k.prefixed {
		if k.hasRule(entries, requester, op, false) && !k.isNameDenied(requester, op, prefix, nil) {
			return true
		}
	}
	return false
}

// hasRule reports whether entries contain an ALLOW (or a DENY, if deny is set) for op or ALL.
// Implied operations do not count.
func (*typeIndex) hasRule(entries []entry, requester messages.Requester, op messages.ACLOperation, deny bool) bool {
	for i := range entries {
		if e := &entries[i]; e.deny == deny && (e.op == op || e.op == messages.ACLAll) && e.appliesTo(requester) {
			return true
		}
	}
	return false
}

// isNameDenied reports whether name is denied by the given literal entries or by a prefixed ACL.
func (i *typeIndex) isNameDenied(requester messages.Requester, op messages.ACLOperation, name string, literal []entry) bool {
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
