package history

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/persistence/metadata/changes"
)

// Row is the state of one partition at a point in time.
type Row struct {
	Topic     string
	Partition int32
	messages.PartitionState
	Since   int64            // when the partition entered its state, in Unix ms; 0 if unknown
	Desired messages.Desired // the state that the operator requested for the topic
}

// moment collects what a mirror was like at one time. The metadata log may begin later, so the first later change of
// each topic says what it was. The others have stayed as they are.
type moment struct {
	millis int64
	states *stateReplay    // nil until the replay passes the time
	image  *metadata.Image // likewise; it is a later one if the metadata log begins later

	hasPassed bool                           // a later audit event has been seen
	topics    map[string]messages.Membership // those that have changed since
	existed   *bool                          // nil unless the mirror has been created or deleted since
}

func (m *moment) beforeStateBatch(h *History) {
	if m.states == nil && h.states.latest > m.millis {
		m.states = h.replay.freeze()
	}
}

func (m *moment) beforeMetadataBatch(h *History) {
	if m.image == nil && h.metadata.latest > m.millis {
		m.image = h.trail.image
	}
}

func (m *moment) add(e Event) error {
	m.hasPassed = m.hasPassed || (e.Log == LogMetadata && e.Millis > m.millis)
	if !m.hasPassed {
		return nil
	}
	if _, isKnown := m.topics[e.Topic]; !isKnown && e.change.Was != nil {
		m.topics[e.Topic] = *e.change.Was
	}
	if m.existed == nil && (e.Kind == messages.AuditCreated || e.Kind == messages.AuditDeleted) {
		m.existed = new(e.Kind == messages.AuditDeleted)
	}
	return nil
}

// StateAt reads both logs and returns the partition states at the given Unix time in milliseconds. It fails with
// [ErrNoSuchTime] or [ErrUnknownMirror] if they cannot be determined.
func (h *History) StateAt(ctx context.Context, millis int64) ([]Row, error) {
	m := &moment{millis: millis, topics: map[string]messages.Membership{}}
	h.moment = m
	if err := h.EmitUnreadEvents(ctx, m.add); err != nil {
		return nil, err
	}
	if err := h.CheckMirrorExists(); err != nil {
		return nil, err
	}
	present := h.trail.image
	existed := *cmp.Or(m.existed, new(present.Mirror(h.mirror) != nil))
	switch {
	case h.replay.completeFrom > millis:
		return nil, fmt.Errorf("%w: the history is complete only from %s, because %s",
			ErrNoSuchTime, FormatTime(h.replay.completeFrom), compactedText)
	case h.first > millis:
		return nil, fmt.Errorf("%w: the history of mirror %s begins at %s",
			ErrNoSuchTime, h.mirror, FormatTime(h.first))
	case !existed:
		return nil, fmt.Errorf("%w: mirror %s did not exist then", ErrNoSuchTime, h.mirror)
	}
	for _, t := range present.TopicsOfMirror(h.mirror) {
		if _, hasChanged := m.topics[t.Name]; !hasChanged {
			m.topics[t.Name] = changes.MembershipOf(t, h.mirror)
		}
	}
	rows := cmp.Or(m.states, h.replay).rows(m.topics)
	if !h.metadata.hasGaps || (h.metadata.first != 0 && h.metadata.first <= millis) {
		raiseEpochs(rows, cmp.Or(m.image, present))
	}
	return rows, nil
}

// rows returns every partition of the topics, as the coordinator would report it.
func (s *stateReplay) rows(topics map[string]messages.Membership) (out []Row) {
	for _, name := range slices.Sorted(maps.Keys(topics)) {
		t := topics[name]
		for i := range t.Partitions {
			tp := messages.TopicPartition{Topic: name, Partition: i}
			r := Row{
				Topic:          name,
				Partition:      i,
				PartitionState: s.shard.Get(s.mirror, tp, t.CreatedAt),
				Desired:        t.Desired,
			}
			if r.State != messages.StateUnknown {
				r.Since = s.since[tp]
			}
			out = append(out, r)
		}
	}
	return out
}

// raiseEpochs accounts for the leader epochs that have no state record, as after a crash.
func raiseEpochs(rows []Row, image *metadata.Image) {
	for i, r := range rows {
		if t := image.Topic(r.Topic); t != nil && int(r.Partition) < len(t.Partitions) {
			rows[i].LeaderEpoch = max(r.LeaderEpoch, t.Partitions[r.Partition].LeaderEpoch)
		}
	}
}
