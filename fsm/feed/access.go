package feed

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"kagami/fsm/plan"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/sources"
	"kagami/messages/targets"
)

// Grants holds the ACLs, quotas and group configs of a cluster.
type Grants struct {
	ACLs     []messages.ACL
	Settings sources.Settings
}

// AccessViews holds the ACLs, quotas, group configs and groups that were read from this cluster and from the target.
type AccessViews struct {
	Source Grants // the mirror's copies of the source's grants, without those that the source has revoked
	There  Grants
	// NoAuthorizer means that the target can store no ACLs.
	NoAuthorizer bool
	// Privileged lists the user names with which the target's brokers and the guest authenticate to the target.
	Privileged []string
	// Mirrors lists the user names with which the mirror authenticates to either cluster. Guests lists the guest's user
	// names.
	Mirrors, Guests []string
	// Groups holds this cluster's groups with their offsets in the mirror's topics. OwnGroups names the groups that
	// only the target uses.
	Groups    []targets.Group
	OwnGroups []string
	// Transactional lists the topics that have had transactions.
	Transactional []string
}

// Access decides which ACLs, quotas and group configs this mirror copies to the target.
type Access struct {
	AccessViews
	messages.Target
	Copies map[messages.TargetCopy]messages.CopyState
	// Fed lists the topics that are locked on the target and follow this cluster. Moved lists the topics that may
	// accept writes on the target. Both are sorted.
	Fed, Moved []string
	Adds       bool // copies may be created and repaired
	// Deleted has the copies that the feed has tried to delete, and has not created since. The broker from which the
	// ACLs are read may still list them, because it learns of a change only after the controller has confirmed it.
	Deleted map[messages.ACL]bool
	// MayAllowEveryone is set unless the target is known to deny access to a resource without ACLs.
	MayAllowEveryone bool
	// objection, if set, returns why the target must not get a part of one of the source's items, or "".
	objection func(item, part messages.TargetCopy) string
}

// AccessPlan is the result of [Access.Plan]. States must be stored before the other changes are made.
type AccessPlan struct {
	States []messages.CopyChange
	// Create and Delete are ordered so that no intermediate state allows more than the initial or the final one.
	Create, Delete []messages.ACL
	Settings       map[messages.Setting]*messages.SettingValue
	// Findings lacks the notes about the next two fields, which a plan lists in its own way. See [AccessPlan.Status].
	Findings []protection.Finding
	// Withheld lists the source's ACLs, quotas and group configs that are deliberately not copied.
	Withheld  []Withheld
	OwnGrants []string // see [Access.OwnGrants]
}

// Status returns all findings.
func (p AccessPlan) Status() []protection.Finding {
	var unneeded []string
	for _, w := range p.Withheld {
		if !w.isNeeded {
			unneeded = append(unneeded, w.String())
		}
	}
	const text = "these ACLs, quotas and group configs are not copied, because they would affect other users " +
		"of the target"
	return slices.Concat(p.Findings, describeItems(false, text, "", unneeded),
		describeItems(false, plan.OwnGrantsText, "", p.OwnGrants))
}

// describeItems returns no finding without items.
func describeItems(risk bool, text, fix string, items []string) []protection.Finding {
	if len(items) == 0 {
		return nil
	}
	return []protection.Finding{{
		Kind:        protection.KindTargetAccess,
		Risk:        risk,
		Text:        text + ": " + messages.ShortList(items),
		GenericText: text,
		Fix:         fix,
	}}
}

// Plan returns the changes that give the target the access that its fed topics need. It changes and deletes only what
// this mirror has copied, and no copy on which the applications of a moved topic depend.
func (a Access) Plan() AccessPlan {
	want := a.selectCopies()
	moved := a.findMoved()
	c := reconciliation{
		Access:  a,
		plan:    AccessPlan{Settings: map[messages.Setting]*messages.SettingValue{}},
		want:    want,
		moved:   moved,
		present: a.There.copies(),
		source:  a.Source.copies(),
	}

	all := maps.Collect(maps.All(a.Copies))
	for item := range want.copies {
		all[item] = a.Copies[item]
	}
	for _, item := range slices.SortedFunc(maps.Keys(all), messages.TargetCopy.Compare) {
		if next := c.reconcile(item, all[item]); next != all[item] {
			c.plan.States = append(c.plan.States, messages.CopyChange{TargetCopy: item, State: next})
		}
	}

	denialsFirst := func(a, b messages.ACL) int { return cmp.Compare(a.Permission, b.Permission) }
	slices.SortStableFunc(c.plan.Create, denialsFirst)
	slices.SortStableFunc(c.plan.Delete, func(a, b messages.ACL) int { return denialsFirst(b, a) })

	c.describe()
	return c.plan
}

func (g Grants) copies() map[messages.TargetCopy]messages.SettingValue {
	copies := map[messages.TargetCopy]messages.SettingValue{}
	for _, acl := range g.ACLs {
		copies[messages.TargetCopy{ACL: acl}] = messages.SettingValue{}
	}
	for setting, value := range g.Settings {
		copies[messages.TargetCopy{Setting: setting}] = value
	}
	return copies
}

// reconciliation is one call of [Access.Plan].
type reconciliation struct {
	Access
	plan            AccessPlan
	want            *selection
	moved           usage
	present, source map[messages.TargetCopy]messages.SettingValue
	// missing lists the wanted grants that the target lacks and that will not be created. revoked lists the grants that
	// the source has revoked, but that stay on the target for the applications that have moved there.
	missing, revoked []string
	// differing lists the wanted quotas and group configs for which the target has a value of its own.
	differing []string
}

// reconcile plans the change of one copy, and returns its next state.
func (c *reconciliation) reconcile(item messages.TargetCopy, state messages.CopyState) messages.CopyState {
	value, wanted := c.want.copies[item]
	// An adopted item follows the source even if it would not be selected for copying.
	if onSource, has := c.source[item]; has && state == messages.CopyAdopted {
		value = onSource
		wanted = true
	}

	now, exists := c.present[item]
	isCurrent := exists && now.Equal(value)
	isGrant := item.ACL.Permission == messages.ACLAllow

	switch {
	case state == "" && exists: // the target's operator created it, not this mirror
		if wanted && !isCurrent {
			c.differing = append(c.differing, item.String())
		}
		return ""
	case state == messages.CopyKept, c.moved.serves(item):
		if isGrant && c.want.fed.serves(item) {
			switch {
			case wanted && !exists:
				c.missing = append(c.missing, item.String())
			case !wanted && exists:
				c.revoked = append(c.revoked, item.String())
			}
		}
		if state == "" {
			return ""
		}
		return messages.CopyKept
	case !wanted && c.Feeds() && len(c.Fed) == 0: // the handover is ending, or the topics are being created again
		return state
	case wanted && c.Deleted[item.ACL]:
		if c.Adds {
			c.change(item, &value)
		}
	case state == messages.CopyAdopted && !c.Adds:
		return state
	case state == messages.CopyAdopted && wanted && isCurrent:
		return state
	case !wanted && !exists:
		return ""
	case !wanted:
		c.change(item, nil)
	case isCurrent:
		return messages.CopyPresent
	case isGrant && (state == messages.CopyPresent || state == messages.CopyAdopted):
		// Whoever deleted the grant on the target may have had a reason.
		c.missing = append(c.missing, item.String())
		return state
	case !c.Adds:
		return state
	default:
		c.change(item, &value)
	}

	if state == messages.CopyAdopted {
		return state
	}
	return messages.CopyChanging
}

func (c *reconciliation) change(item messages.TargetCopy, value *messages.SettingValue) {
	switch {
	case !item.IsACL():
		c.plan.Settings[item.Setting] = value
	case value == nil:
		c.plan.Delete = append(c.plan.Delete, item.ACL)
	default:
		c.plan.Create = append(c.plan.Create, item.ACL)
	}
}

func (c *reconciliation) describe() {
	add := func(risk bool, text, fix string, items []string) {
		c.plan.Findings = append(c.plan.Findings, describeItems(risk, text, fix, items)...)
	}
	var needed []string
	for _, w := range c.want.withheld {
		w.isNeeded = c.isNeeded(w)
		if w.isNeeded {
			needed = append(needed, w.String())
		}
		c.plan.Withheld = append(c.plan.Withheld, w)
	}

	fix := "Grant the applications what they need on the target with kafka-acls.sh."
	command := "kagami target add"
	if c.Return != nil {
		command = "kagami reverse"
	}
	if !c.Dedicated {
		fix += " If the target has no other users, repeat " + command + " with --dedicated instead."
	}
	add(true, "applications need ACLs that are not copied, because they would grant more on the target", fix, needed)
	add(true, "the target lacks ACLs of the source, which were deleted there or concern applications that run there; "+
		"they are not restored",
		"Create them on the target if the applications need them, and otherwise delete them on the source.", c.missing)
	add(false, "the source has revoked ACLs that stay on the target, because applications run there; "+
		"delete them there unless they need them", "", c.revoked)

	if c.Adds {
		c.plan.OwnGrants = c.OwnGrants()
		add(false, "the target keeps its own values for these quotas and group configs; delete them there to "+
			"have them copied", "", c.differing)
	}
	if c.NoAuthorizer && len(c.Source.ACLs) > 0 {
		c.plan.Findings = append(c.plan.Findings, protection.Finding{
			Kind: protection.KindTargetAccess,
			Text: "the target has no authorizer, so no ACLs apply there",
		})
	}
}

// isNeeded reports whether the target would refuse an application because an ACL is withheld. The mirror does not know
// which user runs which group or transactional ID. It therefore assumes that a withheld ACL on groups or transactional
// IDs is needed if its user is allowed to use no other.
func (c *reconciliation) isNeeded(w Withheld) bool {
	acl := w.ACL
	// allowed returns the grants for the ACL's user that exist on the target or will be copied to it.
	allowed := func(kind messages.ACLResourceType, op messages.ACLOperation) (grants []messages.ACL) {
		for _, other := range slices.Concat(c.There.ACLs, c.want.acls) {
			if isGrant(other, kind) && other.Includes(op) && sharePrincipal(other, acl) {
				grants = append(grants, other)
			}
		}
		return grants
	}

	switch {
	case !w.IsACL() || acl.Permission != messages.ACLAllow || slices.Contains(c.Privileged, userOf(acl)):
		return false
	case w.Reason == closesResource:
		return false
	case acl.Type == messages.ACLTopic:
		return len(acl.CoveredIn(c.Fed)) > 0 && !anyCovers(allowed(acl.Type, acl.Operation), acl.Name)
	case acl.Type == messages.ACLTransactionalID:
		writes := allowed(messages.ACLTopic, messages.ACLWrite)
		mayWrite := func(topic string) bool { return contains(c.Fed, topic) && anyCovers(writes, topic) }
		isOnlyGrant := acl.Includes(messages.ACLWrite) && len(allowed(acl.Type, messages.ACLWrite)) == 0
		return isOnlyGrant && slices.ContainsFunc(c.Transactional, mayWrite)
	}

	reads := allowed(messages.ACLTopic, messages.ACLRead)
	mayRead := func(o targets.GroupOffset) bool { return contains(c.Fed, o.Topic) && anyCovers(reads, o.Topic) }
	groups := allowed(acl.Type, messages.ACLRead)
	needed := false
	for _, g := range c.Groups {
		if !slices.ContainsFunc(g.Offsets, mayRead) {
			continue
		}
		if anyCovers(groups, g.Name) {
			return false
		}
		if acl.Covers(g.Name) && acl.Includes(messages.ACLRead) {
			needed = true
		}
	}
	return needed
}

const everyone = messages.ACLUserPrefix + messages.ACLWildcard

func userOf(a messages.ACL) string { return strings.TrimPrefix(a.Principal, messages.ACLUserPrefix) }

// sharePrincipal reports whether both ACLs apply to some user.
func sharePrincipal(a, b messages.ACL) bool {
	return a.Principal == b.Principal || a.Principal == everyone || b.Principal == everyone
}

// isOnApplicationResource reports whether an ACL is on a type of resource that producers and consumers use.
func isOnApplicationResource(a messages.ACL) bool {
	return a.Type == messages.ACLTopic || a.Type == messages.ACLGroup || a.Type == messages.ACLTransactionalID
}

func isGrant(a messages.ACL, kind messages.ACLResourceType) bool {
	return a.Type == kind && a.Permission == messages.ACLAllow
}

func anyCovers(acls []messages.ACL, name string) bool {
	return slices.ContainsFunc(acls, func(a messages.ACL) bool { return a.Covers(name) })
}

func contains(sorted []string, name string) bool {
	_, found := slices.BinarySearch(sorted, name)
	return found
}

// usage describes the users and groups of a set of topics.
type usage struct {
	topics []string        // sorted
	users  map[string]bool // the users that may use the topics; "*" stands for all users
	groups map[string]bool // for each known group, whether it has offsets in the topics
	grants []messages.ACL  // the copied grants that stay, so the denials that limit them must stay too
}

func (a Access) usageOf(topics []string, acls []messages.ACL) usage {
	u := usage{topics: topics, users: map[string]bool{}, groups: map[string]bool{}}
	unrestricted := a.NoAuthorizer || !slices.ContainsFunc(a.Source.ACLs, func(acl messages.ACL) bool {
		return isGrant(acl, messages.ACLTopic)
	})
	if unrestricted && len(topics) > 0 {
		u.users[messages.ACLWildcard] = true
	}

	for _, acl := range acls {
		if isGrant(acl, messages.ACLTopic) && len(acl.CoveredIn(topics)) > 0 {
			u.users[userOf(acl)] = true
		}
	}
	for _, g := range a.Groups {
		u.groups[g.Name] = slices.ContainsFunc(g.Offsets, func(o targets.GroupOffset) bool {
			return contains(topics, o.Topic)
		})
	}
	return u
}

func (a Access) findMoved() usage {
	u := a.usageOf(a.Moved, slices.Concat(a.Source.ACLs, a.There.ACLs))
	for _, acl := range a.There.ACLs {
		if acl.Permission != messages.ACLAllow {
			continue
		}
		item := messages.TargetCopy{ACL: acl}
		state := a.Copies[item]
		stays := state == messages.CopyKept || (state != "" && u.serves(item))
		if stays {
			u.grants = append(u.grants, acl)
		}
	}
	return u
}

func (u usage) includes(user string) bool {
	if user == messages.ACLWildcard {
		return len(u.users) > 0
	}
	return u.users[user] || u.users[messages.ACLWildcard]
}

// serves reports whether the applications of the topics may depend on an ACL, quota or group config.
func (u usage) serves(item messages.TargetCopy) bool {
	acl := item.ACL
	setting := item.Setting
	consumes, known := u.groups[cmp.Or(acl.Name, setting.Name)]
	namesKnownGroup := known && acl.Type == messages.ACLGroup && acl.Pattern == messages.ACLLiteral
	isLimited := func(grant messages.ACL) bool { return limits(acl, grant) }

	switch {
	case acl.Permission == messages.ACLDeny && slices.ContainsFunc(u.grants, isLimited):
		return true
	case acl.Type == messages.ACLTopic:
		return len(acl.CoveredIn(u.topics)) > 0
	case setting.Kind == messages.SettingGroupConfig, namesKnownGroup:
		return consumes || (!known && len(u.topics) > 0)
	case item.IsACL():
		return u.includes(userOf(acl))
	}
	return u.includes(cmp.Or(setting.Entity.User.Name, messages.ACLWildcard))
}
