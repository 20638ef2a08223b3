package cut_test

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cut"
	"kagami/messages"
	"kagami/messages/txns"
)

// script turns arbitrary bytes into inputs of a tracker. The values are small, so that they often refer to each other.
type script []byte

func (s *script) next(n int) int {
	if len(*s) == 0 {
		return 0
	}
	b := (*s)[0]
	*s = (*s)[1:]
	return int(b) % n
}

func (s *script) offset() int64 {
	n := s.next(32)
	extremes := []int64{-1, math.MinInt64, math.MaxInt64}
	if n >= 29 {
		return extremes[n-29]
	}
	return int64(n)
}

func (s *script) partition() messages.TopicPartition {
	topics := []string{
		"a", "a", "b", messages.ConsumerOffsetsTopic, messages.ConsumerOffsetsTopic, messages.TransactionStateTopic,
	}
	return messages.TopicPartition{Topic: topics[s.next(len(topics))], Partition: int32(s.next(2))}
}

func (s *script) commits() (out []cut.Commit) {
	for range s.next(3) {
		out = append(out, cut.Commit{
			At: s.offset(), Group: string(rune('g' + s.next(2))), Input: s.partition(),
			Offset: cut.Offset{Value: s.offset()},
		})
	}
	return out
}

func (s *script) report() cut.Report {
	r := cut.Report{Joined: s.next(2) == 0, CleanAt: int64(s.next(2)), End: s.offset(), Commits: s.commits()}
	for range s.next(3) {
		r.Runs = append(r.Runs, cut.Run{
			Producer: int64(s.next(2)), First: s.offset(), End: s.offset(), Marker: s.offset(),
			Epoch: int16(s.next(4) / 3), Committed: s.next(4) > 0, Commits: s.commits(),
		})
	}
	return r
}

func (s *script) transaction() txns.Record {
	statuses := []txns.Status{
		txns.PrepareCommit, txns.CompleteCommit, txns.PrepareCommit, txns.CompleteCommit, txns.PrepareAbort,
		txns.CompleteAbort, txns.Ongoing, -1,
	}
	r := txns.Record{ID: string(rune('t' + s.next(2)))}
	if s.next(16) > 0 {
		r.State = &txns.State{
			Producer: txns.Producer{ID: int64(s.next(2)), Epoch: int16(s.next(4) / 3)},
			Status:   statuses[s.next(len(statuses))], Version: txns.Version(s.next(3)),
		}
		for range s.next(4) {
			r.State.Partitions = append(r.State.Partitions, s.partition())
		}
	}
	return r
}

// play feeds a script to a tracker, which it replaces after an error.
func play(t *testing.T, s script) {
	t.Helper()
	now := int64(0)
	txnLogs := s.next(3)
	dropped := map[messages.TopicPartition]bool{}
	start := func() *cut.Tracker {
		return cut.NewTracker(make([]int64, txnLogs), []int64{0}, func(tp messages.TopicPartition) bool {
			return !dropped[tp]
		})
	}
	tracker := start()
	for len(s) > 0 {
		switch n := s.next(32); {
		case n < 12 && txnLogs > 0:
			tracker.AddTransaction(int32(s.next(txnLogs)), s.offset(), s.transaction())
		case n < 18:
			tracker.AddReport(s.partition(), s.report())
		case n < 24:
			ends := map[messages.TopicPartition]int64{}
			for range s.next(8) {
				ends[s.partition()] = s.offset()
			}
			now += 1 << s.next(20)
			tracker.AddSweep(now, ends)
		case n == 24:
			dropped[s.partition()] = true
		default:
			result, err := tracker.Advance()
			if err != nil {
				tracker = start()
			}
			for _, name := range result.Waiting {
				require.NotContains(t, result.Point, name)
			}
		}
	}
}

// FuzzTracker checks that no input makes a tracker panic or loop forever, and that a waiting topic has no point.
func FuzzTracker(f *testing.F) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 100 {
		seed := make([]byte, 2000)
		for i := range seed {
			seed[i] = byte(rng.Uint32())
		}
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, data []byte) { play(t, data) })
}
