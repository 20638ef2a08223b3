package kraft

import (
	"fmt"
	"maps"
	"math"

	"github.com/twmb/franz-go/pkg/kbin"

	"kagami/fetch"
	"kagami/messages"
	"kagami/messages/batch"
)

// image is the part of the target's metadata that a guest needs. Values that it has handed out,
// including the brokers map, are replaced and never modified.
type image struct {
	brokers      map[int32]Broker
	names        map[messages.TopicID]string
	topics       map[string]Topic
	partitions   map[partitionKey]Partition
	groupConfigs fetch.Settings
	shareGroups  bool
	addressACLs  map[[16]byte]bool // the IDs of the ACLs that do not apply to all client addresses
	snapshot     *Snapshot         // nil until it is needed after a change
	// credentials is nil, except in the image of a [CredentialReader], which keeps nothing else.
	credentials fetch.Settings
	via         messages.Route // of the credential that is being applied
}

func newImage() *image {
	return &image{
		brokers: map[int32]Broker{}, names: map[messages.TopicID]string{}, topics: map[string]Topic{},
		partitions: map[partitionKey]Partition{}, groupConfigs: fetch.Settings{}, addressACLs: map[[16]byte]bool{},
	}
}

func (i *image) applyBatch(h batch.Header, b []byte) error {
	if h.IsControl() {
		return nil
	}
	for r, err := range batch.Records(b) {
		if err == nil {
			err = i.apply(r.Value)
		}
		if err != nil {
			return fmt.Errorf("read the metadata log at offset %d: %w", h.BaseOffset, err)
		}
	}
	return nil
}

// recordReader decodes the fields of one metadata record. The layouts are in Kafka's
// metadata/src/main/resources/common/metadata. All versions are flexible.
type recordReader struct {
	kbin.Reader
	version uint32
}

func (r *recordReader) int32s() []int32 {
	var out []int32
	for range max(0, r.CompactArrayLen()) {
		out = append(out, r.Int32())
	}
	return out
}

func (r *recordReader) uuids() []messages.TopicID {
	var out []messages.TopicID
	for range max(0, r.CompactArrayLen()) {
		out = append(out, r.Uuid())
	}
	return out
}

// flag applies a change to a flag: 1 sets it, -1 clears it and 0 leaves it.
func (r *recordReader) flag(value *bool) {
	if change := r.Int8(); change != 0 {
		*value = change > 0
	}
}

// tags calls visit, unless it is nil, for each tagged field.
func (r *recordReader) tags(visit func(tag uint32, field *recordReader)) {
	for n := r.Uvarint(); n > 0 && r.Ok(); n-- {
		tag := r.Uvarint()
		field := recordReader{Reader: kbin.Reader{Src: r.Span(int(r.Uvarint()))}}
		if visit != nil {
			visit(tag, &field)
		}
	}
}

// apply applies one record and ignores the types that a target does not need.
func (i *image) apply(value []byte) error {
	r := &recordReader{Reader: kbin.Reader{Src: value}}
	r.Uvarint() // the frame version
	kind := r.Uvarint()
	r.version = r.Uvarint()
	if i.credentials != nil {
		return i.applyCredential(kind, r)
	}
	var versionMax uint32
	var read func(*recordReader)
	switch kind {
	case 0: // RegisterBrokerRecord
		versionMax = 4
		read = i.registerBroker
	case 1: // UnregisterBrokerRecord
		read = func(r *recordReader) { i.brokers = maps.Clone(i.brokers); delete(i.brokers, r.Int32()) }
	case 2: // TopicRecord
		read = i.addTopic
	case 3: // PartitionRecord
		versionMax = 2
		read = i.addPartition
	case 4: // ConfigRecord
		read = i.setConfig
	case 5: // PartitionChangeRecord
		versionMax = 2
		read = i.changePartition
	case 7, 8: // FenceBrokerRecord, UnfenceBrokerRecord
		read = func(r *recordReader) { i.updateBroker(r.Int32(), func(b *Broker) { b.Fenced = kind == 7 }) }
	case 9: // RemoveTopicRecord
		read = i.removeTopic
	case 12: // FeatureLevelRecord
		read = i.setFeature
	case 17: // BrokerRegistrationChangeRecord
		versionMax = 3
		read = i.changeBroker
	case 18: // AccessControlEntryRecord
		versionMax = math.MaxUint32
		read = i.addACL
	case 19: // RemoveAccessControlEntryRecord
		versionMax = math.MaxUint32
		read = func(r *recordReader) { delete(i.addressACLs, r.Uuid()) }
	case 28: // ClearElrRecord
		read = i.clearEligible
	default:
		return nil
	}
	if r.version > versionMax {
		return fmt.Errorf("%w: record type %d has version %d, which is newer than this build of Kagami",
			messages.ErrUnsupportedVersion, kind, r.version)
	}
	read(r)
	i.snapshot = nil
	if !r.Ok() {
		return fmt.Errorf("%w: record type %d version %d is incomplete", batch.ErrCorrupt, kind, r.version)
	}
	return nil
}

func (i *image) setFeature(r *recordReader) {
	if r.CompactString() == "share.version" {
		i.shareGroups = r.Int16() > 0
	}
}

// addACL assumes that an ACL in an unknown version depends on the address. That is safe, and does not stop the feed.
func (i *image) addACL(r *recordReader) {
	id := r.Uuid()
	if r.version == 0 {
		r.Int8()          // ResourceType
		r.CompactString() // ResourceName
		r.Int8()          // PatternType
		r.CompactString() // Principal
		if r.CompactString() == messages.ACLWildcard {
			return
		}
	}
	i.addressACLs[id] = true
}

func (i *image) updateBroker(id int32, update func(*Broker)) {
	b := i.brokers[id]
	update(&b)
	i.brokers = maps.Clone(i.brokers)
	i.brokers[id] = b
}

func (i *image) registerBroker(r *recordReader) {
	b := Broker{Registration: Registration{BrokerID: r.Int32()}}
	if r.version >= 2 {
		r.Bool() // IsMigratingZkBroker
	}
	incarnation := r.Uuid()
	b.Guest = string(incarnation[:len(guestMark)]) == guestMark
	b.Epoch = r.Int64()
	for range max(0, r.CompactArrayLen()) {
		e := Endpoint{Listener: r.CompactString(), Host: r.CompactString(), Port: int(r.Uint16())}
		if id := int(r.Int16()); id >= 0 && id < len(protocols()) {
			e.Protocol = protocols()[id]
		}
		b.Endpoints = append(b.Endpoints, e)
		r.tags(nil)
	}
	for range max(0, r.CompactArrayLen()) {
		r.CompactString() // the feature's name
		r.Span(4)         // its range of versions
		r.tags(nil)
	}
	if rack := r.CompactNullableString(); rack != nil {
		b.Rack = *rack
	}
	b.Fenced = r.Bool()
	b.ShuttingDown = r.version >= 1 && r.Bool()
	r.tags(func(tag uint32, field *recordReader) {
		switch tag {
		case 0:
			b.Directories = field.uuids()
		case 1:
			b.CordonedDirectories = field.uuids()
		}
	})
	i.updateBroker(b.BrokerID, func(old *Broker) { *old = b })
}

func (i *image) changeBroker(r *recordReader) {
	i.updateBroker(r.Int32(), func(b *Broker) {
		r.Int64() // BrokerEpoch
		r.tags(func(tag uint32, field *recordReader) {
			switch tag {
			case 0:
				field.flag(&b.Fenced)
			case 1:
				field.flag(&b.ShuttingDown)
			case 2:
				b.Directories = field.uuids()
			case 3:
				b.CordonedDirectories = field.uuids()
			}
		})
	})
}

func (i *image) addTopic(r *recordReader) {
	name := r.CompactString()
	id := messages.TopicID(r.Uuid())
	i.names[id] = name
	i.topics[name] = Topic{ID: id, Configs: i.topics[name].Configs}
}

func (i *image) removeTopic(r *recordReader) {
	id := messages.TopicID(r.Uuid())
	delete(i.topics, i.names[id])
	delete(i.names, id)
	maps.DeleteFunc(i.partitions, func(key partitionKey, _ Partition) bool { return key.topic == id })
}

func (i *image) setConfig(r *recordReader) {
	kind := r.Int8()
	name := r.CompactString()
	key := r.CompactString()
	value := r.CompactNullableString()
	if messages.ResourceType(kind) == messages.ResourceGroup {
		delete(i.groupConfigs, messages.GroupSetting(name, key))
		if value != nil {
			i.groupConfigs[messages.GroupSetting(name, key)] = messages.SettingValue{Text: *value}
		}
	}
	t, ok := i.topics[name]
	if !ok || messages.ResourceType(kind) != messages.ResourceTopic {
		return
	}
	t.Configs = maps.Collect(maps.All(t.Configs))
	delete(t.Configs, key)
	if value != nil {
		t.Configs[key] = *value
	}
	i.topics[name] = t
}

func (i *image) addPartition(r *recordReader) {
	var p Partition
	p.Partition = r.Int32()
	p.TopicID = r.Uuid()
	p.Replicas = r.int32s()
	p.ISR = r.int32s()
	p.Removing = r.int32s()
	p.Adding = r.int32s()
	p.Topic = i.names[p.TopicID]
	p.Leader = r.Int32()
	p.LeaderEpoch = r.Int32()
	p.PartitionEpoch = r.Int32()
	if r.version >= 1 {
		r.Span(16 * int(max(0, r.CompactArrayLen()))) // Directories
	}
	r.tags(func(tag uint32, field *recordReader) {
		switch tag {
		case 1:
			p.Eligible = field.int32s()
		case 2:
			p.LastKnown = field.int32s()
		}
	})
	if t, ok := i.topics[p.Topic]; ok {
		t.Partitions = max(t.Partitions, p.Partition+1)
		i.topics[p.Topic] = t
	}
	i.store(p)
}

func (i *image) changePartition(r *recordReader) {
	key := partitionKey{partition: r.Int32(), topic: r.Uuid()}
	p := i.partitions[key]
	p.Topic = i.names[key.topic]
	p.TopicID = key.topic
	p.Partition = key.partition
	lists := map[uint32]*[]int32{
		0: &p.ISR,
		2: &p.Replicas,
		3: &p.Removing,
		4: &p.Adding,
		6: &p.Eligible,
		7: &p.LastKnown,
	}
	r.tags(func(tag uint32, field *recordReader) { // a field that does not change is absent
		if list := lists[tag]; list != nil {
			*list = field.int32s()
		} else if tag == 1 {
			p.Leader = field.Int32()
			p.LeaderEpoch++
		}
	})
	p.PartitionEpoch++
	i.store(p)
}

func (i *image) store(p Partition) { i.partitions[partitionKey{p.TopicID, p.Partition}] = p }

// clearEligible applies a ClearElrRecord, which names one topic or, with an empty name, all.
func (i *image) clearEligible(r *recordReader) {
	name := r.CompactString()
	topics := i.topics
	if name != "" {
		topics = map[string]Topic{name: i.topics[name]}
	}
	for _, t := range topics {
		for n := range t.Partitions {
			if p := i.partitions[partitionKey{t.ID, n}]; len(p.Eligible)+len(p.LastKnown) > 0 {
				p.Eligible = nil
				p.LastKnown = nil
				p.PartitionEpoch++
				i.store(p)
			}
		}
	}
}
