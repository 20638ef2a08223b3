package world

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/fsm"
	"kagami/test/memnet"
	"kagami/test/sample"
	"kagami/test/virtual"
)

// A Java consumer ignores metadata with a lower leader epoch than one that it has seen, in metadata or with a
// committed offset. These tests therefore compare epochs, besides consuming with franz-go.

// electionBurst is how many times the source's leader is lost and elected again. Each time takes two epochs, so the
// source overtakes a copy that does not notice.
const electionBurst = fsm.BumpIncrement

func (s *site) ordersEpoch() int32 {
	detail, _ := s.topic(ordersTopic)
	return detail.Partitions[0].LeaderEpoch
}

// electRepeatedly runs a burst of elections, and calls afterEach once the partition is available again.
func (s *site) electRepeatedly(afterEach func()) {
	detail, _ := s.topic(ordersTopic)
	for range electionBurst {
		s.setLeader(partitionID{detail.ID, 0}, false)
		s.setLeader(partitionID{detail.ID, 0}, true)
		time.Sleep(10 * time.Millisecond)
		afterEach()
	}
}

// ordersLog returns the values in the log, and requires that no batch has a higher epoch than the partition.
func (s *site) ordersLog() (values []string, end kadm.Offset) {
	detail, _ := s.topic(ordersTopic)
	records, _, err := s.fetch(detail, 0, 0, false)
	require.NoError(s.t, err)
	epoch := s.ordersEpoch()
	for _, r := range records {
		require.LessOrEqual(s.t, r.LeaderEpoch, epoch, "offset %d on %s", r.Offset, s)
		values = append(values, string(r.Value))
		end = kadm.Offset{At: r.Offset + 1, LeaderEpoch: r.LeaderEpoch}
	}
	return values, end
}

// requireUsableOffset returns the group's offset, and requires that a Java consumer accepts the metadata after reading
// it.
func (s *site) requireUsableOffset() kadm.Offset {
	committed := s.committedOrders()
	require.LessOrEqual(s.t, committed.LeaderEpoch, s.ordersEpoch(), "the epoch of the group's offset on %s", s)
	return committed
}

var overtakingCases = map[string]struct {
	link    memnet.Link
	records int // written after each election
}{
	"delayed link and idle topic": {memnet.Link{Delay: time.Second}, 0},
	"delayed link and busy topic": {memnet.Link{Delay: time.Second}, 1},
	"cut link and idle topic":     {memnet.Link{Cut: true}, 0},
	"cut link and busy topic":     {memnet.Link{Cut: true}, 1},
}

// overtake impairs the link, and runs elections on A until its leader epoch exceeds B's. The group commits the end of
// A's log with A's newest epoch, which is also the result.
func (w *world) overtake(link memnet.Link, records int) kadm.Offset {
	w.b.impairLink(untilRepaired, link)
	w.a.electRepeatedly(func() { w.a.writeOrders(records) })
	require.Greater(w.t, w.a.ordersEpoch(), w.b.ordersEpoch(), "the source has not overtaken the copy")
	_, end := w.a.ordersLog()
	end.LeaderEpoch = w.a.ordersEpoch()
	w.a.commitOrders(end.At, end.LeaderEpoch)
	return end
}

func TestCopyGetsAheadAgainOfElectionsThatOvertookIt(t *testing.T) {
	for name, c := range sample.Rows(overtakingCases) {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newOrdersWorld(t)
				w.mirrorOrders()
				position := w.overtake(c.link, c.records)
				observe := func(d time.Duration) {
					const step = 250 * time.Millisecond
					for range d / step {
						time.Sleep(step)
						w.b.ordersLog()
						w.b.requireUsableOffset()
					}
				}
				observe(time.Second)
				if c.link.Cut {
					w.endFaults(everyFault)
				}
				// The first response from the source is enough. The periodic metadata refresh would be too late.
				observe(2*c.link.Delay + time.Second/4)
				require.Greater(t, w.b.ordersEpoch(), position.LeaderEpoch)
				observe(5*time.Second + 35*c.link.Delay) // an offset sync and a round
				require.Equal(t, position.At, w.b.requireUsableOffset().At)

				next := w.a.writeOrders(3)
				require.Equal(t, next, w.b.consumeOrders(position), "a consumer that has its position from the source")
				require.Equal(t, next, w.b.consumeOrders(w.b.committedOrders()),
					"a consumer that starts from the copied offset")
			})
		})
	}
}

func TestFailoverAndFailbackAfterElectionsOvertookTheCopy(t *testing.T) {
	for name, c := range sample.Rows(overtakingCases) {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newOrdersWorld(t)
				w.mirrorOrders()
				position := w.overtake(c.link, c.records)
				onSource, _ := w.a.ordersLog()
				w.b.mustRun("failover --yes")
				copied, _ := w.b.ordersLog()
				local := w.b.writeOrders(15) // the log now reaches beyond the position
				all := slices.Concat(copied, local)

				committed := w.b.requireUsableOffset()
				require.LessOrEqual(t, committed.At, int64(len(copied)))
				require.Equal(t, all[committed.At:], w.b.consumeOrders(committed),
					"a consumer that starts from the copied offset")
				require.Equal(t, local, w.b.consumeOrders(position), "a consumer that has its position from the source")
				require.Greater(t, w.b.ordersEpoch(), position.LeaderEpoch,
					"a Java consumer with that position ignores the metadata")

				w.endFaults(everyFault)
				w.a.mustRun("mirror create --mirror %s --mirror-config %s",
					mirrorName, w.writeFile(w.a.mirrorConfigs()...))
				w.a.mustRun("mirror start --topics %s", ordersTopic)
				time.Sleep(5 * time.Second)
				afterFailback, _ := w.a.ordersLog()
				require.Equal(t, all, afterFailback)
				exported := w.a.runQuietly("", "quarantine export --topic "+ordersTopic).out
				for _, value := range onSource[len(copied):] {
					require.Contains(t, exported, `"`+value+`"`)
				}
			})
		})
	}
}
