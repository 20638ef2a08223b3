package handback

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"kagami/fetch"
	"kagami/fetch/auth"
	"kagami/fetch/target"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// accessInterval is how often ACLs, quotas and group configs are copied, and usersInterval how often the SCRAM users are compared.
	accessInterval = 5 * time.Second
	usersInterval  = 15 * time.Second
)

type accessState struct {
	copiedAt, usersAt time.Time
	copyFindings      []protection.Finding
	userFindings      []protection.Finding
	settingFindings   []protection.Finding
	sourceUsers       fetch.Settings // nil until the source has listed them
}

func (p *pass) syncAccess(ctx context.Context) error {
	if p.Clock.Now().Sub(p.access.copiedAt) >= accessInterval {
		p.copyAccess(ctx)
	}
	if p.Clock.Now().Sub(p.access.usersAt) >= usersInterval && !p.image.HasFailedOver(p.mirror) {
		p.access.usersAt, p.access.userFindings = p.Clock.Now(), p.compareUsers(ctx)
		p.compareSettings(ctx)
	}
	return nil
}

// compareSettings notes if the source creates missing topics and the target does not. Without an answer, the last result stands.
func (p *pass) compareSettings(ctx context.Context) {
	if !p.image.Mirror(p.mirror).State.SourceAutoCreates {
		p.access.settingFindings = nil
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, statusTimeout, messages.ErrTimedOut)
	defer cancel()
	switch d, err := p.cluster.Describe(ctx); {
	case err != nil:
	case d.AutoCreates:
		p.access.settingFindings = nil
	default:
		p.access.settingFindings = []protection.Finding{{
			Kind: protection.KindTargetAutoCreate,
			Text: config.AutoCreateTopics + " is true on the source, but false on the target, so an application's first write to a missing topic, such as a dead-letter topic, would fail",
			Fix:  "Create such topics on the source in advance, or enable it on the target's brokers.",
		}}
	}
}

// copyAccess gives the target the ACLs, quotas and group configs that the mirror has copied. It changes and deletes only those that it
// has created there.
func (p *pass) copyAccess(ctx context.Context) {
	if p.isPromoted() {
		return
	}
	want := selectAccess(p.image, p.mirror, privilegedUsers(p.settings))
	findings := want.findings()
	err := p.applyAccess(ctx, want)
	switch {
	case errors.Is(err, fetch.ErrSecurityDisabled):
		findings = append(findings, protection.Finding{Kind: protection.KindTargetAccess, Text: "the target has no authorizer, so the source's ACLs do not apply there"})
	case err != nil:
		cause := strings.TrimSuffix(describe(err), ".")
		if errors.Is(err, target.ErrGroupDenied) {
			cause += "; grant the guest's user ALTER_CONFIGS on that group"
		}
		findings = append(findings, protection.Finding{
			Kind: protection.KindTargetAccess, Risk: true, Text: "ACLs, quotas or group configs cannot be copied to the target: " + cause, GenericText: "ACLs, quotas or group configs cannot be copied to the target",
		})
	}
	p.access.copiedAt, p.access.copyFindings = p.Clock.Now(), findings
}

// privilegedUsers returns the names under which the target's brokers and the guest log in there, as far as they are known.
func privilegedUsers(s target.Settings) (names []string) {
	for _, principal := range s.Listener.Principals {
		names = append(names, strings.TrimPrefix(principal, messages.ACLUserPrefix))
	}
	for _, configs := range []map[string]string{s.Brokers, s.Controller} {
		if login, err := auth.Parse(configs); err == nil && login.User != "" {
			names = append(names, login.User)
		}
	}
	return names
}

// access holds the ACLs, quotas and group configs that a target gets.
type access struct {
	acls     []messages.ACL
	settings fetch.Settings // quotas and group configs
	// denials and defaults are left out, because they would apply to the target's brokers or the guest.
	denials, defaults []string
}

func selectAccess(image *metadata.Image, mirror string, privileged []string) access {
	want := access{settings: fetch.Settings{}}
	for _, a := range image.ACLs() {
		user := strings.TrimPrefix(a.Principal, messages.ACLUserPrefix)
		switch {
		case !slices.Contains(a.Mirrors, mirror):
		case !slices.Contains([]messages.ACLResourceType{messages.ACLTopic, messages.ACLGroup, messages.ACLTransactionalID}, a.Type):
		case a.LocksEveryoneOut(): // the mirror reports it as a risk that blocks no switchover, because it may fence the source
		case a.Permission == messages.ACLDeny && (user == messages.ACLWildcard || slices.Contains(privileged, user)):
			want.denials = append(want.denials, a.String())
		default:
			want.acls = append(want.acls, a.ACL)
		}
	}
	// No intermediate state may allow more than the result.
	slices.SortStableFunc(want.acls, func(a, b messages.ACL) int { return cmp.Compare(a.Permission, b.Permission) })
	for _, s := range image.SettingsOf(mirror) {
		switch user := s.Entity.User; {
		case s.Kind == messages.SettingGroupConfig:
			want.settings[s] = messages.SettingValue{Text: image.GroupConfigs()[s.Name][s.Key]}
		case s.Kind != messages.SettingQuota:
		case user.Default, !user.Set && s.Entity.ClientID.Name == "", user.Set && slices.Contains(privileged, user.Name):
			want.defaults = append(want.defaults, s.String())
		default:
			want.settings[s] = messages.SettingValue{Limit: image.QuotaOf(s.Entity)[s.Key]}
		}
	}
	return want
}

func (a access) findings() (out []protection.Finding) {
	if len(a.denials) > 0 {
		const text = "ACLs that deny something to everyone or to the target's own users are not copied to the target; create them there if they are needed, and then waive this"
		out = append(out, protection.Finding{Kind: protection.KindTargetAccess, Risk: true, Text: text + ": " + shortList(a.denials), GenericText: text})
	}
	if len(a.defaults) > 0 {
		const text = "default quotas, and those of addresses and of the target's own users, are not copied to the target"
		out = append(out, protection.Finding{Kind: protection.KindTargetAccess, Text: text + ": " + shortList(a.defaults), GenericText: text})
	}
	return out
}

func settingName(s messages.Setting) string {
	sum := sha256.Sum256([]byte(s.String()))
	return fmt.Sprintf("setting-%x", sum[:6])
}

// accessChanges turns the target's ACLs, quotas and group configs into the wanted ones.
type accessChanges struct {
	create, remove []messages.ACL
	settings       map[messages.Setting]*messages.SettingValue
	// owned has the sorted names of what has been created there, is about to be, or is about to be removed.
	owned []string
}

// changes returns what the target needs. owned has the sorted names of what was created there earlier.
func (a access) changes(acls []messages.ACL, settings fetch.Settings, owned []string) accessChanges {
	c := accessChanges{settings: map[messages.Setting]*messages.SettingValue{}}
	owns := func(name string) bool {
		_, found := slices.BinarySearch(owned, name)
		return found
	}
	wanted, present := map[messages.ACL]bool{}, map[messages.ACL]bool{}
	for _, acl := range acls {
		present[acl] = true
	}
	for _, acl := range a.acls {
		wanted[acl] = true
		if !present[acl] {
			c.create, c.owned = append(c.create, acl), append(c.owned, aclName(acl))
		}
	}
	for _, acl := range acls {
		if name := aclName(acl); owns(name) {
			c.owned = append(c.owned, name)
			if !wanted[acl] {
				c.remove = append(c.remove, acl)
			}
		}
	}
	for s, value := range a.settings {
		if now, exists := settings[s]; !exists || owns(settingName(s)) && !now.Equal(value) {
			c.settings[s], c.owned = &value, append(c.owned, settingName(s))
		}
	}
	for s := range settings {
		if owns(settingName(s)) {
			c.owned = append(c.owned, settingName(s))
			if _, isWanted := a.settings[s]; !isWanted {
				c.settings[s] = nil
			}
		}
	}
	slices.Sort(c.owned)
	c.owned = slices.Compact(c.owned)
	return c
}

func (p *pass) applyAccess(ctx context.Context, want access) error {
	if len(want.acls)+len(want.settings)+len(p.h.CopiedAccess) == 0 {
		return nil
	}
	acls, aclErr := targetACLs(ctx, p.cluster)
	if errors.Is(aclErr, fetch.ErrSecurityDisabled) {
		if len(want.acls) == 0 {
			aclErr = nil
		}
		want.acls = nil
	} else if aclErr != nil {
		return aclErr
	}
	quotas, err := p.cluster.Quotas(ctx)
	if err != nil {
		return err
	}
	settings := p.view.GroupConfigs()
	maps.Copy(settings, quotas)
	c := want.changes(acls, settings, p.h.CopiedAccess)
	if !slices.Equal(c.owned, p.h.CopiedAccess) { // before they exist, so that none is ever taken for the target's own
		if err := p.store(ctx, messages.ChangeHandback{CopiedAccess: new(append([]string{}, c.owned...))}); err != nil {
			return err
		}
	}
	if slices.ContainsFunc(p.h.Topics, func(t messages.HandbackTopic) bool { return t.Stage != messages.TargetFed }) {
		// Applications run on the target, and this cluster does not know which groups and transactional IDs they use.
		c.remove = slices.DeleteFunc(c.remove, func(a messages.ACL) bool { return a.Type != messages.ACLTopic && a.Permission == messages.ACLAllow })
	}
	for part := range slices.Chunk(c.create, batchMax) {
		err = cmp.Or(err, p.controller.CreateACLs(ctx, part))
	}
	for part := range slices.Chunk(c.remove, batchMax) {
		if err == nil { // a resource without ACLs may be open to everyone
			err = p.controller.DeleteACLs(ctx, part)
		}
	}
	return cmp.Or(err, p.controller.Set(ctx, c.settings), aclErr)
}

// compareUsers returns the findings about the SCRAM users that could not log in to the target.
func (p *pass) compareUsers(ctx context.Context) []protection.Finding {
	missing, err := p.findMissingUsers(ctx, p.cluster, p.mirror, &p.access.sourceUsers)
	if err != nil {
		return []protection.Finding{{Kind: protection.KindTargetUsers, Risk: true, Text: "the SCRAM users of the source and the target cannot be compared: " + err.Error()}}
	}
	if len(missing) == 0 {
		return nil
	}
	return []protection.Finding{{
		Kind: protection.KindTargetUsers, Risk: true, Text: missingUsersText + ": " + listAtMost(missing, usersPerNote), GenericText: missingUsersText,
		Fix: "Create them with kafka-configs.sh. If a user is not needed there, add it to the mirror config " + config.MirrorUsersExclude + ".",
	}}
}

const missingUsersText = "the target lacks SCRAM users of the source, whose credentials Kafka cannot import; create them there"

// neededUsers returns the mechanisms of the source's SCRAM users, except for the mirror's own user and the excluded ones.
// If the mirror has copied ACLs, only those count that they grant something. known keeps the source's last response.
func (s *Service) neededUsers(ctx context.Context, image *metadata.Image, mirror string, known *fetch.Settings) (map[string][]messages.ScramMechanism, error) {
	settings, err := s.settings(mirror, map[string]string{}) // those of the source
	if err != nil {
		return nil, err
	}
	source, err := target.NewCluster(ctx, settings.Brokers, s.Log)
	if err != nil {
		return nil, err
	}
	defer source.Close()
	if !image.Mirror(mirror).State.Outage.Down() {
		ctx, cancel := context.WithTimeoutCause(ctx, statusTimeout, messages.ErrTimedOut)
		defer cancel()
		switch listed, err := source.ScramUsers(ctx); {
		case err == nil:
			*known = listed
		case *known == nil && !errors.Is(err, fetch.ErrUnsupported):
			return nil, err
		}
	}
	excluded, err := messages.CompilePatterns(config.MirrorValues(settings.Brokers).List(config.MirrorUsersExclude))
	if err != nil {
		return nil, err
	}
	granted := map[string]bool{}
	for _, a := range image.ACLs() {
		if slices.Contains(a.Mirrors, mirror) && a.Permission == messages.ACLAllow && a.Type == messages.ACLTopic {
			granted[strings.TrimPrefix(a.Principal, messages.ACLUserPrefix)] = true
		}
	}
	needed, own := map[string][]messages.ScramMechanism{}, privilegedUsers(settings)
	for u := range *known {
		if !slices.Contains(own, u.Name) && !excluded.Match(u.Name) && (len(granted) == 0 || granted[u.Name] || granted[messages.ACLWildcard]) {
			needed[u.Name] = append(needed[u.Name], u.Mechanism)
		}
	}
	return needed, nil
}

// findMissingUsers returns the sorted names of the needed users that have none of their mechanisms on the target.
func (s *Service) findMissingUsers(ctx context.Context, cluster *target.Cluster, mirror string, known *fetch.Settings) (missing []string, _ error) {
	needed, err := s.neededUsers(ctx, s.Store.Image(), mirror, known)
	if err != nil || len(needed) == 0 {
		return nil, err
	}
	theirs, err := cluster.ScramUsers(ctx)
	if err != nil {
		return nil, errors.New(describe(err))
	}
	for name, mechanisms := range needed {
		if !slices.ContainsFunc(mechanisms, func(m messages.ScramMechanism) bool {
			_, has := theirs[messages.CredentialSetting(name, m)]
			return has
		}) {
			missing = append(missing, name)
		}
	}
	slices.Sort(missing)
	return missing, nil
}
