package target

// A promotion happens without this cluster. A running feed notices it, and this file does so once the target has been
// removed. It also has the cleanup with which a reversal then begins.

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors/guest"
	"kagami/cluster/bus"
	"kagami/fetch/kraft"
	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	promotionInterval = 2 * time.Second
	promotionTimeout  = 5 * time.Second
	stopPatience      = 2 * time.Second // as long as the final sync of group offsets, which runs meanwhile
	cleanupTimeout    = 30 * time.Second

	// outageCall asks a mirror's coordinator whether the source is out of reach. The metadata says so only after 5 s.
	outageCall bus.Method[string, bool] = "target.outage"
)

// watchPromotions looks for promotions of removed targets while this node is the controller, until ctx ends.
func (s *Service) watchPromotions(ctx context.Context) {
	removals := seenRemovals{}
	for clock.Tick(ctx, s.node.Clock, promotionInterval) == nil {
		if !s.node.IsController() {
			continue
		}
		for _, m := range s.node.Store.Image().Mirrors() {
			s.notePromotions(ctx, m.Name)
			s.noteCaughtUp(ctx, m.Name, removals)
		}
	}
}

// mayBePromoted returns the topics that a removed target has kept locked, and that an operator has a reason to promote.
// While this cluster follows a running source, an unlocked copy there says nothing about the applications.
// hasNewOutage stands for an outage that image does not have yet.
func mayBePromoted(image *metadata.Image, mirror string, hasNewOutage bool) []string {
	t := image.Target(mirror)
	if t == nil || t.Phase != messages.TargetRemoved {
		return nil
	}
	states := []cycle.State{cycle.Unadopted, cycle.Stranded}
	if hasNewOutage || image.Mirror(mirror).State.Outage.Down() {
		states = append(states, cycle.Mirrored)
	}
	return slices.DeleteFunc(locate.Mirror(image, mirror, nil).In(states...), func(name string) bool {
		stored := t.Topic(image.Topic(name))
		adopted := t.Adoption(name, stored.TargetID)
		unlockedByRemoval := adopted != nil && !adopted.HandedOver && len(t.Partitions) == 0
		return stored.TargetID.IsZero() || stored.Stage.Ended() || unlockedByRemoval
	})
}

// BeforeStop looks for a promotion of a mirror's removed target, so that a stop does not make this cluster writable
// beside it. It gives up after two seconds, and returns at once unless there is such a target. A stop leaves the
// topics of a target that is being fed read-only anyway.
func (s *Service) BeforeStop(ctx context.Context, mirror string) {
	ctx, cancel := context.WithTimeoutCause(ctx, stopPatience, messages.ErrTimedOut)
	defer cancel()
	s.probeBeforeStop(ctx, mirror, func() bool {
		hasOutage, err := guest.CallNode(ctx, s.node, outageCall, coordinatorOf(s.node.Store.Image(), mirror), mirror)
		return err == nil && hasOutage
	})
}

// probeBeforeStop calls hasOutage last, because it can use up the time, and only if its result matters.
func (s *Service) probeBeforeStop(ctx context.Context, mirror string, hasOutage func() bool) {
	image := s.node.Store.Image()
	inAnyCase := mayBePromoted(image, mirror, false)
	inOutage := mayBePromoted(image, mirror, true)
	s.noteUnlocked(ctx, image.Target(mirror), inAnyCase)
	if len(inOutage) > len(inAnyCase) && hasOutage() {
		s.noteUnlocked(ctx, image.Target(mirror), inOutage)
	}
}

func (s *Service) localOutage(_ context.Context, mirror string) (bool, error) {
	_, found := protection.FindOutage(cmp.Or(s.config.Mirrors.Report(mirror), &protection.Report{}).Findings)
	return found, nil
}

// notePromotions stores which topics have been unlocked on a mirror's removed target, if that responds.
func (s *Service) notePromotions(ctx context.Context, mirror string) {
	image := s.node.Store.Image()
	s.noteUnlocked(ctx, image.Target(mirror), mayBePromoted(image, mirror, false))
}

// noteUnlocked does that for the named topics. t may be nil if there are none.
func (s *Service) noteUnlocked(ctx context.Context, t *metadata.Target, names []string) {
	if len(names) == 0 {
		return
	}

	ctx, cancel := context.WithTimeoutCause(ctx, promotionTimeout, messages.ErrTimedOut)
	defer cancel()
	unlocked, err := s.findUnlocked(ctx, t, names)
	if len(unlocked) > 0 {
		change := messages.ChangeTarget{Mirror: t.Mirror, ID: t.ID, Promoted: unlocked}
		err = s.node.Apply(ctx, messages.Requester{}, change).Err
	}
	if err != nil {
		s.node.Log.Debug("cannot check the removed target", zap.String(messages.FieldMirror, t.Mirror), zap.Error(err))
	}
}

func (s *Service) findUnlocked(ctx context.Context, t *metadata.Target, names []string) ([]string, error) {
	cluster, err := kraft.NewCluster(ctx, connectionOf(storedSettings(s.node, t.Mirror)), s.node.Log)
	if err != nil {
		return nil, err
	}
	defer cluster.Close()

	found, err := cluster.Topics(ctx, names)
	if err != nil {
		return nil, err
	}

	configs, err := cluster.TopicConfigs(ctx, names, messages.LockSize)
	if err != nil {
		return nil, err
	}

	return slices.DeleteFunc(names, func(name string) bool {
		isSameTopic := found.Topics[name].ID == t.Named(name).TargetID
		mayBeLocked := configs[name].Err != nil || messages.IsWriteLock(configs[name].Overrides[messages.LockSize])
		return !isSameTopic || mayBeLocked
	}), nil
}

// seenRemovals has the time at which each target that was removed during an adoption was first seen so, by its ID.
type seenRemovals map[string]time.Time

// isOutdated reports whether a local log has caught up with the source since a target was removed. An earlier time does
// not count: the source may be lost, and the operator may be promoting the target, as the status has advised.
func (r seenRemovals) isOutdated(id string, completeAtMillis int64, now time.Time) bool {
	if r[id].IsZero() {
		r[id] = now
	}
	return completeAtMillis > r[id].UnixMilli()
}

// noteCaughtUp stores that a target that was removed during an adoption no longer has the only usable copy.
func (s *Service) noteCaughtUp(ctx context.Context, mirror string, removals seenRemovals) {
	image := s.node.Store.Image()
	t := image.Target(mirror)
	if t == nil || t.Runs() || t.CaughtUp {
		return
	}

	topics := topicsNamed(image, locate.Mirror(image, mirror, nil).In(cycle.Unadopted))
	lacksOffsets := func(t *metadata.Topic) bool { return t.Start.OffsetsPending != 0 }
	if len(topics) == 0 || slices.ContainsFunc(topics, lacksOffsets) {
		return
	}

	ctx, cancel := context.WithTimeoutCause(ctx, promotionTimeout, messages.ErrTimedOut)
	defer cancel()
	for _, res := range ReadLogs(ctx, s.node, partitionsOf(topics)) {
		if res.Err != nil || !removals.isOutdated(t.ID, res.Value.CompleteAt, s.node.Clock.Now()) {
			return
		}
	}

	delete(removals, t.ID)
	// After a failure, a later round repeats this.
	s.node.Apply(ctx, messages.Requester{}, messages.ChangeTarget{Mirror: mirror, ID: t.ID, CaughtUp: true})
}

// topicsNamed leaves out the topics that do not exist.
func topicsNamed(image *metadata.Image, names []string) (topics []*metadata.Topic) {
	for _, name := range names {
		if t := image.Topic(name); t != nil {
			topics = append(topics, t)
		}
	}
	return topics
}

// finishPromotion removes the target and stops its promoted topics, which stay read-only here. It returns once both
// have finished, and can be repeated.
func (s *Service) finishPromotion(
	ctx context.Context, who messages.Requester, t *metadata.Target, topics []string,
) error {
	ctx, cancel := context.WithTimeoutCause(ctx, cleanupTimeout, messages.ErrTimedOut)
	defer cancel()
	if t.Feeds() {
		remove := messages.ChangeTarget{Mirror: t.Mirror, ID: t.ID, Phase: messages.TargetRemoving}
		if err := s.node.Apply(ctx, who, remove).Err; err != nil {
			return fmt.Errorf("remove the promoted target: %w", err)
		}
	}

	stop := messages.StopMirrorTopics{Mirror: t.Mirror, AtMillis: s.node.Clock.Now().UnixMilli()}
	for _, name := range topics {
		stop.Topics = append(stop.Topics, messages.MirrorTopic{Name: name})
	}
	if err := s.node.Apply(ctx, who, stop).Failure(); err != nil {
		return fmt.Errorf("stop the promoted topics: %w", err)
	}

	for s.node.Store.Image().Target(t.Mirror).Runs() || len(findStopping(ctx, s.node, topics)) > 0 {
		if s.node.Clock.Sleep(ctx, superviseInterval) != nil {
			return fmt.Errorf("%w: the cleanup after the promotion continues; see kagami target status",
				context.Cause(ctx))
		}
	}
	return nil
}

// findStopping returns the partitions of the topics that have not finished their stop.
func findStopping(ctx context.Context, node *guest.Service, topics []string) (stopping []messages.TopicPartition) {
	partitions := partitionsOf(topicsNamed(node.Store.Image(), topics))
	for i, res := range ReadLogs(ctx, node, partitions) {
		if res.Err != nil || !res.Value.Writable {
			stopping = append(stopping, partitions[i])
		}
	}
	return stopping
}
