package jumps

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
)

// reader reads a log that has a record at every offset outside its jumps.
func reader(log Set) func(int64) ([]byte, error) {
	return func(offset int64) ([]byte, error) {
		for _, j := range log {
			if j.From <= offset && offset < j.To {
				_, empty, marker, err := batch.Next(batch.OffsetJump(j.From, j.To, 0, 0, "source"))
				if offset == j.From {
					return empty, err
				}
				return marker, err
			}
		}
		return nil, nil
	}
}

func TestSearchFindsEveryJumpFromAnyOffset(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		records := func() int64 { return []int64{0, 1, Stride, rng.Int64N(50_000)}[rng.IntN(4)] }
		var log Set
		end := records()
		total := end
		for range 1 + rng.IntN(4) {
			j := messages.OffsetJump{From: end, To: end + 9900 + records()}
			log = append(log, j)
			end = j.To + records()
			total += end - j.To
		}
		require.Equal(t, total, Find(0, end, 100, reader(log)).Distance(0, end), log)
		for _, from := range []int64{log[0].From, log[0].From + 1, log[0].To - 1, rng.Int64N(end), end} {
			require.Equal(t, log.Distance(from, end), Find(from, end, 100, reader(log)).Distance(from, end),
				"%v from %d", log, from)
		}
	}
}

func TestShortSearchFindsTheJumpsNearBothEnds(t *testing.T) {
	const end = 1_000_000_000
	log := Set{{From: 155, To: 10_155}, {From: end - 10_020, To: end - 20}, {From: end / 2, To: end/2 + 10_000}}
	require.ElementsMatch(t, log[:2], Find(0, end, 8, reader(log)))
}

func TestRecordBeforeAGapCounts(t *testing.T) {
	found := Find(0, 20_000, 100, func(offset int64) ([]byte, error) {
		if offset == 0 {
			return batch.Single(0, nil, nil), nil
		}
		return batch.GapEnd(1, 20_000, 0, 0), nil
	})
	require.EqualValues(t, 1, found.Distance(0, 20_000))
}
