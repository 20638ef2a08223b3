package mirrorstate

import (
	"fmt"
	"maps"
	"slices"

	"kagami/fsm"
	"kagami/messages"
)

// planner builds a Plan. It tracks the changes planned so far, so that each write sees the earlier
// writes of its batch while the Shard stays unmodified.
type planner struct {
	base   *Shard
	plan   Plan
	states map[partitionKey]entry
	epochs map[string]map[messages.TopicPartition]int32 // Modifiable copies of the last mirror epochs, by mirror.
	dirty  map[string]fsm.Write                         // The last write that changed each mirror's epochs.
	order  []string
}

type partitionKey struct {
	mirror string
	tp     messages.TopicPartition
}

// Plan turns a batch of writes into records and results without changing the shard. State records
// come first, followed by at most one LastMirrorEpochs record per mirror, however many of its
// partitions are stopping.
func (s *Shard) Plan(writes []fsm.Write) Plan {
	p := &planner{
		base: s, states: map[partitionKey]entry{},
		epochs: map[string]map[messages.TopicPartition]int32{}, dirty: map[string]fsm.Write{},
	}
	for _, w := range writes {
		p.plan.Results = append(p.plan.Results, p.planWrite(w))
	}
	for _, mirror := range p.order {
		w := p.dirty[mirror]
		p.plan.Records = append(p.plan.Records, Record{
			Kind: RecordEpochs, Mirror: mirror, Epochs: p.epochs[mirror], Created: messages.NoOffset,
			Cause: w.Cause, Principal: w.Principal, RequestID: w.RequestID,
		})
	}
	return p.plan
}

func (p *planner) currentEntry(k partitionKey, created int64) entry {
	e, ok := p.states[k]
	if !ok {
		if m := p.base.mirrors[k.mirror]; m != nil {
			e, ok = m.states[k.tp]
		}
	}
	if !ok || topicWasRecreated(e.created, created) {
		u := messages.UnknownPartitionState()
		return entry{state: u, created: created}
	}
	return e
}

func (p *planner) planWrite(w fsm.Write) Result {
	k := partitionKey{w.Mirror, w.Partition}
	cur := p.currentEntry(k, w.Created)
	next, changed, drop, err := nextState(cur.state, w)
	if err == nil && !isDuplicate(cur.state, w) {
		err = p.base.checkBarrier(k, w)
	}
	if err != nil {
		return Result{
			Err:      fmt.Errorf("write state of %s: %w", w.Partition, err),
			Previous: cur.state.Previous,
			Attempt:  cur.state.RetryAttempt,
		}
	}
	if changed {
		created := w.Created
		if created == messages.NoOffset {
			created = cur.created
		}
		next.LastMirrorEpoch = messages.NoEpoch
		p.states[k] = entry{state: next, created: created}
		p.plan.Records = append(p.plan.Records, Record{
			Kind: RecordState, Mirror: w.Mirror, Partition: w.Partition, State: next, Created: created,
			Cause: w.Cause, Principal: w.Principal, RequestID: w.RequestID,
		})
		if drop {
			// No LastMirrorEpochs record is needed, because applying the STOPPING record also removes the epoch.
			delete(p.epochsOf(w.Mirror), w.Partition)
		}
	}
	if w.LastMirrorEpoch != messages.NoEpoch && !isDuplicate(cur.state, w) {
		p.setLastMirrorEpoch(w)
	}
	return Result{Previous: next.Previous, Attempt: next.RetryAttempt}
}

// epochsOf returns the planned last mirror epochs of a mirror, which the caller may modify.
func (p *planner) epochsOf(mirror string) map[messages.TopicPartition]int32 {
	if p.epochs[mirror] == nil {
		p.epochs[mirror] = map[messages.TopicPartition]int32{}
		if m := p.base.mirrors[mirror]; m != nil {
			maps.Copy(p.epochs[mirror], m.epochs)
		}
	}
	return p.epochs[mirror]
}

func (p *planner) setLastMirrorEpoch(w fsm.Write) {
	epochs := p.epochsOf(w.Mirror)
	if old, had := epochs[w.Partition]; had && old == w.LastMirrorEpoch {
		return
	}
	epochs[w.Partition] = w.LastMirrorEpoch
	if _, due := p.dirty[w.Mirror]; !due {
		p.order = append(p.order, w.Mirror)
	}
	p.dirty[w.Mirror] = w
}

// PlanDeleteMirror returns the tombstones for a deleted mirror, or an empty plan if the mirror
// has no stored data.
func (s *Shard) PlanDeleteMirror(mirror, cause string) Plan {
	if s.mirrors[mirror] == nil {
		return Plan{}
	}
	plan := Plan{Records: []Record{
		{Kind: RecordEpochsTombstone, Mirror: mirror, Created: messages.NoOffset, Cause: cause},
		{Kind: RecordStatesTombstone, Mirror: mirror, Created: messages.NoOffset, Cause: cause},
	}}
	if s.Point(mirror) != nil {
		plan.Records = append(plan.Records, Record{Kind: RecordPoint, Mirror: mirror, Created: messages.NoOffset})
	}
	for _, at := range slices.Sorted(maps.Keys(s.mirrors[mirror].history)) {
		plan.Records = append(plan.Records, Record{
			Kind:    RecordHistory,
			Mirror:  mirror,
			At:      at,
			Created: messages.NoOffset,
		})
	}
	return plan
}

// TopicLookup returns the metadata offset at which a topic was created, or false if the topic does
// not exist.
type TopicLookup func(topic string) (created int64, ok bool)

// PlanForget discards the data of deleted and recreated topics. It removes their partition states
// from memory immediately. That needs no record, because a replayed state is ignored if it belongs
// to an earlier topic of the same name. The returned plan has the records that remove the topics'
// last mirror epochs.
func (s *Shard) PlanForget(lookup TopicLookup, cause string) Plan {
	maps.DeleteFunc(s.barriers, func(k partitionKey, b barrier) bool {
		created, ok := lookup(k.tp.Topic)
		return !ok || topicWasRecreated(b.created, created)
	})
	var plan Plan
	for _, mirror := range s.Mirrors() {
		m := s.mirrors[mirror]
		gone := map[messages.TopicPartition]struct{}{}
		for tp, e := range m.states {
			if created, ok := lookup(tp.Topic); !ok || topicWasRecreated(e.created, created) {
				gone[tp] = struct{}{}
			}
		}
		for tp := range m.epochs {
			if _, ok := lookup(tp.Topic); !ok {
				gone[tp] = struct{}{}
			}
		}
		left := maps.Clone(m.epochs)
		for tp := range gone {
			delete(m.states, tp)
			delete(left, tp)
		}
		if len(left) != len(m.epochs) {
			plan.Records = append(plan.Records, Record{
				Kind: RecordEpochs, Mirror: mirror, Epochs: left, Created: messages.NoOffset, Cause: cause,
			})
		}
		s.removeMirrorIfEmpty(mirror)
	}
	return plan
}

// Stale returns the deleted mirrors for which the shard still has data. They need tombstones.
func (s *Shard) Stale(exists func(mirror string) bool) []string {
	return slices.DeleteFunc(s.Mirrors(), exists)
}
