package consistency

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/coordinator"
	"kagami/actors/mirror/groupsync"
	"kagami/fsm/cut"
	"kagami/fsm/protection"
	"kagami/fsm/source"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// Steps begin at least stepIntervalMin apart. The interval grows with the number of partitions and the size
	// of the point, so that the load stays constant.
	stepIntervalMin     = 500 * time.Millisecond
	stepIntervalMax     = 10 * time.Second
	stepCostPartition   = 400 * time.Microsecond
	stepCostPlain       = 20 * time.Microsecond // of a partition that is only checked for its first transaction
	storedBytesPerMilli = 64
	// roleInterval is how often a node checks whether it has become the coordinator.
	roleInterval = 100 * time.Millisecond
	// An unchanged point is stored again after refreshAfter, so that its age is about right after a restart.
	refreshAfter = 10 * time.Second
	// pointBytesMax keeps the record within one append of the coordinator.
	pointBytesMax     = 400 << 10
	candidatePatience = 30 * time.Second
	storeTimeout      = 10 * time.Second
	// stopPatience is how long the partitions of a stopped topic may take to stop fetching.
	stopPatience = 5 * time.Minute
	// aheadMax limits the length of record.Ahead.
	aheadMax = 1000
	// offsetsTimeout is the longest that unavailable group coordinators delay a failover.
	offsetsTimeout = 20 * time.Second
	// reopenDelay is the pause after the source has refused its internal topics or sent invalid records.
	reopenDelay = 5 * time.Second
)

var (
	errDisabled = errors.New(config.MirrorConsistentPoint + " is false")
	errDiskFull = errors.New("a disk has no room for a rollback")
	errTooLarge = errors.New("the mirror has too many transactional partitions and groups; " +
		"split it into several mirrors")
)

// session is the state that a mirror's steps pass on to each other.
type session struct {
	Config
	mirror string
	handle *handle
	log    *zap.Logger
	zipper *gzip.Writer

	term
}

// record is what a mirror stores in __mirror_state.
type record struct {
	Point cut.Point
	// Ahead lists, sorted, the groups whose local offsets have changed since a set was overtaken.
	Ahead []string `json:",omitempty"`
}

// term is what a session forgets when its node stops being the coordinator.
type term struct {
	loaded   bool
	ticket   int64
	stored   cut.Point // equals the point in __mirror_state, except that its times may be later
	ahead    []string  // see record
	storedAt time.Time
	size     int // of the encoded record, in bytes
	decided  map[string]outcome
	warnings []protection.Finding // about the groups whose offsets a stop has not set to the point

	tracking    *tracking // nil if there are no transactions, or if problem prevents tracking
	inherited   inheritance
	problem     error
	reopenAt    time.Time
	result      cut.Result
	recheckedAt time.Time
	lives       map[string]life // by topic
	// lineages holds a number from each log's latest report that changes with every truncation. The next request
	// returns it to the leader, which then knows whether the log has been truncated in between.
	lineages map[messages.TopicPartition]*int64

	// Each step sets these again.
	image     *metadata.Image
	rounds    *source.Rounds
	selector  messages.TopicSelector
	chained   map[string]bool // the topics that the source mirrors itself
	replaced  map[string]bool // the topics that have been recreated or started again since the previous step
	undecided map[int64]bool  // by the time of the stop
	// copies holds what the leaders reported in response to the request at askedAt. They report only the topics that
	// have had transactions.
	copies    map[string]map[int32]cut.Copy
	shortened map[string]bool // the topics with a report that stops short of the log end
	askedAt   int64
	swept     bool      // the source has answered the sweep, and the step has read the internal topics up to it
	computed  cut.Point // the sets of result and inherited that may be stored
}

// step advances the point once, decides the stops with the given times, and returns the pause until the next step. If
// the context reading ends, the step stops reading and continues with what it has.
func (s *session) step(ctx, reading context.Context, stops map[int64]bool) time.Duration {
	began := s.Clock.Now()
	s.image = s.Image()
	mi := s.image.Mirror(s.mirror)
	coordinates := mi != nil && s.Coordinator.Coordinates(s.mirror)
	if !coordinates || (!s.loaded && s.load(ctx) != nil) {
		s.resign()
		return clock.UntilTick(s.Clock, roleInterval)
	}
	s.rounds = s.Mirrors.Rounds(s.mirror)
	s.selector, _ = mi.Patterns().Compile() // the controller stores only valid patterns
	s.findChained()
	s.findReplaced()
	s.findUndecided()
	off := s.whyOff(mi)
	if off != nil {
		s.tracking = nil
		s.inherited = inheritance{}
		s.problem = off
	}
	stopping := len(stops) > 0 || len(s.undecided) > 0
	s.swept = false
	s.result = s.track(reading, off, stopping)
	s.computed = cut.Point{}
	if s.tracking != nil {
		s.computed = s.result.Usable(s.tracking.Warmup, s.stored)
		s.computed.DeleteSets(s.computed.Sets(s.isOverrun))
		s.computed.DeleteSets(s.computed.Sets(s.isFirstPointOfLostSource))
	}
	if off == nil {
		maps.Copy(s.computed, s.inherit(reading, !stopping))
	}
	if err := s.update(ctx, off != nil); err != nil {
		if ctx.Err() == nil {
			s.log.Warn("cannot store the consistent point; reading it again", zap.Error(err))
		}
		s.resign()
		return roleInterval
	}
	s.decide(ctx, stops)
	s.publish()
	return max(roleInterval, s.stepInterval()-s.Clock.Now().Sub(began))
}

func (s *session) stepInterval() time.Duration {
	var scanning time.Duration
	for _, t := range s.image.TopicsOfMirror(s.mirror) {
		scanning += time.Duration(len(t.Partitions)) * stepCostPlain
	}
	reporting := time.Duration(s.countCopies()) * stepCostPartition
	storing := time.Duration(s.size/storedBytesPerMilli) * time.Millisecond
	return min(max(stepIntervalMin, scanning, reporting, storing), stepIntervalMax)
}

// isFirstPointOfLostSource reports whether a topic would get its first point in a step in which the source has not
// responded, which includes a step that a failover has interrupted. Such a point is not used. The status has said that
// a failover keeps all copied records, and an operator may be acting on that.
func (s *session) isFirstPointOfLostSource(name string, _ cut.Topic) bool {
	_, stored := s.stored[name]
	return !stored && !s.swept
}

func (s *session) whyOff(mi *metadata.Mirror) error {
	switch {
	case !config.MirrorValues(mi.Configs).Bool(config.MirrorConsistentPoint):
		return errDisabled
	case s.DiskFull(s.mirror):
		return errDiskFull
	}
	return nil
}

func (s *session) resign() {
	if s.loaded {
		s.Mirrors.HaltProgress(s.mirror)
		s.handle.snapshot.Store(nil)
	}
	s.term = term{}
}

func (s *session) load(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, storeTimeout, messages.ErrTimedOut)
	defer cancel()
	stored, err := s.Coordinator.ReadPoint(ctx, s.mirror)
	if err != nil {
		return err
	}
	s.loaded = true
	s.ticket = stored.Ticket
	if len(stored.Value) > 0 {
		var decoded record
		r, err := gzip.NewReader(bytes.NewReader(stored.Value))
		if err == nil {
			err = json.NewDecoder(r).Decode(&decoded)
		}
		if err == nil {
			s.stored = decoded.Point
			s.ahead = decoded.Ahead
		} else {
			s.log.Error("the stored consistent point is damaged; computing a new one", zap.Error(err))
		}
	}
	s.limitProgress()
	s.publish()
	return nil
}

// limitProgress keeps group offsets and purges from passing the stored point. They also wait briefly for the computed
// point of a new or overtaken set, because that point takes effect only once it is as recent as they are. Without this
// wait, a set with a progress topic would never catch up, because the records of such a topic are copied late on
// purpose.
func (s *session) limitProgress() {
	limit, ok := s.stored.Oldest()
	if !ok {
		limit = math.MaxInt64
	}
	horizon := s.Mirrors.Progress(s.mirror).Horizon.UnixMilli()
	for name, t := range s.computed {
		if entry, stored := s.stored[name]; (!stored || entry.Overtaken) &&
			horizon-t.ProgressAt() < candidatePatience.Milliseconds() {
			limit = min(limit, t.ProgressAt())
		}
	}
	var unpurged []string
	for name, t := range s.stored {
		// A partition keeps fetching until it learns of its stop. Its purges must wait meanwhile, because applications
		// need the input of the results that are rolled back.
		stopping := t.StoppedAt != 0 && s.Clock.Now().Sub(time.UnixMilli(t.StoppedAt)) < stopPatience
		if stopping || (t.Overtaken && t.StoppedAt == 0) {
			unpurged = append(unpurged, name)
		}
	}
	slices.Sort(unpurged)
	s.Mirrors.LimitProgress(s.mirror, limit, unpurged)
}

// update replaces the stored point if the result calls for it.
func (s *session) update(ctx context.Context, off bool) error {
	var released groupsync.Released
	if len(s.stored)+len(s.computed) > 0 {
		released = s.Mirrors.HaltProgress(s.mirror)
	}
	facts := cut.Facts{Topics: map[string]cut.TopicFacts{}, Released: released.At, Overdue: released.Overdue}
	for _, point := range []cut.Point{s.stored, s.computed} {
		for name, entry := range point {
			t := s.image.Topic(name)
			hasLeft := t == nil || t.Mirror != s.mirror
			if hasLeft || (entry.StoppedAt == 0 && (off || s.isConfirmedDeleted(name))) {
				continue
			}
			facts.Topics[name] = cut.TopicFacts{
				Created:   t.CreatedAt,
				Stopped:   t.Desired == messages.DesiredStopped,
				StoppedAt: consistentStop(t),
				Copies:    s.copies[name],
			}
		}
	}
	next := record{Point: s.stored.Next(s.computed, facts)}
	if len(next.Point.Sets(func(_ string, t cut.Topic) bool { return t.Overtaken })) > 0 {
		next.Ahead = slices.Compact(slices.Sorted(slices.Values(slices.Concat(s.ahead, released.Ahead))))
		next.Ahead = next.Ahead[:min(len(next.Ahead), aheadMax)]
	}
	err := s.store(ctx, next)
	if errors.Is(err, errTooLarge) {
		s.abandon(err)
		next = record{Point: maps.Clone(s.stored)}
		maps.DeleteFunc(next.Point, func(_ string, t cut.Topic) bool { return t.StoppedAt == 0 })
		err = s.store(ctx, next)
	}
	if err != nil {
		return err
	}
	s.limitProgress()
	return nil
}

// isConfirmedDeleted reports whether the topic is deleted on the source, and the rounds are confirmed.
func (s *session) isConfirmedDeleted(topic string) bool {
	return s.isDeleted(topic) && !s.rounds.Unconfirmed
}

// findUndecided notes the stops that use a point which is not final yet.
func (s *session) findUndecided() {
	s.undecided = map[int64]bool{}
	for name, entry := range s.stored {
		if t := s.image.Topic(name); t != nil && entry.StoppedAt == 0 && consistentStop(t) != 0 {
			s.undecided[consistentStop(t)] = true
		}
	}
}

// awaitsDecision reports whether a topic is part of a stop whose point is not final yet. That includes a topic without
// an entry in the point, so that the last step does not advance the rest of the set without that topic.
func (s *session) awaitsDecision(t *metadata.Topic) bool {
	return len(s.undecided) > 0 && s.undecided[consistentStop(t)] && s.stored[t.Name].StoppedAt == 0
}

// consistentStop returns the time of the topic's stop if the stop uses the consistent point, and otherwise 0.
func consistentStop(t *metadata.Topic) int64 {
	if t.Stop.Consistent {
		return t.Stop.At
	}
	return 0
}

func (s *session) store(ctx context.Context, next record) error {
	sameTimes := maps.EqualFunc(next.Point, s.stored, func(a, b cut.Topic) bool {
		return a.At == b.At && a.AskedAt == b.AskedAt
	})
	sameState := next.Point.SameState(s.stored) && slices.Equal(next.Ahead, s.ahead)
	if sameState && (sameTimes || s.Clock.Now().Sub(s.storedAt) < refreshAfter) {
		s.stored = next.Point
		return nil
	}
	var value bytes.Buffer
	if s.zipper == nil {
		s.zipper, _ = gzip.NewWriterLevel(nil, gzip.BestSpeed) // the level is valid
	}
	s.zipper.Reset(&value)
	if err := errors.Join(json.NewEncoder(s.zipper).Encode(next), s.zipper.Close()); err != nil ||
		value.Len() > pointBytesMax {
		return errors.Join(errTooLarge, err)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, storeTimeout, messages.ErrTimedOut)
	defer cancel()
	cause := s.describeChange(next.Point)
	actors.FaultPoint("consistency", "store", "before")
	if err := s.Coordinator.WritePoint(ctx, s.mirror, coordinator.StoredPoint{Value: value.Bytes(), Ticket: s.ticket},
		cause); err != nil {
		return err
	}
	actors.FaultPoint("consistency", "store", "after")
	if cause != "" {
		s.log.Info("consistent point changed", zap.String("change", cause))
	}
	s.stored = next.Point
	s.ahead = next.Ahead
	s.storedAt = s.Clock.Now()
	s.size = value.Len()
	return nil
}

// abandon discards the tracker. The stored point stays in force for a while.
func (s *session) abandon(err error) {
	if s.problem == nil || s.problem.Error() != err.Error() {
		s.log.Warn("cannot advance the consistent point; starting over", zap.Error(err))
	}
	s.tracking = nil
	s.problem = err
	s.reopenAt = s.Clock.Now().Add(reopenDelay)
}

// track passes the tracker what has happened since the last step, and returns the tracker's result. If off is not nil,
// it says why the mirror must have no point.
func (s *session) track(ctx context.Context, off error, stopping bool) (result cut.Result) {
	if errors.Is(off, errDisabled) {
		s.copies = nil
		return cut.Result{}
	}
	defer func() {
		// A panic on the source's records must cost only the consistent point, not the process.
		if reason := recover(); reason != nil {
			s.abandon(fmt.Errorf("internal error: %v", reason))
			result = cut.Result{}
		}
	}()
	if s.tracking != nil {
		s.tracking.Resume(s.stored, s.Clock.Now().UnixMilli())
	}
	wanted := s.readCopies(ctx)
	reachable := s.isReachable()
	if s.tracking == nil {
		shouldTrack := off == nil && wanted && reachable && !stopping
		if shouldTrack && !s.Clock.Now().Before(s.reopenAt) {
			s.open(ctx)
		}
		return cut.Result{}
	}
	if !wanted && len(s.result.Stable) == 0 {
		s.tracking = nil // the transactional topics have been stopped or deleted
		return cut.Result{}
	}
	var err error
	if reachable && (!stopping || (!s.tracking.unanswered && !s.sourceRefuses(ctx))) {
		err = s.readSource(ctx)
	}
	if err == nil {
		s.trackWholeTopics()
		result, err = s.tracking.Advance()
	}
	if err != nil {
		s.abandon(err)
	}
	for _, tp := range result.Contradicted {
		s.log.Warn("the consistent point of a partition starts over", zap.Stringer("source_partition", tp),
			zap.Error(cut.ErrContradiction))
	}
	return result
}

func (s *session) isReachable() bool { return s.rounds != nil && s.rounds.Err == nil }
