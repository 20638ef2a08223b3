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
	pointBytesMax = 400 << 10
	storeTimeout  = 10 * time.Second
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
	decided  map[string]int64

	tracking *tracking // nil while there are no transactions, or problem prevents it
	problem  error
	reopenAt time.Time
	result   cut.Result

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
		s.tracking, s.problem = nil, off
	}
	s.result = s.track(reading, off == nil, len(stops) > 0)
	if err := s.update(ctx, off != nil, len(stops) > 0); err != nil {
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
	s.loaded, s.ticket, s.decided = true, stored.Ticket, map[string]int64{}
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

// limitProgress keeps group offsets and purges from passing the stored point.
func (s *session) limitProgress() {
	limit, ok := s.stored.Oldest()
	if !ok {
		limit = math.MaxInt64
	}
	s.Mirrors.LimitProgress(s.mirror, limit)
}

// update replaces the stored point if the result calls for it.
func (s *session) update(ctx context.Context, off, stopping bool) error {
	facts := cut.Facts{Topics: map[string]cut.TopicFacts{}, Earliest: math.MaxInt64}
	if t := s.tracking; t != nil && (t.adopted || !stopping) { // the offsets that go with a first point take a moment
		facts.Earliest, facts.Released = t.earliest, s.Mirrors.LimitProgress(s.mirror, 0)
	}
	for _, point := range []cut.Point{s.stored, s.result.Point} {
		for name := range point {
			if t := s.image.Topic(name); t != nil && t.Mirror == s.mirror && (!off || point[name].StoppedAt != 0) {
				facts.Topics[name] = s.topicFacts(t)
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
	if at, ok := next.Oldest(); ok && s.tracking != nil && at >= s.tracking.earliest {
		s.tracking.adopted = true
	}
	s.limitProgress()
	return nil
}

func (s *session) topicFacts(t *metadata.Topic) cut.TopicFacts {
	f := cut.TopicFacts{Created: t.CreatedAt, Stopped: t.Desired == messages.DesiredStopped, StoppedAt: consistentStop(t), Ends: s.ends[t.Name]}
	for i := range t.Partitions {
		if round := s.coverage(messages.TopicPartition{Topic: t.Name, Partition: int32(i)}).Round; !round.IsZero() {
			f.CopiedAt = max(f.CopiedAt, round.UnixMilli())
		}
	}
	return f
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
	decided, groups := map[string]int64{}, map[string]*pb.GroupOffsets{}
	for _, t := range s.image.TopicsOfMirror(s.mirror) {
		at := consistentStop(t)
		if at == 0 || !stops[at] && s.decided[t.Name] != at {
			continue
		}
		if decided[t.Name] = at; s.decided[t.Name] == at {
			continue
		}
		for index, p := range s.stored[t.Name].Partitions {
			for group, o := range p.Offsets {
				if groups[group] == nil {
					groups[group] = &pb.GroupOffsets{Group: group}
				}
				groups[group].Offsets = append(groups[group].Offsets, &pb.GroupOffset{Topic: t.Name, Partition: index, Offset: o.Value, LeaderEpoch: messages.NoEpoch, Metadata: o.Metadata})
			}
		}
	}
	limited, cancel := context.WithTimeoutCause(ctx, offsetsTimeout, messages.ErrTimedOut)
	defer cancel()
	for len(groups) > 0 {
		err := s.Mirrors.CommitFinalOffsets(limited, s.mirror, slices.Collect(maps.Values(groups)))
		if err == nil {
			break
		}
		if s.Clock.Sleep(limited, actors.NotReadyDelay) != nil {
			s.log.Error("cannot commit the group offsets of the consistent point; exactly-once applications may repeat work", zap.Error(err))
			break
		}
	}
	if ctx.Err() == nil {
		s.decided = decided
	}
}

// abandon discards the tracker. The stored point stays in force for a while.
func (s *session) abandon(err error) {
	if s.problem == nil || s.problem.Error() != err.Error() {
		s.log.Warn("cannot advance the consistent point; starting over", zap.Error(err))
	}
	s.tracking, s.problem, s.reopenAt = nil, err, s.Clock.Now().Add(reopenDelay)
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
	if s.tracking == nil {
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
	if reachable && (!stopping || !s.tracking.unanswered) {
		err = s.readSource(ctx)
	}
	if err == nil {
		result, err = s.tracking.Advance()
	}
	if err != nil {
		s.abandon(err)
	}
	return result
}
