package controller

import (
	"fmt"

	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// clientPlanner changes quotas and SCRAM credentials, and applies the settings that mirrors copy for clients.
type clientPlanner struct {
	*draft
	secrets *secrets.Ring
	static  map[string]string
	configs *configPlanner
}

// alterQuotas handles AlterClientQuotas. Each entry is applied atomically.
func (p *clientPlanner) alterQuotas(c messages.AlterClientQuotas) {
	seen := make(map[messages.QuotaEntity]bool)
	for _, entry := range c.Entries {
		before := len(p.records)
		err := p.alterQuota(entry)
		if err == nil && seen[entry.Entity] {
			err = fmt.Errorf("%w: an entity is named twice", messages.ErrInvalidRequest)
		}
		seen[entry.Entity] = true
		for _, v := range entry.Values {
			takeOver(p.draft, messages.QuotaSetting(entry.Entity, v.Key))
		}
		if err != nil || c.ValidateOnly {
			p.records = p.records[:before]
		}
		p.addResult("", err)
	}
}

func (p *clientPlanner) alterQuota(entry messages.QuotaEntry) error {
	e := entry.Entity
	switch {
	case e == messages.QuotaEntity{}:
		return fmt.Errorf("%w: a quota needs a user, a client id or an address", messages.ErrInvalidRequest)
	case e.IP.Set && (e.User.Set || e.ClientID.Set):
		return fmt.Errorf("%w: an IP quota cannot also name a user or a client id", messages.ErrInvalidRequest)
	}
	existing := p.img.QuotaOf(e)
	seen := make(map[string]bool)
	for _, v := range entry.Values {
		if seen[v.Key] {
			return fmt.Errorf("%w: quota %s is named twice", messages.ErrInvalidRequest, v.Key)
		}
		seen[v.Key] = true
		limit := 1.0 // a removal has no value, so validate its key with a placeholder
		if v.Value != nil {
			limit = *v.Value
		}
		if err := messages.CheckQuota(e, v.Key, limit); err != nil {
			return err
		}
		old, had := existing[v.Key]
		removes := v.Value == nil && had
		changes := v.Value != nil && (!had || old != *v.Value)
		if removes || changes {
			p.addRecords(metadata.QuotaRecord(e, v.Key, v.Value))
		}
	}
	return nil
}

// alterScram sets and deletes SCRAM credentials. As in Kafka, all changes to a credential are
// rejected if the request names it twice. Setting a password also removes the user's imported
// credential for the other mechanism, with which the source could still log in to the local account.
func (p *clientPlanner) alterScram(c messages.AlterScram) {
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
			takeOver(p.draft, messages.CredentialSetting(ch.User, ch.Mechanism))
			applied[u] = true
		}
	}
	for _, u := range others {
		if s := messages.CredentialSetting(u.Name, u.Mechanism); !applied[u] && len(p.img.Owners(s).Mirrors) > 0 {
			p.addRecords(metadata.RemoveScramRecord(u))
			takeOver(p.draft, s)
		}
	}
}
