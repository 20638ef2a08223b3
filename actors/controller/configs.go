package controller

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"kagami/actors"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// configPlanner validates and changes the configs of any resource.
type configPlanner struct {
	*draft
	secrets  *secrets.Ring
	settings func() config.Values
}

// alterConfigs handles IncrementalAlterConfigs and, if Replace is set, AlterConfigs. Each resource
// is changed atomically.
func (p *configPlanner) alterConfigs(c messages.AlterConfigs) {
	type resourceID struct {
		kind messages.ResourceType
		name string
	}
	seen := make(map[resourceID]bool)
	for _, res := range c.Resources {
		before := len(p.records)
		err := p.alterResource(res, c)
		if seen[resourceID{res.Type, res.Name}] {
			err = fmt.Errorf("%w: resource %q is named twice", messages.ErrInvalidRequest, res.Name)
		}
		seen[resourceID{res.Type, res.Name}] = true
		if res.Type == messages.ResourceGroup {
			takeOverGroupConfigs(p.draft, res, c.Replace)
		}
		if err != nil || c.ValidateOnly {
			p.records = p.records[:before]
		}
		p.addResult(res.Name, err)
	}
}

// resource combines a requested config change with the resource's schema and current values.
type resource struct {
	change messages.ResourceChange
	set    *config.Set
	old    map[string]string // current values, with secrets decrypted
	// undecryptable holds the ciphertext of the secrets for which this node has no key.
	undecryptable map[string]string
}

func (p *configPlanner) alterResource(c messages.ResourceChange, cmd messages.AlterConfigs) error {
	r, updated, err := p.changeConfigs(c, cmd)
	if err != nil {
		return err
	}
	p.addConfigRecords(c.Type, c.Name, r.valuesBeforeChange(), updated)
	if c.Type == messages.ResourceTopic && cmd.Internal {
		p.storeConfigSync(c)
	}
	if c.Type == messages.ResourceClusterMirror {
		// Forget the requests whose patterns this change has removed from the include and exclude lists.
		m := p.img.Mirror(c.Name)
		p.storePatternHistory(m, messages.EffectiveTopicPatterns(updated, m.History).History)
	}
	return nil
}

// changeConfigs validates a change, and returns the resource and its configs after the change.
func (p *configPlanner) changeConfigs(
	c messages.ResourceChange, cmd messages.AlterConfigs,
) (resource, map[string]string, error) {
	r, err := p.findResource(c, cmd)
	if err != nil {
		return r, nil, err
	}
	updated, err := r.applyChanges(cmd)
	if err != nil {
		return r, nil, err
	}
	if cmd.Internal && len(r.undecryptable) > 0 {
		// Keep the secrets that this node cannot decrypt. A change that Kagami makes itself, such
		// as storing the source's cluster id, must not delete them.
		maps.Copy(updated, r.undecryptable)
	} else if err := r.validateValues(updated); err != nil {
		return r, nil, err
	}
	if c.Type == messages.ResourceGroup {
		if err := config.CheckGroup(updated, p.settings()); err != nil {
			return r, nil, err
		}
	}
	if c.Type == messages.ResourceClusterMirror && !cmd.Internal {
		if err := r.restrictMirrorChange(cmd.Unprivileged, updated); err != nil {
			return r, nil, err
		}
		forgetSourceIfChanged(r.old, updated)
	}
	if c.Type == messages.ResourceTopic && updated[config.MirrorWriteFence] != r.old[config.MirrorWriteFence] {
		// The topic is about to move to a target, and must not move to another cluster too.
		if err := checkNotFed(p.img.Topic(c.Name)); err != nil {
			return r, nil, err
		}
	}
	return r, updated, nil
}

// findResource returns the resource that c changes, with its current configs and their definitions.
func (p *configPlanner) findResource(c messages.ResourceChange, cmd messages.AlterConfigs) (resource, error) {
	r := resource{change: c}
	switch c.Type {
	case messages.ResourceTopic:
		t := p.img.Topic(c.Name)
		if t == nil {
			return r, fmt.Errorf("%w: topic %q", messages.ErrUnknownTopicOrPartition, c.Name)
		}
		if cmd.Internal && t.Desired != messages.DesiredActive {
			return r, fmt.Errorf("%w: topic %s is not active in a mirror", messages.ErrInvalidMirrorStates, t.Name)
		}
		r.set = config.Topic()
		r.old = t.Configs
	case messages.ResourceBroker:
		old, err := brokerConfigs(p.img, c.Name)
		if err != nil {
			return r, err
		}
		r.set = config.Broker()
		r.old = old
	case messages.ResourceClientMetrics:
		if c.Name == "" {
			return r, fmt.Errorf("%w: a client metrics subscription needs a name", messages.ErrInvalidRequest)
		}
		r.set = config.ClientMetrics()
		r.old = p.img.ClientMetrics()[c.Name]
	case messages.ResourceClusterMirror:
		if err := checkMirroringEnabled(p.img); err != nil {
			return r, err
		}
		m := p.img.Mirror(c.Name)
		if m == nil {
			return r, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, c.Name)
		}
		if err := checkConnectionUnchanged(m, cmd.Expect); err != nil {
			return r, err
		}
		r.set = config.Mirror()
		r.decrypt(p.secrets, m.Configs)
	case messages.ResourceGroup:
		if c.Name == "" {
			return r, fmt.Errorf("%w: a group name is required; defaults for all groups are broker configs",
				messages.ErrInvalidRequest)
		}
		r.set = config.Group()
		r.old = p.img.GroupConfigs()[c.Name]
	case messages.ResourceBrokerLogger:
		return r, fmt.Errorf("%w: log levels must be set on the node itself", messages.ErrInvalidRequest)
	default:
		return r, fmt.Errorf("%w: unsupported config resource type %d", messages.ErrInvalidRequest, c.Type)
	}
	return r, nil
}

// valuesBeforeChange returns the resource's configs as they were before the change. Secrets are
// decrypted, except those for which this node has no key.
func (r resource) valuesBeforeChange() map[string]string {
	if len(r.undecryptable) == 0 {
		return r.old
	}
	out := maps.Clone(r.old)
	maps.Copy(out, r.undecryptable)
	return out
}

// decrypt puts the plaintext of the stored config values into r.old. Values for which this node
// has no key go into r.undecryptable.
func (r *resource) decrypt(ring *secrets.Ring, values map[string]string) {
	// The loop below finds the values that could not be decrypted.
	r.old, _ = metadata.OpenConfigs(ring, r.change.Type, r.change.Name, values)
	for name, v := range values {
		if _, ok := r.old[name]; !ok {
			if r.undecryptable == nil {
				r.undecryptable = make(map[string]string)
			}
			r.undecryptable[name] = v
		}
	}
}

// checkUndecryptable rejects a client's change unless it replaces or deletes every secret that
// this node cannot decrypt. The resulting config could not be validated otherwise.
func (r *resource) checkUndecryptable(cmd messages.AlterConfigs) error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(r.undecryptable)) {
		changesSecret := func(ch messages.ConfigChange) bool {
			return ch.Name == name
		}
		if cmd.Internal || cmd.Replace || slices.ContainsFunc(r.change.Changes, changesSecret) {
			continue
		}
		id, _ := secrets.Sealed(r.undecryptable[name])
		errs = append(errs, fmt.Errorf("%w: the controller cannot decrypt %s, which is encrypted with key %s: "+
			"add the key to %s, or set or delete %s in the same request",
			messages.ErrPolicyViolation, name, id, config.SecretsKeyFile, name))
	}
	return errors.Join(errs...)
}

// brokerConfigs returns the dynamic configs of a node, or the cluster-wide defaults if name is
// empty.
func brokerConfigs(img *metadata.Image, name string) (map[string]string, error) {
	if name == "" {
		return img.BrokerDefaultConfig(), nil
	}
	id, err := strconv.ParseInt(name, 10, 32)
	isNodeID := err == nil && id >= 0 && strconv.FormatInt(id, 10) == name
	if !isNodeID || img.Node(messages.NodeID(id)) == nil {
		return nil, fmt.Errorf("%w: no node %q; the name is a node id, or empty for all nodes",
			messages.ErrInvalidRequest, name)
	}
	return img.BrokerOwnConfig(messages.NodeID(id)), nil
}

// configErrorsMax limits the errors reported for one resource. Each unknown key costs a search for
// a similar one.
const configErrorsMax = 20

// applyChanges returns a new map with the values after the change.
func (r resource) applyChanges(cmd messages.AlterConfigs) (map[string]string, error) {
	updated := maps.Collect(maps.All(r.old))
	if cmd.Replace {
		for key := range r.old {
			// AlterConfigs replaces all configs except those that the cluster manages itself or that
			// protect data. A client that does not know them must not remove them by omission.
			protects := key == config.MirrorConfigsPending || key == config.MirrorWriteFence ||
				key == config.MirrorSourceClusterID
			if (r.set.Settable(key) == nil && !protects) || r.set.Lookup(key) == nil {
				delete(updated, key)
			}
		}
	}
	var errs []error
	seen := make(map[string]bool)
	for _, ch := range r.change.Changes {
		if seen[ch.Name] {
			return nil, fmt.Errorf("%w: config %q is named twice", messages.ErrInvalidRequest, ch.Name)
		}
		seen[ch.Name] = true
		learned := cmd.Internal && r.change.Type == messages.ResourceClusterMirror &&
			ch.Name == config.MirrorSourceBrokers
		if err := r.checkSettable(ch); err != nil && !learned {
			if errs = append(errs, err); len(errs) >= configErrorsMax {
				break
			}
			continue
		}
		if cmd.Replace {
			ch.Op = messages.ConfigSet
		}
		if err := r.applyChange(updated, ch); err != nil {
			errs = append(errs, err)
		}
	}
	return updated, errors.Join(append(errs, r.checkUndecryptable(cmd))...)
}

// checkSettable rejects a config change that the requester may not make, such as setting an unknown
// or read-only key or changing the retention of an internal topic. Anyone may delete a key that this
// build does not know.
func (r resource) checkSettable(ch messages.ConfigChange) error {
	if ch.Op == messages.ConfigDelete && r.set.Lookup(ch.Name) == nil {
		return nil
	}
	if err := r.set.Settable(ch.Name); err != nil {
		return err
	}
	if r.change.Type == messages.ResourceTopic && messages.IsInternalTopic(r.change.Name) {
		switch ch.Name {
		case config.CleanupPolicy, config.RetentionMs, config.RetentionBytes, config.CompressionType:
			return fmt.Errorf("%w: %s of internal topic %s cannot be changed",
				messages.ErrPolicyViolation, ch.Name, r.change.Name)
		}
	}
	return nil
}

func (r resource) applyChange(updated map[string]string, ch messages.ConfigChange) error {
	switch ch.Op {
	case messages.ConfigDelete:
		delete(updated, ch.Name)
		return nil
	case messages.ConfigSet, messages.ConfigAppend, messages.ConfigSubtract:
	default:
		return fmt.Errorf("%w: unknown config operation %d", messages.ErrInvalidRequest, ch.Op)
	}
	if ch.Value == nil {
		return fmt.Errorf("%w: %s has no value", messages.ErrInvalidRequest, ch.Name)
	}
	d := r.set.Lookup(ch.Name)
	if err := d.CheckLength(*ch.Value); err != nil {
		return err
	}
	if _, sealed := secrets.Sealed(*ch.Value); sealed && d.Sensitive() {
		return fmt.Errorf("%w: the value of %s starts with the prefix reserved for encrypted values",
			messages.ErrInvalidConfig, ch.Name)
	}
	if ch.Op == messages.ConfigSet {
		updated[ch.Name] = *ch.Value
		return nil
	}
	if d.Type != config.TypeList {
		return fmt.Errorf("%w: %s is not a list, so APPEND and SUBTRACT are not allowed",
			messages.ErrInvalidConfig, ch.Name)
	}
	// APPEND and SUBTRACT on an unset list start from its default value.
	value, ok := updated[ch.Name]
	if !ok && d.Default != nil {
		value = *d.Default
	}
	items := messages.ParseList(value)
	given := messages.ParseList(*ch.Value)
	if ch.Op == messages.ConfigAppend {
		items = messages.ParseList(messages.FormatList(append(items, given...)))
	} else {
		slices.Sort(given)
		items = slices.DeleteFunc(items, func(item string) bool {
			_, found := slices.BinarySearch(given, item)
			return found
		})
	}
	updated[ch.Name] = messages.FormatList(items)
	return nil
}

// validateValues validates the resource's configs as they will be after the change. A key that this
// build does not know is skipped if its value is unchanged.
func (r resource) validateValues(updated map[string]string) error {
	known := make(map[string]string, len(updated))
	for _, key := range slices.Sorted(maps.Keys(updated)) {
		old, before := r.old[key]
		if r.set.Lookup(key) == nil && before && old == updated[key] {
			continue
		}
		known[key] = updated[key]
	}
	if err := r.set.Validate(known); err != nil {
		return err
	}
	if r.change.Type == messages.ResourceClusterMirror {
		return checkMirrorConnection(updated)
	}
	return nil
}

// checkMirrorConnection validates the connection settings with the parser that fetchers use.
func checkMirrorConnection(values map[string]string) error {
	if strings.TrimSpace(values[config.BootstrapServers]) == "" {
		return fmt.Errorf("%w: %s is required", messages.ErrInvalidConfig, config.BootstrapServers)
	}
	_, err := fetch.ParseConfig(values)
	return err
}

// forgetSourceIfChanged clears the stored cluster id and brokers of the source when a connection setting
// changes, because the operator may be pointing the mirror at another cluster. An id that is set by the
// same change is kept.
func forgetSourceIfChanged(old, updated map[string]string) {
	if old[config.MirrorSourceClusterID] != updated[config.MirrorSourceClusterID] {
		delete(updated, config.MirrorSourceBrokers)
		return
	}
	for _, key := range config.Mirror().Names() {
		before, had := old[key]
		current, has := updated[key]
		if config.ConnectionSetting(key) && (had != has || before != current) {
			delete(updated, config.MirrorSourceClusterID)
			delete(updated, config.MirrorSourceBrokers)
			return
		}
	}
}

// storeConfigSync stores a config sync's deferred configs, and updates the topic's list of copied configs:
// it adds the keys that were set and removes those that were deleted. Later syncs delete only keys on
// that list.
func (p *configPlanner) storeConfigSync(c messages.ResourceChange) {
	t := p.img.Topic(c.Name)
	sync := metadata.ConfigSync{Copied: slices.Clone(t.Sync.Copied), Deferred: t.Sync.Deferred}
	for _, ch := range c.Changes {
		sync.Copied = slices.DeleteFunc(sync.Copied, func(k string) bool { return k == ch.Name })
		if ch.Op != messages.ConfigDelete {
			sync.Copied = append(sync.Copied, ch.Name)
		}
	}
	slices.Sort(sync.Copied)
	if len(c.Deferred) > 0 {
		sync.Deferred = c.Deferred
	}
	p.setConfigSync(t, sync)
}

// checkConnectionUnchanged rejects a command if the mirror's connection settings differ from
// expect, the settings with which the command was prepared. The command might otherwise apply data
// from a different source cluster. A nil expect skips the check.
func checkConnectionUnchanged(m *metadata.Mirror, expect map[string]string) error {
	if expect != nil && !maps.Equal(actors.ConnectionConfigs(m.Configs), expect) {
		return fmt.Errorf("%w: the connection settings of mirror %s have changed", messages.ErrSettingsChanged, m.Name)
	}
	return nil
}
