package metadata

import (
	"encoding/json"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strings"

	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
)

// Follow is the rule of ownership for everything that mirrors copy on behalf of clients: ACLs and
// each [messages.Setting]. The owners of an item are the mirrors that found it on their sources. An
// item without owners belongs to the operator, and no mirror changes it.
//
// Follow returns the owners after a mirror has found the item on its source or, if gone is set, has
// missed it there. If they have changed and none is left, the item must be removed.
func Follow(owners []string, exists bool, mirror string, gone bool) (after []string, changed bool) {
	switch {
	case exists && len(owners) == 0, slices.Contains(owners, mirror) != gone:
		return owners, false
	case gone:
		return slices.DeleteFunc(slices.Clone(owners), func(m string) bool { return m == mirror }), true
	default:
		return append(slices.Clone(owners), mirror), true
	}
}

// FollowACL applies [Follow] to an ACL. It returns the record that makes the change, or nil if there is none.
func (i *Image) FollowACL(mirror string, c messages.ACLChange, newID func() messages.TopicID) Record {
	stored := StoredACL{ACL: c.ACL}
	existing := i.ACL(c.ACL)
	if existing != nil {
		stored = *existing
	}
	owners, changed := Follow(stored.Mirrors, existing != nil, mirror, c.Gone)
	before := Ownership{Mirrors: stored.Mirrors, Via: stored.Via}
	owners, stored.Via = followRoute(i, before, owners, mirror, c.Gone, c.Via)
	// A mirror that merely joins the owners does not end a review.
	changesReview := stored.Review != c.Review && (!changed || c.Review != 0)
	if !c.Gone && len(owners) > 0 && changesReview {
		stored.Review = c.Review
		changed = true
	}
	switch {
	case !changed && stored.Via == before.Via:
		return nil
	case len(owners) == 0:
		return RemoveACLRecord(stored.ID)
	case existing == nil:
		stored.ID = newID()
	}
	stored.Mirrors = owners
	return ACLRecord(stored)
}

// FollowSetting applies [Follow] to a setting. It returns the record that stores the new [Ownership], or nil if nothing
// changes. write is true if the mirror also sets or removes the value.
func (i *Image) FollowSetting(ring *secrets.Ring, mirror string, c messages.SettingChange) (record Record, write bool) {
	before := i.owners[c.Setting]
	after := before
	switch {
	case c.Kept:
		after.Kept = before.Kept || slices.Contains(before.Mirrors, mirror)
	case c.Gone:
		after.Mirrors, _ = Follow(before.Mirrors, true, mirror, true)
		after.Mirrors, after.Via = followRoute(i, before, after.Mirrors, mirror, true, "")
		write = len(before.Mirrors) > 0 && len(after.Mirrors) == 0
	default:
		after.Mirrors, write = followValue(i, ring, mirror, c)
		after.Mirrors, after.Via = followRoute(i, before, after.Mirrors, mirror, false, c.Value.Via)
		after.Kept = before.Kept && !slices.Contains(after.Mirrors, mirror)
	}
	sameOwnership := slices.Equal(before.Mirrors, after.Mirrors) && before.Via == after.Via && before.Kept == after.Kept
	if !write && sameOwnership {
		return nil, false
	}
	return OwnersRecord(c.Setting, after), write
}

// followValue returns the owners of a setting that a mirror's source has, and whether the mirror sets the value. If the
// sources of several owners disagree about it, the first owner decides. A credential is owned only by sources that have
// that very credential, because its owners' ACLs apply to whoever logs in with it.
func followValue(i *Image, ring *secrets.Ring, mirror string, c messages.SettingChange) (owners []string, write bool) {
	value, exists := i.Setting(ring, c.Setting)
	before := i.Owners(c.Setting).Mirrors
	differs := !exists || !value.Equal(c.Value)
	isCredential := c.Setting.Kind == messages.SettingCredential
	if isCredential && differs && i.isImportedElsewhere(c.Setting.Name, mirror) {
		if slices.Equal(before, []string{mirror}) {
			return before, false // without owners, the credential would be the operator's
		}
		owners, _ = Follow(before, exists, mirror, true)
		return owners, false
	}
	owners, _ = Follow(before, exists, mirror, false)
	write = len(owners) > 0 && owners[0] == mirror && differs
	if isCredential && write {
		owners = slices.DeleteFunc(slices.Clone(owners), func(m string) bool {
			return i.SourceOf(m) != i.SourceOf(mirror)
		})
	}
	return owners, write
}

// Setting returns the value of a setting. A credential is decrypted, and empty if that fails.
func (i *Image) Setting(ring *secrets.Ring, s messages.Setting) (v messages.SettingValue, exists bool) {
	switch s.Kind {
	case messages.SettingQuota:
		v.Limit, exists = i.QuotaOf(s.Entity)[s.Key]
	case messages.SettingGroupConfig:
		v.Text, exists = i.groups[s.Name][s.Key]
	case messages.SettingCredential:
		u := ScramUser{s.Name, s.Mechanism}
		if v.Credential, exists = i.scram[u]; exists {
			v.Credential, _ = OpenScram(ring, u, v.Credential)
		}
	}
	return v, exists
}

// Ownership says where a copied setting comes from. It is zero for an operator's.
type Ownership struct {
	Mirrors []string       // see [Follow]
	Via     messages.Route // by which their sources have got it
	Kept    bool           // it stays although a source has deleted it
}

// Owners returns the ownership of a setting.
func (i *Image) Owners(s messages.Setting) Ownership { return i.owners[s] }

// SettingsOf returns the settings that a mirror owns, sorted.
func (i *Image) SettingsOf(mirror string) (out []messages.Setting) {
	for s, owners := range i.owners {
		if slices.Contains(owners.Mirrors, mirror) {
			out = append(out, s)
		}
	}
	slices.SortFunc(out, messages.Setting.Compare)
	return out
}

// OwnersRecord returns the record that stores the owners of a setting.
func OwnersRecord(s messages.Setting, o Ownership) *wire.SettingOwnersRecord {
	text, _ := json.Marshal(s) // a Setting has only strings, booleans and integers
	r := wire.NewPtrSettingOwnersRecord()
	r.Setting = string(text)
	r.Mirrors = o.Mirrors
	r.Via = string(o.Via)
	r.Kept = o.Kept
	return r
}

// OwnedSetting returns the setting that a record is about.
func OwnedSetting(r *wire.SettingOwnersRecord) (s messages.Setting, _ error) {
	if err := json.Unmarshal([]byte(r.Setting), &s); err != nil {
		return s, fmt.Errorf("%w: owners of a setting: %w", ErrBadRecord, err)
	}
	return s, nil
}

func (b *builder) setOwners(r *wire.SettingOwnersRecord) error {
	s, err := OwnedSetting(r)
	if err != nil {
		return err
	}
	if !b.copiedOwners {
		b.img.owners = maps.Collect(maps.All(b.img.owners))
		b.copiedOwners = true
	}
	b.img.owners[s] = Ownership{Mirrors: r.Mirrors, Via: messages.Route(r.Via), Kept: r.Kept}
	if len(r.Mirrors) == 0 {
		delete(b.img.owners, s)
	}
	return nil
}

// LocalUsers returns the user names whose credentials a mirror must not import, each with the reason.
// Whoever controls the source could otherwise log in here with permissions that the source did not
// grant. static holds the settings in the node's file.
func (i *Image) LocalUsers(mirror string, static map[string]string) map[string]string {
	out := map[string]string{}
	addPrincipal := func(principal, reason string) {
		if name, ok := strings.CutPrefix(principal, messages.ACLUserPrefix); ok {
			out[name] = reason
		}
	}
	moved, _ := i.FailedOver()
	moved = slices.DeleteFunc(moved, func(t string) bool {
		return i.SourceOfTopic(t) == "" || i.SourceOfTopic(t) == i.SourceOf(mirror)
	})
	for _, a := range i.acls {
		switch {
		case len(a.Mirrors) == 0:
			addPrincipal(a.Principal, "has ACLs here that no mirror manages")
		case a.Type != messages.ACLTopic || len(a.CoveredIn(moved)) == 0 ||
			i.HasCredential(strings.TrimPrefix(a.Principal, messages.ACLUserPrefix)):
		case slices.ContainsFunc(a.Mirrors, func(m string) bool { return i.SourceOf(m) != i.SourceOf(mirror) }):
			// It logs in by other means, and the import would take its access away.
			addPrincipal(a.Principal, "belongs to an application that has moved here from another source")
		}
	}
	for _, name := range config.PlainUsers(static) {
		out[name] = "is a local user"
	}
	for u := range i.scram {
		if len(i.owners[messages.CredentialSetting(u.Name, u.Mechanism)].Mirrors) == 0 {
			out[u.Name] = "is a local user"
		}
	}
	for _, principal := range config.ParseSuperUsers(static[config.SuperUsers]) {
		addPrincipal(principal, "is a super user here")
	}
	return out
}

// ExportCredentials returns all SCRAM credentials, decrypted, as one batch of metadata records. The key of each
// record is the result of [Routes.OfSetting]. It returns no bytes if there are none.
func (i *Image) ExportCredentials(ring *secrets.Ring) ([]byte, error) {
	var records []batch.Record
	routes := NewRoutes(i)
	for _, u := range i.ScramUsers() {
		c, err := OpenScram(ring, u, i.scram[u])
		if err != nil {
			return nil, err
		}
		route := routes.OfSetting(messages.CredentialSetting(u.Name, u.Mechanism))
		records = append(records, batch.Record{Key: []byte(route), Value: appendFrame(nil, ScramRecord(u, c))})
	}
	if len(records) == 0 {
		return []byte{}, nil
	}
	return batch.Append(nil, batch.Plain(), records...), nil
}

// FailedOver returns the sorted names of the topics that a mirror has copied and no longer does, even
// if that mirror has since been deleted. The digest identifies the list, and is 0 if it is empty.
func (i *Image) FailedOver() (names []string, digest uint64) {
	for _, t := range i.sorted {
		if t.Desired == messages.DesiredStopped || (t.Mirror == "" && len(t.Start.LastEpochs) > 0) {
			names = append(names, t.Name)
		}
	}
	if len(names) == 0 {
		return nil, 0
	}
	h := fnv.New64a()
	_, _ = h.Write([]byte(strings.Join(names, " "))) // a hash never fails
	return names, h.Sum64()
}
