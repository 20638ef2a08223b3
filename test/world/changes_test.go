package world

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
)

// This file has the changes that a team makes on its home.

func (t *team) addExtraTopic() (topic string) {
	topic = fmt.Sprint(t.prefix(), "extra", t.serial.Add(1))
	t.extras = append(t.extras, topic)
	t.restart(func() { t.createTopic(topic) })
	t.disturb(0, t.name+" has a new topic")
	return topic
}

func (t *team) addPartition(topic string) {
	t.restart(func() {
		t.logf("%s gets another partition on %s", topic, t.home)
		added, err := t.home.adm.CreatePartitions(t.t.Context(), 1, topic)
		require.NoError(t.t, cmp.Or(err, added.Error()))
	})
	t.disturb(0, topic+" has a new partition")
}

// purge deletes the records that the team no longer needs. Like Kafka Streams, it keeps unprocessed input.
func (t *team) purge(topic string) {
	t.checkRemovals(topic)
	t.pointAt = time.Time{}
	now := t.home.read(topic)
	below := map[int32]int64{}
	for _, r := range now.readable {
		below[r.partition] = max(below[r.partition], r.offset)
	}
	if topic == t.input() && t.copier != noCopier {
		below = t.home.offsets(t.group(), topic)
	}
	t.purgeBelow(now, below)
}

// purge is a request to delete the records of a partition below an offset.
type purge struct {
	partitionID
	below int64
	at    time.Time
}

func (w *world) notePurge(id partitionID, below int64) {
	w.purgedBelow[id] = max(w.purgedBelow[id], below)
	w.purges = append(w.purges, purge{id, below, time.Now()})
}

func (t *team) purgeBelow(now contents, below map[int32]int64) {
	topic := now.topic
	var offsets kadm.Offsets
	for p, offset := range below {
		if !now.unavailable[p] && offset > now.start[p] {
			offsets.AddOffset(topic, p, offset, -1)
			t.notePurge(partitionID{now.id, p}, offset)
		}
	}
	t.logf("%s is purged on %s below %v", topic, t.home, below)
	deleted, err := t.home.adm.DeleteRecords(t.t.Context(), offsets)
	if err = cmp.Or(err, deleted.Error()); err != nil {
		t.logf("the purge fails: %v", err)
	}
	t.checkRemovals(topic)
}

// deleteTopic deletes a topic, and creates it again if the applications need it or recreate is set. So it does on a
// site with a mirror, which could otherwise discover the standby's copy later.
func (t *team) deleteTopic(topic string, recreate bool) {
	t.restart(func() {
		t.home.deleteTopic(topic)
		if recreate || !isExtra(topic) || t.home.hasMirror {
			t.createTopic(topic)
		} else {
			t.extras = slices.DeleteFunc(t.extras, func(extra string) bool { return extra == topic })
		}
	})
	t.pointAt = time.Time{}
	t.inject(untilRepaired, fault{name: topic + " was deleted", team: t, deletion: true})
}

func (s *site) deleteTopic(topic string) {
	s.mustRun("topic delete --yes %s", topic)
	s.forget(topic, func(record) bool { return true })
	s.deletedAt[topic] = time.Now()
}

// resetOffsets moves the copier's offsets to a position that kagami group reset understands.
func (t *team) resetOffsets(position string) {
	t.restart(func() {
		if !t.home.run("group reset %s --topic %s --to %s --execute", t.group(), t.input(), position).ok() {
			return
		}
		t.checkRemovals(t.input())
		now := t.home.read(t.input())
		for _, r := range t.home.recordsOf(t.input()) {
			t.mayRepeat[r.value] = true
			t.maySkip[r.value] = t.maySkip[r.value] || position != "earliest"
		}
		for value := range now.pending {
			t.maySkip[value] = t.maySkip[value] || position != "earliest"
		}
	})
	t.disturb(0, t.group()+" was reset")
}

func (t *team) resetOffsetsRandomly() {
	t.resetOffsets(pick(t.world, "earliest", "latest",
		time.Now().Add(-t.between(time.Second, time.Minute)).UTC().Format(time.RFC3339)))
}

func (t *team) changePassword() { t.restart(t.setPassword) }
