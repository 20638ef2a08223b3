package controller

import (
	"fmt"
	"maps"
	"slices"

	"kagami/internal/plural"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// checkSyncCurrent rejects changes that a mirror planned with other connection settings, or before a
// stop. See [messages.FollowACLs].
func checkSyncCurrent(img *metadata.Image, mirror string, connection map[string]string, failedOver uint64) error {
	m, err := findMirror(img, mirror)
	if err != nil {
		return err
	}
	if _, now := img.FailedOver(); now != failedOver {
		return fmt.Errorf("%w: topics were stopped or started during the sync of mirror %s",
			messages.ErrSettingsChanged, mirror)
	}
	return checkConnectionUnchanged(m, connection)
}

// applySettingSync sets and removes the quotas, group configs and SCRAM credentials that a mirror copies
// from its source, by the rule of [metadata.Follow].
func (p *clientPlanner) applySettingSync(c messages.FollowSettings) error {
	if err := checkSyncCurrent(p.img, c.Mirror, c.Expect, c.FailedOver); err != nil {
		return err
	}
	local := p.img.LocalUsers(c.Mirror, p.static)
	seen := make(map[messages.Setting]bool, len(c.Changes))
	for _, ch := range c.Changes {
		s := ch.Setting
		err := ch.Check()
		if err == nil && s.Kind == messages.SettingCredential && !ch.Gone {
			err = checkImport(ch.Value.Credential, local[s.Name])
		}
		if err == nil && !seen[s] {
			seen[s] = true
			err = p.followSetting(c.Mirror, ch)
		}
		p.addResult("", err)
	}
	p.addRecords(p.img.DeletionsRecords(c.Mirror, c.Deletions)...)
	return nil
}

// checkSourcesStaySeparate rejects the deletion of a mirror if one source's ACLs would then apply to another source's
// user.
func checkSourcesStaySeparate(img *metadata.Image, mirror string) error {
	if users := img.UsersSeparatedBy(mirror); len(users) > 0 {
		return fmt.Errorf("%w: without mirror %s, one source's ACLs would apply to %s imported from another source; "+
			"delete those ACLs or users here, or set the users' passwords here to accept that (kagami "+
			"status names them)",
			messages.ErrPolicyViolation, mirror,
			plural.Phrase(len(users), "user of the same name that was", "users of the same name that were"))
	}
	return nil
}

// checkImport rejects the credential of a local user, for whom reason is set. It also rejects a key that
// looks encrypted, because a node that cannot decrypt a secret refuses to start.
func checkImport(c messages.ScramCredential, reason string) error {
	if reason != "" {
		return fmt.Errorf("%w: the user %s", messages.ErrInvalidRequest, reason)
	}
	for _, key := range [][]byte{c.StoredKey, c.ServerKey} {
		if _, sealed := secrets.Sealed(string(key)); sealed {
			return fmt.Errorf("%w: a key starts with the prefix reserved for encrypted values",
				messages.ErrUnacceptableCredential)
		}
	}
	return nil
}

func (p *clientPlanner) followSetting(mirror string, ch messages.SettingChange) error {
	record, write := p.img.FollowSetting(p.secrets, mirror, ch)
	if write {
		if err := p.writeSetting(ch); err != nil {
			return err
		}
	}
	if record != nil { // also for a new value, which the audit thus attributes to the mirror
		p.addRecords(record)
	}
	return nil
}

func (p *clientPlanner) writeSetting(ch messages.SettingChange) error {
	s := ch.Setting
	limit := &ch.Value.Limit
	text := &ch.Value.Text
	if ch.Gone {
		limit = nil
		text = nil
	}
	user := (metadata.ScramUser{Name: s.Name, Mechanism: s.Mechanism})
	switch {
	case s.Kind == messages.SettingQuota:
		return p.alterQuota(messages.QuotaEntry{
			Entity: s.Entity,
			Values: []messages.QuotaValue{{Key: s.Key, Value: limit}},
		})
	case s.Kind == messages.SettingGroupConfig:
		change := messages.ConfigChange{Name: s.Key, Value: text}
		if ch.Gone {
			change.Op = messages.ConfigDelete
		}
		return p.configs.alterResource(messages.ResourceChange{
			Type:    messages.ResourceGroup,
			Name:    s.Name,
			Changes: []messages.ConfigChange{change},
		}, messages.AlterConfigs{})
	case s.Kind != messages.SettingCredential:
		return fmt.Errorf("%w: unknown kind of setting %d", messages.ErrInvalidRequest, s.Kind)
	case ch.Gone:
		p.addRecords(metadata.RemoveScramRecord(user))
	default:
		p.addRecords(metadata.ScramRecord(user, ch.Value.Credential))
	}
	return nil
}

// takeOver ends the mirrors' ownership of a setting that an operator sets or deletes.
func takeOver(out *draft, s messages.Setting) {
	if len(out.img.Owners(s).Mirrors) > 0 {
		out.addRecords(metadata.OwnersRecord(s, metadata.Ownership{}))
		noteRevoked(out, out.img.Owners(s).Mirrors, messages.TargetCopy{Setting: s})
	}
}

// revokedMax limits [metadata.MirrorState].Revoked. A return leaves the earlier items on its target.
const revokedMax = 2000

// noteRevoked adds an item to the [metadata.MirrorState].Revoked of the mirrors that have copied it.
func noteRevoked(out *draft, mirrors []string, item messages.TargetCopy) {
	if item.Setting.Kind == messages.SettingCredential { // a return copies none
		return
	}
	for _, mirror := range mirrors {
		at := slices.IndexFunc(out.records, func(r metadata.Record) bool {
			state, isState := r.(*wire.MirrorStateRecord)
			return isState && state.MirrorName == mirror
		})
		if at < 0 {
			at = len(out.records)
			out.addRecords(metadata.MirrorStateRecord(mirror, out.img.Mirror(mirror).State))
		}
		if state, isState := out.records[at].(*wire.MirrorStateRecord); isState {
			state.Revoked = append(state.Revoked[max(0, len(state.Revoked)+1-revokedMax):], item.Hash())
		}
	}
}

func takeOverGroupConfigs(out *draft, c messages.ResourceChange, replace bool) {
	for _, key := range slices.Sorted(maps.Keys(out.img.GroupConfigs()[c.Name])) {
		if replace || slices.ContainsFunc(c.Changes, func(ch messages.ConfigChange) bool { return ch.Name == key }) {
			takeOver(out, messages.GroupSetting(c.Name, key))
		}
	}
}

// releaseCopies removes a deleted mirror from the owners of all ACLs and settings, so that a later
// mirror with the same name cannot change them. Only the operator can change what it alone owned.
func releaseCopies(out *draft, mirror string) {
	acls := out.img.ACLs()
	for i := range acls {
		if owners, changed := metadata.Follow(acls[i].Mirrors, true, mirror, true); changed {
			setACLOwners(out, &acls[i], owners)
		}
	}
	for _, s := range out.img.SettingsOf(mirror) {
		owners := out.img.Owners(s)
		owners.Mirrors, _ = metadata.Follow(owners.Mirrors, true, mirror, true)
		out.addRecords(metadata.OwnersRecord(s, owners))
	}
}
