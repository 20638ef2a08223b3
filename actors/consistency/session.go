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
	"kagami/actors/mirror"
	"kagami/fsm/cut"
	"kagami/internal/config"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

const (
	// Steps begin at least stepIntervalMin apart. The interval grows with the number of partitions and the size
	// of the point, so that the load stays constant.
	stepIntervalMin     = 500 * time.Millisecond
	stepIntervalMax     = 10 * time.Second
	stepCostPartition   = 400 * time.Microsecond
	storedBytesPerMilli = 64
	// roleInterval is how often a node checks whether it has become the coordinator.
	roleInterval = 100 * time.Millisecond
	// An unchanged point is stored again after refreshAfter, so that its age is about right after a restart.
	refreshAfter = 10 * time.Second
	// pointBytesMax keeps the record within one append of the coordinator.
	pointBytesMax     = 400 << 10
	lagMax            = 5 * time.Minute
	candidatePatience = 30 * time.Second
	storeTimeout      = 10 * time.Second
	// offsetsTimeout is the longest that unavailable group coordinators delay a failover.
	offsetsTimeout = 20 * time.Second
	// reopenDelay is the pause after the source has refused its internal topics or sent invalid records.
	reopenDelay = 5 * time.Second
)

var (
	errDisabled = errors.New(config.MirrorConsistentPoint + " is false")
	errDiskFull = errors.New("a disk has no room for a rollback")
	errTooLarge = errors.New("the mirror has too many transactional partitions and groups; split it into several mirrors")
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

// term is what a session forgets when its node stops being the coordinator.
type term struct {
	loaded   bool
	ticket   int64
	stored   cut.Point // only its times can be later than those in __mirror_state
	storedAt time.Time
	size     int // of the encoded point, in bytes
	decided  map[string]outcome

	tracking   *tracking    // nil while there are no transactions, or problem prevents it
	inherited  *inheritance // set instead of tracking in a chain
	generation int64        // when the latest series began whose offsets have been synced
	problem    error
	reopenAt   time.Time
	result     cut.Result

	// These are set anew by each step.
	image         *metadata.Image
	rounds        *mirror.Rounds
	selector      messages.TopicSelector
	ends          map[string]map[int32]int64 // the log ends that the leaders have reported
	transactional map[string]bool            // the topics that they have reported
}

// step advances the point once, decides the stops with the given times, and returns the pause until the
// next step. Once reading ends, it makes do with what it has read.
func (s *session) step(ctx, reading context.Context, stops map[int64]bool) time.Duration {
	began := s.Clock.Now()
	s.image = s.Image()
	mi := s.image.Mirror(s.mirror)
	if mi == nil || !s.Coordinator.Coordinates(s.mirror) || !s.loaded && s.load(ctx) != nil {
		s.resign()
		return roleInterval
	}
	s.rounds = s.Mirrors.Rounds(s.mirror)
	s.selector, _ = messages.EffectiveTopicPatterns(mi.Configs).Compile() // the controller stores only valid patterns
	off := s.whyOff(mi)
	if off != nil {
		s.tracking, s.inherited, s.problem = nil, nil, off
	}
	stopping := len(stops) > 0 || slices.ContainsFunc(s.image.TopicsOfMirror(s.mirror), s.awaitsDecision)
	if errors.Is(off, errDisabled) {
		s.result, s.transactional = cut.Result{}, nil
	} else {
		s.result = s.track(reading, off == nil, stopping)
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
	cost := max(time.Duration(len(s.result.Stable))*stepCostPartition, time.Duration(s.size/storedBytesPerMilli)*time.Millisecond)
	return max(roleInterval, min(max(stepIntervalMin, cost), stepIntervalMax)-s.Clock.Now().Sub(began))
}

func (s *session) whyOff(mi *metadata.Mirror) error {
	switch {
	case !config.MirrorValues(mi.Configs).Bool(config.MirrorConsistentPoint):
		return errDisabled
	case s.DiskFull():
		return errDiskFull
	}
	return nil
}

func (s *session) resign() {
	if s.loaded {
		s.Mirrors.LimitProgress(s.mirror, 0)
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
	s.loaded, s.ticket = true, stored.Ticket
	if len(stored.Value) > 0 {
		r, err := gzip.NewReader(bytes.NewReader(stored.Value))
		if err == nil {
			err = json.NewDecoder(r).Decode(&s.stored)
		}
		if err != nil {
			s.stored = nil
			s.log.Error("the stored consistent point is damaged; computing a new one", zap.Error(err))
		}
	}
	s.limitProgress()
	s.publish()
	return nil
}

// limitProgress keeps group offsets and purges from passing the stored point. They also wait a little for a set
// that has only been computed, because it can be stored only once it has overtaken them. A set with a progress
// topic never would.
func (s *session) limitProgress() {
	limit, ok := s.stored.Oldest()
	if !ok {
		limit = math.MaxInt64
	}
	horizon := s.Mirrors.Progress(s.mirror).Horizon.UnixMilli()
	for name, t := range s.result.Point {
		if _, stored := s.stored[name]; !stored && s.series() != nil && t.At >= s.series().earliest && horizon-t.At < candidatePatience.Milliseconds() {
			limit = min(limit, t.At)
		}
	}
	s.Mirrors.LimitProgress(s.mirror, limit)
}

// update replaces the stored point if the result calls for it.
func (s *session) update(ctx context.Context, off bool) error {
	facts := cut.Facts{Topics: map[string]cut.TopicFacts{}, Earliest: math.MaxInt64}
	if t := s.series(); t != nil {
		facts.Earliest, facts.Released = t.earliest, s.Mirrors.LimitProgress(s.mirror, 0)
		if facts.Unsynced = s.Mirrors.Progress(s.mirror).InEffect.UnixMilli() < t.began; !facts.Unsynced {
			s.generation = t.began
		}
	}
	var copiedAt int64
	if s.rounds != nil && len(s.stored)+len(s.result.Point) > 0 {
		for _, c := range s.rounds.Partitions {
			copiedAt = max(copiedAt, c.Round.UnixMilli())
		}
	}
	for _, point := range []cut.Point{s.stored, s.result.Point} {
		for name := range point {
			if t := s.image.Topic(name); t != nil && t.Mirror == s.mirror && (!off || point[name].StoppedAt != 0) {
				facts.Topics[name] = s.topicFacts(t, copiedAt)
			}
		}
	}
	next := s.stored.Next(s.result.Point, facts)
	err := s.store(ctx, next)
	if errors.Is(err, errTooLarge) {
		s.abandon(err)
		next = maps.Clone(s.stored)
		maps.DeleteFunc(next, func(_ string, t cut.Topic) bool { return t.StoppedAt == 0 })
		err = s.store(ctx, next)
	}
	if err != nil {
		return err
	}
	s.limitProgress()
	return nil
}

// topicFacts describes a topic. copiedAt is the latest round that any partition of the mirror has reached. A set
// that lags as a whole keeps its point for longer than one that is stuck, but it holds back the group offsets of
// all topics, so not for more than lagMax.
func (s *session) topicFacts(t *metadata.Topic, copiedAt int64) cut.TopicFacts {
	f := cut.TopicFacts{Created: t.CreatedAt, Stopped: t.Desired == messages.DesiredStopped, StoppedAt: consistentStop(t), CopiedAt: copiedAt, Ends: s.ends[t.Name]}
	if _, advancing := s.result.Point[t.Name]; advancing {
		f.CopiedAt -= (lagMax - cut.TrailMax).Milliseconds()
		for i := range t.Partitions {
			f.CopiedAt = max(f.CopiedAt, s.coverage(messages.TopicPartition{Topic: t.Name, Partition: int32(i)}).Round.UnixMilli())
		}
	}
	return f
}

// awaitsDecision reports whether a topic is being stopped at a point that is not final yet.
func (s *session) awaitsDecision(t *metadata.Topic) bool {
	entry, ok := s.stored[t.Name]
	return ok && entry.StoppedAt == 0 && consistentStop(t) != 0
}

// consistentStop returns the time of the topic's stop if that uses the point, and otherwise 0.
func consistentStop(t *metadata.Topic) int64 {
	if stop := messages.ParseTopicStop(t.Configs[config.MirrorStop]); stop.Consistent {
		return stop.At
	}
	return 0
}

func (s *session) store(ctx context.Context, next cut.Point) error {
	before, _ := s.stored.Oldest()
	after, _ := next.Oldest()
	if next.SameState(s.stored) && (after == before || s.Clock.Now().Sub(s.storedAt) < refreshAfter) {
		s.stored = next
		return nil
	}
	var value bytes.Buffer
	if s.zipper == nil {
		s.zipper, _ = gzip.NewWriterLevel(nil, gzip.BestSpeed) // the level is valid
	}
	s.zipper.Reset(&value)
	if err := errors.Join(json.NewEncoder(s.zipper).Encode(next), s.zipper.Close()); err != nil || value.Len() > pointBytesMax {
		return errors.Join(errTooLarge, err)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, storeTimeout, messages.ErrTimedOut)
	defer cancel()
	cause := s.describeChange(next)
	actors.FaultPoint("consistency", "store", "before")
	if err := s.Coordinator.WritePoint(ctx, s.mirror, coordinator.StoredPoint{Value: value.Bytes(), Ticket: s.ticket}, cause); err != nil {
		return err
	}
	actors.FaultPoint("consistency", "store", "after")
	if cause != "" {
		s.log.Info("consistent point changed", zap.String("change", cause))
	}
	s.stored, s.storedAt, s.size = next, s.Clock.Now(), value.Len()
	return nil
}

// decide commits the group offsets of the stopped topics' point, and then lets their partitions continue.
// The stored point never changes for those topics, so all of this can be repeated.
func (s *session) decide(ctx context.Context, stops map[int64]bool) {
	if len(stops) == 0 {
		return
	}
	running := map[string]bool{} // the sets with a topic that is still mirrored
	for _, t := range s.stored {
		running[t.Set] = running[t.Set] || t.StoppedAt == 0
	}
	decided, groups := map[string]outcome{}, map[string]*pb.GroupOffsets{}
	for _, t := range s.image.TopicsOfMirror(s.mirror) {
		at, entry := consistentStop(t), s.stored[t.Name]
		if at != 0 && s.decided[t.Name].At == at {
			decided[t.Name] = s.decided[t.Name]
		} else if stops[at] {
			decided[t.Name] = outcome{At: at, Partial: running[entry.Set] || entry.Unsynced}
			addOffsets(groups, t.Name, entry)
		}
	}
	inexact := map[string]bool{} // by set, because a group that repeats work writes its results again
	for _, name := range s.commitOffsets(ctx, groups) {
		for _, o := range groups[name].GetOffsets() {
			inexact[s.stored[o.GetTopic()].Set] = true
		}
	}
	for name, d := range decided {
		if entry, ok := s.stored[name]; ok && stops[d.At] && inexact[entry.Set] {
			decided[name] = outcome{At: d.At, Partial: true}
		}
	}
	if ctx.Err() == nil {
		s.decided = decided
	}
}

func addOffsets(groups map[string]*pb.GroupOffsets, name string, t cut.Topic) {
	for index, p := range t.Partitions {
		for group, o := range p.Offsets {
			if groups[group] == nil {
				groups[group] = &pb.GroupOffsets{Group: group}
			}
			groups[group].Offsets = append(groups[group].Offsets, &pb.GroupOffset{Topic: name, Partition: index, Offset: o.Value, LeaderEpoch: messages.NoEpoch, Metadata: o.Metadata})
		}
	}
}

// commitOffsets returns the groups whose offsets could not be committed.
func (s *session) commitOffsets(ctx context.Context, groups map[string]*pb.GroupOffsets) (missed []string) {
	ctx, cancel := context.WithTimeoutCause(ctx, offsetsTimeout, messages.ErrTimedOut)
	defer cancel()
	for len(groups) > 0 {
		var err error
		missed, err = s.Mirrors.CommitFinalOffsets(ctx, s.mirror, slices.Collect(maps.Values(groups)))
		if err != nil && s.Clock.Sleep(ctx, actors.NotReadyDelay) == nil {
			continue
		}
		if err != nil {
			missed = slices.Sorted(maps.Keys(groups))
		}
		if len(missed) > 0 {
			s.log.Error("cannot commit the offsets of the consistent point for groups that are in use here or unavailable; they may repeat work",
				zap.Strings("groups", missed[:min(len(missed), 20)]), zap.Error(err))
		}
		break
	}
	return missed
}

// abandon discards the tracker. The stored point stays in force for a while.
func (s *session) abandon(err error) {
	if s.problem == nil || s.problem.Error() != err.Error() {
		s.log.Warn("cannot advance the consistent point; starting over", zap.Error(err))
	}
	s.tracking, s.inherited, s.problem, s.reopenAt = nil, nil, err, s.Clock.Now().Add(reopenDelay)
}

// track gives the tracker what has happened since the last step, and returns its result.
func (s *session) track(ctx context.Context, enabled, stopping bool) (result cut.Result) {
	defer func() {
		if reason := recover(); reason != nil { // the source's records must cost no more than the point
			s.abandon(fmt.Errorf("internal error: %v", reason))
			result = cut.Result{}
		}
	}()
	wanted := s.readCopies(ctx)
	reachable := s.rounds != nil && s.rounds.Err == nil
	if enabled && s.inChain() && !s.Clock.Now().Before(s.reopenAt) {
		s.tracking, s.problem = nil, nil
		return s.inherit(ctx, reachable && !stopping)
	}
	if s.inherited = nil; s.tracking == nil {
		if enabled && wanted && reachable && !stopping && !s.Clock.Now().Before(s.reopenAt) {
			s.open(ctx)
		}
		return cut.Result{}
	}
	if !wanted && s.ends != nil && len(s.result.Stable) == 0 {
		s.tracking = nil // the transactional topics have been stopped or deleted
		return cut.Result{}
	}
	var err error
	if reachable && (!stopping || !s.tracking.unanswered && !s.sourceRefuses(ctx)) {
		err = s.readSource(ctx)
	}
	if err == nil {
		s.trackWholeTopics()
		result, err = s.tracking.Advance()
	}
	if err != nil {
		s.abandon(err)
	}
	return result
}
