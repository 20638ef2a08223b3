package scripted

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// When appends keep failing, the retry delay grows and the retry count survives a crash. Once the
// retries are exhausted, the partition stays FAILED until --recover. Other partitions on the same
// fetcher are unaffected.
func TestPersistentStorageErrorExhaustsRetries(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const limit, initial, most = 6, time.Second, 7 * time.Second
		w := withFileLimit(t, fmt.Sprintf("mirror.failed.retry.max.attempts=%d", limit),
			"mirror.failed.retry.max.backoff.ms=7000")
		bad := w.createSourceTopic("bad", 1, func(tp *stub.Topic) { fillNearFileLimit(tp.Partitions[0], 1000) })
		good := w.createSourceTopic("good", 3, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		sent := w.countServedBytes()
		w.mirrorAndAwait(bad, good)
		end := w.endOffset(bad, 0)
		w.updateSource(bad, 0, func(p *stub.Partition) { p.Put(largeBatch(p, bulk)) })

		// The healthy topic keeps mirroring between the failures.
		for n := int16(1); n <= 3; n++ {
			p := w.awaitPartition(bad, 0, func(p client.DescribedPartition) bool { return p.RetryAttempt >= n })
			require.Contains(t, p.ErrorText, "file too large")
			for i := range int32(3) {
				w.updateSource(good, i, func(p *stub.Partition) { p.Fill(5) })
			}
			w.awaitEqual(good)
		}
		size := 0
		for i := range int32(3) {
			require.Zero(t, w.describe(good, i).RetryAttempt)
			size += len(w.sourceBytes(good, i))
		}
		require.Equal(t, size, sent.forTopic(w.sourceMetadata(good)[good].ID),
			"healthy partitions must not be fetched twice")
		require.Equal(t, end, w.endOffset(bad, 0))

		before := w.awaitPartition(bad, 0, func(p client.DescribedPartition) bool {
			return p.State == "FAILED" && p.RetryAttempt >= 3
		}).RetryAttempt
		w.killAndRestart()
		require.GreaterOrEqual(t, w.awaitPartition(bad, 0,
			func(p client.DescribedPartition) bool { return p.State != "UNKNOWN" }).RetryAttempt, before)
		w.awaitStoredState(bad, fmt.Sprintf("FAILED/MIRRORING/%d", limit))
		all := w.storedStates(bad, 0)
		counts, waits := retryAttempts(all)
		require.Equal(t, []int16{1, 2, 3, 4, 5, 6}, counts, "%v", all)
		for i, wait := range waits {
			least := min(most, initial<<(i+1)) * 8 / 10
			t.Logf("failure %d was retried after %v, want %v or more", i+1, wait, least)
			require.GreaterOrEqual(t, wait, least, "a retry never comes early")
		}

		// With its retries exhausted, the partition stays FAILED even after the file size limit is
		// removed.
		require.NotContains(t, w.queryPartition(bad, 0), "nextRetry")
		require.NotZero(t, w.produce(bad, plainBatch("x")).ErrorCode)
		w.restart()
		w.removeFileLimit()
		w.awaitState("FAILED", bad)
		w.awaitRefreshes(1)
		w.awaitStoredState(bad, fmt.Sprintf("FAILED/MIRRORING/%d", limit))
		w.requireOK(w.adm.RecoverMirrorTopics(w.ctx, w.mirror, []string{bad}))
		w.awaitEqual(bad)
		w.awaitStoredState(bad, "MIRRORING/FAILED/0")
		require.Zero(t, w.describe(bad, 0).TruncatedRecords)
		require.NotContains(t, stateSequence(w.storedStates(bad, 0))[1:], messages.StateLogTruncation)
		w.awaitEqual(good)
	})
}

// A successful retry resets the retry count.
func TestTransientStorageErrorIsRetried(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := withFileLimit(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { fillNearFileLimit(tp.Partitions[0], 1000) })
		w.mirrorAndAwait(topic)
		for range 2 {
			w.updateSource(topic, 0, func(p *stub.Partition) { p.Put(largeBatch(p, bulk)) })
			w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool { return p.RetryAttempt >= 2 })
			testkit.Await(t, "the next retry time", func() error {
				if next, ok := w.queryPartition(topic, 0)["nextRetry"].(string); !ok || !strings.HasPrefix(next, "20") {
					return fmt.Errorf("no next retry: %q", next)
				}
				return nil
			})
			w.removeFileLimit()
			w.awaitEqual(topic)
			w.awaitStoredState(topic, "MIRRORING/FAILED/0")
			w.setFileLimit(uint64(len(w.sourceBytes(topic, 0)) + 1000))
		}
		counts, _ := retryAttempts(w.storedStates(topic, 0))
		require.Contains(t, counts[1:], int16(1), "the second series begins at 1: %v", counts)
		require.Zero(t, w.describe(topic, 0).TruncatedRecords)
	})
}

func TestStopAndStartAfterPermanentFailure(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := withFileLimit(t, "mirror.failed.retry.max.attempts=1")
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			tp.Partitions[0].Epoch = 3
			fillNearFileLimit(tp.Partitions[0], 1000)
		})
		w.mirrorAndAwait(topic)
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Put(largeBatch(p, bulk)) })
		w.awaitStoredState(topic, "FAILED/MIRRORING/1")
		before := w.endOffset(topic, 0)
		w.stop(topic)
		w.awaitStoredState(topic, "STOPPED/STOPPING/0")
		require.Equal(t, int32(3), w.describe(topic, 0).LastMirrorEpoch)
		w.write(topic, "mine", before+1)
		w.removeFileLimit()
		from := len(w.storedStates(topic, 0))
		w.forceStart(topic)
		w.awaitEqual(topic)
		require.Equal(t, []messages.State{messages.StateLogTruncation, messages.StateMirroring},
			stateSequence(w.storedStates(topic, 0)[from:]))
	})
}

// Failing over a FAILED partition cancels the partition's pending retry and stores its last mirror
// epoch (the leader epoch of the last mirrored batch).
func TestStopCancelsPendingRetry(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := withFileLimit(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			tp.Partitions[0].Epoch = 3
			fillNearFileLimit(tp.Partitions[0], 1000)
		})
		w.mirrorAndAwait(topic)
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Put(largeBatch(p, bulk)) })
		w.awaitFailed(topic, 0, "file too large")
		end := w.endOffset(topic, 0)
		w.stop(topic)
		require.Equal(t, "STOPPED/STOPPING/0", lastState(w.storedStates(topic, 0)).String())
		require.Equal(t, int32(3), w.describe(topic, 0).LastMirrorEpoch)
		w.write(topic, "mine", end+1)
		// Three metadata refreshes outlast the retry delay, so a retry that was not canceled would have run.
		w.awaitRefreshes(3)
		require.Equal(t, "STOPPED", w.describe(topic, 0).State)
		require.Equal(t, end+2, w.endOffset(topic, 0))
		w.restart()
		w.awaitState("STOPPED", topic)
		require.Equal(t, int32(3), w.describe(topic, 0).LastMirrorEpoch)
	})
}

func lastState(all []storedState) storedState { return all[len(all)-1] }

// A failover that cannot write an ABORT marker is retried until its attempts are exhausted.
// --recover then resumes the failover, which must keep the last mirror epoch that it stored before
// it failed.
func TestRecoverResumesFailedStop(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const limit = 3
		w := withFileLimit(t, fmt.Sprintf("mirror.failed.retry.max.attempts=%d", limit))
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			p := tp.Partitions[0]
			p.Epoch = 3
			p.Put(stub.Build(stub.Spec{
				Epoch: 3, Producer: true, ProducerID: 7, Transactional: true,
				Records: []stub.Record{{Value: []byte("open")}},
			}))
			fillNearFileLimit(p, 10)
		})
		other := w.createSourceTopic("other", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		w.mirrorAndAwait(topic, other)
		end := w.endOffset(topic, 0)
		stop := func() {
			t.Helper()
			w.requireOK(w.adm.StopMirrorTopics(w.ctx, w.mirror, []string{topic}))
		}
		stop()
		w.awaitStoredState(topic, fmt.Sprintf("FAILED/STOPPING/%d", limit))
		counts, waits := retryAttempts(w.storedStates(topic, 0))
		require.Equal(t, []int16{1, 2, 3}, counts)
		for i, wait := range waits {
			require.GreaterOrEqual(t, wait, 1600*time.Millisecond<<i, "the retry came too early")
		}
		require.Equal(t, int32(3), w.describe(topic, 0).LastMirrorEpoch)
		stop() // A second stop has no effect.
		w.restart()
		w.awaitState("FAILED", topic)
		require.Equal(t, codePolicyViolation, w.produce(topic, plainBatch("x")).ErrorCode,
			"the topic must remain read-only")
		require.Equal(t, end, w.endOffset(topic, 0))
		w.removeFileLimit()
		w.awaitRefreshes(1)
		w.awaitStoredState(topic, fmt.Sprintf("FAILED/STOPPING/%d", limit))
		w.updateSource(other, 0, func(p *stub.Partition) { p.Fill(5) })
		w.awaitEqual(other)
		w.requireOK(w.adm.RecoverMirrorTopics(w.ctx, w.mirror, []string{topic}))
		w.awaitStoredState(topic, "STOPPED/STOPPING/0")
		require.Equal(t, int32(3), w.describe(topic, 0).LastMirrorEpoch)
		// The stop appended an ABORT marker and MIRROR_PID_RESET, so the new record gets offset end+2.
		w.write(topic, "mine", end+2)
		require.Equal(t, end+3, w.listOffset(topic, 0, latest, 1).Offset, "no transaction is open")
	})
}

// Writing the MIRROR_PID_RESET control record is the last step of a failover. The node retries that
// step indefinitely, also across restarts, and never marks the partition FAILED.
func TestStopRetriesPIDResetIndefinitely(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := withFileLimit(t, "mirror.failed.retry.max.attempts=1")
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			tp.Partitions[0].Epoch = 3
			fillNearFileLimit(tp.Partitions[0], 10)
		})
		w.mirrorAndAwait(topic)
		end := w.endOffset(topic, 0)
		w.requireOK(w.adm.StopMirrorTopics(w.ctx, w.mirror, []string{topic}))
		for range 2 {
			testkit.Await(t, "a logged attempt", func() error {
				if !strings.Contains(w.node.log.String(), "append MIRROR_PID_RESET") {
					return fmt.Errorf("no attempt is logged")
				}
				return nil
			})
			require.Equal(t, "STOPPING", w.describe(topic, 0).State)
			require.Equal(t, codePolicyViolation, w.produce(topic, plainBatch("x")).ErrorCode)
			require.Equal(t, end, w.endOffset(topic, 0))
			w.restart()
		}
		w.removeFileLimit()
		w.awaitState("STOPPED", topic)
		require.Equal(t, int32(3), w.describe(topic, 0).LastMirrorEpoch)
		w.write(topic, "mine", end+1)
	})
}

// When the source keeps failing the request for its last mirror epoch, which says where to
// truncate, the partition goes from LOG_TRUNCATION to FAILED without truncating. Topics that are
// already MIRRORING are unaffected.
func TestFailedEpochLookupTruncatesNothing(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const limit, unknownServerError = 3, -1
		w := newFixture(t, fmt.Sprintf("mirror.failed.retry.max.attempts=%d", limit),
			"mirror.state.topic.num.partitions=1")
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(5) })
		other := w.createSourceTopic("other", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		w.mirrorAndAwait(topic, other)
		w.stop(topic)
		w.write(topic, "mine", 6)
		fails := func(code int16) {
			w.src.Update(func(s *stub.State) {
				s.Versions = stub.VersionsWithMirrors()
				s.Mirrors[0] = []wire.DescribeClusterMirrorsResponseDescribedMirror{
					stub.Mirror(w.mirror, messages.StateStopped, map[messages.TopicPartition]int32{{Topic: topic}: 0}),
				}
				s.Mirrors[0][0].ErrorCode = code
			})
		}
		fails(unknownServerError)
		require.ErrorContains(t, w.tryStart(topic), "cannot tell")
		w.forceStart(topic)
		for range 2 {
			w.awaitStoredState(topic, fmt.Sprintf("FAILED/LOG_TRUNCATION/%d", limit))
			w.updateSource(other, 0, func(p *stub.Partition) { p.Fill(4) })
			w.awaitEqual(other)
			require.Zero(t, w.describe(other, 0).RetryAttempt)
			require.Equal(t, int64(7), w.endOffset(topic, 0), "nothing may be truncated")
			w.restart()
			w.awaitState("MIRRORING", other)
		}
		counts, _ := retryAttempts(w.storedStates(topic, 0))
		require.Equal(t, []int16{1, 2, 3}, counts)
		fails(0)
		w.awaitRefreshes(1)
		require.Equal(t, "FAILED", w.describe(topic, 0).State)
		w.requireOK(w.adm.RecoverMirrorTopics(w.ctx, w.mirror, []string{topic}))
		w.awaitEqual(topic)
		w.awaitStoredState(topic, "MIRRORING/LOG_TRUNCATION/0")
		require.Equal(t, int64(2), w.describe(topic, 0).TruncatedRecords, "MIRROR_PID_RESET and the local record")
	})
}

// The source sends a batch whose leader epoch is above the destination's, but fails the Metadata
// requests that the destination needs to bump its epoch. The partition must not append the batch,
// and alternates between EPOCH_FENCING and FAILED. Once the bump succeeds, the batch is appended
// exactly once.
func TestBlockedEpochBumpDelaysBatch(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t, "mirror.state.topic.num.partitions=1")
		topic := w.createSourceTopic("t", 2, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		w.mirrorAndAwait(topic)
		var blocked hangSwitch
		w.src.Intercept(keyMetadata, func(*stub.Request) stub.Reply {
			blocked.mu.Lock()
			defer blocked.mu.Unlock()
			return stub.Reply{Close: blocked.on}
		})
		blocked.hangAfter(0)
		w.awaitRefreshes(1) // Let any metadata refresh in flight finish.
		w.updateSource(topic, 0, putBatchAhead)
		w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool { return p.RetryAttempt >= 3 })
		w.updateSource(topic, 1, func(p *stub.Partition) { p.Fill(5) })
		testkit.Await(t, "equal logs", func() error { return w.compareWithSource(topic, 1) })
		require.Equal(t, int64(3), w.endOffset(topic, 0))
		require.Less(t, w.describe(topic, 0).LeaderEpoch, aheadEpoch)
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Epoch = aheadEpoch })
		blocked.mu.Lock()
		blocked.on = false
		blocked.mu.Unlock()
		w.awaitEqual(topic)
		// Either the retry timer or the end of the outage has resumed the partition.
		w.awaitPartition(topic, 0, func(p client.DescribedPartition) bool {
			return p.State == "MIRRORING" && p.RetryAttempt <= 0
		})
		require.Len(t, parseHeaders(t, w.logBytes(topic, 0)), 4, "appended once")
		require.Greater(t, w.describe(topic, 0).LeaderEpoch, aheadEpoch)
		for _, s := range w.storedStates(topic, 0) {
			if s.State == messages.StateFailed {
				require.Equal(t, messages.StateEpochFencing, s.Previous)
			}
		}
		require.NotContains(t, stateSequence(w.storedStates(topic, 0))[1:], messages.StateLogTruncation)
	})
}
