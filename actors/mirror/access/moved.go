package access

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// inUseTimeout limits the wait for the coordinators of groups and transactions.
const inUseTimeout = 20 * time.Second

// InUse holds sorted names of this cluster's groups and transactional IDs.
type InUse struct {
	// Groups have members here or offsets on a writable topic, or are share groups.
	Groups           []string
	TransactionalIDs []string
	// MirroredGroups have no members, and offsets only on topics that are still mirrored.
	MirroredGroups []string
}

// moved describes the applications that have moved to this cluster. The source no longer controls their
// access: an operator who revokes it there means to keep them away from the old cluster.
type moved struct {
	image  *metadata.Image
	topics []string // see [metadata.Image.FailedOver]
	digest uint64
	// allowIfNone is allow.everyone.if.no.acl.found, with which the first ACL of a resource takes access
	// away. patterns holds the resource patterns that have ACLs.
	allowIfNone bool
	patterns    map[messages.ACL]bool
	// grants holds the principals that may read or write one of the topics, each with that operation.
	// unrestricted means that everyone may.
	grants       map[grant]bool
	unrestricted bool

	inUse    InUse
	inUseErr error // if set, any group or transactional ID may be in use
}

type grant struct {
	principal string
	operation messages.ACLOperation
}

const anyUser = messages.ACLUserPrefix + messages.ACLWildcard

func patternOf(a messages.ACL) messages.ACL {
	return messages.ACL{Type: a.Type, Pattern: a.Pattern, Name: a.Name}
}

// newMoved leaves inUse empty. static holds the settings in the node's file.
func newMoved(image *metadata.Image, static map[string]string) *moved {
	m := &moved{image: image, patterns: map[messages.ACL]bool{}, grants: map[grant]bool{}}
	if m.topics, m.digest = image.FailedOver(); len(m.topics) == 0 {
		return m
	}
	node := config.BrokerValues(nil, static)
	m.allowIfNone = node.Bool(config.AllowEveryoneIfNoACL)
	for _, a := range image.ACLs() {
		m.patterns[patternOf(a.ACL)] = true
		for _, op := range []messages.ACLOperation{messages.ACLRead, messages.ACLWrite} {
			grantsTopics := a.Type == messages.ACLTopic && a.Permission == messages.ACLAllow && a.Includes(op)
			if grantsTopics && len(a.CoveredIn(m.topics)) > 0 {
				m.grants[grant{a.Principal, op}] = true
				m.grants[grant{"", op}] = true
			}
		}
	}
	m.unrestricted = node.String(config.AuthorizerClass) == "" || slices.ContainsFunc(m.topics, func(t string) bool {
		return m.isOpen(messages.ACLTopic, t)
	})
	return m
}

// lookUp fills inUse for the groups and transactional IDs that the ACLs cover.
func (m *moved) lookUp(ctx context.Context, a *Sync, acls []messages.ACL) {
	patterns := map[messages.ACL]bool{}
	for _, acl := range acls {
		if acl.Type == messages.ACLGroup || acl.Type == messages.ACLTransactionalID {
			patterns[patternOf(acl)] = true
		}
	}
	if len(m.topics) == 0 || len(patterns) == 0 {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, inUseTimeout, messages.ErrTimedOut)
	defer cancel()
	if m.inUse, m.inUseErr = a.inUse(ctx, slices.Collect(maps.Keys(patterns))); m.inUseErr != nil {
		m.inUseErr = fmt.Errorf("find the groups and transactional IDs in use: %w", m.inUseErr)
	}
}

// isOpen reports whether everyone may use a resource because it has no ACL.
func (m *moved) isOpen(kind messages.ACLResourceType, name string) bool {
	has := func(pattern messages.ACLPattern, name string) bool {
		return m.patterns[messages.ACL{Type: kind, Pattern: pattern, Name: name}]
	}
	open := m.allowIfNone && !has(messages.ACLLiteral, name) && !has(messages.ACLLiteral, messages.ACLWildcard)
	for n := 1; open && n <= len(name); n++ {
		open = !has(messages.ACLPrefixed, name[:n])
	}
	return open
}

// may reports whether a principal has a grant to read, or write, one of the topics.
func (m *moved) may(principal string, op messages.ACLOperation) bool {
	if principal == anyUser {
		principal = "" // anyone's grant counts
	}
	return m.unrestricted || m.grants[grant{principal, op}] || m.grants[grant{anyUser, op}]
}

// hasUser reports whether a user may belong to a moved application.
func (m *moved) hasUser(name string) bool {
	return m.may(messages.ACLUserPrefix+name, messages.ACLRead) || m.may(messages.ACLUserPrefix+name, messages.ACLWrite)
}

// mayNeed reports whether an ACL is about a kind of resource that its principal needs along with one of
// the topics. The cluster's IDEMPOTENT_WRITE is not, because WRITE on any topic implies it.
func (m *moved) mayNeed(a messages.ACL) bool {
	return (a.Type == messages.ACLGroup && m.may(a.Principal, messages.ACLRead)) ||
		(a.Type == messages.ACLTransactionalID && m.may(a.Principal, messages.ACLWrite))
}

// reached returns the moved resources that an ACL covers. If it covers no group or transactional ID that
// this cluster knows, pending says whether an application that has not started here yet may need it.
func (m *moved) reached(a messages.ACL) (names []string, pending bool) {
	known := false
	switch a.Type { //nolint:exhaustive // the other resources never move
	case messages.ACLTopic:
		names = a.CoveredIn(m.topics)
	case messages.ACLGroup:
		names = a.CoveredIn(m.inUse.Groups)
		known = len(a.CoveredIn(m.inUse.MirroredGroups)) > 0
	case messages.ACLTransactionalID:
		names = a.CoveredIn(m.inUse.TransactionalIDs)
	}
	return names, len(names) == 0 && !known && m.mayNeed(a)
}

// protectACLs rewrites a mirror's planned changes so that none takes access from the moved applications.
// keep holds the grants that replace revoked ones, and must be applied first. held lists the source's
// ACLs that are not copied.
func (m *moved) protectACLs(
	mirror string, changes []messages.ACLChange,
) (keep, rest []messages.ACLChange, held []messages.ACL) {
	if len(m.topics) == 0 {
		return nil, changes, nil
	}
	kept := map[messages.ACL]bool{}
	for _, c := range changes {
		existing := m.image.ACL(c.ACL)
		allows := c.Permission == messages.ACLAllow
		names, pending := m.reached(c.ACL)
		isOnGroupOrTransaction := c.Type == messages.ACLGroup || c.Type == messages.ACLTransactionalID
		mayTakeAccess := c.Gone || !allows || m.allowIfNone
		isTransactionPrefix := c.Type == messages.ACLTransactionalID && c.Pattern == messages.ACLPrefixed
		reachesOwnName := slices.Equal(names, []string{c.Name}) && c.Pattern == messages.ACLLiteral
		switch {
		case c.Gone && !allows, !c.Gone && existing != nil:
			rest = append(rest, c)
		case m.inUseErr != nil && isOnGroupOrTransaction && mayTakeAccess:
			// It is unknown which groups and transactional IDs are in use, so the change waits for the next sync.
		case c.Gone && existing.Review == messages.ACLKept && m.mayNeed(c.ACL):
			// A restart or a second instance must not find the grant gone or narrowed.
		case c.Gone && isTransactionPrefix && m.mayNeed(c.ACL):
			kept[c.ACL] = true // each new instance of Kafka Streams or Connect makes up an ID with the prefix
		case c.Gone && (pending || reachesOwnName):
			kept[c.ACL] = true
		case c.Gone:
			for _, name := range names {
				literal := c.ACL
				literal.Pattern = messages.ACLLiteral
				literal.Name = name
				if name != messages.ACLWildcard && literal.Check() == nil && !m.stays(mirror, literal) {
					kept[literal] = true
				}
			}
			rest = append(rest, c)
		case !allows && (pending || len(names) > 0), slices.ContainsFunc(names, func(name string) bool {
			return m.isOpen(c.Type, name)
		}):
			held = append(held, c.ACL)
		default:
			if c.Type == messages.ACLTopic && len(names) > 0 {
				c.Review = messages.ACLGrantedAfterStop
			}
			rest = append(rest, c)
		}
	}
	for _, a := range slices.SortedFunc(maps.Keys(kept), messages.ACL.Compare) {
		if existing := m.image.ACL(a); existing == nil || existing.Review != messages.ACLKept ||
			!slices.Contains(existing.Mirrors, mirror) {
			keep = append(keep, messages.ACLChange{ACL: a, Review: messages.ACLKept})
		}
	}
	return keep, rest, held
}

// stays reports whether an ACL exists, and was created by the operator or by this mirror. The mirror leaves the former
// alone, and protectACLs considers the latter separately.
func (m *moved) stays(mirror string, a messages.ACL) bool {
	existing := m.image.ACL(a)
	return existing != nil && (len(existing.Mirrors) == 0 || slices.Contains(existing.Mirrors, mirror))
}

// controls reports whether a setting belongs to a moved application, so that the source may no longer
// change it. A missing credential may still be added.
func (m *moved) controls(s messages.Setting, exists bool) bool {
	switch s.Kind {
	case messages.SettingQuota:
		if user := s.Entity.User.Name; user != "" {
			return m.hasUser(user)
		}
		return len(m.topics) > 0 // any application may have the client ID or address, or be subject to a default
	case messages.SettingGroupConfig:
		_, used := slices.BinarySearch(m.inUse.Groups, s.Name)
		return used
	case messages.SettingCredential:
		return exists && m.hasUser(s.Name)
	default:
		return false
	}
}
