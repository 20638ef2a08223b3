package handback

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/fetch/target"
	"kagami/fsm/handback"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/logtest"
)

func TestComparisonToleratesOnlyCompaction(t *testing.T) {
	at := func(offset int64, value string) []byte {
		b := batch.Single(0, []byte("key"), []byte(value))
		batch.SetOffsetAndEpoch(b, offset, 1)
		return b
	}
	ours := slices.Concat(at(0, "a"), at(1, "b"), at(2, "c"))
	const differs = -1
	for _, tc := range []struct {
		name                     string
		theirs                   []byte
		wantPlain, wantCompacted int64
	}{
		{"equal", ours, 3, 3},
		{"incomplete last batch", ours[:len(ours)-1], 2, 2},
		{"missing batch", slices.Concat(at(0, "a"), at(2, "c")), differs, 3},
		{"other record", slices.Concat(at(0, "a"), at(1, "x")), differs, differs},
		{"nothing yet", nil, 0, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			for compacted, want := range map[bool]int64{false: tc.wantPlain, true: tc.wantCompacted} {
				next, err := compareBatches(ours, tc.theirs, compacted)
				if err != nil {
					next = differs
				}
				require.Equal(t, want, next, "compacted: %t", compacted)
			}
		})
	}
}

func TestNoGroupSkipsCopiedRecords(t *testing.T) {
	kept, whole := messages.TopicPartition{Topic: "kept"}, messages.TopicPartition{Topic: "whole"}
	partitions := map[messages.TopicPartition]messages.HandbackPartition{
		kept:  {End: 200, Divergence: messages.Divergence{DivergedAt: 100, SaveFrom: 100, CopyFrom: 100}},
		whole: {End: 200, Divergence: messages.Divergence{DivergedAt: 100, SaveFrom: 150}},
	}
	group := func(name string, tp messages.TopicPartition, offset int64) groupOffsets {
		return groupOffsets{Name: name, Offsets: []target.GroupOffset{{TopicPartition: tp, Offset: offset}}}
	}
	running := groupOffsets{Name: "running", Active: true}
	theirs := map[string]groupOffsets{"running": running}
	for _, g := range []groupOffsets{group("below", kept, 50), group("in-tail", kept, 120), group("moved", kept, 130), group("old-epoch", whole, 50)} {
		theirs[g.Name] = g
	}
	local := []groupOffsets{group("moved", kept, 110), group("past-markers", kept, 201), group("running", kept, 5)}
	running.Offsets = local[2].Offsets
	commits, named := bothGroups{local, theirs}.merge(partitions)
	require.Equal(t, []groupOffsets{
		group("in-tail", kept, 100), group("moved", kept, 110), group("old-epoch", whole, 50), group("past-markers", kept, 200), running,
	}, commits)
	require.Equal(t, []string{"below", "in-tail", "old-epoch"}, named)
}

func TestOffsetsOnKagamiWin(t *testing.T) {
	first, second, other := messages.TopicPartition{Topic: "t"}, messages.TopicPartition{Topic: "t", Partition: 1}, messages.TopicPartition{Topic: "u"}
	// The logs diverge at 100, and the target's have expired up to 150.
	p := messages.HandbackPartition{End: 300, Divergence: messages.Divergence{DivergedAt: 100, SaveFrom: 150}}
	partitions := map[messages.TopicPartition]messages.HandbackPartition{first: p, second: p, other: p}
	type offsets = map[messages.TopicPartition]int64
	for _, tc := range []struct {
		name               string
		ours, theirs, want offsets
		share, named       bool
	}{
		{name: "only on the target, beyond the divergence", theirs: offsets{first: 150}, want: offsets{first: 100}, named: true},
		{name: "only on the target, before the divergence", theirs: offsets{first: 70}, want: offsets{first: 70}, named: true},
		{name: "continued on the target", ours: offsets{first: 20}, theirs: offsets{first: 70}, want: offsets{first: 20}},
		{name: "rewound on the target", ours: offsets{first: 20}, theirs: offsets{first: 5}, want: offsets{first: 20}},
		{name: "expired on the target", ours: offsets{first: 20}, want: offsets{first: 20}},
		{name: "another partition on the target", ours: offsets{first: 20}, theirs: offsets{second: 70}, want: offsets{first: 20, second: messages.NoOffset}},
		{name: "another topic on the target", ours: offsets{first: 20}, theirs: offsets{other: 70}, want: offsets{first: 20, other: 70}, named: true},
		{name: "share group", ours: offsets{first: 20}, theirs: offsets{first: 70, second: 70}, want: offsets{first: 20, second: 70}, share: true, named: true},
	} {
		group := func(in offsets) groupOffsets {
			g := groupOffsets{Name: "g", Share: tc.share}
			for _, tp := range []messages.TopicPartition{first, second, other} {
				if offset, ok := in[tp]; ok {
					g.Offsets = append(g.Offsets, target.GroupOffset{TopicPartition: tp, Offset: offset})
				}
			}
			return g
		}
		commits, named := bothGroups{[]groupOffsets{group(tc.ours)}, map[string]groupOffsets{"g": group(tc.theirs)}}.merge(partitions)
		require.Equal(t, []groupOffsets{group(tc.want)}, commits, tc.name)
		require.Equal(t, tc.named, len(named) > 0, tc.name)
	}
}

func TestPurgedInputIsCopiedAgain(t *testing.T) {
	tp := messages.TopicPartition{Topic: "t"}
	group := func(offset int64) groupOffsets {
		return groupOffsets{Name: "g", Offsets: []target.GroupOffset{{TopicPartition: tp, Offset: offset}}}
	}
	for _, tc := range []struct {
		name         string
		ours, theirs int64
		want         bool
	}{
		{"consumed only on the target", 20, 50, true},
		{"consumed on both clusters", 50, 70, false},
		{"abandoned", 20, 20, false},
	} {
		both := bothGroups{[]groupOffsets{group(tc.ours)}, map[string]groupOffsets{"g": group(tc.theirs)}}
		require.Equal(t, tc.want, both.findPurged(map[messages.TopicPartition]target.Offsets{tp: {Start: 50}})[tp], tc.name)
	}
}

func TestDivergenceDoesNotDependOnWhatTheTargetStillHas(t *testing.T) {
	from := func(start int64) target.Offsets { return target.Offsets{Start: start, End: 200} }
	for _, tc := range []struct {
		name       string
		req        inspectRequest
		localStart int64
		prefix     fetch.Prefix
		want       [3]int64 // DivergedAt, SaveFrom and CopyFrom
	}{
		{"common prefix", inspectRequest{Target: from(50)}, 0, fetch.Prefix{End: 100, Proven: true}, [3]int64{100, 100, 100}},
		{"expired beyond the divergence", inspectRequest{Target: from(150)}, 0, fetch.Prefix{End: 100}, [3]int64{100, 150, 0}},
		{"expired records are wanted back", inspectRequest{Target: from(50), Refill: true}, 0, fetch.Prefix{End: 100, Proven: true}, [3]int64{100, 100, 0}},
		{"compacted and trimmed here", inspectRequest{Target: from(0), Compacted: true}, 30, fetch.Prefix{End: 100, Proven: true}, [3]int64{100, 0, 0}},
		{"replaced by an aborted handback", inspectRequest{Target: from(0), DivergedAt: 100}, 0, fetch.Prefix{}, [3]int64{100, 0, 0}},
	} {
		d := diverge(tc.req, tc.localStart, tc.prefix, []failover{{start: 100, reset: 100}})
		require.Equal(t, tc.want, [3]int64{d.DivergedAt, d.SaveFrom, d.CopyFrom}, tc.name)
	}
}

func TestFailoverIsFoundWithoutMarker(t *testing.T) {
	log := logtest.NewLog(t)
	add := func(epoch int32, batches ...[]byte) {
		for _, b := range batches {
			batch.SetOffsetAndEpoch(b, log.End(), epoch)
			_, err := log.Append(b, persistence.AppendOptions{})
			require.NoError(t, err)
		}
	}
	records := func() []byte { return logtest.Build(logtest.Spec{Count: 10}) }
	// copyPlan returns CopyFrom and RemapFrom for a target that has the records below shared.
	copyPlan := func(stopEpoch int32, shared int64) [2]int64 {
		failovers, err := findFailovers(log, stopEpoch)
		require.NoError(t, err)
		d := diverge(inspectRequest{Target: target.Offsets{End: 100}}, 0, fetch.Prefix{End: shared, Proven: true}, failovers)
		return [2]int64{d.CopyFrom, d.RemapFrom}
	}
	add(3, records())
	require.Equal(t, [2]int64{10, 10}, copyPlan(15, 10), "nothing was written after the stop")
	add(16, records())
	require.Equal(t, [2]int64{10, 10}, copyPlan(15, 10))
	require.Equal(t, [2]int64{4, 10}, copyPlan(15, 4), "the target has lost mirrored records")
	require.Equal(t, [2]int64{0, 0}, copyPlan(0, 10), "the partition was never mirrored")

	add(30, batch.AbortMarker(7, 0, 0, 0), batch.MirrorPIDReset(30, 0, "source"), records())
	require.Equal(t, [2]int64{20, 21}, copyPlan(30, 20), "ABORT markers keep their producer IDs")
	require.Equal(t, [2]int64{20, 21}, copyPlan(45, 20), "an earlier failover is found by its marker")
	require.Equal(t, [2]int64{0, 0}, copyPlan(30, 10), "an earlier failover without a marker must not leave producer IDs unchanged")
}

func TestTailHasOnlyBatchesThatThisClusterLacks(t *testing.T) {
	const hostEpoch, localEpoch, copyEpoch, producer = 1, 2, 3, 5
	place := func(b []byte, offset int64, epoch int32) []byte {
		batch.SetOffsetAndEpoch(b, offset, epoch)
		return b
	}
	record := func(offset int64, epoch int32, value string) []byte {
		return place(batch.Append(nil, batch.Props{ProducerID: producer, Attributes: batch.AttrTransactional}, batch.Record{Value: []byte(value)}), offset, epoch)
	}
	copied := func(b []byte) []byte {
		b, err := handback.Rewrite(messages.HandbackPartition{Epoch: copyEpoch}, slices.Clone(b))
		require.NoError(t, err)
		return b
	}
	// Retention has removed offset 9 here, and compaction offset 12.
	local := map[int64][]byte{10: record(10, localEpoch, "a"), 11: place(batch.CommitMarker(producer, 0, 0, 0), 11, localEpoch), 13: record(13, localEpoch, "b")}
	expired, compacted := copied(record(9, localEpoch, "old")), copied(record(12, localEpoch, "old"))
	for _, tc := range []struct {
		name         string
		theirs, want [][]byte
		epochs       []int32
	}{
		{"copies", [][]byte{copied(local[10]), copied(local[11]), copied(local[13])}, nil, nil},
		{"own records after a copy", [][]byte{copied(local[10]), record(13, hostEpoch, "x"), record(14, hostEpoch, "y")}, [][]byte{record(13, hostEpoch, "x"), record(14, hostEpoch, "y")}, nil},
		{"expired copy keeps its marker", [][]byte{expired, copied(local[10]), copied(local[11]), copied(local[13])}, [][]byte{expired, copied(local[11])}, nil},
		{"copy that compaction has replaced", [][]byte{compacted, copied(local[13])}, nil, []int32{copyEpoch}},
		{"own record in a gap", [][]byte{record(12, hostEpoch, "x")}, [][]byte{record(12, hostEpoch, "x")}, []int32{copyEpoch}},
		{"copy of a record that was lost here", [][]byte{record(13, copyEpoch, "x")}, [][]byte{record(13, copyEpoch, "x")}, []int32{copyEpoch}},
	} {
		filter := tailFilter{localOffsets: localOffsets{Start: 10, End: 14}, compactedEpochs: tc.epochs, open: map[int64]bool{}, read: func(offset int64) ([]byte, error) {
			for local[offset] == nil {
				offset++
			}
			return local[offset], nil
		}}
		missing, _, err := filter.missing(slices.Concat(tc.theirs...))
		require.NoError(t, err)
		require.Equal(t, string(slices.Concat(tc.want...)), string(missing), tc.name)
	}
}

func TestShareGroupForgetsAcknowledgementsInTheTail(t *testing.T) {
	tp := messages.TopicPartition{Topic: "t"}
	group := groupOffsets{Name: "g", Share: true, Offsets: []target.GroupOffset{{TopicPartition: tp, Offset: 95}}}
	for end, want := range map[int64][]groupOffsets{100: nil, 120: {group}} {
		p := messages.HandbackPartition{Divergence: messages.Divergence{DivergedAt: 100, SaveFrom: 100, CopyFrom: 100, TargetEnd: end}}
		commits, _ := bothGroups{theirs: map[string]groupOffsets{"g": group}}.merge(map[messages.TopicPartition]messages.HandbackPartition{tp: p})
		require.Equal(t, want, commits)
	}
}
