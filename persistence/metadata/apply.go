package metadata

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
)

// noLeaderChange is the value of PartitionChangeRecord.Leader that leaves the partition's leader
// unchanged, as in KRaft.
const noLeaderChange = -2

// Apply returns the effect of appending records as one batch at offset base, without modifying i.
// The controller uses it to build on changes that are not committed yet. It returns ErrBadRecord if
// a record contradicts the metadata, for example by creating a topic that exists.
func (i *Image) Apply(base int64, records []Record) (Delta, error) {
	b := newBuilder(i)
	for n, r := range records {
		if err := b.apply(base+int64(n), r); err != nil {
			return Delta{}, err
		}
	}
	return b.finish(base + int64(len(records)) - 1), nil
}

// builder derives a new Image from an old one by copy-on-write. The fields named copied* track
// which parts the builder has already cloned and may therefore modify.
type builder struct {
	old           *Image
	img           *Image
	delta         Delta
	copiedTopics  map[*Topic]copiedParts // nil until the maps of all topics have been cloned
	copiedNodes   bool
	copiedMirrors map[string]*Mirror
	copiedBrokers copiedConfigs
	copiedGroups  copiedConfigs
	copiedScram   bool
	copiedOwners  bool
	copiedMetrics copiedConfigs

	copiedQuarantined bool
	copiedEvents      bool

	// The sorted lists of ACLs and quotas are rebuilt once, by finish. Until then, these maps hold the
	// changed elements, with nil for a removed one.
	acls     map[messages.ACL]*StoredACL
	quotas   map[messages.QuotaEntity]*Quota
	aclsByID map[messages.TopicID]messages.ACL // built by the first removal
}

type copiedParts struct{ partitions, configs bool }

func newBuilder(old *Image) *builder {
	img := *old
	return &builder{
		old: old, img: &img,
		delta: Delta{
			Old: old, Topics: make(map[string]struct{}), Mirrors: make(map[string]struct{}),
		},
	}
}

// apply applies the record at the given log offset.
func (b *builder) apply(offset int64, r Record) error {
	switch r := r.(type) {
	case *wire.TopicRecord:
		return b.createTopic(offset, r)
	case *wire.PartitionRecord:
		return b.setPartition(r)
	case *wire.PartitionChangeRecord:
		return b.changePartition(r)
	case *wire.RemoveTopicRecord:
		return b.removeTopic(r)
	case *wire.ConfigRecord:
		return b.setConfig(r)
	case *wire.TopicStartRecord:
		return b.setTopicStart(r)
	case *wire.TopicConfigSyncRecord:
		return b.setConfigSync(r)
	case *wire.TopicStopRecord:
		return b.setTopicStop(r)
	case *wire.MirrorStateRecord:
		return b.setMirrorState(r)
	case *wire.PatternHistoryRecord:
		return b.setPatternHistory(r)
	case *wire.QuarantinedTopicRecord:
		b.setQuarantined(r)
	case *wire.AuditEventRecord:
		b.setAuditEvent(r)
	case *wire.InitialMirrorRecord:
		b.addInitialMirror(r)
	case *wire.RegisterNodeRecord:
		b.registerNode(r)
	case *wire.UnregisterNodeRecord:
		b.unregisterNode(messages.NodeID(r.NodeID))
	case *wire.FeatureLevelRecord:
		b.img.features = maps.Collect(maps.All(b.img.features))
		b.img.features[r.Name] = r.FeatureLevel
	case *wire.ClientQuotaRecord:
		return b.setQuota(r)
	case *wire.AccessControlEntryRecord:
		return b.setACL(r)
	case *wire.RemoveAccessControlEntryRecord:
		return b.removeACL(r)
	case *wire.UserScramCredentialRecord:
		b.setScram(r)
	case *wire.RemoveUserScramCredentialRecord:
		return b.removeScram(r)
	case *wire.SettingOwnersRecord:
		return b.setOwners(r)
	case *wire.TargetRecord:
		return b.setTarget(r)
	case *wire.TopicMoveRecord:
		return b.setTopicMove(r)
	case *wire.TargetSettingsRecord:
		return b.setTargetSettings(r)
	case *wire.ProducerIdsRecord:
		b.img.nextProducerID = r.NextProducerID
	case *wire.ClusterRecord:
		if b.img.clusterID != "" && b.img.clusterID != r.ClusterID {
			return fmt.Errorf("%w: cluster id %q in a log of cluster %q", ErrBadRecord, r.ClusterID, b.img.clusterID)
		}
		b.img.clusterID = r.ClusterID
	case *wire.ControllerClaimRecord:
		if r.Epoch <= b.img.controllerEpoch {
			return fmt.Errorf("%w: controller claim with epoch %d after epoch %d",
				ErrBadRecord, r.Epoch, b.img.controllerEpoch)
		}
		b.img.controller = messages.NodeID(r.NodeID)
		b.img.controllerEpoch = r.Epoch
	default:
		return fmt.Errorf("%w: %T", ErrUnknownRecord, r)
	}
	return nil
}

func (b *builder) createTopic(offset int64, r *wire.TopicRecord) error {
	if t := b.img.topics[r.Name]; t != nil {
		return fmt.Errorf("%w: topic %s exists with id %s", ErrBadRecord, r.Name, t.ID)
	}
	if t := b.img.byID[r.TopicID]; t != nil {
		return fmt.Errorf("%w: topic id %s belongs to %s", ErrBadRecord, r.TopicID, t.Name)
	}
	if r.CreatedAt >= 0 {
		offset = r.CreatedAt
	}
	b.copyTopicMaps()
	t := &Topic{Name: r.Name, ID: r.TopicID, CreatedAt: offset, Desired: messages.DesiredNone}
	b.copiedTopics[t] = copiedParts{partitions: true}
	b.putTopic(t)
	return nil
}

func (b *builder) setPartition(r *wire.PartitionRecord) error {
	t, err := b.mutableTopic(r.TopicID, true)
	if err != nil {
		return fmt.Errorf("partition record: %w", err)
	}
	p := Partition{
		Leader: messages.NodeID(r.Leader), LeaderEpoch: r.LeaderEpoch, PartitionEpoch: r.PartitionEpoch,
		Replicas: nodeIDs(r.Replicas), ISR: nodeIDs(r.Isr), Joined: nodeIDs(r.JoinedReplicas),
		Target: nodeIDs(r.TargetReplicas), Adding: nodeIDs(r.AddingReplicas), Former: nodeIDs(r.FormerReplicas),
		Manual: r.ManualPlacement,
	}
	switch n := int(r.PartitionID); {
	case n == len(t.Partitions):
		t.Partitions = append(t.Partitions, p)
	case n >= 0 && n < len(t.Partitions):
		t.Partitions[n] = p
	default:
		return fmt.Errorf("%w: partition %d of %s, which has %d", ErrBadRecord, n, t.Name, len(t.Partitions))
	}
	return nil
}

func (b *builder) changePartition(r *wire.PartitionChangeRecord) error {
	t, err := b.mutableTopic(r.TopicID, true)
	if err != nil {
		return fmt.Errorf("partition change: %w", err)
	}
	if r.PartitionID < 0 || int(r.PartitionID) >= len(t.Partitions) {
		return fmt.Errorf("%w: change of partition %d of %s, which has %d",
			ErrBadRecord, r.PartitionID, t.Name, len(t.Partitions))
	}
	p := &t.Partitions[r.PartitionID]
	if r.Isr != nil {
		p.ISR = nodeIDs(r.Isr)
	}
	if r.Replicas != nil {
		replicas := nodeIDs(r.Replicas)
		p.Joined = slices.Concat(p.Joined, messages.NodesExcept(replicas, slices.Concat(p.Holders(), p.Joined)))
		p.Replicas = replicas
	}
	if r.TargetReplicas != nil {
		p.Target = nodeIDs(r.TargetReplicas)
	}
	if r.AddingReplicas != nil {
		p.Adding = nodeIDs(r.AddingReplicas)
	}
	if r.FormerReplicas != nil {
		p.Former = nodeIDs(r.FormerReplicas)
	}
	p.Manual = p.Manual || r.ManualPlacement
	if r.MinLeaderEpoch >= 0 || r.Leader != noLeaderChange {
		p.LeaderEpoch = min(max(r.MinLeaderEpoch, p.LeaderEpoch), math.MaxInt32-1) + 1 // never wraps around
	}
	if r.Leader != noLeaderChange {
		p.Leader = messages.NodeID(r.Leader)
	}
	p.PartitionEpoch++
	return nil
}

func (b *builder) removeTopic(r *wire.RemoveTopicRecord) error {
	t := b.img.byID[r.TopicID]
	if t == nil {
		return fmt.Errorf("%w: removal of topic id %s", ErrBadRecord, r.TopicID)
	}
	b.copyTopicMaps()
	delete(b.img.topics, t.Name)
	delete(b.img.byID, t.ID)
	b.markTopicChanged(t.Name)
	return nil
}

func (b *builder) setConfig(r *wire.ConfigRecord) error {
	switch messages.ResourceType(r.ResourceType) {
	case messages.ResourceTopic:
		return b.setTopicConfig(r)
	case messages.ResourceBroker:
		b.img.brokers = b.copiedBrokers.apply(b.img.brokers, r)
		b.delta.Brokers = true
	case messages.ResourceClusterMirror:
		b.setMirrorConfig(r)
	case messages.ResourceGroup:
		b.img.groups = b.copiedGroups.apply(b.img.groups, r)
		b.delta.Groups = true
	case messages.ResourceClientMetrics:
		b.img.metrics = b.copiedMetrics.apply(b.img.metrics, r)
		b.delta.ClientMetrics = true
	case messages.ResourceBrokerLogger:
		return fmt.Errorf("%w: logger levels are not stored in the metadata log", ErrUnknownRecord)
	default:
		return fmt.Errorf("%w: config resource type %d", ErrUnknownRecord, r.ResourceType)
	}
	return nil
}

func (b *builder) setTopicConfig(r *wire.ConfigRecord) error {
	old := b.img.topics[r.ResourceName]
	if old == nil {
		return fmt.Errorf("%w: config of topic %s, which does not exist", ErrBadRecord, r.ResourceName)
	}
	t, err := b.mutableTopic(old.ID, false)
	if err != nil {
		return err
	}
	if own := b.copiedTopics[t]; !own.configs {
		t.Configs = maps.Clone(t.Configs)
		own.configs = true
		b.copiedTopics[t] = own
	}
	t.Configs = setOrDelete(t.Configs, r.Name, r.Value)
	if r.Name == messages.MirrorNameConfig {
		t.Mirror, t.Desired = messages.ParseMirrorName(t.Configs[r.Name])
	}
	return nil
}

// copiedConfigs records the resources whose config maps a builder has cloned.
type copiedConfigs map[string]bool

// apply applies r to configs, which holds one config map per resource name, and returns the result.
// It clones each map before changing it for the first time, and drops a resource that has no
// configs left.
func (c *copiedConfigs) apply(configs map[string]map[string]string, r *wire.ConfigRecord) map[string]map[string]string {
	if *c == nil {
		*c = copiedConfigs{}
		configs = maps.Collect(maps.All(configs))
	}
	m := configs[r.ResourceName]
	if !(*c)[r.ResourceName] {
		m = maps.Clone(m)
		(*c)[r.ResourceName] = true
	}
	if m = setOrDelete(m, r.Name, r.Value); len(m) == 0 {
		delete(configs, r.ResourceName)
	} else {
		configs[r.ResourceName] = m
	}
	return configs
}

// mutableMirror returns a mutable copy of a mirror. It has no configs if the mirror does not exist.
func (b *builder) mutableMirror(name string) *Mirror {
	if b.copiedMirrors == nil {
		b.copiedMirrors = make(map[string]*Mirror)
	}
	m := b.copiedMirrors[name]
	if m == nil {
		m = &Mirror{Name: name}
		if old := b.old.Mirror(name); old != nil {
			*m = *old
			m.Configs = maps.Clone(old.Configs)
		}
		b.copiedMirrors[name] = m
	}
	b.delta.Mirrors[name] = struct{}{}
	return m
}

func (b *builder) setMirrorConfig(r *wire.ConfigRecord) {
	m := b.mutableMirror(r.ResourceName)
	if isSecretConfig(messages.ResourceClusterMirror, r.Name) {
		old, had := m.Configs[r.Name]
		b.markSecretChanged(old, had, secretsInRecord(r))
	}
	if r.Name == config.MirrorSourceClusterID {
		b.noteSource(m, r.Value)
	}
	m.Configs = setOrDelete(m.Configs, r.Name, r.Value)
	if len(m.Configs) == 0 { // the mirror is deleted, and a later record may create it again
		*m = Mirror{Name: m.Name}
	}
}

// noteSource updates m before the ID of its source is set to id, or cleared if that is nil.
func (b *builder) noteSource(m *Mirror, id *string) {
	switch former := cmp.Or(m.Configs[config.MirrorSourceClusterID], m.State.FormerSource); {
	case id == nil:
		m.State.FormerSource = former
	case former != "" && former != *id:
		for _, t := range b.img.topics {
			m.State.SourceSince = max(m.State.SourceSince, t.MirroredSince()+1)
		}
	}
}

func (b *builder) registerNode(r *wire.RegisterNodeRecord) {
	n := messages.Node{ID: messages.NodeID(r.NodeID), Rack: r.Rack, Incarnation: r.Incarnation}
	for _, e := range r.Endpoints {
		n.Endpoints = append(n.Endpoints, messages.Endpoint{
			Listener: e.Listener,
			Protocol: e.Protocol,
			Host:     e.Host,
			Port:     e.Port,
		})
	}
	if !b.copiedNodes {
		b.img.nodes = slices.Clone(b.img.nodes)
		b.copiedNodes = true
	}
	at, found := slices.BinarySearchFunc(b.img.nodes, n.ID, compareNode)
	if found {
		b.img.nodes[at] = n
	} else {
		b.img.nodes = slices.Insert(b.img.nodes, at, n)
	}
	if at, gone := slices.BinarySearch(b.img.unregistered, n.ID); gone {
		b.img.unregistered = slices.Delete(slices.Clone(b.img.unregistered), at, at+1)
	}
	b.delta.Brokers = true
}

// unregisterNode removes a node and adds it to the list of unregistered nodes.
func (b *builder) unregisterNode(id messages.NodeID) {
	if at, gone := slices.BinarySearch(b.img.unregistered, id); !gone {
		b.img.unregistered = slices.Insert(slices.Clone(b.img.unregistered), at, id)
	}
	at, found := slices.BinarySearchFunc(b.img.nodes, id, compareNode)
	if !found {
		return
	}
	if !b.copiedNodes {
		b.img.nodes = slices.Clone(b.img.nodes)
		b.copiedNodes = true
	}
	b.img.nodes = slices.Delete(b.img.nodes, at, at+1)
	b.delta.Brokers = true
}

// mutableTopic returns a mutable copy of a topic. If partitions is set, its partition slice is mutable
// too.
func (b *builder) mutableTopic(id messages.TopicID, partitions bool) (*Topic, error) {
	t := b.img.byID[id]
	if t == nil {
		return nil, fmt.Errorf("%w: topic id %s does not exist", ErrBadRecord, id)
	}
	b.copyTopicMaps()
	own, ours := b.copiedTopics[t]
	if !ours {
		c := *t
		t = &c
	}
	if partitions && !own.partitions {
		t.Partitions = slices.Clone(t.Partitions)
		own.partitions = true
	}
	b.copiedTopics[t] = own
	b.putTopic(t)
	return t, nil
}

func (b *builder) copyTopicMaps() {
	if b.copiedTopics != nil {
		return
	}
	b.copiedTopics = make(map[*Topic]copiedParts)
	if b.img.topics == nil {
		b.img.topics = make(map[string]*Topic)
		b.img.byID = make(map[messages.TopicID]*Topic)
		return
	}
	b.img.topics = maps.Clone(b.img.topics)
	b.img.byID = maps.Clone(b.img.byID)
}

func (b *builder) putTopic(t *Topic) {
	b.img.topics[t.Name] = t
	b.img.byID[t.ID] = t
	b.markTopicChanged(t.Name)
}

func (b *builder) markTopicChanged(topic string) { b.delta.Topics[topic] = struct{}{} }

// finish completes the new metadata image at the given log offset and returns how it differs from
// the old one. The builder must not be used afterwards.
func (b *builder) finish(offset int64) Delta {
	b.img.offset = offset
	if len(b.delta.Topics) > 0 {
		b.img.sorted = mergeByName(b.old.sorted, b.delta.Topics, compareTopic, b.img.Topic)
	}
	if len(b.copiedMirrors) > 0 {
		b.img.mirrors = mergeByName(b.old.mirrors, b.delta.Mirrors, compareMirror, func(name string) *Mirror {
			if m := b.copiedMirrors[name]; len(m.Configs) > 0 {
				return m
			}
			return nil // the mirror's last config was deleted, which deletes the mirror
		})
	}
	b.img.acls = mergeChanges(b.old.acls, b.acls, messages.ACL.Compare, compareACL)
	b.img.quotas = mergeChanges(b.old.quotas, b.quotas, messages.QuotaEntity.Compare, compareQuota)
	b.delta.New = b.img
	return b.delta
}

// mergeByName returns an updated copy of a list that is sorted by name. Each name in touched gets
// the element that lookup returns, or is left out if lookup returns nil.
func mergeByName[T any](
	old []*T, touched map[string]struct{}, compare func(*T, string) int, lookup func(string) *T,
) []*T {
	changes := make(map[string]**T, len(touched))
	for name := range touched {
		changes[name] = nil
		if element := lookup(name); element != nil {
			changes[name] = &element
		}
	}
	return mergeChanges(old, changes, cmp.Compare, compare)
}

// mergeChanges returns a copy of a sorted list in which the element of each key in changes is set, or
// removed if it is nil. Without changes it returns the list itself.
func mergeChanges[K comparable, T any](
	old []T, changes map[K]*T, compareKeys func(K, K) int, compare func(T, K) int,
) []T {
	if len(changes) == 0 {
		return old
	}
	out := make([]T, 0, len(old)+len(changes))
	for _, key := range slices.SortedFunc(maps.Keys(changes), compareKeys) {
		at, found := slices.BinarySearchFunc(old, key, compare)
		out = append(out, old[:at]...)
		old = old[at:]
		if found {
			old = old[1:]
		}
		if changed := changes[key]; changed != nil {
			out = append(out, *changed)
		}
	}
	return append(out, old...)
}

func setOrDelete(m map[string]string, key string, value *string) map[string]string {
	if value == nil {
		delete(m, key)
		return m
	}
	if m == nil {
		m = make(map[string]string)
	}
	m[key] = *value
	return m
}

func nodeIDs(ids []int32) []messages.NodeID {
	if len(ids) == 0 {
		return nil
	}
	out := make([]messages.NodeID, len(ids))
	for i, id := range ids {
		out[i] = messages.NodeID(id)
	}
	return out
}

func brokerName(node messages.NodeID) string { return strconv.Itoa(int(node)) }
