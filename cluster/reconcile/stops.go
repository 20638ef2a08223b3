package reconcile

import (
	"context"
	"slices"

	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Creating or deleting thousands of logs takes seconds, and metadata images are applied in order. A
// failover needs no log to be created or deleted, so the changes to stopped mirror topics overtake
// that work: stopLoop claims their new leader epochs, and gives subscribers the last applied image
// with only those topics replaced. The other loops still process every change afterwards.

// changedStoppedTopics returns the stopped topics of img that subscribers have yet to receive and that
// need no replica to be opened or to resign. all is false if that omits a newly stopped topic.
func (a *announcements) changedStoppedTopics(img *metadata.Image) (topics map[string]struct{}, all bool) {
	a.mu.Lock()
	known := a.image
	a.mu.Unlock()
	if known == nil || known.Offset() >= img.Offset() {
		return nil, false
	}
	topics = make(map[string]struct{})
	all = true
	for _, t := range img.Topics() {
		if t.Desired != messages.DesiredStopped {
			continue
		}
		switch old := known.Topic(t.Name); {
		case old == t:
		case old == nil || old.Key(0) != t.Key(0) || old.Mirror != t.Mirror:
			all = false
		case slices.EqualFunc(old.Partitions, t.Partitions, func(a, b metadata.Partition) bool {
			return a.Leader == b.Leader
		}):
			topics[t.Name] = struct{}{}
		case old.Desired != messages.DesiredStopped:
			all = false
		}
	}
	return topics, all
}

// stopLoop applies the changes to stopped mirror topics without waiting for earlier changes to other
// topics.
func (r *Reconciler) stopLoop(ctx context.Context) {
	for wakeup.Receive(ctx, r.stopsWake) {
		img := r.images.peek()
		topics, all := r.announced.changedStoppedTopics(img)
		if len(topics) > 0 {
			r.claimTopics(ctx, img, topics)
			if ctx.Err() != nil {
				return
			}
			r.announced.announceStops(img, topics)
		}
		if all {
			r.progress.advance(func(at *offsets) { at.stops = img.Offset() })
		}
	}
}

// announceStops notifies subscribers of the given topics of img, unless they have received img by now.
func (a *announcements) announceStops(img *metadata.Image, topics map[string]struct{}) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.image.Offset() >= img.Offset() {
		return
	}
	for name := range topics {
		a.ahead[name] = topicVersion{topic: img.Topic(name), offset: img.Offset()}
	}
	a.announceLocked(a.image, topics, true)
}
