// Package mirrorstate is the state machine of the mirror coordinator, which stores partition
// states and last mirror epochs in __mirror_state.
//
// Start with [Shard]. Its owner turns writes into a [Plan], appends the plan's records to the log
// and then commits the plan. Commit and replay apply the same records, so they produce the same
// state. The package does no I/O.
package mirrorstate

import (
	"fmt"
	"maps"
	"slices"

	"kagami/fsm"
	"kagami/messages"
)

// RecordKind identifies the type of a __mirror_state record.
type RecordKind int8

// The record types of KIP-1279 and their tombstones.
const (
	RecordState           RecordKind = iota + 1 // The MirrorPartitionState of one partition.
	RecordEpochs                                // The LastMirrorEpochs of an entire mirror.
	RecordStatesTombstone                       // Deletes a mirror's partition states.
	RecordEpochsTombstone                       // Deletes a mirror's last mirror epochs.
	RecordPoint                                 // The consistent point of an entire mirror, or its tombstone. A Kagami extension.
	RecordHistory                               // One record of a mirror's history of restore points, or its tombstone. A Kagami extension.
	RecordAudit                                 // An event of the audit trail, which changes no state. A Kagami extension.
)

// String returns a short lowercase name.
func (k RecordKind) String() string {
	switch k {
	case RecordState:
		return "state"
	case RecordEpochs:
		return "epochs"
	case RecordStatesTombstone:
		return "states tombstone"
	case RecordEpochsTombstone:
		return "epochs tombstone"
	case RecordPoint:
		return "point"
	case RecordHistory:
		return "restore point"
	case RecordAudit:
		return "audit event"
	default:
		return fmt.Sprintf("RecordKind(%d)", int8(k))
	}
}

// Record is a decoded __mirror_state record. Fields that KIP-1279's schemas lack, such as
// diagnostics and audit data, are encoded as record headers.
type Record struct {
	Kind   RecordKind
	Mirror string

	Partition messages.TopicPartition // The partition that a RecordState record describes.
	State     messages.PartitionState // The value of a RecordState record. Its last mirror epoch is not set.
	Created   int64                   // Metadata offset of the topic's creation, or NoOffset.

	Epochs map[messages.TopicPartition]int32 // The last mirror epochs in a RecordEpochs record. Must not be modified.

	Point []byte // The encoded value of a RecordPoint or RecordHistory record, or nil for its tombstone.
	At    int64  // The key of a RecordHistory or RecordAudit record within its mirror.
	Event string // The value of a RecordAudit record, as JSON.

	Cause, Principal, RequestID string
}

// Result is the coordinator's response to one [fsm.Write]. Previous and Attempt are the values
// stored after the write.
type Result struct {
	Err      error
	Previous messages.State
	Attempt  int16
}

// Plan holds the records to append for a batch of writes, and the results to return once those
// records are stored.
type Plan struct {
	Records []Record
	Results []Result // The result of each write, in the order of the writes.
}

// entry is the stored state of one partition.
type entry struct {
	state   messages.PartitionState // Excludes the last mirror epoch, which is kept in mirrorStates.epochs.
	created int64
}

type mirrorStates struct {
	states  map[messages.TopicPartition]entry
	epochs  map[messages.TopicPartition]int32 // The last mirror epochs.
	point   []byte
	history map[int64][]byte
}

// Shard is the in-memory state of one __mirror_state partition, built by applying its records in
// order. It is not safe for concurrent use.
//
// When a mirror partition's leader reads its state, the shard sets a barrier: it rejects writes with
// an older leader epoch or sequence number than the read. A delayed write thus cannot change what
// the leader has read. Barriers are lost when the coordinator restarts or moves, so each coordinator
// instance has a unique ID, its ticket. A write with another instance's ticket is rejected, which
// makes the leader read again and set a new barrier.
type Shard struct {
	mirrors  map[string]*mirrorStates
	ticket   int64
	barriers map[partitionKey]barrier
}

// barrier records a leader's latest read, so that writes sent before that read can be rejected.
// readNumber is the read's sequence number, and later writes need a sequence number above
// writeFloor.
type barrier struct {
	epoch                  int32
	readNumber, writeFloor int64
	// created is the topic's creation offset in the metadata log. If the topic is recreated, the
	// offset differs, and this barrier is ignored.
	created int64
}

// NewShard returns an empty shard. ticket must differ for each coordinator instance. A ticket of 0
// disables the ticket check.
func NewShard(ticket int64) *Shard {
	return &Shard{mirrors: map[string]*mirrorStates{}, ticket: ticket, barriers: map[partitionKey]barrier{}}
}

// Ticket identifies this coordinator instance. Leaders receive it in read responses and send it
// back with their writes.
func (s *Shard) Ticket() int64 { return s.ticket }

// barrierJump is how many sequence numbers the shard skips when a leader's read is numbered no higher
// than an earlier request. Writes up to the highest known number plus barrierJump are then rejected.
// The value exceeds the number of writes that an earlier leader can have in flight.
const barrierJump = 1 << 12

// Read is like [Shard.Get], but also makes the shard reject writes that were sent before this read.
// epoch and number are the reader's leader epoch and request sequence number. The reader's later
// writes need sequence numbers above the returned WriteNumber. A retried read returns the same
// result.
//
// Read must not be called between [Shard.Plan] and [Shard.Commit], because the planned writes could
// no longer be rejected.
func (s *Shard) Read(
	mirror string, tp messages.TopicPartition, created int64, epoch int32, number int64,
) messages.PartitionState {
	out := s.Get(mirror, tp, created)
	k := partitionKey{mirror, tp}
	b, ok := s.barriers[k]
	ok = ok && !topicWasRecreated(b.created, created)
	isFormerLeader := (ok && epoch < b.epoch) || epoch < out.LeaderEpoch
	switch {
	case epoch == messages.NoEpoch || isFormerLeader:
		// The reader is not the current partition leader, so its read must not cause the leader's
		// writes to be rejected.
		return out
	case ok && epoch == b.epoch && number == b.readNumber:
		// This read is a retry of the latest one, which has already blocked older writes.
	default:
		// Find the highest write sequence number that is known to be in use. The numbers continue
		// across leaders, so start from that of the last stored write.
		known := out.WriteNumber
		if ok {
			known = max(known, b.writeFloor)
		}
		b = barrier{epoch: epoch, readNumber: number, writeFloor: number, created: created}
		if number <= known {
			b.writeFloor = known + barrierJump
		}
		s.barriers[k] = b
	}
	out.WriteNumber = max(out.WriteNumber, b.writeFloor)
	return out
}

// checkBarrier rejects a write that was sent before the partition's latest read, or whose sender read
// the state from a different coordinator instance.
func (s *Shard) checkBarrier(k partitionKey, w fsm.Write) error {
	if w.Ticket != 0 && s.ticket != 0 && w.Ticket != s.ticket {
		return fmt.Errorf("%w: the coordinator changed since the state was read", messages.ErrInvalidMirrorStates)
	}
	b, ok := s.barriers[k]
	hasBarrier := ok && !topicWasRecreated(b.created, w.Created)
	switch {
	case !hasBarrier || w.LeaderEpoch == messages.NoEpoch || w.LeaderEpoch > b.epoch:
		return nil
	case w.LeaderEpoch < b.epoch:
		return fmt.Errorf("%w: write has leader epoch %d, but the state was read in epoch %d",
			messages.ErrFencedLeaderEpoch, w.LeaderEpoch, b.epoch)
	case w.Number <= b.writeFloor:
		return fmt.Errorf("%w: write %d was superseded by read %d",
			messages.ErrInvalidMirrorStates, w.Number, b.writeFloor)
	}
	return nil
}

func (s *Shard) getOrCreateMirror(name string) *mirrorStates {
	m := s.mirrors[name]
	if m == nil {
		m = &mirrorStates{states: map[messages.TopicPartition]entry{}, history: map[int64][]byte{}}
		s.mirrors[name] = m
	}
	return m
}

// Apply updates the shard with one record. An error means that the record is corrupt. The partition
// that the record describes then has no state, and the rest of the shard stays valid.
func (s *Shard) Apply(r Record) error {
	switch r.Kind {
	case RecordState:
		return s.applyState(r)
	case RecordEpochs:
		s.getOrCreateMirror(r.Mirror).epochs = maps.Clone(r.Epochs)
		s.removeMirrorIfEmpty(r.Mirror)
	case RecordPoint:
		s.getOrCreateMirror(r.Mirror).point = r.Point
		s.removeMirrorIfEmpty(r.Mirror)
	case RecordHistory:
		history := s.getOrCreateMirror(r.Mirror).history
		history[r.At] = r.Point
		if r.Point == nil {
			delete(history, r.At)
		}
		s.removeMirrorIfEmpty(r.Mirror)
	case RecordStatesTombstone:
		if m := s.mirrors[r.Mirror]; m != nil {
			m.states = map[messages.TopicPartition]entry{}
			s.removeMirrorIfEmpty(r.Mirror)
		}
	case RecordEpochsTombstone:
		if m := s.mirrors[r.Mirror]; m != nil {
			m.epochs = nil
			s.removeMirrorIfEmpty(r.Mirror)
		}
	case RecordAudit:
	default:
		return fmt.Errorf("%w: record of kind %s", messages.ErrInvalidRequest, r.Kind)
	}
	return nil
}

func (s *Shard) removeMirrorIfEmpty(mirror string) {
	if m := s.mirrors[mirror]; m != nil && len(m.states) == 0 && len(m.epochs) == 0 && m.point == nil &&
		len(m.history) == 0 {
		delete(s.mirrors, mirror)
	}
}

func (s *Shard) applyState(r Record) error {
	m := s.getOrCreateMirror(r.Mirror)
	st := r.State
	if !st.State.Storable() || (st.Previous != messages.StateUnknown && !st.Previous.Storable()) {
		delete(m.states, r.Partition)
		s.removeMirrorIfEmpty(r.Mirror)
		return fmt.Errorf("state record of %s in mirror %s has an invalid state code: state %d, previous %d",
			r.Partition, r.Mirror, int8(st.State), int8(st.Previous))
	}
	st.RetryAttempt = max(st.RetryAttempt, 0)
	st.LastMirrorEpoch = messages.NoEpoch
	if fsm.ReplacesLastMirrorEpoch(st) {
		delete(m.epochs, r.Partition)
	}
	m.states[r.Partition] = entry{state: st, created: r.Created}
	return nil
}

// Get returns the stored state of a partition. created is the metadata offset of the topic's
// creation, or NoOffset if unknown. State from a deleted topic of the same name is ignored.
func (s *Shard) Get(mirror string, tp messages.TopicPartition, created int64) messages.PartitionState {
	out := messages.UnknownPartitionState()
	m := s.mirrors[mirror]
	if m == nil {
		return out
	}
	e, ok := m.states[tp]
	if ok && topicWasRecreated(e.created, created) {
		return out
	}
	if ok {
		out = e.state
	}
	out.LastMirrorEpoch = messages.NoEpoch
	if lastMirrorEpoch, ok := m.epochs[tp]; ok {
		out.LastMirrorEpoch = lastMirrorEpoch
	}
	return out
}

func topicWasRecreated(a, b int64) bool {
	return a != messages.NoOffset && b != messages.NoOffset && a != b
}

// Epochs returns a new map with the last mirror epochs of a mirror.
func (s *Shard) Epochs(mirror string) map[messages.TopicPartition]int32 {
	if m := s.mirrors[mirror]; m != nil {
		return maps.Clone(m.epochs)
	}
	return nil
}

// Point returns a mirror's encoded consistent point, or nil if it has none.
func (s *Shard) Point(mirror string) []byte {
	if m := s.mirrors[mirror]; m != nil {
		return m.point
	}
	return nil
}

// History returns a new map with the records of a mirror's history of restore points, whose values must not be
// modified.
func (s *Shard) History(mirror string) map[int64][]byte {
	if m := s.mirrors[mirror]; m != nil {
		return maps.Clone(m.history)
	}
	return nil
}

// Mirrors returns the sorted names of the mirrors that have stored data.
func (s *Shard) Mirrors() []string { return slices.Sorted(maps.Keys(s.mirrors)) }

// Partitions returns the sorted partitions that have a state or a last mirror epoch.
func (s *Shard) Partitions(mirror string) []messages.TopicPartition {
	m := s.mirrors[mirror]
	if m == nil {
		return nil
	}
	partitions := slices.AppendSeq(slices.Collect(maps.Keys(m.states)), maps.Keys(m.epochs))
	slices.SortFunc(partitions, messages.TopicPartition.Compare)
	return slices.Compact(partitions)
}

// Commit updates the in-memory state with the records of a [Plan], once they are in the log. Only
// the most recently created Plan may be committed.
func (s *Shard) Commit(p Plan) {
	for _, r := range p.Records {
		// Planned records were already validated, so Apply cannot fail.
		_ = s.Apply(r)
	}
}
