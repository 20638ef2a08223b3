package protection

// This file connects a report to package cycle: it takes the observed facts from the findings, and puts the table's
// advice into words and command lines.

import (
	"cmp"
	"slices"
	"strings"

	"kagami/fsm/cycle"
	"kagami/messages"
)

// factsOfKinds has the kinds of findings that the cycle's advice resolves, with what each says about its topics.
var factsOfKinds = map[Kind]cycle.Facts{
	KindStopped:        0,
	KindTargetConflict: cycle.Conflict,
	KindTargetPromoted: 0,
	KindDeleted:        cycle.Deleted,
	KindRecreated:      cycle.Recreated,
	KindReversed:       cycle.CopiedBack,
}

// Observer returns a function that returns what r has observed about a topic.
func (r *Report) Observer() func(topic string) cycle.Facts {
	_, isDown := Find(r.Findings, KindSourceDown)
	shared := cycle.SourceDown.If(isDown) | cycle.KagamiSource.If(r.Source == SourceKagami)
	shared |= cycle.OneWay.If(r.Source == SourceOneWay)
	shared |= cycle.TargetStuck.If(r.Target.IsStuck()) | cycle.TargetDown.If(r.TargetDown)
	if r.Return.Runs() {
		shared |= cycle.CaughtUp.If(r.Return.Ready) | cycle.Aborting.If(r.Return.Failed)
	}
	own := map[string]cycle.Facts{}
	for _, topic := range r.Unwritten {
		own[topic] = cycle.Untouched
	}
	for _, f := range r.Findings {
		shared |= cycle.SourceInUse.If(showsSourceInUse(f.Kind))
		for _, topic := range f.Topics {
			own[topic] |= factsOfKinds[f.Kind] | cycle.Ordinary.If(f.Kind == KindDeleted && !f.Risk)
		}
		for _, topic := range f.For {
			own[topic] |= cycle.LockedOut.If(f.locksOut())
		}
	}
	for _, topic := range r.Unexamined {
		own[topic] |= cycle.Unexamined.If(shared.Has(cycle.SourceInUse))
	}
	return func(topic string) cycle.Facts { return shared | own[topic] }
}

func showsSourceInUse(k Kind) bool { return k == KindOldSourceWrites || k == KindOldSourceCommits }

// AddFixes gives the risks that the cycle resolves its steps as their fixes, unless they have one. r.Cycle must be set,
// and source has the source's bootstrap servers.
func (r *Report) AddFixes(source string) {
	a := adviser{View: View{Source: source, Report: r}}
	for i, f := range r.Findings {
		if _, isResolved := factsOfKinds[f.Kind]; !isResolved || !f.Risk || f.Fix != "" {
			continue
		}
		concerned := cycle.Positions{}
		for _, topic := range f.Topics {
			concerned[topic] = r.Cycle[topic]
		}
		advice, topics := cycle.Advise(concerned)
		var lines []string
		for _, step := range []cycle.Step{advice.Next, advice.Otherwise} {
			if s := a.render(advice, step, topics); s != nil && s.Cluster != cycle.Source {
				lines = append(lines, s.Purpose+". Run: "+s.Command)
			}
		}
		r.Findings[i].Fix = cmp.Or(strings.Join(lines, "\n"), "For the next step, run: kagami status")
	}
}

// locksOut reports whether f says that the applications of f.For would fail on the standby.
func (f Finding) locksOut() bool {
	return f.Risk && (f.Kind == KindACLStandbyDenies || f.Kind == KindTargetUsers || f.Kind == KindTargetProducers)
}

// returnCreated returns the step for topics that were deleted and created again here, if the mirror has none of its own
// to return, or nil.
func (a adviser) returnCreated() *Step {
	created, found := Find(a.Report.Findings, KindLocalNamesake)
	if !found || a.Report.Source != SourceKafka {
		return nil
	}
	return a.step(cycle.ClientsMoved, "If the applications use the topics that were created here, return them",
		string(cycle.Reverse), nameTopics(created.Topics)...)
}

// selectReturning returns the arguments of a reversal that starts a return of topics, given those of another command.
// It avoids --topics, which would leave out the topics that are created later.
func (a adviser) selectReturning(topics, args []string) []string {
	moved := a.Report.Cycle.Where(func(p cycle.Position) bool { return !p.IsFollowing() && !p.Has(cycle.Retired) })
	switch {
	case slices.Equal(topics, moved):
		return a.selected()
	case len(a.Report.Joining) > 0:
		return nameTopics(slices.Concat(topics, a.Report.Joining))
	}
	return args
}

// isOfCycle reports whether the advice for the given topics is also the answer to a risk, which may be nil.
func (a adviser) isOfCycle(risk *Finding, advised []string) bool {
	if risk == nil {
		return false
	}
	_, isResolved := factsOfKinds[risk.Kind]
	return isResolved || showsSourceInUse(risk.Kind) || slices.ContainsFunc(advised, func(topic string) bool {
		return risk.Names(topic) && a.Report.Cycle[topic].State.Writes() != cycle.Source
	})
}

// follow returns s with the steps of the cycle's advice, and with the name and the sentence that the topics' state
// calls for.
func (a adviser) follow(s Situation, advice cycle.Advice, topics []string) Situation {
	for i, f := range a.Report.Findings {
		if advice.If.Has(cycle.LockedOut) && f.locksOut() && slices.Contains(f.For, topics[0]) {
			return a.atRisk(s, &a.Report.Findings[i])
		}
	}
	if name, text := a.describe(advice, topics); name != "" {
		s.Name = name
		s.Sentence = text
	}
	s.Next = a.render(advice, advice.Next, topics)
	s.Otherwise = a.render(advice, advice.Otherwise, topics)
	return s
}

// describe returns nothing if the mirror's level says enough.
func (a adviser) describe(advice cycle.Advice, topics []string) (SituationName, string) {
	subject := Finding{Topics: topics}.subject()
	p := a.Report.Cycle[topics[0]]
	switch {
	case advice.If.Has(cycle.Undoing):
		return Undoing, "An undo of the failover has not finished, so the standby may reject writes to " +
			subject + ", and nothing is copied."
	case advice.If.Has(cycle.TargetDown):
		return MovedToTarget, describeLostWriter(a.target(), subject)
	case advice.If.Has(cycle.Aborting):
		return Returning, "The return of " + subject + " to " + a.returnAddress() + " has failed or is being removed." +
			a.returnObstacles()
	case advice.If.Has(cycle.Ordinary): // the note says it
		return "", ""
	case advice.If.Has(cycle.Deleted):
		return TopicDeleted, "The source no longer has " + subject + ", and the copy here is kept read-only."
	case advice.If.Has(cycle.Recreated):
		return TopicRecreated, "The source has deleted " + subject + " and used the name again. " +
			"The new records are not mirrored, so groups that write them may skip work after a failover."
	}
	switch p.State {
	case cycle.Split:
		return BothWritable, "This cluster and the target " + a.target() + " both accept writes to " + subject +
			", and neither gets those of the other. Move all applications to one of them now."
	case cycle.Promoted:
		return MovedToTarget, "The target " + a.target() +
			" was unlocked without this cluster, and accepts writes to " +
			subject + ". You have no standby: nothing copies what applications write there."
	case cycle.Moving, cycle.Releasing, cycle.Stranded:
		pending, _ := Find(a.Report.Findings, KindTargetPending)
		return FailingOver, sentence(pending.String())
	case cycle.Returning:
		return Returning, a.returnAddress() + " is catching up with " + subject + ". " + a.duringReturn()
	case cycle.ReturnReady:
		return ReadyToSwitch, a.returnAddress() + " has caught up with " + subject + ". " + a.duringReturn()
	case cycle.SwitchingBack:
		return Returning, "A switchover is moving " + subject + " to " + a.returnAddress() + "." + a.returnObstacles()
	case cycle.Relocated:
		return NoStandby, "Run the applications of " + subject + " on " + a.returnAddress() + ". " + noStandby
	case cycle.Returned, cycle.FailedBack:
		if p.Has(cycle.SourceDown) {
			return NoStandby, describeLostWriter(a.Source, subject)
		}
		return NoStandby, "Run the applications of " + subject + " on " + a.Source + ". " + noStandby
	case cycle.OnTarget, cycle.OnKagami, cycle.FailingBack, cycle.Elsewhere:
		if a.hasStopped() {
			return a.describeMove(p, subject)
		}
	case cycle.Mirrored, cycle.Fed, cycle.Adopting, cycle.Unadopted:
	}
	return "", ""
}

const noStandby = "You have no standby: nothing copies what they write there."

func describeLostWriter(address, subject string) string {
	return "The writes to " + subject + " have moved to " + address + ", which does not respond. " +
		"Nothing has copied what it has accepted since."
}

func (a adviser) duringReturn() string {
	return "Applications write here until the switchover, and are not protected. Retention is paused meanwhile." +
		a.returnObstacles()
}

// returnObstacles returns a space and a further sentence about what a switchover would wait for.
func (a adviser) returnObstacles() string {
	if r := a.Report.Return; r != nil && r.Problem != "" {
		return " The return is waiting: " + r.Problem + "."
	}
	return ""
}

// describeMove describes a mirror that copies nothing any more.
func (a adviser) describeMove(p cycle.Position, subject string) (SituationName, string) {
	stopped, counts := Find(a.Report.Findings, KindStopped)
	onTarget := a.Report.Cycle.Where(func(other cycle.Position) bool {
		return other.State == cycle.OnTarget && !other.Has(cycle.Retired)
	})
	switch {
	case p.State == cycle.OnTarget, p.State == cycle.OnKagami && len(onTarget) > 0:
		return MovedToTarget, a.describeOnTarget(counts)
	case p.State == cycle.Elsewhere:
		return NoStandby, "The applications of " + subject + " have moved to another cluster. " + noStandby
	case p.State == cycle.FailingBack:
		return FailingBack, "The topics have failed over to this cluster, and the source is copying them back."
	case stopped.Risk:
		return SourceIsBack, "The topics have failed over to this cluster and the source is running, " +
			"so keep clients away from it until you have returned them."
	case counts && a.Summary.Risk == "":
		return SituationName(FailedOver), "The topics accept writes on this cluster, " +
			"so start the applications here and keep them away from the source if it returns."
	}
	return "", ""
}

// describeOnTarget says where the applications run. needsStandby is false after a switchover or a retirement.
func (a adviser) describeOnTarget(needsStandby bool) string {
	moved := Finding{Topics: a.Report.Cycle.In(cycle.OnTarget)}
	text := "Run the applications of " + moved.subject() + " on " + a.target() +
		", and keep them away from the source. "
	here := Finding{Topics: a.Report.Cycle.Where(func(p cycle.Position) bool {
		return p.State == cycle.OnKagami && !p.Has(cycle.Retired)
	})}
	switch {
	case len(here.Topics) > 0:
		return text + "Those of " + here.subject() + " run on this cluster. " + noStandby
	case needsStandby || a.Report.Target.Fed():
		return text + noStandby
	}
	return text + noStandby + " They no longer need Kagami, unless you want one."
}

func (a adviser) target() string { return cmp.Or(a.Report.Target, &Target{}).Address }

func (a adviser) returnAddress() string {
	return cmp.Or(a.Report.Return, &Return{Address: a.Source}).Address
}

// render returns the command line of a step of the advice for the topics, or nil if there is no step.
func (a adviser) render(advice cycle.Advice, step cycle.Step, topics []string) *Step {
	if topics = advice.Topics(step, a.Report.Cycle, topics); len(topics) == 0 {
		return nil
	}
	out := &Step{Purpose: step.Purpose, When: step.When, Cluster: step.Command.RunsOn()}
	for _, topic := range topics {
		if loss := cycle.Decide(a.Report.Cycle[topic], step.Command).GivesUp; loss != "" {
			out.GivesUpRecords = true
			out.Purpose = step.Purpose + "; this gives up " + loss
		}
	}
	out.Command = a.commandLine(advice, step.Command, topics)
	if out.Cluster == cycle.Source && a.conn.isSecured() {
		out.Purpose += "; replace the files in capitals with yours, which have the TLS and SASL settings"
	}
	mayBeHidden := step.Command == cycle.FailBack && a.Report.FailbackMirror == "" && a.conn.isSecured()
	if mayBeHidden {
		out.Purpose += "; if such a mirror exists, grant this mirror's user DESCRIBE on it there instead"
	}
	if a.needsLogin(step.Command, topics) {
		out.Purpose += "; FILE has the address and the login for the guest there (docs/how-to/production.md)"
	}
	if strings.Contains(out.Command, "--topics "+patternsPlaceholder) {
		out.Purpose += "; " + patternsPlaceholder + " must match only these topics, which are too many to name"
	}
	if step.Command == cycle.Promote {
		out.Purpose += "; use --target-config if it needs a login"
	}
	return out
}

func (a adviser) needsLogin(c cycle.Command, topics []string) bool {
	return c == cycle.Reverse && a.Report.Cycle[topics[0]].Has(cycle.NeedsLogin)
}

func (a adviser) commandLine(advice cycle.Advice, c cycle.Command, topics []string) string {
	state := a.Report.Cycle[topics[0]].State
	optional, required := a.selectTopics(advice, topics)
	here := func(command string, args ...string) string { return a.conn.Command(command, a.Mirror, args...) }
	switch c {
	case cycle.Failover, cycle.Switchover:
		return here(string(c), append(optional, "--to", a.destination(state))...)
	case cycle.ToKagami:
		if advice.If.Has(cycle.Deleted) { // the topics that share its transactions stay where they are
			optional = append(optional, "--latest")
		}
		return here("failover", append(optional, "--to", "kagami")...)
	case cycle.Reclaim:
		return here("failover", append(optional, "--to", "kagami", "--accept-data-loss")...)
	case cycle.Reverse, cycle.NoTarget:
		if state == cycle.OnKagami {
			optional = a.selectReturning(topics, optional)
		}
		if a.needsLogin(c, topics) {
			optional = append(optional, "--target-config", "FILE")
		}
		return here(string(c), optional...)
	case cycle.Quarantine:
		return here("retire", append([]string{"--quarantine"}, required...)...)
	case cycle.Retire:
		return here(string(c), required...)
	case cycle.Start, cycle.ForceStart:
		return here(string(c), nameStarted(topics)...)
	case cycle.Replace:
		return here("target add", "--replace", messages.FormatList(topics))
	case cycle.Remove:
		return here(string(c), "--target", a.destination(state))
	case cycle.Promote:
		return CommandLine(string(c), "--target", a.target(), "--accept-data-loss")
	case cycle.Wait:
		return here("status", append(optional, "--wait", "24h")...)
	case cycle.FailBack:
		if back := a.Report.FailbackMirror; back != "" {
			return a.onSource("mirror start", append([]string{"--mirror", back}, nameStarted(topics)...))
		}
		return a.onSource("mirror create", []string{"--mirror", "back", "--source", a.conn.Bootstrap},
			"--mirror-config", "HERE.properties")
	case cycle.SwitchBack:
		return a.onSource("switchover", append(optional, "--reverse"),
			"--source-config", cmp.Or(a.conn.CommandConfig, "HERE.properties"), "--reverse-config", "MIRROR.properties")
	case cycle.Stop, cycle.Undo, cycle.Rewind, cycle.AddTarget:
	}
	return here(string(c), optional...)
}

// destination returns the value of --to that moves a topic to its standby, or finishes such a move.
func (a adviser) destination(s cycle.State) string {
	if s.Standby() == cycle.Kagami {
		return "kagami"
	}
	if s.Standby() == cycle.Source {
		return a.returnAddress()
	}
	return a.target()
}

// selectTopics returns the arguments that select the topics, for a command whose default is all topics, and for one
// that has no default.
func (a adviser) selectTopics(advice cycle.Advice, topics []string) (optional, required []string) {
	counted := a.Report.Cycle.Where(func(p cycle.Position) bool { return !p.Has(cycle.Retired) })
	concernsSingleTopics := advice.If&(cycle.Deleted|cycle.Recreated) != 0
	if slices.Equal(topics, counted) && !concernsSingleTopics {
		return a.selected(), []string{"--topics", cmp.Or(a.Selection, ".*")}
	}
	named := nameTopics(topics)
	return named, named
}

func nameTopics(topics []string) []string {
	return []string{"--topics", messages.FormatList(ExactPatterns(topics))}
}

const patternsPlaceholder = "PATTERNS"

// nameStarted returns the arguments that select the topics for a start. Its patterns apply to the whole source, and the
// mirror keeps them, so one that stands for all of the mirror's topics elsewhere would add others here.
func nameStarted(topics []string) []string {
	args := nameTopics(topics)
	if messages.CheckPatternsSize(messages.ParseList(args[1])) != nil {
		args[1] = patternsPlaceholder
	}
	return args
}

// onSource returns a command that runs against the source. If this cluster needs a login, the source is assumed to
// need one too, and ifSecured is added.
func (a adviser) onSource(command string, args []string, ifSecured ...string) string {
	words := slices.Concat([]string{"-b", a.Source}, args)
	if a.conn.isSecured() {
		words = slices.Concat(words, []string{"--command-config", "SOURCE.properties"}, ifSecured)
	}
	return CommandLine(command, words...)
}
