package groupsync

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
)

const (
	// shardEndsRetry is the pause after the source has refused to describe __consumer_offsets.
	shardEndsRetry = time.Minute
	// shardEndsTimeout keeps a source broker that hangs from delaying a sync.
	shardEndsTimeout = 2 * time.Second
	// finalSyncScale multiplies the read budgets of the groupSchedule in the last sync before a stop.
	finalSyncScale = 4
	// heldGroupsShown limits the groups that a finding names.
	heldGroupsShown = 1000
	// firstOffsetsPatience is how long a group's first offsets may be held back before the status reports a risk. A
	// short wait is normal, because the offsets of every new group wait for a round or two.
	firstOffsetsPatience = time.Minute
)

// offsetReader is the state of the goroutine that reads group offsets over one source connection.
type offsetReader struct {
	epoch       int32 // see offsetStore.epoch
	schedule    *groupSchedule
	topics      topicSet  // the topics of the previous sync
	shardEndsAt time.Time // when __consumer_offsets may be described again
}

// offsetStore holds the offsets that wait for the horizon, and the outcome of storing the others in this cluster. Only
// one goroutine uses it at a time (see Sync.withStore), so that older offsets cannot overwrite newer ones.
type offsetStore struct {
	// epoch is the leader epoch of the mirror's coordinator, noted before any of these offsets was read.
	epoch      int32
	held       heldOffsets
	shortfalls map[string]shortfall // by group; omits the groups whose offsets were stored as read
	live       map[string][]string  // by group that had local members when last stored: its topics
	onBoth     map[string]bool      // the groups in live that also had members on the source at the last sync
	belowStart map[string]bool      // the groups that need records which only the source has
	// unplaced lists the groups whose first offset in some partition is still held back, so that they have no local
	// offset in that partition. The value is when this was noticed. placed lists the groups that were checked and have
	// a local offset in every partition. The value is the group's number of offsets at the check.
	unplaced map[string]time.Time
	placed   map[string]int
}

func newOffsetStore(epoch int32) *offsetStore {
	return &offsetStore{
		epoch: epoch, shortfalls: map[string]shortfall{}, belowStart: map[string]bool{}, live: map[string][]string{},
		unplaced: map[string]time.Time{}, placed: map[string]int{},
	}
}

// findUnplaced finds the consumer groups that have a held offset in a partition without a local one. It checks a group
// again whenever its number of offsets changes. Holding back such an offset is unsafe, because a consumer without an
// offset starts at the log end by default.
func (st *offsetStore) findUnplaced(ctx context.Context, s *syncer, waiting map[string]groupOffsets) {
	var unchecked []string
	for name, g := range waiting {
		if !g.share && st.unplaced[name].IsZero() && st.placed[name] != len(g.offsets) {
			unchecked = append(unchecked, name)
		}
	}
	// If the query for a group fails, the group is checked again when its offsets change.
	lacking, _ := forEachChunk(ctx, unchecked, func(names []string, errs *groupErrors) map[string]bool {
		topics := map[string]bool{}
		out := map[string]bool{}
		for _, name := range names {
			for tp := range waiting[name].offsets {
				topics[tp.Topic] = true
			}
		}
		for name, local := range s.queryLocalGroups(ctx, names, slices.Sorted(maps.Keys(topics)), errs) {
			for tp := range waiting[name].offsets {
				_, committed := local.offsets[tp]
				out[name] = out[name] || !committed
			}
		}
		return out
	})
	for name, lacks := range lacking {
		if lacks {
			st.unplaced[name] = s.Clock.Now()
		} else {
			st.placed[name] = len(waiting[name].offsets)
		}
	}
}

func (st *offsetStore) describeUnplaced(now time.Time) []protection.Finding {
	if len(st.unplaced) == 0 {
		return nil
	}
	names := slices.Sorted(maps.Keys(st.unplaced))
	oldest := slices.MinFunc(slices.Collect(maps.Values(st.unplaced)), time.Time.Compare)
	return []protection.Finding{{
		Kind: protection.KindFirstOffsets, Risk: now.Sub(oldest) > firstOffsetsPatience,
		Groups: names[:min(len(names), heldGroupsShown)],
		Text: "may skip work after a failover, because there is no offset here yet in some partitions, where " +
			"consumers would start as auto.offset.reset says; let the mirror catch up, or use kagami group reset " +
			"after the failover and before you start the consumers",
	}}
}

// sourceOffsets is what one sync has read.
type sourceOffsets struct {
	waiting offsetRead // the groups whose offsets must wait for the horizon
	// ready holds the groups whose offsets have not changed since the horizon. Their offsets are stored again, which
	// repairs earlier failures and keeps the offsets from expiring.
	ready map[string]groupOffsets
	// rereadGroups and rereadOffsets count the groups and offsets that were not read for the first time. They measure
	// the recurring load on the source.
	rereadGroups, rereadOffsets int
}

// read reads from the source the offsets of the groups that the schedule picks. scale multiplies the schedule's
// budgets.
func (r *offsetReader) read(ctx context.Context, s *syncer, o *Sync, topics topicSet, scale int) (out sourceOffsets) {
	began := o.clock.Now()
	ok := true
	if !began.Before(r.schedule.relistAt) {
		ok = s.Do(ctx, syncrun.Groups, func(ctx context.Context) error { return s.listGroups(ctx, r.schedule) })
	}
	shardEnds := r.readShardEnds(ctx, s)
	r.noteRestartedTopics(topics)
	picked, complete := r.schedule.pick(began, shardEnds, scale)
	found, synced, readOK := s.readPicked(ctx, picked, topics)
	ended := o.clock.Now()
	horizon := o.gate.Horizon()
	out.waiting = offsetRead{ended: ended, groups: map[string]groupOffsets{}}
	out.ready = map[string]groupOffsets{}
	for _, g := range picked {
		offsets, wasRead := found[g.name]
		if !g.unread || g.retry {
			out.rereadGroups = out.rereadGroups + 1
			out.rereadOffsets = out.rereadOffsets + len(offsets)
		}
		if !wasRead {
			g.retry = true
			continue
		}
		changed := r.schedule.observe(g, offsets, shardEnds, ended)
		maps.DeleteFunc(offsets, func(tp messages.TopicPartition, _ fetch.CommittedOffset) bool {
			return synced[tp.Topic] == nil
		})
		read := (groupOffsets{share: g.share, offsets: offsets, topics: synced})
		switch {
		case len(offsets) == 0 || !g.seenAt.After(horizon):
			out.ready[g.name] = read
		case changed:
			out.waiting.groups[g.name] = read
		}
	}
	if ok && readOK && complete {
		out.waiting.whole = &wholeSync{began: began, topics: synced}
	}
	return out
}

// readShardEnds returns the end offsets of the source's __consumer_offsets, or nil if they are not
// needed or not available.
func (r *offsetReader) readShardEnds(ctx context.Context, s *syncer) []int64 {
	if s.Clock.Now().Before(r.shardEndsAt) || !r.schedule.isLarge() {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, shardEndsTimeout, messages.ErrTimedOut)
	defer cancel()
	ends, err := s.Source.GroupShardEnds(ctx)
	if err != nil {
		r.shardEndsAt = s.Clock.Now().Add(shardEndsRetry)
		s.Log.Debug("cannot read the end offsets of the source's __consumer_offsets, so idle groups are read in turn",
			zap.Error(err))
	}
	return ends
}

// noteRestartedTopics makes the schedule read the groups of a topic again if the previous sync did not include the
// topic, or if its local offsets may have changed since. The latter is true of a topic that was recreated or stopped,
// and a stop shows as a higher leader epoch.
func (r *offsetReader) noteRestartedTopics(topics topicSet) {
	restarted := map[string]bool{}
	for name, t := range topics {
		if was := r.topics[name]; was == nil || was.CreatedAt != t.CreatedAt ||
			was.Partitions[0].LeaderEpoch != t.Partitions[0].LeaderEpoch {
			restarted[name] = true
		}
	}
	r.schedule.restart(restarted)
	r.topics = topics
}

// readPicked returns all offsets of the groups that could be read. synced is topics without those
// that the source has deleted or recreated, whose offsets must be discarded.
func (s *syncer) readPicked(
	ctx context.Context, picked []*scheduledGroup, topics topicSet,
) (found map[string]committedOffsets, synced topicSet, ok bool) {
	names := map[bool][]string{}
	for _, g := range picked {
		names[g.share] = append(names[g.share], g.name)
	}
	consumersOK := s.Do(ctx, syncrun.Groups, func(ctx context.Context) (err error) {
		found, err = s.readGroups(ctx, names[false])
		return err
	})
	sharesOK := s.Do(ctx, syncrun.ShareGroups, func(ctx context.Context) error {
		shares, err := s.readShareGroups(ctx, names[true])
		maps.Copy(found, shares)
		return err
	})
	used := map[string]struct{}{}
	for _, offsets := range found {
		for tp := range offsets {
			if topics[tp.Topic] != nil {
				used[tp.Topic] = struct{}{}
			}
		}
	}
	synced = maps.Clone(topics)
	dropReplaced := func(ctx context.Context) error {
		replaced, err := s.FindReplacedTopics(ctx, slices.Sorted(maps.Keys(used)))
		for name := range replaced {
			delete(synced, name)
		}
		return err
	}
	if len(used) > 0 && !s.Do(ctx, syncrun.Groups, dropReplaced) {
		return nil, nil, false
	}
	return found, synced, consumersOK && sharesOK
}

// store stores the groups' offsets in this cluster, and reports whether there was no error. It needs
// no response from the source.
func (st *offsetStore) store(ctx context.Context, template *syncer, read map[string]groupOffsets) bool {
	s := new(*template)
	s.epoch = st.epoch
	image := s.Host.Image()
	active := s.activeTopicSet()
	include, exclude, patternErr := image.Mirror(s.Mirror).GroupPatterns()
	byKind := map[bool]map[string]committedOffsets{false: {}, true: {}}
	for name, g := range read {
		maps.DeleteFunc(g.offsets, func(tp messages.TopicPartition, _ fetch.CommittedOffset) bool {
			t := active[tp.Topic]
			return t == nil || t.CreatedAt != g.topics[tp.Topic].CreatedAt
		})
		delete(st.belowStart, name)
		delete(st.live, name)
		delete(st.unplaced, name)
		delete(st.shortfalls, name)
		if len(g.offsets) > 0 && include.Match(name) && !exclude.Match(name) {
			byKind[g.share][name] = g.offsets
			if s.needsLeftOut(g.offsets) {
				st.belowStart[name] = true
			}
		}
	}
	ok := true
	for share, task := range map[bool]syncrun.Task{false: syncrun.Groups, true: syncrun.ShareGroups} {
		ok = s.Do(ctx, task, func(ctx context.Context) error {
			results, err := s.storeGroups(ctx, byKind[share], share)
			for name, offsets := range byKind[share] {
				short, stored := results[name]
				if !stored {
					short = findShortfall(offsets, nil)
				}
				if short.belowStart {
					st.belowStart[name] = true
				}
				if len(short.live) > 0 {
					st.live[name] = short.live
				}
				if len(short.skipped)+len(short.behind) > 0 {
					st.shortfalls[name] = short
				}
			}
			// A group that was refused has a shortfall.
			if err = errors.Join(patternErr, err); err != nil || len(st.shortfalls) == 0 {
				return s.RecordRefusal(task, err)
			}
			return nil
		}) && ok
	}
	s.noteGroupsBelowStart(st.belowStart)
	s.noteLiveGroups(st)
	return ok
}

// activeTopicSet returns HealthyActiveTopics by name.
func (s *syncer) activeTopicSet() topicSet {
	out := topicSet{}
	for _, t := range s.HealthyActiveTopics() {
		out[t.Name] = t
	}
	return out
}

// needsLeftOut reports whether a group has yet to consume records that were never copied, because mirroring started at
// a later offset.
func (s *syncer) needsLeftOut(offsets committedOffsets) bool {
	for tp, c := range offsets {
		if c.Offset >= 0 && c.Offset < s.leftOut[tp] {
			return true
		}
	}
	return false
}

// noteGroupsBelowStart replaces the risk about the groups that need records which only the source has.
func (s *syncer) noteGroupsBelowStart(groups map[string]bool) {
	const kind = protection.KindBelowStart
	var risk []protection.Finding
	if len(groups) > 0 {
		risk = []protection.Finding{{Kind: kind, Risk: true, Groups: slices.Sorted(maps.Keys(groups)),
			Text: "an offset lies below the start of the copy, so a failover would skip records that only the source " +
				"has; wait until each group has consumed them, or add it to " + config.MirrorGroupsExclude}}
	}
	s.Findings.Set(string(kind), risk...)
}
