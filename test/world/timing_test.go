package world

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/test/memnet"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// fetchWait is how long a partition waits for the source's leader or for the topic's configs.
const fetchWait = 3 * time.Second

// transition is a change of a partition's state, as kagami audit prints it.
type transition struct {
	Time             time.Time
	Event, Topic, To string
	Attempt          int
}

func (s *site) transitions(topic string) (all []transition) {
	for line := range strings.Lines(s.runQuietly("", "audit --events --json --mirror "+mirrorName).out) {
		var e transition
		require.NoError(s.t, json.Unmarshal([]byte(line), &e))
		if e.Event == "transition" && e.Topic == topic {
			all = append(all, e)
		}
	}
	return all
}

func TestRestartCausesNoSecondStartOrStop(t *testing.T) {
	for name, c := range map[string]struct {
		outage time.Duration // how long the source is silent after the restart
		want   string
	}{
		"the source responds in time": {fetchWait - 100*time.Millisecond, "LOG_TRUNCATION MIRRORING STOPPING STOPPED"},
		"the source responds late": {
			fetchWait + 100*time.Millisecond, "LOG_TRUNCATION MIRRORING FAILED MIRRORING STOPPING STOPPED",
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newOrdersWorld(t)
				w.mirrorOrders()
				w.b.crash()
				w.b.impairLink(untilRepaired, memnet.Link{Cut: true})
				w.b.start()
				time.Sleep(c.outage)
				w.endFaults(everyFault)
				time.Sleep(5 * time.Second)
				w.b.mustRun("failover --yes")
				w.b.crash()
				w.b.start()
				time.Sleep(5 * time.Second)

				var states []string
				for _, e := range w.b.transitions(ordersTopic) {
					states = append(states, e.To)
				}
				require.Equal(t, c.want, strings.Join(states, " "))
			})
		})
	}
}

func TestRetriesAreCountedOneByOneAcrossACrash(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newOrdersWorld(t)
		w.mirrorOrders()
		w.b.crash()
		w.b.impairLink(untilRepaired, memnet.Link{Cut: true})
		w.b.start()

		// Every sample has a state, and no attempt is skipped or forgotten.
		describe := func(options string) (state string, attempt int) {
			var rows []struct {
				State string
				Retry int
			}
			require.NoError(t, json.Unmarshal([]byte(w.b.runQuietly("", "mirror describe --json "+options).out), &rows))
			if len(rows) == 0 {
				return "", 0
			}
			return rows[0].State, rows[0].Retry
		}
		seen := 1
		awaitAttempt := func(want int) {
			for seen < want {
				time.Sleep(time.Second)
				state, _ := describe("")
				require.Contains(t, []string{"MIRRORING", "FAILED"}, state)
				if state, attempt := describe("--failed"); state == "FAILED" {
					require.Contains(t, []int{seen, seen + 1}, attempt)
					seen = attempt
				}
			}
		}
		awaitAttempt(4)
		w.b.crash()
		w.b.start()
		restarted := time.Now()
		awaitAttempt(5)

		// After the start, failures and retries alternate.
		history := w.b.transitions(ordersTopic)[2:]
		require.Len(t, history, 9)
		for i := 0; i < 8; i += 2 {
			failed := history[i]
			retried := history[i+1]
			next := history[i+2]
			require.Equal(t, i/2+1, failed.Attempt)
			if failed.Attempt == 4 {
				failed.Time = restarted // a new leader waits for the whole backoff
			}
			backoff := time.Second << failed.Attempt
			require.InDelta(t, backoff, retried.Time.Sub(failed.Time), float64(backoff/5+localTime),
				"the backoff after attempt %d", failed.Attempt)
			require.InDelta(t, fetchWait, next.Time.Sub(retried.Time), float64(localTime))
		}
	})
}

// startAndAwaitRecord starts a new topic with one record. It returns how long after the start the record is on B, and
// the topic's retention there at that moment.
func (w *world) startAndAwaitRecord(topic string) (took time.Duration, retention string) {
	w.b.mustRun("mirror start --topics %s", topic)
	began := time.Now()
	detail, _ := w.b.topic(topic)
	for {
		records, _, _ := w.b.fetch(detail, 0, 0, false) // fails until the partition has a log
		if len(records) > 0 {
			break
		}
		require.Less(w.t, time.Since(began), 2*fetchWait, "%s is not copied", topic)
		time.Sleep(localTime)
	}
	return time.Since(began), w.b.node.Components().Store.Image().Topic(topic).Configs["retention.ms"]
}

func TestFirstFetchWaitsForTheSourcesConfigs(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const retention = "123456789"
		w := newWorld(t, 1)
		for _, topic := range []string{"first", "second", "unreadable"} {
			testkit.CreateTopic(t, w.a.cl, topic, 1, 1, "retention.ms="+retention)
			require.NoError(t, w.a.cl.ProduceSync(t.Context(), &kgo.Record{Topic: topic}).FirstErr())
		}
		w.a.mustRun("acl add --deny-principal User:mirror-b --operation DescribeConfigs --topic unreadable")
		w.b.mustRun("mirror create --mirror %s --mirror-config %s", mirrorName, w.writeFile(w.b.mirrorConfigs()...))
		w.b.setRoundTrip(40 * time.Millisecond)

		// The second topic needs another config sync just after that for the first.
		for _, topic := range []string{"first", "second"} {
			took, got := w.startAndAwaitRecord(topic)
			require.Equal(t, retention, got, topic)
			require.Less(t, took, fetchWait/2, "%s was fetched only when the wait had expired", topic)
		}

		time.Sleep(fetchWait) // all waits share one timer
		took, got := w.startAndAwaitRecord("unreadable")
		require.NotEqual(t, retention, got)
		require.GreaterOrEqual(t, took, fetchWait)
		require.Less(t, took, fetchWait+fetchWait/2)
	})
}

func TestFirstRequestCreatesAMirrorWithoutWaitingForItsSource(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newWorld(t, 1)
		w.b.impairLink(untilRepaired, memnet.Link{Cut: true})
		began := time.Now()
		require.NoError(t, client.Wrap(w.b.cl).CreateClusterMirror(t.Context(), mirrorName,
			map[string]*string{"bootstrap.servers": &w.a.address}))
		require.Less(t, time.Since(began), localTime)
	})
}

// When the source returns, the backoff of the failed partition has minutes left.
func TestFailedPartitionResumesWhenTheSourceReturns(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newOrdersWorld(t)
		w.mirrorOrders()
		w.a.crashFor(330 * time.Second)
		w.endFault(w.b.crashFor(0))
		w.wait(331 * time.Second)
		w.b.mustRun("status --wait 35s")
	})
}
