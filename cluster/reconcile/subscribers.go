package reconcile

import (
	"maps"
	"slices"
	"sync"

	"kagami/internal/wakeup"
	"kagami/persistence/metadata"
)

// AppliedImage is a metadata image for which this node has opened or deleted its replicas and tried
// to take over its leaderships.
type AppliedImage struct {
	// Image may have a stopped mirror topic in a version that is newer than the image's offset.
	Image *metadata.Image
	// Topics names the topics created, changed or deleted since the last notification. It is nil in
	// the first notification, which applies to all topics.
	Topics map[string]struct{}
}

type subscriber struct {
	f           func(AppliedImage)
	initialized bool
}

// announcements orders the notifications of subscribers by claimLoop and stopLoop.
type announcements struct {
	mu    sync.Mutex      // held while subscribers are called
	image *metadata.Image // the last image that subscribers received, or nil
	// ahead has the stopped topics that subscribers received from an image that is not applied yet.
	// They replace their versions in older images, which would otherwise undo the stop.
	ahead map[string]topicVersion

	subsMu sync.Mutex // guards subs, so that a subscriber can cancel from its callback
	subs   []*subscriber
}

// topicVersion is a topic as of a metadata offset.
type topicVersion struct {
	topic  *metadata.Topic
	offset int64
}

// Subscribe calls f after each metadata image has been applied, in order, starting with the current
// one. By then the image's replicas are open, and this node has tried to take over the leaderships
// assigned to it. f must not block or call WaitApplied or Close. A call of f may still be running
// when cancel returns.
func (r *Reconciler) Subscribe(f func(AppliedImage)) (cancel func()) {
	a := &r.announced
	s := &subscriber{f: f}
	a.subsMu.Lock()
	defer a.subsMu.Unlock()
	a.subs = append(a.subs, s)
	wakeup.Send(r.images.wake) // the first call follows the images that are already queued
	return func() {
		a.subsMu.Lock()
		defer a.subsMu.Unlock()
		a.subs = slices.DeleteFunc(a.subs, func(o *subscriber) bool { return o == s })
	}
}

// announce calls the subscribers. If isNew is false, img was announced before, and only subscribers
// that have never been called are notified.
func (a *announcements) announce(img *metadata.Image, topics map[string]struct{}, isNew bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.announceLocked(img, topics, isNew)
}

func (a *announcements) announceLocked(img *metadata.Image, topics map[string]struct{}, isNew bool) {
	a.advanceLocked(img)
	a.subsMu.Lock()
	subs := slices.Clone(a.subs)
	a.subsMu.Unlock()
	for _, s := range subs {
		switch {
		case !s.initialized:
			s.initialized = true
			s.f(AppliedImage{Image: a.image})
		case isNew:
			s.f(AppliedImage{Image: a.image, Topics: topics})
		}
	}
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
