package messages

import (
	"bytes"
	"cmp"
	"fmt"
	"unicode/utf8"
)

// SettingKind is a kind of [Setting]. The values are stored in the metadata log.
type SettingKind int8

// The kinds of settings.
const (
	SettingQuota       SettingKind = 1
	SettingGroupConfig SettingKind = 2
	SettingCredential  SettingKind = 3
)

// Setting identifies a value that a mirror copies for the source's clients: one limit of a client
// quota, one config of a group, or one SCRAM credential. It can be used as a map key.
type Setting struct {
	Kind      SettingKind
	Entity    QuotaEntity    `json:",omitzero"` // of a quota
	Name      string         `json:",omitzero"` // the group of a config, or the user of a credential
	Key       string         `json:",omitzero"` // the name of a quota or config
	Mechanism ScramMechanism `json:",omitzero"` // of a credential
}

// QuotaSetting identifies one limit of a quota entity.
func QuotaSetting(e QuotaEntity, key string) Setting {
	return Setting{Kind: SettingQuota, Entity: e, Key: key}
}

// GroupSetting identifies one config of a group.
func GroupSetting(group, key string) Setting {
	return Setting{Kind: SettingGroupConfig, Name: group, Key: key}
}

// CredentialSetting identifies a user's credential for one mechanism.
func CredentialSetting(user string, m ScramMechanism) Setting {
	return Setting{Kind: SettingCredential, Name: user, Mechanism: m}
}

// String names the setting for logs and audits.
func (s Setting) String() string {
	switch s.Kind {
	case SettingQuota:
		return fmt.Sprintf("quota %s of %s", s.Key, s.Entity)
	case SettingGroupConfig:
		return fmt.Sprintf("config %s of group %s", s.Key, s.Name)
	case SettingCredential:
		return fmt.Sprintf("%s credential of user %s", s.Mechanism, s.Name)
	default:
		return fmt.Sprintf("Setting(%d)", s.Kind)
	}
}

// Compare defines a total order on settings.
func (s Setting) Compare(o Setting) int {
	return cmp.Or(cmp.Compare(s.Kind, o.Kind), s.Entity.Compare(o.Entity), cmp.Compare(s.Name, o.Name),
		cmp.Compare(s.Key, o.Key), cmp.Compare(s.Mechanism, o.Mechanism))
}

// SettingValue is the value of a [Setting]. Only the field for its kind is set.
type SettingValue struct {
	Limit      float64         `json:",omitzero"`
	Text       string          `json:",omitzero"`
	Credential ScramCredential `json:",omitzero"`
	// Via is the route that a source reports with the value. Equal ignores it.
	Via Route `json:",omitzero"`
}

// Equal reports whether two values are the same.
func (v SettingValue) Equal(o SettingValue) bool {
	a := v.Credential
	b := o.Credential
	return v.Limit == o.Limit && v.Text == o.Text && a.Iterations == b.Iterations &&
		bytes.Equal(a.Salt, b.Salt) && bytes.Equal(a.StoredKey, b.StoredKey) && bytes.Equal(a.ServerKey, b.ServerKey)
}

// SettingChange is a setting that the source has or, if Gone is set, has deleted.
type SettingChange struct {
	Setting Setting
	Value   SettingValue
	Gone    bool
	// With Gone: the setting stays, because an application that has moved here may need it.
	Kept bool `json:",omitzero"`
}

// settingTextMax is the maximum length of each name, value and salt in a SettingChange, in bytes.
const settingTextMax = 1024

// Check validates a change as far as that is possible without the cluster's metadata. The error never
// contains a key or salt.
func (c SettingChange) Check() error {
	s := c.Setting
	for _, text := range []string{
		s.Name, s.Key, s.Entity.User.Name, s.Entity.ClientID.Name, s.Entity.IP.Name, c.Value.Text,
	} {
		if len(text) > settingTextMax || !utf8.ValidString(text) { // JSON would alter invalid UTF-8
			return fmt.Errorf("%w: names and values must be UTF-8 and have at most %d bytes",
				ErrInvalidRequest, settingTextMax)
		}
	}
	switch {
	case c.Gone:
		return nil
	case s.Kind == SettingQuota:
		return CheckQuota(s.Entity, s.Key, c.Value.Limit)
	case s.Kind != SettingCredential:
		return nil
	case len(c.Value.Credential.Salt) > settingTextMax:
		return fmt.Errorf("%w: the salt has more than %d bytes", ErrUnacceptableCredential, settingTextMax)
	default:
		return CheckScram(ScramChange{User: s.Name, Mechanism: s.Mechanism, Set: c.Value.Credential})
	}
}

// FollowSettings is the command that copies settings from a mirror's source. Like [FollowACLs], whose
// other fields it shares, it never changes what an operator has set. The outcome has one item per
// change.
type FollowSettings struct {
	Mirror     string
	Changes    []SettingChange
	Expect     map[string]string
	FailedOver uint64
	Deletions  *AccessDeletions `json:",omitempty"`
}

func (FollowSettings) command() {}
