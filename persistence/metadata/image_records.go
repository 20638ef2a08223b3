package metadata

import (
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/wire"
)

// emitRecords calls add with the records that rebuild the image, in a deterministic order.
func (i *Image) emitRecords(add func(Record)) {
	if i.clusterID != "" {
		r := wire.NewPtrClusterRecord()
		r.ClusterID = i.clusterID
		add(r)
	}
	if i.controllerEpoch > 0 {
		r := wire.NewPtrControllerClaimRecord()
		r.NodeID = int32(i.controller)
		r.Epoch = i.controllerEpoch
		add(r)
	}
	for _, name := range slices.Sorted(maps.Keys(i.features)) {
		r := wire.NewPtrFeatureLevelRecord()
		r.Name = name
		r.FeatureLevel = i.features[name]
		add(r)
	}
	if i.nextProducerID > 0 {
		r := wire.NewPtrProducerIdsRecord()
		r.BrokerID = int32(messages.NoNode)
		r.NextProducerID = i.nextProducerID
		add(r)
	}
	for _, n := range i.nodes {
		add(NodeRecord(n))
	}
	for _, id := range i.unregistered {
		r := wire.NewPtrUnregisterNodeRecord()
		r.NodeID = int32(id)
		add(r)
	}
	for _, t := range i.sorted {
		t.emitRecords(add)
	}
	emitMirrorAndBrokerRecords(i, add)
	for _, q := range i.quarantined {
		add(q.Record())
	}
	for _, e := range i.events {
		add(e.Record())
	}
	for _, name := range i.initialMirrors {
		add(InitialMirrorRecord(name))
	}
	for _, name := range slices.Sorted(maps.Keys(i.groups)) {
		emitConfigRecords(add, messages.ResourceGroup, name, i.groups[name])
	}
	for _, name := range slices.Sorted(maps.Keys(i.metrics)) {
		emitConfigRecords(add, messages.ResourceClientMetrics, name, i.metrics[name])
	}
	for _, q := range i.quotas {
		for _, key := range slices.Sorted(maps.Keys(q.Limits)) {
			limit := q.Limits[key]
			add(QuotaRecord(q.Entity, key, &limit))
		}
	}
	i.emitSecurityRecords(add)
	for _, s := range slices.SortedFunc(maps.Keys(i.owners), messages.Setting.Compare) {
		add(OwnersRecord(s, i.owners[s]))
	}
	var mirrors []string
	for key := range i.targets {
		mirrors = append(mirrors, key.mirror)
	}
	slices.Sort(mirrors)
	for _, mirror := range slices.Compact(mirrors) {
		for _, t := range i.Targets(mirror) {
			emitTargetRecords(add, t)
		}
	}
}

func emitMirrorAndBrokerRecords(i *Image, add func(Record)) {
	for _, m := range i.mirrors {
		emitConfigRecords(add, messages.ResourceClusterMirror, m.Name, m.Configs)
		if m.State != (MirrorState{}) {
			add(MirrorStateRecord(m.Name, m.State))
		}
		if len(m.History) > 0 {
			add(PatternHistoryRecord(m.Name, m.History))
		}
		if len(m.TargetSettings) > 0 {
			add(TargetSettingsRecord(m.Name, m.TargetSettings))
		}
		if len(m.ReturnSettings) > 0 {
			add(SettingsRecord(m.Name, true, m.ReturnSettings))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(i.brokers)) {
		emitConfigRecords(add, messages.ResourceBroker, name, i.brokers[name])
	}
}

func (t *Topic) emitRecords(add func(Record)) {
	r := wire.NewPtrTopicRecord()
	r.Name = t.Name
	r.TopicID = t.ID
	r.CreatedAt = t.CreatedAt
	add(r)
	for n, p := range t.Partitions {
		add(PartitionRecord(t.ID, int32(n), p))
	}
	emitConfigRecords(add, messages.ResourceTopic, t.Name, t.Configs)
	if !t.Start.IsZero() {
		add(TopicStartRecord(t.ID, t.Start))
	}
	if !t.Sync.Equal(ConfigSync{}) {
		add(ConfigSyncRecord(t.ID, t.Sync))
	}
	if t.Stop != (messages.TopicStop{}) {
		add(TopicStopRecord(t.ID, t.Stop))
	}
	if !t.Move.IsZero() {
		add(TopicMoveRecord(t.ID, t.Move))
	}
}

func emitConfigRecords(add func(Record), typ messages.ResourceType, name string, configs map[string]string) {
	for _, key := range slices.Sorted(maps.Keys(configs)) {
		value := configs[key]
		add(ConfigRecord(typ, name, key, &value))
	}
}

// NodeRecord returns the record that registers n.
func NodeRecord(n messages.Node) *wire.RegisterNodeRecord {
	r := wire.NewPtrRegisterNodeRecord()
	r.NodeID = int32(n.ID)
	r.Rack = n.Rack
	r.Incarnation = n.Incarnation
	for _, e := range n.Endpoints {
		w := wire.NewRegisterNodeRecordNodeEndpoint()
		w.Listener = e.Listener
		w.Protocol = e.Protocol
		w.Host = e.Host
		w.Port = e.Port
		r.Endpoints = append(r.Endpoints, w)
	}
	return r
}

// PartitionRecord returns the record that creates or replaces partition n.
func PartitionRecord(topic messages.TopicID, n int32, p Partition) *wire.PartitionRecord {
	r := wire.NewPtrPartitionRecord()
	r.TopicID = topic
	r.PartitionID = n
	r.Leader = int32(p.Leader)
	r.LeaderEpoch = p.LeaderEpoch
	r.PartitionEpoch = p.PartitionEpoch
	r.Replicas, r.Isr = int32s(p.Replicas), int32s(p.ISR)
	r.ManualPlacement = p.Manual
	if p.Joined != nil {
		r.JoinedReplicas = int32s(p.Joined)
	}
	if p.Moving() {
		r.TargetReplicas = int32s(p.Target)
		r.AddingReplicas = int32s(p.Adding)
		r.FormerReplicas = int32s(p.Former)
	}
	return r
}

// ReassignmentRecord returns the record that gives partition n the replicas and the reassignment
// state of p. It leaves the leader unchanged.
func ReassignmentRecord(topic messages.TopicID, n int32, p Partition) *wire.PartitionChangeRecord {
	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID = topic
	r.PartitionID = n
	r.ManualPlacement = p.Manual
	r.Replicas, r.Isr = int32s(p.Replicas), int32s(p.Established())
	r.TargetReplicas = int32s(p.Target)
	r.AddingReplicas = int32s(p.Adding)
	r.FormerReplicas = int32s(p.Former)
	return r
}

// ConfigRecord returns the record that sets a config; a nil value removes it.
func ConfigRecord(typ messages.ResourceType, name, key string, value *string) *wire.ConfigRecord {
	r := wire.NewPtrConfigRecord()
	r.ResourceType = int8(typ)
	r.ResourceName = name
	r.Name = key
	r.Value = value
	return r
}

func int32s(ids []messages.NodeID) []int32 {
	out := make([]int32, len(ids))
	for i, id := range ids {
		out[i] = int32(id)
	}
	return out
}
