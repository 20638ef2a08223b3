//go:build integration

package e2e

// The rules of TestOperatorSeeds:
//
//   - The advised commands succeed, and lead to topics that are writable on A and protected by their original standby.
//     [operator.excuse] has the causes for which a command may have to be repeated.
//   - Writes move only to the destination that a command names, and no running application has a write rejected.
//     That includes the first transaction after a move, whose producer keeps its transactional ID.
//   - Apart from a former source that has yet to be reversed, only the cluster to which the writes belong accepts them.
//   - While one topic is restored to A or rewound, the others keep their standby.
//   - An acknowledged record stays at its offset, unless a failover has announced its loss and no status has called it
//     protected. It is then in the quarantine, unless an incident has deleted its only copy.
//   - Records that were rewound, or deleted on purpose, do not come back.
//   - All readers use read_committed, and none gets a record of a transaction that was aborted or left open.
//   - No group has committed an offset beyond a record that it has not processed.
//   - A last failover succeeds, and shows that the standby has A's records.
//   - The audit agrees with all of this; see operator_audit_test.go.

import (
	"errors"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/test/testkit"
)

// expectMove allows the writes of a command's topics to move to its destination, if it has one.
func (o *operator) expectMove(line commandLine, mayLose bool) {
	to := o.destinationOf(line)
	for _, s := range o.selectedBy(line) {
		if to == nil || to == s.writer {
			continue
		}
		s.heading = to
		if mayLose {
			s.lossFrom = s.safeUntil
		} else if line.has("--undo") {
			s.lossFrom = time.Time{}
		}
	}
}

// noteAnnouncedLoss narrows the expected loss to what a command has reported.
func (o *operator) noteAnnouncedLoss(result commandResult) {
	for _, s := range o.live() {
		announced := time.UnixMilli(result.CompleteAtMs[s.topic])
		for _, t := range result.Topics {
			if t.Name == s.topic {
				announced = t.MissingAfter
			}
		}
		if !s.lossFrom.IsZero() && announced.After(s.lossFrom) {
			s.lossFrom = announced
		}
	}
}

// trackWrites takes from the status where the writes of a topic belong, and until when they are safe.
func (o *operator) trackWrites(s *service) {
	s.mayBeUnlocked[s.writer] = true
	t := o.statusOf(s)
	writer := s.writer
	switch role := t.State.Writes(); {
	case t.State == cycle.Releasing: // the target may still be locked
	case role == cycle.Source:
		writer = o.source()
	case role == cycle.Kagami:
		writer = o.kagami
	case role == cycle.Target:
		writer = o.siteAt(o.status.Target.Address)
	}
	if writer != s.writer {
		require.True(o.t, writer == s.heading,
			"the writes of %s have moved from %s to %s without a command", s.topic, s.writer.Name, writer.Name)
		// After an interrupted command, the partitions may still be stopping.
		if writer == o.kagami {
			o.awaitState("dr", "STOPPED", s.topic)
		}
		s.writer = writer
		s.heading = nil
		s.paused = false
		s.changedAt = time.Now()
	}
	if o.isProtected(s) {
		s.safeUntil = t.MissingAfter
		s.deletion = ""
	}
}

func (o *operator) requireBystandersStay() {
	for _, s := range o.bystanders {
		state := o.statusOf(s).State
		hasStandby := state == cycle.Fed || (state == cycle.Mirrored && o.standby == o.kagami)
		require.True(o.t, hasStandby, "%s is %s because of another topic", s.topic, state)
	}
}

func (o *operator) requireNoRejection(s *service) {
	s.mu.Lock()
	defer s.mu.Unlock()
	require.NoError(o.t, s.rejection)
}

// requireOneWriter asks the clusters, and not the status, whether they accept writes.
func (o *operator) requireOneWriter() {
	probe := o.clientOf(o.kagami, kgo.DisableIdempotentWrite(), kgo.RecordRetries(0), kgo.UnknownTopicRetries(0))
	defer probe.Close()
	for _, s := range o.live() {
		mayWrite := func(c *site) bool { return c == s.writer || c == s.heading }
		if !mayWrite(o.kagami) {
			err := probe.ProduceSync(o.ctx, &kgo.Record{Topic: s.topic}).FirstErr()
			require.Error(o.t, err, "Kagami accepts writes to %s beside %s", s.topic, s.writer.Name)
		}
		for _, c := range o.clusters {
			if c.dead || mayWrite(c) {
				continue
			}
			isUnlocked := o.isUnlocked(c, s.topic)
			require.True(o.t, !isUnlocked || s.mayBeUnlocked[c],
				"%s accepts writes to %s beside %s", c.Name, s.topic, s.writer.Name)
			// An interrupted reversal may take its lock back, so only the lock of a standby must last.
			if o.isProtected(s) && c == o.follower() {
				require.False(o.t, isUnlocked, "the standby %s accepts writes to %s", c.Name, s.topic)
				s.mayBeUnlocked[c] = false
			}
		}
	}
}

func (o *operator) isUnlocked(c *site, topic string) (isUnlocked bool) {
	testkit.Await(o.t, "the configs of "+topic, func() error {
		configs, err := topicOverrides(o.ctx, c.Side, topic)
		isUnlocked = err == nil && configs["max.message.bytes"] != "78"
		if errors.Is(err, kerr.UnknownTopicOrPartition) {
			return nil
		}
		return err
	})
	return isUnlocked
}

// requireOutcome checks the records and the groups once the topics are home.
func (o *operator) requireOutcome() {
	o.requireOneWriter()
	o.awaitWrites()
	for _, s := range o.live() {
		require.True(o.t, s.runsOn == o.home, "the application of %s must run on A", s.topic)
		s.pause()
		s.changedAt = time.Now()
	}
	o.watchUntil("the last records on the standby", o.isHome)
	quarantined := o.readQuarantine()
	o.mustRun("failover")
	var allSaved int
	for _, s := range o.live() {
		kept := o.requireNoSkippedWork(s, o.home)
		require.Equal(o.t, kept, o.requireNoSkippedWork(s, o.standby), "the standby must have the records of A")
		for _, r := range s.uncommitted {
			require.False(o.t, kept[r], "%s is readable, but was never committed", r)
			require.False(o.t, s.processed[r], "%s was processed, but never committed", r)
			require.False(o.t, quarantined[r], "%s is exported from the quarantine, but was never committed", r)
		}
		var saved, lost int
		for _, r := range s.acked {
			switch {
			case kept[r.record]:
				require.False(o.t, r.unwanted, "%s has come back", r.record)
			case !r.givenUp:
				o.t.Fatalf("%s is missing, which %s acknowledged at %s", r.record, r.from.Name, r.at.Sub(o.began))
			case quarantined[r.record]:
				saved++
				allSaved++
			default:
				require.True(o.t, r.destroyed, "the quarantine lacks %s, which %s acknowledged", r.record, r.from.Name)
				lost++
			}
		}
		o.logf("%s: %d acknowledged, %d in the quarantine, %d deleted", s.topic, len(s.acked), saved, lost)
	}
	o.checkAudit(allSaved)
	testkit.Eventually(o.t, func() bool {
		brokers, err := o.clusters[len(o.clusters)-1].Admin.ListBrokers(o.ctx)
		return err == nil && len(brokers) == 1
	}, "the guest must leave")
}

// requireNoSkippedWork checks the offsets of a service's group on a cluster, and returns the topic's records there.
func (o *operator) requireNoSkippedWork(s *service, c *site) map[placedRecord]bool {
	var offsets kadm.OffsetResponses
	testkit.Await(o.t, "the offsets of "+s.topic, func() (err error) {
		offsets, err = c.Admin.FetchOffsets(o.ctx, s.topic)
		return errors.Join(err, offsets.Error())
	})
	records := map[placedRecord]bool{}
	for _, r := range (&fixture{t: o.t, ctx: o.ctx, b: c.Side}).readAll(s.topic, kgo.ReadCommitted()) {
		record := place(s.topic, r)
		records[record] = true
		if committed, _ := offsets.Lookup(s.topic, r.Partition); r.Offset < committed.At {
			require.True(o.t, s.processed[record], "the group has skipped %s on %s", record, c.Name)
		}
	}
	return records
}

func (o *operator) readQuarantine() map[placedRecord]bool {
	records := map[placedRecord]bool{}
	testkit.Await(o.t, "the quarantine", func() error {
		q, err := o.adm.ListQuarantine(o.ctx, "")
		if err != nil {
			return err
		}
		for _, e := range q.Entries {
			err = errors.Join(err, o.adm.ExportQuarantine(o.ctx, e, client.ReadCommitted, func(r *kgo.Record) error {
				records[place(r.Topic, r)] = true
				return nil
			}))
		}
		return err
	})
	return records
}
