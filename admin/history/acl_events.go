package history

import (
	"fmt"
	"slices"
	"strings"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// aclsPerEventMax is the maximum number of ACLs or settings listed in one event.
const aclsPerEventMax = 20

// aclEvents returns events for the ACLs that the mirror copied, that were removed, or that the
// mirror no longer manages. template supplies each event's time, offset and requester.
func (r *metadataReplay) aclEvents(step metadata.Step, template Event) []Event {
	if !step.Delta.ACLs {
		return nil
	}
	before, now := r.mirroredACLs(step.Delta.Old), r.mirroredACLs(step.Delta.New)
	var added, kept, removed, released []messages.ACL
	for _, a := range now {
		old := step.Delta.Old.ACL(a)
		if step.Delta.New.ACL(a).Review == messages.ACLKept && (old == nil || old.Review != messages.ACLKept) {
			kept = append(kept, a)
		} else if !containsACL(before, a) {
			added = append(added, a)
		}
	}
	for _, a := range before {
		switch {
		case containsACL(now, a):
		case step.Delta.New.ACL(a) == nil:
			removed = append(removed, a)
		default:
			released = append(released, a)
		}
	}
	return slices.Concat(listEvent(template, KindACLsCopied, added), listEvent(template, KindACLsKept, kept),
		listEvents(template, KindACLsRemoved, removed), listEvent(template, KindACLsReleased, released))
}

// settingEvents is like aclEvents, for quotas, group configs and SCRAM credentials. It shows no values.
func (r *metadataReplay) settingEvents(step metadata.Step, template Event) []Event {
	var copied, removed, released []messages.Setting
	for _, record := range step.Records {
		rec, ok := record.(*wire.SettingOwnersRecord)
		if !ok {
			continue
		}
		s, _ := metadata.OwnedSetting(rec) // the replay has decoded it before
		before := step.Delta.Old.Owners(s)
		had, has := slices.Contains(before.Mirrors, r.mirror), slices.Contains(rec.Mirrors, r.mirror)
		newValue := slices.Equal(before.Mirrors, rec.Mirrors) && string(before.Via) == rec.Via && !rec.Kept
		switch _, exists := step.Delta.New.Setting(nil, s); {
		case has && (!had || rec.Mirrors[0] == r.mirror && newValue):
			copied = append(copied, s)
		case had && !exists:
			removed = append(removed, s)
		case had && !has:
			released = append(released, s)
		}
	}
	return slices.Concat(listEvent(template, KindSettingsCopied, copied), listEvents(template, KindSettingsRemoved, removed), listEvent(template, KindSettingsReleased, released))
}

// mirroredACLs returns the ACLs that the mirror manages, sorted.
func (r *metadataReplay) mirroredACLs(img *metadata.Image) []messages.ACL {
	var out []messages.ACL
	for _, s := range img.ACLs() {
		if slices.Contains(s.Mirrors, r.mirror) {
			out = append(out, s.ACL)
		}
	}
	return out
}

func containsACL(sorted []messages.ACL, a messages.ACL) bool {
	_, ok := slices.BinarySearchFunc(sorted, a, messages.ACL.Compare)
	return ok
}

// listEvent returns an event that lists the first items, or nothing if there are none.
func listEvent[T fmt.Stringer](e Event, kind Kind, items []T) []Event {
	if len(items) == 0 {
		return nil
	}
	var out []string
	for _, item := range items[:min(len(items), aclsPerEventMax)] {
		out = append(out, item.String())
	}
	if more := len(items) - len(out); more > 0 {
		out = append(out, fmt.Sprintf("and %d more", more))
	}
	e.Kind, e.Detail = kind, strings.Join(out, "; ")
	return []Event{e}
}

// listEvents returns as many events as it takes to list all items. Nothing else says what a mistaken deletion has removed.
func listEvents[T fmt.Stringer](e Event, kind Kind, items []T) (out []Event) {
	for part := range slices.Chunk(items, aclsPerEventMax) {
		out = append(out, listEvent(e, kind, part)...)
	}
	return out
}
