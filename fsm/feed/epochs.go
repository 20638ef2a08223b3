package feed

// A former source that has lost its last writes, as in a power failure, gets the lost transactions back with the copy.
// Its logs then have higher producer epochs than its transaction coordinator, and would reject the next producers of
// those transactional IDs. This file raises the coordinator's epochs while the hosts catch up. A handover never waits
// for that. See docs/design/reversal.md#producer-epochs.

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/targets"
)

const (
	// The epochs are compared every epochsInterval until all topics have caught up and nothing is left to do. After
	// that, only another loss on the target can make them differ, which epochsIdleInterval is for.
	epochsInterval     = 5 * time.Second
	epochsIdleInterval = time.Minute
	// epochsRetry is the pause after an error, and while a handover copies the last records.
	epochsRetry = time.Second
	// unusedAfter is how long a transactional ID that was used on the target after the loss must be silent before its
	// producer counts as stopped. No request tells a stopped producer from a slow one.
	unusedAfter = 10 * time.Minute
	// idsShown limits the transactional IDs that get a finding of their own.
	idsShown = 10
)

// ReadEpochs reads the producers of the Hosts' logs, and then their transactional IDs. In the other order, a running
// producer would seem to be ahead of its coordinator.
type ReadEpochs struct {
	Hosts []targets.Replica

	Logged map[int64]targets.LoggedProducer // by producer ID
	IDs    []targets.TransactionalID
	// Hidden means that IDs lacks some of the producers, and that the guest's user may not describe all IDs.
	Hidden bool
	Outcome
}

// RaiseEpochs raises the coordinator's epoch of each of the IDs to the one in Logged.
type RaiseEpochs struct {
	IDs    []targets.TransactionalID
	Logged map[int64]targets.LoggedProducer

	Errs []error // one for each ID
	Outcome
}

// epochs is what a feed knows about the producer epochs on its target. After a restart, it finds that out again.
type epochs struct {
	current  *epochCheck // the check that has yet to raise epochs, or nil
	endedAt  time.Time   // of the last check
	failedAt time.Time   // since when every check has failed, or zero
	// covered has the topics that had caught up before a check began. awaited means that another one has caught up.
	covered map[messages.TopicID]bool
	awaited bool
	// seenAt says since when the IDs whose epochs are too low have had their present states.
	seenAt   map[targets.TransactionalID]time.Time
	findings []protection.Finding
}

// epochCheck is one comparison of the epochs, together with the raise that it calls for.
type epochCheck struct {
	topics   []string
	caughtUp map[messages.TopicID]bool
	read     *ReadEpochs
	raise    *RaiseEpochs
	left     map[string]string // the remedy for each ID whose epoch stays too low
}

// raiseEpochs takes the next step of a check. hasCaughtUp reports whether the hosts have a topic's earlier records.
// Only an adopted topic can hold producer IDs that the target has issued.
func (p *pass) raiseEpochs(hasCaughtUp func(topic) bool) {
	e := &p.epochs
	topics := slices.Collect(p.topicsThat(func(t topic) bool {
		return t.adopted != nil && p.Stored.Feeds() && (t.isFollowed() || t.state == TopicReleasing)
	}))
	e.awaited = slices.ContainsFunc(topics, func(t topic) bool { return !e.covered[t.there.ID] && hasCaughtUp(t) })

	switch c := e.current; {
	case !p.isIdle(laneEpochs):
	case c != nil:
		e.current = nil
		p.start(laneEpochs, c.raise, func(now time.Time) { e.endRaise(c, now) })
	case len(topics) == 0:
		*e = epochs{}
	case p.Now.Sub(e.endedAt) >= e.pause(topics):
		c = &epochCheck{caughtUp: map[messages.TopicID]bool{}, read: &ReadEpochs{}, left: map[string]string{}}
		for _, t := range topics {
			c.topics = append(c.topics, t.Name)
			if hasCaughtUp(t) {
				c.caughtUp[t.there.ID] = true
			}
			c.read.Hosts = append(c.read.Hosts, p.inSyncHosts(t)...)
		}
		p.start(laneEpochs, c.read, func(now time.Time) { e.endRead(c, now) })
	}
}

// inSyncHosts returns one replica for each partition of a topic that has a host in its ISR.
func (p *pass) inSyncHosts(t topic) (hosts []targets.Replica) {
	for tp := range t.partitions {
		there := p.View.Partitions[tp]
		if inSync := without(there.ISR, p.guestID); len(inSync) > 0 {
			hosts = append(hosts, there.ReplicaOn(inSync[0]))
		}
	}
	return hosts
}

// pause returns the time between the last check and the next.
func (e *epochs) pause(topics []topic) time.Duration {
	isUncovered := func(t topic) bool { return !e.covered[t.there.ID] }
	isLeaving := func(t topic) bool { return isUncovered(t) && t.state != TopicFed }
	switch {
	case e.awaited && e.failedAt.IsZero():
		return 0
	case e.awaited, slices.ContainsFunc(topics, isLeaving):
		return epochsRetry
	case len(e.findings) > 0, slices.ContainsFunc(topics, isUncovered):
		return epochsInterval
	}
	return epochsIdleInterval
}

// endRead decides which epochs are raised.
func (e *epochs) endRead(c *epochCheck, now time.Time) {
	if c.read.Err != nil {
		e.fail(c, c.read.Err, now)
		return
	}

	c.raise = &RaiseEpochs{Logged: c.read.Logged}
	seenAt := map[targets.TransactionalID]time.Time{}
	for _, id := range c.read.IDs {
		logged := c.read.Logged[id.ProducerID]
		// One less is not enough. The next producer would get the logs' epoch, and begin its sequence numbers again.
		if id.Epoch >= logged.Epoch {
			continue
		}
		seenAt[id] = cmp.Or(e.seenAt[id], now)
		if isInUse(id, logged, seenAt[id], now) {
			c.left[id.Name] = fmt.Sprintf("it may be in use there, so stop its producer on the target, and Kagami "+
				"raises the epoch once the ID has been unused for %.0f minutes", unusedAfter.Minutes())
		} else {
			c.raise.IDs = append(c.raise.IDs, id)
		}
	}

	e.seenAt = seenAt
	if len(c.raise.IDs) > 0 {
		e.current = c
	} else {
		e.end(c, now)
	}
}

// isInUse reports whether a running producer may hold the present epoch of an ID whose logs have a higher one. The ID
// has been unchanged since seenAt.
func isInUse(id targets.TransactionalID, logged targets.LoggedProducer, seenAt, now time.Time) bool {
	switch {
	case id.Open:
		return true
	case id.StartedAt.IsZero(): // the coordinator does not say when the epoch was issued
		return id.Timeout != targets.RaiseTimeout && now.Sub(seenAt) < unusedAfter
	case id.StartedAt.Before(logged.LastAt): // the producer of this epoch has gone on to the lost ones
		return false
	}
	endedBy := id.StartedAt.Add(id.Timeout)
	return now.Sub(seenAt) < unusedAfter && now.Sub(endedBy) < unusedAfter
}

func (e *epochs) endRaise(c *epochCheck, now time.Time) {
	failure := c.raise.Err
	for i, err := range c.raise.Errs {
		if errors.Is(err, targets.ErrTransactionalIDDenied) {
			c.left[c.raise.IDs[i].Name] = "grant the guest's user WRITE on that ID there, and Kagami raises the epoch"
		} else {
			failure = cmp.Or(failure, err)
		}
	}
	if failure != nil {
		e.fail(c, failure, now)
	} else {
		e.end(c, now)
	}
}

// end replaces the findings with those of a check that has succeeded.
func (e *epochs) end(c *epochCheck, now time.Time) {
	e.endedAt = now
	e.failedAt = time.Time{}
	e.cover(c)
	e.findings = nil

	const problem = " a lower producer epoch on the target than in its logs, so a producer would fail there"
	names := slices.Sorted(maps.Keys(c.left))
	for _, name := range names[:min(len(names), idsShown)] {
		f := c.risk("transactional ID " + name + " has" + problem + "; " + c.left[name])
		f.GenericText = "a transactional ID has" + problem
		f.TransactionalIDs = []string{name}
		e.findings = append(e.findings, f)
	}
	if len(names) > idsShown {
		e.findings = append(e.findings, c.risk("further transactional IDs have"+problem))
	}
	if c.read.Hidden {
		note := c.risk("if the target has lost writes, transactional producers may fail there; " +
			"grant the guest's user DESCRIBE and WRITE on their transactional IDs, so that Kagami can prevent that")
		note.Risk = false
		e.findings = append(e.findings, note)
	}
}

// fail keeps the earlier findings. If the error lasts and a topic has never been checked, a risk takes the place of the
// check, so that the operator can waive it.
func (e *epochs) fail(c *epochCheck, err error, now time.Time) {
	e.endedAt = now
	e.failedAt = cmp.Or(e.failedAt, now)
	if e.awaited && now.Sub(e.failedAt) >= StalledAfter {
		e.cover(c)
		text := "the producer epochs on the target cannot be checked or raised, " +
			"so transactional producers may fail there"
		e.findings = []protection.Finding{c.risk(text + ": " + oneLine(err))}
	}
}

func (e *epochs) cover(c *epochCheck) {
	maps.Copy(c.caughtUp, e.covered)
	e.covered = c.caughtUp
}

func (c *epochCheck) risk(text string) protection.Finding {
	return protection.Finding{Kind: protection.KindTargetProducers, Risk: true, For: c.topics, Text: text}
}

// describeRisks returns the risks as notes for the report of a return.
func (e *epochs) describeRisks() (notes []string) {
	for _, f := range e.findings {
		if f.Risk {
			problem, _, _ := strings.Cut(f.Text, ";")
			notes = append(notes, problem+"; "+lateRemedy)
		}
	}
	return notes
}

// lateRemedy is what remains once the target is writable.
const lateRemedy = "in that case, give it a new transactional ID, or restart it until its epoch is high enough"

// hasEarlierRecords reports whether the hosts of a standing target have all records that the source got from them.
func (p *pass) hasEarlierRecords(t topic) bool {
	return p.completeAt(t) > 0 || t.state == TopicReleasing || (t.state == TopicDraining && p.isComplete(t))
}
