package metadata

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/messages/wire"
)

// The log's secrets are password configs, the settings of targets and SCRAM keys. The controller
// encrypts them with [Seal] before it appends. They stay encrypted in images and snapshots, and are
// decrypted only at the point of use, with [OpenConfigs], [OpenSettings] or [OpenScram].

// configSet returns the config definitions of a resource type, or nil if its configs are not
// stored.
func configSet(kind messages.ResourceType) *config.Set {
	switch kind {
	case messages.ResourceTopic:
		return config.Topic()
	case messages.ResourceBroker:
		return config.Broker()
	case messages.ResourceClusterMirror:
		return config.Mirror()
	case messages.ResourceGroup:
		return config.Group()
	case messages.ResourceClientMetrics:
		return config.ClientMetrics()
	case messages.ResourceBrokerLogger:
		return nil
	default:
		return nil
	}
}

func isSecretConfig(kind messages.ResourceType, name string) bool {
	set := configSet(kind)
	if set == nil {
		return false
	}
	def := set.Lookup(name)
	return def != nil && def.Sensitive()
}

func configBinding(kind messages.ResourceType, resource, name string) secrets.Binding {
	return secrets.Binding{"config", strconv.Itoa(int(kind)), resource, name}
}

func targetBinding(mirror string, ofReturn bool, name string) secrets.Binding {
	if ofReturn {
		return secrets.Binding{"return", mirror, name}
	}
	return secrets.Binding{"handback", mirror, name} // stored secrets are bound to this word
}

// scramBinding returns the associated data that ties an encrypted SCRAM key to its user, salt and
// iteration count.
func scramBinding(u ScramUser, which string, salt []byte, iterations int32) secrets.Binding {
	return secrets.Binding{"scram", u.Name, u.Mechanism.String(), which, string(salt), strconv.Itoa(int(iterations))}
}

const (
	scramStored = "stored key"
	scramServer = "server key"
)

// Seal returns the records with their secrets encrypted by the key ring's primary key. Without a
// primary key they stay in plaintext. Seal does not modify its input.
func Seal(ring *secrets.Ring, records []Record) ([]Record, error) {
	if ring.Primary() == "" {
		return records, nil
	}
	out := slices.Clone(records)
	for i, r := range out {
		var err error
		switch r := r.(type) {
		case *wire.ConfigRecord:
			if r.Value != nil && isSecretConfig(messages.ResourceType(r.ResourceType), r.Name) {
				c := *r
				var sealed string
				sealed, err = ring.Seal(*r.Value,
					configBinding(messages.ResourceType(r.ResourceType), r.ResourceName, r.Name))
				c.Value = &sealed
				out[i] = &c
			}
		case *wire.TargetSettingsRecord:
			out[i], err = sealTargetSettings(ring, *r)
		case *wire.UserScramCredentialRecord:
			c := *r
			u := ScramUser{r.Name, messages.ScramMechanism(r.Mechanism)}
			var stored, server string
			stored, err = ring.Seal(string(r.StoredKey), scramBinding(u, scramStored, r.Salt, r.Iterations))
			if err == nil {
				server, err = ring.Seal(string(r.ServerKey), scramBinding(u, scramServer, r.Salt, r.Iterations))
			}
			c.StoredKey = []byte(stored)
			c.ServerKey = []byte(server)
			out[i] = &c
		}
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

func sealTargetSettings(ring *secrets.Ring, r wire.TargetSettingsRecord) (_ Record, err error) {
	r.Settings = slices.Clone(r.Settings)
	for i, s := range r.Settings {
		if r.Settings[i].Value, err = ring.Seal(s.Value, targetBinding(r.MirrorName, r.Return, s.Name)); err != nil {
			return nil, err
		}
	}
	return &r, nil
}

// HasSecrets reports whether one of the records sets a secret.
func HasSecrets(records []Record) bool {
	return slices.ContainsFunc(records, func(r Record) bool { return len(secretsInRecord(r)) > 0 })
}

// secretsInRecord returns a record's secrets in their stored form.
func secretsInRecord(r Record) []string {
	switch r := r.(type) {
	case *wire.ConfigRecord:
		if r.Value != nil && isSecretConfig(messages.ResourceType(r.ResourceType), r.Name) {
			return []string{*r.Value}
		}
	case *wire.TargetSettingsRecord:
		var values []string
		for _, s := range r.Settings {
			values = append(values, s.Value)
		}
		return values
	case *wire.UserScramCredentialRecord:
		return []string{string(r.StoredKey), string(r.ServerKey)}
	}
	return nil
}

// OpenConfigs returns a resource's configs with the secrets decrypted. It does not modify values,
// but returns that same map if nothing is encrypted. Secrets that cannot be decrypted are omitted
// and named in the error, which wraps [secrets.ErrNoKey] or [secrets.ErrCorrupt].
func OpenConfigs(
	ring *secrets.Ring, kind messages.ResourceType, resource string, values map[string]string,
) (map[string]string, error) {
	out := values
	own := false
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if _, sealed := secrets.Sealed(values[name]); !sealed || !isSecretConfig(kind, name) {
			continue
		}
		if !own {
			out = maps.Clone(values)
			own = true
		}
		opened, err := ring.Open(values[name], configBinding(kind, resource, name))
		if err != nil {
			delete(out, name)
			errs = append(errs, fmt.Errorf("%s: %w", name, err))
			continue
		}
		out[name] = opened
	}
	return out, errors.Join(errs...)
}

// OpenTargetSettings returns a new map with the decrypted settings of a mirror's standing target.
func OpenTargetSettings(ring *secrets.Ring, m *Mirror) (map[string]string, error) {
	return OpenSettings(ring, m, false)
}

// OpenSettings returns a new map with the decrypted [Mirror.Settings].
func OpenSettings(ring *secrets.Ring, m *Mirror, ofReturn bool) (map[string]string, error) {
	sealed := m.Settings(ofReturn)
	opened := make(map[string]string, len(sealed))
	for _, name := range slices.Sorted(maps.Keys(sealed)) {
		value, err := ring.Open(sealed[name], targetBinding(m.Name, ofReturn, name))
		if err != nil {
			return nil, fmt.Errorf("the target's setting %s: %w", name, err)
		}
		opened[name] = value
	}
	return opened, nil
}

// OpenScram returns a user's credential with its keys decrypted.
func OpenScram(ring *secrets.Ring, u ScramUser, c messages.ScramCredential) (messages.ScramCredential, error) {
	stored, err := ring.Open(string(c.StoredKey), scramBinding(u, scramStored, c.Salt, c.Iterations))
	if err != nil {
		return messages.ScramCredential{}, fmt.Errorf("%s keys of user %s: %w", u.Mechanism, u.Name, err)
	}
	server, err := ring.Open(string(c.ServerKey), scramBinding(u, scramServer, c.Salt, c.Iterations))
	if err != nil {
		return messages.ScramCredential{}, fmt.Errorf("%s keys of user %s: %w", u.Mechanism, u.Name, err)
	}
	c.StoredKey = []byte(stored)
	c.ServerKey = []byte(server)
	return c, nil
}

// secretRecords calls add with every record of the image that can contain a secret: all mirror
// configs, target settings, broker configs and SCRAM credentials.
func (i *Image) secretRecords(add func(Record)) {
	emitMirrorAndBrokerRecords(i, add)
	for _, u := range i.ScramUsers() {
		add(ScramRecord(u, i.scram[u]))
	}
}

// markSecretChanged notes in the delta that a secret changed, and whether its new value is
// encrypted with a different key than the old one.
func (b *builder) markSecretChanged(old string, had bool, now []string) {
	b.delta.Secrets = true
	if !had || len(now) == 0 {
		return
	}
	was, _ := secrets.Sealed(old)
	is, _ := secrets.Sealed(now[0])
	b.delta.Rekeyed = b.delta.Rekeyed || was != is
}

// SecretCounts returns the number of secrets by encryption key ID. The ID "" counts plaintext
// secrets.
func (i *Image) SecretCounts() map[string]int {
	out := make(map[string]int)
	i.secretRecords(func(r Record) {
		for _, s := range secretsInRecord(r) {
			id, _ := secrets.Sealed(s)
			out[id]++
		}
	})
	return out
}

// Undecryptable returns an error for each mirror and user whose secrets the ring cannot decrypt.
func (i *Image) Undecryptable(ring *secrets.Ring) []error {
	var out []error
	for _, m := range i.mirrors {
		_, configsErr := OpenConfigs(ring, messages.ResourceClusterMirror, m.Name, m.Configs)
		_, targetErr := OpenTargetSettings(ring, m)
		_, returnErr := OpenSettings(ring, m, true)
		if err := errors.Join(configsErr, targetErr, returnErr); err != nil {
			out = append(out, fmt.Errorf("mirror %s: %w", m.Name, err))
		}
	}
	for _, u := range i.ScramUsers() {
		if _, err := OpenScram(ring, u, i.scram[u]); err != nil {
			out = append(out, err)
		}
	}
	return out
}

// Re-encrypting all secrets in one batch could exceed the message size limit between nodes. Reseal
// therefore stops at resealBytes, counting each record as the size of its secrets plus
// resealRecordOverhead. The encrypted batch is about a third larger than that.
const (
	resealBytes          = 4 << 20
	resealRecordOverhead = 512
)

// Reseal helps to re-encrypt the secrets that are not encrypted with the ring's primary key. It
// returns records that set those secrets in plaintext, up to about resealBytes per call. Pass the
// records to [Seal], append them, and repeat until Reseal returns none. It skips secrets that
// cannot be decrypted, and returns nothing for a nil ring.
func (i *Image) Reseal(ring *secrets.Ring) []Record {
	if ring == nil {
		return nil
	}
	var out []Record
	size := 0
	take := func(now, then Record) {
		out = append(out, then)
		for _, s := range secretsInRecord(now) {
			size += len(s)
		}
		size += resealRecordOverhead
	}
	i.secretRecords(func(r Record) {
		due := size < resealBytes && slices.ContainsFunc(secretsInRecord(r), func(s string) bool {
			id, _ := secrets.Sealed(s)
			return id != ring.Primary()
		})
		if !due {
			return
		}
		switch r := r.(type) {
		case *wire.ConfigRecord:
			value, err := ring.Open(*r.Value,
				configBinding(messages.ResourceType(r.ResourceType), r.ResourceName, r.Name))
			if err == nil {
				take(r, ConfigRecord(messages.ResourceType(r.ResourceType), r.ResourceName, r.Name, &value))
			}
		case *wire.TargetSettingsRecord:
			if settings, err := OpenSettings(ring, i.Mirror(r.MirrorName), r.Return); err == nil {
				take(r, SettingsRecord(r.MirrorName, r.Return, settings))
			}
		case *wire.UserScramCredentialRecord:
			u := ScramUser{r.Name, messages.ScramMechanism(r.Mechanism)}
			if c, err := OpenScram(ring, u, i.scram[u]); err == nil {
				take(r, ScramRecord(u, c))
			}
		}
	})
	return out
}
