package feed

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cut"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence/metadata"
)

// logOf returns one batch for each letter. A digit is a marker, and an upper-case letter a record, of the target's own
// epoch 2. A space is an offset that compaction has removed.
func logOf(text string) (batches [][]byte) {
	for offset, letter := range []byte(text) {
		b := batch.Append(nil, batch.Plain(), batch.Record{Value: []byte{letter}})
		epoch := int32(1)
		if letter >= '0' && letter <= '9' {
			b = batch.AbortMarker(7, 0, 0, 0)
		}
		if letter < 'a' {
			epoch = 2
		}
		batch.SetOffsetAndEpoch(b, int64(offset), epoch)
		if letter == ' ' {
			b = nil
		}
		batches = append(batches, b)
	}
	return batches
}

// logPair is a local log and that of a host.
type logPair struct {
	Comparison
	local LocalReader
	host  HostLog
}

func pairOf(local, host string, compacted bool) logPair {
	stored := messages.TargetPartition{Lineage: []messages.EpochStart{{Epoch: 1}}}
	return logPair{
		Comparison: Comparison{
			Stored: stored, compacted: compacted, Log: Log{LocalLog: LocalLog{End: int64(len(local))}},
		},
		local: func(offset int64) ([]byte, error) { return slices.Concat(logOf(local)[offset:]...), nil },
		host: HostLog{
			End: int64(len(host)), Read: func(offset int64, _ int32) ([]byte, error) {
				return slices.Concat(logOf(host)[offset:]...), nil
			},
		},
	}
}

func (p logPair) prefix() (Prefix, error) { return p.commonPrefix(p.local, p.host) }

func TestCommonPrefixWithABrokerOfTheTarget(t *testing.T) {
	const own = -1
	for _, row := range []struct {
		local, host string
		compacted   bool
		want        int64
	}{
		{"abc", "", false, 0},
		{"abcdef", "abcd", false, 4},
		{"abc", "abcdef", false, 3},
		{"abcxyzxyz", "abcdefg", false, 3},
		{"xyz", "abc", false, 0},
		{"abcdef", "abc12", false, 3},
		{"abxdef", "abc12", false, 2},
		{"abcdef", "abcX", false, own},
		{"abcdef", "abcX12", false, own},
		{"a  de", "abc", true, 3},
		{"abcde", "a  d1", true, 4},
		{"abcxy", "a  de", true, 0}, // its cleaner may have removed b in favor of d
	} {
		got, err := pairOf(row.local, row.host, row.compacted).prefix()
		if row.want == own {
			require.ErrorIs(t, err, errOwnRecords, "%+v", row)
			continue
		}
		require.NoError(t, err, "%+v", row)
		require.Equal(t, row.want, got.end, "%+v", row)
		require.Equal(t, row.compacted && row.want == 0, got.refills, "%+v", row)
	}
}

func TestFailedReadIsNoDifference(t *testing.T) {
	failure := errors.New("timeout")
	c := pairOf("abc", "abc", false)
	c.local = func(int64) ([]byte, error) { return nil, failure }
	_, err := c.prefix()
	require.ErrorIs(t, err, failure)

	c = pairOf("abc", "abc", false)
	c.host.Read = func(int64, int32) ([]byte, error) { return nil, nil }
	_, err = c.prefix()
	require.Error(t, err)
}

func TestTargetTrailsAtTheConsistentPoint(t *testing.T) {
	const earlier, atPoint, end = 20, 30, 50
	fed := &metadata.Target{Target: messages.Target{ID: "1", Phase: messages.TargetFeeding}}
	removed := &metadata.Target{Target: messages.Target{ID: "1", Phase: messages.TargetRemoving}}
	mirrored := &metadata.Topic{Name: "t", Mirror: "m", Desired: messages.DesiredActive}
	moving := &metadata.Topic{Name: "t", Mirror: "m", Desired: messages.DesiredStopped, Move: fed.Move()}
	point := cut.Ends{"t": {At: 5, Partitions: map[int32]int64{0: atPoint}}}
	for name, row := range map[string]struct {
		h        *metadata.Target
		t        *metadata.Topic
		writable bool
		point    cut.Ends
		err      error
		want     int64
	}{
		"no point":         {h: fed, t: mirrored, want: end},
		"a point":          {h: fed, t: mirrored, point: point, want: atPoint},
		"unreadable point": {h: fed, t: mirrored, err: messages.ErrNotCoordinator, want: earlier},
		"during the stop":  {h: fed, t: moving, want: earlier},
		"after the stop":   {h: fed, t: moving, writable: true, want: end},
		"writable here": {
			h: removed, t: &metadata.Topic{Mirror: "m", Desired: messages.DesiredStopped},
			writable: true, want: earlier,
		},
	} {
		logs := &Logs{Of: map[messages.TopicPartition]Log{{Topic: row.t.Name}: {Limit: earlier}}}
		got := Limiter{Earlier: logs, Stored: row.h, Point: row.point, PointErr: row.err}.Limit(row.t, 0, LocalLog{
			End: end, Writable: row.writable,
		})
		require.Equal(t, row.want, got.Limit, name)
		require.Equal(t, name == "after the stop", got.Final, name)
	}
}

func TestBatchesThatTheLineageHasReplacedAreNotKept(t *testing.T) {
	c := pairOf("abcde", "abcde", false)
	c.Stored.Lineage = append(c.Stored.Lineage, messages.EpochStart{Epoch: 3, Start: 2})
	got, err := c.prefix()
	require.NoError(t, err)
	require.EqualValues(t, 2, got.end)
}

func TestReadBackStaysWithTheBrokerThatDiffers(t *testing.T) {
	const none = -1
	r := readBack{turns: 1}
	all := []int32{1, 2, 3}
	choose := func(replicas, inSync []int32, differs bool) int32 {
		if host, ok := r.chooseHost(replicas, inSync, differs); ok {
			return host
		}
		return none
	}
	require.EqualValues(t, 2, choose(all, all, false))
	require.EqualValues(t, 2, choose(all, []int32{2, 3}, true), "another broker restarts")
	require.EqualValues(t, none, choose(all, []int32{1, 3}, true), "it restarts itself")
	require.EqualValues(t, 3, choose([]int32{1, 3, 4}, []int32{1, 3}, true), "its replica was replaced")
}

// Kafka returns a whole batch for each header, which can be a MB.
func TestSearchReadsLittleOfALongLogWithAShortTail(t *testing.T) {
	const batches, batchRecords = 1 << 16, 100
	for tail, readsMax := range map[int64]int{0: 1, 1: 2, 3: 6, 40: 13, batches / 2: 25, batches: 25} {
		reads := 0
		host := HostLog{End: batches * batchRecords, Read: func(offset int64, _ int32) ([]byte, error) {
			reads++
			b := batch.Append(nil, batch.Plain(), make([]batch.Record, batchRecords)...)
			batch.SetOffsetAndEpoch(b, offset-offset%batchRecords, 1)
			return b, nil
		}}
		want := host.End - tail*batchRecords
		found, err := host.search(host.End, func(h batch.Header) (bool, error) { return h.BaseOffset < want, nil })
		require.NoError(t, err)
		require.Equal(t, want, found.end)
		require.LessOrEqual(t, reads, readsMax, "with a tail of %d batches", tail)
	}
}
