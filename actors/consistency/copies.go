package consistency

import (
	"context"
	"math"
	"time"

	"kagami/actors/mirror"
	"kagami/actors/partition"
	"kagami/fetch"
	"kagami/fsm/cut"
	"kagami/internal/config"
	"kagami/internal/parallel"
	"kagami/messages"
)

const (
	// reportTimeout is how long a step waits for a leader. A silent leader's last report stays in force.
	reportTimeout = time.Second
	// uncheckedPatience is how far the other partitions may get before a first point stops waiting for one that
	// is behind and has shown no transaction.
	uncheckedPatience = 10 * time.Second
)

// tracking is one tracker, with what the session knows about the partitions that it does not have.
type tracking struct {
	*cut.Tracker
	warmup
	counts     map[string]int // the partitions of the source's internal topics
	epochs     map[messages.TopicPartition]int32
	partitions map[messages.TopicPartition]untracked
	unanswered bool // the source did not answer the latest step
}

// warmup is the beginning of a series of points. They lack the transactions from before the series, so the data
// of those must have been copied, and their offsets synced.
type warmup struct {
	began    int64
	syncedAt int64 // the end of the first offset sync since it began, or 0
	earliest int64 // the earliest time of a usable point, or math.MaxInt64 while that is unknown
}

// advance finds the earliest time of a point. Unless all partitions have been checked, it waits longer.
func (w *warmup) advance(progress mirror.Progress, checked bool) {
	if w.syncedAt == 0 && progress.SyncBegan.UnixMilli() >= w.began {
		w.syncedAt = progress.SyncEnded.UnixMilli() + 1
	}
	horizon := progress.Horizon.UnixMilli()
	if w.earliest == math.MaxInt64 && w.syncedAt != 0 && horizon >= w.syncedAt && (checked || horizon >= w.began+uncheckedPatience.Milliseconds()) {
		w.earliest = w.syncedAt
	}
}

// series returns the warmup of the points that are being computed or inherited, or nil.
func (s *session) series() *warmup {
	switch {
	case s.tracking != nil:
		return &s.tracking.warmup
	case s.inherited != nil:
		return &s.inherited.warmup
	}
	return nil
}

// untracked describes a partition that has shown no transaction so far.
type untracked struct {
	since   int64 // from when the tracker has kept the decisions that list it
	cleanAt int64 // a time after that, before which the source wrote no transaction to it; 0 if none is known
}

func (s *session) coverage(tp messages.TopicPartition) mirror.Coverage {
	if s.rounds == nil {
		return mirror.Coverage{}
	}
	return s.rounds.Partitions[tp]
}

// isMirrored reports whether a transaction must be complete in a partition. That includes those that are about
// to be created, but not those that the source has deleted.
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
	return s.rounds == nil || !fetch.IsUnknownTopic(s.rounds.Topics[t.Name].Err)
}

// readCopies passes the leaders' reports to the tracker, if there is one. It returns whether a partition
// that needs the point has had transactions.
func (s *session) readCopies(ctx context.Context) (wanted bool) {
	requests, nodes := s.planRequests()
	ctx, cancel := context.WithTimeoutCause(ctx, reportTimeout, messages.ErrTimedOut)
	defer cancel()
	responses, errs := make([][]partition.TransactionsReport, len(nodes)), make([]error, len(nodes))
	parallel.For(len(nodes), len(nodes), func(i int) {
		responses[i], errs[i] = readTransactions.Call(ctx, s.Bus, nodes[i], *requests[nodes[i]])
	})
	if s.tracking != nil {
		s.notePartitions()
	}
	s.ends, s.transactional = map[string]map[int32]int64{}, map[string]bool{}
	answered := map[messages.NodeID]bool{}
	for i, reports := range responses {
		answered[nodes[i]] = errs[i] == nil
		for _, r := range reports {
			if s.ends[r.Topic] == nil {
				s.ends[r.Topic] = map[int32]int64{}
			}
			s.ends[r.Topic][r.Partition], s.transactional[r.Topic] = r.LogEnd, true
			if s.isMirrored(r.TopicPartition) {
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
	}
	requests = map[messages.NodeID]*partition.TransactionsRequest{}
	for _, t := range s.image.TopicsOfMirror(s.mirror) {
		if t.Desired == messages.DesiredStopped && !s.awaitsDecision(t) {
			continue
		}
		for i, p := range t.Partitions {
			if p.Leader == messages.NoNode {
				continue
			}
			if requests[p.Leader] == nil {
				requests[p.Leader], nodes = &partition.TransactionsRequest{Mirror: s.mirror}, append(nodes, p.Leader)
			}
			tp := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}
			if offset, ok := positions[tp]; ok {
				requests[p.Leader].Positions = append(requests[p.Leader].Positions, partition.Position{TopicPartition: tp, Offset: offset, Epoch: s.tracking.epochs[tp]})
			} else if _, ok := s.stored[t.Name].Partitions[tp.Partition]; ok {
				requests[p.Leader].Positions = append(requests[p.Leader].Positions, partition.Position{TopicPartition: tp, Offset: messages.NoOffset})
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
	case tracked && r.Joined && s.Settings().Int64(config.QuarantineRetentionMs) == 0:
		s.ends[r.Topic][r.Partition] = messages.NoOffset // a rollback cannot restore the log from before a gap
	case tracked:
	case s.coverage(r.TopicPartition).FirstCopy:
		t.Track(r.TopicPartition) // its set waits, but its history is of no use
		return
	case r.Whole && p.cleanAt != 0:
		r.CleanAt = p.cleanAt
	case p.since != t.began:
		s.tracking = nil // it has ignored this partition's earlier decisions
		return
	}
	t.epochs[r.TopicPartition] = r.Epoch
	t.AddReport(r.TopicPartition, r.Report)
}

// trackWholeTopics gives every partition of a transactional topic an entry in the point. One without an entry
// would keep its first transaction, even if the other partitions rolled that back.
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
	t, now := s.tracking, s.Clock.Now().UnixMilli()
	current := make(map[messages.TopicPartition]untracked, len(t.partitions))
	for _, topic := range s.image.TopicsOfMirror(s.mirror) {
		for i := range topic.Partitions {
			tp := messages.TopicPartition{Topic: topic.Name, Partition: int32(i)}
			p, known := t.partitions[tp]
			switch {
			case !s.isMirrored(tp):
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

// checkUntracked notes the partitions that have reached a round without showing a transaction, and finds the
// earliest time of a point.
func (s *session) checkUntracked(answered map[messages.NodeID]bool) {
	t, checked := s.tracking, true
	for tp, p := range t.partitions {
		if _, tracked := t.epochs[tp]; tracked {
			continue
		}
		if round := s.coverage(tp).Round.UnixMilli(); round >= p.since && !s.coverage(tp).FirstCopy && answered[s.image.Topic(tp.Topic).Partitions[tp.Partition].Leader] {
			p.cleanAt = round
			t.partitions[tp] = p
		}
		checked = checked && (p.cleanAt != 0 || p.since != t.began || s.coverage(tp).FirstCopy)
	}
	t.advance(s.Mirrors.Progress(s.mirror), checked)
}
