package partition

import (
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/groups"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// mirrorBatches returns a node that has mirrored the batches, at consecutive offsets apart from the holes of jumps.
func mirrorBatches(t *testing.T, batches ...[]byte) *node {
	t.Helper()
	n := newNode(t, t.TempDir(), freshImage(t, messages.DesiredActive))
	sink := n.awaitFetching().Sink
	for h, b, rest, err := batch.Next(slices.Concat(batches...)); err == nil; h, b, rest, err = batch.Next(rest) {
		batch.SetOffsetAndEpoch(b, sink.State().End+h.Hole(), 0)
		_, err := sink.AppendMirror(t.Context(), sink.State().End, b)
		require.NoError(t, err)
	}
	return n
}

func (n *node) stopWith(stop messages.TopicStop) {
	stop.At = 1
	n.applyRecords(metadata.TopicStopRecord(n.image.Topic("t").ID, stop))
	n.setDesired(messages.DesiredStopped)
	n.awaitState(messages.StateStopped)
}

func producedBatch(attributes int16) []byte {
	return batch.Append(nil, batch.Props{Attributes: attributes, ProducerID: 5},
		batch.Record{Timestamp: time.Now().UnixMilli()})
}

func TestRepeatedStopMakesOneOffsetJump(t *testing.T) {
	const size = 500
	record := batch.Single(1, nil, nil)
	jump := batch.OffsetJump(0, size, 0, 1, "source")
	for name, tc := range map[string]struct {
		mirrored, earlier []byte // earlier is from an interrupted attempt
		want              messages.OffsetJump
	}{
		"first attempt":          {mirrored: record, want: messages.OffsetJump{From: 1, To: 10_001}},
		"the source's jump":      {mirrored: jump, want: messages.OffsetJump{From: size, To: size + 10_000}},
		"half the source's jump": {mirrored: jump[:batch.HeaderSize], want: messages.OffsetJump{From: 2, To: 10_001}},
		"torn append": {
			mirrored: record, earlier: jump[:batch.HeaderSize], want: messages.OffsetJump{From: 3, To: 10_001},
		},
		"STOPPED not stored": {mirrored: record, earlier: jump, want: messages.OffsetJump{From: 1, To: 1 + size}},
	} {
		t.Run(name, func(t *testing.T) {
			n := mirrorBatches(t, tc.mirrored)
			if tc.earlier != nil {
				_, err := n.replica().SetMode(t.Context(), messages.ModeSealed)
				require.NoError(t, err)
				_, err = n.replica().AppendInternal(t.Context(), slices.Clone(tc.earlier))
				require.NoError(t, err)
			}
			n.stopWith(messages.TopicStop{Failover: true, OffsetJump: true})
			log := n.replica().Log()
			require.Equal(t, tc.want, n.status().Progress.Jump)
			require.Equal(t, tc.want.To, log.End())
			require.Equal(t, tc.want.To, n.skipped.Load().To)
			require.Positive(t, log.EpochForOffset(tc.want.From), "the stop's epoch begins before the hole")

			var previous batch.Header
			require.NoError(t, visitRange(log, 0, log.End(), func(h batch.Header, control []byte) error {
				require.True(t, !previous.BeginsJump() ||
					(isPIDReset(h, control) && h.MaxTimestamp == previous.MaxTimestamp), "offset %d", h.BaseOffset)
				previous = h
				return nil
			}))
		})
	}
}

// The source is lost before the logs have been compared. Applications may have read further there.
func TestFailoverThatInterruptsAStartMakesAnOffsetJump(t *testing.T) {
	const firstEnd = 10_001
	failover := messages.TopicStop{Failover: true, OffsetJump: true}
	for name, tc := range map[string]struct {
		afterReturn             bool
		written, wantWritesFrom int64
	}{
		"after a return":  {afterReturn: true, written: 3, wantWritesFrom: 20_009},
		"local records":   {written: 3, wantWritesFrom: firstEnd},
		"no local record": {wantWritesFrom: 20_001},
	} {
		t.Run(name, func(t *testing.T) {
			n := mirrorBatches(t, batch.Single(1, nil, nil))
			lag := n.awaitFetching().Lag
			lag.Update(time.Now(), func(p *messages.Progress) {
				p.CompleteAt = 1
				p.CoveredAt = 1
			})
			n.stopWith(failover)
			for range tc.written {
				_, err := n.replica().AppendInternal(t.Context(), batch.Single(1, nil, nil))
				require.NoError(t, err)
			}
			want := messages.OffsetJump{From: firstEnd + tc.written, To: firstEnd + tc.written + 10_000}

			n.source.set(func(s *fakeSource) { s.hang = true })
			start := metadata.TopicStart{AfterReturn: tc.afterReturn}
			n.applyRecords(metadata.TopicStartRecord(n.image.Topic("t").ID, start))
			n.setDesired(messages.DesiredActive)
			n.awaitState(messages.StateLogTruncation)
			if tc.afterReturn { // a round has seen the source's end
				lag.Update(time.Now(), func(p *messages.Progress) {
					p.SourceOffset = want.From + 5
					p.SeenAt = time.Now().UnixMilli()
				})
				want.To += 5
				require.EqualValues(t, 5, n.partitions.Get(tp0).Health(time.Now()).SeenLag)
			}
			require.Equal(t, want, n.partitions.Get(tp0).PlanJump(time.Now()))

			n.stopWith(failover)
			progress := n.status().Progress
			require.Equal(t, want, progress.Jump)
			require.Equal(t, want.To, n.replica().Log().End())
			require.Equal(t, tc.wantWritesFrom, progress.LocalWritesFrom)
			require.Equal(t, tc.afterReturn, progress.CoveredAt == 0, "the previous stop's window")
			if tc.afterReturn {
				require.EqualValues(t, 5, progress.Lag())
			}
		})
	}
}

func TestFailoverMovesTheGroupsBehindTheLastDataRecord(t *testing.T) {
	record := batch.Single(1, nil, nil)
	transactional := producedBatch(batch.AttrTransactional)
	failover := messages.TopicStop{Failover: true, OffsetJump: true}
	for name, tc := range map[string]struct {
		mirrored [][]byte
		stop     messages.TopicStop
		from, to int64 // both 0 if no group is moved
	}{
		"plain records":       {[][]byte{record, record}, failover, 2, 10_002},
		"empty log":           {nil, failover, 0, 10_000},
		"committed":           {[][]byte{transactional, batch.CommitMarker(5, 0, 0, 1)}, failover, 1, 10_002},
		"aborted":             {[][]byte{record, transactional, batch.AbortMarker(5, 0, 0, 1)}, failover, 2, 10_003},
		"aborted by the stop": {[][]byte{record, transactional}, failover, 2, 10_002},
		"an earlier jump":     {[][]byte{record, batch.OffsetJump(1, 501, 0, 1, "source")}, failover, 1, 10_501},
		"exempt":              {[][]byte{producedBatch(0)}, messages.TopicStop{Failover: true}, 1, 2},
		"exempt, no marker":   {mirrored: [][]byte{record}, stop: messages.TopicStop{Failover: true}},
		"the KIP's stop":      {mirrored: [][]byte{producedBatch(0)}},
	} {
		t.Run(name, func(t *testing.T) {
			n := mirrorBatches(t, tc.mirrored...)
			n.stopWith(tc.stop)
			var want *groups.MarkerRange
			if tc.to > 0 {
				want = &groups.MarkerRange{
					TopicPartition: tp0, From: tc.from, To: tc.to,
					LeaderEpoch: n.replica().Log().LatestEpoch(), StoppedAt: 1,
				}
			}
			require.Equal(t, want, n.skipped.Load())
			require.Equal(t, want != nil, n.status().StopRecord().GroupsUnmoved,
				"a failure is reported, and does not fail the stop")
		})
	}
}

func TestSwitchoverMarksOnlyLogsWithTransactionsOrLag(t *testing.T) {
	for name, tc := range map[string]struct {
		mirrored     []byte
		sourceOffset int64
		markers      int64
	}{
		"idempotent": {producedBatch(0), 1, 0},
		"behind":     {producedBatch(0), 2, 1},
		"transactional": {
			slices.Concat(producedBatch(batch.AttrTransactional), batch.CommitMarker(5, 0, 0, time.Now().UnixMilli())),
			2, 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := mirrorBatches(t, tc.mirrored)
			end := n.replica().Log().End()
			n.awaitFetching().Lag.Update(time.Now(), func(p *messages.Progress) {
				p.SourceOffset = tc.sourceOffset
				p.SeenAt = 1
			})
			n.stopWith(messages.TopicStop{Switchover: true})
			require.Equal(t, end+tc.markers, n.replica().Log().End())
			require.Nil(t, n.skipped.Load())
		})
	}
}

// watchedReplica notes that its log is asked for, and ends the goroutine that does so.
type watchedReplica struct {
	idleReplica
	isRead atomic.Bool
}

func (r *watchedReplica) Log() persistence.Log {
	r.isRead.Store(true)
	runtime.Goexit()
	return nil
}

func TestEndOfStopReadsNoLogWithoutADiskSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &Manager{config: Config{Clock: clock.Wall{}, Log: zap.NewNop()}, diskSlots: make(chan struct{}, 1)}
		m.diskSlots <- struct{}{}
		r := &watchedReplica{}
		go worker{manager: m, replica: r}.resetProducers(t.Context())
		synctest.Wait()
		require.False(t, r.isRead.Load())
		<-m.diskSlots
		synctest.Wait()
		require.True(t, r.isRead.Load())
	})
}
