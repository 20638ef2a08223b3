package feed

import (
	"maps"
	"math"
	"slices"
	"time"

	"kagami/messages"
	"kagami/messages/targets"
)

const (
	// originalsInterval is how often [messages.OriginalsGroup] is read back.
	originalsInterval = 30 * time.Second
	// In each timesInterval, the stored time of the last complete sync cycle is updated for up to timesAtOnce topics.
	// The other topics keep an earlier time until their turn.
	timesInterval = time.Second
	timesAtOnce   = 100
	// originalsAtOnce limits the topics in one commit.
	originalsAtOnce = 2000
)

// originals tracks the values that kagami target promote needs, which are stored on the target in
// [messages.OriginalsGroup].
type originals struct {
	known           map[messages.TopicID]original // nil until the group has been read
	readAt, timesAt time.Time
	deleted         bool
}

type original struct {
	targets.Original
	storedAt time.Time // when this feed last stored the value, or zero
}

// marksIncomplete reports whether the target is known to have stored that its copy of a topic is incomplete.
func (o *originals) marksIncomplete(t topic) bool {
	return o.known != nil && o.known[t.there.ID].CompleteAt == 0
}

// completeAt returns a Unix time in milliseconds, or 0. The target has all records that the source committed to the
// topic before that time.
func (f *Feed) completeAt(t topic) int64 {
	if t.stored.Taken {
		return 0
	}

	at := int64(math.MaxInt64)
	for tp := range t.partitions {
		part := f.partitions[partitionKey{t.there.ID, tp.Partition}]
		if part == nil || part.cycle == nil || !t.isOurs() {
			return 0
		}
		at = min(at, part.cycle.CompleteAt)
	}
	return at
}

func (p *pass) syncOriginals() {
	o := &p.originals
	topics := slices.Collect(p.topicsThat(topic.isManaged))
	// The first read must not wait for the guest, which waits for that read; see startGuest.
	awaitsGuest := p.registered && !p.live && o.known != nil
	if !p.Stored.Feeds() || len(topics) == 0 || awaitsGuest {
		return
	}

	if o.known == nil || p.Now.Sub(o.readAt) >= originalsInterval {
		p.readOriginals(topics)
		return
	}

	a := &StoreOriginals{Originals: map[string]targets.Original{}, IDs: map[string]messages.TopicID{}}
	slices.SortStableFunc(topics, func(a, b topic) int {
		return o.known[a.there.ID].storedAt.Compare(o.known[b.there.ID].storedAt)
	})
	for _, t := range topics {
		stored := o.known[t.there.ID]
		next := p.original(t)

		hasOtherConfigs := !maps.Equal(stored.Configs, next.Configs) || !maps.Equal(stored.Retention, next.Retention)
		hasOtherCopy := stored.Unchanged != next.Unchanged || (stored.CompleteAt == 0) != (next.CompleteAt == 0)
		differs := stored.Guest != next.Guest || stored.Deleted != next.Deleted || hasOtherConfigs || hasOtherCopy
		isOld := p.Now.Sub(stored.storedAt) >= recommitInterval
		isLater := next.CompleteAt > stored.CompleteAt && p.Now.Sub(o.timesAt) >= timesInterval

		storesValue := (differs || isOld) && len(a.IDs) < originalsAtOnce
		storesTime := isLater && len(a.IDs) < timesAtOnce
		if storesValue || storesTime {
			a.Originals[t.Name] = next
			a.IDs[t.Name] = t.there.ID
		}
	}

	if len(a.IDs) == 0 || !p.isFree(laneOriginals) {
		return
	}
	p.start(laneOriginals, a, func(now time.Time) {
		if a.Err != nil {
			return
		}
		if len(a.ByTopic) < len(a.IDs) { // the retries of one topic must not postpone the times of the others
			o.timesAt = now
		}
		for name, id := range a.IDs {
			if a.succeededFor(name) {
				o.known[id] = original{a.Originals[name], now}
			}
		}
	})
}

// original returns what the target must have stored about a topic.
func (p *pass) original(t topic) targets.Original {
	o := targets.Original{Guest: p.guestID, Mirror: p.Stored.Mirror, Configs: map[string]string{}, Deleted: t.Deleted}
	if t.adopted != nil && p.adoption.catchesUp {
		o.Configs = t.adopted.Replaced
		o.Retention = t.adopted.Retention
		o.Unchanged = p.originals.known[t.there.ID].Unchanged
		return o
	}

	if (t.adopted != nil || t.stored.Taken) && messages.HasRetentionHold(t.there.Configs) {
		o.Retention = messages.RetentionOf(p.configs(t))
	}
	if !t.stored.Taken { // a promotion must not make it writable beside this cluster
		o.CompleteAt = max(p.originals.known[t.there.ID].CompleteAt, p.completeAt(t))
	}

	configs := p.configs(t)
	for key := range targetLock {
		if value, set := configs[key]; set {
			o.Configs[key] = value
		}
	}
	return o
}

func (p *pass) readOriginals(topics []topic) {
	if !p.isFree(laneOriginals) {
		return
	}

	o := &p.originals
	a := &ReadOriginals{}
	guest := p.guestID
	p.start(laneOriginals, a, func(now time.Time) {
		if a.Err != nil {
			return
		}
		known := map[messages.TopicID]original{}
		for _, t := range topics {
			if read := a.Originals[t.Name]; read.Guest == guest {
				known[t.there.ID] = original{read, o.known[t.there.ID].storedAt}
			}
		}
		o.known = known
		o.readAt = now
	})
}
