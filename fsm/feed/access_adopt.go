package feed

import (
	"maps"
	"slices"

	"kagami/internal/roles"
	"kagami/messages"
)

// adoptedNames returns the sorted names of the adopted topics that are fed.
func (a Access) adoptedNames() (names []string) {
	for _, t := range a.Adopted {
		if contains(a.Fed, t.Name) {
			names = append(names, t.Name)
		}
	}
	return names
}

// Adopt returns the ACLs, quotas and group configs of the adopted topics that both clusters have. These follow the
// source from now on. On a shared target, it omits the items on which otherTopics, the sorted names of the target's
// other topics, depend.
func (a Access) Adopt(otherTopics []string) (adopted []messages.CopyChange) {
	names := a.adoptedNames()
	if len(names) == 0 {
		return nil
	}

	want := a.selectCopies()
	onSource := a.Source.copies()
	present := a.There.copies()
	maps.Copy(onSource, want.copies)
	ours := a.usageOf(names, a.Source.ACLs)
	others := a.usageOf(otherTopics, a.There.ACLs)

	for _, item := range slices.SortedFunc(maps.Keys(present), messages.TargetCopy.Compare) {
		_, isOnBoth := onSource[item]
		if !isOnBoth || !a.servesApplications(item) || !ours.serves(item) {
			continue
		}
		if a.Dedicated || !others.serves(item) {
			adopted = append(adopted, messages.CopyChange{TargetCopy: item, State: messages.CopyAdopted})
		}
	}
	return adopted
}

// servesApplications reports whether an item concerns applications. It is false for an item that administers the
// target, or that applies to the target's brokers or to Kagami.
func (a Access) servesApplications(item messages.TargetCopy) bool {
	isKagami := func(user string) bool {
		return slices.Contains(a.Privileged, user) || slices.Contains(a.Mirrors, user)
	}
	acl := item.ACL
	user := item.Setting.Entity.User
	switch {
	case item.IsACL():
		return !isKagami(userOf(acl)) && isOnApplicationResource(acl)
	case item.Setting.Kind == messages.SettingQuota:
		return user.Set && !user.Default && !isKagami(user.Name)
	}
	return true
}

// OwnGrants describes the target's own ACLs that allow reading or writing an adopted topic where the source does not.
// The source may have revoked them since the applications moved there.
func (a Access) OwnGrants() (grants []string) {
	names := a.adoptedNames()
	for _, acl := range a.There.ACLs {
		item := messages.TargetCopy{ACL: acl}
		if !isGrant(acl, messages.ACLTopic) || a.Copies[item] != "" || !a.servesApplications(item) {
			continue
		}
		exceeds := func(op messages.ACLOperation) bool {
			allowed := slices.DeleteFunc(slices.Clone(a.Source.ACLs), func(other messages.ACL) bool {
				appliesToUser := other.Principal == acl.Principal || other.Principal == everyone
				return !isGrant(other, messages.ACLTopic) || !other.Includes(op) || !appliesToUser
			})
			return acl.Includes(op) && slices.ContainsFunc(acl.CoveredIn(names), func(name string) bool {
				return !anyCovers(allowed, name)
			})
		}
		if len(acl.CoveredIn(names)) > 0 && (exceeds(messages.ACLRead) || exceeds(messages.ACLWrite)) {
			grants = append(grants, acl.String())
		}
	}
	return grants
}

// OwnDenials returns the target's own DENY ACLs that would refuse an application of the fed topics. An operator creates
// one to keep the applications away from a former source.
func (a Access) OwnDenials() (denials []messages.ACL) {
	known := slices.Concat(a.Source.ACLs, a.There.ACLs)
	both := a
	both.Source.ACLs = known
	fed := both.usageOf(a.Fed, known)
	kagami := a.usersOfKagami()
	grants := slices.DeleteFunc(roles.ApplicationGrants(known), func(grant messages.ACL) bool {
		return slices.Contains(kagami, userOf(grant)) || !fed.serves(messages.TargetCopy{ACL: grant})
	})

	copied := a.selectCopies().acls
	for _, acl := range a.There.ACLs {
		deniesUse := acl.Permission == messages.ACLDeny && slices.ContainsFunc(usingOperations, acl.Includes)
		if !deniesUse || !isOnApplicationResource(acl) || !fed.serves(messages.TargetCopy{ACL: acl}) {
			continue
		}
		followsSource := slices.Contains(copied, acl) || slices.Contains(a.Source.ACLs, acl)
		limitsGrant := slices.ContainsFunc(grants, func(grant messages.ACL) bool { return limits(acl, grant) })
		// The applications may need no grant.
		isFirstACL := a.MayAllowEveryone && !slices.ContainsFunc(grants, func(grant messages.ACL) bool {
			return grant.Type == acl.Type && overlap(grant, acl)
		})
		if !followsSource && (limitsGrant || isFirstACL) {
			denials = append(denials, acl)
		}
	}
	return denials
}

// usingOperations lists the operations that producers and consumers need.
var usingOperations = []messages.ACLOperation{messages.ACLRead, messages.ACLWrite, messages.ACLDescribe}
