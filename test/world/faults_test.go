package world

import (
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
	"kagami/test/memnet"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// fault is something that keeps a copy from being healthy for a while.
type fault struct {
	name        string // at most one fault of each name is active
	team        *team  // nil if it affects all teams
	needs       *site  // a site that must be up for end to be called, or nil
	end         func()
	from, until time.Time // until is when it is due to end, and then when it has ended
	deletion    bool      // the source has lost a topic or records, whose copy remains until the operator acts
	cut         bool      // nothing passes the link
	ended       bool
}

// untilRepaired is the duration of a fault that lasts until the scenario ends it.
const untilRepaired = 1000 * time.Hour

// inject records a fault that has just begun, and ends it after d.
func (w *world) inject(d time.Duration, f fault) *fault {
	f.from, f.until = time.Now(), time.Now().Add(d)
	w.logf("fault for %s: %s", d, f.name)
	w.faults = append(w.faults, &f)
	return &f
}

func (w *world) isActive(name string) bool {
	return slices.ContainsFunc(w.faults, func(f *fault) bool { return f.name == name && !f.ended })
}

func (w *world) endFault(f *fault) {
	if f.ended || (f.needs != nil && !f.needs.isUp()) {
		return
	}
	w.logf("fault ends: %s", f.name)
	f.ended = true
	if f.end != nil {
		f.end()
	}
	f.until = time.Now()
}

func (w *world) endDueFaults() {
	for _, f := range w.faults {
		if !time.Now().Before(f.until) {
			w.endFault(f)
		}
	}
}

// endFaults ends the selected faults. The second pass ends those that needed a site to be up.
func (w *world) endFaults(which func(*fault) bool) {
	for range 2 {
		for _, f := range w.faults {
			if which(f) {
				w.endFault(f)
			}
		}
	}
}

func everyFault(*fault) bool { return true }

// settleTime is how long after a fault a copy counts as healthy again.
const settleTime = 20 * time.Second

// wasHealthy reports whether no fault except ignored has affected the team since settleTime before at. A nil
// team stands for all teams.
func (w *world) wasHealthy(t *team, at time.Time, ignored *fault) bool {
	return !slices.ContainsFunc(w.faults, func(f *fault) bool {
		affects := f != ignored && (f.team == nil || t == nil || f.team == t)
		return affects && (!f.ended || f.until.After(at.Add(-settleTime)))
	})
}

// disturb records a change after which the team's copy needs some time, or the operator.
func (t *team) disturb(d time.Duration, what string) {
	t.pointAt = time.Time{}
	t.inject(d, fault{name: what, team: t})
}

func (s *site) crashFor(d time.Duration) *fault {
	s.crash()
	return s.inject(d, fault{name: s.String() + " is down", end: s.start})
}

func (s *site) shutDownFor(d time.Duration) {
	s.logf("%s shuts down", s)
	s.close()
	s.inject(d, fault{name: s.String() + " is down", end: s.start})
}

// impairedLink returns the name of the fault that impairLink injects.
func (s *site) impairedLink() string {
	return fmt.Sprintf("the link between %s and %s is impaired",
		min(s.String(), s.source.String()), max(s.String(), s.source.String()))
}

// impairLink changes the link between a site and its source. It returns nil if that already has a fault.
func (s *site) impairLink(d time.Duration, link memnet.Link) *fault {
	name := s.impairedLink()
	if s.isActive(name) {
		return nil
	}
	s.logf("the link becomes %+v", link)
	virtual.Network().SetLink(s.name, s.source.name, link)
	return s.inject(d, fault{
		name: name, cut: link.Cut, end: func() { virtual.Network().SetLink(s.name, s.source.name, memnet.Link{}) },
	})
}

// fullDisk returns the name of the fault that fillDisk injects.
func (s *site) fullDisk() string { return "the disk of " + s.String() + " is full" }

func (s *site) hadFullDisk(since time.Time) bool {
	return slices.ContainsFunc(s.faults, func(f *fault) bool {
		return f.name == s.fullDisk() && (!f.ended || f.until.After(since))
	})
}

func (s *site) fillDisk(d time.Duration) {
	if !s.isActive(s.fullDisk()) {
		s.disk.Fill()
		s.inject(d, fault{name: s.fullDisk(), end: s.disk.Free})
	}
}

// setLeader makes a partition unavailable or available again, as if the broker with its only replica had
// died or returned. Either change begins a new leader epoch.
func (s *site) setLeader(id partitionID, available bool) {
	store := s.node.Components().Store
	if store.Image().TopicByID(messages.TopicID(id.topic)) == nil {
		return
	}
	change := wire.NewPtrPartitionChangeRecord()
	change.TopicID = messages.TopicID(id.topic)
	change.PartitionID = id.partition
	change.Leader = int32(messages.NoNode)
	if available {
		change.Leader = int32(store.Image().Nodes()[0].ID)
	}
	_, err := store.Append(s.t.Context(), []metadata.Record{change}, messages.Requester{})
	require.NoError(s.t, err)
}

// losePartition makes a partition on the team's home unavailable.
func (t *team) losePartition(d time.Duration, topic string, partition int32) {
	s := t.home
	name := fmt.Sprintf("%s-%d is unavailable on %s", topic, partition, s)
	detail, exists := s.topic(topic)
	if !exists || t.isActive(name) {
		return
	}
	id := partitionID{detail.ID, partition}
	s.setLeader(id, false)
	t.inject(d, fault{name: name, team: t, needs: s, end: func() { s.setLeader(id, true) }})
}

// breakDown makes a partition unavailable, which soon ends the team's applications too.
func (t *team) breakDown(d time.Duration, topic string) {
	t.losePartition(d, topic, 0)
	t.wait(t.between(0, 5*time.Second))
	t.kill()
	t.inject(d, fault{name: "the applications of " + t.name + " are down", team: t, end: func() {
		if !t.isRunning() {
			t.start()
		}
	}})
}

// denyMirror makes the team's home deny its standby an operation on a topic.
func (t *team) denyMirror(d time.Duration, topic, operation string) {
	s := t.home
	acl := fmt.Sprintf("--deny-principal User:mirror-%s --operation %s --topic %s", t.standby.name, operation, topic)
	if name := fmt.Sprintf("%s has the ACL %s", s, acl); !t.isActive(name) && s.run("acl add %s", acl).ok() {
		t.inject(d, fault{name: name, team: t, needs: s, end: func() { s.mustRun("acl remove --yes %s", acl) }})
	}
}

// pauseCopier lets a backlog of input grow.
func (t *team) pauseCopier(d time.Duration) {
	setPaused := func(paused bool) {
		t.copierPaused = paused
		if t.isRunning() {
			t.restart(func() {})
		}
	}
	if !t.copierPaused {
		setPaused(true)
		t.inject(d, fault{name: t.group() + " is down", team: t, end: func() { setPaused(false) }})
	}
}

// lostCoordinator returns the name of the fault that stallPoints injects.
func (s *site) lostCoordinator() string {
	return "a partition of " + messages.TransactionStateTopic + " is unavailable on " + s.String()
}

// stallPoints keeps the consistent points of the site's mirror from advancing, while its topics are still copied.
func (s *site) stallPoints(d time.Duration) {
	source := s.source
	topics, err := source.adm.ListTopicsWithInternal(kadm.WithAuthorizedOps(s.t.Context()))
	require.NoError(s.t, err)
	topic, exists := topics[messages.TransactionStateTopic]
	acl := fmt.Sprintf("--deny-principal User:mirror-%s --operation Read --topic %s", s.name, topic.Topic)
	denied := fmt.Sprintf("%s has the ACL %s", source, acl)
	switch {
	case !exists || s.isActive(denied) || s.isActive(source.lostCoordinator()):
	case s.chance(30):
		source.mustRun("acl add %s", acl)
		s.inject(d, fault{name: denied, needs: source, end: func() { source.mustRun("acl remove --yes %s", acl) }})
		for _, t := range s.teams {
			t.pointAt = time.Time{}
		}
	default:
		id := partitionID{topic.ID, s.rand.Int32N(int32(len(topic.Partitions)))}
		source.setLeader(id, false)
		s.inject(d, fault{name: source.lostCoordinator(), needs: source, end: func() { source.setLeader(id, true) }})
	}
}

// writePadded appends one record with that much padding to a topic's first partition, and reports whether it was
// acknowledged.
func (s *site) writePadded(topic string, padding int) bool {
	if detail, exists := s.topic(topic); !exists || detail.Partitions[0].Leader < 0 || s.isActive(s.fullDisk()) {
		return false
	}
	cl := testkit.Client(s.t, s.address, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DisableIdempotentWrite())
	defer cl.Close()
	r := s.newRecords(s.rand, topic, "w", 1)[0]
	r.Headers = []kgo.RecordHeader{{Key: "padding", Value: make([]byte, padding)}}
	rand.Read(r.Headers[0].Value)
	if cl.ProduceSync(s.t.Context(), r).FirstErr() != nil {
		return false
	}
	s.remember(topic, newRecord(r))
	return true
}

// restoreAfter saves the site's files, lets it run for a while, and then restores it from that backup. Nothing but the
// applications and the mirrors changes anything in between.
func (s *site) restoreAfter(d time.Duration) {
	s.logf("the files of %s are saved for %s", s, d)
	backup := s.copyFiles()
	savedAt := time.Now()
	time.Sleep(d)
	s.checkRemovals("")
	residents := slices.DeleteFunc(slices.Clone(s.teams), func(t *team) bool { return t.home != s })
	for _, t := range residents {
		t.kill()
	}
	s.logf("%s is restored from that backup", s)
	s.crashWith(backup)
	for _, topic := range s.knownTopics("") {
		s.forget(topic, func(r record) bool { return !r.known.Before(savedAt) })
	}
	s.start()
	s.inject(untilRepaired, fault{name: s.String() + " has lost records", deletion: true})
	for _, t := range s.teams {
		t.pointAt = time.Time{}
		t.restored = t.restored || t.home == s || (s == s.b && s.c != nil)
	}
	for _, t := range residents {
		t.log.beginEra()
		t.start()
	}
}
