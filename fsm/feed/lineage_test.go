package feed

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
)

func testBatch(offset int64, epoch int32) []byte {
	b := batch.Single(1, nil, nil)
	batch.SetOffsetAndEpoch(b, offset, epoch)
	return b
}

type lineage = []messages.EpochStart

func TestExtendLineage(t *testing.T) {
	l := ExtendLineage(nil, 1, 0, 0)
	l = ExtendLineage(l, 3, 100, 0)
	require.Equal(t, lineage{{Epoch: 1}, {Epoch: 3, Start: 80}, {Epoch: 5, Start: 80}}, ExtendLineage(l, 5, 80, 0),
		"a truncation ends the later epochs too")
	require.Equal(t, lineage{{Epoch: 1}, {Epoch: 3, Start: 100}, {Epoch: 5, Start: 200}}, ExtendLineage(l, 5, 200, 100))
	require.Equal(t, lineage{{Epoch: 3, Start: 100}, {Epoch: 5, Start: 200}}, ExtendLineage(l, 5, 200, 101))
}

func TestBatchesGetTheEpochsOfTheLineage(t *testing.T) {
	p := messages.TargetPartition{Lineage: lineage{{Epoch: 1}, {Epoch: 3, Start: 8}, {Epoch: 5, Start: 8}}}
	got, _, err := Rewrite(p, slices.Concat(testBatch(7, 20), testBatch(8, 20)))
	require.NoError(t, err)
	require.Equal(t, slices.Concat(testBatch(7, 1), testBatch(8, 5)), got)
}

func TestDiverges(t *testing.T) {
	l := lineage{{Epoch: 3, Start: 40}, {Epoch: 5, Start: 100}, {Epoch: 8, Start: 105}}
	for name, row := range map[string]struct {
		host Position
		want []int64 // the epoch and its end
	}{
		"current epoch":                {Position{Offset: 500, LastEpoch: 8}, nil},
		"within an earlier epoch":      {Position{Offset: 100, LastEpoch: 3}, nil},
		"beyond an earlier epoch":      {Position{Offset: 101, LastEpoch: 3}, []int64{3, 100}},
		"a marker in its own epoch":    {Position{Offset: 101, LastEpoch: 6}, []int64{5, 105}},
		"older than the lineage":       {Position{Offset: 30, LastEpoch: 1}, nil},
		"older, with a truncated tail": {Position{Offset: 60, LastEpoch: 1}, []int64{1, 40}},
		"empty at the local start":     {Position{Offset: 50, LastEpoch: messages.NoEpoch}, nil},
		"empty above the local start":  {Position{Offset: 60, LastEpoch: messages.NoEpoch}, []int64{0, 50}},
	} {
		t.Run(name, func(t *testing.T) {
			var got []int64
			if epoch, end, diverges := Diverges(l, row.host, 50); diverges {
				got = []int64{int64(epoch), end}
			}
			require.Equal(t, row.want, got)
		})
	}
}

func allLive() map[int32]int64 { return map[int32]int64{1: 0, 2: 0, 3: 0} }

func TestNoBrokerThatLacksCommittedRecordsCanBeElected(t *testing.T) {
	now := time.Unix(1000, 0)
	isr := ISR{Members: []int32{1, 2}, Live: allLive()}
	l := NewLeader(10, 10, now)
	l.Fetched(1, 50, isr, now)
	require.EqualValues(t, 10, l.HighWatermark(), "broker 2 has not fetched")
	l.Fetched(2, 40, isr, now)
	l.Fetched(3, 39, isr, now)
	_, changed := l.NextISR(isr, math.MaxInt64, now)
	require.False(t, changed, "broker 3 is below the high watermark")

	l.Fetched(3, 45, isr, now)
	members, changed := l.NextISR(isr, math.MaxInt64, now)
	require.True(t, changed)
	require.Equal(t, []int32{1, 2, 3}, members)
	l.Fetched(2, 50, isr, now)
	require.EqualValues(t, 45, l.HighWatermark(), "the controller may have added broker 3")

	isr.Live[3]++ // it has restarted, so the controller rejects the request
	l.Fetched(2, 50, isr, now)
	require.EqualValues(t, 50, l.HighWatermark())
	_, changed = l.NextISR(isr, math.MaxInt64, now)
	require.False(t, changed)
}

func TestLaggingBrokersLeaveTheISRExceptTheLast(t *testing.T) {
	now := time.Unix(1000, 0)
	isr := ISR{Members: []int32{1, 2, 3}, Live: allLive()}
	l := NewLeader(0, 0, now)
	for second := range int64(LagMax/time.Second) + 2 {
		now = now.Add(time.Second)
		l.Fetched(1, 100*second+100, isr, now)
		l.Fetched(2, 100*second+50, isr, now) // behind, but it keeps up
		l.Fetched(3, 0, isr, now)
	}
	members, changed := l.NextISR(isr, math.MaxInt64, now)
	require.True(t, changed)
	require.Equal(t, []int32{1, 2}, members)
	require.Zero(t, l.HighWatermark(), "broker 3 can be elected until the controller has removed it")
	require.False(t, l.Silent(now))

	now = now.Add(LagMax)
	_, changed = l.NextISR(isr, math.MaxInt64, now)
	require.False(t, changed)
	require.True(t, l.Silent(now))
}

func TestBrokerJoinsAnEmptyISROnlyWithEverythingThatWasServed(t *testing.T) {
	now := time.Unix(1000, 0)
	isr := ISR{Live: allLive()}
	l := NewLeader(10, 90, now)
	l.Fetched(1, 89, isr, now)
	_, changed := l.NextISR(isr, math.MaxInt64, now)
	require.False(t, changed)
	l.Fetched(1, 90, isr, now)
	members, _ := l.NextISR(isr, math.MaxInt64, now)
	require.Equal(t, []int32{1}, members)
}
