package history

// The nodes report removals apart from the commands that have caused them. This file joins the two.

import (
	"cmp"
	"slices"

	"kagami/admin/history/cost"
	"kagami/messages"
	"kagami/persistence/metadata/changes"
)

// report is the same for what all replicas report about a removal, or about one fate of its entry.
type report struct {
	messages.RemovedRecords
	principal, invocation string
	attempt               int // a later feed can save the same records of a target again
}

// dropRepeats deletes the changes that another replica has reported. It returns false if those were all.
func (t *trail) dropRepeats(e *messages.AuditEvent) bool {
	if len(e.Changes) == 0 {
		return true
	}
	e.Changes = slices.DeleteFunc(e.Changes, func(c messages.AuditChange) bool {
		if c.Kind == changes.SavingBegun {
			t.attempts[c.Topic]++
		}
		if c.Removed == nil {
			return false
		}
		r := report{RemovedRecords: *c.Removed, principal: e.By.Principal}
		if r.Fate != "" {
			r.RemovedRecords = messages.RemovedRecords{ID: r.ID, Fate: r.Fate}
		}
		if r.Cluster != "" {
			r.attempt = t.attempts[r.Topic]
		}
		if e.By.Invocation != nil {
			r.invocation = e.By.Invocation.ID
		}
		isRepeat := t.reported[r]
		t.reported[r] = true
		return isRepeat
	})
	return len(e.Changes) > 0
}

// cause is a way in which a command removes records.
type cause int8

const (
	byStop     cause = iota + 1
	byStart          // or by a recovery
	byAdoption       // on another cluster
	byQuarantine
	byDeletion
	byElection
)

// causeOf omits the reasons that need no command, such as a divergence.
var causeOf = map[messages.RemovalReason]cause{
	messages.RemovalRollback:        byStop,
	messages.RemovalFailback:        byStart,
	messages.RemovalLocalRecords:    byStart,
	messages.RemovalReturn:          byStart,
	messages.RemovalReversal:        byStart,
	messages.RemovalTargetTail:      byAdoption,
	messages.RemovalTargetRecopy:    byAdoption,
	messages.RemovalTopicRetired:    byQuarantine,
	messages.RemovalDeleteTopic:     byDeletion,
	messages.RemovalUncleanElection: byElection,
}

type topicCause struct {
	topic string
	cause cause
}

// removals follows the events that decide which incident a removal belongs to, and what it has cost.
type removals struct {
	ledger *cost.Ledger
	latest map[topicCause]*folding
	byID   map[string]*folding
	saving map[string]*folding // the incident that is adopting or replacing each topic
	// ephemeral has the topics that the mirror is about to delete by itself. No replica counts their records.
	ephemeral map[string]bool
}

func newRemovals() removals {
	return removals{
		ledger: cost.NewLedger(), latest: map[topicCause]*folding{}, byID: map[string]*folding{},
		saving: map[string]*folding{}, ephemeral: map[string]bool{},
	}
}

// isAboutCost reports whether an event only serves to compute the cost of an incident.
func isAboutCost(e Event) bool {
	kinds := []Kind{
		messages.AuditCompared, changes.SavingBegun, changes.SavingEnded, changes.Spared, changes.Purged,
		changes.Shortened,
	}
	return e.Removed != nil || slices.Contains(kinds, e.Kind)
}

// incidentOf returns the incident that has caused an event for which isAboutCost is true, or nil if there is none.
func (r removals) incidentOf(e Event) *folding {
	var c cause
	switch removed := e.Removed; {
	case removed == nil:
		c = byAdoption
	case removed.Fate == messages.EntryDeleted:
		c = byDeletion
	case removed.Fate != "":
	case r.byID[removed.ID] != nil && !r.ledger.IsSpared(removed.ID):
		return r.byID[removed.ID]
	case causeOf[removed.Reason] == 0 && removed.Requested:
		c = byStart
	default:
		c = causeOf[removed.Reason]
	}
	return r.latest[topicCause{e.Topic, c}]
}

// add takes note of an event of the incident f.
func (r removals) add(f *folding, e Event) {
	var action messages.AuditAction
	if e.origin != nil {
		action = e.origin.Action
	}
	switch {
	case e.Removed != nil:
		r.addRemoval(f, *e.Removed)
	case e.progress != nil:
		r.ledger.Stopped(e.topicPartition(), *e.progress)
	case e.Command != nil && e.Partition >= 0: // a recovery
		r.latest[topicCause{e.Topic, byStart}] = f
	case isUncleanElection(e):
		r.latest[topicCause{e.Topic, byElection}] = f
		f.account.GiveUpRecords()
	case isPromotion(e):
		r.ledger.Promote(&f.account, e.Topic)
	case e.Kind == messages.AuditStop:
		r.latest[topicCause{e.Topic, byStop}] = f
		r.ledger.Stop(&f.account, e.Topic)
		if e.change.WasDeleted {
			r.ledger.SetApart(e.Topic)
		}
		if action == messages.ActionRewind {
			r.adopt(f, e.Topic)
		}
	case e.Kind == messages.AuditStart:
		r.start(f, e.Topic, action)
	case e.Kind == messages.AuditAdopted, e.Kind == messages.AuditReturning, e.Kind == messages.AuditReplaced:
		r.adopt(f, e.Topic)
	case e.Kind == messages.AuditLossless:
		r.ledger.Settle(e.Topic, cost.Lossless)
	case e.Kind == messages.AuditCompared:
		r.ledger.Compare(&f.account, e.Topic, e.From)
	case e.Kind == changes.Purged:
		r.ledger.Purged(&f.account, e.topicPartition(), e.change.LogStart)
	case e.Kind == changes.Shortened:
		r.ledger.Shortened(&f.account, e.topicPartition())
	case e.Kind == changes.SavingBegun:
		r.latest[topicCause{e.Topic, byAdoption}] = f
		r.saving[e.Topic] = f
		f.account.BeginSaving(e.Topic)
	case e.Kind == changes.SavingEnded && r.saving[e.Topic] != nil:
		r.saving[e.Topic].account.EndSaving(e.Topic)
		delete(r.saving, e.Topic)
	case e.Kind == changes.Spared:
		if adoption := cmp.Or(r.saving[e.Topic], r.latest[topicCause{e.Topic, byAdoption}]); adoption != nil {
			adoption.account.Spare(e.topicPartition())
		}
	case e.Kind == messages.AuditQuarantined:
		r.latest[topicCause{e.Topic, byQuarantine}] = f
		r.ephemeral[e.Topic] = !e.By.IsUser()
	case e.Kind == messages.AuditTopicDeleted:
		r.deleteTopic(f, e)
	}
}

func (r removals) deleteTopic(f *folding, e Event) {
	r.latest[topicCause{e.Topic, byDeletion}] = f
	r.ledger.Forget(e.Topic)
	if was := e.change.Was; was != nil && !r.ephemeral[e.Topic] {
		// A retired topic is deleted later if it has to leave the target first.
		retirement := cmp.Or(r.latest[topicCause{e.Topic, byQuarantine}], f)
		r.ledger.AwaitCounts(e.Topic, was.Partitions, &f.account, &retirement.account)
	}
	delete(r.ephemeral, e.Topic)
}

func (r removals) start(f *folding, topic string, action messages.AuditAction) {
	r.latest[topicCause{topic, byStart}] = f
	r.ledger.Start(topic)
	r.adopt(f, topic) // a target that the topic had left rejoins
	if action == messages.ActionUndo {
		r.ledger.Settle(topic, cost.Undone)
	} else if action != messages.ActionReverse {
		r.ledger.Settle(topic, cost.Restarted)
	}
}

func (r removals) adopt(f *folding, topic string) {
	r.latest[topicCause{topic, byAdoption}] = f
	r.ledger.Adopt(&f.account, topic)
}

func (r removals) addRemoval(f *folding, removed messages.RemovedRecords) {
	switch {
	case removed.Fate != "":
		f.fates = append(f.fates, removed)
	case !r.ledger.Repeat(&f.account, removed):
		r.ledger.Remove(&f.account, removed)
		r.byID[removed.ID] = f
	}
}

// nameOfRemoval is [nameOf] for a removal that no known command has caused.
func nameOfRemoval(r messages.RemovedRecords) (string, Severity) {
	switch {
	case r.Fate != "":
		return "quarantine entries " + string(r.Fate), Notable
	case r.Reason == messages.RemovalDeleteRecords:
		return "delete records", Notable
	case causeOf[r.Reason] == 0:
		return "divergence", Failure
	}
	return "removal", Notable
}
