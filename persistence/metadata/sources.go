package metadata

// Sources share this cluster's names of users, but a name need not mean the same application on two of them. This file
// says which source a user or topic belongs to. See docs/reference/security.md.

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"kagami/internal/config"
	"kagami/messages"
)

var scramMechanisms = [...]messages.ScramMechanism{messages.ScramSHA256, messages.ScramSHA512}

// SourceOf identifies the source of a mirror, and is equal for the mirrors of one cluster. A change of the connection
// settings does not affect it until another cluster responds. A mirror whose source lacks approval is a source of its
// own, because any cluster can claim an ID. The result is empty if the mirror does not exist.
func (i *Image) SourceOf(mirror string) string {
	m := i.Mirror(mirror)
	if m == nil {
		return ""
	}
	if id := cmp.Or(m.Configs[config.MirrorSourceClusterID], m.State.FormerSource); id != "" &&
		m.Configs[config.MirrorACLBlockedBy] == "" {
		return id
	}
	return "unknown source of " + mirror
}

// SourceOfTopic is [Image.SourceOf] for the mirror that a topic belongs to, also after a stop. It is empty for other
// topics.
func (i *Image) SourceOfTopic(name string) string {
	if t := i.Topic(name); t != nil {
		return i.SourceOf(t.Mirror)
	}
	return ""
}

// HasSource reports whether one of the mirrors copies the given source.
func (i *Image) HasSource(mirrors []string, source string) bool {
	return slices.ContainsFunc(mirrors, func(m string) bool { return i.SourceOf(m) == source })
}

// IsForeignUser reports whether a principal can log in with an imported credential that the given source does not have.
// That source's ACLs then grant it nothing.
func (i *Image) IsForeignUser(principal, source string) bool {
	name, ok := strings.CutPrefix(principal, messages.ACLUserPrefix)
	return ok && slices.ContainsFunc(scramMechanisms[:], func(m messages.ScramMechanism) bool {
		owners := i.owners[messages.CredentialSetting(name, m)].Mirrors
		return len(owners) > 0 && !i.HasSource(owners, source)
	})
}

// UsersSeparatedBy returns the sorted principals that copied ACLs name in vain only as long as the mirror exists,
// because either the ACL or the credential came from it alone. What a deleted mirror leaves behind has no source.
func (i *Image) UsersSeparatedBy(mirror string) []string {
	alone := []string{mirror}
	found := map[string]bool{}
	for _, a := range i.acls {
		applies := slices.ContainsFunc(a.Mirrors, func(m string) bool {
			return !i.IsForeignUser(a.Principal, i.SourceOf(m))
		})
		if a.Permission != messages.ACLAllow || len(a.Mirrors) == 0 || applies {
			continue
		}
		importedAlone := slices.ContainsFunc(scramMechanisms[:], func(m messages.ScramMechanism) bool {
			return slices.Equal(i.owners[messages.CredentialSetting(strings.TrimPrefix(a.Principal,
				messages.ACLUserPrefix), m)].Mirrors, alone)
		})
		if importedAlone || slices.Equal(a.Mirrors, alone) {
			found[a.Principal] = true
		}
	}
	return slices.Sorted(maps.Keys(found))
}

// isImportedElsewhere reports whether another source decides about one of a user's credentials.
func (i *Image) isImportedElsewhere(user, mirror string) bool {
	return slices.ContainsFunc(scramMechanisms[:], func(m messages.ScramMechanism) bool {
		owners := i.owners[messages.CredentialSetting(user, m)].Mirrors
		return len(owners) > 0 && i.SourceOf(owners[0]) != i.SourceOf(mirror)
	})
}

// HasCredential reports whether a user has a SCRAM credential for any mechanism.
func (i *Image) HasCredential(user string) bool {
	return slices.ContainsFunc(scramMechanisms[:], func(m messages.ScramMechanism) bool {
		_, ok := i.scram[ScramUser{user, m}]
		return ok
	})
}
