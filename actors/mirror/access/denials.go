package access

// This file finds the standby's own DENY ACLs that take away what the source allows. A denial outweighs every copied
// grant, and no sync removes it. Operators create one on a cluster from which the applications have moved, and that
// cluster later becomes the standby.

import (
	"maps"
	"slices"
	"strings"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
)

// uses has the operations with which applications use each type of resource. Each of them also needs DESCRIBE.
var uses = map[messages.ACLResourceType][]messages.ACLOperation{
	messages.ACLTopic:           {messages.ACLRead, messages.ACLWrite},
	messages.ACLGroup:           {messages.ACLRead},
	messages.ACLTransactionalID: {messages.ACLWrite},
}

// prevents reports whether a is a denial that makes op fail.
func prevents(a messages.ACL, op messages.ACLOperation) bool {
	return a.Permission == messages.ACLDeny && (a.Includes(op) || a.Includes(messages.ACLDescribe))
}

// ownDenials returns the standby's DENY ACLs on a type of resource that do not follow the source.
func (j *judgement) ownDenials(kind messages.ACLResourceType) (denials []messages.ACL) {
	switch t := j.standby.target; {
	case !j.authorizes() || j.seen.acls == nil:
	case t != nil:
		denials = slices.Clone(t.Denials)
	default:
		for _, a := range j.image.ACLs() {
			if a.Permission == messages.ACLDeny && len(a.Mirrors) == 0 {
				denials = append(denials, a.ACL)
			}
		}
	}
	return slices.DeleteFunc(denials, func(a messages.ACL) bool { return a.Type != kind })
}

// denialEffect is what a denial of the standby does to the source's applications.
type denialEffect struct {
	topics map[string]bool // the mirrored topics whose applications it would refuse
	likely bool            // the denied user and host probably run an application
}

// denialCheck judges the standby's denials by the source's ACLs.
type denialCheck struct {
	*judgement
	grants, denials map[messages.ACLResourceType][]messages.ACL // of the source
	inUse           map[messages.ACLResourceType][]string       // sorted
	principals      map[string]bool                             // that the source's ACLs name
	isNeeded        func(user string) bool
	excluded        *messages.Patterns
	superUsers      []string // the principals that are known to bypass the standby's ACLs
}

func (j *judgement) newDenialCheck() denialCheck {
	c := denialCheck{
		judgement: j, isNeeded: j.neededUsers(), principals: map[string]bool{},
		grants:  map[messages.ACLResourceType][]messages.ACL{},
		denials: map[messages.ACLResourceType][]messages.ACL{},
		inUse:   map[messages.ACLResourceType][]string{messages.ACLTopic: j.topics},
	}
	c.excluded, _ = messages.CompilePatterns(j.configs.List(config.MirrorUsersExclude)) // see neededUsers
	c.superUsers = config.ParseSuperUsers(j.node.String(config.SuperUsers))
	if s := j.seen.settings; s != nil {
		c.inUse[messages.ACLGroup] = s.consumingGroups()
		c.inUse[messages.ACLTransactionalID] = s.ids
	}
	for _, a := range j.seen.acls.acls {
		c.principals[a.Principal] = true
		if a.Permission == messages.ACLDeny {
			c.denials[a.Type] = append(c.denials[a.Type], a)
		} else if a.AllowsUse() {
			c.grants[a.Type] = append(c.grants[a.Type], a)
		}
	}
	if !j.isOpenOnSource() {
		return c
	}
	for kind, names := range c.inUse {
		for _, name := range uncovered(names, kind, j.seen.acls.acls) {
			c.grants[kind] = append(c.grants[kind], messages.ACL{
				Type: kind, Pattern: messages.ACLLiteral, Name: name,
				Principal: anyUser, Host: messages.ACLWildcard, Operation: messages.ACLAll,
				Permission: messages.ACLAllow,
			})
		}
	}
	return c
}

// narrower returns the more specific of two principals or hosts, and whether any client matches both.
func narrower(a, b, wildcard string) (_ string, overlap bool) {
	if a == wildcard {
		return b, true
	}
	return a, a == b || b == wildcard
}

// effectOf returns an effect without topics if the denial harms no application.
func (c denialCheck) effectOf(denial messages.ACL) denialEffect {
	effect := denialEffect{topics: map[string]bool{}}
	for _, grant := range c.grants[denial.Type] {
		principal, sharesUsers := narrower(denial.Principal, grant.Principal, anyUser)
		host, sharesHosts := narrower(denial.Host, grant.Host, messages.ACLWildcard)
		sharesNames := denial.Covers(grant.Name) || grant.Covers(denial.Name)
		if !sharesUsers || !sharesHosts || !sharesNames {
			continue
		}
		grant.Principal = principal
		bansOnlyAHost := denial.Principal == anyUser && host != grant.Host
		grant.Host = host
		for _, topic := range c.topicsOf(grant, c.lostNames(grant, denial)) {
			effect.topics[topic] = true
			effect.likely = effect.likely || (!bansOnlyAHost && !c.isUnknownUser(principal))
		}
	}
	return effect
}

// lostNames returns the resources that the client of a grant can use on the source, and not under the denial.
func (c denialCheck) lostNames(grant, denial messages.ACL) (lost []string) {
	names := grant.CoveredIn(denial.CoveredIn(c.inUse[grant.Type]))
	// The source may hide a group or a transactional ID, so it is enough that nothing is left of their grant.
	deniesOneOfMany := denial.Pattern == messages.ACLLiteral && denial.Name == grant.Name &&
		grant.Pattern == messages.ACLPrefixed
	if grant.Type != messages.ACLTopic && denial.Covers(grant.Name) && !deniesOneOfMany {
		names = append(slices.Clip(names), grant.Name)
	}
	for _, op := range uses[grant.Type] {
		if !grant.Includes(op) || !prevents(denial, op) || !c.isApplication(grant.Principal, op) {
			continue
		}
		for _, name := range names {
			if !c.sourceDenies(grant, op, name) {
				lost = append(lost, name)
			}
		}
	}
	return lost
}

func (c denialCheck) sourceDenies(grant messages.ACL, op messages.ACLOperation, name string) bool {
	return slices.ContainsFunc(c.denials[grant.Type], func(a messages.ACL) bool {
		ofUser := a.Principal == anyUser || a.Principal == grant.Principal
		ofHost := a.Host == messages.ACLWildcard || a.Host == grant.Host
		return ofUser && ofHost && a.Covers(name) && prevents(a, op)
	})
}

// isApplication reports whether a principal needs an ACL for op on the standby. Kagami does not produce, so one of its
// users that may write is shared with an application.
func (c denialCheck) isApplication(principal string, op messages.ACLOperation) bool {
	user := strings.TrimPrefix(principal, messages.ACLUserPrefix)
	isNeeded := c.isNeeded(user) || (op == messages.ACLWrite && !c.excluded.Match(user))
	return principal == anyUser || (isNeeded && !slices.Contains(c.superUsers, principal))
}

// isUnknownUser reports whether the source has SCRAM users, and neither they nor its ACLs include the principal.
func (c denialCheck) isUnknownUser(principal string) bool {
	users := c.seen.users.all()
	_, isUser := users[strings.TrimPrefix(principal, messages.ACLUserPrefix)]
	isKnown := isUser || c.principals[principal] || principal == anyUser
	return len(users) > 0 && !isKnown
}

// topicsOf returns the mirrored topics whose applications need the lost resources of a grant. It may repeat some.
func (c denialCheck) topicsOf(grant messages.ACL, lost []string) (topics []string) {
	if grant.Type == messages.ACLTopic || len(lost) == 0 {
		return lost
	}
	for _, onTopics := range c.grants[messages.ACLTopic] {
		if _, shared := narrower(grant.Principal, onTopics.Principal, anyUser); shared {
			topics = append(topics, onTopics.CoveredIn(c.topics)...)
		}
	}
	return topics
}

// denialFindings returns one finding for all harmful denials that differ only in their resource name, and those
// denials.
func (j *judgement) denialFindings() (findings []protection.Finding, harmful []messages.ACL) {
	denials := slices.Concat(
		j.ownDenials(messages.ACLTopic), j.ownDenials(messages.ACLGroup), j.ownDenials(messages.ACLTransactionalID))
	if len(denials) == 0 {
		return nil, nil
	}
	check := j.newDenialCheck()
	effects := map[messages.ACL]denialEffect{}
	names := map[messages.ACL][]string{}
	for _, denial := range denials {
		effect := check.effectOf(denial)
		if len(effect.topics) == 0 {
			continue
		}
		harmful = append(harmful, denial)
		key := denial
		key.Name = ""
		if earlier, found := effects[key]; found {
			maps.Copy(earlier.topics, effect.topics)
			effect = denialEffect{topics: earlier.topics, likely: earlier.likely || effect.likely}
		}
		effects[key] = effect
		names[key] = append(names[key], denial.Name)
	}
	var notes []protection.Finding
	for _, key := range slices.SortedFunc(maps.Keys(effects), messages.ACL.Compare) {
		if f := j.describeDenial(key, names[key], effects[key]); f.Risk {
			findings = append(findings, f)
		} else {
			notes = append(notes, f)
		}
	}
	return append(limitNotes(findings), limitNotes(notes)...), harmful
}

// describeDenial returns the finding about the denials that equal acl but for their resource names.
func (j *judgement) describeDenial(acl messages.ACL, names []string, effect denialEffect) protection.Finding {
	f := protection.Finding{
		Kind: protection.KindACLStandbyDenies, Risk: effect.likely, Topics: slices.Sorted(maps.Keys(effect.topics)),
		Fix: "Topics reject writes anyway while they are mirrored. To remove the ACL, " + j.standby.removeACL + " " +
			protection.DenialOptions(acl, names),
	}
	acl.Name = messages.ShortList(names)
	problem := "an ACL that only " + j.standby.name + " has denies what the source allows"
	advice := "remove it, or the applications that it matches would be refused " + j.standby.where
	return userFinding(f, []string{acl.String()}, problem, advice)[0]
}
