package access

// This file finds the topics, groups and transactional IDs that applications can use on the source, and nobody could use here.

import (
	"maps"
	"slices"

	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
)

// uncovered returns the sorted names that none of the ACLs on a type of resource covers.
func uncovered(sorted []string, kind messages.ACLResourceType, acls []messages.ACL) []string {
	found := covered(sorted, kind, acls)
	return slices.DeleteFunc(slices.Clone(sorted), func(name string) bool { return found[name] })
}

func covered(sorted []string, kind messages.ACLResourceType, acls []messages.ACL) map[string]bool {
	found, tried := map[string]bool{}, map[messages.ACL]bool{}
	for _, a := range acls {
		if a.Type != kind || tried[patternOf(a)] {
			continue
		}
		tried[patternOf(a)] = true
		for _, name := range a.CoveredIn(sorted) {
			found[name] = true
		}
	}
	return found
}

func allowsUse(a messages.ACL) bool {
	return a.Permission == messages.ACLAllow && (a.Includes(messages.ACLRead) || a.Includes(messages.ACLWrite))
}

// leftOut returns the source's grants to applications that mirror.acl.include does not select.
func (j *judgement) leftOut(kind messages.ACLResourceType) (out []messages.ACL) {
	rules, err := config.CompileACLRules(j.configs.List(config.MirrorACLInclude))
	if err != nil {
		return nil // the sync fails and reports it
	}
	for _, a := range j.seen.acls.acls {
		if a.Type == kind && allowsUse(a) && a.Principal != messages.ACLUserPrefix+j.seen.own && !rules.Match(a) {
			out = append(out, a)
		}
	}
	return out
}

// isOpenOnSource reports whether applications may be using resources that have no ACLs on the source, as far as it
// lists any. If its settings do not tell, a mirrored topic without ACLs does, because the mirror reads it.
// What a super user can read says nothing.
func (j *judgement) isOpenOnSource() bool {
	switch {
	case !j.seen.acls.isListed():
		return true
	case !j.seen.settings.mayBeOpen(), j.seen.settings.superUser:
		return false
	default:
		return j.seen.settings.openness != unknown || len(uncovered(j.seen.acls.topics, messages.ACLTopic, j.seen.acls.acls)) > 0
	}
}

// mayRefuse reports whether [judgement.refused] can return anything for a type of resource.
func (j *judgement) mayRefuse(kind messages.ACLResourceType) bool {
	if !j.seen.authorizes || j.seen.acls == nil {
		return false
	}
	coversAll := func(a messages.ACL) bool {
		return a.Type == kind && a.Pattern == messages.ACLLiteral && a.Name == messages.ACLWildcard
	}
	grants, all := j.localACLs()
	if slices.ContainsFunc(grants, coversAll) || len(all) == 0 && j.node.Bool(config.AllowEveryoneIfNoACL) {
		return false
	}
	return len(j.leftOut(kind)) > 0 || j.isOpenOnSource() && !slices.ContainsFunc(j.seen.acls.acls, coversAll)
}

// localACLs returns all of this cluster's ACLs, and the grants among them that can serve the source's applications.
func (j *judgement) localACLs() (grants, all []messages.ACL) {
	for _, a := range j.image.ACLs() {
		all = append(all, a.ACL)
		applies := len(a.Mirrors) == 0 || j.image.HasSource(a.Mirrors, j.source) && a.Principal != messages.ACLUserPrefix+j.seen.own
		if applies && allowsUse(a.ACL) {
			grants = append(grants, a.ACL)
		}
	}
	return grants, all
}

// refused returns the sorted names that applications can use on the source, and that only super users could use here.
func (j *judgement) refused(kind messages.ACLResourceType, sorted []string) []string {
	if len(sorted) == 0 || !j.mayRefuse(kind) {
		return nil
	}
	grants, all := j.localACLs()
	granted, guarded := covered(sorted, kind, grants), covered(sorted, kind, all)
	grantedThere, guardedThere := covered(sorted, kind, j.leftOut(kind)), covered(sorted, kind, j.seen.acls.acls)
	openHere, openThere := j.node.Bool(config.AllowEveryoneIfNoACL), j.isOpenOnSource()
	return slices.DeleteFunc(slices.Clone(sorted), func(name string) bool {
		usableHere, usableThere := granted[name] || openHere && !guarded[name], grantedThere[name] || openThere && !guardedThere[name]
		return usableHere || !usableThere
	})
}

// refusalCause says why a resource has no grant here.
func (j *judgement) refusalCause(kind messages.ACLResourceType, name string) string {
	switch {
	case j.seen.acls.noAuthorizer:
		return "the source has no authorizer"
	case j.seen.acls.unreadable:
		return "the source's ACLs cannot be read"
	case slices.ContainsFunc(j.leftOut(kind), func(a messages.ACL) bool { return a.Covers(name) }):
		return "the mirror config " + config.MirrorACLInclude + " leaves out the source's ACLs"
	case j.seen.settings.openness == open:
		return "the source needs none (" + config.AllowEveryoneIfNoACL + "=true)"
	default:
		return "the source has none either, and may not need any (" + config.AllowEveryoneIfNoACL + ")"
	}
}

// refusalFindings returns a risk for each type of resource that applications would be refused. Without any, a source
// that is more open than this cluster gets a note.
func (j *judgement) refusalFindings() (out []protection.Finding) {
	if !j.seen.authorizes || j.seen.acls == nil {
		return nil
	}
	var settings sourceSettings
	if j.seen.settings != nil {
		settings = *j.seen.settings
	}
	topics := slices.DeleteFunc(slices.Clone(j.seen.acls.topics), func(name string) bool { return !isMirroredBy(j.image.Topic(name), j.mirror) })
	groups := slices.DeleteFunc(slices.Sorted(maps.Keys(settings.groups)), func(name string) bool { return !settings.groups[name] })
	const advice = "create ACLs for them here"
	if names := j.refused(messages.ACLTopic, topics); len(names) > 0 {
		out = append(out, protection.Finding{
			Kind: kindACLMissingTopic, Risk: true, Topics: names, Fix: j.localGrant("--operation Read --operation Write --topic TOPIC"),
			Text: "applications would be refused after a failover, because no ACL here allows reading or writing, and " + j.refusalCause(messages.ACLTopic, names[0]) + "; " + advice,
		})
	}
	if names := j.refused(messages.ACLGroup, groups); len(names) > 0 {
		out = append(out, protection.Finding{
			Kind: kindACLMissingGroup, Risk: true, Groups: names, Fix: j.localGrant("--operation Read --group GROUP"),
			Text: "consumers would be refused after a failover, because no ACL here allows joining or committing, and " + j.refusalCause(messages.ACLGroup, names[0]) + "; " + advice,
		})
	}
	if names := j.refused(messages.ACLTransactionalID, settings.ids); len(names) > 0 {
		out = append(out, j.transactionalIDRisk(protection.Finding{Kind: kindACLMissingTransaction, Fix: j.localGrant("--operation Write --transactional-id ID")}, names,
			"producers would be refused after a failover, because no ACL here allows their transactional IDs", j.refusalCause(messages.ACLTransactionalID, names[0])+", so "+advice)...)
	}
	if len(out) > 0 || j.node.Bool(config.AllowEveryoneIfNoACL) {
		return out
	}
	note := protection.Finding{Kind: kindSettingsStricter}
	switch {
	case j.seen.acls.noAuthorizer:
		note.Text = "the source has no authorizer, but this cluster has one"
	case settings.openness == open:
		note.Text = config.AllowEveryoneIfNoACL + " is true on the source, but false here"
	case settings.openness == setButHidden:
		note.Text = config.AllowEveryoneIfNoACL + " is false here, and the source sets it but hides the value"
	default:
		return nil
	}
	note.Text += "; make sure that every application has ACLs here, because one without them would be refused after a failover"
	return []protection.Finding{note}
}

// lockouts returns the risks that an ACL denies something to all applications. Operators fence the source in that way,
// so they block no switchover. A target does not get such an ACL, which is a risk if it is more than a fence.
func (j *judgement) lockouts() []protection.Finding {
	onTarget := j.feedsTarget()
	if !j.seen.authorizes && !onTarget {
		return nil
	}
	var topics, onTopics, onOthers []string
	for _, a := range j.image.ACLs() {
		applies := j.image.HasSource(a.Mirrors, j.source) || len(a.Mirrors) == 0 && !onTarget
		switch {
		case !a.LocksEveryoneOut(), !applies:
		case a.Type != messages.ACLTopic:
			onOthers = append(onOthers, a.String())
		case len(a.CoveredIn(j.topics)) > 0:
			topics, onTopics = append(topics, a.CoveredIn(j.topics)...), append(onTopics, a.String())
		}
	}
	consequence, advice := ", so applications would be refused here", "if it fences the source for a move, remove it here after that move, and otherwise where it was created"
	if onTarget {
		consequence, advice = ", and it is not copied to the target", "unless it only fences the source for a move, create it there, and then waive this"
	}
	risk := protection.Finding{Kind: protection.KindACLDenied, Risk: true}
	found := userFinding(risk, onOthers, "an ACL denies everyone the use of all groups or transactional IDs"+consequence, advice)
	risk.Topics = slices.Compact(slices.Sorted(slices.Values(topics)))
	return append(userFinding(risk, onTopics, "an ACL denies everyone reading or writing"+consequence, advice), found...)
}

// localGrant returns the advice to create an ACL on this cluster.
func (j *judgement) localGrant(flags string) string {
	fix := "For each application, run on this cluster: kagami acl add --allow-principal User:NAME " + flags + ". If only super users need the access, waive the risk."
	if j.configs.Bool(config.MirrorUsersImport) {
		fix += " The password of a user with ACLs created here no longer follows the source."
	}
	return fix
}
