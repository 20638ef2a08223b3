package history

import (
	"kagami/internal/plural"
	"kagami/messages"
)

// Outcome says what has become of a command. It follows from the later events, because the cluster continues the work
// even if the client is interrupted.
type Outcome string

// The outcomes. Their values appear in the output of --json.
const (
	Done          Outcome = "done"
	Unfinished    Outcome = "unfinished"     // its work is still going on, has failed or was overtaken
	Continued     Outcome = "continued"      // a later command has done its last step
	PartlyRefused Outcome = "partly refused" // it is done, except for the topics that were refused
	Unknown       Outcome = "unknown"        // some of its changes were not recorded
)

// goal is an event that a command needs in order to be done.
type goal struct {
	kind    Kind
	subject messages.TopicPartition
	state   string
}

// goals follows the work of commands. A later command with the same goal leaves the earlier one unfinished.
type goals struct {
	open   map[goal]*folding
	states map[messages.TopicPartition]string // the latest of each partition
}

// lastingStates has the state in which a partition does what is desired.
var lastingStates = map[messages.Desired]messages.State{
	messages.DesiredActive:  messages.StateMirroring,
	messages.DesiredPaused:  messages.StatePaused,
	messages.DesiredStopped: messages.StateStopped,
}

// add takes note of an event of the incident f.
func (g goals) add(f *folding, e Event) {
	f.lacksChanges = f.lacksChanges || e.Kind == KindOmitted
	subject := e.topicPartition()
	reached := goal{e.Kind, subject, e.To}
	if waiting := g.open[reached]; waiting != nil {
		delete(g.open, reached)
		waiting.goalsLeft--
		if e.Kind == messages.AuditLossless {
			waiting.lossless++
		}
		if waiting != f && e.By.IsUser() {
			waiting.continuedBy = f
		}
	}
	if e.Kind == KindTransition {
		g.states[subject] = e.To
	}
	if e.Kind == messages.AuditReclaimed || e.Kind == messages.AuditStart {
		delete(g.open, handoverGoal(subject))
	}
	for _, next := range g.setBy(e) {
		g.open[next] = f
		f.goalsLeft++
	}
}

func handoverGoal(topic messages.TopicPartition) goal {
	return goal{messages.AuditHandover, topic, string(messages.TargetReleased)}
}

// setBy returns the goals that an event sets.
func (g goals) setBy(e Event) (out []goal) {
	if e.origin == nil || e.origin.Action == "" {
		return nil
	}
	subject := e.topicPartition()
	if state, ok := lastingStates[desiredBy[e.Kind]]; ok {
		isNew := e.change.Was != nil && e.change.Was.Desired == 0
		for i := range e.change.Partitions {
			if tp := (messages.TopicPartition{Topic: e.Topic, Partition: i}); isNew || g.states[tp] != state.String() {
				out = append(out, goal{KindTransition, tp, state.String()})
			}
		}
	}
	if e.change.Moves {
		out = append(out, handoverGoal(subject))
	}
	switchesOver := e.origin.Action == messages.ActionSwitchover
	switch {
	case e.Kind == messages.AuditStop && switchesOver:
		out = append(out, goal{messages.AuditLossless, subject, ""})
	case e.Kind == messages.AuditReturn && switchesOver:
		out = append(out, goal{e.Kind, subject, string(messages.TargetFinished)})
	case e.From != e.To && e.To == string(messages.TargetRemoving):
		out = append(out, goal{e.Kind, subject, string(messages.TargetRemoved)})
	}
	return out
}

// outcome returns the outcome of a command, and a line about it unless it is done.
func (f *folding) outcome() (Outcome, string) {
	switch {
	case f.goalsLeft > 0:
		return Unfinished, string(Unfinished)
	case f.lacksChanges:
		return Unknown, string(Unknown)
	case f.continuedBy != nil:
		return Continued, "finished by the " + f.continuedBy.Name + " of " + f.continuedBy.Time
	case f.Refused > 0:
		return PartlyRefused, "refused for " + plural.Count(f.Refused, "other topic")
	}
	return Done, ""
}
