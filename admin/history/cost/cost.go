// Package cost computes how many distinct records each incident of a mirror has cost. A [Ledger] is told the mirror's
// history in order, and each incident has an [Account]. The package does no I/O.
//
// One record can be removed several times. A failover rolls it back here, and a reversal later removes it from the
// former source. The ledger therefore relates each removal to the topic's latest move, by its offsets.
package cost

import (
	"slices"

	"kagami/messages"
)

// Cost is what an incident has lost or removed.
type Cost struct {
	// Records counts distinct committed records of applications.
	Records int64 `json:"records"`
	// Exact is false if there may be more. For a move, that lasts until the former source has been compared. Records
	// then includes the last known lag, which is measured in offsets.
	Exact bool `json:"exact"`
	// Repeated counts those of the records that are part of an earlier incident's cost too.
	Repeated int64 `json:"repeated,omitempty"`
}

func (c *Cost) add(other Cost) {
	c.Records += other.Records
	c.Repeated += other.Repeated
	c.Exact = c.Exact && other.Exact
}

// Account collects the moves and removals of one incident. The zero value is empty.
type Account struct {
	moves       []*move
	removals    []*Removal
	follows     map[string]*move                 // see [Ledger.Adopt]
	spared      map[messages.TopicPartition]bool // see [Account.Spare]
	saving      map[string]bool                  // the topics; see [Account.BeginSaving]
	deletions   []*deletion
	hasCompared bool
	isUncounted bool // see [Account.GiveUpRecords]
}

// Removals returns what the incident has removed, in order.
func (a *Account) Removals() []*Removal { return a.removals }

// countedMoves leaves out the moves that are set apart, unless there are no others.
func (a *Account) countedMoves() []*move {
	counted := slices.DeleteFunc(slices.Clone(a.moves), func(m *move) bool { return m.isApart })
	if len(counted) == 0 {
		return a.moves
	}
	return counted
}

// Verdicts counts the topics that the incident has moved, by what is known about their loss.
func (a *Account) Verdicts() map[Verdict]int {
	counts := map[Verdict]int{}
	for _, m := range a.countedMoves() {
		counts[m.verdict]++
	}
	return counts
}

// Loss returns what the incident's moves have left behind.
func (a *Account) Loss() Cost {
	total := Cost{Exact: true}
	for _, m := range a.countedMoves() {
		total.Exact = total.Exact && m.verdict != Open && m.verdict != Restarted
		for _, p := range m.partitions {
			total.add(p.loss())
		}
	}
	return total
}

// Total returns the loss together with the removals, or nil if the incident has moved, removed and compared nothing.
func (a *Account) Total() *Cost {
	hasRemoved := len(a.removals) > 0 || a.LacksCounts()
	if len(a.moves) == 0 && !hasRemoved && !a.hasCompared {
		return nil
	}
	total := a.Loss()
	total.add(a.Removed())
	return &total
}

// Removed returns what the incident has removed, apart from the rollbacks of its moves.
func (a *Account) Removed() Cost {
	total := Cost{Exact: !a.IsSaving() && !a.LacksCounts()}
	for _, r := range a.removals {
		if !r.isRollbackOfMove() && !r.IsSpared() {
			total.add(r.cost())
		}
	}
	return total
}

// Verdict says what is known about the loss of a move.
type Verdict int8

// The verdicts. Only Open is ever replaced, and Compared by Undone.
const (
	Open      Verdict = iota + 1 // the former source has not been compared yet
	Compared                     // its own records have been counted
	Lossless                     // a switchover has found that it had none
	Undone                       // it has remained the source
	Restarted                    // the topic is mirrored again without a comparison
)

// move is the end of a topic's mirroring, by a stop or a promotion.
type move struct {
	isPromotion bool
	isApart     bool // see [Ledger.SetApart]
	isOver      bool // the topic has been mirrored since
	verdict     Verdict
	source      string   // the ID of the cluster that was compared
	comparedIn  *Account // the incident that did so
	partitions  map[int32]*partition
}

func (m *move) partition(n int32) *partition {
	if m.partitions[n] == nil {
		m.partitions[n] = &partition{move: m}
	}
	return m.partitions[n]
}

// Ledger follows one mirror.
type Ledger struct {
	moves     map[string]*move // the latest of each topic
	removals  map[string]*Removal
	tails     map[tailKey]*Removal
	copies    map[string]*deletedCopy // by topic, since its latest move
	deletions map[string]*deletion    // the latest of each topic
}

// tailKey identifies a tail that is saved again under another ID, because it has grown before it could be removed.
type tailKey struct {
	account *Account
	messages.TopicPartition
	cluster string
	start   int64
}

// SetApart leaves the latest move of a topic out of the loss of its incident, because the source had deleted the topic.
func (l *Ledger) SetApart(topic string) {
	if m := l.moves[topic]; m != nil {
		m.isApart = true
	}
}

// NewLedger returns a ledger without history.
func NewLedger() *Ledger {
	return &Ledger{
		moves: map[string]*move{}, removals: map[string]*Removal{}, tails: map[tailKey]*Removal{},
		copies: map[string]*deletedCopy{}, deletions: map[string]*deletion{},
	}
}

// Stop begins the move of a topic, unless the stop only cleans up after a promotion.
func (l *Ledger) Stop(a *Account, topic string) {
	if m := l.moves[topic]; m != nil && m.isPromotion && !m.isOver {
		return
	}
	l.begin(a, topic)
}

// Promote begins the move of a topic, unless the promotion only finishes a failover.
func (l *Ledger) Promote(a *Account, topic string) {
	if m := l.moves[topic]; m == nil || m.isOver {
		l.begin(a, topic).isPromotion = true
	}
}

// Adopt notes that an incident may compare and truncate the logs of a topic. What it finds concerns the latest move so
// far, even if the next one begins first.
func (l *Ledger) Adopt(a *Account, topic string) {
	if a.follows == nil {
		a.follows = map[string]*move{}
	}
	a.follows[topic] = l.moves[topic]
}

// moveFor returns the move that an incident's removals concern, or nil.
func (l *Ledger) moveFor(a *Account, topic string) *move {
	if m, found := a.follows[topic]; found {
		return m
	}
	return l.moves[topic]
}

func (l *Ledger) begin(a *Account, topic string) *move {
	m := &move{verdict: Open, partitions: map[int32]*partition{}}
	l.moves[topic] = m
	l.copies[topic] = &deletedCopy{move: m}
	a.moves = append(a.moves, m)
	return m
}

// Start notes that a topic is mirrored again, so that its next stop is a new move.
func (l *Ledger) Start(topic string) {
	if m := l.moves[topic]; m != nil {
		m.isOver = true
		delete(l.copies, topic)
	}
}

// Forget notes that a topic has been deleted.
func (l *Ledger) Forget(topic string) { delete(l.moves, topic) }

// Stopped adds what a partition knew when it stopped.
func (l *Ledger) Stopped(tp messages.TopicPartition, progress messages.Progress) {
	if m := l.moves[tp.Topic]; m != nil {
		m.partition(tp.Partition).stop = &progress
	}
}

// Settle gives the move of a topic its verdict, if that is still open. An undo can also follow an aborted reversal.
func (l *Ledger) Settle(topic string, v Verdict) {
	if m := l.moves[topic]; m != nil && (m.verdict == Open || (m.verdict == Compared && v == Undone)) {
		m.verdict = v
	}
}

// Compare settles the move of a topic, because an incident has compared its former source.
func (l *Ledger) Compare(a *Account, topic, cluster string) {
	a.hasCompared = true
	if m := l.moveFor(a, topic); m != nil && m.verdict == Open {
		m.verdict = Compared
		m.source = cluster
		m.comparedIn = a
	}
}

// Repeat returns true if the ledger has a removal already. It keeps the better count: a later report can be lower,
// because a transaction that had lost its marker has been committed again. A tail that another incident has
// spared is no repeat.
func (l *Ledger) Repeat(a *Account, report messages.RemovedRecords) bool {
	r := l.removals[report.ID]
	if r == nil || (r.IsSpared() && r.account != a) {
		return false
	}
	hasSameRange := report.StartOffset == r.StartOffset && report.EndOffset == r.EndOffset
	isBetterCount := !report.AtLeast && (r.AtLeast || report.Records < r.Records)
	isCorrection := hasSameRange && isBetterCount
	isMoreComplete := report.EndOffset > r.EndOffset // the other replica was behind
	if isCorrection || isMoreComplete {
		r.RemovedRecords = report
	}
	return true
}

// Remove adds a removal that is no [Ledger.Repeat] to an account.
func (l *Ledger) Remove(a *Account, report messages.RemovedRecords) {
	l.noteCounted(report)
	if report.IsEmpty() {
		return
	}
	r := &Removal{RemovedRecords: report, account: a}
	l.removals[r.ID] = r
	if r.Reason == messages.RemovalTargetTail {
		key := tailKey{a, r.TopicPartition(), r.Cluster, r.StartOffset}
		if known := l.tails[key]; known != nil {
			if report.EndOffset >= known.EndOffset { // a node that was down reports the shorter one last
				known.RemovedRecords = report
			}
			return
		}
		l.tails[key] = r
	}
	a.removals = append(a.removals, r)
	l.relateToCopy(r)
	if m := l.moveFor(a, r.Topic); m != nil && !r.Namesake {
		m.partition(r.Partition).relate(r)
	}
}

// partition is one partition's part in a move.
type partition struct {
	move *move
	stop *messages.Progress // nil until it has stopped
	// rollback is what the stop has removed here. unsent is what a reversal has removed here, because a promoted target
	// never got it. Either may be nil.
	rollback, unsent *Removal
	// later has the first other truncation on each cluster. It can repeat those two.
	later       []*Removal
	sourceStart int64 // see [Ledger.Purged]
	isShortened bool  // see [Ledger.Shortened]
}

// relate notes what a removal has to do with the move, if anything.
func (p *partition) relate(r *Removal) {
	m := p.move
	isMirroredAgain := m.verdict == Undone || m.verdict == Restarted
	isFirstThere := !slices.ContainsFunc(p.later, func(o *Removal) bool { return o.Cluster == r.Cluster })
	wasWrittenSince := m.verdict == Compared && r.Cluster == m.source && r.account != m.comparedIn
	hasReason := func(reason messages.RemovalReason) bool {
		return r.Reason == reason || (r.Reason == messages.RemovalRecopy && r.Records > 0)
	}
	spared := slices.IndexFunc(p.later, func(o *Removal) bool { return o.Cluster == r.Cluster && o.IsSpared() })
	switch {
	case r.Reason == messages.RemovalTargetTail && spared >= 0:
		p.later[spared] = r
	case r.Reason == messages.RemovalRollback:
		p.rollback = r
	case hasReason(messages.RemovalFailback) && m.verdict == Open && p.unsent == nil:
		p.unsent = r
	case hasReason(messages.RemovalLocalRecords) && isMirroredAgain && isFirstThere,
		r.Reason == messages.RemovalTargetTail && !wasWrittenSince && isFirstThere:
		p.later = append(p.later, r)
	default:
		return
	}
	r.partition = p
}

// rolledBack counts the records that the stop has made unreadable.
func (p *partition) rolledBack() int64 {
	switch {
	case p.stop != nil && p.stop.RolledBack >= 0:
		return p.stop.RolledBack
	case p.rollback != nil:
		return p.rollback.Records
	}
	return 0
}

// appendedAgain counts the records that the rollback has removed, and the stop has put back at other offsets.
func (p *partition) appendedAgain() int64 {
	if p.rollback == nil {
		return 0
	}
	return max(0, p.rollback.Records-p.rolledBack())
}

func (p *partition) loss() Cost {
	if p.move.verdict == Undone {
		return Cost{Exact: true}
	}
	c := Cost{Records: p.rolledBack(), Exact: p.isCountable()}
	if p.unsent != nil {
		c.add(Cost{Records: p.unsent.Records, Exact: !p.unsent.AtLeast})
	}
	if p.move.verdict != Compared && p.move.verdict != Lossless && p.stop != nil {
		c.Records += max(0, p.stop.Lag())
	}
	for _, tail := range p.later {
		if tail.isOnSource() {
			c.add(Cost{Records: tail.Lost() - tail.removedHereToo(), Exact: !tail.AtLeast && !tail.overlapsInPart()})
		}
	}
	return c
}
