package mirror

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"kagami/fetch"
	"kagami/fsm/source"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// Rounds begin at least roundIntervalMin apart. The interval grows with the number of partitions
	// that a round lists and reads, so that the load on both clusters stays constant, up to
	// roundIntervalMax.
	roundIntervalMin      = time.Second
	roundIntervalMax      = 10 * time.Second
	roundCostListed       = 100 * time.Microsecond
	roundCostRead         = 600 * time.Microsecond
	roundIntervalPerDelay = 3 // the interval is also at least this many times the source's response time
	// roundTimeout is how long a round waits for more metadata before it calls the source unreachable.
	roundTimeout = 15 * time.Second
	// leaderPatience is how much longer than for the metadata a round waits for a leader of either
	// cluster, so that one that hangs barely delays the other partitions.
	leaderPatience = 2 * time.Second
	// While the source is unreachable, the interval is a tenth of the outage, up to outageIntervalMax.
	outageIntervalMax = 5 * time.Second
	// firstPollDivisor gives the share of the interval after which the coordinator asks again about the
	// partitions that are behind. The pause then doubles.
	firstPollDivisor = 16
	// coordinatorPoll is how often the other nodes check whether they have become the coordinator.
	coordinatorPoll = 250 * time.Millisecond
	// coverChunk limits the partitions in a CoverRequest, and thus the size of a bus message.
	coverChunk = 2000
	// discoveryGrace is how long a new source topic holds back the window of the whole mirror. If it
	// has not been started by then, the status reports that as a risk of its own.
	discoveryGrace = 15 * time.Second
)

// observer runs a mirror's rounds on one connection to the source, while this node is the mirror's
// coordinator. One goroutine owns it.
type observer struct {
	Config
	*roundState
	mirror  string
	source  *fetch.Source // nil if connErr is set
	connErr error
	refresh func() // requests a metadata refresh, which creates the missing topics and partitions

	observations
}

// observations is what an observer forgets when its node stops being the coordinator.
type observations struct {
	source.Rounds
	since     time.Time                             // when the first round began
	confirmed time.Time                             // when the newest confirmed round began
	listedAll bool                                  // Topics is the source's whole list
	appeared  map[messages.TopicPartition]time.Time // new in the newest round, with the confirmed round before
	observed  map[messages.TopicPartition]ObservedPartition
	epochs    map[messages.TopicPartition]highestEpoch
	missing   map[string]missingTopic
}

// highestEpoch is the highest leader epoch that the source has recently reported for a partition.
type highestEpoch struct {
	id         messages.TopicID
	epoch      int32
	lowerSince time.Time // since when rounds report a lower epoch; zero if the newest did not
}

// missingTopic is a selected source topic that does not exist here, or has fewer partitions.
type missingTopic struct {
	seen    time.Time // when a round first found that
	validAt time.Time // when the confirmed round before that one began; zero if there was none
}

// run takes rounds until ctx ends.
func (o *observer) run(ctx context.Context) {
	if previous := o.Latest(); previous != nil {
		o.Rounds = *previous
	}
	for ctx.Err() == nil {
		mi := o.Host.Image().Mirror(o.mirror)
		if mi == nil || !o.Host.Coordinates(o.mirror) {
			if !o.IsEmpty() {
				o.observations = observations{}
				o.publish(o.Rounds)
			}
			_ = o.Clock.Sleep(ctx, coordinatorPoll) // the loop ends if ctx does
			continue
		}
		began := time.UnixMilli(o.Clock.Now().UnixMilli())
		if o.since.IsZero() {
			o.since = began
		}
		interval := o.round(ctx, mi, began)
		o.cover(ctx, true)
		for step := interval / firstPollDivisor; o.pause(ctx, began.Add(interval), step); step *= 2 {
			o.cover(ctx, false)
		}
	}
}

// pause waits for at most step and reports whether there is time left before the next round.
func (o *observer) pause(ctx context.Context, next time.Time, step time.Duration) bool {
	if o.Clock.Sleep(ctx, refreshPause/2) != nil { // limits the rate of hurried rounds
		return false
	}
	expired := make(chan struct{})
	stop := o.Clock.AfterFunc(max(0, min(step-refreshPause/2, next.Sub(o.Clock.Now()))), func() { close(expired) })
	defer stop()
	select {
	case <-expired:
		return o.Clock.Now().Before(next)
	case <-o.hurried:
	case <-ctx.Done():
	}
	return false
}

// round observes the source once and returns the interval until the next round.
func (o *observer) round(ctx context.Context, mi *metadata.Mirror, began time.Time) time.Duration {
	intervalMin := min(roundIntervalMin, o.Settings().Refresh)
	cluster, selector, confirmed, err := o.survey(ctx, mi)
	if err != nil {
		if o.Err == nil {
			o.UnreachableSince = began
			if !o.Newest.IsZero() {
				o.UnreachableSince = o.Newest
			}
		}
		o.Err = err
		return min(max(intervalMin, began.Sub(o.UnreachableSince)/10), outageIntervalMax)
	}
	if o.Err != nil || o.hasLostTopic(cluster) {
		o.refresh() // it finds the leaders of a source that is back, and confirms a deletion
	}
	delay, image := o.Clock.Now().Sub(began), o.Host.Image()
	o.findAppeared(cluster.Topics, len(selector.Include.Items()) > 0)
	o.Newest, o.Topics, o.Unconfirmed, o.Err, o.UnreachableSince = began, cluster.Topics, !confirmed, nil, time.Time{}
	o.findMissing(image, selector)
	topics := o.currentTopics(image)
	ctx, cancel := context.WithTimeoutCause(ctx, leaderPatience+roundIntervalPerDelay*delay, messages.ErrTimedOut)
	defer cancel()
	var ends map[string][]int64
	var reading sync.WaitGroup
	if confirmed {
		reading.Go(func() { ends = o.source.EndOffsets(ctx, topics) })
	}
	shortfalls := o.source.ISRShortfalls(ctx, topics)
	reading.Wait()
	o.record(topics, ends, shortfalls)
	if confirmed {
		o.confirmed = began
	}
	cost := time.Duration(len(o.observed)) * roundCostRead
	for _, t := range cluster.Topics {
		cost += time.Duration(len(t.Partitions)) * roundCostListed
	}
	return min(max(intervalMin, cost, roundIntervalPerDelay*delay), roundIntervalMax)
}

// survey reads the source's metadata, and fails if it comes from another cluster than the mirror's.
func (o *observer) survey(ctx context.Context, mi *metadata.Mirror) (c fetch.Cluster, selector messages.TopicSelector, confirmed bool, err error) {
	if o.connErr != nil {
		return c, selector, false, o.connErr
	}
	if selector, err = messages.EffectiveTopicPatterns(mi.Configs).Compile(); err != nil {
		return c, selector, false, err
	}
	image := o.Host.Image()
	var names []string // nil lists all topics
	if len(selector.Include.Items()) == 0 {
		names = []string{}
		for _, t := range image.TopicsOfMirror(o.mirror) {
			names = append(names, t.Name)
		}
	}
	ctx, cancel := o.source.WithTimeout(ctx, roundTimeout)
	defer cancel()
	asked := o.Clock.Now()
	switch c, confirmed, err = o.source.Survey(ctx, names); {
	case err == nil:
		err = checkSourceIdentity(o.mirror, mi.Configs[config.MirrorSourceClusterID], c.ID, image.ClusterID())
	case ctx.Err() != nil:
		err = fmt.Errorf("%s did not respond within %s: %w", mi.Configs[config.BootstrapServers], roundTimeout, messages.ErrTimedOut)
	}
	if err == nil && names == nil {
		o.explainUnlisted(ctx, image, c, leaderPatience+roundIntervalPerDelay*o.Clock.Now().Sub(asked))
	}
	return c, selector, confirmed, err
}

// explainUnlisted adds the source's errors for the mirrored topics that are missing from its whole list
// to c. Only a request by name tells a deleted topic from one that the mirror's user may not describe. If
// that request fails, the topics stay unlisted.
func (o *observer) explainUnlisted(ctx context.Context, image *metadata.Image, c fetch.Cluster, timeout time.Duration) {
	var unlisted []string
	for _, t := range image.TopicsOfMirror(o.mirror) {
		if _, listed := c.Topics[t.Name]; !listed && t.Desired != messages.DesiredStopped {
			unlisted = append(unlisted, t.Name)
		}
	}
	if len(unlisted) == 0 {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, messages.ErrTimedOut)
	defer cancel()
	named, _, err := o.source.Survey(ctx, unlisted)
	if err != nil || named.ID != c.ID {
		return
	}
	for _, name := range unlisted {
		if t := named.Topics[name]; t.Err != nil {
			c.Topics[name] = t
		}
	}
}

// hasLostTopic reports whether the source no longer knows a mirrored topic that it had in the previous round.
func (o *observer) hasLostTopic(c fetch.Cluster) bool {
	for name, t := range c.Topics {
		if t.Err != nil && fetch.IsUnknownTopic(t.Err) && len(o.Topics[name].Partitions) > 0 {
			return true
		}
	}
	return false
}

// findAppeared notes the partitions that topics has and the previous round lacked.
func (o *observer) findAppeared(topics map[string]fetch.SourceTopic, listedAll bool) {
	o.appeared = map[messages.TopicPartition]time.Time{}
	for name, t := range topics {
		if before, known := o.Topics[name]; !o.confirmed.IsZero() && before.Err == nil && (known || o.listedAll) {
			for i := len(before.Partitions); i < len(t.Partitions); i++ {
				o.appeared[messages.TopicPartition{Topic: name, Partition: int32(i)}] = o.confirmed
			}
		}
	}
	o.listedAll = listedAll
}

// coverageOf returns what is known about a partition before its leader answers.
func (o *observer) coverageOf(tp messages.TopicPartition) source.Coverage {
	c, known := o.Partitions[tp]
	if lacked, ok := o.appeared[tp]; ok && !known {
		c = source.Coverage{Round: lacked, Appeared: true}
	}
	c.ISRShortfall = o.observed[tp].ISRShortfall
	return c
}

// findMissing notes the selected topics and partitions that exist only on the source, and has a
// metadata refresh create them.
func (o *observer) findMissing(image *metadata.Image, selector messages.TopicSelector) {
	missing, recent := map[string]missingTopic{}, false
	for name, t := range o.Topics {
		local := image.Topic(name)
		discovered := local == nil && !t.Internal && selector.Discovers(name)
		grown := local != nil && local.Mirror == o.mirror && local.Desired != messages.DesiredStopped && len(t.Partitions) > len(local.Partitions)
		if !discovered && !grown {
			continue
		}
		m, known := o.missing[name]
		if !known {
			m = missingTopic{seen: o.Newest, validAt: o.confirmed}
		}
		missing[name], recent = m, recent || o.Newest.Sub(m.seen) < discoveryGrace
	}
	o.missing = missing
	if recent {
		o.refresh()
	}
}

// currentTopics returns the source's side of the mirror's topics. A partition whose leader epoch is
// lower than one seen before is given no leader. If that lasts for a whole refresh interval, the
// source was restored, and the lower epoch is accepted. Its rounds are covered only after a fetcher
// has accepted it too and compared the logs.
func (o *observer) currentTopics(image *metadata.Image) (topics []fetch.SourceTopic) {
	epochs, restoredAfter := make(map[messages.TopicPartition]highestEpoch, len(o.epochs)), o.Settings().Refresh
	for _, local := range image.TopicsOfMirror(o.mirror) {
		t, ok := o.Topics[local.Name]
		if !ok || t.Err != nil || !local.IsCopyOf(t.ID) {
			continue
		}
		t.Partitions = slices.Clone(t.Partitions)
		for i, p := range t.Partitions {
			tp := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}
			highest, known := o.epochs[tp]
			if highest.lowerSince.IsZero() || o.Unconfirmed {
				highest.lowerSince = o.Newest
			}
			if known && highest.id == t.ID && p.Leader.Epoch < highest.epoch && o.Newest.Sub(highest.lowerSince) < restoredAfter {
				t.Partitions[i].Leader = fetch.Leader{ID: messages.NoNode, Epoch: messages.NoEpoch}
			} else {
				highest = highestEpoch{id: t.ID, epoch: p.Leader.Epoch}
			}
			epochs[tp] = highest
		}
		topics = append(topics, t)
	}
	o.epochs = epochs
	return topics
}

// record stores what the newest round found about each partition.
func (o *observer) record(topics []fetch.SourceTopic, ends map[string][]int64, shortfalls map[messages.TopicPartition]fetch.ISRShortfall) {
	// A round vouches for no later time than the last one before the source got something that is missing here.
	mirrorValidAt, image := o.Newest, o.Host.Image()
	for name, m := range o.missing {
		if image.Topic(name) == nil && o.Newest.Sub(m.seen) < discoveryGrace && m.validAt.Before(mirrorValidAt) {
			mirrorValidAt = m.validAt
		}
	}
	o.observed = make(map[messages.TopicPartition]ObservedPartition, len(o.observed))
	for _, t := range topics {
		validAt := mirrorValidAt
		if m, ok := o.missing[t.Name]; ok && m.validAt.Before(validAt) {
			validAt = m.validAt
		}
		for i, p := range t.Partitions {
			tp := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}
			seen := ObservedPartition{TopicPartition: tp, Leader: p.Leader.ID, RoundEnd: fetch.RoundEnd{
				Round: o.Newest.UnixMilli(), ValidAt: max(0, validAt.UnixMilli()), Offset: messages.NoOffset, Epoch: p.Leader.Epoch,
			}}
			if ends != nil {
				seen.Offset = ends[t.Name][i]
			}
			if s, ok := shortfalls[tp]; ok {
				seen.ISRShortfall = &s
			}
			o.observed[tp] = seen
		}
	}
}

// cover sends the newest round to the partitions' leaders and publishes their answers. Unless all is
// set, it asks only about the partitions that have not reached that round.
func (o *observer) cover(ctx context.Context, all bool) {
	if !all && (o.Err != nil || o.allCovered()) {
		return
	}
	partitions := make(map[messages.TopicPartition]source.Coverage, len(o.Partitions))
	for name := range o.missing {
		for i := range o.Topics[name].Partitions {
			tp := messages.TopicPartition{Topic: name, Partition: int32(i)}
			if c := o.coverageOf(tp); c.Appeared {
				partitions[tp] = c
			}
		}
	}
	byLeader := map[messages.NodeID][]ObservedPartition{}
	for _, t := range o.Host.Image().TopicsOfMirror(o.mirror) {
		if t.Desired == messages.DesiredStopped {
			continue
		}
		for i, p := range t.Partitions {
			tp := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}
			seen, ok := o.observed[tp]
			if !ok {
				seen = ObservedPartition{TopicPartition: tp, Leader: messages.NoNode, RoundEnd: fetch.RoundEnd{Offset: messages.NoOffset, Epoch: messages.NoEpoch}}
			}
			c := o.coverageOf(tp)
			partitions[tp] = c
			if p.Leader != messages.NoNode && (all || seen.Offset >= 0 && c.Round.Before(o.Newest)) {
				byLeader[p.Leader] = append(byLeader[p.Leader], seen)
			}
		}
	}
	if !all && len(byLeader) == 0 {
		return
	}
	var lastSeen int64
	for tp, answer := range o.askLeaders(ctx, byLeader) {
		c := partitions[tp]
		// Ignore the rounds of an earlier coordinator, whose clock may differ.
		if reached := time.UnixMilli(answer.Round); !reached.Before(o.since) && !reached.After(o.Newest) {
			c.Round = reached
		}
		c.FirstCopy, lastSeen = answer.FirstCopy && !c.Appeared, max(lastSeen, answer.SeenAt)
		partitions[tp] = c
	}
	if seen := time.UnixMilli(lastSeen); o.Err != nil && o.Newest.IsZero() && lastSeen > 0 && seen.Before(o.UnreachableSince) {
		o.UnreachableSince = seen // the outage began before this node became the coordinator
	}
	o.Partitions = partitions
	if ctx.Err() == nil {
		o.publish(o.Rounds)
	}
}

// allCovered reports whether every known partition has reached the newest round.
func (o *observer) allCovered() bool {
	for _, c := range o.Partitions {
		if c.Round.Before(o.Newest) {
			return false
		}
	}
	return true
}

// askLeaders sends each node its partitions. The result lacks those for which no answer arrived in time.
func (o *observer) askLeaders(ctx context.Context, byLeader map[messages.NodeID][]ObservedPartition) map[messages.TopicPartition]CoveredPartition {
	ctx, cancel := context.WithTimeoutCause(ctx, leaderPatience, messages.ErrTimedOut)
	defer cancel()
	results := make(chan map[messages.TopicPartition]CoveredPartition, len(byLeader))
	for node, led := range byLeader {
		go func() {
			answers := make(map[messages.TopicPartition]CoveredPartition, len(led))
			for part := range slices.Chunk(led, coverChunk) {
				// After an error the partitions stay uncovered, which their window shows.
				response, _ := o.Cover(ctx, node, CoverRequest{Mirror: o.mirror, SentAt: o.Clock.Now().UnixMilli(), Partitions: part})
				for i, answer := range response[:min(len(response), len(part))] {
					if answer != nil {
						answers[part[i].TopicPartition] = *answer
					}
				}
			}
			results <- answers
		}()
	}
	all := map[messages.TopicPartition]CoveredPartition{}
	for range byLeader {
		maps.Copy(all, <-results)
	}
	return all
}
