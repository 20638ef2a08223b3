package target

import (
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"

	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fetch/auth"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
)

// accessReader reads [feed.AccessViews], for a plan or for a running target.
type accessReader struct {
	node   *guest.Service
	conn   guest.Connection
	view   *kraft.Snapshot
	target *metadata.Target
	// source, if set, is used in place of the grants that the mirror has copied.
	source *feed.Grants
}

// read returns the views, except for their field Transactional. topics lists the mirror's topics, sorted.
func (r accessReader) read(ctx context.Context, topics []string) (v feed.AccessViews, err error) {
	v.Source = copiedGrants(r.node.Store.Image(), r.target.Mirror)
	v.Privileged = privilegedUsers(r.conn.Settings)
	v.Mirrors, v.Guests = r.ownUsers()
	if r.source != nil {
		v.Source = *r.source
	}

	v.There.ACLs, err = guest.ReadACLs(ctx, r.conn.Cluster)
	v.NoAuthorizer = errors.Is(err, fetch.ErrSecurityDisabled)
	if err != nil && !v.NoAuthorizer {
		return v, err
	}
	if len(v.Source.ACLs)+len(v.Source.Settings)+len(r.target.Copies) == 0 && r.target.Return == nil {
		return v, nil
	}

	quotas, err := r.conn.Cluster.Quotas(ctx)
	if err != nil {
		return v, err
	}

	v.There.Settings = fetch.Settings{}
	maps.Copy(v.There.Settings, quotas)
	maps.Copy(v.There.Settings, r.view.GroupConfigs)
	if v.Groups, err = r.node.ReadGroups(ctx, topics); err == nil && !r.target.Dedicated {
		v.OwnGroups, err = r.ownGroups(ctx, v, topics)
	}
	return v, err
}

// ownUsers returns the fields Mirrors and Guests of [feed.AccessViews].
func (r accessReader) ownUsers() (mirrors, guests []string) {
	m := r.node.Store.Image().Mirror(r.target.Mirror)
	if m == nil {
		return nil, nil
	}
	// Connecting to the target has already decrypted both sets of configs, so this does not fail.
	configs, _ := metadata.OpenConfigs(r.node.Secrets, messages.ResourceClusterMirror, m.Name, m.Configs)
	stored, _ := metadata.OpenTargetSettings(r.node.Secrets, m)

	mirrors = loginNames(configs, kraft.Kept(stored, kraft.KeptSource))
	guests = loginNames(r.conn.Settings.Brokers, stored, kraft.Kept(stored, kraft.KeptTarget))
	return mirrors, guests
}

// ownGroups returns the target's own groups that a grant of the source would cover. A group is the target's own if it
// has no offsets here, and on the target has offsets in other topics than the mirror's or cannot be read.
func (r accessReader) ownGroups(ctx context.Context, v feed.AccessViews, topics []string) (own []string, _ error) {
	grants := slices.DeleteFunc(slices.Clone(v.Source.ACLs), func(a messages.ACL) bool {
		return a.Type != messages.ACLGroup || a.Permission != messages.ACLAllow || a.Name == messages.ACLWildcard
	})
	if len(grants) == 0 {
		return nil, nil
	}

	listed, err := r.conn.Cluster.Groups(ctx)
	fed := map[string]bool{}
	for _, g := range v.Groups {
		fed[g.Name] = true
	}

	var others []kraft.Group
	for _, g := range listed {
		if !fed[g.Name] && slices.ContainsFunc(grants, func(a messages.ACL) bool { return a.Covers(g.Name) }) {
			others = append(others, kraft.Group{Name: g.Name, Share: g.Type == groups.TypeShare})
		}
	}

	offsets := r.conn.Cluster.OffsetsOf(ctx, others)
	isInOtherTopic := func(o kraft.GroupOffset) bool { return !slices.Contains(topics, o.Topic) }
	for _, g := range others {
		if found, read := offsets[g.Name]; !read || slices.ContainsFunc(found, isInOtherTopic) {
			own = append(own, g.Name)
		}
	}
	return own, err
}

// copiedGrants returns the ACLs, quotas and group configs that a mirror has copied from its source, except those that
// the source has since removed.
func copiedGrants(image *metadata.Image, mirror string) feed.Grants {
	g := feed.Grants{Settings: fetch.Settings{}}
	for _, a := range image.ACLs() {
		if slices.Contains(a.Mirrors, mirror) && a.Review != messages.ACLKept {
			g.ACLs = append(g.ACLs, a.ACL)
		}
	}

	for _, s := range image.SettingsOf(mirror) {
		switch s.Kind { //nolint:exhaustive // Kafka cannot import credentials
		case messages.SettingGroupConfig:
			g.Settings[s] = messages.SettingValue{Text: image.GroupConfigs()[s.Name][s.Key]}
		case messages.SettingQuota:
			g.Settings[s] = messages.SettingValue{Limit: image.QuotaOf(s.Entity)[s.Key]}
		}
	}
	return g
}

func describeACLs(acls []messages.ACL) (lines []string) {
	for _, acl := range acls {
		lines = append(lines, acl.String())
	}
	return lines
}

// privilegedUsers returns the known user names with which the target's brokers and the guest authenticate to the
// target.
func privilegedUsers(s kraft.Settings) (names []string) {
	for _, principal := range s.Listener.Principals {
		names = append(names, strings.TrimPrefix(principal, messages.ACLUserPrefix))
	}
	return append(names, loginNames(s.Brokers, s.Controller)...)
}

func loginNames(clients ...map[string]string) (names []string) {
	for _, configs := range clients {
		if login, err := auth.Parse(configs); err == nil && login.User != "" {
			names = append(names, login.User)
		}
	}
	return names
}

// summarizeACLs returns the part of a [protection.Standby] that describes the target's ACLs.
func summarizeACLs(v feed.AccessViews, copies map[messages.TargetCopy]messages.CopyState) *protection.Standby {
	granted := map[messages.ACL]bool{}
	guarded := map[messages.ACL]bool{}
	var denials []messages.ACL
	for _, a := range v.There.ACLs {
		state := copies[messages.TargetCopy{ACL: a}]
		if a.Permission == messages.ACLDeny && (state == "" || state == messages.CopyKept) {
			denials = append(denials, a)
		}
		guarded[messages.ACL{Type: a.Type, Pattern: a.Pattern, Name: a.Name}] = true
	}
	for _, a := range roles.ApplicationGrants(v.There.ACLs) {
		if !slices.Contains(v.Privileged, strings.TrimPrefix(a.Principal, messages.ACLUserPrefix)) {
			granted[messages.ACL{Type: a.Type, Pattern: a.Pattern, Name: a.Name}] = true
		}
	}

	slices.SortFunc(denials, messages.ACL.Compare)
	return &protection.Standby{
		Privileged: v.Privileged,
		Denials:    denials,
		Authorizes: !v.NoAuthorizer,
		Granted:    slices.SortedFunc(maps.Keys(granted), messages.ACL.Compare),
		Guarded:    slices.SortedFunc(maps.Keys(guarded), messages.ACL.Compare),
	}
}

// updateStandby rebuilds o.standby from the latest ACLs and policy. It keeps the previous pointer and version if
// nothing has changed.
func (o *observations) updateStandby() {
	if o.acls == nil || o.policy == nil {
		return
	}

	next := *o.acls
	next.Configs = map[string]string{}
	next.MayAllowEveryone = o.policy.MayAllowEveryone
	for key, value := range o.policy.Configs {
		if config.Broker().Lookup(key) != nil && value != kraft.Hidden {
			next.Configs[key] = value
		}
	}
	if o.standby == nil || !reflect.DeepEqual(*o.standby, next) {
		o.standby = &next
		o.standbyVersion++
	}
}
