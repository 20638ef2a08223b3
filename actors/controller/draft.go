package controller

import (
	"maps"
	"reflect"
	"slices"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// draft collects the records and the per-item results of one command. It is all that the planners share.
type draft struct {
	img     *metadata.Image // the metadata before the command, without the records below
	records []metadata.Record
	items   []messages.Item
	err     error // rejects the whole command
}

func (d *draft) fail(err error) {
	if err != nil && d.err == nil {
		d.err = err
	}
}

func (d *draft) addRecords(r ...metadata.Record) { d.records = append(d.records, r...) }

func (d *draft) addResult(name string, err error) {
	d.items = append(d.items, messages.Item{Name: name, Err: err})
}

func (d *draft) setConfig(typ messages.ResourceType, resource, key string, value *string) {
	d.addRecords(metadata.ConfigRecord(typ, resource, key, value))
}

// addConfigRecords adds a record for every key that differs between the two maps.
func (d *draft) addConfigRecords(typ messages.ResourceType, name string, old, updated map[string]string) {
	keys := maps.Collect(maps.All(old))
	maps.Copy(keys, updated)
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		before, had := old[key]
		current, has := updated[key]
		switch {
		case has && (!had || before != current):
			d.setConfig(typ, name, key, &current)
		case had && !has:
			d.setConfig(typ, name, key, nil)
		}
	}
}

// updateTopicConfig writes a config only if it changes. An empty value removes it.
func (d *draft) updateTopicConfig(topic, key, value string) {
	old := ""
	if t := d.img.Topic(topic); t != nil {
		old = t.Configs[key]
	}
	switch value {
	case old:
	case "":
		d.setConfig(messages.ResourceTopic, topic, key, nil)
	default:
		d.setConfig(messages.ResourceTopic, topic, key, &value)
	}
}

func (d *draft) setConfigSync(t *metadata.Topic, sync metadata.ConfigSync) {
	if !sync.Equal(t.Sync) {
		d.addRecords(metadata.ConfigSyncRecord(t.ID, sync))
	}
}

// setStart writes a record only if start differs from what is stored.
func (d *draft) setStart(id messages.TopicID, start metadata.TopicStart) {
	var old metadata.TopicStart
	if t := d.img.TopicByID(id); t != nil {
		old = t.Start
	}
	if !reflect.DeepEqual(old, start) {
		d.addRecords(metadata.TopicStartRecord(id, start))
	}
}

func (d *draft) setStop(t *metadata.Topic, stop messages.TopicStop) {
	if stop != t.Stop {
		d.addRecords(metadata.TopicStopRecord(t.ID, stop))
	}
}

// storePatterns adds the records that change the mirror's topic patterns to updated.
func (d *draft) storePatterns(m *metadata.Mirror, updated messages.TopicPatterns) error {
	old := m.Patterns()
	for _, l := range []struct {
		key       string
		old, list []string
	}{
		{config.MirrorTopicsInclude, old.Include, updated.Include},
		{config.MirrorTopicsExclude, old.Exclude, updated.Exclude},
	} {
		if slices.Equal(l.old, l.list) {
			continue
		}
		value := messages.FormatList(l.list)
		if err := config.Mirror().Check(l.key, value); err != nil {
			return err
		}
		d.setConfig(messages.ResourceClusterMirror, m.Name, l.key, &value)
	}
	d.storePatternHistory(m, updated.History)
	return nil
}

func (d *draft) storePatternHistory(m *metadata.Mirror, history []messages.PatternRequest) {
	if !slices.Equal(m.History, history) {
		d.addRecords(metadata.PatternHistoryRecord(m.Name, history))
	}
}

func (d *draft) removeTopic(t *metadata.Topic) {
	r := wire.NewPtrRemoveTopicRecord()
	r.TopicID = t.ID
	d.addRecords(r)
}
