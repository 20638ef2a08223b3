package plan

// This file judges what happens to the records that the target has. A former source can have older records than the
// cluster that took over from it. If the applications have deleted those since they moved, nothing is lost with them.
// But if the standby never had them, or had lost them, they are the only copy.

import (
	"fmt"
	"slices"

	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/messages"
)

// Log says how a topic's logs on the target compare with those that it is to get. The counts are upper bounds of the
// records, summed over the partitions.
type Log struct {
	Compared bool
	Related  bool // the logs have a batch in common
	Behind   bool // the target has lost records that were mirrored from it
	Written  bool // a log has got records during the survey
	Open     bool // a log ends in an open transaction
	// Replaced is a clause that says why a partition keeps none of its records, or is empty.
	Replaced string
	// Own counts the records after the divergence, which only the target has.
	Own int64
	// NewestAt is the timestamp of the last of them in Unix milliseconds, or 0.
	NewestAt int64
	// KeptOlder and ReplacedOlder count the older records of which the target may have the only copy, in the partitions
	// that keep their logs and in the others.
	KeptOlder, ReplacedOlder int64
}

// SourceLacks reports whether the cluster on which the applications run may lack older records that they never deleted.
func (t *Topic) SourceLacks() bool { return t.Lacked != 0 || t.ShorterLimit != "" }

// mustBeIdle is false for a locked topic, because that is a copy, which can end inside a transaction.
func (t *Topic) mustBeIdle() bool { return len(t.There) > 0 && !t.InUse && !t.Locked }

// IdleTopics returns the topics in which no transaction may be open on the target.
func (s *Survey) IdleTopics() []string { return s.topicsThat((*Topic).mustBeIdle) }

// IsUnrelated reports whether the target's topic has only its name in common with the one that it is to get. An empty
// one can be adopted, except by a return, which would leave it with the other topic's configs.
func (s *Survey) IsUnrelated(t *Topic) bool {
	sharesNothing := t.Log.Compared && !t.Log.Related && !t.Known
	return sharesNothing && (t.Log.Own > 0 || s.Operation == Return)
}

func (j *judge) logs() {
	var olderRecords, olderTopics int64
	for _, t := range j.Topics {
		switch {
		case t.Replace:
			j.addf(KindReplaced,
				"topic %s is deleted on the target with its configs and group offsets, after what Kagami lacks of it "+
					"has moved to the quarantine (up to %s)", t.Name, plural.Count(t.Log.Own, "record"))
		case j.IsUnrelated(t) && j.Operation == Return:
			j.addf(KindUnrelated,
				"topic %s on the target is unrelated to the one here: it has another ID and no batch "+
					"in common; %s, or leave it out with --topics", t.Name, replaceAdvice(t.Name))
		case j.IsUnrelated(t):
			j.addf(KindUnrelated, "topic %s on the target has no batch in common with the source's; %s. Otherwise, %s",
				t.Name, replaceAdvice(t.Name), NameConflictAdvice)
		case !t.InUse:
			j.ownRecords(t)
			if lost := j.olderRecords(t); lost > 0 {
				olderRecords += lost
				olderTopics++
			}
		}
	}

	if olderTopics > 1 {
		j.addf(KindOlderRecords,
			"in total, up to %d records in %d topics are older than %s's, and may leave the target",
			olderRecords, olderTopics, j.origin())
	}

	needsQuarantine := func(t *Topic) bool { return t.Log.Own+t.Log.ReplacedOlder > 0 || t.InUse }
	if j.NoQuarantine && slices.ContainsFunc(j.Topics, needsQuarantine) {
		j.addf(KindUnsavedTail,
			"the quarantine is disabled (%s=0), so the records that only the target has will be lost",
			config.QuarantineRetentionMs)
	}

	j.addTopics(KindTargetBehind, j.topicsThat(func(t *Topic) bool { return t.Log.Behind }),
		"the target lacks records that were mirrored from it. After a power failure or an unclean election, "+
			"it gets them back, and Kagami raises the producer epochs that it has lost with them, which needs "+
			"DESCRIBE and WRITE on their transactional IDs. If it was restored from a backup, it will issue "+
			"their producer IDs again and drop those producers' first batches as duplicates, "+
			"so save what you need and delete these topics there first")
	j.writers()
	j.transactions()
}

// upTo begins a clause about a number of a topic's records.
func upTo(n int64, t *Topic) string {
	return fmt.Sprintf("up to %s of %s %s", plural.Count(n, "record"), t.Name, plural.Word(n, "is", "are"))
}

func (j *judge) ownRecords(t *Topic) {
	if t.Log.Own > 0 && !t.Moved && !t.WasFed {
		j.addf(KindOwnRecords, "%s only on the target, and will move to the quarantine", upTo(t.Log.Own, t))
	}
	if t.Lacked == messages.LossGivenUp && t.Log.Replaced != "" {
		j.addf(KindGivenUpRecords, "the records of %s that accept-data-loss gave up are only on the target, "+
			"and will be lost, because %s", t.Name, t.Log.Replaced)
	}
}

// olderRecords returns how many older records may leave the target.
func (j *judge) olderRecords(t *Topic) int64 {
	replaced := t.Log.ReplacedOlder
	if replaced > 0 {
		j.addf(KindOlderRecords, "%s older than %s's, and will move from the target to the quarantine, because %s",
			upTo(replaced, t), j.origin(), t.Log.Replaced)
	}

	kept := t.Log.KeptOlder
	them := plural.Word(kept, "it", "them")
	switch {
	case kept > 0 && t.ShorterLimit != "":
		j.addf(KindOlderRecords, "%s older than %s's, and a lower %s may delete %s; "+
			"to prevent that, raise it on the source and on Kagami", upTo(kept, t), j.origin(), t.ShorterLimit, them)
	case kept > 0 && t.DeletingConfig != "":
		j.addf(KindOlderRecords, "%s older than %s's, and %[2]s's %s may delete %s",
			upTo(kept, t), j.origin(), t.DeletingConfig, them)
	default:
		return replaced
	}
	return replaced + kept
}

func (j *judge) transactions() {
	j.addTopics(KindOpenTransactions, j.topicsThat(func(t *Topic) bool { return t.Log.Open && t.mustBeIdle() }),
		"these topics have open transactions on the target "+j.Address+", whose records are lost although that "+
			"cluster would still confirm their commit; stop their producers there, wait until the transactions have "+
			"ended or timed out, and abort those that kagami transaction list shows as hanging")
	if len(j.Transactions) > 0 { // their producers are still at work, even if they have no records in the topics yet
		j.addf(KindOpenTransactions, "these transactional IDs have open transactions in the topics on the target; "+
			"stop their producers and wait until the transactions have ended: %s", messages.ShortList(j.Transactions))
	}
}

// NameConflictAdvice says what to do about a topic whose name is taken on the target.
const NameConflictAdvice = "while the mirror's source is available, you can leave the topic unprotected: " +
	"add it to mirror.topics.exclude and delete its copy on Kagami. If that source is lost, keep the copy: " +
	"fail over the other topics with --topics, and then this one with --to kagami"
