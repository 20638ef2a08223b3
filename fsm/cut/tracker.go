package cut

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/messages"
	"kagami/messages/txns"
)

// After one of these errors, a [Tracker] must be replaced.
var (
	ErrContradiction = errors.New("a transaction marker matches no decision of the source's transaction coordinator")
	ErrTooLarge      = errors.New("too many transactions are unresolved")
)

const (
	// A transaction is given up after unresolvedMillisMax, or after crowdedMillisMax once the tracker is half full.
	unresolvedMillisMax = int64(5 * time.Minute / time.Millisecond)
	crowdedMillisMax    = int64(10 * time.Second / time.Millisecond)
	// distrustMillis is how long a partition must go without a contradiction before it has a point again.
	distrustMillis     = int64(5 * time.Second / time.Millisecond)
	producerIdleMillis = int64(time.Hour / time.Millisecond)
	// sizeMax limits the runs, decisions, commits and producers that a tracker holds, and thus its memory
	// to about 100 MiB. A string counts as one more for each stringUnit bytes.
	sizeMax    = 500_000
	stringUnit = 128
)

// Tracker computes the greatest consistent cut of one mirror. It keeps only the transactions that are
// not in the cut yet. It is not safe for concurrent use.
//
// A tracker needs no history. It can begin anywhere in the logs, and returns a point for a topic once the cut has
// passed all transactions that the tracker has not seen.
type Tracker struct {
	mirrored func(messages.TopicPartition) bool

	logs      map[messages.TopicPartition]*log // the mirrored partitions and those of __consumer_offsets
	txnLogs   []*log
	topics    map[string]*topic
	producers map[int64]*producer
	ids       map[string]*txnID
	decisions []*decision // the unresolved ones, in the order in which they were read
	groups    map[string]bool
	plain     []plainCommit
	newest    int64 // the time of the latest sweep
	patience  int64 // the milliseconds after which an unresolved transaction is given up

	ignored    map[string]bool   // the topics that decisions have listed while they were not mirrored
	unmirrored map[int64]lastUse // by producer ID
}

// producer is what __transaction_state has shown of a producer ID.
type producer struct {
	log *log
	// All of the producer's transactions that the tracker does not hold had written their markers before the record at
	// the offset since was written. Their epochs are at most sinceEpoch.
	since      int64
	sinceEpoch int16
	// Decisions that have not been read yet have at least the epoch nextEpoch.
	nextEpoch int32
	seenAt    int64
	set       *topic // a topic of the set that its transactions use, or nil
}

// txnID has the last decisions of a transactional ID.
type txnID struct{ pending, lastCommit *decision }

// decision is a PrepareCommit or PrepareAbort record.
type decision struct {
	id        string
	producer  txns.Producer
	committed bool
	log       *log
	after     int64     // the last sweep that does not contain the record
	readAt    int64     // the latest sweep at the time when the record was read
	complete  int64     // the offset of its Complete record, or messages.NoOffset
	streams   []*stream // one for each partition that it lists
	previous  *decision // the previous commit of its transactional ID

	completeIn int64 // the first sweep that contains the Complete record
	missing    *log  // a partition that may lack some of its data
	// copied means that an earlier cut proved that the logs have all of the data. A log loses that proof when it joins
	// again.
	copied bool
	cause  *log // the log whose missing records exclude the transaction, or nil
}

// plainCommit is a commit or a deletion of an offset outside a transaction, by a group that also commits in
// transactions.
type plainCommit struct {
	Commit
	log *log
}

// NewTracker returns a tracker that begins at the given offsets of the source's internal topics, which
// are indexed by partition. Those of __consumer_offsets must be last stable offsets.
//
// mirrored selects the partitions that transactions must be complete in. It may add or drop a topic at any time.
func NewTracker(transactionState, consumerOffsets []int64, mirrored func(messages.TopicPartition) bool) *Tracker {
	t := &Tracker{
		mirrored: mirrored, logs: map[messages.TopicPartition]*log{}, topics: map[string]*topic{},
		producers: map[int64]*producer{}, ids: map[string]*txnID{}, groups: map[string]bool{},
		ignored: map[string]bool{}, unmirrored: map[int64]lastUse{}, patience: unresolvedMillisMax,
	}
	for i, start := range transactionState {
		t.txnLogs = append(t.txnLogs, &log{
			tp:  messages.TopicPartition{Topic: messages.TransactionStateTopic, Partition: int32(i)},
			end: start,
		})
	}
	for i, start := range consumerOffsets {
		tp := messages.TopicPartition{Topic: messages.ConsumerOffsetsTopic, Partition: int32(i)}
		t.logs[tp] = &log{
			tp:           tp,
			joined:       true,
			end:          start,
			joinedAt:     1,
			unknownBelow: never,
			streams:      map[int64]*stream{},
		}
	}
	return t
}

// logOf returns a partition's log, or nil if the partition is not mirrored.
func (t *Tracker) logOf(tp messages.TopicPartition) *log {
	l := t.logs[tp]
	if l == nil && !messages.IsInternalTopic(tp.Topic) && t.mirrored(tp) {
		if t.topics[tp.Topic] == nil {
			t.topics[tp.Topic] = &topic{name: tp.Topic}
		}
		l = &log{
			tp:        tp,
			topic:     t.topics[tp.Topic],
			forgotten: t.ignored[tp.Topic],
			streams:   map[int64]*stream{},
			offsets:   map[string]Commit{},
		}
		t.logs[tp] = l
	}
	return l
}

// Track makes a mirrored partition part of the cut. Before each call of [Tracker.Advance], the caller must track all
// partitions of the topics in [Tracker.Positions]. If a stored point lacked a partition, that partition would keep its
// records of a later transaction while the other partitions rolled theirs back.
func (t *Tracker) Track(tp messages.TopicPartition) { t.logOf(tp) }

// Positions returns the offset at which the next report or transaction record of each log must begin. It
// is messages.NoOffset for a mirrored partition that must join.
func (t *Tracker) Positions() map[messages.TopicPartition]int64 {
	out := make(map[messages.TopicPartition]int64, len(t.logs)+len(t.txnLogs))
	for tp, l := range t.logs {
		out[tp] = l.end
		if !l.joined {
			out[tp] = messages.NoOffset
		}
	}
	for _, l := range t.txnLogs {
		out[l.tp] = l.end
	}
	return out
}

// AddSweep adds the source's high watermarks of any of the logs. They must have been requested at the
// given time, after everything that has been added so far was read. Times must increase.
func (t *Tracker) AddSweep(at int64, ends map[messages.TopicPartition]int64) {
	if at <= t.newest {
		return
	}
	t.newest = at
	for _, l := range slices.AppendSeq(slices.Clone(t.txnLogs), maps.Values(t.logs)) {
		if end, ok := ends[l.tp]; ok {
			l.addSample(at, end)
		}
	}
}

// AddTransaction adds the record at the given offset of a partition of __transaction_state.
func (t *Tracker) AddTransaction(partition int32, offset int64, r txns.Record) {
	l := t.txnLogs[partition]
	id := t.ids[r.ID]
	l.end = offset + 1
	completes := r.State != nil && (r.State.Status == txns.CompleteCommit || r.State.Status == txns.CompleteAbort)
	if id != nil && id.pending != nil {
		if completes {
			id.pending.complete = offset
		} else {
			t.discard(id)
		}
		id.pending = nil
	}
	if r.State == nil {
		return
	}
	p := t.producers[r.State.ID]
	if p == nil {
		p = &producer{log: l, since: offset, sinceEpoch: r.State.Epoch}
		t.producers[r.State.ID] = p
	}
	if completes { // a Prepare record may be void, and its epoch may then be used again
		p.nextEpoch = int32(r.State.Epoch)
		if r.State.Version.Bumps() {
			p.nextEpoch++
		}
	}
	p.seenAt = t.newest
	if r.State.Status.Preparing() {
		t.addDecision(l, offset, r)
	}
}

// discard drops a Prepare record that is not followed by its Complete record. The source's coordinator saw the append
// of that record fail and continued without it, so the record decided nothing.
func (t *Tracker) discard(id *txnID) {
	d := id.pending
	for _, s := range d.streams {
		s.decisions = slices.DeleteFunc(s.decisions, func(other *decision) bool { return other == d })
		n := len(s.decisions)
		s.before = bounds{min(s.before.lo, n-1), min(s.before.hi, n-1)}
		for _, r := range s.runs {
			r.lo = min(r.lo, n)
			if r.hi == n {
				r.hi--
			}
		}
	}
	d.streams = nil
	if id.lastCommit == d {
		id.lastCommit = d.previous
	}
	d.committed = false
}

func (t *Tracker) addDecision(l *log, offset int64, r txns.Record) {
	d := &decision{
		id: r.ID, producer: r.State.Producer, committed: r.State.Status == txns.PrepareCommit,
		log: l, after: l.lastWithout(offset), readAt: t.newest, complete: messages.NoOffset, completeIn: never,
	}
	for _, tp := range slices.Compact(r.State.Partitions) {
		if listed := t.logOf(tp); listed != nil {
			s := listed.streamOf(d.producer.ID)
			s.decisions = append(s.decisions, d)
			d.streams = append(d.streams, s)
		} else if !messages.IsInternalTopic(tp.Topic) {
			t.ignored[tp.Topic] = true
			t.noteUnmirrored(d.producer.ID, tp.Topic)
		}
	}
	if len(d.streams) == 0 {
		return
	}
	id := t.ids[r.ID]
	if id == nil {
		id = &txnID{}
		t.ids[r.ID] = id
	}
	id.pending = d
	if d.committed {
		d.previous, id.lastCommit = id.lastCommit, d
	}
	t.decisions = append(t.decisions, d)
}

// AddReport adds a report about a mirrored partition or a partition of __consumer_offsets.
func (t *Tracker) AddReport(tp messages.TopicPartition, r Report) {
	l := t.logOf(tp)
	if l == nil || (!l.joined && !r.Joined) {
		return
	}
	if r.Joined {
		t.join(l, r.CleanAt)
	}
	l.end = r.End
	for _, next := range r.Runs {
		s := l.streamOf(next.Producer)
		if open := s.open; open != nil {
			if next.First == next.End {
				next.End = open.End
			}
			next.First = open.First
			next.Commits = append(open.Commits, next.Commits...)
		}
		next.Commits = t.mirroredCommits(next.Producer, next.Commits)
		s.open = (&run{Run: next, log: l, bounds: bounds{earlier, unbounded}})
		if next.Marker != messages.NoOffset {
			s.open.after = l.lastWithout(next.Marker)
			s.runs = append(s.runs, s.open)
			s.open = nil
		}
	}
	for _, c := range r.Commits {
		if input := t.logs[c.Input]; t.groups[c.Group] && input != nil && input.topic != nil {
			t.plain = append(t.plain, plainCommit{c, l})
		}
	}
}

// mirroredCommits returns the commits of a transaction that concern mirrored partitions, and notes their groups.
func (t *Tracker) mirroredCommits(producer int64, commits []Commit) (kept []Commit) {
	for _, c := range commits {
		switch {
		case messages.IsInternalTopic(c.Input.Topic):
		case !t.mirrored(c.Input):
			t.noteUnmirrored(producer, c.Input.Topic)
		default:
			t.addGroup(t.logOf(c.Input).topic, c.Group)
			kept = append(kept, c)
		}
	}
	return kept
}

// join makes a log start over, without the runs of earlier reports.
func (t *Tracker) join(l *log, cleanAt int64) {
	if l.joined || cleanAt == 0 {
		l.joinedAt = t.newest + 1
		l.unknownBelow = never
	} else {
		l.cleanAt = cleanAt
	}
	l.joined = true
	l.since = cmp.Or(l.since, t.newest+1)
	l.dropRuns()
}

func (l *log) dropRuns() {
	l.samples = nil
	l.resolved = nil
	for _, s := range l.streams {
		s.runs = nil
		s.open = nil
		s.before = bounds{earlier, earlier}
		for i, d := range s.decisions {
			if d.copied { // so data that arrives later cannot belong to this decision
				s.before = bounds{i, i}
			}
		}
	}
}

// Result is what [Tracker.Advance] has computed.
type Result struct {
	// Point has the sets of topics in which the cut has passed all unknown history.
	Point Point
	// Waiting has the other topics that are part of transactions.
	Waiting []string
	// Sets has the name of the set of each topic in Point or Waiting.
	Sets map[string]string
	// Holders names, for each set or waiting topic that is held back, the log whose records are missing.
	Holders map[string]messages.TopicPartition
	// Unmatched holds the topics whose set excludes a transaction that cannot be told apart from its producer's
	// adjacent transactions. The exclusion then spreads to the earlier transactions, however many records arrive.
	Unmatched map[string]bool
	// Unknown holds the sets whose applications or offsets the tracker does not know completely, each with a time. Such
	// a set's point is usable only once an ordinary offset sync that began after that time has taken effect.
	Unknown map[string]int64
	// Unread lists the groups for which the tracker needs [Tracker.AddOffsets].
	Unread []string
	// Contradicted lists the mirrored partitions that start over because of [ErrContradiction].
	Contradicted []messages.TopicPartition
	// Stable is the offset of each partition below which no later cut changes anything.
	Stable map[messages.TopicPartition]int64
	// Ambiguous lists the partitions in which markers match several decisions. Only sweeps that follow each
	// other closely can tell them apart.
	Ambiguous []messages.TopicPartition
}

// Warmup describes how far the mirror has come since a tracker began.
type Warmup struct {
	Earliest int64 // the earliest time of a usable point
	SyncedAt int64 // when the latest offset sync that has taken effect began
	Unsynced bool  // see [Topic.Unsynced]
}

// Usable returns the sets that may be stored. A set that is already stored and has shown no commit does not wait
// for the offset sync, because its own stored point holds that sync back.
func (r Result) Usable(w Warmup, stored Point) Point {
	unobserved := r.Point.Unobserved()
	continued := r.Point.Sets(func(name string, _ Topic) bool { return stored[name].Partitions != nil })
	out := Point{}
	for name, t := range r.Point {
		unsynced := r.Unknown[t.Set] > w.SyncedAt
		skipsSync := continued[t.Set] && unobserved[t.Set]
		if t.At >= w.Earliest && (!unsynced || skipsSync) {
			t.Unsynced = w.Unsynced || unsynced
			out[name] = t
		}
	}
	return out
}

// Advance computes the cut from everything that has been added, and forgets what is final. The result
// shares no memory with the tracker.
func (t *Tracker) Advance() (Result, error) { return t.advance(0) }

func (t *Tracker) advance(disabled rule) (Result, error) {
	t.removeUnmirrored()
	size := t.size()
	patience := t.patience
	if size > sizeMax {
		return Result{}, fmt.Errorf("%w: more than %d records about them", ErrTooLarge, sizeMax)
	} else if size > sizeMax/2 {
		patience = crowdedMillisMax
	}
	c := computation{Tracker: t, disabled: disabled, readAt: never, groupEnds: map[string]groupEnd{}}
	for _, l := range t.txnLogs {
		c.readAt = min(c.readAt, l.covered())
	}
	if err := c.matchAll(); err != nil {
		return Result{}, err
	}
	if err := c.exclude(); err != nil {
		return Result{}, err
	}
	c.date()
	result := c.result()
	c.prune(t.newest - patience)
	return result, nil
}

func (t *Tracker) removeUnmirrored() {
	removed := false
	for tp, l := range t.logs {
		if l.topic != nil && !t.mirrored(tp) {
			l.removed = true
			removed = true
			t.ignored[tp.Topic] = true
			l.topic.applications = applications{}
			delete(t.logs, tp)
		}
	}
	for i := 0; removed && i < len(t.decisions); i++ {
		d := t.decisions[i]
		d.streams = slices.DeleteFunc(d.streams, func(s *stream) bool { return s.log.removed })
	}
}

func (t *Tracker) size() int {
	n := len(t.producers) + len(t.groups) + len(t.ignored)
	for _, names := range t.unmirrored {
		n += len(names)
	}
	for _, topic := range t.topics {
		n += 1 + len(topic.groups) + len(topic.unmirrored)
		for _, b := range topic.groups {
			n += len(b.offsets)
		}
	}
	count := func(c Commit) { n += 1 + (len(c.Group)+len(c.Metadata))/stringUnit }
	for _, d := range t.decisions {
		n += 1 + len(d.streams) + len(d.id)/stringUnit
	}
	for _, c := range t.plain {
		count(c.Commit)
	}
	for _, l := range t.logs {
		n += 1 + len(l.resolved)
		for _, c := range l.offsets {
			count(c)
		}
		for _, s := range l.streams {
			for r := range s.allRuns {
				n++
				for _, c := range r.Commits {
					count(c)
				}
			}
		}
	}
	return n
}
