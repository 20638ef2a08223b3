package controller

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// applyMirror creates a mirror or brings its configs in line with a declaration. It writes no record
// for any topic, and the controller decides it against the latest metadata. A concurrent failover is
// therefore either seen and kept, or follows afterwards.
func (p *mirrorPlanner) applyMirror(c messages.ApplyMirror) error {
	declared := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(c.Configs)) {
		if err := config.CheckDeclarable(key); err != nil {
			return err
		}
		m := p.img.Mirror(c.Name)
		if c.Configs[key] != nil {
			if err := config.Mirror().Check(key, *c.Configs[key]); err != nil {
				return err
			}
			declared[key] = *c.Configs[key]
		} else if m == nil || m.Configs[key] == "" {
			return fmt.Errorf("%w: %s: there is no stored value to keep; supply it from a file or a variable",
				messages.ErrInvalidConfig, key)
		}
	}
	var result messages.AppliedMirror
	var err error
	switch m := p.img.Mirror(c.Name); {
	case m != nil:
		result, err = p.updateDeclaredMirror(m, c, declared)
	case c.MustExist:
		_, err = findMirror(p.img, c.Name)
	case c.CreateOnce && p.img.IsInitialMirror(c.Name):
		result.Notes = []string{
			"the mirror was deleted, so the node does not create it again; use kagami apply or kagami mirror create",
		}
	default:
		result, err = p.createDeclaredMirror(c, declared)
	}
	if c.CreateOnce {
		p.noteInitialMirror(c.Name)
	}
	if c.DryRun {
		p.records = nil
	}
	p.items = []messages.Item{{Name: c.Name, Applied: &result}}
	return err
}

func (p *mirrorPlanner) noteInitialMirror(name string) {
	if !p.img.IsInitialMirror(name) {
		p.addRecords(metadata.InitialMirrorRecord(name))
	}
}

func (p *mirrorPlanner) createDeclaredMirror(
	c messages.ApplyMirror, declared map[string]string,
) (messages.AppliedMirror, error) {
	create := messages.CreateMirror{Name: c.Name, Unprivileged: c.Unprivileged}
	for _, key := range slices.Sorted(maps.Keys(declared)) {
		create.Configs = append(create.Configs, messages.ConfigChange{
			Name:  key,
			Op:    messages.ConfigSet,
			Value: c.Configs[key],
		})
	}
	if err := p.createMirror(create); err != nil {
		return messages.AppliedMirror{}, err
	}
	p.storeDeclaration(c.Name, metadata.MirrorState{}, declared)
	result := messages.AppliedMirror{Created: true, Changes: diffMirrorConfigs(nil, declared)}
	if err := config.CheckApproved(map[string]string{config.MirrorACLBlockedBy: c.Unprivileged}); err != nil {
		result.Notes = []string{err.Error()}
	}
	result.Notes = append(result.Notes, describeOverlaps(p.img, c, declared)...)
	return result, nil
}

// describeOverlaps warns about the mirrors that have the source and some of the topics of a new one, which
// is what renaming a mirror in the file leads to.
func describeOverlaps(img *metadata.Image, c messages.ApplyMirror, declared map[string]string) (notes []string) {
	created := &metadata.Mirror{Name: c.Name, Configs: declared}
	patterns := messages.EffectiveTopicPatterns(declared, nil)
	selector, _ := patterns.Compile() // createMirror has checked the patterns
	for _, other := range img.Mirrors() {
		if !other.SharesSourceWith(created) {
			continue
		}
		hasTopics := slices.ContainsFunc(img.TopicsOfMirror(other.Name), func(t *metadata.Topic) bool {
			return selector.Discovers(t.Name)
		})
		hasPatterns := slices.ContainsFunc(messages.ParseList(other.Configs[config.MirrorTopicsInclude]),
			func(p string) bool { return slices.Contains(patterns.Include, p) })
		if !hasTopics && !hasPatterns {
			continue
		}
		name := "mirror " + other.Name
		if c.Unprivileged != "" { // the requester may not be allowed to describe it
			name = "another mirror"
		}
		notes = append(notes, name+" has the same source and some of the same topics. It keeps those that it has, "+
			"and they fail over only with it. A mirror cannot be renamed; if that was the intention, declare the old "+
			"name again and delete the new mirror")
	}
	return slices.Compact(notes)
}

func (p *mirrorPlanner) updateDeclaredMirror(
	m *metadata.Mirror, c messages.ApplyMirror, declared map[string]string,
) (messages.AppliedMirror, error) {
	// changeConfigs deals with undecryptable secrets.
	stored, _ := metadata.OpenConfigs(p.secrets, messages.ResourceClusterMirror, m.Name, m.Configs)
	merge := declarationMerge{
		reversed: metadata.WasReversed(p.img.TopicsOfMirror(m.Name)),
		stored:   stored,
		wanted:   maps.Clone(declared),
		kept:     map[string]bool{},
	}
	merge.last = cmp.Or(m.State.Declared, &metadata.Declaration{Exclude: []string{messages.MirrorTopicsExcludeDefault}})
	for key, value := range c.Configs {
		merge.kept[key] = value == nil
	}
	if _, isDeclared := c.Configs[config.MirrorChecksWaived]; !isDeclared {
		merge.kept[config.MirrorChecksWaived] = true // kagami waive has set it
	}
	inUse := len(p.img.TopicsOfMirror(m.Name)) > 0
	if inUse {
		merge.keepMovedSource()
		merge.keepRecords()
	}
	patterns := merge.mergePatterns(m.Patterns())

	r, updated, err := p.configs.changeConfigs(messages.ResourceChange{
		Type:    messages.ResourceClusterMirror,
		Name:    m.Name,
		Changes: merge.changes(m.Configs),
	},
		messages.AlterConfigs{Unprivileged: c.Unprivileged})
	if err != nil {
		return messages.AppliedMirror{}, err
	}
	// A wrong address in a file must not make existing topics follow another cluster.
	if id := stored[config.MirrorSourceClusterID]; inUse && id != "" {
		updated[config.MirrorSourceClusterID] = id
	}
	p.addConfigRecords(messages.ResourceClusterMirror, m.Name, r.valuesBeforeChange(), updated)
	p.storePatternHistory(m, patterns.History)
	p.storeDeclaration(m.Name, m.State, declared)

	result := messages.AppliedMirror{Changes: diffMirrorConfigs(r.valuesBeforeChange(), updated), Notes: merge.notes}
	if c.DryRun && c.Unprivileged != "" && slices.ContainsFunc(slices.Collect(maps.Keys(declared)), isMirrorSecret) {
		// Otherwise dry runs would confirm guesses of the source's password, without leaving a trace.
		result.Changes = slices.DeleteFunc(result.Changes, func(d messages.ConfigDiff) bool {
			return isMirrorSecret(d.Name) && d.Old != nil && d.New != nil
		})
		result.Notes = append(result.Notes,
			"secrets were not compared, because a dry run needs ALTER on the cluster for that")
	}
	if err := config.CheckApproved(updated); err != nil {
		result.Notes = append(result.Notes, err.Error())
	}
	return result, nil
}

func isMirrorSecret(key string) bool { return config.Mirror().Lookup(key).Sensitive() }

// storeDeclaration adds the declaration to the mirror's state, unless that already has it.
func (p *mirrorPlanner) storeDeclaration(mirror string, state metadata.MirrorState, declared map[string]string) {
	next := metadata.Declaration{
		Source:  messages.ParseList(declared[config.BootstrapServers]),
		Exclude: messages.EffectiveTopicPatterns(declared, nil).Exclude,
	}
	if last := state.Declared; last == nil || !slices.Equal(last.Source, next.Source) ||
		!slices.Equal(last.Exclude, next.Exclude) {
		state.Declared = &next
		p.addRecords(metadata.MirrorStateRecord(mirror, state))
	}
}

// diffMirrorConfigs lists the differences in the configs that can be declared.
func diffMirrorConfigs(old, updated map[string]string) (diffs []messages.ConfigDiff) {
	for _, key := range config.DeclarableNames() {
		before, had := old[key]
		after, has := updated[key]
		if had == has && before == after {
			continue
		}
		if isMirrorSecret(key) {
			before = messages.HiddenSecret
			after = messages.HiddenSecret
		}
		d := messages.ConfigDiff{Name: key}
		if had {
			d.Old = &before
		}
		if has {
			d.New = &after
		}
		diffs = append(diffs, d)
	}
	return diffs
}

// declarationMerge combines a declaration with what operators have done to an existing mirror.
type declarationMerge struct {
	stored   map[string]string // the mirror's configs, with secrets decrypted
	last     *metadata.Declaration
	wanted   map[string]string // the configs to set; all others are deleted, unless they are kept
	kept     map[string]bool
	notes    []string
	reversed bool // the mirror has exchanged its source and its target
}

func (d *declarationMerge) notef(format string, args ...any) {
	d.notes = append(d.notes, fmt.Sprintf(format, args...))
}

// keepMovedSource keeps the connection of a mirror that an operator has pointed elsewhere, as after
// a return to a new cluster, while the declaration still names the former source.
func (d *declarationMerge) keepMovedSource() {
	declared := messages.ParseList(d.wanted[config.BootstrapServers])
	stored := messages.ParseList(d.stored[config.BootstrapServers])
	if len(declared) == 0 || !slices.Equal(declared, d.last.Source) ||
		slices.ContainsFunc(declared, func(a string) bool { return slices.Contains(stored, a) }) {
		return
	}
	for _, key := range config.DeclarableNames() {
		// Setting mirror.acl.include would approve a source that the declaration does not name.
		if config.ConnectionSetting(key) || config.ImportsUsers(key) || key == config.MirrorACLInclude {
			d.kept[key] = true
		}
	}
	if d.reversed {
		d.notef("the connection settings are kept until the next kagami reverse, because the mirror copies "+
			"%s at present", messages.FormatList(stored))
		return
	}
	d.notef("the connection settings are kept, because an operator has changed %s to %s; "+
		"declare that address, or change it back with kagami mirror alter",
		config.BootstrapServers, messages.FormatList(stored))
}

// keepRecords keeps the settings with which an operator has stopped the source's deletions from
// applying to the copy. Changing them would delete records at once.
func (d *declarationMerge) keepRecords() {
	const note = "%s is kept, because the declared value could delete records; change it with kagami mirror alter"
	if !config.MirrorValues(d.stored).Bool(config.MirrorLogStartFollow) &&
		config.MirrorValues(d.wanted).Bool(config.MirrorLogStartFollow) {
		d.kept[config.MirrorLogStartFollow] = true
		d.notef(note, config.MirrorLogStartFollow)
	}
	if _, declared := d.wanted[config.MirrorRewind]; !declared &&
		config.MirrorValues(d.stored).Int64(config.MirrorRewind) > 0 {
		d.kept[config.MirrorRewind] = true
		d.notef("%s is kept, because the default could delete records; declare 0 to turn the rewind window off",
			config.MirrorRewind)
	}
	wouldCopyCleanup := func(key string) bool {
		return config.ControlsCleanup(key) && !config.CopyExcluded(d.wanted, key)
	}
	if slices.ContainsFunc(config.MirrorValues(d.stored).List(config.MirrorTopicPropertiesExclude), wouldCopyCleanup) {
		d.kept[config.MirrorTopicPropertiesExclude] = true
		d.notef(note, config.MirrorTopicPropertiesExclude)
	}
}

// mergePatterns sets and returns the topic patterns.
func (d *declarationMerge) mergePatterns(stored messages.TopicPatterns) messages.TopicPatterns {
	merged, kept := stored.Declare(messages.EffectiveTopicPatterns(d.wanted, nil), d.last.Exclude)
	d.kept[config.MirrorTopicsInclude] = d.kept[config.MirrorTopicsInclude] ||
		slices.Equal(stored.Include, merged.Include)
	d.kept[config.MirrorTopicsExclude] = d.kept[config.MirrorTopicsExclude] ||
		slices.Equal(stored.Exclude, merged.Exclude)
	d.wanted[config.MirrorTopicsInclude] = messages.FormatList(merged.Include)
	d.wanted[config.MirrorTopicsExclude] = messages.FormatList(merged.Exclude)
	if len(kept) > 0 {
		d.notef("%s stays excluded, because an operator stopped, retired or excluded it; "+
			"kagami mirror start lifts that", strings.Join(kept, ", "))
	}
	return merged
}

// changes returns the config changes for a mirror whose configs, with encrypted secrets, are sealed.
// They include unchanged values, because the permission checks depend on what the requester supplied.
func (d *declarationMerge) changes(sealed map[string]string) (changes []messages.ConfigChange) {
	for _, key := range config.DeclarableNames() {
		value, wanted := d.wanted[key]
		switch _, stored := sealed[key]; {
		case d.kept[key]:
		case wanted:
			changes = append(changes, messages.ConfigChange{Name: key, Op: messages.ConfigSet, Value: &value})
		case stored:
			changes = append(changes, messages.ConfigChange{Name: key, Op: messages.ConfigDelete})
		}
	}
	return changes
}
