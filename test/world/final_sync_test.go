package world

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client/failover"
	"kagami/test/memnet"
	"kagami/test/sample"
	"kagami/test/virtual"
)

const (
	// finalSyncLimit is how long a stop waits for a silent source, and finalSyncMax for one that responds.
	finalSyncLimit, finalSyncMax = 1800 * time.Millisecond, 15 * time.Second
	// failoverPoll is how long a node waits before it looks again whether the topics are writable.
	failoverPoll = 20 * time.Millisecond
	// localTime covers the requests of a command that stay within one site.
	localTime = 20 * time.Millisecond
)

// commitTimes has the time at which the group committed each offset on A, beginning with firstCommit.
type commitTimes []time.Time

const firstCommit = 10

// workOnSource lets the group follow a producer on A for a while, in steps of one record.
func (w *world) workOnSource(d time.Duration) (commits commitTimes) {
	const step = 250 * time.Millisecond
	for i := range int64(d / step) {
		time.Sleep(step)
		w.a.commitOrders(firstCommit+i, 0)
		commits = append(commits, time.Now())
		w.a.writeOrders(1)
	}
	return commits
}

func (c commitTimes) last() int64 { return firstCommit + int64(len(c)) - 1 }

// requireOffsetAsOf requires that B has every commit up to the given time, and that the group skips nothing there.
func (w *world) requireOffsetAsOf(commits commitTimes, at time.Time) {
	got := w.b.committedOrders().At
	for i, committed := range commits {
		if committed.Before(at) {
			require.GreaterOrEqual(w.t, got, firstCommit+int64(i), "the offset is older than stated")
		}
	}
	_, end := w.b.ordersLog()
	require.LessOrEqual(w.t, got, min(commits.last(), end.At), "the group skips records")
}

var printedAge = regexp.MustCompile(`at the stop; they are (\S+) old`)

// stopOrders stops the topic with Kafka's tool. It returns whether the tool calls the offsets copied, and the time that
// its stated age refers to.
func (w *world) stopOrders() (copied bool, asOf time.Time) {
	r := w.b.mustRun("kafka-cluster-mirrors --stop --mirror %s --topics %s", mirrorName, ordersTopic)
	match := printedAge.FindStringSubmatch(r.err)
	require.NotNil(w.t, match, "no age: %s", r)
	age, err := time.ParseDuration(match[1])
	require.NoError(w.t, err)
	copied = strings.Contains(r.err, "Group offsets of 1 topic were copied at the stop")
	require.NotEqual(w.t, copied, strings.Contains(r.err, "Warning: not all group offsets of ["+ordersTopic+"]"), "%s",
		r)
	return copied, time.Now().Add(-age - localTime)
}

// The final sync takes eight round trips, and up to five more if it has to wait for a periodic sync and a round.
func TestStopSaysWhetherItCopiedOffsetsOverASlowLink(t *testing.T) {
	for roundTrip, wantCopied := range sample.Rows(map[time.Duration]bool{
		20 * time.Millisecond: true, 100 * time.Millisecond: true, 250 * time.Millisecond: true,
		400 * time.Millisecond: true, time.Second: true,
		3 * time.Second: false,
	}) {
		t.Run(fmt.Sprint(roundTrip), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newOrdersWorld(t)
				w.mirrorOrders()
				w.b.setRoundTrip(roundTrip)
				commits := w.workOnSource(8 * time.Second)

				began := time.Now()
				copied, asOf := w.stopOrders()
				require.Equal(t, wantCopied, copied)
				if copied {
					require.Less(t, time.Since(began), 13*roundTrip+localTime)
					require.Equal(t, commits.last(), w.b.committedOrders().At)
				} else {
					require.Less(t, time.Since(began), finalSyncMax+localTime)
				}
				w.requireOffsetAsOf(commits, asOf)

				// A sync that was still running must not move the offsets of a writable topic.
				atStop := w.b.committedOrders()
				time.Sleep(20 * time.Second)
				require.Equal(t, atStop, w.b.committedOrders())
			})
		})
	}
}

func TestFailoverPrintsTheAgeOfOffsets(t *testing.T) {
	cut := func(w *world) { w.b.impairLink(untilRepaired, memnet.Link{Cut: true}) }
	cutImpaired := func(w *world) { virtual.Network().SetLink(w.b.name, w.a.name, memnet.Link{Cut: true}) }
	for name, c := range sample.Rows(map[string]struct {
		roundTrip time.Duration
		disaster  func(*world)
		wantTime  time.Duration // of the final sync
	}{
		"a distant source has just vanished": {300 * time.Millisecond, cutImpaired, finalSyncLimit},
		"the source has just crashed":        {0, func(w *world) { w.a.crash() }, 0},
		"the source has just vanished":       {0, cut, finalSyncLimit},
		"the source vanished earlier": {
			0, func(w *world) { cut(w); time.Sleep(30 * time.Second) }, 500 * time.Millisecond,
		},
	}) {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newOrdersWorld(t)
				w.mirrorOrders()
				if c.roundTrip > 0 {
					w.b.setRoundTrip(c.roundTrip)
				}
				commits := w.workOnSource(8 * time.Second)
				c.disaster(w)

				began := time.Now()
				r := w.b.mustRun("failover --yes")
				require.InDelta(t, c.wantTime+failoverPoll, time.Since(began), float64(localTime))
				row := regexp.MustCompile(`(?m)^` + ordersTopic + ` +1 +(\S+)`).FindStringSubmatch(r.out)
				require.NotNil(t, row, "%s", r)
				age, err := time.ParseDuration(row[1])
				require.NoError(t, err, "%s", r)
				asOf := began.Add(c.wantTime - age)
				require.True(t, asOf.After(commits[0]), "the offsets are called %s old", age)
				w.requireOffsetAsOf(commits, asOf)
			})
		})
	}
}

// A switchover compares the offsets itself, so it does not depend on the final sync.
func TestSwitchoverOverASlowLinkEndsWithEqualOffsets(t *testing.T) {
	for _, roundTrip := range sample.Values([]time.Duration{
		100 * time.Millisecond, 400 * time.Millisecond, 2 * time.Second,
	}) {
		t.Run(fmt.Sprint(roundTrip), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newOrdersWorld(t)
				w.mirrorOrders()
				w.b.setRoundTrip(roundTrip)
				commits := w.workOnSource(2 * time.Second)

				source := w.writeFile("bootstrap.servers="+w.a.address, "security.protocol=PLAINTEXT")
				r := w.b.mustRun("switchover --yes --json --timeout 90s --source-config %s", source)
				require.Equal(t, commits.last(), w.b.committedOrders().At)
				onSource, _ := w.a.ordersLog()
				copied, _ := w.b.ordersLog()
				require.Equal(t, onSource, copied)
				var report failover.Report
				require.NoError(t, json.Unmarshal([]byte(r.out), &report))
				require.Positive(t, report.Topics[0].OffsetsAgeMillis)
			})
		})
	}
}
