package feed

// This file selects the source's ACLs, quotas and group configs that are copied to the target. On a shared target, the
// copies affect only the fed topics and their applications. No copy ever allows administering the target or changing
// its internal topics.

import (
	"maps"
	"slices"

	"kagami/messages"
)

// internalTopics lists the internal topics of Apache Kafka.
var internalTopics = []string{
	messages.ConsumerOffsetsTopic, messages.TransactionStateTopic, messages.ShareGroupStateTopic,
	"__remote_log_metadata",
}

// changingOperations lists the operations that change a topic.
var changingOperations = []messages.ACLOperation{
	messages.ACLWrite, messages.ACLCreate, messages.ACLDelete, messages.ACLAlter, messages.ACLAlterConfigs,
}

// Withheld is an ACL, quota or group config of the source that is not copied to the target.
type Withheld struct {
	messages.TargetCopy
	Reason   string // a clause
	isNeeded bool   // the target would refuse an application without it
}

type selection struct {
	Access
	copies   map[messages.TargetCopy]messages.SettingValue
	acls     []messages.ACL // the ACLs among copies
	withheld []Withheld
	fed      usage
	denials  []messages.ACL // the source's DENY ACLs
	own      []messages.ACL // the target's own grants, except those for its brokers and the guest
}

func (a Access) selectCopies() *selection {
	s := &selection{
		Access: a,
		copies: map[messages.TargetCopy]messages.SettingValue{},
		fed:    a.usageOf(a.Fed, a.Source.ACLs),
	}
	if len(a.Fed) == 0 {
		return s
	}

	for _, acl := range a.There.ACLs {
		isCopy := a.Copies[messages.TargetCopy{ACL: acl}] != ""
		if acl.Permission == messages.ACLAllow && !isCopy && !s.isPrivileged(acl) {
			s.own = append(s.own, acl)
		}
	}

	kagami := a.usersOfKagami()
	acls := slices.SortedFunc(slices.Values(a.Source.ACLs), messages.ACL.Compare)
	acls = slices.DeleteFunc(acls, func(acl messages.ACL) bool {
		return a.NoAuthorizer || slices.Contains(kagami, userOf(acl)) || !isOnApplicationResource(acl)
	})
	s.denials = slices.DeleteFunc(slices.Clone(acls), func(acl messages.ACL) bool {
		return acl.Permission != messages.ACLDeny
	})

	for _, acl := range acls {
		for _, part := range s.narrow(acl) {
			switch {
			case s.objects(messages.TargetCopy{ACL: acl}, messages.TargetCopy{ACL: part}):
			case part.Permission == messages.ACLAllow:
				s.addGrant(part)
			case s.isHarmless(part):
				s.add(part)
			}
		}
	}

	for _, setting := range slices.SortedFunc(maps.Keys(a.Source.Settings), messages.Setting.Compare) {
		if item := (messages.TargetCopy{Setting: setting}); !s.objects(item, item) {
			s.addSetting(setting)
		}
	}
	return s
}

// objects withholds a part of an item if there is an objection to it, and reports whether it has.
func (s *selection) objects(item, part messages.TargetCopy) bool {
	if s.objection == nil {
		return false
	}
	reason := s.objection(item, part)
	if reason != "" {
		s.withhold(part, reason)
	}
	return reason != ""
}

// usersOfKagami returns the source's users that only Kagami needs. A user counts as shared with an application, and is
// omitted, if it may produce, or if it may join a group and is not the guest's user.
func (a Access) usersOfKagami() []string {
	return slices.DeleteFunc(slices.Concat(a.Mirrors, a.Guests), func(user string) bool {
		isGuest := slices.Contains(a.Guests, user)
		return slices.ContainsFunc(a.Source.ACLs, func(acl messages.ACL) bool {
			produces := isGrant(acl, messages.ACLTopic) && acl.Includes(messages.ACLWrite)
			consumes := isGrant(acl, messages.ACLGroup) && acl.Includes(messages.ACLRead) && !isGuest
			return userOf(acl) == user && (produces || consumes)
		})
	})
}

func (s *selection) isPrivileged(acl messages.ACL) bool {
	return slices.Contains(s.Privileged, userOf(acl))
}

func (s *selection) add(acl messages.ACL) {
	if _, added := s.copies[messages.TargetCopy{ACL: acl}]; !added {
		s.copies[messages.TargetCopy{ACL: acl}] = messages.SettingValue{}
		s.acls = append(s.acls, acl)
	}
}

func (s *selection) withhold(item messages.TargetCopy, reason string) {
	if s.Copies[item] == messages.CopyAdopted {
		return
	}

	value, exists := s.There.Settings[item.Setting]
	isOwnSetting := exists && value.Equal(s.Source.Settings[item.Setting]) && s.Copies[item] == ""
	isOwnACL := item.IsACL() && slices.Contains(s.own, item.ACL)
	if isOwnACL || isOwnSetting {
		return // the operator has already created it on the target
	}
	s.withheld = append(s.withheld, Withheld{TargetCopy: item, Reason: reason})
}

// narrow returns the ACLs that replace one of the source's ACLs on the target. For example, a topic pattern becomes one
// literal ACL for each fed topic, unless the target is dedicated.
func (s *selection) narrow(acl messages.ACL) (parts []messages.ACL) {
	// Once a topic has moved, a new pattern could match that topic, or topics that were created on the target since.
	whole := s.Dedicated && (len(s.Moved) == 0 || s.Copies[messages.TargetCopy{ACL: acl}] != "")
	affectsKafka := s.isPrivileged(acl) || slices.Contains(internalTopics, acl.Name)
	isPattern := acl.Pattern == messages.ACLPrefixed || isWildcard(acl)

	switch {
	case acl.Type == messages.ACLTopic && whole && !affectsKafka:
		return []messages.ACL{acl}
	case acl.Type == messages.ACLTopic && isPattern && s.hadGrant(acl): // literal copies would outlast its revocation
		return nil
	case acl.Type == messages.ACLTopic:
		for _, name := range acl.CoveredIn(s.Fed) {
			acl.Pattern = messages.ACLLiteral
			acl.Name = name
			parts = append(parts, acl)
		}
		return parts
	case s.Dedicated:
		return []messages.ACL{acl}
	case acl.Permission == messages.ACLDeny || !s.fed.includes(userOf(acl)): // see addGrant for denials
		return nil
	}

	if reason := s.whyShared(acl); reason != "" {
		s.withhold(messages.TargetCopy{ACL: acl}, reason)
		return nil
	}
	return []messages.ACL{acl}
}

// hadGrant reports whether the target has a grant that this mirror has not created.
func (s *selection) hadGrant(acl messages.ACL) bool {
	state := s.Copies[messages.TargetCopy{ACL: acl}]
	isOwn := state == "" || state == messages.CopyAdopted
	return isOwn && acl.Permission == messages.ACLAllow && slices.Contains(s.There.ACLs, acl)
}

// whyShared returns why a grant on groups or transactional IDs would also cover those of the target's other users, or
// "" if it would not.
func (s *selection) whyShared(acl messages.ACL) string {
	uses := messages.ACLWrite
	if acl.Type == messages.ACLGroup {
		uses = messages.ACLRead
	}
	coversOwnGroup := acl.Type == messages.ACLGroup &&
		(acl.Covers(messages.OriginalsGroup) || slices.ContainsFunc(s.OwnGroups, acl.Covers))
	givesNamesToOther := func(own messages.ACL) bool {
		givesNames := own.Type == acl.Type && own.Includes(uses) && !isWildcard(own)
		return givesNames && own.Principal != acl.Principal && overlap(own, acl)
	}

	switch {
	case isWildcard(acl):
		return "a wildcard would reach the target's other users"
	case coversOwnGroup:
		return "it covers a group of the target's own"
	case slices.ContainsFunc(s.own, givesNamesToOther):
		return "the target has given those names to another user"
	}
	return ""
}

// isHarmless reports whether a denial cannot hinder the target's brokers and the guest. Neither produces records, so a
// denial of WRITE on topics is always harmless.
func (s *selection) isHarmless(denial messages.ACL) bool {
	mayApplyToThem := denial.Principal == everyone || s.isPrivileged(denial)
	onlyDeniesProducing := denial.Type == messages.ACLTopic && denial.Operation == messages.ACLWrite
	return !mayApplyToThem || onlyDeniesProducing
}

// addGrant selects a grant together with the denials that limit it. If one of those denials cannot be copied, the grant
// is withheld.
func (s *selection) addGrant(grant messages.ACL) {
	var denials []messages.ACL
	for _, denial := range s.denials {
		if !limits(denial, grant) {
			continue
		}
		isCopiedAnyway := s.isHarmless(denial) && (grant.Type == messages.ACLTopic || s.Dedicated) // see narrow
		if isCopiedAnyway {
			continue
		}

		// Narrow the denial to the grant's user and names, so that it affects nobody else.
		if denial.Principal == everyone {
			denial.Principal = grant.Principal
		}
		isWiderPrefix := denial.Pattern == messages.ACLPrefixed && !isWildcard(grant) && denial.Covers(grant.Name)
		if isWildcard(denial) || isWiderPrefix {
			denial.Pattern = grant.Pattern
			denial.Name = grant.Name
		}

		if !s.isHarmless(denial) {
			s.withhold(messages.TargetCopy{ACL: grant},
				"the denial that limits it would also apply to the target's brokers or the guest")
			return
		}
		denials = append(denials, denial)
	}

	// A pattern must not allow changing the target's internal topics.
	for _, name := range internalTopics {
		for _, op := range changingOperations {
			if grant.Type == messages.ACLTopic && grant.Covers(name) && grant.Includes(op) {
				denial := grant
				denial.Pattern = messages.ACLLiteral
				denial.Name = name
				denial.Operation = op
				denial.Permission = messages.ACLDeny
				denials = append(denials, denial)
			}
		}
	}

	for _, acl := range append(denials, grant) {
		s.add(acl)
	}
}

func isWildcard(a messages.ACL) bool {
	return a.Pattern == messages.ACLLiteral && a.Name == messages.ACLWildcard
}

// overlap reports whether some name matches the resource patterns of both ACLs.
func overlap(a, b messages.ACL) bool { return a.Covers(b.Name) || b.Covers(a.Name) }

// limits reports whether a denial takes away something that a grant allows.
func limits(denial, grant messages.ACL) bool {
	if denial.Type != grant.Type || !overlap(denial, grant) || !sharePrincipal(denial, grant) {
		return false
	}

	// A grant also allows describing the resource, and ALTER_CONFIGS allows describing its configs.
	deniesImplied := denial.Operation == messages.ACLDescribe ||
		(denial.Operation == messages.ACLDescribeConfigs && grant.Operation == messages.ACLAlterConfigs)
	return denial.Includes(grant.Operation) || grant.Operation == messages.ACLAll || deniesImplied
}

func (s *selection) addSetting(setting messages.Setting) {
	item := messages.TargetCopy{Setting: setting}
	user := setting.Entity.User
	appliesToAll := user.Default || (!user.Set && setting.Entity.ClientID.Name == "")
	isPrivileged := user.Set && slices.Contains(s.Privileged, user.Name)

	switch {
	case setting.Kind == messages.SettingGroupConfig:
		if s.Dedicated || s.fed.groups[setting.Name] {
			s.copies[item] = s.Source.Settings[setting]
		}
	case setting.Kind != messages.SettingQuota:
	case appliesToAll, isPrivileged:
		s.withhold(item, "it would also apply to the target's brokers or the guest")
	case s.Dedicated:
		s.copies[item] = s.Source.Settings[setting]
	case !user.Set:
		s.withhold(item, "any user of the target can have that client ID")
	case s.isOwnUser(user.Name):
		s.withhold(item, "the target has that user itself")
	case s.fed.includes(user.Name):
		s.copies[item] = s.Source.Settings[setting]
	}
}

// isOwnUser reports whether a user existed on the target before the mirror fed it, or may use a topic of the target
// that is not the mirror's.
func (s *selection) isOwnUser(name string) bool {
	return contains(s.OwnUsers, name) || slices.ContainsFunc(s.own, func(acl messages.ACL) bool {
		if acl.Type != messages.ACLTopic || userOf(acl) != name {
			return false
		}
		return !contains(s.Fed, acl.Name) && !contains(s.Moved, acl.Name)
	})
}
