package locate

// Applications that have moved to this cluster create topics here, which belong to no mirror. This file says which of
// them return with the others. See docs/design/return.md#topics-that-join.

import (
	"cmp"
	"math"
	"slices"

	"kagami/fsm/cycle"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// JoiningNext returns the sorted topics of no mirror that a new return of the mirror includes, unless its options leave
// them out. positions is the result of [Mirror].
func JoiningNext(image *metadata.Image, mirror string, positions cycle.Positions) (names []string) {
	movedAt := int64(math.MaxInt64)
	for _, name := range positions.In(cycle.OnKagami, cycle.Split) {
		if !positions[name].Has(cycle.Retired) {
			t := image.Topic(name)
			movedAt = min(movedAt, cmp.Or(t.Stop.MetadataOffset, t.MirroredSince()))
		}
	}
	if movedAt == math.MaxInt64 {
		return nil
	}

	selects := selectorOf(image, mirror)
	own, _ := image.Mirror(mirror).Patterns().Compile() // the controller has checked the patterns
	for _, t := range Unattached(image, -1) {
		isResumed := image.Return(mirror).Topic(t).Name != "" && !own.Exclude.Match(t.Name)
		if isResumed || (t.CreatedAt > movedAt && selects(t.Name)) {
			names = append(names, t.Name)
		}
	}
	return names
}

// Joining returns the topics that were created since the plan of the return t, and that it has yet to store as its own.
// They are sorted by name. There are none once it rejects commits, because their creation is then refused.
func Joining(image *metadata.Image, t *metadata.Target) []*metadata.Topic {
	if !t.Feeds() || t.Rejects(messages.PlainCommits) || t.Return.Fenced {
		return nil
	}
	created := Unattached(image, t.Return.PlannedAt)
	if len(created) == 0 {
		return nil
	}
	joins := WouldJoin(image, t)
	return slices.DeleteFunc(created, func(local *metadata.Topic) bool { return !joins(local.Name) })
}

// WouldJoin returns a function that reports whether a new topic belongs into the return t.
func WouldJoin(image *metadata.Image, t *metadata.Target) func(topic string) bool {
	selects := selectorOf(image, t.Mirror)
	requested, _ := messages.CompilePatterns(t.Return.Selection) // the plan has checked them
	return func(topic string) bool {
		return selects(topic) && (len(t.Return.Selection) == 0 || requested.Match(topic))
	}
}

// Unattached returns the writable topics of applications that belong to no mirror and no return, and that were created
// after a metadata offset. They are sorted by name.
func Unattached(image *metadata.Image, after int64) (topics []*metadata.Topic) {
	for _, t := range image.Topics() {
		isFree := t.Mirror == "" && t.Returning == "" && !t.IsWriteFenced()
		if isFree && t.CreatedAt > after && !messages.IsInternalTopic(t.Name) {
			topics = append(topics, t)
		}
	}
	return topics
}

// selectorOf returns a function that reports whether the patterns of a mirror select a name, and those of no other.
// The patterns of a stop do not count.
func selectorOf(image *metadata.Image, mirror string) func(topic string) bool {
	selectors := map[string]messages.TopicSelector{}
	for _, m := range image.Mirrors() {
		selectors[m.Name], _ = m.Patterns().Compile() // the controller has checked the patterns
	}
	return func(topic string) bool {
		for name, s := range selectors {
			if isSelected := s.Discovers(topic) || s.SkipsAfterStop(topic); isSelected != (name == mirror) {
				return false
			}
		}
		return len(selectors) > 0
	}
}
