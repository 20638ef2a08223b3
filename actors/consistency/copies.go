package consistency

import (
	"cmp"
	"context"
	"maps"
	"time"

	"kagami/actors/mirror/groupsync"
	"kagami/actors/partition"
	"kagami/fetch"
	"kagami/fsm/cut"
	"kagami/fsm/source"
	"kagami/internal/parallel"
	"kagami/messages"
)

const (
	// reportTimeout is how long a step waits for a leader. A silent leader's last report stays in force.
	reportTimeout = time.Second
	// warmupPatience is how long the first points of a tracker wait for the rest of the mirror.
	warmupPatience = 10 * time.Second
	// absentAfter is how long the source's metadata may lack a partition that a transaction has listed. awaitedMax
	// limits how many such partitions are remembered.
	absentAfter = 3 * time.Second
	awaitedMax  = 100_000
)

// tracking combines a tracker with what the session knows about the partitions that the tracker does not follow.
type tracking struct {
	*cut.Tracker
	cut.Warmup
	began      int64
	syncedAt   int64                             // when the first offset sync that began after the tracker ended, or 0
	counts     map[string]int                    // the partition count of each of the source's internal topics
	epochs     map[messages.TopicPartition]int32 // the leader epoch of the batch before each of the tracker's positions
	partitions map[messages.TopicPartition]untracked
	awaited    map[messages.TopicPartition]time.Time
	rereadAt   time.Time // when group offsets may be read again after a failure
	unanswered bool      // the source did not answer the latest step
}

// warmUp updates t.Warmup, which decides which points are usable. A transaction from before the tracker began may have
// used any topic and any group. The first points therefore wait until all partitions have been checked and copied, and
// the group offsets have been synced. A topic that is behind must not delay other sets for long, so after
// warmupPatience the sets rely on the transactions that the tracker has seen.
func (t *tracking) warmUp(progress groupsync.Progress, checked bool, now time.Time) {
	if t.syncedAt == 0 && progress.SyncBegan.UnixMilli() >= t.began {
		t.syncedAt = progress.SyncEnded.UnixMilli() + 1
	}
	impatient := now.Sub(time.UnixMilli(t.began)) >= warmupPatience
	if checked && t.syncedAt != 0 && progress.Horizon.UnixMilli() >= t.syncedAt {
		t.Earliest = min(t.Earliest, t.syncedAt)
	} else if impatient {
		t.Earliest = min(t.Earliest, t.began)
	}
	t.SyncedAt = max(0, progress.InEffect.UnixMilli())
	t.Unsynced = t.SyncedAt < t.began && !impatient
}

// untracked describes a partition that has shown no transaction so far.
type untracked struct {
	since int64 // the time since which the tracker has kept the decisions that list the partition
	// cleanAt is a time, not before since, up to which the source wrote no transaction to the partition. It is 0 if no
	// such time is known.
	cleanAt int64
}

func (s *session) coverage(tp messages.TopicPartition) source.Coverage {
	if s.rounds == nil {
		return source.Coverage{}
	}
	return s.rounds.Partitions[tp]
}

// isMirrored reports whether a transaction must be complete in a partition. That includes partitions that are about to
// be created on this cluster, but not partitions that the source has deleted.
func (s *session) isMirrored(tp messages.TopicPartition) bool {
	t := s.image.Topic(tp.Topic)
	switch {
	case t == nil:
		return messages.CheckTopicName(tp.Topic) == nil && s.selector.Discovers(tp.Topic)
	case t.Mirror != s.mirror:
		return false
	case t.Desired == messages.DesiredStopped:
		return s.awaitsDecision(t)
	}
	return !s.isDeleted(t.Name)
}

// isTracked reports whether a partition's point comes from the tracker.
func (s *session) isTracked(tp messages.TopicPartition) bool {
	return !s.chained[tp.Topic] && !s.replaced[tp.Topic] && s.isMirrored(tp) && !s.isAbsent(tp)
}

// life identifies one period in which a topic is mirrored. It changes when the topic is recreated or started again.
type life struct {
	created int64
	start   int64 // the latest value of metadata.TopicStart.OffsetsPending
}

// findReplaced finds the topics that were recreated or started again between the previous step and this one.
func (s *session) findReplaced() {
	lives := make(map[string]life, len(s.lives))
	s.replaced = map[string]bool{}
	for _, t := range s.image.TopicsOfMirror(s.mirror) {
		before, known := s.lives[t.Name]
		lives[t.Name] = life{t.CreatedAt, cmp.Or(t.Start.OffsetsPending, before.start)}
		if known && before != lives[t.Name] {
			s.replaced[t.Name] = true
		}
	}
	s.lives = lives
}

// isAbsent reports whether a partition that a transaction has listed will never be created here, because the source
// has deleted it since or hides it.
func (s *session) isAbsent(tp messages.TopicPartition) bool {
	if s.tracking == nil || s.rounds == nil || s.existsHere(tp) {
		return false
	}
	since, awaited := s.tracking.awaited[tp]
	return awaited && s.rounds.Newest.Sub(since) > absentAfter &&
		int(tp.Partition) >= len(s.rounds.Topics[tp.Topic].Partitions)
}

func (s *session) existsHere(tp messages.TopicPartition) bool {
	t := s.image.Topic(tp.Topic)
	return t != nil && int(tp.Partition) < len(t.Partitions)
}

// noteAwaited records since when the tracker has waited for each partition that does not exist here.
func (s *session) noteAwaited(positions map[messages.TopicPartition]int64) {
	awaited := s.tracking.awaited
	maps.DeleteFunc(awaited, func(tp messages.TopicPartition, _ time.Time) bool { return s.existsHere(tp) })
	for tp := range positions {
		_, known := awaited[tp]
		isNew := !known && !messages.IsInternalTopic(tp.Topic)
		if isNew && !s.existsHere(tp) && len(awaited) < awaitedMax {
			awaited[tp] = s.Clock.Now()
		}
	}
}

// isDeleted reports whether the source no longer has a topic, or has replaced a mirrored one.
func (s *session) isDeleted(topic string) bool {
	return s.rounds != nil && (s.rounds.Gone[topic] || fetch.IsUnknownTopic(s.rounds.Topics[topic].Err))
}

// isOverrun reports whether a computed entry is old because the tracker cannot keep up with a log. Such an entry is
// unusable, because the tracker does not know how much a rollback to it would undo.
func (s *session) isOverrun(name string, t cut.Topic) bool {
	return s.shortened[name] && s.askedAt-t.At > cut.UndoSpanMax.Milliseconds()
}

func (s *session) countCopies() (n int) {
	for _, partitions := range s.copies {
		n += len(partitions)
	}
	return n
}

// readCopies passes the leaders' reports to the tracker, if there is one. It returns whether a partition
// that needs the tracker has had transactions.
func (s *session) readCopies(ctx context.Context) (wanted bool) {
	requests, nodes := s.planRequests()
	s.askedAt = s.Clock.Now().UnixMilli()
	ctx, cancel := context.WithTimeoutCause(ctx, reportTimeout, messages.ErrTimedOut)
	defer cancel()
	responses := make([][]partition.TransactionsReport, len(nodes))
	errs := make([]error, len(nodes))
	parallel.For(len(nodes), len(nodes), func(i int) {
		responses[i], errs[i] = readTransactions.Call(ctx, s.Bus, nodes[i], *requests[nodes[i]])
	})
	if s.tracking != nil {
		s.notePartitions()
	}
	s.copies = map[string]map[int32]cut.Copy{}
	s.shortened = map[string]bool{}
	answered := map[messages.NodeID]bool{}
	for i, reports := range responses {
		answered[nodes[i]] = errs[i] == nil
		for _, r := range reports {
			if s.copies[r.Topic] == nil {
				s.copies[r.Topic] = map[int32]cut.Copy{}
			}
			s.copies[r.Topic][r.Partition] = r.Copy
			s.lineages[r.TopicPartition] = r.Lineage
			s.shortened[r.Topic] = s.shortened[r.Topic] || r.Shortened
			if s.isTracked(r.TopicPartition) {
				wanted = true
				s.addReport(r)
			}
		}
	}
	if s.tracking != nil {
		s.checkUntracked(answered)
	}
	return wanted
}

func (s *session) planRequests() (requests map[messages.NodeID]*partition.TransactionsRequest, nodes []messages.NodeID) {
	var positions map[messages.TopicPartition]int64
	if s.tracking != nil {
		positions = s.tracking.Positions()
		s.noteAwaited(positions)
	}
	requests = map[messages.NodeID]*partition.TransactionsRequest{}
	lineages := s.lineages
	s.lineages = map[messages.TopicPartition]*int64{}
	for _, t := range s.image.TopicsOfMirror(s.mirror) {
		if t.Desired == messages.DesiredStopped && !s.awaitsDecision(t) {
			continue
		}
		for i, p := range t.Partitions {
			if p.Leader == messages.NoNode {
				continue
			}
			if requests[p.Leader] == nil {
				requests[p.Leader] = &partition.TransactionsRequest{Mirror: s.mirror}
				nodes = append(nodes, p.Leader)
			}
			tp := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}
			position := partition.Position{TopicPartition: tp, Offset: messages.NoOffset}
			offset, tracked := positions[tp]
			if tracked {
				position.Offset = offset
				position.Epoch = s.tracking.epochs[tp]
			}
			if entry, ok := s.stored[t.Name].Partitions[tp.Partition]; ok {
				position.Point = &cut.Partition{
					End:    entry.End,
					Stable: entry.Stable,
					Start:  entry.Start,
					Commit: entry.Commit,
				}
				position.Lineage = lineages[tp]
				s.lineages[tp] = lineages[tp] // in case the leader does not respond
			}
			if tracked || position.Point != nil {
				requests[p.Leader].Positions = append(requests[p.Leader].Positions, position)
			}
		}
	}
	return requests, nodes
}

func (s *session) addReport(r partition.TransactionsReport) {
	t := s.tracking
	if t == nil {
		return
	}
	_, tracked := t.epochs[r.TopicPartition]
	switch p := t.partitions[r.TopicPartition]; {
	case tracked && r.Joined:
		s.recheckChain()
	case tracked:
	case s.coverage(r.TopicPartition).FirstCopy:
		t.Track(r.TopicPartition) // the partition's set must wait, but its history is of no use
		return
	case r.Whole && p.cleanAt != 0:
		r.CleanAt = p.cleanAt
	}
	t.epochs[r.TopicPartition] = r.Epoch
	t.AddReport(r.TopicPartition, r.Report)
}

// trackWholeTopics gives every partition of a transactional topic an entry in the point. A partition without an entry
// would keep its first transaction, even if the other partitions rolled that transaction back.
func (s *session) trackWholeTopics() {
	seen := map[string]bool{}
	for tp := range s.tracking.Positions() {
		t := s.image.Topic(tp.Topic)
		for i := 0; t != nil && !seen[t.Name] && t.Mirror == s.mirror && i < len(t.Partitions); i++ {
			s.tracking.Track(messages.TopicPartition{Topic: t.Name, Partition: int32(i)})
		}
		seen[tp.Topic] = true
	}
}

// notePartitions records since when each partition is mirrored.
func (s *session) notePartitions() {
	t := s.tracking
	now := s.Clock.Now().UnixMilli()
	current := make(map[messages.TopicPartition]untracked, len(t.partitions))
	for _, topic := range s.image.TopicsOfMirror(s.mirror) {
		for i := range topic.Partitions {
			tp := messages.TopicPartition{Topic: topic.Name, Partition: int32(i)}
			p, known := t.partitions[tp]
			switch {
			case !s.isTracked(tp):
				delete(t.epochs, tp)
				continue
			case known:
			case t.partitions == nil:
				p.since = t.began
			case s.coverage(tp).Appeared:
				p = untracked{since: t.began, cleanAt: t.began}
			default:
				p.since = now
			}
			current[tp] = p
		}
	}
	t.partitions = current
}

// checkUntracked notes the partitions that have covered a round without showing a transaction, and updates the earliest
// time of a usable point.
func (s *session) checkUntracked(answered map[messages.NodeID]bool) {
	t := s.tracking
	checked := true
	for tp, p := range t.partitions {
		if _, tracked := t.epochs[tp]; tracked {
			continue
		}
		if round := s.coverage(tp).Round.UnixMilli(); round >= p.since && !s.coverage(tp).FirstCopy &&
			answered[s.image.Topic(tp.Topic).Partitions[tp.Partition].Leader] {
			p.cleanAt = round
			t.partitions[tp] = p
		}
		checked = checked && (p.cleanAt != 0 || p.since != t.began || s.coverage(tp).FirstCopy)
	}
	t.warmUp(s.Mirrors.Progress(s.mirror), checked, s.Clock.Now())
}
