package world

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/fsm/protection"
	"kagami/test/sample"
	"kagami/test/testkit"
)

// This file has the mistakes with the configs that remove records. They apply to records from before the window.

const (
	archiveRecords = 20
	// cleanupTime is how long a standby takes at most to copy a config and to compact by it.
	cleanupTime = 50 * time.Second
)

// cleanupMistake has the configs under which a topic keeps all of its records, and a change that removes some.
type cleanupMistake struct {
	before, key, value string
	keys               int  // how many different keys the records have
	expires            bool // the change raises the log start
}

func cleanupMistakes() []cleanupMistake {
	const compact, keepAll = "cleanup.policy=compact ", "retention.ms=-1"
	return []cleanupMistake{
		{before: keepAll, key: "cleanup.policy", value: "compact", keys: 3},
		{before: compact + "min.compaction.lag.ms=864000000", key: "min.compaction.lag.ms", value: "0", keys: 3},
		{before: compact + "min.cleanable.dirty.ratio=1", key: "max.compaction.lag.ms", value: "1000", keys: 3},
		{before: compact + "min.cleanable.dirty.ratio=1", key: "min.cleanable.dirty.ratio", value: "0", keys: 3},
		{before: compact + "min.cleanable.dirty.ratio=0", key: "delete.retention.ms", value: "0", keys: archiveRecords},
		{
			before: compact + "retention.ms=1000", key: "cleanup.policy", value: "delete",
			keys: archiveRecords, expires: true,
		},
		{before: "cleanup.policy= retention.ms=1000", key: "cleanup.policy", value: "delete", keys: 3, expires: true},
		{before: keepAll, key: "retention.ms", value: "1000", keys: 3, expires: true},
		{before: keepAll, key: "retention.bytes", value: "1", keys: 3, expires: true},
	}
}

// archive is a topic that gets archiveRecords records at its creation. The first is a tombstone.
type archive struct {
	cleanupMistake
	topic   string
	written time.Time
}

// addArchives creates a topic for each mistake. Their names allow compaction, except in checkArchive.
func (t *team) addArchives(mistakes []cleanupMistake) (archives []archive) {
	cl := testkit.Client(t.t, t.home.address, kgo.ProducerLinger(0), kgo.DisableIdempotentWrite())
	defer cl.Close()
	for _, mistake := range mistakes {
		topic := fmt.Sprint(t.prefix(), "archive", t.serial.Add(1), "-changelog")
		configs := strings.ReplaceAll(" segment.bytes=300 "+mistake.before, " ", " --config ")
		t.home.mustRun("topic create %s --partitions 1%s", topic, configs)
		records := t.newRecords(t.rand, topic, "a", archiveRecords)
		for i, r := range records {
			r.Key = fmt.Append(nil, "k", i%mistake.keys)
			if i == 0 {
				r.Key = []byte(doomedKey)
				r.Value = nil
			}
			require.NoError(t.t, cl.ProduceSync(t.t.Context(), r).FirstErr())
		}
		archives = append(archives, archive{mistake, topic, time.Now()})
	}
	t.disturb(0, t.name+" has new topics")
	return archives
}

func (t *team) addRandomArchives() []archive {
	mistakes := cleanupMistakes()
	t.rand.Shuffle(len(mistakes), func(i, j int) { mistakes[i], mistakes[j] = mistakes[j], mistakes[i] })
	return t.addArchives(mistakes[:3])
}

// spoilArchives makes the mistakes of the archives, which r must undo.
func (t *team) spoilArchives(r *rewind, archives []archive) {
	r.archives = archives
	for _, a := range archives {
		if a.expires {
			t.expire(a.topic, map[string]string{a.key: a.value})
		} else {
			t.misconfigure(a.topic, map[string]string{a.key: a.value}, func() {})
		}
		t.home.writePadded(a.topic, 150) // it closes the last segment
	}
}

// checkArchive requires every record of a rewound archive, also the superseded ones and the tombstone.
func (m *move) checkArchive(v violation, completeAt time.Time) {
	i := slices.IndexFunc(m.rewind.archives, func(a archive) bool { return a.topic == v.topic })
	if i < 0 || !m.rewind.archives[i].written.Before(completeAt) {
		return
	}
	if a, count := m.rewind.archives[i], m.to.countWithTombstones(v.topic); count != archiveRecords {
		m.to.violate(v, "%s has %d of %d records after the mistake %s=%s",
			v.topic, count, archiveRecords, a.key, a.value)
	}
}

// countWithTombstones counts the records of a topic's first partition, including tombstones.
func (s *site) countWithTombstones(topic string) int {
	detail, _ := s.topic(topic)
	records, _, err := s.fetch(detail, 0, s.read(topic).start[0], true)
	require.NoError(s.t, err)
	return len(records)
}

// withArchives runs f with archives that are older than the first point of the window. configs are the mirror's.
func withArchives(t *testing.T, mistakes []cleanupMistake, configs []string, f func(*team, []archive)) {
	t.Helper()
	withWindow(t, 0, workload{}, func(red *team) {
		red.b.apply([]string{".*"}, configs...)
		archives := red.addArchives(mistakes)
		red.wait(10 * time.Second)
		red.window = 3 * time.Minute
		red.b.apply([]string{".*"}, configs...)
		red.wait(10 * time.Second)
		f(red, archives)
	})
}

func TestRewindReturnsOldRecordsDespiteAnyCleanupConfig(t *testing.T) {
	withArchives(t, cleanupMistakes(), nil, func(red *team, archives []archive) {
		m := red.beginMistakesNow()
		red.spoilArchives(m.rewind, archives)
		red.wait(cleanupTime)
		require.Less(red.t, red.a.countWithTombstones(archives[0].topic), archiveRecords)
		red.endFault(red.b.crashFor(0))
		red.wait(10 * time.Second)
		m.failOver(nil)
		red.wait(15 * time.Second)
		for _, a := range archives {
			require.Equal(red.t, archiveRecords, red.b.countWithTombstones(a.topic), a)
		}
	})
}

func TestRewindUndoesACleanupPolicyThatWasSetOnTheCopy(t *testing.T) {
	sample.Skip(t, "TestRewindReturnsOldRecordsDespiteAnyCleanupConfig")
	excluded := []string{"mirror.topic.properties.exclude=cleanup.policy"}
	withArchives(t, cleanupMistakes()[:1], excluded, func(red *team, archives []archive) {
		m := red.beginMistakesNow()
		topic := archives[0].topic
		compact := []kadm.AlterConfig{{Name: "cleanup.policy", Value: new("compact")}}
		altered, err := red.b.adm.AlterTopicConfigs(red.t.Context(), compact, topic)
		require.NoError(red.t, err)
		require.NoError(red.t, altered[0].Err)
		red.a.writePadded(topic, 150)
		red.wait(15 * time.Second)
		m.failOver(nil)
		red.wait(15 * time.Second)
		require.Equal(red.t, archiveRecords, red.b.countWithTombstones(topic))
	})
}

func TestCompactionResumesOnlyOnceThePointsAreGivenUp(t *testing.T) {
	sample.Skip(t, "TestRewindReturnsOldRecordsDespiteAnyCleanupConfig")
	withArchives(t, cleanupMistakes()[:1], nil, func(red *team, archives []archive) {
		b := red.b
		topic := archives[0].topic
		red.spoilArchives(&rewind{}, archives)
		// A point has just been taken.
		red.wait(time.Until(time.Now().Add(cleanupTime + time.Minute).Truncate(time.Minute)))
		requireNote := func(advice string) {
			note, _ := protection.Find(b.status(".*").Findings, protection.KindCompactionEnabled)
			require.Equal(red.t, []string{topic}, note.Topics)
			require.Contains(red.t, note.Text, advice)
		}
		requireNote(" --at ")
		b.apply([]string{".*"}, "mirror.rewind.ms=0")
		red.wait(20 * time.Second)
		requireNote("kagami quarantine list")
		require.Greater(red.t, b.countWithTombstones(topic), archiveRecords,
			"the points would be valid if the window returned now")
		red.wait(time.Minute)
		require.Less(red.t, b.countWithTombstones(topic), archiveRecords)
	})
}
