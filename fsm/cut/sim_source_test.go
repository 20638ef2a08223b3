package cut_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"

	"kagami/fsm/cut"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/txns"
)

// source models a Kafka cluster and its clients. It keeps the ground truth for the checker: which transaction
// wrote and consumed each record.
type source struct {
	rng         *rand.Rand
	now         int64
	actionsLeft int  // until it dies
	calm        bool // no marker is stuck, and nothing is removed before it has been copied
	tracef      func(format string, args ...any)
	topics      [][]*partition
	data        []*partition
	txnLogs     []*partition
	offsets     []*partition
	groups      []*group
	clients     []*client
	txns        []*transaction
	records     []*record // by ID
	nextPID     int64
	cleanPct    int // the share of actions that purge
	faultPct    int // scales the rates of aborts, fencing, and void, stuck and repeated writes
}

type partition struct {
	tp             messages.TopicPartition
	records        []*record // by offset, including the removed ones
	start          int64
	open           map[int64]int64 // the first offset of each open transaction, by producer ID
	compact, purge bool
	plain          bool // it has a producer without transactions
	readers        []*position
	replica        *replica // nil if it is not mirrored
	lastMarker     map[int64]*record
}

type record struct {
	id, key         int
	partition       *partition
	offset, at      int64
	txn             *transaction // nil for a plain record
	marker          bool
	raw             []byte // nil once the source has compacted it
	compacted       bool   // on the source, before it was copied
	compactedOnCopy bool
	commits         []cut.Commit
	state           txns.Record
}

type group struct {
	name      string
	log       *partition
	positions []*position
}

// position is a group's progress in one partition.
type position struct {
	group     *group
	input     *partition
	committed int64
	owner     *transaction // no other member reads the partition until this one has ended
}

type progress struct {
	*position
	value int64
}

type transaction struct {
	name               string
	client             *client
	listed             []*partition
	records, consumed  []*record
	progress           []progress
	sentOffsets        bool
	decided, committed bool
	decidedAt          int64
	marker             txns.Producer
	unmarked           []*partition
	fenced             bool
}

// client is a transactional producer together with its state in the transaction coordinator.
type client struct {
	id string
	txns.Producer
	version    txns.Version
	log        *partition
	group      *group // nil for a pure producer
	outputs    []*partition
	txn, last  *transaction
	sleepUntil int64
}

func pick[T any](rng *rand.Rand, from []T) T { return from[rng.IntN(len(from))] }

func (s *source) chance(percent int) bool { return s.rng.IntN(100) < percent }

func (s *source) fault(percent int) bool { return s.rng.IntN(10_000) < percent*s.faultPct }

func (s *source) alive() bool { return s.actionsLeft > 0 }

func newPartitions(topic string, count int) (out []*partition) {
	for i := range count {
		out = append(out, &partition{
			tp:   messages.TopicPartition{Topic: topic, Partition: int32(i)},
			open: map[int64]int64{}, lastMarker: map[int64]*record{},
		})
	}
	return out
}

// newSource builds a random topology. Each application reads topics that precede those that it writes.
func newSource(rng *rand.Rand, versions []txns.Version, tracef func(string, ...any)) *source {
	s := &source{
		rng: rng, now: 1000, actionsLeft: math.MaxInt, tracef: tracef, faultPct: pick(rng, []int{0, 50, 100, 300}),
		cleanPct: pick(rng, []int{3, 10, 30}),
		txnLogs:  newPartitions(messages.TransactionStateTopic, 1+rng.IntN(2)),
		offsets:  newPartitions(messages.ConsumerOffsetsTopic, 1+rng.IntN(2)),
	}
	for i := range 2 + rng.IntN(3) {
		topic := newPartitions(string(rune('a'+i)), 1+rng.IntN(3))
		kind := rng.IntN(4)
		plain := i == 0 || s.chance(30)
		mirrored := i == 1 || s.chance(90)
		for _, p := range topic {
			p.compact = kind == 0
			p.purge = kind == 1
			p.plain = plain
			if mirrored {
				p.replica = &replica{}
			}
		}
		s.topics = append(s.topics, topic)
		s.data = append(s.data, topic...)
	}
	for range rng.IntN(3) {
		s.addClient(pick(rng, versions), nil, s.someTopics(s.topics))
	}
	for i := range 1 + rng.IntN(3) {
		split := 1 + rng.IntN(len(s.topics)-1)
		g := &group{name: fmt.Sprint("g", i), log: pick(rng, s.offsets)}
		for _, p := range s.someTopics(s.topics[:split]) {
			at := &position{group: g, input: p}
			g.positions = append(g.positions, at)
			p.readers = append(p.readers, at)
		}
		s.groups = append(s.groups, g)
		outputs := s.someTopics(s.topics[split:])
		for range 1 + rng.IntN(2) {
			s.addClient(pick(rng, versions), g, outputs)
		}
	}
	return s
}

func (s *source) someTopics(from [][]*partition) []*partition {
	i := s.rng.IntN(len(from))
	j := s.rng.IntN(len(from))
	if i == j {
		return from[i]
	}
	return slices.Concat(from[i], from[j])
}

func (s *source) addClient(version txns.Version, g *group, outputs []*partition) {
	s.nextPID++
	c := &client{
		id: fmt.Sprint("c", len(s.clients)), version: version, log: pick(s.rng, s.txnLogs), group: g, outputs: outputs,
	}
	c.ID = s.nextPID
	if s.chance(20) {
		c.Epoch = math.MaxInt16 - 2 - int16(s.rng.IntN(10))
	}
	if s.chance(20) {
		c.sleepUntil = s.now + s.rng.Int64N(20_000)
	}
	s.clients = append(s.clients, c)
}

func (p *partition) end() int64 { return int64(len(p.records)) }

func (p *partition) lastStable() int64 {
	stable := p.end()
	for _, first := range p.open {
		stable = min(stable, first)
	}
	return stable
}

func (s *source) append(p *partition, r *record) *record {
	r.id, r.partition, r.offset, r.at = len(s.records), p, p.end(), s.now
	p.records, s.records = append(p.records, r), append(s.records, r)
	return r
}

// produce writes a batch of one record, whose value is the record's ID.
func (s *source) produce(p *partition, t *transaction) *record {
	r := s.append(p, &record{txn: t, key: s.rng.IntN(4)})
	props := batch.Plain()
	props.BaseOffset = r.offset
	if t != nil {
		props.Attributes = batch.AttrTransactional
		props.ProducerID = t.client.ID
		props.ProducerEpoch = t.client.Epoch
		if _, ok := p.open[t.client.ID]; !ok {
			p.open[t.client.ID] = r.offset
		}
	}
	r.raw = batch.Append(nil, props, batch.Record{Timestamp: s.now, Value: strconv.AppendInt(nil, int64(r.id), 10)})
	s.tracef("%v", r)
	return r
}

func (r *record) String() string {
	switch {
	case r.txn == nil:
		return fmt.Sprintf("%s@%d plain", r.partition.tp, r.offset)
	case r.marker:
		return fmt.Sprintf("%s@%d marker of %s %v commit=%t",
			r.partition.tp, r.offset, r.txn.name, r.txn.marker, r.txn.committed)
	}
	return fmt.Sprintf("%s@%d data of %s", r.partition.tp, r.offset, r.txn.name)
}

// readable reports whether a read_committed consumer of the source gets the record once it is stable.
func (r *record) readable() bool { return !r.marker && (r.txn == nil || r.txn.committed) }

// act performs one random action.
func (s *source) act() {
	s.now++
	if !s.alive() {
		return
	}
	s.actionsLeft--
	switch n, p := s.rng.IntN(100), pick(s.rng, s.data); {
	case n < 10 && p.plain:
		s.produce(p, nil)
	case n >= 10 && n < 10+s.cleanPct/3 && p.compact:
		s.compact(p)
	case n >= 10 && n < 10+s.cleanPct && p.purge:
		s.purge(p)
	default:
		if c := pick(s.rng, s.clients); s.calm || c.sleepUntil <= s.now {
			s.advance(c)
		}
	}
}

func (s *source) advance(c *client) {
	t := c.txn
	if c.last != nil && s.fault(2) {
		s.repeatMarker(c.last)
	}
	switch n := s.rng.IntN(100); {
	case t == nil:
		c.txn = &transaction{name: fmt.Sprintf("%s.%d", c.id, len(s.txns)), client: c}
		s.txns = append(s.txns, c.txn)
	case t.decided:
		s.finish(t)
	case len(t.listed) > 0 && s.fault(3):
		s.decide(t, false, s.chance(40))
	case s.fault(1):
		c.sleepUntil = s.now + s.rng.Int64N(3000)
	case t.sentOffsets:
		s.decide(t, true, false)
	case c.group != nil && (len(t.progress) == 0 || n < 15):
		s.consume(t, pick(s.rng, c.group.positions))
	case n < 22:
		s.list(t, pick(s.rng, c.outputs))
	case n < 70:
		if p := pick(s.rng, c.outputs); !s.list(t, p) || s.chance(80) {
			t.records = append(t.records, s.produce(p, t))
		}
	case c.group != nil:
		s.sendOffsets(t)
	case len(t.listed) > 0:
		s.decide(t, true, false)
	}
}

func (s *source) consume(t *transaction, at *position) {
	value := min(at.input.lastStable(), at.committed+1+s.rng.Int64N(30))
	if at.owner != nil || value <= at.committed {
		return
	}
	at.owner, t.progress = t, append(t.progress, progress{at, value})
	for _, r := range at.input.records[at.committed:value] {
		if r.readable() && r.raw != nil {
			t.consumed = append(t.consumed, r)
		}
	}
}

func (s *source) sendOffsets(t *transaction) {
	g := t.client.group
	s.list(t, g.log)
	for _, p := range t.progress {
		r := s.produce(g.log, t)
		s.tracef("  commits %s %s=%d", g.name, p.input.tp, p.value)
		if p.input.replica != nil {
			r.commits = []cut.Commit{{
				At: r.offset, Group: g.name, Input: p.input.tp, Offset: cut.Offset{Value: p.value},
			}}
		}
	}
	t.sentOffsets = true
}

// list adds a partition to a transaction, and reports whether it is new there.
func (s *source) list(t *transaction, p *partition) bool {
	if slices.Contains(t.listed, p) {
		return false
	}
	t.listed = append(t.listed, p)
	s.writeState(t.client, t.client.Producer, txns.Ongoing, t.listed)
	return true
}

func (s *source) writeState(c *client, producer txns.Producer, status txns.Status, listed []*partition) {
	state := &txns.State{Producer: producer, Status: status, Version: c.version}
	for _, p := range listed {
		state.Partitions = append(state.Partitions, p.tp)
	}
	txns.Sort(state.Partitions)
	r := s.append(c.log, &record{state: txns.Record{ID: c.id, State: state}})
	s.tracef("%s@%d %s %v %v %v", c.log.tp, r.offset, c.txn.name, producer, status, state.Partitions)
}

// decide writes a Prepare record. It is void if the coordinator believes that the append has failed.
func (s *source) decide(t *transaction, commit, fence bool) {
	c := t.client
	status := txns.PrepareAbort
	if commit {
		status = txns.PrepareCommit
	}
	t.marker = c.Producer
	if fence || c.version.Bumps() {
		t.marker.Epoch++
	}
	s.writeState(c, t.marker, status, t.listed)
	if s.fault(3) {
		s.tracef("  is void")
		return
	}
	t.decided = true
	t.committed = commit
	t.fenced = fence
	t.decidedAt = s.now
	t.unmarked = slices.Clone(t.listed)
	if !t.sentOffsets {
		t.release()
	}
}

// release makes the offsets of a committed transaction current, and lets other members read its inputs.
func (t *transaction) release() {
	for _, p := range t.progress {
		if p.owner != t {
			continue
		}
		p.owner = nil
		if t.committed {
			p.committed = p.value
		}
	}
}

// finish writes the next marker, or the Complete record.
func (s *source) finish(t *transaction) {
	c := t.client
	switch {
	case s.fault(2): // a new coordinator writes all markers again
		t.unmarked = slices.Clone(t.listed)
	case s.fault(1):
		c.sleepUntil = s.now + s.rng.Int64N(4000)
	case len(t.unmarked) > 0:
		i := s.rng.IntN(len(t.unmarked))
		s.writeMarker(t, t.unmarked[i])
		t.unmarked = slices.Delete(t.unmarked, i, i+1)
	default:
		status := txns.CompleteAbort
		if t.committed {
			status = txns.CompleteCommit
		}
		c.Producer = t.marker
		if c.version.Bumps() {
			s.rollOver(c)
		}
		s.writeState(c, c.Producer, status, nil)
		if t.fenced || s.fault(2) { // InitProducerId
			c.Epoch = min(c.Epoch, math.MaxInt16-1) + 1
			s.rollOver(c)
			s.writeState(c, c.Producer, txns.Empty, nil)
		}
		c.txn = nil
		c.last = t
	}
}

func (s *source) rollOver(c *client) {
	if c.Epoch == math.MaxInt16 {
		s.nextPID++
		c.Producer = txns.Producer{ID: s.nextPID}
	}
}

func (s *source) writeMarker(t *transaction, p *partition) {
	r := s.append(p, &record{txn: t, marker: true})
	build := batch.AbortMarker
	if t.committed {
		build = batch.CommitMarker
	}
	r.raw = build(t.marker.ID, t.marker.Epoch, 0, s.now)
	batch.SetOffsetAndEpoch(r.raw, r.offset, 0)
	delete(p.open, t.marker.ID)
	p.lastMarker[t.marker.ID] = r
	if t.client.group != nil && p == t.client.group.log {
		t.release()
	}
	s.tracef("%v", r)
}

// repeatMarker delivers a marker again after its transaction is complete. A marker that arrived in the middle
// of the next transaction would break Kafka's own guarantees (KIP-890), so that case is left out.
func (s *source) repeatMarker(t *transaction) {
	p := pick(s.rng, t.listed)
	if _, open := p.open[t.marker.ID]; !open && p.lastMarker[t.marker.ID].txn == t {
		s.writeMarker(t, p)
	}
}

// removable returns the offset below which the source may remove records.
func (s *source) removable(p *partition) int64 {
	if s.calm && p.replica != nil {
		return min(p.replica.mirrored, p.lastStable())
	}
	return p.lastStable()
}

// purge deletes the records that all groups have processed, as Kafka Streams does in repartition topics.
func (s *source) purge(p *partition) {
	start := s.removable(p)
	for _, at := range p.readers {
		start = min(start, at.committed)
	}
	if len(p.readers) > 0 && start > p.start {
		p.start = start
		s.tracef("purge %s to %d", p.tp, start)
	}
}

// obsolete returns the aborted and the superseded records below an offset.
func (p *partition) obsolete(below int64, present func(*record) bool) (out []*record) {
	var seen [4]bool
	for _, r := range slices.Backward(p.records[:max(below, 0)]) {
		if r.marker || !present(r) {
			continue
		}
		if !r.readable() || seen[r.key] {
			out = append(out, r)
		}
		seen[r.key] = seen[r.key] || r.readable()
	}
	return out
}

// compact removes obsolete records, and markers that have had no data since the previous pass. It keeps the
// markers that the copy needs, as delete.retention.ms does.
func (s *source) compact(p *partition) {
	below := min(s.removable(p), p.end()-1)
	if p.replica == nil || below <= 0 {
		return
	}
	for _, r := range p.records[min(p.replica.mirrored, below):below] {
		remains := func(d *record) bool { return d.partition == p && !d.compacted }
		if r.marker && !slices.ContainsFunc(r.txn.records, remains) {
			r.raw = nil
		}
	}
	for _, r := range p.obsolete(below, func(r *record) bool { return r.raw != nil }) {
		r.raw = nil
		r.compacted = r.offset >= p.replica.mirrored
	}
	s.tracef("compact %s below %d", p.tp, below)
}
