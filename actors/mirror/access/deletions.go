package access

import (
	"hash/fnv"
	"maps"
	"slices"
	"time"

	"kagami/fetch/auth"
	"kagami/fetch/kraft"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// A mass deletion is one in which, within deletionWindow, several principals lose their last credential or their last
// ACL on topics, and they are the majority or number deletionsMany. Counting principals keeps the removal of one
// application routine, however many ACLs it has and however small the cluster is.
const (
	deletionWindow = time.Hour
	deletionsMany  = 100
)

// holders has the principals that have a copied credential, or a copied ACL on topics, before and after some changes.
type holders struct {
	credential    bool
	before, after map[int64]bool // by nameHash
}

func nameHash(principal string) int64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(principal)) // a hash never fails
	return int64(h.Sum64())
}

// newHolders applies changes, in which true means a removal, to a mirror's items.
func newHolders[T comparable](items []T, changes map[T]bool, principal func(T) (string, bool)) holders {
	h := holders{before: map[int64]bool{}, after: map[int64]bool{}}
	add := func(to map[int64]bool, item T) {
		if name, counts := principal(item); counts {
			to[nameHash(name)] = true
		}
	}
	for _, item := range items {
		add(h.before, item)
		if !changes[item] {
			add(h.after, item)
		}
	}
	for item, gone := range changes {
		if !gone {
			add(h.after, item)
		}
	}
	return h
}

func aclHolders(image *metadata.Image, mirror string, changes []messages.ACLChange) holders {
	var owned []messages.ACL
	for _, a := range image.ACLs() {
		if slices.Contains(a.Mirrors, mirror) {
			owned = append(owned, a.ACL)
		}
	}
	gone := map[messages.ACL]bool{}
	for _, c := range changes {
		gone[c.ACL] = c.Gone
	}
	return newHolders(owned, gone, func(a messages.ACL) (string, bool) {
		return a.Principal, a.Type == messages.ACLTopic
	})
}

func credentialHolders(image *metadata.Image, mirror string, changes []messages.SettingChange) holders {
	gone := map[messages.Setting]bool{}
	for _, c := range changes {
		gone[c.Setting] = c.Gone
	}
	h := newHolders(image.SettingsOf(mirror), gone, func(k messages.Setting) (string, bool) {
		return messages.ACLUserPrefix + k.Name, k.Kind == messages.SettingCredential
	})
	h.credential = true
	return h
}

// countDeletions returns the mirror's record of deletions after a change, or nil if nobody loses access by it.
func (s *Pass) countDeletions(image *metadata.Image, h holders) *messages.AccessDeletions {
	mi := image.Mirror(s.Mirror)
	if mi == nil {
		return nil
	}
	// The mirror's own user survives any deletion that the mirror can see, so it must not outweigh the applications.
	own := nameHash(messages.ACLUserPrefix + s.Login.Auth.User)
	delete(h.before, own)
	delete(h.after, own)
	// After a reversal, the mirror's user on the former source goes too.
	stored, _ := metadata.OpenTargetSettings(s.state.secrets, mi) // without the key, that user counts
	if former, err := auth.Parse(kraft.Kept(stored, kraft.KeptSource)); err == nil && former.User != "" {
		delete(h.before, nameHash(messages.ACLUserPrefix+former.User))
	}
	return addDeletions(mi, h, s.Clock.Now())
}

func addDeletions(mi *metadata.Mirror, h holders, now time.Time) *messages.AccessDeletions {
	var lost, others []messages.AccessDeletion
	for _, name := range slices.Sorted(maps.Keys(h.before)) {
		if !h.after[name] {
			lost = append(lost, messages.AccessDeletion{NameHash: name, Credential: h.credential, At: now.UnixMilli()})
		}
	}
	if len(lost) == 0 {
		return nil
	}
	var stored messages.AccessDeletions
	if mi.State.Deletions != nil {
		stored = *mi.State.Deletions
	}
	for _, d := range stored.Recent {
		switch {
		case now.Sub(time.UnixMilli(d.At)) > deletionWindow:
		case d.Credential != h.credential:
			others = append(others, d)
		case !h.before[d.NameHash] && !h.after[d.NameHash]: // otherwise it has been restored
			lost = append(lost, d)
		}
	}
	if len(lost) < deletionsMany && (len(lost) < 2 || len(lost) <= len(h.after)) {
		return &messages.AccessDeletions{Recent: append(others, lost...), Mass: stored.Mass}
	}
	// A waiver identifies a mass deletion by its time in seconds, so two of them must not have the same second.
	mass := messages.MassDeletion{
		At:    max(now.UnixMilli(), stored.Mass.At+time.Second.Milliseconds()),
		ACLs:  !h.credential,
		Users: h.credential,
	}
	if len(massDeletion(mi)) > 0 {
		mass.ACLs = mass.ACLs || stored.Mass.ACLs
		mass.Users = mass.Users || stored.Mass.Users
	}
	return &messages.AccessDeletions{Recent: others, Mass: mass}
}

// massDeletion returns the risk that reports a mirror's latest mass deletion, unless an operator has acknowledged it.
func massDeletion(mi *metadata.Mirror) []protection.Finding {
	if mi.State.Deletions == nil || mi.State.Deletions.Mass.At == 0 {
		return nil
	}
	mass := mi.State.Deletions.Mass
	f := protection.Finding{
		Kind:          protection.KindACLDeleted,
		Risk:          true,
		AfterFailover: true,
		Event:         timefmt.Time(time.UnixMilli(mass.At)),
	}
	what := "users and ACLs"
	if !mass.Users {
		what = "ACLs"
	} else if !mass.ACLs {
		f.Kind = protection.KindUsersDeleted
		what = "users"
	}
	if protection.Waivers(config.MirrorValues(mi.Configs).List(config.MirrorChecksWaived)).Has(f.Kind, f.Event) {
		return nil
	}
	f.Text = "the " + what + " of many applications were deleted on the source, and therefore here at " + f.Event +
		"; restore them if that was a mistake, and then waive this risk"
	f.Fix = "To list what was deleted, run: kagami audit --mirror " + mi.Name +
		" --events. Restore it on the source, from where it is copied again. Passwords must be set again."
	return []protection.Finding{f}
}
