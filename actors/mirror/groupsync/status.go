package groupsync

import (
	"slices"
	"time"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// Progress describes the copying of a mirror's progress on its coordinator. The times are zero if unknown.
type Progress struct {
	Horizon time.Time // the horizon, not capped at the consistent point
	// SyncBegan and SyncEnded describe the latest read of all group offsets, which may not be in effect yet.
	SyncBegan, SyncEnded time.Time
	InEffect             time.Time // the start of the latest read of all group offsets that has taken effect
}

// Progress returns the state of a mirror that this node coordinates.
func (o *Sync) Progress() (p Progress) {
	if read := o.lastWhole.Load(); read != nil {
		p = *read
	}
	if f := o.freshness.Load(); f != nil && f.topics != nil {
		p.InEffect = f.mirror
	}
	p.Horizon = *o.gate.at.Load()
	return p
}

// SyncedAt returns when the last sync without errors began or, before the first, when this node became
// the mirror's coordinator. ok is false if it is not the coordinator.
func (o *Sync) SyncedAt() (began time.Time, ok bool) {
	if f := o.freshness.Load(); f != nil {
		return f.mirror, true
	}
	return time.Time{}, false
}

// TopicSyncedAt returns when the last complete sync of a topic's offsets began. ok is false if this
// node has not synced them. t may be nil.
func (o *Sync) TopicSyncedAt(t *metadata.Topic) (began time.Time, ok bool) {
	last, ok := o.freshness.Load().lastSync(t)
	return last.began, ok
}

// IsCurrent reports whether the last successful sync copied the offsets of every active topic, after
// that topic had caught up with the source.
func (o *Sync) IsCurrent() bool {
	f := o.freshness.Load()
	return f != nil && !slices.ContainsFunc(o.host.Image().TopicsOfMirror(o.mirror), func(t *metadata.Topic) bool {
		return t.Desired == messages.DesiredActive && !o.IsTopicCurrent(t)
	})
}

// IsTopicCurrent is like [Sync.IsCurrent] for one topic. The offsets of a deleted topic are as current as they will
// ever be.
func (o *Sync) IsTopicCurrent(t *metadata.Topic) bool {
	return o.freshness.Load().isCurrent(t) || t.Start.Deletion.IsSettled()
}

func (f *offsetFreshness) isCurrent(t *metadata.Topic) bool {
	last, ok := f.lastSync(t)
	if !ok || !last.current {
		return false
	}
	// A sync from before the latest start does not count, because local consumers and a truncation may have changed the
	// offsets since.
	return t.Start.OffsetsPending == 0 || t.Start.OffsetsPending == last.topic.Start.OffsetsPending
}
