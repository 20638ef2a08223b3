package source

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"kagami/messages"
	"kagami/messages/sources"
	"kagami/persistence/metadata"
)

const (
	// Rounds begin at least intervalMin apart. The interval grows with the number of partitions
	// that a round lists and reads, so that the load on both clusters stays constant, up to intervalMax.
	intervalMin = time.Second
	intervalMax = 10 * time.Second
	costListed  = 100 * time.Microsecond
	costRead    = 600 * time.Microsecond
	// IntervalPerDelay is the least interval between rounds, as a multiple of the source's response time.
	IntervalPerDelay = 3
	// While the source is unreachable, the interval is a tenth of the outage, up to outageIntervalMax.
	outageIntervalMax = 5 * time.Second
	// discoveryGrace is how long a new source topic holds back the window of the whole mirror. If it
	// has not been started by then, the status reports that as a risk of its own.
	discoveryGrace = 15 * time.Second
)

// State is what a mirror's coordinator remembers between rounds. A round calls Query, and then either Fail,
// or Observe and Record. Poll and Cover follow until the next round. The maps in Rounds and Listing are
// replaced and never modified, so the caller may publish both. The zero value has seen no round.
type State struct {
	Rounds
	// Listing is nil if the mirror needs none or has none yet. It is kept while the source is unreachable.
	Listing *Listing

	since     time.Time // when the first round began
	confirmed time.Time // when the newest confirmed round began
	listedAll bool      // Topics is the source's whole list
	// appeared holds the partitions that are new in the newest round, with the start of the last confirmed round before
	// it.
	appeared map[messages.TopicPartition]time.Time
	observed map[messages.TopicPartition]ObservedPartition
	epochs   map[messages.TopicPartition]highestEpoch
	missing  map[string]missingTopic
}

// highestEpoch is the highest leader epoch that the source has recently reported for a partition.
type highestEpoch struct {
	id         messages.TopicID
	epoch      int32
	lowerSince time.Time // since when rounds report a lower epoch; zero if the newest did not
}

// missingTopic is a selected source topic that does not exist here, or has fewer partitions.
type missingTopic struct {
	seen    time.Time // when a round first found the topic or partitions missing
	validAt time.Time // when the confirmed round before that one began; zero if there was none
}

// Round describes one round.
type Round struct {
	Began   time.Time
	Refresh time.Duration // mirror.metadata.refresh.interval.ms
}

// Observation is the source's metadata, as one round has read it.
type Observation struct {
	sources.Cluster
	Listed    bool // Topics is the source's whole list
	Confirmed bool // see fetch.Source.Survey
}

// Query returns the topics that a round asks about, or nil for all topics. A mirror without include patterns needs all
// topics only to report those that it skips, so it lists them only once per refresh interval.
func (s *State) Query(l Local, r Round) []string {
	isListingDue := s.Listing == nil || r.Began.Sub(s.Listing.At).Abs() >= r.Refresh
	if l.includes || (l.discovers && isListingDue) {
		return nil
	}
	names := []string{}
	for _, t := range l.topics() {
		names = append(names, t.Name)
	}
	return names
}

// Fail ends a round that got no answer, and returns the interval until the next one.
func (s *State) Fail(r Round, err error, cause messages.OutageCause) time.Duration {
	s.since = cmp.Or(s.since, r.Began)
	if s.Err == nil {
		s.UnreachableSince = cmp.Or(s.Newest, r.Began)
	}
	s.Err = err
	s.cause = cause
	return min(max(min(intervalMin, r.Refresh), r.Began.Sub(s.UnreachableSince)/10), outageIntervalMax)
}

// Observe takes the source's metadata, and returns the topics whose end offsets and ISRs the round must
// read. act means that a [Plan] should be made and carried out now. checks may be nil.
func (s *State) Observe(l Local, r Round, o Observation, checks *Checks) (read []sources.Topic, act bool) {
	topics := o.Topics
	switch {
	case !l.discovers:
		s.Listing = nil
	case o.Listed:
		s.Listing = &Listing{ClusterID: o.ID, At: r.Began, Topics: o.Topics, New: l.newTopics(s.Listing, o.Topics)}
	}
	if o.Listed && !l.includes { // the other topics are only reported, so they must not stretch the interval
		topics = maps.Clone(topics)
		maps.DeleteFunc(topics, func(name string, _ sources.Topic) bool {
			local := l.Image.Topic(name)
			return local == nil || local.Mirror != l.Mirror
		})
	}
	// Plan at once if the source is back after an outage, because the partitions need its leaders. Also plan if a topic
	// seems deleted, because the plan confirms the deletion.
	gone := l.findGone(topics)
	act = s.Err != nil || s.hasLostTopic(l, gone, o.Confirmed) || l.isPending(s.Listing, checks)
	s.Gone = gone
	s.findAppeared(topics, o.Listed && l.includes)
	s.since = cmp.Or(s.since, r.Began)
	s.Newest = r.Began
	s.Topics = topics
	s.Unconfirmed = !o.Confirmed
	s.Err = nil
	s.UnreachableSince = time.Time{}
	checks = cmp.Or(checks, &Checks{})
	due := s.findMissing(l, checks)
	return s.currentTopics(l, r.Refresh), act || due || s.contradicts(checks)
}

// contradicts reports whether the newest round contradicts the last checks: a deleted topic exists again, or a topic
// that could not be started is no longer listed.
func (s *State) contradicts(c *Checks) bool {
	for name := range c.notStarted {
		if _, listed := s.Topics[name]; s.listedAll && !listed {
			return true
		}
	}
	return slices.ContainsFunc(c.deleted, func(name string) bool { return len(s.Topics[name].Partitions) > 0 })
}

// Interval returns the time from the start of a recorded round to the next. delay is how long the source
// took to respond.
func (s *State) Interval(r Round, delay time.Duration) time.Duration {
	cost := time.Duration(len(s.observed)) * costRead
	for _, t := range s.Topics {
		cost += time.Duration(len(t.Partitions)) * costListed
	}
	return min(max(min(intervalMin, r.Refresh), cost, IntervalPerDelay*delay), intervalMax)
}

// findGone returns [Rounds.Gone].
func (l Local) findGone(topics map[string]sources.Topic) map[string]bool {
	gone := map[string]bool{}
	for _, local := range l.topics() {
		t, ok := topics[local.Name]
		isRecreated := t.Err == nil && !local.IsCopyOf(t.ID)
		if ok && (t.IsUnknown() || isRecreated) {
			gone[local.Name] = true
		}
	}
	return gone
}

// hasLostTopic reports whether the source has deleted a mirrored topic since the previous round. It is also true while
// a confirmed deletion has been neither stored nor, for an ephemeral topic, followed by a request to remove the copy.
func (s *State) hasLostTopic(l Local, gone map[string]bool, confirmed bool) bool {
	for name := range gone {
		t := l.Image.Topic(name)
		_, requested := l.Image.Quarantined(t.Key(0))
		awaitsRemoval := l.isEphemeral(t) && !requested
		mayBeStored := t.Desired == messages.DesiredActive && !l.isEphemeral(t) && l.isFromPresentSource(t)
		awaitsVerdict := mayBeStored && t.Start.Deletion.At == 0 && s.Topics[name].IsUnknown()
		if !s.Gone[name] || (confirmed && (awaitsRemoval || awaitsVerdict)) {
			return true
		}
	}
	return false
}

// findAppeared notes the partitions that topics has and the previous round lacked.
func (s *State) findAppeared(topics map[string]sources.Topic, listedAll bool) {
	s.appeared = map[messages.TopicPartition]time.Time{}
	for name, t := range topics {
		before, known := s.Topics[name]
		wasObserved := before.Err == nil && (known || s.listedAll)
		if !s.confirmed.IsZero() && wasObserved {
			for i := len(before.Partitions); i < len(t.Partitions); i++ {
				s.appeared[messages.TopicPartition{Topic: name, Partition: int32(i)}] = s.confirmed
			}
		}
	}
	s.listedAll = listedAll
}

// findMissing notes the selected topics and partitions that exist only on the source. It reports whether a
// plan is due, because one of them is new or a topic has not been checked.
func (s *State) findMissing(l Local, checks *Checks) (due bool) {
	missing := map[string]missingTopic{}
	for name, t := range s.Topics {
		local := l.Image.Topic(name)
		if local != nil && l.classify(t) == conflicting {
			due = due || l.isUnchecked(t, conflicting, checks)
		}
		// A topic that has an error or no partitions cannot be started yet, but the window must not pass it.
		discovered := local == nil && !t.Internal && l.selector.Discovers(name)
		grown := l.follows(local) && len(t.Partitions) > len(local.Partitions)
		if !discovered && !grown {
			continue
		}
		m, known := s.missing[name]
		if !known {
			m = missingTopic{seen: s.Newest, validAt: s.confirmed}
		}
		missing[name] = m
		due = due || s.Newest.Sub(m.seen) < discoveryGrace || l.isUnchecked(t, l.classify(t), checks)
	}
	s.missing = missing
	return due
}

// currentTopics returns the source's metadata for the mirror's topics. A partition whose leader epoch is lower than one
// seen before is returned without a leader. If that lasts for restoredAfter, the source counts as restored, and the
// lower epoch is accepted. The partition then covers rounds again only after a fetcher has also accepted the epoch and
// compared the logs.
func (s *State) currentTopics(l Local, restoredAfter time.Duration) (topics []sources.Topic) {
	epochs := make(map[messages.TopicPartition]highestEpoch, len(s.epochs))
	for _, local := range l.topics() {
		t, ok := s.Topics[local.Name]
		if !ok || t.Err != nil || !local.IsCopyOf(t.ID) {
			continue
		}
		t.Partitions = slices.Clone(t.Partitions)
		for i, p := range t.Partitions {
			tp := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}
			highest, known := s.epochs[tp]
			if highest.lowerSince.IsZero() || s.Unconfirmed {
				highest.lowerSince = s.Newest
			}
			isEpochLower := known && highest.id == t.ID && p.Leader.Epoch < highest.epoch
			if isEpochLower && s.Newest.Sub(highest.lowerSince) < restoredAfter {
				t.Partitions[i].Leader = sources.Leader{ID: messages.NoNode, Epoch: messages.NoEpoch}
			} else {
				highest = highestEpoch{id: t.ID, epoch: p.Leader.Epoch}
			}
			epochs[tp] = highest
		}
		topics = append(topics, t)
	}
	s.epochs = epochs
	return topics
}

// Record ends a round with what it found about the topics that [State.Observe] returned. ends is nil
// unless the round is confirmed.
func (s *State) Record(
	image *metadata.Image, topics []sources.Topic, ends map[string][]int64,
	shortfalls map[messages.TopicPartition]sources.ISRShortfall,
) {
	// If the source has a selected topic or partition that does not exist here yet, the copy is complete only up to the
	// last round before it appeared.
	mirrorValidAt := s.Newest
	for name, m := range s.missing {
		if image.Topic(name) == nil && s.Newest.Sub(m.seen) < discoveryGrace && m.validAt.Before(mirrorValidAt) {
			mirrorValidAt = m.validAt
		}
	}
	s.observed = make(map[messages.TopicPartition]ObservedPartition, len(s.observed))
	for _, t := range topics {
		validAt := mirrorValidAt
		if m, ok := s.missing[t.Name]; ok && m.validAt.Before(validAt) {
			validAt = m.validAt
		}
		for i, p := range t.Partitions {
			tp := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}
			seen := ObservedPartition{TopicPartition: tp, Leader: p.Leader.ID, RoundEnd: sources.RoundEnd{
				Round: s.Newest.UnixMilli(), ValidAt: max(0, validAt.UnixMilli()), Offset: messages.NoOffset,
				Epoch: p.Leader.Epoch,
			}}
			if ends != nil {
				seen.Offset = ends[t.Name][i]
			}
			if s, ok := shortfalls[tp]; ok {
				seen.ISRShortfall = &s
			}
			s.observed[tp] = seen
		}
	}
	if !s.Unconfirmed {
		s.confirmed = s.Newest
	}
}
