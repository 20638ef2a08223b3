package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/fsm"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

var planInfo = persistence.Info{
	TopicPartition: messages.TopicPartition{Topic: "t"}, Key: messages.PartitionKey{TopicID: messages.TopicID{1}},
}

// diskLog returns an empty log with a small segment size.
func diskLog(t *testing.T) persistence.Log {
	t.Helper()
	m, err := persistence.Open(t.Context(), t.TempDir(), persistence.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, m.Close()) })
	log, err := m.Create(t.Context(), planInfo, persistence.Config{SegmentBytes: 300})
	require.NoError(t, err)
	return log
}

// fillLog fills a log with batches, each given as {base offset, last offset, leader epoch}.
func fillLog(t *testing.T, log persistence.Log, start int64, batches ...[3]int64) persistence.Log {
	t.Helper()
	for _, b := range batches {
		records := make([]batch.Record, b[1]-b[0]+1)
		for i := range records {
			records[i] = batch.Record{Timestamp: 1000 + int64(i), Value: []byte("value")}
		}
		raw := batch.Append(nil, batch.Plain(), records...)
		batch.SetOffsetAndEpoch(raw, b[0], int32(b[2]))
		_, err := log.Append(raw, persistence.AppendOptions{})
		require.NoError(t, err)
	}
	require.NoError(t, log.RaiseLogStart(start))
	return log
}

// logReplica is a stub Replica that only exposes a log and its offsets.
type logReplica struct {
	Replica
	log persistence.Log
}

func (r logReplica) Log() persistence.Log { return r.log }

func (r logReplica) State() persistence.ReplicaState {
	return persistence.ReplicaState{LogStart: r.log.LogStart(), End: r.log.End()}
}

func TestPlanTruncationClassifiesTheTail(t *testing.T) {
	// The log has data below offset 15, then a COMMIT marker, then the ABORT and MIRROR_PID_RESET
	// markers of a failover.
	log := fillLog(t, diskLog(t), 0, [3]int64{0, 9, 3}, [3]int64{10, 14, 5})
	for i, b := range [][]byte{
		batch.CommitMarker(1, 0, 0, 0), batch.AbortMarker(2, 0, 0, 0), batch.MirrorPIDReset(7, 0, "c"),
	} {
		batch.SetOffsetAndEpoch(b, int64(15+i), []int32{5, 7, 7}[i])
		_, err := log.Append(b, persistence.AppendOptions{})
		require.NoError(t, err)
	}
	for _, tc := range []struct {
		name                    string
		source, own             int32
		prefix                  fetch.Prefix
		want                    messages.RemovalReason
		wantOffset, wantRecords int64
	}{
		{"drill", -1, 5, fetch.Prefix{End: 16, Proven: true}, messages.RemovalStopMarkers, 16, 0},
		{"drill without a comparable batch", -1, 5, fetch.Prefix{End: 18}, messages.RemovalStopMarkers, 16, 0},
		{"source lost a commit", -1, 5, fetch.Prefix{End: 15, Proven: true}, messages.RemovalLocalRecords, 15, 0},
		{"source lost records", -1, 5, fetch.Prefix{End: 10, Proven: true}, messages.RemovalLocalRecords, 10, 5},
		{"unrelated log with equal epochs", -1, -1, fetch.Prefix{End: 18}, messages.RemovalLocalRecords, 0, 15},
		{"failback above the last mirror epoch", 3, -1, fetch.Prefix{End: 18}, messages.RemovalFailback, 10, 5},
		{
			"failback inside the last mirror epoch", 5, 3, fetch.Prefix{End: 10, Proven: true},
			messages.RemovalFailback, 10, 5,
		},
		{"wrong direction", 3, 5, fetch.Prefix{End: 10, Proven: true}, messages.RemovalLocalRecords, 10, 5},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := worker{
				manager: &Manager{config: Config{Source: &fakeSource{prefix: &tc.prefix}}},
				replica: logReplica{log: log},
			}
			plan, err := w.planTruncation(t.Context(),
				StartFacts{Lineage: fsm.Lineage{Source: messages.Epochs{tc.source}, Own: messages.Epochs{tc.own}}})
			require.NoError(t, err)
			require.Equal(t, []any{tc.want, tc.wantOffset, tc.wantRecords}, []any{
				plan.why.Reason, plan.offset, plan.dataRecords,
			})
		})
	}
}

// Without its COMMIT marker, a transaction that a client wrote here is lost, although the source has its records.
func TestPlanTruncationTellsALocalCommitFromThatOfAStop(t *testing.T) {
	const mirrored, local = 5, 7 // leader epochs
	for recordEpoch, want := range map[int32]messages.RemovalReason{
		mirrored: messages.RemovalStopMarkers, local: messages.RemovalLocalRecords,
	} {
		log := fillLog(t, diskLog(t), 0, [3]int64{0, 9, mirrored})
		record := batch.Append(nil, batch.Props{ProducerID: 1, Attributes: batch.AttrTransactional},
			batch.Record{Value: []byte("v")})
		batch.SetOffsetAndEpoch(record, 10, recordEpoch)
		commit := batch.CommitMarker(1, 0, 0, 0)
		batch.SetOffsetAndEpoch(commit, 11, local)
		_, err := log.Append(append(record, commit...), persistence.AppendOptions{})
		require.NoError(t, err)
		w := worker{
			manager: &Manager{config: Config{Source: &fakeSource{prefix: &fetch.Prefix{End: 11, Proven: true}}}},
			replica: logReplica{log: log},
		}
		plan, err := w.planTruncation(t.Context(),
			StartFacts{Lineage: fsm.Lineage{Source: messages.Epochs{-1}, Own: messages.Epochs{mirrored}}})
		require.NoError(t, err)
		require.Equal(t, want, plan.why.Reason)
	}
}

// The log has the offsets 10 to 29. The source has been rewound to offset 20, and begins at 0.
func TestFailbackAfterARewindCopiesAgainOnlyForDeletedRecords(t *testing.T) {
	log := fillLog(t, diskLog(t), 10, [3]int64{0, 9, 3}, [3]int64{10, 19, 3}, [3]int64{20, 29, 3})
	for _, tc := range []struct {
		name                     string
		keepBelow                messages.StartOffsets
		wantOffset, wantLostFrom int64
	}{
		{name: "deleted here", wantOffset: 0, wantLostFrom: 20},
		{name: "left out by the start position", keepBelow: messages.StartOffsets{10}, wantOffset: 20},
		{name: "both", keepBelow: messages.StartOffsets{5}, wantOffset: 5, wantLostFrom: 20},
	} {
		t.Run(tc.name, func(t *testing.T) {
			source := &fakeSource{prefix: &fetch.Prefix{End: 20, Proven: true, SourceEnd: 25}}
			w := worker{manager: &Manager{config: Config{Source: source}}, replica: logReplica{log: log}}
			facts := StartFacts{Rewound: true, KeepBelow: tc.keepBelow}
			facts.Source = messages.Epochs{3}
			plan, err := w.planTruncation(t.Context(), facts)
			require.NoError(t, err)
			require.Equal(t, tc.wantOffset, plan.offset)
			require.Equal(t, tc.wantLostFrom, plan.why.LostFrom)
			require.Contains(t, plan.why.Detail, "from offset 20")
		})
	}
}

func TestTailLeavesOutThePurgedRecordsOfItsFirstBatch(t *testing.T) {
	log := fillLog(t, diskLog(t), 4, [3]int64{0, 9, 3}, [3]int64{10, 19, 3})
	tail, err := scanTail(logReplica{log: log}, 0, 3)
	require.NoError(t, err)
	require.EqualValues(t, 16, tail.dataRecords)
}
