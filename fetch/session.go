package fetch

import (
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// fetchEntry is one partition in a planned Fetch request.
type fetchEntry struct {
	tp       messages.TopicPartition
	id       messages.TopicID
	position position

	throttled    bool  // the replication throttle applies, and the partition is not known to be caught up
	refetchLast  bool  // fetch from one offset before the log end, to compare the last local batch
	partialBytes int32 // see partition.partialBytes
}

// position is the per-partition state of a fetch session. An incremental request lists a partition
// only when this state has changed.
type position struct {
	offset      int64
	leaderEpoch int32
	lastEpoch   int32
	maxBytes    int32
}

// session is the client side of an incremental fetch session (KIP-227). It belongs to the worker's
// fetch loop.
//
// A session starts with a full request at epoch 0. If the source returns a session id, later
// requests are incremental, until a session error or a lost response forces another full request.
type session struct {
	id    int32
	epoch int32 // 0 if the next request must be a full one
	byID  bool  // topics are identified by id; fixed for the life of a session
	// serial is the fetchPlan.serial of the last request. If the next request has the same serial,
	// its partitions and their fetch positions are unchanged.
	serial uint64
	known  map[messages.TopicPartition]fetchEntry
	// removed holds the partitions that were removed during this session. Adding one again starts
	// a new session, so that data for its old position cannot be mistaken for new data.
	removed map[messages.TopicPartition]struct{}
	// wanted is the set of partitions in the last request. It is a field only so that the next
	// request can reuse the map's memory.
	wanted map[messages.TopicPartition]struct{}
}

// restart makes the next request a full one. If keepID is set, that request also closes the old
// session on the source.
func (s *session) restart(keepID bool) {
	if !keepID {
		s.id = 0
	}
	s.epoch = 0
	s.known = nil
	s.removed = nil
}

// fillRequest sets the topics, forgotten topics, session id and session epoch of req. byID must be
// true only if every entry has a topic id. serial must change whenever the entries do.
func (s *session) fillRequest(req *kmsg.FetchRequest, entries []fetchEntry, byID bool, serial uint64) {
	if s.epoch != 0 && serial == s.serial {
		req.SessionID = s.id
		req.SessionEpoch = s.epoch
		return
	}
	s.serial = serial
	if s.epoch != 0 && s.mustRestart(entries, byID) {
		s.restart(true)
	}
	s.byID = byID
	req.SessionID = s.id
	req.SessionEpoch = s.epoch
	full := s.epoch == 0
	if full {
		s.known = make(map[messages.TopicPartition]fetchEntry, len(entries))
		s.removed = make(map[messages.TopicPartition]struct{})
	}
	if s.wanted == nil || len(s.wanted) > 4*max(len(entries), 64) {
		s.wanted = make(map[messages.TopicPartition]struct{}, len(entries))
	}
	clear(s.wanted)
	wanted := s.wanted
	index := make(map[string]int)
	for _, w := range entries {
		wanted[w.tp] = struct{}{}
		if previous, ok := s.known[w.tp]; ok && previous == w {
			continue
		}
		s.known[w.tp] = w
		i, ok := index[w.tp.Topic]
		if !ok {
			i = len(req.Topics)
			index[w.tp.Topic] = i
			t := kmsg.NewFetchRequestTopic()
			t.Topic = w.tp.Topic
			t.TopicID = w.id
			req.Topics = append(req.Topics, t)
		}
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition = w.tp.Partition
		p.FetchOffset = w.position.offset
		p.CurrentLeaderEpoch = w.position.leaderEpoch
		p.LastFetchedEpoch = w.position.lastEpoch
		p.PartitionMaxBytes = w.position.maxBytes
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, p)
	}
	if !full {
		s.addForgottenTopics(req, wanted)
	}
}

func (s *session) mustRestart(entries []fetchEntry, byID bool) bool {
	if byID != s.byID {
		return true
	}
	for _, w := range entries {
		if _, ok := s.removed[w.tp]; ok {
			return true
		}
		if previous, ok := s.known[w.tp]; ok && previous.id != w.id {
			return true
		}
	}
	return false
}

// markRemoved records that a partition has left the worker. If it is added again, a new session
// starts, even if no request was sent in between.
func (s *session) markRemoved(tp messages.TopicPartition) {
	if s.removed != nil {
		s.removed[tp] = struct{}{}
	}
}

func (s *session) addForgottenTopics(req *kmsg.FetchRequest, wanted map[messages.TopicPartition]struct{}) {
	index := make(map[string]int)
	for tp, previous := range s.known {
		if _, ok := wanted[tp]; ok {
			continue
		}
		delete(s.known, tp)
		i, ok := index[tp.Topic]
		if !ok {
			i = len(req.ForgottenTopics)
			index[tp.Topic] = i
			t := kmsg.NewFetchRequestForgottenTopic()
			t.Topic = tp.Topic
			t.TopicID = previous.id
			req.ForgottenTopics = append(req.ForgottenTopics, t)
		}
		req.ForgottenTopics[i].Partitions = append(req.ForgottenTopics[i].Partitions, tp.Partition)
	}
}

// handleResponse advances the session epoch. It returns false if the response belongs to a
// different session and must be dropped.
func (s *session) handleResponse(version int16, id int32) (usable bool) {
	switch {
	case version < 7 || id == 0:
		s.restart(false) // The source did not create a session.
		return true
	case s.epoch == 0:
		s.id = id
		s.epoch = 1
		return true
	case id != s.id:
		s.restart(true)
		return false
	}
	if s.epoch == math.MaxInt32 {
		s.epoch = 1
	} else {
		s.epoch++
	}
	return true
}
