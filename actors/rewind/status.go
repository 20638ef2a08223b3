package rewind

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors/partition"
	"kagami/fsm/protection"
	"kagami/fsm/rewind"
	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// remainsInterval is how often the leaders are asked how many of the removed records the quarantine still has.
	remainsInterval = 10 * time.Second
	// shorterMax limits the notes about topics with a shorter reach.
	shorterMax = 5
)

// status is the outcome of a step. It is immutable.
type status struct {
	holds    holds
	findings []protection.Finding
	// reachesTo is the time of the oldest point to which all topics of the window can be rewound, or 0.
	reachesTo int64
}

func format(millis int64) string { return timefmt.Time(time.UnixMilli(millis)) }

// publish updates the handle's status if it is out of date. It returns an error only if the session has resigned.
func (s *session) publish() error {
	image := s.Image()
	if s.published == image {
		return nil
	}
	topics, changed, err := s.history.Holds()
	mi := image.Mirror(s.mirror)
	if err != nil || mi == nil {
		s.log.Debug("cannot find out what the rewind window needs", zap.Error(err))
		s.resign()
		return notCoordinator(s.mirror)
	}
	if changed {
		s.holds = holds{Version: max(s.holds.Version+1, s.Clock.Now().UnixNano()), Topics: topics}
	}
	s.warnings = slices.DeleteFunc(s.warnings, func(f protection.Finding) bool {
		return !slices.ContainsFunc(f.For, func(name string) bool {
			return image.Topic(name) != nil && image.Topic(name).Stop.RewindTo != 0
		})
	})
	next := &status{holds: s.holds}
	next.findings, next.reachesTo = s.describeWindow(image, mi)
	next.findings = slices.Concat(s.describeRemovals(mi), s.describeCompactions(image, mi), next.findings, s.warnings)
	s.handle.status.Store(next)
	s.published = image
	return nil
}

// describeWindow returns the findings about the rewind window, and the value of status.reachesTo.
func (s *session) describeWindow(
	image *metadata.Image, mi *metadata.Mirror,
) (findings []protection.Finding, reachesTo int64) {
	if image.HasFailedOver(s.mirror) {
		return nil, 0
	}
	if s.problem != nil {
		findings = append(findings, protection.Finding{
			Kind: protection.KindRewindShort,
			Risk: mi.Window() > 0,
			Text: "no new restore points are taken, because " + s.problem.Error(),
		})
	}
	if mi.Window() == 0 {
		return findings, 0
	}
	reach := s.history.Reach()
	if reach.Oldest == 0 {
		return append(findings, protection.Finding{
			Kind: protection.KindRewindShort,
			Text: "the rewind window begins once the topics have caught up",
		}), 0
	}
	findings = append(findings, protection.Finding{
		Kind: protection.KindRewind, RewindTo: time.UnixMilli(reach.Oldest).UTC(),
		Text: "the rewind window reaches back to " + format(reach.Oldest),
	})
	if s.history.ShrunkAt != 0 {
		since := time.UnixMilli(s.history.ShrunkAt)
		findings = append(findings, protection.Finding{
			Kind: protection.KindRewindShort, Risk: true, Since: since, Event: timefmt.Time(since),
			Text: "the rewind window has shrunk to save disk space; add space, or lower " + config.MirrorRewind,
		})
	}
	reachesTo = reach.Oldest
	for i, from := range slices.Backward(slices.Sorted(maps.Keys(reach.Shorter))) {
		f := protection.Finding{
			Kind: protection.KindRewindShort,
			Text: "the rewind window begins once the copy has caught up",
		}
		f.Topics = slices.DeleteFunc(reach.Shorter[from], func(name string) bool {
			t := image.Topic(name)
			return t == nil || !t.IsMirrored() || !mi.Holds(name)
		})
		if len(f.Topics) > 0 && from != 0 {
			f.Text = "can be rewound only as far as " + format(from)
			reachesTo = max(reachesTo, from)
		}
		if len(f.Topics) > 0 && (from == 0 || len(reach.Shorter)-i <= shorterMax) {
			findings = append(findings, f)
		}
	}
	return findings, reachesTo
}

// rewindCost follows the advice to rewind. That names no topics, because an application's topics must return together.
const rewindCost = " as of that time, but also removes the later records of all topics, or of those in --topics"

// describeCompactions returns a note for the newly compacted topics that the window covers, and one for the rest. They
// are no risks, because nothing tells how much the source has removed.
func (s *session) describeCompactions(image *metadata.Image, mi *metadata.Mirror) []protection.Finding {
	rest := protection.Finding{
		Kind: protection.KindCompactionEnabled,
		Text: "compaction was turned on, which removes the earlier records of each key; if that was a mistake, ",
	}
	covered := rest
	var point int64
	compacted := s.history.NewlyCompacted()
	for _, name := range slices.Sorted(maps.Keys(compacted)) {
		switch t := image.Topic(name); {
		case t == nil || !t.IsMirrored():
		case mi.Holds(name) && s.history.Covers(name, compacted[name]):
			covered.Topics = append(covered.Topics, name)
			point = protection.Earliest(point, compacted[name])
		default:
			rest.Topics = append(rest.Topics, name)
		}
	}
	covered.Text += "kagami failover --at " + format(point) + " gets them back" + rewindCost
	rest.Text += "correct cleanup.policy, and see kagami quarantine list"
	isEmpty := func(f protection.Finding) bool { return len(f.Topics) == 0 }
	return slices.DeleteFunc([]protection.Finding{covered, rest}, isEmpty)
}

// watchRemovals examines the topics in which the leaders have seen early removals. It returns an error only if the
// session has resigned.
func (s *session) watchRemovals(ctx context.Context) error {
	image := s.Image()
	now := s.Clock.Now()
	q := partition.RemainsRequest{Mirror: s.mirror, Topics: map[string]int64{}}
	var waivers protection.Waivers
	if mi := image.Mirror(s.mirror); mi != nil {
		waivers = config.MirrorValues(mi.Configs).List(config.MirrorChecksWaived)
	}
	isWatched := func(name string) bool {
		t := image.Topic(name)
		isMirrored := t != nil && t.Mirror == s.mirror && t.IsMirrored()
		return isMirrored && !waivers.Covers(protection.KindEarlyRemoval, name) &&
			!slices.Contains(waivers, string(protection.KindEarlyRemoval))
	}
	changed := s.history.Review(now.UnixMilli(),
		func(r rewind.Removal) bool { return isWatched(r.Topic) && image.Topic(r.Topic).CreatedAt == r.Created },
		func(r rewind.Removal) bool { return waivers.Has(protection.KindEarlyRemoval, format(r.Event)) })
	for topic := range s.handle.removed.Range {
		s.handle.removed.Delete(topic)
		if name, _ := topic.(string); isWatched(name) {
			q.Topics[name] = now.Add(-rewind.RemovalSpan).UnixMilli()
		}
	}
	if len(q.Topics) > 0 || now.Sub(s.remainsAt).Abs() >= remainsInterval {
		for _, r := range s.history.Removals {
			if r.WaivedAt == 0 {
				q.Topics[r.Topic] = r.At - stepInterval.Milliseconds()
			}
		}
	}
	if len(q.Topics) > 0 {
		changed = s.readRemains(ctx, image, q) || changed
	}
	if changed {
		return s.storeNotes(ctx)
	}
	return nil
}

// readRemains asks the leaders about the early removals in the topics of q, records them, and reports whether the notes
// have changed.
func (s *session) readRemains(ctx context.Context, image *metadata.Image, q partition.RemainsRequest) (changed bool) {
	reported := askLeaders(ctx, s.Config, readRemains, s.mirror, q)
	s.remains = map[string]rewind.Remains{}
	s.remainsAt = s.Clock.Now()
	s.published = nil
	for _, name := range slices.Sorted(maps.Keys(q.Topics)) {
		t := image.Topic(name)
		var partitions []rewind.Remains
		var sum rewind.Remains
		for i := range t.Partitions {
			if r, ok := reported[messages.TopicPartition{Topic: name, Partition: int32(i)}]; ok {
				partitions = append(partitions, r)
				sum.Quarantined += r.Quarantined
				sum.ExpireAt = protection.Earliest(sum.ExpireAt, r.ExpireAt)
			}
		}
		// Try again later. The partitions that did not respond may have more records left than the others have lost.
		if len(partitions) < len(t.Partitions) {
			s.handle.removed.Store(name, true)
			continue
		}
		s.remains[name] = sum
		changed = s.history.NoteRemoval(s.remainsAt.UnixMilli(), name, t.CreatedAt, partitions) || changed
	}
	return changed
}

// describeRemovals returns, for each event that is not waived, one finding for the topics that the window covers and
// one for the rest.
func (s *session) describeRemovals(mi *metadata.Mirror) (findings []protection.Finding) {
	type key struct {
		event   int64
		covered bool
	}
	var keys []key
	byKey := map[key][]rewind.Removal{}
	for _, r := range s.history.Removals {
		if r.WaivedAt != 0 {
			continue
		}
		k := key{r.Event, mi.Holds(r.Topic) && s.history.Covers(r.Topic, r.Before)}
		if byKey[k] == nil {
			keys = append(keys, k)
		}
		byKey[k] = append(byKey[k], r)
	}
	for _, k := range keys {
		f := protection.Finding{Kind: protection.KindEarlyRemoval, Risk: true, Event: format(k.event)}
		var at, before, removed, kept, expireAt int64
		known := true
		for _, r := range byKey[k] {
			remains, reported := s.remains[r.Topic]
			f.Topics = append(f.Topics, r.Topic)
			at = protection.Earliest(at, r.At)
			before = protection.Earliest(before, r.Before)
			removed += r.Offsets
			kept = kept + min(remains.Quarantined, r.Offsets)
			expireAt = protection.Earliest(expireAt, remains.ExpireAt)
			known = known && reported
		}
		f.Fix = "If an application purges the topic on purpose, run kagami waive " + string(f.Kind) + ":" + f.Topics[0]
		f.Since = time.UnixMilli(at)
		f.Text = "the source has removed more than half of the records before they had expired; "
		point := max(s.history.Find(before), s.history.HeldFrom)
		switch {
		case k.covered:
			f.RewindTo = time.UnixMilli(point).UTC()
			f.Text += fmt.Sprintf("the rewind window keeps them until %s, and kagami failover --at %s gets them back",
				format(point+mi.Window().Milliseconds()), format(point)) + rewindCost
		case !config.MirrorValues(mi.Configs).Bool(config.MirrorLogStartFollow):
			f.Text += "this cluster keeps those that it had copied, but a target begins again after the gap; " +
				"kagami failover --to kagami would have them"
		case !known:
			f.Text += "kagami quarantine list shows what is left of them"
		case kept == 0:
			f.Text += "the quarantine has none of the " + plural.Count(removed, "offset") +
				", and no rewind window reaches back to them"
		default:
			f.Text += fmt.Sprintf("the quarantine has %d of the %s until %s, unless disk space runs low; "+
				"see kagami quarantine list",
				kept, plural.Count(removed, "offset"), format(expireAt))
		}
		findings = append(findings, f)
	}
	return findings
}
