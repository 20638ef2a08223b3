package metadata

// This file keeps and reports the [messages.Route] of each copied ACL and setting. See docs/design/metadata-sync.md.

import (
	"slices"

	"kagami/internal/config"
	"kagami/messages"
)

// followRoute completes [Follow], which has returned owners for an item that a mirror has found with the route offered,
// or has missed.
func followRoute(
	i *Image, before Ownership, owners []string, mirror string, gone bool, offered messages.Route,
) ([]string, messages.Route) {
	switch {
	case gone && slices.Contains(before.Mirrors, mirror) && before.Via.Has(i.SourceOf(mirror)):
		// The other sources have it from this one, and may in turn keep it because this cluster has it.
		return nil, ""
	case !slices.Contains(owners, mirror):
		return owners, before.Via
	case shareSource(i, owners):
		return owners, offered
	default:
		return owners, messages.NewRoute(string(before.Via), string(offered))
	}
}

func shareSource(i *Image, mirrors []string) bool {
	return !slices.ContainsFunc(mirrors, func(m string) bool { return i.SourceOf(m) != i.SourceOf(mirrors[0]) })
}

// Routes says which route this cluster reports with an item to the clusters that mirror it. The route is empty unless
// the item would follow a deletion, because a failback must bring back what the applications still use here.
type Routes struct {
	image   *Image
	syncing map[string]syncFilters // by mirror
}

// syncFilters selects what a mirror copies.
type syncFilters struct {
	acls          config.ACLRules
	quotas, users bool
	excludedUsers *messages.Patterns
	groups        func(name string) bool
}

// NewRoutes returns the routes as of an image.
func NewRoutes(i *Image) Routes {
	r := Routes{image: i, syncing: map[string]syncFilters{}}
	for _, m := range i.Mirrors() {
		active := slices.ContainsFunc(i.TopicsOfMirror(m.Name), func(t *Topic) bool {
			return t.Desired == messages.DesiredActive
		})
		if !active || config.CheckApproved(m.Configs) != nil {
			continue
		}
		v := config.MirrorValues(m.Configs) // they were validated when they were set
		f := syncFilters{quotas: v.Bool(config.MirrorQuotasImport), users: v.Bool(config.MirrorUsersImport)}
		f.acls, _ = config.CompileACLRules(v.List(config.MirrorACLInclude))
		f.excludedUsers, _ = messages.CompilePatterns(v.List(config.MirrorUsersExclude))
		f.groups = m.SelectedGroups()
		r.syncing[m.Name] = f
	}
	return r
}

// OfACL returns the route of an ACL.
func (r Routes) OfACL(a StoredACL) messages.Route {
	o := Ownership{Mirrors: a.Mirrors, Via: a.Via, Kept: a.Review == messages.ACLKept}
	return r.of(o, func(f syncFilters) bool { return f.acls.Match(a.ACL) })
}

// OfSetting returns the route of a quota, a group config or a credential.
func (r Routes) OfSetting(s messages.Setting) messages.Route {
	return r.of(r.image.Owners(s), func(f syncFilters) bool {
		switch s.Kind {
		case messages.SettingQuota:
			return f.quotas
		case messages.SettingGroupConfig:
			return f.groups(s.Name)
		case messages.SettingCredential:
			return f.users && !f.excludedUsers.Match(s.Name)
		default:
			return false
		}
	})
}

func (r Routes) of(o Ownership, selects func(syncFilters) bool) messages.Route {
	if len(o.Mirrors) == 0 || o.Kept {
		return ""
	}
	clusters := []string{string(o.Via)}
	for _, mirror := range o.Mirrors {
		if f, syncs := r.syncing[mirror]; !syncs || !selects(f) {
			return ""
		}
		clusters = append(clusters, r.image.Mirror(mirror).Configs[config.MirrorSourceClusterID])
	}
	return messages.NewRoute(clusters...)
}
