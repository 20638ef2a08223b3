package plan

// This file judges what the applications need on the target besides their records: offsets, ACLs and users.

import (
	"slices"
	"strings"

	"kagami/fsm/protection"
	"kagami/messages"
)

// namesMax limits the users or groups in a finding that asks the operator to go through all of them.
const namesMax = 100

// Group is a group whose offsets are to be stored on the target.
type Group struct {
	Name        string
	Unsupported bool // it is a share group, and those are not enabled on the target
	Denied      bool // the guest's user lacks READ on it
	// The remaining fields describe the group that the target has under this name.
	OtherType  bool // only one of the two is a share group
	HasMembers bool
	Pending    bool // it has offsets in an open transaction
	OwnOffsets bool // it keeps offsets that this cluster lacks
}

// DescribePending names the groups that have offsets in an open transaction on the target.
func DescribePending(groups []string) string {
	return "these groups have offsets in an open transaction on the target, " +
		"so their consumers would not start there; " + PendingAdvice + ": " + messages.ShortList(groups)
}

// PendingAdvice says what to do about groups that have offsets in an open transaction on the target.
const PendingAdvice = "if that lasts, run kagami transaction list " + messages.ConsumerOffsetsTopic +
	" against the target, and abort the hanging transaction"

// DescribeOwnOffsets names the groups that keep offsets which only the target has.
func DescribeOwnOffsets(groups []string) string {
	return "these groups have offsets that only the target knows, and may skip work whose results are truncated " +
		"there; check their offsets before you start them: " + messages.ListAtMost(groups, namesMax)
}

func (j *judge) groupsThat(match func(Group) bool) (names []string) {
	for _, g := range j.Groups {
		if match(g) {
			names = append(names, g.Name)
		}
	}
	slices.Sort(names)
	return names
}

func (j *judge) groups() {
	add := func(kind Kind, match func(Group) bool, text string) {
		if names := j.groupsThat(match); len(names) > 0 {
			j.add(Finding{Kind: kind, Text: text, Groups: names})
		}
	}

	add(KindNoShareGroups, func(g Group) bool { return g.Unsupported },
		"the offsets of these groups are not copied, because share groups are not enabled on the target; "+
			"upgrade its feature share.version with kafka-features.sh")
	add(KindDenied, func(g Group) bool { return g.Denied && !g.Unsupported },
		"the user lacks READ on these groups of the target")
	add(KindGroupType, func(g Group) bool { return g.OtherType && !g.Unsupported },
		"these groups are share groups on only one of the clusters; delete them on one")
	add(KindGroupMembers, func(g Group) bool { return g.HasMembers },
		"these groups have members on the target, which will see their partitions truncated; "+
			"they get their offsets only once those have stopped and their sessions have expired")

	if pending := j.groupsThat(func(g Group) bool { return g.Pending }); len(pending) > 0 {
		j.addf(KindPendingOffsets, "%s", DescribePending(pending))
	}
	if own := j.groupsThat(func(g Group) bool { return g.OwnOffsets }); len(own) > 0 {
		j.addf(KindOwnOffsets, "%s", DescribeOwnOffsets(own))
	}
}

// OwnGrantsText precedes the ACLs in [Access].OwnGrants.
const OwnGrantsText = "the target lets users read or write adopted topics who may not where the applications " +
	"run; delete these ACLs there unless they are needed"

// Access describes the target's ACLs, and what a feed would copy to it.
type Access struct {
	ACLs []messages.ACL
	// Enforced is set if the target has an authorizer, unless a return finds its topics there.
	Enforced bool
	// OtherAuthorizer is the class of the target's authorizer, unless that is Kafka's own.
	OtherAuthorizer string
	// MayAllowEveryone is set unless the target is known to deny access to a resource without ACLs.
	MayAllowEveryone bool
	Dedicated        bool
	OwnTopics        []string // the target's topics that are neither internal nor this mirror's
	OwnGrants        []string // the ACLs that grant more on adopted topics than the source does
	OwnDenials       []string // the DENY ACLs that only the target has, and that limit a copied grant

	HasCopies   bool // the source has ACLs or quotas
	CreatesACLs bool
	Changed     []string // the quotas and group configs that get another value on the target
	Withheld    []Withheld
	// Findings has what else the status would say about the copies.
	Findings []protection.Finding

	// The remaining fields apply to a return.

	Created, Deleted []string // the ACLs and settings that its switchover changes on the target
	LeavesOpen       bool     // it withholds ACLs that would be the first of their resources
	Partial          bool     // other topics are still mirrored from the target
}

// Withheld describes an ACL or a quota that is not copied, and gives the reason as a clause.
type Withheld struct{ Item, Reason string }

func isForOneHost(a messages.ACL) bool { return a.Host != messages.ACLWildcard }

func (j *judge) access() {
	a := j.Access
	if at := slices.IndexFunc(a.ACLs, isForOneHost); at >= 0 {
		j.addf(KindHostACLs,
			"the target has ACLs for single hosts, such as %s, so the guest does not forward requests; "+
				"admin calls that reach it can fail", a.ACLs[at])
	}
	if a.OtherAuthorizer != "" {
		j.addf(KindAccessDiffers, "the target's authorizer %s may have rules that Kagami cannot read, so the guest "+
			"does not forward requests; admin calls that reach it can fail", a.OtherAuthorizer)
	}
	isRehearsal := j.Reversal != nil && j.Reversal.Rehearsal
	if len(a.OwnGrants) > 0 && !isRehearsal {
		j.addf(KindOwnGrants, "%s: %s", OwnGrantsText, messages.ListAtMost(a.OwnGrants, shownMax))
	}
	if len(a.OwnDenials) > 0 && !isRehearsal {
		j.addf(KindAccessDiffers, "the target has DENY ACLs that %s lacks, which would also apply after a "+
			"move; once the topics are locked there, delete those that only keep the applications away: %s",
			j.origin(), messages.ListAtMost(a.OwnDenials, shownMax))
	}
	if a.CreatesACLs && a.MayAllowEveryone {
		j.addf(KindAllowEveryone, "the target may allow everyone to use a resource without ACLs, "+
			"so the first copied ACL of a resource can lock others out, including the guest's user")
	}

	j.accessChanges()

	if a.Enforced && !j.HasAuthorizer {
		j.addf(KindNoAuthorizer, "the target has an authorizer, but this cluster has none and so copies no ACLs; "+
			"the applications are refused there unless you create theirs")
	}

	for _, f := range a.Findings {
		if f.Risk {
			j.addf(KindAccessMissing, "%s", f.Text)
		} else {
			j.addf(KindAccessDiffers, "%s", f.Text)
		}
	}

	j.dedication()
	for _, w := range a.Withheld {
		j.addf(KindAccessDiffers, "%s is not copied, because %s", w.Item, w.Reason)
	}
}

func (j *judge) accessChanges() {
	list := func(items []string, change string) {
		if len(items) > 0 {
			j.addf(KindAccessDiffers, "%s: %s", change, messages.ListAtMost(items, namesMax))
		}
	}
	a := j.Access
	list(a.Created, "the switchover creates these ACLs on the target")
	list(a.Changed, "these quotas and group configs get "+j.origin()+"'s values on the target")
	list(a.Deleted, "the switchover deletes these on the target, because they were deleted on Kagami")
	if a.LeavesOpen {
		j.addf(KindAllowEveryone, "the target seems to allow everyone to use a resource without ACLs, so such "+
			"resources stay open there, and do not get Kagami's ACLs; if it does not, create those there yourself")
	}
}

func (j *judge) dedication() {
	switch a := j.Access; {
	case !a.HasCopies:
	case a.Partial:
		j.addf(KindAccessDiffers, "other topics are still mirrored from the target, so it counts as shared, and "+
			"only the ACLs and quotas that concern the returned topics alone change there")
	case a.Dedicated:
		j.addTopics(KindNotDedicated, a.OwnTopics, "the target is declared dedicated, "+
			"so the source's ACLs and quotas would also apply to its own topics and their users")
	case len(a.OwnTopics) == 0:
		j.addf(KindAccessDiffers, "the target has no topics of its own; if it is only for these applications, "+
			"add --dedicated to copy the ACLs and quotas whole instead of narrowing them to the mirrored topics")
	default:
		j.addf(KindAccessDiffers, "the target is shared, so wildcard and prefixed ACLs are narrowed to the mirrored "+
			"topics, and let applications create further topics there only if it has the same ACLs itself")
	}
}

// Users is the result of comparing the SCRAM users.
type Users struct {
	Missing []string // those that could not log in to the target
	Err     string
}

func (j *judge) users() {
	if j.Users.Err != "" {
		j.addf(KindUsersMissing, "the SCRAM users of %s and the target cannot be compared: %s", j.origin(), j.Users.Err)
	}
	for part := range slices.Chunk(j.Users.Missing, namesMax) {
		j.addf(KindUsersMissing, "the target lacks SCRAM users of %s, whose credentials Kafka cannot import; "+
			"create them there: %s", j.origin(), strings.Join(part, ", "))
	}
}
