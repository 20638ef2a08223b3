package rewind

// This file provides the two things that a partition waits for during a rewind: its restore point, and the other
// partitions of its set.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/fsm/protection"
	"kagami/fsm/rewind"
	"kagami/messages"
	pb "kagami/messages/proto"
)

// The pause between two polls by a waiting partition grows from pollMin to pollMax.
const pollMin, pollMax = 50 * time.Millisecond, 2 * time.Second

// stop identifies the request that has stopped some topics of a mirror.
type stop struct {
	Mirror string
	At     int64
}

// decision is the restore point of a stop. It omits the group offsets, which have already been committed. It has no
// topics if the point cannot be read.
type decision struct {
	Topics map[string]messages.RestoreTopic
	// Partial has the topics with a group whose offsets could not be set.
	Partial map[string]bool
}

// decide commits the group offsets of a stop's restore point. The point never changes, so all of this can be repeated.
func (s *session) decide(ctx context.Context, stoppedAt int64) (decision, error) {
	if d, ok := s.decided[stoppedAt]; ok {
		return d, nil
	}
	var at int64
	created := map[string]int64{}
	for _, t := range s.Image().TopicsOfMirror(s.mirror) {
		if t.Stop.At == stoppedAt && t.Stop.RewindTo != 0 {
			at = t.Stop.RewindTo
			created[t.Name] = t.CreatedAt
		}
	}
	if at == 0 { // this node's metadata does not have the stop yet
		return decision{}, notCoordinator(s.mirror)
	}
	point, err := s.history.Stopped(at, created)
	if err != nil {
		s.log.Error("cannot read the restore point of a rewind; its topics stay read-only",
			zap.String("point", format(at)), zap.Error(err))
		return decision{}, nil
	}
	groups, err := s.readGroups(ctx)
	if err != nil {
		return decision{}, err
	}
	// This comes first, because another attempt would no longer find the deleted offsets.
	if err := s.storeRewoundGroups(ctx, rewind.RewoundGroups(point, groups)); err != nil {
		return decision{}, fmt.Errorf("store the groups whose offsets the rewind deletes: %w", err)
	}
	moves := rewind.Moves(point, groups)
	actors.FaultPoint("rewind", "offsets", "before")
	live, err := s.Mirrors.CommitFinalOffsets(ctx, s.mirror, commitsOf(moves))
	actors.FaultPoint("rewind", "offsets", "after")
	if err != nil {
		return decision{}, fmt.Errorf("commit the group offsets of the restore point: %w", err)
	}
	d := decision{Topics: map[string]messages.RestoreTopic{}, Partial: map[string]bool{}}
	for name, t := range point.Topics {
		d.Topics[name] = messages.RestoreTopic{
			CompleteAt: t.CompleteAt,
			Set:        t.Set,
			Inexact:    t.Inexact,
			Partitions: t.Partitions,
		}
	}
	for _, group := range live {
		for name := range moves[group] {
			d.Partial[name] = true
		}
	}
	if len(live) > 0 {
		s.warnings = append(s.warnings, protection.Finding{
			Kind: protection.KindInexact, Groups: live, For: slices.Sorted(maps.Keys(d.Partial)),
			Text: "offsets may not have returned, because members ran here during the rewind; " +
				"stop them, and run kagami group reset " + protection.ThisCluster + " --as-of " + format(at),
		})
	}
	s.decided[stoppedAt] = d
	s.published = nil
	return d, s.publish()
}

func (s *session) storeRewoundGroups(ctx context.Context, byTopic map[string]messages.RewoundGroups) error {
	const topicsPerCommand = 50 // keeps a command within the controller's limit
	for names := range slices.Chunk(slices.Sorted(maps.Keys(byTopic)), topicsPerCommand) {
		add := messages.AddRewoundGroups{Topics: map[string]messages.RewoundGroups{}}
		for _, name := range names {
			add.Topics[name] = messages.RewoundGroups{}.With(byTopic[name])
		}
		if err := s.Submit(ctx, messages.NodeRequester(s.Node, "mirror-"+s.mirror), add).Err; err != nil {
			return err
		}
	}
	return nil
}

func commitsOf(moves map[string]map[string][]messages.PartitionOffset) (commits []*pb.GroupOffsets) {
	for group, topics := range moves {
		g := &pb.GroupOffsets{Group: group}
		for topic, offsets := range topics {
			for _, o := range offsets {
				g.Offsets = append(g.Offsets, &pb.GroupOffset{
					Topic:       topic,
					Partition:   o.Partition,
					Offset:      o.Offset,
					LeaderEpoch: messages.NoEpoch,
					Metadata:    o.Metadata,
				})
			}
		}
		commits = append(commits, g)
	}
	return commits
}

// stopView is what a node has learned about the latest stop that its partitions have asked about.
type stopView struct {
	at       int64
	decision decision
	// waiting holds the sets with a log that had not reached the point at askedAt. A topic without a set counts as a
	// set by itself.
	waiting map[string]bool
	askedAt time.Time
}

var errNoStop = errors.New("the topic is no longer being rewound")

// withStop calls f with the view of a topic's stop, and again after a pause until f returns true.
func (m *Manager) withStop(
	ctx context.Context, mirror, topic string, f func(v *stopView, stop messages.TopicStop) bool,
) error {
	for pause := pollMin; ; pause = min(2*pause, pollMax) {
		t := m.config.Image().Topic(topic)
		if t == nil || t.Stop.RewindTo == 0 {
			return errNoStop
		}
		if h := m.handle(mirror); h != nil {
			select {
			case v := <-h.stop:
				done := m.learn(ctx, mirror, v, t.Stop.At) && f(v, t.Stop)
				h.stop <- v
				if done {
					return nil
				}
			case <-ctx.Done():
			}
		}
		if err := m.config.Clock.Sleep(ctx, pause); err != nil {
			return err
		}
	}
}

// learn reports whether v has the decision for a stop, and asks for it if need be.
func (m *Manager) learn(ctx context.Context, mirror string, v *stopView, stoppedAt int64) bool {
	if v.at == stoppedAt && v.decision.Topics != nil {
		return true
	}
	d, err := callCoordinator(ctx, m.config, readDecision, mirror, requestTimeout, stop{mirror, stoppedAt})
	if err != nil && ctx.Err() == nil {
		m.config.Log.Warn("a rewind waits for the mirror's coordinator",
			zap.String(messages.FieldMirror, mirror), zap.Error(err))
	}
	if err == nil {
		*v = stopView{at: stoppedAt, decision: d}
	}
	return err == nil
}

// Decision implements [kagami/actors/partition.Rewinds].
func (m *Manager) Decision(
	ctx context.Context, mirror, topic string,
) (t messages.RestoreTopic, ok, partial bool, _ error) {
	err := m.withStop(ctx, mirror, topic, func(v *stopView, _ messages.TopicStop) bool {
		t, ok = v.decision.Topics[topic]
		partial = v.decision.Partial[topic]
		return true
	})
	return t, ok, partial, err
}

// AwaitSet implements [kagami/actors/partition.Rewinds].
func (m *Manager) AwaitSet(ctx context.Context, mirror, topic string) error {
	return m.withStop(ctx, mirror, topic, func(v *stopView, own messages.TopicStop) bool {
		if own.AcceptsLoss || (v.waiting != nil && !v.waiting[v.setOf(topic)]) {
			return true
		}
		if v.waiting == nil || m.config.Clock.Now().Sub(v.askedAt).Abs() >= pollMin {
			v.waiting = m.findWaiting(ctx, mirror, v)
			v.askedAt = m.config.Clock.Now()
		}
		return !v.waiting[v.setOf(topic)]
	})
}

func (v *stopView) setOf(topic string) string {
	if set := v.decision.Topics[topic].Set; set != "" {
		return "set " + set
	}
	return topic
}

func (m *Manager) findWaiting(ctx context.Context, mirror string, v *stopView) map[string]bool {
	reached := askLeaders(ctx, m.config, readRewound, mirror, stop{mirror, v.at})
	waiting := map[string]bool{}
	for _, t := range m.config.Image().TopicsOfMirror(mirror) {
		for i := int32(0); t.Stop.At == v.at && int(i) < len(t.Partitions) && t.Stop.Covers(i); i++ {
			if !reached[messages.TopicPartition{Topic: t.Name, Partition: i}] {
				waiting[v.setOf(t.Name)] = true
			}
		}
	}
	return waiting
}
