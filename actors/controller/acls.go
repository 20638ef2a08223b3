package controller

import (
	"fmt"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// createACLs adds the ACLs that do not exist yet. If a requested ACL already exists because a
// mirror copied it from the source cluster, the ACL is marked as created by an operator, so that
// ACL sync never removes it.
func (p *plan) createACLs(c messages.CreateACLs) {
	seen := make(map[messages.ACL]bool, len(c.Entries))
	for _, a := range c.Entries {
		err := a.Check()
		p.addResult(a.Name, err)
		if err != nil || seen[a] {
			continue
		}
		seen[a] = true
		existing := p.img.ACL(a)
		switch {
		case existing == nil:
			p.addRecords(metadata.ACLRecord(metadata.StoredACL{ACL: a, ID: p.env.newID()}))
		case existing.IsCopied():
			p.addRecords(metadata.ACLRecord(metadata.StoredACL{ACL: a, ID: existing.ID}))
		}
	}
}

// setACLOwners records which mirrors own an ACL, that is, have copied it from their sources. An ACL
// that loses its last owner stays marked as copied, so that deleting a mirror does not release the
// grants that were withheld from its source.
func (p *plan) setACLOwners(existing *metadata.StoredACL, mirrors []string) {
	s := *existing
	s.Mirrors = mirrors
	if len(mirrors) == 0 {
		s.Review = messages.ACLOrphaned
	}
	p.addRecords(metadata.ACLRecord(s))
}

// applyACLSync adds and removes the ACLs that a mirror copies from its source, by the rule of
// [metadata.Follow].
func (p *plan) applyACLSync(c messages.FollowACLs) error {
	if err := p.checkSyncCurrent(c.Mirror, c.Expect, c.FailedOver); err != nil {
		return err
	}
	seen := make(map[messages.ACL]bool, len(c.Changes))
	for _, ch := range c.Changes {
		err := ch.Check()
		if err == nil && ch.Type == messages.ACLClusterMirror {
			err = fmt.Errorf("%w: ACLs on cluster mirrors are not copied", messages.ErrInvalidRequest)
		}
		p.addResult(ch.Name, err)
		if err != nil || seen[ch.ACL] {
			continue
		}
		seen[ch.ACL] = true
		if record := p.img.FollowACL(c.Mirror, ch, p.env.newID); record != nil {
			p.addRecords(record)
		}
	}
	p.addRecords(p.img.DeletionsRecords(c.Mirror, c.Deletions)...)
	return nil
}

// deleteACLs removes the ACLs that match the filters. An ACL that matches several filters appears
// in the result of each.
func (p *plan) deleteACLs(c messages.DeleteACLs) {
	if most := aclComparisonsMax / max(1, len(p.img.ACLs())); len(c.Filters) > most {
		p.fail(fmt.Errorf("%w: a request can have at most %d filters with this many ACLs: split it",
			messages.ErrInvalidRequest, most))
		return
	}
	removed := make(map[messages.TopicID]bool)
	resultBytes := 0
	for _, f := range c.Filters {
		item := messages.Item{Err: f.Check()}
		if item.Err == nil {
			for _, s := range p.img.ACLs() {
				if !f.Matches(s.ACL) {
					continue
				}
				if resultBytes += aclResultBytes + len(s.Name) + len(s.Principal) +
					len(s.Host); resultBytes > commandBytesMax {
					p.fail(fmt.Errorf("%w: the filters match too many ACLs at once: use narrower filters",
						messages.ErrInvalidRequest))
					return
				}
				item.ACLs = append(item.ACLs, s.ACL)
				if !removed[s.ID] {
					removed[s.ID] = true
					p.addRecords(metadata.RemoveACLRecord(s.ID))
				}
			}
		}
		p.items = append(p.items, item)
	}
}

// alterScram sets and deletes SCRAM credentials. As in Kafka, all changes to a credential are
// rejected if the request names it twice. Setting a password also removes the user's imported
// credential for the other mechanism, with which the source could still log in to the local account.
func (p *plan) alterScram(c messages.AlterScram) {
	if c.OnlyFirst && len(p.img.ScramUsers()) > 0 {
		return
	}
	users := make(map[metadata.ScramUser]int)
	for _, ch := range c.Changes {
		users[metadata.ScramUser{Name: ch.User, Mechanism: ch.Mechanism}]++
	}
	applied := make(map[metadata.ScramUser]bool)
	var others []metadata.ScramUser
	for _, ch := range c.Changes {
		u := metadata.ScramUser{Name: ch.User, Mechanism: ch.Mechanism}
		err := messages.CheckScram(ch)
		_, known := p.img.ScramCredential(u)
		switch {
		case err != nil:
		case users[u] > 1:
			err = fmt.Errorf("%w: A user credential cannot be altered twice in the same request",
				messages.ErrDuplicateResource)
		case ch.Delete && !known:
			err = fmt.Errorf("%w: Attempt to delete a user credential that does not exist",
				messages.ErrResourceNotFound)
		case ch.Delete:
			p.addRecords(metadata.RemoveScramRecord(u))
		default:
			p.addRecords(metadata.ScramRecord(u, ch.Set))
			other := metadata.ScramUser{Name: ch.User, Mechanism: messages.ScramSHA256}
			if other == u {
				other.Mechanism = messages.ScramSHA512
			}
			others = append(others, other)
		}
		p.addResult(ch.User, err)
		if err == nil {
			p.takeOver(messages.CredentialSetting(ch.User, ch.Mechanism))
			applied[u] = true
		}
	}
	for _, u := range others {
		if s := messages.CredentialSetting(u.Name, u.Mechanism); !applied[u] && len(p.img.Owners(s).Mirrors) > 0 {
			p.addRecords(metadata.RemoveScramRecord(u))
			p.takeOver(s)
		}
	}
}
