package controller

import (
	"fmt"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// aclPlanner changes ACLs, for operators and for the mirrors that copy them.
type aclPlanner struct {
	*draft
	newID func() messages.TopicID
}

// createACLs adds the ACLs that do not exist yet. If a requested ACL already exists because a
// mirror copied it from the source cluster, the ACL is marked as created by an operator, so that
// ACL sync never removes it.
func (p *aclPlanner) createACLs(c messages.CreateACLs) {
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
			p.addRecords(metadata.ACLRecord(metadata.StoredACL{ACL: a, ID: p.newID()}))
		case existing.IsCopied():
			p.addRecords(metadata.ACLRecord(metadata.StoredACL{ACL: a, ID: existing.ID}))
		}
	}
}

// setACLOwners records which mirrors own an ACL, that is, have copied it from their sources. An ACL
// that loses its last owner stays marked as copied, so that deleting a mirror does not release the
// grants that were withheld from its source.
func setACLOwners(out *draft, existing *metadata.StoredACL, mirrors []string) {
	s := *existing
	s.Mirrors = mirrors
	if len(mirrors) == 0 {
		s.Review = messages.ACLOrphaned
	}
	out.addRecords(metadata.ACLRecord(s))
}

// applyACLSync adds and removes the ACLs that a mirror copies from its source, by the rule of
// [metadata.Follow].
func (p *aclPlanner) applyACLSync(c messages.FollowACLs) error {
	if err := checkSyncCurrent(p.img, c.Mirror, c.Expect, c.FailedOver); err != nil {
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
		if record := p.img.FollowACL(c.Mirror, ch, p.newID); record != nil {
			p.addRecords(record)
		}
	}
	p.addRecords(p.img.DeletionsRecords(c.Mirror, c.Deletions)...)
	return nil
}

// deleteACLs removes the ACLs that match the filters. An ACL that matches several filters appears
// in the result of each.
func (p *aclPlanner) deleteACLs(c messages.DeleteACLs) {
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
				resultBytes += aclResultBytes + len(s.Name) + len(s.Principal) + len(s.Host)
				if resultBytes > commandBytesMax {
					p.fail(fmt.Errorf("%w: the filters match too many ACLs at once: use narrower filters",
						messages.ErrInvalidRequest))
					return
				}
				item.ACLs = append(item.ACLs, s.ACL)
				if !removed[s.ID] {
					removed[s.ID] = true
					p.addRecords(metadata.RemoveACLRecord(s.ID))
					noteRevoked(p.draft, s.Mirrors, messages.TargetCopy{ACL: s.ACL})
				}
			}
		}
		p.items = append(p.items, item)
	}
}
