package replica

import (
	"context"
	"maps"
	"slices"
	"sync"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// Creating or deleting thousands of logs takes seconds, and metadata images are applied in order. A
// failover needs no log to be created or deleted, so the changes to stopped mirror topics overtake
// that work: stopLoop claims their new leader epochs, and gives subscribers the last applied image
// with only those topics replaced. The other loops still process every change afterwards.

// announcements orders the notifications of subscribers by claimLoop and stopLoop.
type announcements struct {
	mu    sync.Mutex      // held while subscribers are called
	image *metadata.Image // the last image that subscribers received, or nil
	// ahead has the stopped topics that subscribers received from an image that is not applied yet.
	// They replace their versions in older images, which would otherwise undo the stop.
	ahead map[string]topicVersion
}

// topicVersion is a topic as of a metadata offset.
type topicVersion struct {
	topic  *metadata.Topic
	offset int64
}

// advanceLocked sets a.image to img with the topics that subscribers already know from a newer image.
func (a *announcements) advanceLocked(img *metadata.Image) {
	maps.DeleteFunc(a.ahead, func(_ string, v topicVersion) bool { return v.offset <= img.Offset() })
	var newer []*metadata.Topic
	for _, v := range a.ahead {
		newer = append(newer, v.topic)
	}
	a.image = img.WithTopics(newer)
}

// changedStoppedTopics returns the stopped topics of img that subscribers have yet to receive and that
// need no replica to be opened or to resign. all is false if that omits a newly stopped topic.
func (a *announcements) changedStoppedTopics(img *metadata.Image) (topics map[string]struct{}, all bool) {
	a.mu.Lock()
	known := a.image
	a.mu.Unlock()
	if known == nil || known.Offset() >= img.Offset() {
		return nil, false
	}
	topics, all = make(map[string]struct{}), true
	for _, t := range img.Topics() {
		if t.Desired != messages.DesiredStopped {
			continue
		}
		switch old := known.Topic(t.Name); {
		case old == t:
		case old == nil || old.Key(0) != t.Key(0) || old.Mirror != t.Mirror:
			all = false
		case slices.EqualFunc(old.Partitions, t.Partitions, func(a, b metadata.Partition) bool { return a.Leader == b.Leader }):
			topics[t.Name] = struct{}{}
		case old.Desired != messages.DesiredStopped:
			all = false
		}
	}
	return topics, all
}

func (rs *Replicas) wakeStopLoop() {
	select {
	case rs.stopsWake <- struct{}{}:
	default:
	}
}

// stopLoop applies the changes to stopped mirror topics without waiting for earlier changes to other
// topics.
func (rs *Replicas) stopLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-rs.stopsWake:
		}
		rs.work.Lock()
		img := rs.newest
		rs.work.Unlock()
		topics, all := rs.announced.changedStoppedTopics(img)
		if len(topics) > 0 {
			rs.claimTopics(ctx, img, topics)
			if ctx.Err() != nil {
				return
			}
			rs.announceStops(img, topics)
		}
		rs.work.Lock()
		if all && !rs.closed {
			rs.stopsDone = img.Offset()
			rs.signalProgressLocked()
		}
		rs.work.Unlock()
	}
}

// announceStops notifies subscribers of the given topics of img, unless they have received img by now.
func (rs *Replicas) announceStops(img *metadata.Image, topics map[string]struct{}) {
	a := &rs.announced
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.image.Offset() >= img.Offset() {
		return
	}
	for name := range topics {
		a.ahead[name] = topicVersion{topic: img.Topic(name), offset: img.Offset()}
	}
	rs.announceLocked(a.image, topics, true)
}

// WaitStopsApplied is like WaitApplied, but waits only for the stops of mirror topics up to the given
// offset. The logs of other topics may still be being created or deleted.
func (rs *Replicas) WaitStopsApplied(ctx context.Context, offset int64) error {
	return rs.waitFor(ctx, offset, func() int64 { return max(rs.done, rs.stopsDone) })
}
