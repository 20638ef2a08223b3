package history

import (
	"fmt"
	"slices"
	"strings"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// aclsPerEventMax is the maximum number of ACLs listed in one event.
const aclsPerEventMax = 20

// aclEvents returns events for the ACLs that the mirror copied, that were removed, or that the
// mirror no longer manages. template supplies each event's time, offset and requester.
func (r *metadataReplay) aclEvents(step metadata.Step, template Event) []Event {
	if !step.Delta.ACLs {
		return nil
	}
	before, now := r.mirroredACLs(step.Delta.Old), r.mirroredACLs(step.Delta.New)
	var added, removed, released []messages.ACL
	for _, a := range now {
		if !containsACL(before, a) {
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
	var out []Event
	for _, k := range []struct {
		kind Kind
		acls []messages.ACL
	}{{KindACLsCopied, added}, {KindACLsRemoved, removed}, {KindACLsReleased, released}} {
		if len(k.acls) > 0 {
			e := template
			e.Kind, e.Detail = k.kind, formatACLs(k.acls)
			out = append(out, e)
		}
	}
	return out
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

func formatACLs(acls []messages.ACL) string {
	var out []string
	for _, a := range acls[:min(len(acls), aclsPerEventMax)] {
		out = append(out, a.String())
	}
	if more := len(acls) - len(out); more > 0 {
		out = append(out, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(out, "; ")
}
