package world

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/testkit"
)

// This file has what producers know about their transactions, and the rules about them.

// outcome is what a producer knows about the end of a transaction.
type outcome string

const (
	neverCommitted  outcome = "was never committed" // it is open, or its producer has given it up
	aborted         outcome = "was aborted"
	commitRequested outcome = "may have been committed"
	commitConfirmed outcome = "was committed"
)

// transaction belongs to its producer. The oracle reads copies of it.
type transaction struct {
	log  *transactionLog
	id   string // the transactional ID
	site *site  // where it began
	era  int    // of its team

	producerID    int64
	producerEpoch int16
	sent          []*kgo.Record // the records that the site has acknowledged
	outcome       outcome
	requestedAt   time.Time // of its commit
	// torn means that a move was allowed to keep only a part of it.
	torn bool
}

func (txn transaction) String() string {
	return fmt.Sprintf("the transaction of %s on %s with the epoch %d", txn.id, txn.site, txn.producerEpoch)
}

// transactionLog has the transactions of one team. It is safe for concurrent use.
type transactionLog struct {
	mu      sync.Mutex
	all     []*transaction // in the order of their beginning
	byValue map[string]*transaction
	// era counts the events after which the home may lack committed records. Only the test's goroutine changes it.
	era int
}

func (d *deployment) beginTransaction(cl *kgo.Client) *transaction {
	l := d.log
	l.mu.Lock()
	defer l.mu.Unlock()
	txn := &transaction{
		log: l, id: cl.OptValue(kgo.TransactionalID).(string), site: d.route.site.Load(), era: l.era,
		outcome: neverCommitted,
	}
	l.all = append(l.all, txn)
	return txn
}

func (txn *transaction) produce(ctx context.Context, cl *kgo.Client, records []*kgo.Record) error {
	txn.log.mu.Lock()
	for _, r := range records {
		txn.log.byValue[string(r.Value)] = txn
	}
	txn.log.mu.Unlock()
	if err := cl.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return err
	}
	txn.log.mu.Lock()
	defer txn.log.mu.Unlock()
	txn.sent = append(txn.sent, records...)
	txn.producerID = records[0].ProducerID
	txn.producerEpoch = records[0].ProducerEpoch
	return nil
}

func (txn *transaction) setOutcome(o outcome) {
	txn.log.mu.Lock()
	defer txn.log.mu.Unlock()
	txn.outcome = o
	if o == commitRequested {
		txn.requestedAt = time.Now()
	}
}

// of returns the transaction that has written a value. There is none if the record is not from an application.
func (l *transactionLog) of(value string) (transaction, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if txn := l.byValue[value]; txn != nil {
		return *txn, true
	}
	return transaction{}, false
}

// withRecords returns the transactions that have records, in order.
func (l *transactionLog) withRecords() (found []transaction) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, txn := range l.all {
		if len(txn.sent) > 0 {
			found = append(found, *txn)
		}
	}
	return found
}

func (l *transactionLog) markTorn(txn transaction) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.byValue[string(txn.sent[0].Value)].torn = true
}

// forgetBefore forgets the transactions whose first record is older than a time.
func (l *transactionLog) forgetBefore(at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	isOld := func(txn *transaction) bool { return len(txn.sent) > 0 && txn.sent[0].Timestamp.Before(at) }
	l.all = slices.DeleteFunc(l.all, isOld)
	maps.DeleteFunc(l.byValue, func(_ string, txn *transaction) bool { return isOld(txn) })
}

// beginEra records an event after which the team's home may lack committed records: a move, an undo or a restore.
func (l *transactionLog) beginEra() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.era++
}

// isCurrent reports whether the team's home must still have a transaction, if that was committed.
func (t *team) isCurrent(txn transaction) bool { return txn.era == t.log.era && txn.site == t.home }

// checkCommitted requires that the readable records of transactions were committed. The producer knows that, or
// else the site on which it has asked for the commit.
func (s *site) checkCommitted(now contents) {
	t := s.teamOf(now.topic)
	var origin *contents
	for _, r := range now.readable {
		txn, known := t.log.of(r.value)
		if !known {
			continue
		}
		s.checked(ruleCommit)
		v := violation{rule: ruleCommit, site: s, team: t, topic: now.topic}
		if txn.outcome == neverCommitted || txn.outcome == aborted {
			s.violate(v, "%s is readable in %s, but %s %s", r, now.topic, txn, txn.outcome)
		}
		if txn.outcome == commitConfirmed || !t.isCurrent(txn) || s != t.standby || !txn.site.isUp() {
			continue
		}
		if origin == nil {
			origin = new(txn.site.read(now.topic))
		}
		if origin.id == now.id && !origin.has(r) && !s.wasPurged(*origin, r) {
			s.violate(v, "%s is readable in %s, but not on %s", r, now.topic, txn.site)
		}
	}
}

// checkCommitsPrecedeDisaster requires that no transaction is readable whose commit cannot have been copied.
func (m *move) checkCommitsPrecedeDisaster(t *team, now contents) {
	if m.disaster == nil || m.disaster.ended {
		return
	}
	for _, r := range now.readable {
		if txn, known := t.log.of(r.value); known && txn.requestedAt.After(m.disaster.from) {
			v := violation{rule: ruleCommit, site: m.to, team: t, topic: now.topic, move: m}
			t.violate(v, "%s is readable in %s, but %s was still open when the source was lost", r, now.topic, txn)
		}
	}
}

// split divides a transaction's records in the topics of now into the readable and the lost ones. It leaves out those
// that may be gone for another reason than a failover.
func (w *world) split(txn transaction, now map[string]contents) (readable, lost []record) {
	for _, sent := range txn.sent {
		r := newRecord(sent)
		c, selected := now[sent.Topic]
		_, found := c.readable[r.value]
		switch {
		case found:
			readable = append(readable, r)
		case selected && !w.mayBeGone(c, r):
			lost = append(lost, r)
		}
	}
	return readable, lost
}

// mayBeGone reports whether a purge, compaction, a deletion or the start position can explain that c lacks r.
func (w *world) mayBeGone(c contents, r record) bool {
	return c.has(r) || w.wasPurged(c, r) || !r.written.After(w.selectedFrom) || r.written.Before(w.deletedAt[c.topic])
}

// exactTopics returns those of the topics in which the move has promised whole transactions.
func (m *move) exactTopics(t *team, now map[string]contents) map[string]contents {
	exact := maps.Clone(now)
	maps.DeleteFunc(exact, func(topic string, _ contents) bool {
		return t.restored || (!m.planned && !slices.Contains(m.report.Consistent, topic))
	})
	return exact
}

// checkAtomicity requires that each transaction is readable in all topics at the consistent point or in none, and
// only together with the earlier ones of its transactional ID.
func (m *move) checkAtomicity(t *team, now map[string]contents) {
	v := violation{rule: ruleAtomicity, site: m.to, team: t, move: m}
	exact := m.exactTopics(t, now)
	undone := map[string]transaction{}
	for _, txn := range t.log.withRecords() {
		readable, lost := t.split(txn, exact)
		if len(readable) > 0 && !m.planned {
			t.checked(ruleAtomicity)
		}
		earlier, followsUndone := undone[txn.id]
		switch {
		case txn.torn:
		case len(readable) > 0 && len(lost) > 0:
			t.violate(v, "%s has %s, but lacks %s", txn, describe(readable), describe(lost))
		case !t.isCurrent(txn):
		case len(readable) > 0 && followsUndone:
			t.violate(v, "%s is readable, but %s is not", txn, earlier)
		case len(lost) > 0 && txn.outcome == commitConfirmed:
			undone[txn.id] = txn
		}
		if readable, lost := t.split(txn, now); len(readable) > 0 && len(lost) > 0 {
			t.log.markTorn(txn)
		}
	}
}

// repeatedCommits is for how many of each transactional ID's latest transactions the commit is repeated.
const repeatedCommits = 4

// checkRepeatedCommits sends the commits of the source's latest transactions to the new home, as a restored Flink job
// does. Version 1 cannot tell the transactions of an epoch apart, so it promises less.
func (m *move) checkRepeatedCommits(t *team, now map[string]contents) {
	if t.version1 || t.restored || m.to == t.c {
		return
	}
	for _, c := range m.before {
		if len(c.unavailable) > 0 { // the response would wait for it
			return
		}
	}
	v := violation{rule: ruleConfirmation, site: m.to, team: t, move: m}
	repeated := map[string]int{}
	for _, txn := range slices.Backward(t.log.withRecords()) {
		repeated[txn.id]++
		if !t.isCurrent(txn) || repeated[txn.id] > repeatedCommits {
			continue
		}
		t.checked(ruleConfirmation)
		readable, lost := t.split(txn, now)
		switch confirmed := m.to.repeatCommit(txn); {
		case confirmed && (txn.outcome == neverCommitted || txn.outcome == aborted):
			t.violate(v, "the commit is confirmed, but %s %s", txn, txn.outcome)
		case confirmed && len(lost) > 0:
			t.violate(v, "the commit is confirmed, but %s lacks %s", txn, describe(lost))
		case !confirmed && len(readable) == len(txn.sent) && m.provesCommits(t):
			t.violate(v, "the commit is refused, but %s is complete with %s", txn, describe(readable))
		}
	}
}

// provesCommits reports whether the new home must confirm every transaction that it has completely.
func (m *move) provesCommits(t *team) bool {
	isInexact := func(topic string) bool { return !slices.Contains(m.report.Consistent, topic) }
	isFirstMove := !slices.ContainsFunc(t.teams, func(other *team) bool { return other.moves > 0 })
	return isFirstMove &&
		(m.planned || (len(m.report.Inconsistent) == 0 && !slices.ContainsFunc(t.transactionalTopics(), isInexact)))
}

// repeatCommit reports whether the site confirms the commit of another site's transaction.
func (s *site) repeatCommit(txn transaction) (confirmed bool) {
	var err error
	testkit.Await(s.t, fmt.Sprintf("a response to the commit of %s", txn), func() error {
		req := kmsg.NewPtrEndTxnRequest()
		req.TransactionalID = txn.id
		req.ProducerID = txn.producerID
		req.ProducerEpoch = txn.producerEpoch
		req.Commit = true
		var resp *kmsg.EndTxnResponse
		if resp, err = req.RequestWith(s.t.Context(), s.cl); err != nil {
			return err
		}
		// As in Java.
		if err = kerr.ErrorForCode(resp.ErrorCode); kerr.IsRetriable(err) ||
			errors.Is(err, kerr.ConcurrentTransactions) {
			return err
		}
		return nil
	})
	if err != nil && !errors.Is(err, kerr.InvalidProducerIDMapping) {
		s.violate(violation{rule: ruleConfirmation, site: s},
			"the commit of %s is refused with an error that Flink may ignore: %v", txn, err)
	}
	return err == nil
}

// carryOn points the producers that have run through the move at their new home for a while.
func (m *move) carryOn() {
	s := m.to
	teams := slices.DeleteFunc(slices.Clone(m.teams), func(t *team) bool { return t.leftRunning == nil })
	if len(teams) == 0 {
		return
	}
	for _, t := range teams {
		s.logf("the producers of %s are turned to %s", t, s)
		t.leftRunning.route.turnTo(s)
	}
	s.wait(s.between(3*time.Second, 8*time.Second))
	for _, t := range teams {
		t.leftRunning.kill()
		t.checkRetries(t.leftRunning.carriedOver)
		t.leftRunning = nil
	}
}

// checkRetries requires that the home has the records that it has acknowledged, although they were first sent to
// another site. The read also finds duplicates.
func (t *team) checkRetries(acknowledged map[string][]record) {
	for topic, records := range acknowledged {
		now := t.home.read(topic)
		for _, r := range records {
			t.checked(ruleRetry)
			if found, readable := now.readable[r.value]; (readable && found.String() != r.String()) ||
				(!readable && !t.mayBeGone(now, r)) {
				t.violate(violation{rule: ruleRetry, site: t.home, team: t, topic: topic},
					"%s was acknowledged, but %s has %s", r, topic, found)
			}
		}
	}
}
