//go:build integration

package e2e

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/test/testkit"
)

// operator follows the status of one mirror. It does not know the way home. It only knows which clusters run, where its
// applications are and which topics it wants, and takes a step if the step's condition holds.
type operator struct {
	*fixture
	clusters              []*site // of Apache Kafka
	home, kagami, standby *site
	services              []*service
	withTransactions      bool       // all applications but one use them
	stayOn                *site      // set while the applications ignore a failover
	movedLate             bool       // they have followed it after all
	holdsStarts           bool       // no application starts for now
	bystanders            []*service // the present incident must not take their standby
	random                *rand.Rand // for the incidents
	whims                 *rand.Rand // for interruptions, repetitions and restarts
	began                 time.Time
	secured               string // the addresses at which Kagami demands a login
	loginFile             string
	logins                int

	status     client.MirrorStatus // the latest one
	summary    string              // of that status
	steps      int                 // the advised commands that have succeeded
	failedAt   time.Time           // of the first one that has failed since the last success, or zero
	inDoubt    bool                // one was killed since then, and may still take effect
	repeatable []commandLine       // since the latest incident
	effects    []commandEffect     // in order
}

const (
	// stepsMax ends a seed whose advice leads in a circle.
	stepsMax = 40
	// failingMax is how long advised commands may fail with an [operator.excuse].
	failingMax = testkit.Timeout
)

// logf replaces the addresses of the clusters with their names.
func (o *operator) logf(format string, args ...any) {
	text := strings.ReplaceAll(fmt.Sprintf(format, args...), o.bootstrap(), "B")
	for _, c := range o.clusters {
		text = strings.ReplaceAll(text, c.address, c.Name)
	}
	fmt.Fprintf(o.t.Output(), "%5.1f %s\n", time.Since(o.began).Seconds(), text)
}

func (o *operator) siteAt(address string) *site {
	sites := append([]*site{o.kagami}, o.clusters...)
	i := slices.IndexFunc(sites, func(c *site) bool { return c.address == address })
	require.NotEqual(o.t, -1, i, "no cluster has the address %q", address)
	return sites[i]
}

func (o *operator) source() *site { return o.siteAt(o.status.Source) }

// follower returns the present standby of the source.
func (o *operator) follower() *site {
	if o.status.Target.Fed() {
		return o.siteAt(o.status.Target.Address)
	}
	return o.kagami
}

func (o *operator) live() []*service {
	return slices.DeleteFunc(slices.Clone(o.services), func(s *service) bool { return s.retired })
}

func (o *operator) servicesOn(c *site) []*service {
	return slices.DeleteFunc(o.live(), func(s *service) bool { return s.writer != c })
}

func (o *operator) statusOf(s *service) client.TopicStatus {
	for _, t := range o.status.Topics {
		if t.Name == s.topic {
			return t
		}
	}
	return client.TopicStatus{}
}

func (o *operator) reportsOutage() bool {
	_, found := protection.FindOutage(o.status.Findings)
	return found
}

func (o *operator) isProtected(s *service) bool {
	t := o.statusOf(s)
	isSettled := s.heading == nil && s.writer == o.source()
	return isSettled && t.Status == protection.Protected && t.MissingAfter.After(s.changedAt)
}

// isHome reports whether the original standby protects all live topics on A, and the status advises nothing.
func (o *operator) isHome() bool {
	isCalm := o.status.Status == protection.Protected && o.status.Situation.Next == nil
	return isCalm && o.source() == o.home && o.follower() == o.standby && allProtected(o)
}

// look reads the status, checks it, and lets the applications follow. It returns false if there is none.
func (o *operator) look() bool {
	var mirrors []client.MirrorStatus
	result := o.execute(o.command("status"), commandLimit)
	if err := json.Unmarshal([]byte(result.stdout), &mirrors); err != nil || len(mirrors) != 1 {
		o.logf("no status: %s", result.stderr)
		return false
	}
	if mirrors[0].Situation.Name == protection.StatusUnknown {
		return false
	}
	o.status = mirrors[0]
	summary := string(o.status.Situation.Name)
	for _, t := range o.status.Topics {
		summary += fmt.Sprintf(", %s %s", t.Name, t.State)
	}
	for _, step := range o.offers() {
		summary += fmt.Sprintf("; %s: %s", step.When, commandLine(step.Command).verb())
	}
	if summary != o.summary {
		o.summary = summary
		o.logf("status: %s. %s", summary, o.status.Situation.Sentence)
	}
	for _, s := range o.live() {
		o.requireNoRejection(s)
		o.trackWrites(s)
	}
	o.requireBystandersStay()
	o.moveApplications()
	return true
}

func (o *operator) offers() []*protection.Step {
	steps := []*protection.Step{o.status.Situation.Next, o.status.Situation.Otherwise}
	return slices.DeleteFunc(steps, func(s *protection.Step) bool { return s == nil })
}

// watchUntil reads the status once a second, and takes no step.
func (o *operator) watchUntil(what string, done func() bool) {
	testkit.Await(o.t, what, func() error {
		if o.look() && done() {
			return nil
		}
		o.runFor(time.Second)
		status, _ := json.Marshal(o.status)
		return fmt.Errorf("the status is %s", status)
	})
}

// awaitOffer returns the step with a condition, whether that holds or not.
func (o *operator) awaitOffer(when cycle.Condition) *protection.Step {
	var i int
	o.watchUntil("a step for "+string(when), func() bool {
		i = slices.IndexFunc(o.offers(), func(s *protection.Step) bool { return s.When == when })
		return i >= 0
	})
	return o.offers()[i]
}

// followUntil takes the steps that the status prints.
func (o *operator) followUntil(what string, done func() bool) {
	for {
		var step *protection.Step
		o.watchUntil("a step towards "+what, func() bool {
			step = o.choose()
			return step != nil || done()
		})
		if done() {
			return
		}
		o.requireOneWriter()
		switch whim := o.whims.IntN(20); {
		case whim == 0:
			o.restartKagami()
		case whim <= 4:
			o.repeatEarlierCommand()
		case whim <= 8:
			o.take(step, (20*time.Millisecond)<<o.whims.IntN(9))
		default:
			o.take(step, commandLimit)
		}
	}
}

// choose returns the first step whose condition holds, or nil.
func (o *operator) choose() *protection.Step {
	for _, step := range o.offers() {
		line := commandLine(step.Command)
		// No incident needs a forced start. It stands in for the undo while a leader of either cluster is silent.
		if !line.has("--force") && o.holds(step.When, o.selectedBy(line)) {
			return step
		}
	}
	return nil
}

func (o *operator) holds(when cycle.Condition, selected []*service) bool {
	isTargetLost := slices.ContainsFunc(o.clusters, func(c *site) bool { return c.cutOff && c != o.source() })
	switch when {
	case cycle.Always, cycle.ClientsPaused: // take stops the applications
		return true
	case cycle.SourceLost:
		return o.source().cutOff
	case cycle.TargetLost:
		return isTargetLost
	case cycle.TargetRunning:
		return !isTargetLost
	case cycle.ClientsMoved:
		return o.stayOn == nil
	case cycle.ClientsStayed:
		return o.stayOn != nil
	case cycle.Mistake, cycle.Intended:
		return everyService(selected, func(s *service) bool { return s.deletion == when })
	case cycle.NotNeeded:
		return everyService(selected, func(s *service) bool { return s.retired })
	}
	require.Equal(o.t, cycle.Diagnosis, when, "an unknown condition")
	return false
}

// take runs a step, and kills it after limit.
func (o *operator) take(step *protection.Step, limit time.Duration) {
	line := commandLine(step.Command)
	if step.When == cycle.ClientsPaused {
		for _, s := range o.selectedBy(line) {
			s.pause()
		}
	}
	// Only a disaster or a mistake explains a loss, and the step must announce it.
	isExplained := slices.Contains([]cycle.Condition{cycle.SourceLost, cycle.TargetLost, cycle.Mistake}, step.When)
	if line.verb() == "target promote" {
		for _, s := range o.live() {
			s.lastArrival().isUncomparable = true
		}
	}
	if line.verb() == "target remove" { // an earlier reversal would begin a new return, with its outdated list of topics
		o.repeatable = slices.DeleteFunc(o.repeatable, func(l commandLine) bool { return l.verb() == "reverse" })
	}
	o.expectMove(line, isExplained && step.GivesUpRecords)
	if limit < commandLimit {
		o.inDoubt = true
		o.run(line, limit)
		return
	}
	began := time.Now()
	if result := o.runWithConsent(line); result.code != 0 {
		o.failedAt = cmp.Or(o.failedAt, time.Now())
		require.NotEqual(o.t, killed, result.code, "the advised command does not end: %s", line)
		require.Less(o.t, began.Sub(o.failedAt), failingMax, "the advised command keeps failing: %s", line)
		o.abortHanging(result.Refusals)
		o.runFor(3 * time.Second)
		if excuse := o.excuse(step, result); excuse != "" {
			o.logf("excused, because %s", excuse)
		} else {
			o.t.Errorf("the advised command fails: %s", line)
		}
		return
	}
	if line.verb() == "target promote" { // it no longer counts as a former source, so no other cluster may take over
		for _, s := range o.live() {
			s.mayBeUnlocked[o.destinationOf(line)] = false
		}
	}
	o.failedAt = time.Time{}
	o.inDoubt = false
	o.steps++
	require.Less(o.t, o.steps, stepsMax, "the advice does not lead home")
	if slices.Contains([]string{"failover", "switchover", "reverse", "retire"}, line.verb()) {
		o.repeatable = append(o.repeatable, line)
	}
}

// excuse returns why an advised command was right to fail, or nothing. The operator has brought about each cause, and
// each ends by itself.
func (o *operator) excuse(step *protection.Step, result commandResult) (excuse string) {
	if strings.Contains(result.stderr, "has been promoted already") {
		return "Kagami looks for the promotion of a removed target only every 2 s"
	}
	isStep := func(s *protection.Step) bool { return s.Command == step.Command }
	if o.inDoubt && o.look() && !slices.ContainsFunc(o.offers(), isStep) {
		return "an interrupted command has taken effect since the status was read"
	}
	for _, refusal := range result.Refusals {
		switch {
		case o.withTransactions && strings.Contains(refusal, "have open transactions"):
			excuse = "a transaction that a disaster has left open has yet to time out"
		case o.movedLate && strings.Contains(refusal, "have recently written or committed"):
			excuse = "the applications have only just left the former source"
		case strings.Contains(refusal, "add --replace"): // consent lifts it once the others have ended
		default:
			return ""
		}
	}
	return excuse
}

// destinationOf returns the cluster to which a command says that it moves writes, or nil.
func (o *operator) destinationOf(line commandLine) *site {
	switch {
	case line.verb() == "target promote":
		return o.siteAt(line.option("--target"))
	case line.has("--undo"):
		return cmp.Or(o.stayOn, o.source())
	case line.has("--to"):
		return o.siteAt(line.option("--to"))
	}
	return nil
}

// repeatEarlierCommand runs a command again, which may fail but must move nothing. It leaves out a move whose topics
// have left its destination and have a standby again, because that is a new move.
func (o *operator) repeatEarlierCommand() {
	if len(o.repeatable) == 0 {
		return
	}
	line := o.repeatable[o.whims.IntN(len(o.repeatable))]
	to := o.destinationOf(line)
	isRepetition := to == nil || everyService(o.selectedBy(line), func(s *service) bool {
		hasNoStandby := o.statusOf(s).State.Standby() == cycle.None && !o.inDoubt && !line.has("--undo")
		return s.heading == nil && (s.writer == to || hasNoStandby)
	})
	if isRepetition {
		o.logf("a late repetition:")
		require.NotEqual(o.t, killed, o.run(line, commandLimit).code, "the repetition does not end: %s", line)
	}
}
