package feed

// A return gives its target ACLs, quotas and group configs by the rules of [Access], with this cluster as the source.
// This file decides which of this cluster's items take part. It changes them once, so it stores no copies.

import (
	"maps"
	"slices"

	"kagami/fsm/protection"
	"kagami/internal/roles"
	"kagami/messages"
)

// closesResource is the reason to withhold an ACL without which the applications still work.
const closesResource = "it would be the first ACL of its resource, and lock everyone else out"

// ReturnAccess decides what a return changes in the ACLs, quotas and group configs of its target. It is not given the
// items that have come from another source.
type ReturnAccess struct {
	// Access has the returned topics in Fed. Its Source has what was copied from the mirror's source, and its Groups
	// also have their offsets in Mirrored.
	Access
	Local    Grants         // what operators have created here
	Orphaned []messages.ACL // what a deleted mirror has copied
	Revoked  []int64        // see [metadata.MirrorState]
	// OtherTopics lists the target's other topics, and Mirrored those that are still mirrored from it. FailedOver lists
	// the returned topics that were mirrored, and that the target has. All are sorted.
	OtherTopics, Mirrored, FailedOver []string
}

// ReturnAccessPlan is the result of [ReturnAccess.Plan]. Its States are not needed.
type ReturnAccessPlan struct {
	AccessPlan
	OwnDenials []messages.ACL // see [Access.OwnDenials]
	LeavesOpen bool           // some ACLs are withheld, because the target allows everyone to use their resources
	Delivered  []int64        // see [messages.Return]
}

// Plan returns the changes. It deletes only what an operator has deleted here, and never a DENY ACL.
func (r ReturnAccess) Plan() ReturnAccessPlan {
	a := r.Access
	a.Phase = messages.TargetFeeding
	a.Adds = true
	a.Dedicated = a.Dedicated && len(r.Mirrored) == 0
	a.Source = r.ofApplications()
	a.Adopted = nil
	for _, name := range a.Fed {
		a.Adopted = append(a.Adopted, messages.AdoptedTopic{Name: name})
	}

	staying := a.usageOf(r.Mirrored, slices.Concat(a.Source.ACLs, a.There.ACLs))
	a.OwnGroups = slices.Clone(a.OwnGroups)
	for name, consumes := range staying.groups {
		if consumes {
			a.OwnGroups = append(a.OwnGroups, name)
		}
	}
	a.objection = r.objections(a.usageOf(a.Fed, a.Source.ACLs), staying)

	revoked := r.revokedGrants(a.Source.ACLs)
	a.Copies = r.adopt(a, revoked)
	result := ReturnAccessPlan{AccessPlan: a.Plan(), OwnDenials: a.OwnDenials()}
	result.Delete = slices.DeleteFunc(result.Delete, func(acl messages.ACL) bool {
		return !slices.Contains(revoked, acl)
	})
	result.Create = slices.DeleteFunc(result.Create, r.isDeniedAlready)
	result.LeavesOpen = slices.ContainsFunc(result.Withheld, func(w Withheld) bool {
		return w.Reason == closesResource
	})
	if !r.hasCopyOfACLs() {
		result.OwnGrants = nil
	}
	result.Delivered = r.delivered(a.Source, result.AccessPlan)
	return result
}

// delivered returns [ReturnAccessPlan].Delivered. taking has the items that take part.
func (r ReturnAccess) delivered(taking Grants, changes AccessPlan) (hashes []int64) {
	after := r.There.copies()
	maps.Copy(after, Grants{ACLs: changes.Create}.copies())
	for setting, value := range changes.Settings {
		if value != nil {
			after[messages.TargetCopy{Setting: setting}] = *value
		}
	}
	local := r.Local.copies()
	for item, value := range taking.copies() {
		_, isLocal := local[item]
		if there, has := after[item]; isLocal && has && there.Equal(value) {
			hashes = append(hashes, item.Hash())
		}
	}
	slices.Sort(hashes)
	return hashes
}

// isDeniedAlready reports whether acl was narrowed from a DENY ACL that the target has itself.
func (r ReturnAccess) isDeniedAlready(acl messages.ACL) bool {
	return acl.Permission == messages.ACLDeny && slices.ContainsFunc(r.There.ACLs, func(own messages.ACL) bool {
		hasUser := own.Principal == acl.Principal || own.Principal == everyone
		isSame := own.Permission == acl.Permission && own.Operation == acl.Operation && own.Host == acl.Host
		return hasUser && isSame && slices.Contains(r.Source.ACLs, own) && isGuarded(acl, []messages.ACL{own})
	})
}

func (r ReturnAccess) hasCopyOfACLs() bool {
	return len(r.Source.ACLs) > 0 || slices.ContainsFunc(r.There.ACLs, func(acl messages.ACL) bool {
		return r.isRevoked(messages.TargetCopy{ACL: acl})
	})
}

func (r ReturnAccess) isRevoked(item messages.TargetCopy) bool {
	return len(r.Revoked) > 0 && slices.Contains(r.Revoked, item.Hash())
}

// ofApplications returns the mirror's copies, and those of the other items that serve the returned topics'
// applications.
func (r ReturnAccess) ofApplications() Grants {
	own := slices.Concat(r.Local.ACLs, r.Orphaned)
	// A copied ACL on the cluster makes nobody an operator here.
	copied := slices.DeleteFunc(slices.Clone(r.Source.ACLs), func(acl messages.ACL) bool {
		return !isOnApplicationResource(acl)
	})
	uses := map[messages.ACL]bool{}
	applications := map[string]bool{}
	for _, acl := range roles.ApplicationGrants(slices.Concat(own, copied)) {
		uses[acl] = true
		if acl.Type == messages.ACLTopic && len(acl.CoveredIn(r.Fed)) > 0 {
			applications[acl.Principal] = true
		}
	}
	operators := roles.Administrators(r.Local.ACLs)

	g := Grants{ACLs: slices.Clone(r.Source.ACLs), Settings: maps.Collect(maps.All(r.Source.Settings))}
	for _, acl := range own {
		isOnOtherTopics := acl.Type == messages.ACLTopic && len(acl.CoveredIn(r.Fed)) == 0
		isOfApplication := applications[acl.Principal] || (acl.Principal == everyone && len(applications) > 0)
		isUse := uses[acl] && (isOfApplication || applications[everyone])
		isFurther := acl.Permission == messages.ACLAllow && isOfApplication && !operators[acl.Principal]
		if isOnApplicationResource(acl) && !isOnOtherTopics && (isUse || isFurther) {
			g.ACLs = append(g.ACLs, acl)
		}
	}
	for _, acl := range own {
		isLimited := func(grant messages.ACL) bool { return isGrant(grant, acl.Type) && limits(acl, grant) }
		if acl.Permission == messages.ACLDeny && slices.ContainsFunc(g.ACLs, isLimited) {
			g.ACLs = append(g.ACLs, acl)
		}
	}

	a := r.Access
	a.Source = g
	returned := a.usageOf(r.Fed, g.ACLs)
	for setting, value := range r.Local.Settings {
		if returned.serves(messages.TargetCopy{Setting: setting}) {
			g.Settings[setting] = value
		}
	}
	return g
}

// objections returns [Access].objection, given the usage of the returned topics and of those that stay mirrored.
func (r ReturnAccess) objections(returned, staying usage) func(item, part messages.TargetCopy) string {
	copied := r.Source.copies()
	present := r.There.copies()
	guards := slices.Concat(r.There.ACLs, r.Source.ACLs)
	// The applications of a topic without ACLs have worked on the target, although Kafka hides the setting for that.
	isOpen := r.MayAllowEveryone && slices.ContainsFunc(r.FailedOver, func(name string) bool {
		return !isGuarded(messages.ACL{Type: messages.ACLTopic, Pattern: messages.ACLLiteral, Name: name}, guards)
	})
	kagami := slices.Concat(r.Privileged, r.Mirrors)
	servesReturned := func(acl messages.ACL) bool {
		return acl.Type == messages.ACLTopic && len(acl.CoveredIn(r.Fed)) > 0 && !slices.Contains(kagami, userOf(acl))
	}
	keepsOwnACLs := !r.hasCopyOfACLs() && slices.ContainsFunc(roles.ApplicationGrants(r.There.ACLs), servesReturned)

	return func(item, part messages.TargetCopy) string {
		_, isCopy := copied[item]
		_, hasItem := present[item]
		_, hasPart := present[part]
		switch {
		case hasPart, !part.IsACL() && !returned.serves(part):
			return ""
		case isCopy && !hasItem && len(r.Mirrored) > 0:
			return "the target has revoked it, and other topics are still mirrored from there"
		case staying.serves(part):
			return "it also concerns topics that are still mirrored from the target"
		case !part.IsACL():
			return ""
		case item.ACL.Permission == messages.ACLAllow && slices.Contains(r.Orphaned, item.ACL):
			return "a deleted mirror has copied it, perhaps from another source"
		case keepsOwnACLs:
			return "the mirror has no copy of the target's ACLs, so the target keeps its own"
		case isOpen && !isGuarded(part.ACL, guards):
			return closesResource
		}
		return ""
	}
}

// isGuarded reports whether one of others applies to every resource to which acl applies.
func isGuarded(acl messages.ACL, others []messages.ACL) bool {
	return slices.ContainsFunc(others, func(other messages.ACL) bool {
		isOneName := acl.Pattern == messages.ACLLiteral && !isWildcard(acl)
		isNoNarrower := isOneName || (other.Pattern == messages.ACLPrefixed && !isWildcard(acl))
		return other.Type == acl.Type && (isWildcard(other) || (isNoNarrower && other.Covers(acl.Name)))
	})
}

// revokedGrants returns the target's grants that an operator has deleted here, and that are not among source. It omits
// the last ACLs of a resource if that could open it to everyone.
func (r ReturnAccess) revokedGrants(source []messages.ACL) (revoked []messages.ACL) {
	var staying []messages.ACL
	for _, acl := range r.There.ACLs {
		wasDeleted := acl.Permission == messages.ACLAllow && r.isRevoked(messages.TargetCopy{ACL: acl})
		if wasDeleted && !slices.Contains(source, acl) && !slices.Contains(r.Local.ACLs, acl) {
			revoked = append(revoked, acl)
		} else {
			staying = append(staying, acl)
		}
	}
	return slices.DeleteFunc(revoked, func(acl messages.ACL) bool {
		return r.MayAllowEveryone && !isGuarded(acl, staying)
	})
}

// adopt returns the items of the target that follow this cluster. A reversal adopts those that both clusters
// have. A return adds those that have been deleted here.
func (r ReturnAccess) adopt(a Access, revoked []messages.ACL) map[messages.TargetCopy]messages.CopyState {
	before := Grants{ACLs: slices.Concat(a.Source.ACLs, revoked), Settings: maps.Clone(a.Source.Settings)}
	for setting, value := range a.There.Settings {
		_, isCopy := r.Source.Settings[setting]
		_, isLocal := r.Local.Settings[setting]
		switch {
		case isCopy && len(r.Mirrored) > 0: // the mirror follows the target, or has stopped to do so
			delete(before.Settings, setting)
		case !isCopy && !isLocal && r.isRevoked(messages.TargetCopy{Setting: setting}):
			before.Settings[setting] = value
		}
	}

	a.Source = before
	copies := map[messages.TargetCopy]messages.CopyState{}
	for _, c := range a.Adopt(r.OtherTopics) {
		copies[c.TargetCopy] = c.State
	}
	return copies
}

// DescribeFences returns a risk for each set of OwnDenials that differ only in their resource names. target has the
// target's bootstrap servers.
func (p ReturnAccessPlan) DescribeFences(target string) (risks []protection.Finding) {
	const text = "the target has a DENY ACL that would refuse applications after the switchover"
	names := map[messages.ACL][]string{}
	for _, acl := range p.OwnDenials {
		key := acl
		key.Name = ""
		names[key] = append(names[key], acl.Name)
	}
	for _, key := range slices.SortedFunc(maps.Keys(names), messages.ACL.Compare) {
		risks = append(risks, protection.Finding{
			Kind: protection.KindACLStandbyDenies,
			Risk: true,
			Text: text + "; to remove it, " + protection.RunACLTool(target) +
				" --remove " + protection.DenialOptions(key, slices.Sorted(slices.Values(names[key]))),
			GenericText: text,
		})
	}
	return risks
}
