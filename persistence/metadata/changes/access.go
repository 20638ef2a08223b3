package changes

import (
	"fmt"
	"slices"
	"strings"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// itemsListedMax is the maximum number of ACLs or settings listed in one change.
const itemsListedMax = 20

// ofACLs describes the ACLs that the mirror copied, that were removed, or that the mirror no longer manages.
func (b Batch) ofACLs(mirror string) []change {
	if !b.step.Delta.ACLs {
		return nil
	}
	before := mirroredACLs(mirror, b.step.Delta.Old)
	now := mirroredACLs(mirror, b.step.Delta.New)
	var added, kept, removed, released []messages.ACL
	for _, a := range now {
		old := b.step.Delta.Old.ACL(a)
		if b.step.Delta.New.ACL(a).Review == messages.ACLKept && (old == nil || old.Review != messages.ACLKept) {
			kept = append(kept, a)
		} else if !containsACL(before, a) {
			added = append(added, a)
		}
	}
	for _, a := range before {
		switch {
		case containsACL(now, a):
		case b.step.Delta.New.ACL(a) == nil:
			removed = append(removed, a)
		default:
			released = append(released, a)
		}
	}
	return slices.Concat(listFirst(messages.AuditACLsCopied, added), listFirst(messages.AuditACLsKept, kept),
		listAll(messages.AuditACLsRemoved, removed), listFirst(messages.AuditACLsReleased, released))
}

// ofSettings is like ofACLs, for quotas, group configs and SCRAM credentials. It shows no values.
func (b Batch) ofSettings(mirror string) []change {
	var copied, removed, released []messages.Setting
	for _, record := range b.step.Records {
		rec, ok := record.(*wire.SettingOwnersRecord)
		if !ok {
			continue
		}
		s, _ := metadata.OwnedSetting(rec) // the replay has decoded it before
		before := b.step.Delta.Old.Owners(s)
		had := slices.Contains(before.Mirrors, mirror)
		has := slices.Contains(rec.Mirrors, mirror)
		newValue := slices.Equal(before.Mirrors, rec.Mirrors) && string(before.Via) == rec.Via && !rec.Kept
		switch _, exists := b.step.Delta.New.Setting(nil, s); {
		case has && (!had || (rec.Mirrors[0] == mirror && newValue)):
			copied = append(copied, s)
		case had && !exists:
			removed = append(removed, s)
		case had && !has:
			released = append(released, s)
		}
	}
	return slices.Concat(listFirst(messages.AuditSettingsCopied, copied),
		listAll(messages.AuditSettingsRemoved, removed), listFirst(messages.AuditSettingsReleased, released))
}

// mirroredACLs returns the ACLs that the mirror manages, sorted.
func mirroredACLs(mirror string, img *metadata.Image) []messages.ACL {
	var out []messages.ACL
	for _, s := range img.ACLs() {
		if slices.Contains(s.Mirrors, mirror) {
			out = append(out, s.ACL)
		}
	}
	return out
}

func containsACL(sorted []messages.ACL, a messages.ACL) bool {
	_, ok := slices.BinarySearchFunc(sorted, a, messages.ACL.Compare)
	return ok
}

// listFirst returns a change that lists the first items, or nothing if there are none.
func listFirst[T fmt.Stringer](kind messages.AuditKind, items []T) []change {
	if len(items) == 0 {
		return nil
	}
	var out []string
	for _, item := range items[:min(len(items), itemsListedMax)] {
		out = append(out, item.String())
	}
	if more := len(items) - len(out); more > 0 {
		out = append(out, fmt.Sprintf("and %d more", more))
	}
	return []change{{Kind: kind, Detail: strings.Join(out, "; ")}}
}

// listAll returns as many changes as it takes to list all items. Nothing else says what a mistaken deletion has
// removed.
func listAll[T fmt.Stringer](kind messages.AuditKind, items []T) (out []change) {
	for part := range slices.Chunk(items, itemsListedMax) {
		out = append(out, listFirst(kind, part)...)
	}
	return out
}
