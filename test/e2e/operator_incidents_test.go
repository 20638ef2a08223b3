//go:build integration

package e2e

import (
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/test/kafka/proxy"
)

// incident is a disaster or a mistake. It strikes the mirror's present source, which is C on a part of the way home.
// When cause returns, all clusters are running.
// None is lost for good, because every seed must end on its first clusters, where the oracle accounts for each record.
type incident struct {
	name        string
	cause       func(*operator)
	canStrike   func(*operator) bool
	only        standbyMode // empty for both
	needsWindow bool
	// needsTransactions makes the applications use them, whatever the seed.
	needsTransactions bool
	startsWithACLs    bool // a seed that begins with it has them
}

func (i incident) appliesTo(mode standbyMode) bool { return i.only == "" || i.only == mode }

var incidents = []incident{
	{name: "a false alarm", cause: (*operator).falseAlarm, canStrike: allProtected},
	{name: "a repeated start", cause: (*operator).repeatStart, canStrike: allProtected},
	{name: "C dies in a reversal", cause: (*operator).loseNewSource, canStrike: (*operator).isHome, only: kafkaStandby},
	{name: "a deletion by mistake", cause: (*operator).deleteByMistake, canStrike: restProtected},
	{name: "a new topic on C", cause: (*operator).recreateOnTarget, canStrike: (*operator).isHome, only: kafkaStandby},
	{name: "a retired copy is deleted", cause: (*operator).deleteRetiredCopy, canStrike: allProtected},
	{name: "a recreation is rewound", cause: (*operator).rewindRecreation, canStrike: restProtected, needsWindow: true},
	{name: "bad records are rewound", cause: (*operator).rewindBadRecords, canStrike: restProtected, needsWindow: true},
	{name: "a topic is retired", cause: (*operator).retireTopic, canStrike: allProtected},
	{name: "the source dies", cause: (*operator).loseSource, canStrike: restProtected},
	{name: "the source dies twice", cause: (*operator).loseSourceTwice, canStrike: allProtected},
	{name: "a power failure", cause: (*operator).losePower, canStrike: allProtected, needsTransactions: true},
	{name: "a topic is recreated", cause: (*operator).recreateOnSource, canStrike: restProtected},
	{name: "a partial move", cause: (*operator).moveOneTopic, canStrike: restProtected},
	{name: "a switchover with restarts", cause: (*operator).switchOverWithRestarts, canStrike: allProtected},
	{name: "a topic during a return", cause: (*operator).createDuringReturn, canStrike: (*operator).isHome},
	{name: "a new topic on B", cause: (*operator).recreateOnKagami, canStrike: (*operator).isHome, only: kagamiStandby},
	{name: "an aborted return", cause: (*operator).startAfterAbort, canStrike: (*operator).isHome, only: kagamiStandby},
	{name: "A is rebuilt", cause: (*operator).rebuildHome, canStrike: (*operator).isHome, startsWithACLs: true},
}

func allProtected(o *operator) bool { return everyService(o.live(), o.isProtected) }

// restProtected reports whether the source still has topics, and all of those are protected.
func restProtected(o *operator) bool {
	rest := o.servicesOn(o.source())
	return len(rest) > 0 && everyService(rest, o.isProtected) && o.nothingMoves()
}

func (o *operator) nothingMoves() bool {
	return everyService(o.live(), func(s *service) bool { return s.heading == nil })
}

func (o *operator) pickOn(c *site) *service {
	candidates := o.servicesOn(c)
	return candidates[o.random.IntN(len(candidates))]
}

// pickVictim returns a service on the source. If all are at home, the others must stay there.
func (o *operator) pickVictim() *service {
	victim := o.pickOn(o.source())
	if o.isHome() {
		o.bystanders = slices.DeleteFunc(o.live(), func(s *service) bool { return s == victim })
	}
	return victim
}

// leave follows the status until no writes belong on c.
func (o *operator) leave(c *site) {
	o.followUntil("a move away from "+c.Name, func() bool { return len(o.servicesOn(c)) == 0 })
	o.awaitWrites()
}

// survive kills the source, and returns it once the applications have written elsewhere.
func (o *operator) survive() *site {
	source := o.source()
	o.kill(source)
	o.leave(source)
	return source
}

// awaitReversal follows the status until Kagami feeds c.
func (o *operator) awaitReversal(c *site) {
	o.followUntil("a reversal", func() bool {
		return o.status.Return.Runs() || (o.status.Target.Fed() && o.siteAt(o.status.Target.Address) == c)
	})
}

func (o *operator) loseSource() {
	lost := o.survive()
	if o.random.IntN(2) == 0 && len(o.servicesOn(o.kagami)) == 0 {
		o.followUntil("Kagami as the standby", func() bool { return allProtected(o) })
	}
	o.revive(lost)
}

// loseSourceTwice kills the former source again while it catches up.
func (o *operator) loseSourceTwice() {
	lost := o.survive()
	o.revive(lost)
	o.awaitReversal(lost)
	before := time.Now()
	o.kill(lost)
	if o.random.IntN(3) == 0 {
		o.runFor(time.Duration(o.random.IntN(15)) * time.Second)
		o.revive(lost)
		return
	}
	o.awaitAudited("target lost", before)
	o.revive(lost)
	o.awaitAudited("target regained", before)
}

// losePower makes the source lose its last writes, with their group offsets and producer epochs. The standby has most
// of them, and the rest are lost for good.
func (o *operator) losePower() {
	source := o.source()
	o.awaitWrites()
	syncedAt := time.Now()
	synced, err := source.kafka.Sync(1)
	require.NoError(o.t, err)
	copiedUntil := time.Now().Add(time.Duration(5+o.random.IntN(10)) * time.Second)
	o.watchUntil("unsynced writes on the standby", func() bool {
		return everyService(o.live(), func(s *service) bool { return s.safeUntil.After(copiedUntil) })
	})

	o.kill(source)
	require.NoError(o.t, source.kafka.LosePower(1, synced))
	for _, s := range o.live() {
		s.mark(syncedAt, func(r *serviceRecord) { r.destroyed = true })
	}
	o.leave(source)
	for _, s := range o.live() {
		s.lastArrival().isUncomparable = true
	}
	o.revive(source)
}

// rebuildHome replaces A with an empty cluster, which has the users but no ACLs.
func (o *operator) rebuildHome() {
	o.survive()
	for _, s := range o.services {
		s.mark(time.Time{}, func(r *serviceRecord) { r.destroyed = r.destroyed || (r.givenUp && r.from == o.home) })
		s.lastArrival().isUncomparable = true
	}
	require.NoError(o.t, o.home.kafka.setLinks(1, proxy.Open)) // the broker reaches its controller through them
	require.NoError(o.t, o.home.kafka.Rebuild(o.ctx))
	o.home.Admin.FindGroupCoordinators(o.ctx, "any") // creates __consumer_offsets
	o.revive(o.home)
}

// loseNewSource kills C right after the reversal, when A still has the usable copy.
func (o *operator) loseNewSource() {
	o.revive(o.survive())
	o.awaitReversal(o.home)
	o.loseSource()
}

// falseAlarm fails over while the applications stay on the source. The operator believes at first that they have moved.
func (o *operator) falseAlarm() {
	source := o.source()
	o.stayOn = source
	o.cutOff(source)
	o.leave(source)
	o.revive(source)
	step := o.awaitOffer(cycle.ClientsMoved)
	require.NotZero(o.t, o.runWithConsent(commandLine(step.Command)).code, "a reversal has locked out live clients")
	o.awaitWrites()
	o.movedLate = o.random.IntN(4) == 0
	if !o.movedLate {
		o.followUntil("the undo", func() bool { return len(o.servicesOn(source)) == len(o.live()) })
	}
	o.stayOn = nil
}

// repeatStart runs the command that has set up the mirror when its source is stale.
func (o *operator) repeatStart() {
	o.revive(o.survive())
	o.run(o.command("mirror start", "--topics", ".*"), commandLimit)
	o.awaitWrites()
}

func (o *operator) deleteByMistake() { o.deleteTopicOf(o.pickVictim(), cycle.Mistake) }

func (o *operator) recreateOnSource() { o.recreate(o.pickOn(o.source()), cycle.Intended) }

func (o *operator) recreate(s *service, why cycle.Condition) {
	o.deleteTopicOf(s, why)
	s.partitions = 1 + o.random.Int32N(2)
	o.createTopicOf(s)
}

// recreateOnTarget deletes a topic after its move to C, and creates it again before or after the reversal.
func (o *operator) recreateOnTarget() {
	o.revive(o.survive())
	s := o.pickOn(o.standby)
	o.deleteTopicOf(s, cycle.Intended)
	if o.random.IntN(2) == 0 {
		o.awaitReversal(o.home)
	}
	o.createTopicOf(s)
}

// recreateOnKagami deletes a topic after its failover to Kagami, and creates it again.
func (o *operator) recreateOnKagami() {
	o.revive(o.survive())
	s := o.pickOn(o.kagami)
	quarantined := o.readQuarantine() // a deletion on Kagami includes the topic's entries
	s.mark(time.Time{}, func(r *serviceRecord) { r.destroyed = r.destroyed || quarantined[r.record] })
	o.recreate(s, cycle.Intended)
	refusals := o.run(o.command("reverse"), commandLimit).Refusals
	namesTheWay := func(r string) bool { return strings.Contains(r, s.topic) && strings.Contains(r, "--replace") }
	require.True(o.t, slices.ContainsFunc(refusals, namesTheWay), "a reversal must not leave the new topic behind")
}

// createDuringReturn starts a new application on Kagami, which the switchover must not leave behind.
func (o *operator) createDuringReturn() {
	s := o.pickOn(o.home)
	if o.standby == o.kagami {
		o.revive(o.survive())
	} else {
		s.pause()
		o.move("failover", "--topics", s.topic, "--to", "kagami")
	}
	o.awaitReadyReturn()
	late := o.addService(o.kagami, "late-"+s.topic)
	o.watchUntil("a return that has the new topic", func() bool {
		return o.status.Return.Runs() && slices.Contains(o.status.Return.Topics, late.topic)
	})
}

func (o *operator) awaitReadyReturn() {
	o.followUntil("a return that has caught up", func() bool { return o.status.Return.Runs() && o.status.Return.Ready })
}

// startAfterAbort aborts a return, and tries to mirror the source again. That must move nothing even if Kagami has
// taken no writes, because the source is still locked.
func (o *operator) startAfterAbort() {
	o.holdsStarts = o.random.IntN(2) == 0
	o.revive(o.survive())
	o.awaitReadyReturn()
	o.mustRun("target remove", "--target", o.home.address)
	o.run(o.command("mirror start", "--topics", ".*"), commandLimit)
	require.Positive(o.t, o.run(o.command("failover", "--undo"), commandLimit).code, "an undo to a locked source")
	o.holdsStarts = false
	o.watchUntil("applications on Kagami", func() bool {
		return everyService(o.live(), func(s *service) bool { return s.runsOn == o.kagami })
	})
	o.awaitWrites()
}

// deleteRetiredCopy retires and deletes the old copy of a recreated topic, instead of taking the advised step.
func (o *operator) deleteRetiredCopy() {
	s := o.pickOn(o.source())
	o.deleteTopicOf(s, cycle.Intended)
	s.mark(time.Time{}, func(r *serviceRecord) { r.destroyed = true })
	o.createTopicOf(s)
	o.watchUntil("a recreated topic", func() bool { return o.status.Situation.Name == protection.TopicRecreated })
	o.mustRun("retire", "--topics", s.topic)
	s.retired = true // the status is about the old copy for now, which becomes writable on the standby
	s.mayBeUnlocked[o.follower()] = true
	o.watchUntil("the retirement", func() bool {
		state := o.statusOf(s).State
		return state == cycle.OnKagami || state == cycle.OnTarget
	})
	deletion := protection.CommandLine("topic delete", "-b", o.bootstrap(), s.topic)
	require.Zero(o.t, o.run(commandLine(deletion), commandLimit).code)
	// The retirement has excluded the name. That may be intended, so the mirror is protected and has only a note.
	o.watchUntil("a note that says how to mirror the topic", func() bool {
		note, _ := protection.Find(o.status.Findings, protection.KindExcluded)
		return note.Names(s.topic) && strings.Contains(note.Text, "kagami mirror start --topics")
	})
	o.take(o.awaitOffer(cycle.Mistake), commandLimit)
	s.retired = false
}

func (o *operator) rewindBadRecords() { o.rewind(func(*service) { o.awaitWrites() }) }

func (o *operator) rewindRecreation() { o.rewind(func(s *service) { o.recreate(s, cycle.Mistake) }) }

// rewind returns a topic to the time before a mistake.
func (o *operator) rewind(mistake func(*service)) {
	s := o.pickVictim()
	var args []string
	o.watchUntil("a restore point", func() bool {
		args = []string{"--topics", s.topic, "--to", "kagami", "--at", time.Now().UTC().Format(time.RFC3339)}
		return o.execute(o.command("failover", append(args, "--dry-run")...), commandLimit).code == 0
	})
	partitions := s.partitions
	before := time.Now()
	mistake(s)
	s.pause()
	s.partitions = partitions
	s.discard(before)
	s.safeUntil = before.Add(-2 * time.Minute) // a restore point is taken every minute
	o.move("failover", args...)
}

// retireTopic gives up a topic that is deleted or has failed over, and then loses the source.
func (o *operator) retireTopic() {
	s := o.pickOn(o.source())
	if o.random.IntN(2) == 0 {
		o.deleteTopicOf(s, cycle.Intended)
		s.retired = true
	} else {
		s.pause()
		o.move("failover", "--topics", s.topic, "--to", o.follower().address)
		o.awaitWrites()
		s.pause()
		s.retired = true
		o.mustRun("retire", "--topics", s.topic)
	}
	o.followUntil("the retirement", func() bool {
		return o.statusOf(s).Status == protection.FailedOver && allProtected(o)
	})
	o.loseSource()
}

func (o *operator) moveOneTopic() {
	s := o.pickOn(o.source())
	s.pause()
	switch o.random.IntN(3) {
	case 0:
		o.move("switchover", "--topics", s.topic, "--to", o.follower().address)
	case 1:
		o.move("failover", "--topics", s.topic, "--to", o.follower().address)
	default:
		o.move("failover", "--topics", s.topic, "--to", "kagami")
	}
}

// switchOverWithRestarts moves all topics, and restarts Kagami after that and after each of the next steps.
func (o *operator) switchOverWithRestarts() {
	for _, s := range o.live() {
		s.pause()
	}
	o.move("switchover", "--to", o.follower().address)
	for range 3 {
		o.restartKagami()
		taken := o.steps
		o.followUntil("another step", func() bool { return o.steps > taken || o.isHome() })
	}
}

// move runs a failover or a switchover that the status has not advised, and waits until the applications have followed.
func (o *operator) move(verb string, args ...string) {
	line := o.command(verb, args...)
	o.expectMove(line, verb == "failover")
	o.mustRun(verb, args...)
	o.repeatable = append(o.repeatable, line)
	o.watchUntil("the move", o.nothingMoves)
}

func everyService(services []*service, holds func(*service) bool) bool {
	return !slices.ContainsFunc(services, func(s *service) bool { return !holds(s) })
}
