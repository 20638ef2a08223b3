package world

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/memnet"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

const (
	day           = 24 * time.Hour
	daysRetention = 6 * time.Hour
)

// TestResourcesAreLevelOverDays runs three days of light traffic and faults, with all retention and expiry at six
// hours. The peaks of the third day must not exceed those of the second.
func TestResourcesAreLevelOverDays(t *testing.T) {
	if os.Getenv("WORLD_DAYS") == "" {
		t.Skip("it takes about half an hour; run make world-days")
	}
	virtual.Run(t, func(t *testing.T) {
		// With fewer partitions in the internal topics, an idle hour costs a third less.
		settings := []string{
			"offsets.topic.num.partitions=2", "transaction.state.log.num.partitions=2",
			"mirror.state.topic.num.partitions=2",
			fmt.Sprint("offsets.retention.minutes=", daysRetention.Minutes()),
		}
		for _, key := range []string{
			"log.retention.ms", "log.roll.ms", "log.cleaner.delete.retention.ms", "producer.id.expiration.ms",
			"transactional.id.expiration.ms",
			"kagami.quarantine.retention.ms", "mirror.state.audit.retention.ms",
		} {
			settings = append(settings, fmt.Sprint(key, "=", daysRetention.Milliseconds()))
		}
		w := newWorld(t, numberFromEnv(t, "WORLD_SEED", 1), settings...)
		w.retention = daysRetention
		w.watchdog.Reset(4 * day)
		w.addTeam("red", workload{transactions: true, copier: exactlyOnce, interval: 20 * time.Second})
		w.addTeam("blue", workload{plain: true, copier: atLeastOnce, interval: 20 * time.Second})
		w.protect()
		var peaks [3]usage
		for hour := range 3 * 24 {
			w.runHour(hour)
			now := w.measure()
			t.Logf("hour %2d: %+v", hour+1, now)
			peaks[hour/24].include(now)
		}
		w.finish()
		peaks[2].requireLevelWith(t, peaks[1])
	})
}

// runHour injects one fault, repairs the mirror and waits for the next hour.
func (w *world) runHour(hour int) {
	t := pick(w, w.teams...)
	t.runOneOffJob()
	d := w.between(time.Second, 7*time.Minute)
	switch {
	case hour%6 == 1:
		t.addExtraTopic()
	case hour%6 == 3:
		w.removeExtraTopics()
	case hour%6 == 5:
		// The link is cut and not merely slow, because the oracle takes a disaster to mean that the source is lost.
		m := &move{to: w.b, teams: w.teams, disaster: w.b.impairLink(untilRepaired, memnet.Link{Cut: true})}
		w.wait(d)
		m.failOver(nil)
		w.wait(time.Minute)
		for _, t := range w.teams {
			t.reconnect(t.undoFailover)
		}
	case hour < 12: // a later restart would hide what has leaked
		pick(w, w.a, w.b).crashFor(d)
	default:
		pick(w,
			func() { w.b.impairLink(d, w.randomLink()) },
			func() { t.losePartition(d, t.randomTopic(), 0) },
			func() { t.pause(d, t.randomTopic()) },
			func() { t.denyMirror(d, t.randomTopic(), "Read") },
			t.purgeRandomTopic,
		)()
	}
	w.wait(8 * time.Minute)
	w.repairAll()
	w.wait(time.Until(w.began.Add(time.Duration(hour+1) * time.Hour)))
}

// runOneOffJob uses a transactional ID and a group that are never used again.
func (t *team) runOneOffJob() {
	ctx := t.t.Context()
	name := fmt.Sprint(t.prefix(), "job", t.serial.Add(1))
	cl, err := testkit.NewClient(t.home.address, kgo.TransactionalID(name))
	require.NoError(t.t, err)
	defer cl.Close()
	require.NoError(t.t, cl.BeginTransaction())
	require.NoError(t.t, cl.ProduceSync(ctx, &kgo.Record{Topic: t.input(), Value: []byte(name)}).FirstErr())
	require.NoError(t.t, cl.EndTransaction(ctx, kgo.TryCommit))
	require.NoError(t.t,
		t.home.adm.CommitAllOffsets(ctx, name, kadm.OffsetsList{{Topic: t.input(), At: 1, LeaderEpoch: -1}}.Offsets()))
}

// removeExtraTopics deletes the extra topics on A, and then their copies.
func (w *world) removeExtraTopics() {
	for _, topic := range slices.DeleteFunc(namesOf(w.a.topics("")), func(topic string) bool {
		return !isExtra(topic)
	}) {
		w.teamOf(topic).deleteTopic(topic, false)
		w.wait(time.Minute)
		w.repairAll()
		w.b.deleteTopic(topic)
	}
}

// usage is what the process uses. The test's own share is bounded.
type usage struct{ HeapKiB, Goroutines, DiskKiBOfA, DiskKiBOfB int }

func (w *world) measure() usage {
	w.checkRemovals("")
	for _, s := range w.sites() {
		for _, topic := range s.knownTopics("") {
			s.forget(topic, w.hasExpired)
		}
	}
	for _, t := range w.teams {
		t.log.forgetBefore(time.Now().Add(-w.retention))
	}
	w.faults = slices.DeleteFunc(w.faults, func(f *fault) bool { return f.ended })
	w.trace.clear()
	runtime.GC()
	runtime.GC() // empties the pools
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return usage{int(stats.HeapAlloc >> 10), runtime.NumGoroutine(), w.a.diskKiB(), w.b.diskKiB()}
}

func (s *site) diskKiB() int {
	var bytes int64
	filepath.WalkDir(s.dir, func(_ string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			if info, err := entry.Info(); err == nil {
				bytes += info.Size()
			}
		}
		return nil
	})
	return int(bytes >> 10)
}

func (u *usage) include(other usage) {
	*u = usage{
		max(u.HeapKiB, other.HeapKiB), max(u.Goroutines, other.Goroutines), max(u.DiskKiBOfA, other.DiskKiBOfA),
		max(u.DiskKiBOfB, other.DiskKiBOfB),
	}
}

// requireLevelWith allows a tenth more than before. What grows steadily from the start has grown by half.
func (u usage) requireLevelWith(t *testing.T, before usage) {
	t.Helper()
	t.Logf("peaks of day 2: %+v\npeaks of day 3: %+v", before, u)
	require.LessOrEqual(t, u.HeapKiB, before.HeapKiB*11/10, "heap")
	require.LessOrEqual(t, u.Goroutines, before.Goroutines*11/10, "goroutines")
	require.LessOrEqual(t, u.DiskKiBOfA, before.DiskKiBOfA*11/10, "disk of A")
	require.LessOrEqual(t, u.DiskKiBOfB, before.DiskKiBOfB*11/10, "disk of B")
}
