package access

// This file finds the topics, groups and transactional IDs that applications can use on the source, and nobody could
// use here.

import (
	"slices"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
)

// uncovered returns the sorted names that none of the ACLs on a type of resource covers.
func uncovered(sorted []string, kind messages.ACLResourceType, acls []messages.ACL) []string {
	found := covered(sorted, kind, acls)
	return slices.DeleteFunc(slices.Clone(sorted), func(name string) bool { return found[name] })
}

func covered(sorted []string, kind messages.ACLResourceType, acls []messages.ACL) map[string]bool {
	found := map[string]bool{}
	tried := map[messages.ACL]bool{}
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

// leftOut returns the source's grants to applications that the mirror does not copy.
func (j *judgement) leftOut(kind messages.ACLResourceType) (out []messages.ACL) {
	rules, err := config.CompileACLRules(j.configs.List(config.MirrorACLInclude))
	if err != nil {
		return nil // the sync fails and reports it
	}
	for _, a := range j.seen.acls.acls {
		isApplicationGrant := a.Type == kind && a.AllowsUse() && a.Principal != messages.ACLUserPrefix+j.seen.own
		if isApplicationGrant && (!rules.Match(a) || !j.seen.authorizes) {
			out = append(out, a)
		}
	}
	return out
}

// isOpenOnSource reports whether applications may be using resources that have no ACLs on the source. If the source's
// settings do not tell, it looks for a mirrored topic without ACLs: the mirror can read that one only if the source
// allows everyone to, or if the mirror's user is a super user.
func (j *judgement) isOpenOnSource() bool {
	switch {
	case !j.seen.acls.isListed():
		return true
	case !j.seen.settings.mayBeOpen(), j.seen.settings.superUser:
		return false
	default:
		return j.seen.settings.openness != unknown ||
			len(uncovered(j.seen.acls.topics, messages.ACLTopic, j.seen.acls.acls)) > 0
	}
}

// mayRefuse reports whether [judgement.refused] can return anything for a type of resource.
func (j *judgement) mayRefuse(kind messages.ACLResourceType) bool {
	if !j.authorizes() || j.seen.acls == nil {
		return false
	}
	coversAll := func(a messages.ACL) bool {
		return a.Type == kind && a.Pattern == messages.ACLLiteral && a.Name == messages.ACLWildcard
	}
	grants, all := j.standbyACLs()
	if slices.ContainsFunc(grants, coversAll) || (len(all) == 0 && j.node.Bool(config.AllowEveryoneIfNoACL)) {
		return false
	}
	return len(j.leftOut(kind)) > 0 || (j.isOpenOnSource() && !slices.ContainsFunc(j.seen.acls.acls, coversAll))
}

// refused returns the sorted names that applications can use on the source, and that only super users could use on the
// standby.
func (j *judgement) refused(kind messages.ACLResourceType, sorted []string) []string {
	if len(sorted) == 0 || !j.mayRefuse(kind) {
		return nil
	}
	grants, all := j.standbyACLs()
	granted := covered(sorted, kind, grants)
	guarded := covered(sorted, kind, all)
	grantedThere := covered(sorted, kind, j.leftOut(kind))
	guardedThere := covered(sorted, kind, j.seen.acls.acls)
	openHere := j.node.Bool(config.AllowEveryoneIfNoACL)
	openThere := j.isOpenOnSource()
	return slices.DeleteFunc(slices.Clone(sorted), func(name string) bool {
		usableHere := granted[name] || (openHere && !guarded[name])
		usableThere := grantedThere[name] || (openThere && !guardedThere[name])
		return usableHere || !usableThere
	})
}

// refusalCause says why a resource has no grant on the standby.
func (j *judgement) refusalCause(kind messages.ACLResourceType, name string) string {
	switch {
	case j.seen.acls.noAuthorizer:
		return "the source has no authorizer"
	case j.seen.acls.unreadable:
		return "the source's ACLs cannot be read"
	case !j.seen.authorizes:
		return "this cluster copies no ACLs, because it has no authorizer"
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
	if !j.authorizes() || j.seen.acls == nil {
		return nil
	}
	var settings sourceSettings
	if j.seen.settings != nil {
		settings = *j.seen.settings
	}
	topics := slices.DeleteFunc(slices.Clone(j.seen.acls.topics), func(name string) bool {
		return !isMirroredBy(j.image.Topic(name), j.mirror)
	})
	groups := settings.consumingGroups()
	where := j.standby.where
	advice := "create ACLs for them " + where
	mayBeOpen := j.standby.target != nil && j.standby.target.MayAllowEveryone
	if mayBeOpen {
		advice += ", or waive this if " + config.AllowEveryoneIfNoACL + " is true there, which Kafka does not reveal"
	}
	if names := j.refused(messages.ACLTopic, topics); len(names) > 0 {
		out = append(out, protection.Finding{
			Kind: protection.KindACLMissingTopic, Risk: true, Topics: names,
			Fix: j.localGrant("--operation Read --operation Write --topic TOPIC"),
			Text: "applications would be refused after a failover, because no ACL " + where +
				" allows reading or writing, and " + j.refusalCause(messages.ACLTopic, names[0]) + "; " + advice,
		})
	}
	if names := j.refused(messages.ACLGroup, groups); len(names) > 0 {
		out = append(out, protection.Finding{
			Kind: protection.KindACLMissingGroup, Risk: true, Groups: names,
			Fix: j.localGrant("--operation Read --group GROUP"),
			Text: "consumers would be refused after a failover, because no ACL " + where +
				" allows joining or committing, and " + j.refusalCause(messages.ACLGroup, names[0]) + "; " + advice,
		})
	}
	if names := j.refused(messages.ACLTransactionalID, settings.ids); len(names) > 0 {
		out = append(out, j.transactionalIDRisk(protection.Finding{
			Kind: protection.KindACLMissingTransaction,
			Risk: true,
			Fix:  j.localGrant("--operation Write --transactional-id ID"),
		}, names,
			"producers would be refused after a failover, because no ACL "+where+" allows their transactional IDs",
			j.refusalCause(messages.ACLTransactionalID, names[0])+", so "+advice)...)
	}
	if len(out) > 0 || mayBeOpen || j.node.Bool(config.AllowEveryoneIfNoACL) {
		return out
	}
	note := protection.Finding{Kind: protection.KindSettingsStricter}
	switch {
	case j.seen.acls.noAuthorizer:
		note.Text = "the source has no authorizer, but " + j.standby.name + " has one"
	case settings.openness == open:
		note.Text = config.AllowEveryoneIfNoACL + " is true on the source, but false " + where
	case settings.openness == setButHidden:
		note.Text = config.AllowEveryoneIfNoACL + " is false " + where + ", and the source sets it but hides the value"
	default:
		return nil
	}
	note.Text += "; make sure that every application has ACLs " + where +
		", because one without them would be refused after a failover"
	return []protection.Finding{note}
}

// lockouts returns the risks that an ACL denies something to all applications. Operators stop writes on the source in
// that way, so they block no switchover. It leaves out the ACLs that are reported already.
func (j *judgement) lockouts(reported []messages.ACL) []protection.Finding {
	if !j.authorizes() {
		return nil
	}
	var topics, onTopics, onOthers []string
	for _, a := range j.image.ACLs() {
		applies := j.image.HasSource(a.Mirrors, j.source) || (len(a.Mirrors) == 0 && j.standby.target == nil)
		switch {
		case !a.LocksEveryoneOut(), !applies, slices.Contains(reported, a.ACL):
		case a.Type != messages.ACLTopic:
			onOthers = append(onOthers, a.String())
		case len(a.CoveredIn(j.topics)) > 0:
			topics = append(topics, a.CoveredIn(j.topics)...)
			onTopics = append(onTopics, a.String())
		}
	}
	consequence := ", so applications would be refused " + j.standby.where
	advice := "if it fences the source for a move, remove it " + j.standby.where +
		" after that move, and otherwise where it was created"
	risk := protection.Finding{Kind: protection.KindACLDenied, Risk: true}
	found := userFinding(risk, onOthers,
		"an ACL denies everyone the use of all groups or transactional IDs"+consequence, advice)
	risk.Topics = slices.Compact(slices.Sorted(slices.Values(topics)))
	return append(userFinding(risk, onTopics, "an ACL denies everyone reading or writing"+consequence, advice),
		found...)
}

// localGrant returns the advice to create an ACL on the standby.
func (j *judgement) localGrant(flags string) string {
	fix := "For each application, " + j.standby.addACL + " --allow-principal User:NAME " + flags +
		". The grants of operators and their tools do not count. If only they or super users need the access, " +
		"waive the risk."
	if j.configs.Bool(config.MirrorUsersImport) && j.standby.target == nil {
		fix += " The password of a user with ACLs created here no longer follows the source."
	}
	return fix
}
