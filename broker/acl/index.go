package acl

import (
	"net/netip"
	"slices"
	"strings"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// index is an immutable lookup table from resources to their ACLs.
type index struct {
	source []metadata.StoredACL // the ACLs that the index was built from
	byType [messages.ACLClusterMirror + 1]typeIndex
	copies bool // some ACL is copied
}

// typeIndex holds the ACLs of one resource type.
type typeIndex struct {
	literal  map[string][]entry
	prefixed map[string][]entry
	lengths  []int // distinct lengths of the keys in prefixed
}

// entry is an ACL without its resource pattern.
type entry struct {
	principal string
	host      string
	address   netip.Addr // parsed host; invalid if host is not an IP address
	op        messages.ACLOperation
	deny      bool
	copied    bool     // see [metadata.StoredACL.IsCopied]
	mirrors   []string // the existing mirrors that copied it
}

// copyRule says what copied ACLs mean for a decision.
type copyRule int

const (
	copiesApply    copyRule = iota + 1
	copiesDenyOnly          // they grant nothing, but still deny and still close a resource that has no other ACL
	copiesIgnored
)

// query is a permission to be decided.
type query struct {
	who    messages.Requester
	op     messages.ACLOperation
	kind   messages.ACLResourceType
	name   string
	copies copyRule
	scope  scope
}

// scope keeps the sources of several mirrors apart. The zero value restricts nothing.
type scope struct {
	image  *metadata.Image
	source string // of the topic that the query is about, if it has one
}

// scopeFor returns the scope of a query about a resource.
func scopeFor(image *metadata.Image, kind messages.ACLResourceType, name string) scope {
	switch {
	case len(image.Mirrors()) < 2:
		return scope{}
	case kind == messages.ACLTopic:
		return scope{image, image.SourceOfTopic(name)}
	default:
		return scope{image: image}
	}
}

// includes reports whether an entry counts for a principal. One and the same source must have the entry and the topic
// and, for a grant, the principal's imported credentials.
func (s scope) includes(e *entry, principal string) bool {
	return s.image == nil || len(e.mirrors) == 0 || slices.ContainsFunc(e.mirrors, func(mirror string) bool {
		source := s.image.SourceOf(mirror)
		sourceHasTopic := s.source == "" || s.source == source
		return sourceHasTopic && (e.deny || !s.image.IsForeignUser(principal, source))
	})
}

// anyUser is the wildcard principal.
const anyUser = "User:*"

func newIndex(acls []metadata.StoredACL) *index {
	x := &index{source: acls}
	for _, s := range acls {
		if s.Type <= 0 || int(s.Type) >= len(x.byType) {
			continue
		}
		e := entry{
			principal: s.Principal,
			host:      s.Host,
			op:        s.Operation,
			deny:      s.Permission == messages.ACLDeny,
			copied:    s.IsCopied(),
			mirrors:   s.Mirrors,
		}
		x.copies = x.copies || e.copied
		if a, err := netip.ParseAddr(s.Host); err == nil {
			e.address = a.Unmap()
		}
		k := &x.byType[s.Type]
		if s.Pattern == messages.ACLPrefixed {
			if k.prefixed == nil {
				k.prefixed = make(map[string][]entry)
			}
			k.prefixed[s.Name] = append(k.prefixed[s.Name], e)
			if !slices.Contains(k.lengths, len(s.Name)) {
				k.lengths = append(k.lengths, len(s.Name))
			}
			continue
		}
		if k.literal == nil {
			k.literal = make(map[string][]entry)
		}
		k.literal[s.Name] = append(k.literal[s.Name], e)
	}
	return x
}

// builtFrom reports whether the index was built from acls. Images are immutable, so comparing slice
// identity is enough.
func (i *index) builtFrom(acls []metadata.StoredACL) bool {
	sameLength := i != nil && len(i.source) == len(acls)
	return sameLength && (len(acls) == 0 || &i.source[0] == &acls[0])
}

// verdict records whether any ACL exists for a resource (found), and whether one of those ACLs
// allows or denies the request.
type verdict struct{ found, allow, deny bool }

func (v *verdict) add(entries []entry, q *query) {
	for i := range entries {
		e := &entries[i]
		if e.copied && q.copies == copiesIgnored {
			continue
		}
		v.found = true
		switch {
		case !e.appliesTo(q.who), !q.scope.includes(e, q.who.Principal):
		case e.deny:
			v.deny = v.deny || e.op == q.op || e.op == messages.ACLAll
		case !e.copied || q.copies == copiesApply:
			v.allow = v.allow || e.grants(q.op)
		}
	}
}

func (i *index) evaluate(q *query) (v verdict) {
	k := &i.byType[q.kind]
	v.add(k.literal[q.name], q)
	if q.name != messages.ACLWildcard {
		v.add(k.literal[messages.ACLWildcard], q)
	}
	for _, n := range k.lengths {
		if n <= len(q.name) {
			v.add(k.prefixed[q.name[:n]], q)
		}
	}
	return v
}

// isAdministrator reports whether the local ACLs explicitly give who ALTER on the cluster.
func (i *index) isAdministrator(who messages.Requester) bool {
	v := i.evaluate(&query{
		who, messages.ACLAlter, messages.ACLCluster, messages.ACLClusterName, copiesIgnored, scope{},
	})
	return v.allow && !v.deny
}

// isOperator reports whether the local ACLs explicitly give who ALTER on the cluster or on a mirror.
// ACLs on mirrors are always local.
func (i *index) isOperator(who messages.Requester) bool {
	return i.isAdministrator(who) || i.byType[messages.ACLClusterMirror].grantsAny(who, messages.ACLAlter)
}

// appliesTo reports whether the entry matches the requester's principal and host.
func (e *entry) appliesTo(who messages.Requester) bool {
	if e.principal != who.Principal && (e.principal != anyUser || !strings.HasPrefix(who.Principal, "User:")) {
		return false
	}
	if e.host == messages.ACLWildcard || e.host == who.Host {
		return true
	}
	if !e.address.IsValid() {
		return false
	}
	from, err := netip.ParseAddr(who.Host)
	return err == nil && from.Unmap() == e.address
}

// grants reports whether an ALLOW entry permits op, directly or by implication. READ, WRITE, DELETE
// and ALTER imply DESCRIBE, and ALTER_CONFIGS implies DESCRIBE_CONFIGS.
func (e *entry) grants(op messages.ACLOperation) bool {
	if e.op == op || e.op == messages.ACLAll {
		return true
	}
	if op == messages.ACLDescribe {
		return e.op == messages.ACLRead || e.op == messages.ACLWrite || e.op == messages.ACLDelete ||
			e.op == messages.ACLAlter
	}
	return op == messages.ACLDescribeConfigs && e.op == messages.ACLAlterConfigs
}
