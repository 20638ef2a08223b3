package broker

import (
	"container/list"
	"crypto/rand"
	"encoding/binary"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/clock"
	"kagami/messages"
)

// Incremental fetch sessions (KIP-227) let requests and responses omit unchanged partitions. The
// request's session epoch selects the behaviour:
//
//	-1  full fetch; close the given session
//	 0  full fetch; close the given session and open a new one
//	 n  incremental fetch; n must increase by one per request

const (
	sessionEpochInitial int32 = 0
	sessionEpochFinal   int32 = -1
	// sessionPartitionsMax limits the partitions cached in all sessions, at about 250 bytes each.
	// Once the limit is reached, new clients get session ID 0 and use full fetches.
	sessionPartitionsMax = 500_000
	// sessionTopicBytesMax is the length of the longest valid topic name. Sessions keep no longer ones.
	sessionTopicBytesMax = 249
)

// partitionRef identifies a partition as a request does, by topic name or topic ID.
type partitionRef struct {
	topic     string
	id        messages.TopicID
	partition int32
}

// sessionPartition caches a partition's fetch parameters and the offsets last sent to the client.
type sessionPartition struct {
	key          partitionRef
	offset       int64
	maxBytes     int32
	currentEpoch int32
	lastEpoch    int32
	sentHW       int64
	sentStart    int64
}

// fetchSession is one client's incremental fetch session. Only the principal that opened it can use
// or close it. mu is not locked while a fetch waits for data, so several requests of one session
// can be in progress at once. A request that reuses an earlier request's session epoch is rejected.
type fetchSession struct {
	id     int32
	owner  string // principal that opened the session
	useIDs bool

	mu    sync.Mutex
	epoch int32 // session epoch that the next request must carry
	parts map[partitionRef]*list.Element
	order *list.List // *sessionPartition values; those that returned data move to the back, for fairness

	// The fields below are guarded by sessionCache.mu.
	used time.Time
	size int
	lru  *list.Element
}

// sessionCache owns all sessions of a server.
type sessionCache struct {
	max    int
	minAge time.Duration
	clock  clock.Clock

	mu    sync.Mutex
	byID  map[int32]*fetchSession
	lru   *list.List // *fetchSession values, least recently used first
	total int        // partitions in all sessions
}

func newSessionCache(slots int, minAge time.Duration, clk clock.Clock) *sessionCache {
	return &sessionCache{max: slots, minAge: minAge, clock: clk, byID: map[int32]*fetchSession{}, lru: list.New()}
}

// get returns the session and marks it as used. It returns nil if the session is unknown or has
// another owner.
func (c *sessionCache) get(id int32, owner string) *fetchSession {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.byID[id]
	if s == nil || s.owner != owner {
		return nil
	}
	s.used = c.clock.Now()
	c.lru.MoveToBack(s.lru)
	return s
}

// remove deletes the session if it exists and belongs to owner.
func (c *sessionCache) remove(id int32, owner string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.byID[id]; s != nil && s.owner == owner {
		c.removeLocked(s)
	}
}

func (c *sessionCache) removeLocked(s *fetchSession) {
	delete(c.byID, s.id)
	c.lru.Remove(s.lru)
	c.total -= s.size
}

// add creates a session for size partitions. It returns nil if the cache is full and no session
// has been idle long enough to evict.
func (c *sessionCache) add(owner string, useIDs bool, size int) *fetchSession {
	c.mu.Lock()
	defer c.mu.Unlock()
	if size == 0 || size > sessionPartitionsMax {
		return nil
	}
	for len(c.byID) >= c.max || c.total+size > sessionPartitionsMax {
		oldest := c.lru.Front()
		if oldest == nil {
			return nil
		}
		s := oldest.Value.(*fetchSession)
		if c.clock.Now().Sub(s.used) < c.minAge {
			return nil
		}
		c.removeLocked(s)
	}
	s := &fetchSession{
		id: c.newIDLocked(), owner: owner, useIDs: useIDs, epoch: 1, size: size, used: c.clock.Now(),
		parts: make(map[partitionRef]*list.Element, size), order: list.New(),
	}
	s.lru = c.lru.PushBack(s)
	c.byID[s.id] = s
	c.total += size
	return s
}

// newIDLocked returns an unused random session ID.
func (c *sessionCache) newIDLocked() int32 {
	for {
		var b [4]byte
		_, _ = rand.Read(b[:]) // crypto/rand.Read never returns an error
		if id := int32(binary.BigEndian.Uint32(b[:]) & math.MaxInt32); id > 0 && c.byID[id] == nil {
			return id
		}
	}
}

// updatePartitionCount records that session s now has size partitions. If all sessions together
// then exceed sessionPartitionsMax, it evicts s, whose client falls back to full fetches.
func (c *sessionCache) updatePartitionCount(s *fetchSession, size int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byID[s.id] != s {
		return
	}
	c.total += size - s.size
	s.size = size
	if c.total > sessionPartitionsMax {
		c.removeLocked(s)
	}
}

// partitionCount returns the number of partitions in a session, or 0 if there is no such session.
func (c *sessionCache) partitionCount(id int32) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.byID[id]; s != nil {
		return s.size
	}
	return 0
}

func (c *sessionCache) len() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.byID)
}

// fetchPlan is the full list of partitions to read, after merging a request with its session.
type fetchPlan struct {
	targets     []*fetchTarget
	session     *fetchSession // nil for a sessionless fetch
	sessionID   int32
	incremental bool
}

// planFetch opens, updates or closes the request's session. An error fails the whole request.
func (c *sessionCache) planFetch(req *kmsg.FetchRequest, owner string) (fetchPlan, error) {
	useIDs := req.Version >= fetchTopicIDs
	hasLongName := func(t kmsg.FetchRequestTopic) bool { return len(t.Topic) > sessionTopicBytesMax }
	if slices.ContainsFunc(req.Topics, hasLongName) && req.SessionEpoch != sessionEpochFinal &&
		req.Version >= fetchSessions {
		if req.SessionEpoch != sessionEpochInitial {
			return fetchPlan{}, kafkaError(kerr.FetchSessionIDNotFound, "") // the client falls back to a full fetch
		}
		req.SessionEpoch = sessionEpochFinal
	}
	if req.Version < fetchSessions || req.SessionEpoch == sessionEpochFinal || req.SessionEpoch == sessionEpochInitial {
		p := fetchPlan{targets: requestedFetchTargets(req, useIDs)}
		if req.Version < fetchSessions {
			return p, nil
		}
		if req.SessionID != 0 {
			c.remove(req.SessionID, owner)
		}
		if req.SessionEpoch == sessionEpochInitial {
			p.session = c.add(owner, useIDs, len(p.targets))
			if p.session != nil {
				p.sessionID = p.session.id
				p.session.mu.Lock()
				defer p.session.mu.Unlock()
				for _, t := range p.targets {
					p.session.putLocked(t)
				}
			}
		}
		return p, nil
	}
	s := c.get(req.SessionID, owner)
	if s == nil {
		return fetchPlan{}, kafkaError(kerr.FetchSessionIDNotFound, "")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.epoch != req.SessionEpoch {
		return fetchPlan{}, kafkaError(kerr.InvalidFetchSessionEpoch, "")
	}
	if s.useIDs != useIDs {
		return fetchPlan{}, kafkaError(kerr.FetchSessionTopicIDError, "")
	}
	s.nextEpochLocked()
	for _, t := range requestedFetchTargets(req, useIDs) {
		s.putLocked(t)
	}
	for _, t := range req.ForgottenTopics {
		for _, n := range t.Partitions {
			s.forgetLocked(newPartitionRef(t.Topic, t.TopicID, n, useIDs))
		}
	}
	p := fetchPlan{session: s, sessionID: s.id, incremental: true, targets: s.targetsLocked()}
	if len(p.targets) == 0 { // Kafka drops a session that has become empty
		c.remove(s.id, owner)
		return fetchPlan{}, nil
	}
	c.updatePartitionCount(s, len(p.targets))
	return p, nil
}

func newPartitionRef(topic string, id messages.TopicID, partition int32, useIDs bool) partitionRef {
	if useIDs {
		return partitionRef{id: id, partition: partition}
	}
	return partitionRef{topic: topic, partition: partition}
}

func (s *fetchSession) nextEpochLocked() {
	s.epoch++
	if s.epoch <= 0 {
		s.epoch = 1
	}
}

func (s *fetchSession) putLocked(t *fetchTarget) {
	e := s.parts[t.key]
	if e == nil {
		// Initialize the offsets last sent to the client to the impossible value -2. The real
		// offsets then count as changed, so the next response includes the partition.
		e = s.order.PushBack(&sessionPartition{key: t.key, sentHW: -2, sentStart: -2})
		s.parts[t.key] = e
	}
	p := e.Value.(*sessionPartition)
	p.offset = t.offset
	p.maxBytes = t.maxBytes
	p.currentEpoch = t.currentEpoch
	p.lastEpoch = t.lastEpoch
}

func (s *fetchSession) forgetLocked(k partitionRef) {
	if e := s.parts[k]; e != nil {
		s.order.Remove(e)
		delete(s.parts, k)
	}
}

func (s *fetchSession) targetsLocked() []*fetchTarget {
	out := make([]*fetchTarget, 0, s.order.Len())
	for e := s.order.Front(); e != nil; e = e.Next() {
		p := e.Value.(*sessionPartition)
		out = append(out, &fetchTarget{
			key:          p.key,
			offset:       p.offset,
			maxBytes:     p.maxBytes,
			currentEpoch: p.currentEpoch,
			lastEpoch:    p.lastEpoch,
		})
	}
	return out
}

// selectResponsePartitions returns the partitions to include in the response and records their offsets in the
// session. An incremental response includes only those with data, an error, divergence, a
// preferred replica or changed offsets.
func (p *fetchPlan) selectResponsePartitions() []*fetchTarget {
	if p.session == nil {
		return p.targets
	}
	s := p.session
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []*fetchTarget
	for _, t := range p.targets {
		e := s.parts[t.key]
		if e == nil { // a concurrent request removed the partition from the session
			continue
		}
		sp := e.Value.(*sessionPartition)
		clientMustAct := t.code != 0 || t.diverging != nil || t.preferred != nil
		offsetsChanged := t.hw != sp.sentHW || t.logStart != sp.sentStart
		must := !p.incremental || t.chunk.Len > 0 || clientMustAct || offsetsChanged
		if !must {
			continue
		}
		sp.sentHW = t.hw
		sp.sentStart = t.logStart
		if t.code != 0 {
			sp.sentHW = -2 // no real high watermark is -2, so the partition is sent again once the error clears
		}
		if t.chunk.Len > 0 {
			s.order.MoveToBack(e)
		}
		out = append(out, t)
	}
	return out
}
