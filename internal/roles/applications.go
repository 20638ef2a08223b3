package roles

import (
	"slices"

	"kagami/messages"
)

// holder says what a principal's ACLs reveal about its purpose.
type holder struct {
	administers bool // it may change the cluster or a mirror
	inspects    bool // it may administer or describe the cluster or a mirror
	joins       bool // it may join some group
	produces    bool // it has WRITE itself, and not just ALL, on all topics, which no role includes
}

// ApplicationGrants returns those of a cluster's ACLs that let an application read or write. It leaves out what
// operators and their tools have, such as the roles of this package:
//
//   - An administrator's grants on all topics, groups or transactional IDs, unless it is also a producer to all topics.
//   - READ on topics, for a principal that inspects the cluster or a mirror and may join no group.
//
// The principal User:* includes the applications, so all of its grants count.
func ApplicationGrants(acls []messages.ACL) (grants []messages.ACL) {
	holders := holdersOf(acls)
	for _, a := range acls {
		h := holders[a.Principal]
		isAdministrative := h.administers && !h.produces && coversAll(a)
		isInspection := h.inspects && !h.joins && a.Operation == messages.ACLRead
		if a.AllowsUse() && !isOnClusterOrMirror(a) && !isAdministrative && !isInspection {
			grants = append(grants, a)
		}
	}
	return grants
}

// Administrators returns the principals whom the ACLs allow to change the cluster or a mirror.
func Administrators(acls []messages.ACL) map[string]bool {
	found := map[string]bool{}
	for principal, h := range holdersOf(acls) {
		if h.administers {
			found[principal] = true
		}
	}
	return found
}

func holdersOf(acls []messages.ACL) map[string]holder {
	holders := map[string]holder{}
	for _, a := range acls {
		if a.Permission == messages.ACLAllow && a.Principal != messages.ACLUserPrefix+messages.ACLWildcard {
			holders[a.Principal] = holders[a.Principal].with(a)
		}
	}
	return holders
}

func (h holder) with(grant messages.ACL) holder {
	switch {
	case isOnClusterOrMirror(grant):
		changes := slices.ContainsFunc(messages.AdministrativeOperations(messages.ACLCluster), grant.Includes)
		h.administers = h.administers || changes
		h.inspects = h.inspects || changes || grant.Includes(messages.ACLDescribe)
	case grant.Type == messages.ACLGroup && grant.Includes(messages.ACLRead):
		h.joins = true
	case grant.Type == messages.ACLTopic && grant.Operation == messages.ACLWrite && coversAll(grant):
		h.produces = true
	}
	return h
}

func coversAll(a messages.ACL) bool {
	return a.Pattern == messages.ACLLiteral && a.Name == messages.ACLWildcard
}

func isOnClusterOrMirror(a messages.ACL) bool {
	return a.Type == messages.ACLCluster || a.Type == messages.ACLClusterMirror
}
