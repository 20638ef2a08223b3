package metadata

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/wire"
)

// StoredACL is an ACL with its ID and origin.
type StoredACL struct {
	messages.ACL
	ID messages.TopicID
	// Mirrors lists the existing mirrors that copied the ACL. It is empty if an operator created it.
	Mirrors []string
	Review  messages.ACLReview // zero for an operator's ACL
	Via     messages.Route     // see [Ownership]
}

// IsCopied reports whether the ACL came from a source, and no operator has created it here since.
func (s StoredACL) IsCopied() bool { return len(s.Mirrors) > 0 || s.Review == messages.ACLOrphaned }

// ACLs returns all ACLs in sorted order. Successive images share the slice until an ACL changes.
func (i *Image) ACLs() []StoredACL { return i.acls }

// ACL returns the stored form of a, or nil if it does not exist.
func (i *Image) ACL(a messages.ACL) *StoredACL {
	if at, ok := slices.BinarySearchFunc(i.acls, a, compareACL); ok {
		return &i.acls[at]
	}
	return nil
}

func compareACL(s StoredACL, a messages.ACL) int { return s.Compare(a) }

// ScramUser identifies a SCRAM credential by user and mechanism.
type ScramUser struct {
	Name      string
	Mechanism messages.ScramMechanism
}

// ScramCredential finds the credentials of a user; ok is false if there are none.
func (i *Image) ScramCredential(u ScramUser) (c messages.ScramCredential, ok bool) {
	c, ok = i.scram[u]
	return c, ok
}

// ScramUsers returns the keys of all SCRAM credentials in sorted order.
func (i *Image) ScramUsers() []ScramUser {
	return slices.SortedFunc(maps.Keys(i.scram), func(a, b ScramUser) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Mechanism, b.Mechanism))
	})
}

// ACLRecord returns the record that creates an ACL or updates its list of mirrors.
func ACLRecord(s StoredACL) *wire.AccessControlEntryRecord {
	r := wire.NewPtrAccessControlEntryRecord()
	r.ID = s.ID
	r.ResourceType = int8(s.Type)
	r.ResourceName = s.Name
	r.PatternType = int8(s.Pattern)
	r.Principal = s.Principal
	r.Host = s.Host
	r.Operation = int8(s.Operation)
	r.PermissionType = int8(s.Permission)
	r.Mirrors = s.Mirrors
	r.Review = int8(s.Review)
	r.Via = string(s.Via)
	return r
}

// RemoveACLRecord returns the record that deletes an ACL.
func RemoveACLRecord(id messages.TopicID) *wire.RemoveAccessControlEntryRecord {
	r := wire.NewPtrRemoveAccessControlEntryRecord()
	r.ID = id
	return r
}

// ScramRecord returns the record that sets the credentials of a user.
func ScramRecord(u ScramUser, c messages.ScramCredential) *wire.UserScramCredentialRecord {
	r := wire.NewPtrUserScramCredentialRecord()
	r.Name = u.Name
	r.Mechanism = int8(u.Mechanism)
	r.Salt = c.Salt
	r.StoredKey = c.StoredKey
	r.ServerKey = c.ServerKey
	r.Iterations = c.Iterations
	return r
}

// RemoveScramRecord returns the record that deletes a SCRAM credential.
func RemoveScramRecord(u ScramUser) *wire.RemoveUserScramCredentialRecord {
	r := wire.NewPtrRemoveUserScramCredentialRecord()
	r.Name = u.Name
	r.Mechanism = int8(u.Mechanism)
	return r
}

func (i *Image) emitSecurityRecords(add func(Record)) {
	for _, s := range i.acls {
		add(ACLRecord(s))
	}
	for _, u := range i.ScramUsers() {
		add(ScramRecord(u, i.scram[u]))
	}
}

func (b *builder) changeACL(a messages.ACL, to *StoredACL) {
	if b.acls == nil {
		b.acls = make(map[messages.ACL]*StoredACL)
	}
	b.acls[a] = to
	b.delta.ACLs = true
}

func (b *builder) setACL(r *wire.AccessControlEntryRecord) error {
	s := StoredACL{ID: r.ID, Mirrors: r.Mirrors, Review: messages.ACLReview(r.Review), Via: messages.Route(r.Via),
		ACL: messages.ACL{
			Type: messages.ACLResourceType(r.ResourceType), Pattern: messages.ACLPattern(r.PatternType),
			Name:      r.ResourceName,
			Principal: r.Principal, Host: r.Host, Operation: messages.ACLOperation(r.Operation),
			Permission: messages.ACLPermission(r.PermissionType),
		}}
	existing, changed := b.acls[s.ACL]
	if !changed {
		existing = b.old.ACL(s.ACL)
	}
	if existing != nil && existing.ID != s.ID {
		return fmt.Errorf("%w: ACL %s already exists with ID %s", ErrBadRecord, s.ID, existing.ID)
	}
	b.changeACL(s.ACL, &s)
	if b.aclsByID != nil {
		b.aclsByID[s.ID] = s.ACL
	}
	return nil
}

func (b *builder) removeACL(r *wire.RemoveAccessControlEntryRecord) error {
	if b.aclsByID == nil {
		b.aclsByID = make(map[messages.TopicID]messages.ACL, len(b.old.acls))
		for _, s := range b.old.acls {
			b.aclsByID[s.ID] = s.ACL
		}
		for a, s := range b.acls {
			b.aclsByID[s.ID] = a
		}
	}
	a, ok := b.aclsByID[r.ID]
	if !ok {
		return fmt.Errorf("%w: removal of unknown ACL %s", ErrBadRecord, r.ID)
	}
	delete(b.aclsByID, r.ID)
	b.changeACL(a, nil)
	return nil
}

func (b *builder) copyScram() {
	if !b.copiedScram {
		b.img.scram = maps.Clone(b.img.scram)
		b.copiedScram = true
	}
	if b.img.scram == nil {
		b.img.scram = make(map[ScramUser]messages.ScramCredential)
	}
}

func (b *builder) setScram(r *wire.UserScramCredentialRecord) {
	b.copyScram()
	old, had := b.img.scram[ScramUser{r.Name, messages.ScramMechanism(r.Mechanism)}]
	b.markSecretChanged(string(old.StoredKey), had, secretsInRecord(r))
	b.img.scram[ScramUser{r.Name, messages.ScramMechanism(r.Mechanism)}] = messages.ScramCredential{
		Salt: r.Salt, StoredKey: r.StoredKey, ServerKey: r.ServerKey, Iterations: r.Iterations,
	}
}

func (b *builder) removeScram(r *wire.RemoveUserScramCredentialRecord) error {
	u := ScramUser{r.Name, messages.ScramMechanism(r.Mechanism)}
	if _, ok := b.img.scram[u]; !ok {
		return fmt.Errorf("%w: removal of unknown %s credential of user %s", ErrBadRecord, u.Mechanism, u.Name)
	}
	b.copyScram()
	b.delta.Secrets = true
	delete(b.img.scram, u)
	return nil
}
