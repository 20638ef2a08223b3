package metadata

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
)

// TopicStart is what is stored about the start of a topic's mirroring. It outlasts a stop and the
// deletion of the mirror.
type TopicStart struct {
	// Principal requested the latest start, and is named with any records that the start truncates. It is
	// empty if that start created the topic.
	Principal   string
	Forced      bool // the latest start may truncate records that the source does not have
	AfterReturn bool // the latest start followed a return
	// At is the metadata offset of the latest start, or 0 if that start created the topic.
	At int64
	// OffsetsPending is set from the start of an existing topic until its group offsets have been copied,
	// and is otherwise 0. Its value is different for each start.
	OffsetsPending int64
	// SourceID is the topic's ID on the source, if that may differ from the local ID. The zero ID means
	// that the source has not reported one yet.
	SourceID *messages.TopicID
	// LastEpochs has the leader epoch of each partition's last mirrored batch, so that a failback can use
	// it after the mirror is deleted or the topic starts mirroring again.
	LastEpochs messages.Epochs
	// Offsets is stored by the copy that has left out records, and by its source in a failback, in order
	// to keep them.
	Offsets messages.StartOffsets
	// Reversal is nil unless a reversal has given the topic its present source.
	Reversal *messages.TopicReversal
	// Check is what the comparison of the log starts with the source's has last found.
	Check messages.LogStartCheck
	// Deletion outlasts a stop, and ends with the next start or when the source has a topic of that name again.
	Deletion messages.SourceDeletion
	// RewoundGroups outlasts later starts, because a cluster with their earlier offsets can be adopted at any time.
	RewoundGroups messages.RewoundGroups
}

// Again returns s for a start of an existing topic, which is decided on the metadata of image.
func (s TopicStart) Again(image *Image, principal string) TopicStart {
	s.Principal = principal
	s.At = image.Offset() + 1
	s.OffsetsPending = image.Offset()
	s.Deletion = messages.SourceDeletion{}
	return s
}

// MirroredSince returns the metadata offset of the topic's creation or its latest start. The mirror's source of that
// time had the topic.
func (t *Topic) MirroredSince() int64 { return max(t.CreatedAt, t.Start.At) }

// ByReversal reports whether a reversal made the latest start.
func (s TopicStart) ByReversal() bool { return s.Reversal != nil && !s.Reversal.Restarted }

// IsZero reports whether nothing is stored.
func (s TopicStart) IsZero() bool { return reflect.ValueOf(s).IsZero() }

// TopicStartRecord returns the record that replaces a topic's [Topic.Start].
func TopicStartRecord(topic messages.TopicID, s TopicStart) *wire.TopicStartRecord {
	r := &wire.TopicStartRecord{
		TopicID: topic, Principal: s.Principal, Forced: s.Forced, AfterHandback: s.AfterReturn,
		OffsetsPending: s.OffsetsPending, LastEpochs: s.LastEpochs, StartOffsets: s.Offsets, At: s.At,
		RewoundGroups: s.RewoundGroups,
	}
	if s.SourceID != nil {
		r.HasSourceTopicID, r.SourceTopicID = true, *s.SourceID
	}
	if !s.Check.IsZero() {
		r.Check = *encodeJSON(s.Check)
	}
	if s.Deletion.At != 0 {
		r.Deletion = *encodeJSON(s.Deletion)
	}
	if s.Reversal != nil {
		r.Reversal = *encodeJSON(s.Reversal)
	}
	return r
}

func (b *builder) setTopicStart(r *wire.TopicStartRecord) error {
	t, err := b.mutableTopic(r.TopicID, false)
	if err != nil {
		return fmt.Errorf("topic start: %w", err)
	}
	t.Start = TopicStart{
		Principal: r.Principal, Forced: r.Forced, AfterReturn: r.AfterHandback, At: r.At,
		OffsetsPending: r.OffsetsPending, LastEpochs: nilIfEmpty(r.LastEpochs), Offsets: nilIfEmpty(r.StartOffsets),
		RewoundGroups: nilIfEmpty(r.RewoundGroups),
	}
	if r.HasSourceTopicID {
		t.Start.SourceID = new(r.SourceTopicID)
	}
	if err := decodeTopicField(t, "check", r.Check, &t.Start.Check); err != nil {
		return err
	}
	if err := decodeTopicField(t, "deletion", r.Deletion, &t.Start.Deletion); err != nil {
		return err
	}
	return decodeTopicField(t, "reversal", r.Reversal, &t.Start.Reversal)
}

// decodeTopicField decodes a record's field that has JSON, unless it is empty.
func decodeTopicField(t *Topic, field, text string, into any) error {
	if text == "" {
		return nil
	}
	if err := json.Unmarshal([]byte(text), into); err != nil {
		return fmt.Errorf("%w: %s of topic %s: %w", ErrBadRecord, field, t.Name, err)
	}
	return nil
}

// ConfigSync is what is stored about the sync of a topic's configs from the source.
type ConfigSync struct {
	// Copied has the sorted names of the configs that were copied, to distinguish them from local overrides.
	Copied []string
	// Deferred has the source's min.insync.replicas, which only a target gets, and the values that the configs in
	// config.Deferred get when the topic is stopped. They are
	// stored in advance, because the source may be down at the stop.
	Deferred map[string]string
}

// Equal reports whether s and o have the same content.
func (s ConfigSync) Equal(o ConfigSync) bool {
	return slices.Equal(s.Copied, o.Copied) && maps.Equal(s.Deferred, o.Deferred)
}

// ConfigSyncRecord returns the record that replaces a topic's [Topic.Sync].
func ConfigSyncRecord(topic messages.TopicID, s ConfigSync) *wire.TopicConfigSyncRecord {
	r := &wire.TopicConfigSyncRecord{TopicID: topic, Copied: s.Copied}
	for _, name := range slices.Sorted(maps.Keys(s.Deferred)) {
		r.Deferred = append(r.Deferred, wire.TopicConfigSyncRecordDeferredConfig{Name: name, Value: s.Deferred[name]})
	}
	return r
}

func (b *builder) setConfigSync(r *wire.TopicConfigSyncRecord) error {
	t, err := b.mutableTopic(r.TopicID, false)
	if err != nil {
		return fmt.Errorf("config sync: %w", err)
	}
	t.Sync = ConfigSync{Copied: nilIfEmpty(r.Copied)}
	for _, c := range r.Deferred {
		t.Sync.Deferred = setOrDelete(t.Sync.Deferred, c.Name, &c.Value)
	}
	return nil
}

// TopicStopRecord returns the record that replaces a topic's [Topic.Stop].
func TopicStopRecord(topic messages.TopicID, s messages.TopicStop) *wire.TopicStopRecord {
	r := &wire.TopicStopRecord{
		TopicID: topic, AtMs: s.At, Retired: s.Retired, Consistent: s.Consistent, OffsetJump: s.OffsetJump,
		Failover: s.Failover, Switchover: s.Switchover, Lossless: s.Lossless, Partitions: s.Partitions,
		RewindToMs: s.RewindTo, Kept: s.Kept, AcceptsLoss: s.AcceptsLoss, Reclaimed: s.Reclaimed,
		MetadataOffset: s.MetadataOffset,
	}
	if s.OldSource != nil {
		r.OldSource = *encodeJSON(s.OldSource)
	}
	return r
}

// IsAbandoned reports whether a topic was retired without a failover or switchover, as the copy of a deleted topic is.
// t may be nil.
func (t *Topic) IsAbandoned() bool {
	return t != nil && t.Desired == messages.DesiredStopped && t.Stop.Retired && !t.Stop.Switchover && !t.Stop.Failover
}

// IsRewound reports whether a rewind has stopped a topic, which may therefore have records that its source has deleted.
// t may be nil.
func (t *Topic) IsRewound() bool { return t != nil && t.Stop.RewindTo != 0 }

// IsReclaimed reports whether a stopped topic was taken back from a lost cluster. t may be nil.
func (t *Topic) IsReclaimed() bool { return t != nil && t.Stop.Reclaimed }

func (b *builder) setTopicStop(r *wire.TopicStopRecord) error {
	t, err := b.mutableTopic(r.TopicID, false)
	if err != nil {
		return fmt.Errorf("topic stop: %w", err)
	}
	t.Stop = messages.TopicStop{
		At: r.AtMs, Retired: r.Retired, Consistent: r.Consistent, OffsetJump: r.OffsetJump,
		Failover: r.Failover, Switchover: r.Switchover, Lossless: r.Lossless, Partitions: r.Partitions,
		RewindTo: r.RewindToMs, Kept: r.Kept, AcceptsLoss: r.AcceptsLoss, Reclaimed: r.Reclaimed,
		MetadataOffset: r.MetadataOffset,
	}
	return decodeTopicField(t, "old source", r.OldSource, &t.Stop.OldSource)
}

// SharesSourceWith reports whether two mirrors copy from the same cluster. Until both have reached their
// sources, only a common address tells.
func (m *Mirror) SharesSourceWith(other *Mirror) bool {
	if ours, theirs := m.Configs[config.MirrorSourceClusterID],
		other.Configs[config.MirrorSourceClusterID]; ours != "" && theirs != "" {
		return ours == theirs
	}
	theirs := messages.ParseList(other.Configs[config.BootstrapServers])
	return slices.ContainsFunc(messages.ParseList(m.Configs[config.BootstrapServers]), func(address string) bool {
		return slices.Contains(theirs, address)
	})
}

// MirrorState is what is stored about a mirror apart from its configs.
type MirrorState struct {
	Outage   messages.SourceOutage
	Started  bool         // the start position has been used
	Declared *Declaration // nil until a declaration is applied
	// FormerSource is the value that mirror.source.cluster.id had when it was last cleared. See [Image.SourceOf].
	FormerSource string
	// FirstSource is the cluster ID of the source before the first reversal, or empty if there was none.
	FirstSource string
	// SourceSince is a metadata offset. Topics whose MirroredSince is lower may be copies from another cluster than the
	// source.
	SourceSince int64
	// SourceAutoCreates is the source's auto.create.topics.enable, which a failover must know without the source.
	SourceAutoCreates bool
	Deletions         *messages.AccessDeletions // nil until the source has deleted a user or an ACL
	Risks             *messages.KnownRisks      // nil if there are none
	// Revoked has the [messages.TargetCopy.Hash] of the latest copies that an operator has deleted or replaced here, or
	// is nil. A return needs them to tell what was revoked here from what was added on the source.
	Revoked *[]int64
}

// Declaration holds the parts of the last applied declaration that the next one needs to tell an edit
// of the mirrors file from an operator's change.
type Declaration struct {
	Source  []string // the bootstrap servers
	Exclude []string // the patterns of the excluded topics
}

// MirrorStateRecord returns the record that replaces a mirror's state.
func MirrorStateRecord(mirror string, s MirrorState) *wire.MirrorStateRecord {
	r := &wire.MirrorStateRecord{
		MirrorName:    mirror,
		OutageSinceMs: s.Outage.Since,
		OutageCause:   int8(s.Outage.Cause),
		OutageError:   s.Outage.Error,
		Started:       s.Started,
	}
	if s.Declared != nil {
		r.Declared = true
		r.DeclaredSource = s.Declared.Source
		r.DeclaredExclude = s.Declared.Exclude
	}
	r.FormerSource = s.FormerSource
	r.SourceSince = s.SourceSince
	r.SourceAutoCreates = s.SourceAutoCreates
	r.FirstSource = s.FirstSource
	if s.Revoked != nil {
		r.Revoked = slices.Clone(*s.Revoked)
	}
	for _, k := range s.Risks.List() {
		r.Risks = append(r.Risks, wire.MirrorStateRecordRisk{
			Kind:        k.Kind,
			Text:        k.Text,
			GenericText: k.GenericText,
			Topics:      k.Topics,
			Groups:      k.Groups,
		})
	}
	if d := s.Deletions; d != nil {
		r.MassDeletionAtMs = d.Mass.At
		r.MassDeletionOfAcls = d.Mass.ACLs
		r.MassDeletionOfUsers = d.Mass.Users
		for _, recent := range d.Recent {
			r.RecentDeletions = append(r.RecentDeletions, wire.MirrorStateRecordDeletion{
				NameHash:   recent.NameHash,
				Credential: recent.Credential,
				AtMs:       recent.At,
			})
		}
	}
	return r
}

// DeletionsRecords returns the records that replace an existing mirror's [MirrorState.Deletions], or none if d is nil.
func (i *Image) DeletionsRecords(mirror string, d *messages.AccessDeletions) []Record {
	if d == nil {
		return nil
	}
	state := i.Mirror(mirror).State
	state.Deletions = d
	return []Record{MirrorStateRecord(mirror, state)}
}

func (b *builder) setMirrorState(r *wire.MirrorStateRecord) error {
	m := b.mutableMirror(r.MirrorName)
	if len(m.Configs) == 0 {
		return fmt.Errorf("%w: state of mirror %s, which does not exist", ErrBadRecord, r.MirrorName)
	}
	outage := messages.SourceOutage{
		Since: r.OutageSinceMs,
		Cause: messages.OutageCause(r.OutageCause),
		Error: r.OutageError,
	}
	m.State = MirrorState{
		Outage:            outage,
		Started:           r.Started,
		FormerSource:      r.FormerSource,
		SourceSince:       r.SourceSince,
		SourceAutoCreates: r.SourceAutoCreates,
	}
	m.State.FirstSource = r.FirstSource
	if len(r.Revoked) > 0 {
		m.State.Revoked = new(r.Revoked)
	}
	if r.Declared {
		m.State.Declared = &Declaration{Source: nilIfEmpty(r.DeclaredSource), Exclude: nilIfEmpty(r.DeclaredExclude)}
	}
	if len(r.Risks) > 0 {
		m.State.Risks = &messages.KnownRisks{}
	}
	for _, k := range r.Risks {
		risk := messages.KnownRisk{
			Kind:        k.Kind,
			Text:        k.Text,
			GenericText: k.GenericText,
			Topics:      nilIfEmpty(k.Topics),
			Groups:      nilIfEmpty(k.Groups),
		}
		m.State.Risks.Items = append(m.State.Risks.Items, risk)
	}
	if r.MassDeletionAtMs != 0 || len(r.RecentDeletions) > 0 {
		d := &messages.AccessDeletions{Mass: messages.MassDeletion{
			At:    r.MassDeletionAtMs,
			ACLs:  r.MassDeletionOfAcls,
			Users: r.MassDeletionOfUsers,
		}}
		for _, recent := range r.RecentDeletions {
			d.Recent = append(d.Recent, messages.AccessDeletion{
				NameHash:   recent.NameHash,
				Credential: recent.Credential,
				At:         recent.AtMs,
			})
		}
		m.State.Deletions = d
	}
	return nil
}

// Patterns returns the patterns that select the mirror's topics.
func (m *Mirror) Patterns() messages.TopicPatterns {
	return messages.EffectiveTopicPatterns(m.Configs, m.History)
}

// GroupPatterns returns the patterns that select the groups of the mirror. m may be nil.
func (m *Mirror) GroupPatterns() (include, exclude *messages.Patterns, err error) {
	if m == nil {
		return nil, nil, messages.ErrUnknownMirror
	}
	v := config.MirrorValues(m.Configs)
	if include, err = messages.CompilePatterns(v.List(config.MirrorGroupsInclude)); err != nil {
		return nil, nil, fmt.Errorf("%s: %w", config.MirrorGroupsInclude, err)
	}
	if exclude, err = messages.CompilePatterns(v.List(config.MirrorGroupsExclude)); err != nil {
		return nil, nil, fmt.Errorf("%s: %w", config.MirrorGroupsExclude, err)
	}
	return include, exclude, nil
}

// SelectedGroups returns a function that reports whether the mirror copies the offsets of a group. m may be nil.
func (m *Mirror) SelectedGroups() func(group string) bool {
	include, exclude, err := m.GroupPatterns()
	return func(group string) bool { return err == nil && include.Match(group) && !exclude.Match(group) }
}

// Window returns the length of the mirror's rewind window. m may be nil.
func (m *Mirror) Window() time.Duration {
	if m == nil || m.Configs[config.MirrorRewind] == "" {
		return 0
	}
	return time.Duration(config.MirrorValues(m.Configs).Int64(config.MirrorRewind)) * time.Millisecond
}

// Holds reports whether the mirror's rewind window applies to a topic. m may be nil.
func (m *Mirror) Holds(topic string) bool {
	return m.Window() > 0 && !slices.Contains(messages.ParseList(m.Configs[config.MirrorRewindExclude]), topic)
}

// JumpRules returns the rules that select the topics with an offset jump. m may be nil.
func (m *Mirror) JumpRules() config.JumpRules {
	if m == nil {
		return nil
	}
	rules, _ := config.ParseJumpRules(m.Configs[config.MirrorOffsetJumpTopics]) // it was validated when it was set
	return rules
}

// PatternHistoryRecord returns the record that replaces a mirror's [Mirror.History].
func PatternHistoryRecord(mirror string, history []messages.PatternRequest) *wire.PatternHistoryRecord {
	r := &wire.PatternHistoryRecord{MirrorName: mirror}
	for _, h := range history {
		r.Requests = append(r.Requests, wire.PatternHistoryRecordRequest{
			Pattern:     h.Pattern,
			Stop:        h.Stop,
			WasIncluded: h.WasIncluded,
		})
	}
	return r
}

func (b *builder) setPatternHistory(r *wire.PatternHistoryRecord) error {
	m := b.mutableMirror(r.MirrorName)
	if len(m.Configs) == 0 {
		return fmt.Errorf("%w: pattern history of mirror %s, which does not exist", ErrBadRecord, r.MirrorName)
	}
	m.History = nil
	for _, h := range r.Requests {
		m.History = append(m.History, messages.PatternRequest{
			Pattern:     h.Pattern,
			Stop:        h.Stop,
			WasIncluded: h.WasIncluded,
		})
	}
	return nil
}

// IsInitialMirror reports whether a node's options or mirrors file have ever named a mirror. The nodes do not
// create such a mirror again after it is deleted.
func (i *Image) IsInitialMirror(name string) bool {
	_, found := slices.BinarySearch(i.initialMirrors, name)
	return found
}

// InitialMirrorRecord returns the record that makes [Image.IsInitialMirror] true for a name.
func InitialMirrorRecord(mirror string) *wire.InitialMirrorRecord {
	return &wire.InitialMirrorRecord{MirrorName: mirror}
}

func (b *builder) addInitialMirror(r *wire.InitialMirrorRecord) {
	if at, found := slices.BinarySearch(b.img.initialMirrors, r.MirrorName); !found {
		b.img.initialMirrors = slices.Insert(slices.Clone(b.img.initialMirrors), at, r.MirrorName)
	}
}

// nilIfEmpty makes an image independent of whether its records were decoded, which yields empty lists.
func nilIfEmpty[T any](list []T) []T {
	if len(list) == 0 {
		return nil
	}
	return list
}
