package controller

import (
	"fmt"
	"slices"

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
		case len(existing.Mirrors) > 0:
			p.setACLOwners(existing, nil)
		}
	}
}

// setACLOwners records which mirrors own an ACL, that is, have copied it from their sources. An ACL
// that no mirror owns belongs to the operator.
func (p *plan) setACLOwners(existing *metadata.StoredACL, mirrors []string) {
	s := *existing
	s.Mirrors = mirrors
	p.addRecords(metadata.ACLRecord(s))
}

// applyACLSync adds and removes the ACLs that a mirror copies from its source. Each ACL lists the
// mirrors that copied it (its owners). An ACL is removed once the last of its owners no longer
// finds it on the source. ACLs that an operator created are never removed.
func (p *plan) applyACLSync(c messages.FollowACLs) error {
	m, err := p.findMirror(c.Mirror)
	if err != nil {
		return err
	}
	if err := checkConnectionUnchanged(m, c.Expect); err != nil {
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
		existing := p.img.ACL(ch.ACL)
		owned := existing != nil && slices.Contains(existing.Mirrors, c.Mirror)
		switch {
		case existing == nil && !ch.Gone:
			p.addRecords(metadata.ACLRecord(metadata.StoredACL{ACL: ch.ACL, ID: p.env.newID(), Mirrors: []string{c.Mirror}}))
		case existing == nil || len(existing.Mirrors) == 0 || owned != ch.Gone:
			// Nothing changes. Either the mirror's addition or removal has already been made, or
			// the ACL lists no mirrors, which means that an operator created it.
		case !ch.Gone:
			p.setACLOwners(existing, append(slices.Clone(existing.Mirrors), c.Mirror))
		case len(existing.Mirrors) == 1:
			p.addRecords(metadata.RemoveACLRecord(existing.ID))
		default:
			p.setACLOwners(existing, withoutMirror(existing.Mirrors, c.Mirror))
		}
	}
	return nil
}

func withoutMirror(mirrors []string, name string) []string {
	return slices.DeleteFunc(slices.Clone(mirrors), func(m string) bool { return m == name })
}

// releaseACLs removes a deleted mirror from the owner list of every ACL that it copied, so that a
// later mirror with the same name cannot delete those ACLs.
func (p *plan) releaseACLs(mirror string) {
	acls := p.img.ACLs()
	for i := range acls {
		if existing := &acls[i]; slices.Contains(existing.Mirrors, mirror) {
			p.setACLOwners(existing, withoutMirror(existing.Mirrors, mirror))
		}
	}
}

// deleteACLs removes the ACLs that match the filters. An ACL that matches several filters appears
// in the result of each.
func (p *plan) deleteACLs(c messages.DeleteACLs) {
	if most := aclComparisonsMax / max(1, len(p.img.ACLs())); len(c.Filters) > most {
		p.fail(fmt.Errorf("%w: a request can have at most %d filters with this many ACLs: split it", messages.ErrInvalidRequest, most))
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
				if resultBytes += aclResultBytes + len(s.Name) + len(s.Principal) + len(s.Host); resultBytes > commandBytesMax {
					p.fail(fmt.Errorf("%w: the filters match too many ACLs at once: use narrower filters", messages.ErrInvalidRequest))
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
// rejected if the request names it twice.
func (p *plan) alterScram(c messages.AlterScram) {
	if c.OnlyFirst && len(p.img.ScramUsers()) > 0 {
		return
	}
	users := make(map[metadata.ScramUser]int)
	for _, ch := range c.Changes {
		users[metadata.ScramUser{Name: ch.User, Mechanism: ch.Mechanism}]++
	}
	for _, ch := range c.Changes {
		u := metadata.ScramUser{Name: ch.User, Mechanism: ch.Mechanism}
		err := messages.CheckScram(ch)
		_, known := p.img.ScramCredential(u)
		switch {
		case err != nil:
		case users[u] > 1:
			err = fmt.Errorf("%w: A user credential cannot be altered twice in the same request", messages.ErrDuplicateResource)
		case ch.Delete && !known:
			err = fmt.Errorf("%w: Attempt to delete a user credential that does not exist", messages.ErrResourceNotFound)
		case ch.Delete:
			p.addRecords(metadata.RemoveScramRecord(u))
		default:
			p.addRecords(metadata.ScramRecord(u, ch.Set))
		}
		p.addResult(ch.User, err)
	}
}
