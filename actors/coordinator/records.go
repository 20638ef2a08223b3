package coordinator

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"kagami/fsm/mirrorstate"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
)

// Additional headers of __mirror_state records. They carry what a replay needs beyond the keys and
// values, whose format KIP-1279 fixes.
const (
	// headerWriter has the leader epoch and sequence number of the last accepted write, as "epoch=N
	// number=N". The coordinator rejects writes that are older.
	headerWriter   = "writer"
	headerHold     = "hold"          // why automatic retries are suspended; see messages.Hold
	headerCreated  = "topic-created" // offset in the metadata log at which the topic was created
	headerProgress = "progress"      // how far the partition has been mirrored, and when; see formatProgress

	headerUnreachable = "unreachable" // "true" if the FAILED partition could not reach its source
	headerForcedHold  = "forced-hold" // see messages.ForcedRecovery
	headerForcedBy    = "forced-by"
)

// encodeStateRecord encodes a record as an uncompressed single-record batch.
func encodeStateRecord(r mirrorstate.Record, millis int64) ([]byte, error) {
	headers := auditHeaders(r)
	switch r.Kind {
	case mirrorstate.RecordState:
		key := wire.NewMirrorPartitionStateKey()
		key.MirrorName = r.Mirror
		v := wire.NewMirrorPartitionStateValue()
		v.TopicName = r.Partition.Topic
		v.Partition = r.Partition.Partition
		v.State = int8(r.State.State)
		v.PreviousState = int8(r.State.Previous)
		v.RetryAttempt = r.State.RetryAttempt
		return batch.Single(millis, key.AppendTo(nil), v.AppendTo(nil), append(headers, stateHeaders(r)...)...), nil
	case mirrorstate.RecordEpochs:
		key := wire.NewLastMirrorEpochsKey()
		key.MirrorName = r.Mirror
		return batch.Single(millis, key.AppendTo(nil), encodeLastMirrorEpochs(r.Epochs), headers...), nil
	case mirrorstate.RecordStatesTombstone:
		key := wire.NewMirrorPartitionStateKey()
		key.MirrorName = r.Mirror
		return batch.Single(millis, key.AppendTo(nil), nil, headers...), nil
	case mirrorstate.RecordEpochsTombstone:
		key := wire.NewLastMirrorEpochsKey()
		key.MirrorName = r.Mirror
		return batch.Single(millis, key.AppendTo(nil), nil, headers...), nil
	case mirrorstate.RecordPoint:
		key := wire.ConsistentPointKey{MirrorName: r.Mirror}
		value := []byte(nil)
		if r.Point != nil {
			value = (&wire.ConsistentPointValue{Point: r.Point}).AppendTo(nil)
		}
		return batch.Single(millis, key.AppendTo(nil), value, headers...), nil
	case mirrorstate.RecordHistory:
		key := wire.RestorePointKey{MirrorName: r.Mirror, AtMs: r.At}
		value := []byte(nil)
		if r.Point != nil {
			value = (&wire.RestorePointValue{Point: r.Point}).AppendTo(nil)
		}
		return batch.Single(millis, key.AppendTo(nil), value), nil
	case mirrorstate.RecordAudit:
		key := wire.AuditEventKey{MirrorName: r.Mirror, EventID: r.At}
		value := wire.AuditEventValue{Event: r.Event}
		return batch.Single(millis, key.AppendTo(nil), value.AppendTo(nil)), nil
	default:
		return nil, fmt.Errorf("encode %s record of mirror %s: %w", r.Kind, r.Mirror, messages.ErrInvalidRequest)
	}
}

func encodeLastMirrorEpochs(epochs map[messages.TopicPartition]int32) []byte {
	byTopic := map[string][]wire.LastMirrorEpochsValuePartitionEpoch{}
	for tp, epoch := range epochs {
		p := wire.NewLastMirrorEpochsValuePartitionEpoch()
		p.PartitionIndex = tp.Partition
		p.LastMirrorEpoch = epoch
		byTopic[tp.Topic] = append(byTopic[tp.Topic], p)
	}
	v := wire.NewLastMirrorEpochsValue()
	for _, name := range slices.Sorted(maps.Keys(byTopic)) {
		t := wire.NewLastMirrorEpochsValueTopicEpochs()
		t.Name = name
		t.Partitions = byTopic[name]
		slices.SortFunc(t.Partitions, func(a, b wire.LastMirrorEpochsValuePartitionEpoch) int {
			return int(a.PartitionIndex) - int(b.PartitionIndex)
		})
		v.Topics = append(v.Topics, t)
	}
	return v.AppendTo(nil)
}

func auditHeaders(r mirrorstate.Record) []batch.RecordHeader {
	var out []batch.RecordHeader
	add := func(key, value string) {
		if value != "" {
			out = append(out, batch.RecordHeader{Key: key, Value: []byte(value)})
		}
	}
	add(wire.HeaderCause, r.Cause)
	add(wire.HeaderPrincipal, r.Principal)
	add(wire.HeaderRequestID, r.RequestID)
	return out
}

// stateHeaders returns all headers of a state record, not only those that changed, because
// compaction may remove the partition's previous record.
func stateHeaders(r mirrorstate.Record) []batch.RecordHeader {
	var out []batch.RecordHeader
	add := func(key, value string) { out = append(out, batch.RecordHeader{Key: key, Value: []byte(value)}) }
	s := r.State
	if s.Hold != "" {
		add(headerHold, string(s.Hold))
	}
	if s.Unreachable {
		add(headerUnreachable, "true")
	}
	if s.Forced.Hold != "" {
		add(headerForcedHold, string(s.Forced.Hold))
		add(headerForcedBy, s.Forced.Principal)
	}
	if s.Error != "" {
		add(wire.HeaderError, s.Error)
	}
	if s.TruncatedRecords != 0 || s.TruncatedBytes != 0 || s.TruncatedFrom != messages.NoOffset {
		add(wire.HeaderTruncation, fmt.Sprintf("records=%d bytes=%d from=%d to=%d",
			s.TruncatedRecords, s.TruncatedBytes, s.TruncatedFrom, s.TruncatedTo))
	}
	if s.GapFrom != messages.NoOffset {
		add(wire.HeaderGap, fmt.Sprintf("from=%d to=%d at=%d", s.GapFrom, s.GapTo, s.GapAtMillis))
	}
	if s.LeaderEpoch != messages.NoEpoch {
		add(headerWriter, fmt.Sprintf("epoch=%d number=%d", s.LeaderEpoch, s.WriteNumber))
	}
	if text := formatProgress(s.Progress); text != "" {
		add(headerProgress, text)
	}
	if r.Created != messages.NoOffset {
		add(headerCreated, strconv.FormatInt(r.Created, 10))
	}
	return out
}

var errUnknownRecord = errors.New("record of an unknown type")

// DecodeStateRecord decodes one __mirror_state record, including its headers, for
// [mirrorstate.Shard.Apply]. It fails if the record is damaged or has an unknown type or version.
func DecodeStateRecord(rec batch.Record) (mirrorstate.Record, error) {
	kind, err := wire.MirrorStateType(rec.Key)
	if err != nil {
		return mirrorstate.Record{}, err
	}
	out := mirrorstate.Record{Created: messages.NoOffset}
	switch kind {
	case wire.RecordTypePartitionState:
		err = decodeState(rec, &out)
	case wire.RecordTypeLastMirrorEpochs:
		err = decodeEpochs(rec, &out)
	case wire.RecordTypeConsistentPoint:
		var key wire.ConsistentPointKey
		var value wire.ConsistentPointValue
		if err = key.ReadFrom(rec.Key); err == nil && rec.Value != nil {
			err = value.ReadFrom(rec.Value)
		}
		out.Kind = mirrorstate.RecordPoint
		out.Mirror = key.MirrorName
		out.Point = slices.Clone(value.Point)
	case wire.RecordTypeRestorePoint:
		var key wire.RestorePointKey
		var value wire.RestorePointValue
		if err = key.ReadFrom(rec.Key); err == nil && rec.Value != nil {
			err = value.ReadFrom(rec.Value)
		}
		out.Kind = mirrorstate.RecordHistory
		out.Mirror = key.MirrorName
		out.At = key.AtMs
		out.Point = slices.Clone(value.Point)
	case wire.RecordTypeAuditEvent:
		var key wire.AuditEventKey
		var value wire.AuditEventValue
		if err = key.ReadFrom(rec.Key); err == nil {
			err = value.ReadFrom(rec.Value)
		}
		out.Kind = mirrorstate.RecordAudit
		out.Mirror = key.MirrorName
		out.At = key.EventID
		out.Event = value.Event
	default:
		return out, fmt.Errorf("%w: %d", errUnknownRecord, kind)
	}
	out.Cause = headerValue(rec, wire.HeaderCause)
	out.Principal = headerValue(rec, wire.HeaderPrincipal)
	out.RequestID = headerValue(rec, wire.HeaderRequestID)
	return out, err
}

func decodeState(rec batch.Record, out *mirrorstate.Record) error {
	key := wire.NewMirrorPartitionStateKey()
	if err := key.ReadFrom(rec.Key); err != nil {
		return err
	}
	out.Mirror = key.MirrorName
	out.Kind = mirrorstate.RecordStatesTombstone
	if rec.Value == nil {
		return nil
	}
	v := wire.NewMirrorPartitionStateValue()
	if err := v.ReadFrom(rec.Value); err != nil {
		return err
	}
	out.Kind = mirrorstate.RecordState
	out.Partition = messages.TopicPartition{Topic: v.TopicName, Partition: v.Partition}
	s := messages.UnknownPartitionState()
	s.State = messages.State(v.State)
	s.Previous = messages.State(v.PreviousState)
	s.RetryAttempt = v.RetryAttempt
	s.Error = headerValue(rec, wire.HeaderError)
	s.Hold = messages.Hold(headerValue(rec, headerHold))
	s.Unreachable = headerValue(rec, headerUnreachable) == "true"
	s.Forced = messages.ForcedRecovery{
		Hold:      messages.Hold(headerValue(rec, headerForcedHold)),
		Principal: headerValue(rec, headerForcedBy),
	}
	if n := parseNumbers(headerValue(rec, wire.HeaderTruncation)); n != nil {
		s.TruncatedRecords = n["records"]
		s.TruncatedBytes = n["bytes"]
		s.TruncatedFrom = n["from"]
		s.TruncatedTo = n["to"]
	}
	if n := parseNumbers(headerValue(rec, wire.HeaderGap)); n != nil {
		s.GapFrom = n["from"]
		s.GapTo = n["to"]
		s.GapAtMillis = n["at"]
	}
	if n := parseNumbers(headerValue(rec, headerWriter)); n != nil {
		s.LeaderEpoch = int32(n["epoch"])
		s.WriteNumber = n["number"]
	}
	if created, err := strconv.ParseInt(headerValue(rec, headerCreated), 10, 64); err == nil {
		out.Created = created
	}
	s.Progress = parseProgress(headerValue(rec, headerProgress))
	out.State = s
	return nil
}

func decodeEpochs(rec batch.Record, out *mirrorstate.Record) error {
	key := wire.NewLastMirrorEpochsKey()
	if err := key.ReadFrom(rec.Key); err != nil {
		return err
	}
	out.Mirror = key.MirrorName
	out.Kind = mirrorstate.RecordEpochsTombstone
	if rec.Value == nil {
		return nil
	}
	v := wire.NewLastMirrorEpochsValue()
	if err := v.ReadFrom(rec.Value); err != nil {
		return err
	}
	out.Kind = mirrorstate.RecordEpochs
	out.Epochs = map[messages.TopicPartition]int32{}
	for _, t := range v.Topics {
		for _, p := range t.Partitions {
			out.Epochs[messages.TopicPartition{Topic: t.Name, Partition: p.PartitionIndex}] = p.LastMirrorEpoch
		}
	}
	return nil
}

func headerValue(rec batch.Record, key string) string {
	v, _ := rec.Header(key)
	return string(v)
}

// parseNumbers parses text like "a=1 b=2". It returns nil if the text is empty or malformed.
func parseNumbers(text string) map[string]int64 {
	if text == "" {
		return nil
	}
	out := map[string]int64{}
	for field := range strings.FieldsSeq(text) {
		name, value, ok := strings.Cut(field, "=")
		n, err := strconv.ParseInt(value, 10, 64)
		if !ok || err != nil {
			return nil
		}
		out[name] = n
	}
	return out
}

// formatProgress encodes progress for record headers and coordinator requests.
func formatProgress(p messages.Progress) string {
	if p.Version == 0 {
		return ""
	}
	text := fmt.Sprintf("version=%d source=%d seen=%d end=%d complete=%d stopped=%d local=%d copying=%d risk=%d "+
		"covered=%d epoch=%d",
		p.Version, p.SourceOffset, p.SeenAt, p.End, p.CompleteAt, p.StoppedAt, p.LocalWritesFrom, p.CopyStartedAt,
		p.CompactionRiskAt, p.CoveredAt, p.CompleteEpoch)
	if p.PeakRate != 0 {
		text += fmt.Sprintf(" rate=%d", p.PeakRate)
	}
	if p.MissedRetentionMillis != 0 {
		text += fmt.Sprintf(" missed=%d", p.MissedRetentionMillis)
	}
	if p.Jump.Size() != 0 {
		text += fmt.Sprintf(" jump-from=%d jump-to=%d", p.Jump.From, p.Jump.To)
	}
	if p.GroupsUnmoved {
		text += " unmoved=1"
	}
	if p.DueStart != 0 {
		text += fmt.Sprintf(" due-start=%d", p.DueStart)
	}
	if p.Gap.Size() != 0 {
		text += fmt.Sprintf(" gap-from=%d gap-to=%d", p.Gap.From, p.Gap.To)
	}
	if p.PointAt != 0 {
		text += fmt.Sprintf(" point=%d copied=%d undone=%d", p.PointAt, p.CopiedEnd, p.RolledBack)
	}
	return text + formatReplacement(p.Replacement)
}

func formatReplacement(r messages.Replacement) (text string) {
	if r.Since != 0 || r.HeldEnd != 0 {
		text = fmt.Sprintf(" replaced=%d replaced-from=%d replaced-to=%d held=%d", r.Since, r.Start, r.End, r.HeldEnd)
	}
	flag := func(name string, set bool) {
		if set {
			text += " " + name + "=1"
		}
	}
	flag("reversed", r.Reversed)
	flag("compacted", r.Compacted)
	flag("incomplete", r.Incomplete)
	return text
}

func parseProgress(text string) messages.Progress {
	n := parseNumbers(text)
	return messages.Progress{
		Version: n["version"], SourceOffset: n["source"], SeenAt: n["seen"], End: n["end"],
		CompleteAt: n["complete"], StoppedAt: n["stopped"], LocalWritesFrom: n["local"], PointAt: n["point"],
		CopyStartedAt: n["copying"], CompactionRiskAt: n["risk"], CoveredAt: n["covered"],
		CompleteEpoch: int32(n["epoch"]),
		CopiedEnd:     n["copied"], RolledBack: n["undone"], MissedRetentionMillis: n["missed"],
		PeakRate: n["rate"], Jump: messages.OffsetJump{From: n["jump-from"], To: n["jump-to"]},
		GroupsUnmoved: n["unmoved"] != 0,
		DueStart:      n["due-start"], Gap: messages.OffsetJump{From: n["gap-from"], To: n["gap-to"]},
		Replacement: messages.Replacement{
			Since: n["replaced"], Start: n["replaced-from"], End: n["replaced-to"], HeldEnd: n["held"],
			Reversed: n["reversed"] != 0, Compacted: n["compacted"] != 0, Incomplete: n["incomplete"] != 0,
		},
	}
}
