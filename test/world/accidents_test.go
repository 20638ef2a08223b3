package world

import (
	"fmt"
	"path/filepath"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/fsm/protection"
	"kagami/test/testkit"
)

// This file has the accidents that a mirror must not follow. Each checks its own outcome, and leaves nothing behind
// that the other rules would have to know.

// createConflict gives the source a topic with the name of one that the standby has for itself.
func (t *team) createConflict() {
	s := t.standby
	topic := fmt.Sprint(t.prefix(), "local", t.serial.Add(1))
	s.mustRun("topic create %s --config retention.ms=-1", topic)
	s.writePadded(topic, 0)
	t.createTopic(topic)
	t.home.writePadded(topic, 0)
	t.wait(t.between(3*time.Second, syncTime))
	t.checked(ruleAccident)
	m := s.look()
	if detail, _ := s.topic(topic); !s.acceptsWrites(detail, 0) {
		t.violate(violation{rule: ruleAccident, site: s, team: t, topic: topic},
			"the mirror has adopted the local topic %s", topic)
	}
	if m.Status == protection.Protected && t.wasHealthy(t, time.Now(), nil) {
		t.violate(violation{rule: ruleAccident, site: s, team: t, topic: topic},
			"the mirror is protected without the source's %s", topic)
	}
	s.deleteTopic(topic)
	t.disturb(0, topic+" was in conflict")
}

// doomedKey is the key of the record that missTombstone deletes. The ledger leaves it out.
const doomedKey = "doomed"

// missTombstone deletes a key while a topic is not copied, for so long that the source also removes the tombstone.
func (t *team) missTombstone() {
	t.repairAll()
	s := t.standby
	topic := fmt.Sprint(t.prefix(), "extra", t.serial.Add(1), "-changelog")
	t.restart(func() {
		t.home.mustRun("topic create %s --partitions 1 --config cleanup.policy=compact --config segment.ms=2000 "+
			"--config min.cleanable.dirty.ratio=0.01 --config delete.retention.ms=10000", topic)
	})
	t.disturb(0, t.name+" has a new topic")
	write := func(value []byte) {
		cl := testkit.Client(t.t, t.home.address, kgo.DisableIdempotentWrite())
		defer cl.Close()
		require.NoError(t.t,
			cl.ProduceSync(t.t.Context(), &kgo.Record{Topic: topic, Key: []byte(doomedKey), Value: value}).FirstErr())
	}
	write([]byte("value"))
	t.wait(5 * time.Second)
	const stalled = 50 * time.Second
	t.stall(stalled, topic)
	write(nil)
	t.keepBusy(stalled + 5*time.Second)
	t.home.mustRun("kafka-configs --alter --entity-type topics --entity-name %s --delete-config delete.retention.ms",
		topic)
	t.repairAll()
	t.wait(syncTime) // until the copy no longer expects tombstones to disappear so soon
	t.checked(ruleAccident)
	if !s.retired[topic] && s.read(topic).hasDoomedKey {
		t.violate(violation{rule: ruleAccident, site: s, team: t, topic: topic},
			"%s is protected, but has a key that the source has deleted", topic)
	}
}

// replaceSource lets another cluster with the same topics respond at the address of the team's home for a while.
func (t *team) replaceSource() {
	s := t.standby
	home := t.home
	s.checkRemovalsHere("")
	canLogIn := t.logIn(s) == nil
	down := home.crashFor(untilRepaired)
	other := t.newSiteIn(filepath.Join(t.dir, fmt.Sprint("other", t.serial.Add(1))), home.name, home.number, nil)
	defer other.close()
	for _, topic := range t.coreTopics() {
		other.mustRun("topic create %s --partitions 2", topic)
		other.writePadded(topic, 0)
	}
	t.wait(t.between(3*time.Second, 2*syncTime))
	t.checked(ruleAccident)
	v := violation{rule: ruleAccident, site: s, team: t}
	if m := s.look(); m.Status == protection.Protected {
		t.violate(v, "the mirror is protected by a cluster that is not its source")
	}
	for _, topic := range t.coreTopics() {
		if foreign := other.recordsOf(topic); len(foreign) > 0 && s.knows(topic, foreign[0].value) {
			t.violate(v, "%s has %s of another cluster", topic, describe(foreign))
		}
	}
	if err := t.logIn(s); canLogIn && err != nil {
		t.violate(v, "user %s has lost its access to the copy: %v", t, err)
	}
	other.close()
	down.until = time.Now().Add(t.between(0, 10*time.Second))
}

// closeLoop requires that the team's home does not begin to mirror its own standby.
func (t *team) closeLoop() {
	t.checked(ruleAccident)
	if r := t.home.run("mirror start --topics %s", t.input()); r.ok() {
		t.violate(violation{rule: ruleAccident, site: t.home, team: t, topic: t.input()},
			"%s is now mirrored in both directions", t.input())
	}
}
