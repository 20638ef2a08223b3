package scripted

import (
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestCorruptSourceBatchFailsOnePartition(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const limit = 6
		w := newFixture(t, fmt.Sprintf("mirror.failed.retry.max.attempts=%d", limit),
			"mirror.failed.retry.max.backoff.ms=3000", "mirror.state.topic.num.partitions=1")
		five := func(base int64) []byte {
			return stub.Build(stub.Spec{
				Base: base, Records: []stub.Record{
					{Value: []byte("a")}, {Value: []byte("b")}, {Value: []byte("c")}, {Value: []byte("d")},
					{Value: []byte("e")},
				},
			})
		}
		length := func(n int32) []byte {
			b := five(0)
			for i := range 4 {
				b[8+i] = byte(n >> (24 - 8*i))
			}
			return b
		}
		topic := w.createSourceTopic("t", 5, func(tp *stub.Topic) {
			bad := five(5)
			bad[70] ^= 4
			tp.Partitions[0].Put(five(0))
			tp.Partitions[0].PutRaw(5, 9, 0, bad)
			tp.Partitions[1].Put(five(0), five(5))
			tp.Partitions[2].PutRaw(0, 4, 0, length(1<<31-1))
			tp.Partitions[3].PutRaw(0, 4, 0, length(-1))
			tp.Partitions[4].Put(stub.Build(stub.Spec{
				Payload: make([]byte, 80-61), Count: 1_000_000, LastOffsetDelta: 999_999,
			}))
		})
		w.createMirror()
		require.NoError(t, w.tryStart(topic))
		w.awaitEnd(topic, 0, 5)
		w.awaitFailed(topic, 0, "5")
		w.awaitEnd(topic, 1, 10)
		w.updateSource(topic, 0, func(p *stub.Partition) {
			p.Batches = p.Batches[:1]
			p.Put(five(5))
		})
		w.awaitEnd(topic, 0, 10)
		for p := range int32(5) {
			if p >= 2 {
				d := w.awaitPartition(topic, p, func(d client.DescribedPartition) bool {
					return d.State == "FAILED" && d.RetryAttempt == limit
				})
				require.NotEmpty(t, d.ErrorText)
				require.Zero(t, w.endOffset(topic, p))
				continue
			}
			w.awaitPartition(topic, p, func(d client.DescribedPartition) bool {
				return d.State == "MIRRORING" && d.RetryAttempt == 0
			})
			require.NoError(t, w.compareWithSource(topic, p))
		}
		before, _ := w.stateRecords()
		require.NotEmpty(t, before)
		w.awaitRefreshes(2)
		after, _ := w.stateRecords()
		require.Equal(t, before, after, "retries have stopped")
		var memory runtime.MemStats
		runtime.ReadMemStats(&memory)
		require.Less(t, memory.Sys, uint64(512<<20), "the most memory that the process has needed")
	})
}

// Partitions added on the source are mirrored from their beginning. A paused topic gains them when
// it resumes.
func TestNewSourcePartitionsAreMirrored(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 2, nil)
		paused := w.createSourceTopic("paused", 2, nil)
		w.mirrorAndAwait(topic, paused)
		w.pause(paused)

		stop := make(chan struct{})
		var load sync.WaitGroup
		load.Go(func() { // Append about 100 records per second.
			tick := time.NewTicker(20 * time.Millisecond)
			defer tick.Stop()
			for {
				select {
				case <-stop:
					return
				case <-tick.C:
					w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(1) })
					w.updateSource(topic, 1, func(p *stub.Partition) { p.Fill(1) })
				}
			}
		})
		var mu sync.Mutex
		var gap time.Duration
		last := time.Now()
		w.src.Edit(keyFetch, func(r *stub.Request, resp kmsg.Response) {
			for _, ft := range resp.(*kmsg.FetchResponse).Topics {
				for _, fp := range ft.Partitions {
					if fp.Partition == 0 && len(fp.RecordBatches) > 0 {
						mu.Lock()
						gap = max(gap, time.Since(last))
						last = time.Now()
						mu.Unlock()
					}
				}
			}
		})
		grow := func(s *stub.State, name string) {
			tp := s.Topics[name]
			tp.Partitions = append(tp.Partitions, &stub.Partition{}, &stub.Partition{})
			tp.Partitions[2].Fill(5)
		}
		w.src.Update(func(s *stub.State) {
			grow(s, topic)
		})
		w.commitOnSource(topic, 2, 3)
		testkit.Await(t, "the new partitions", func() error {
			if n := w.partitionCount(topic); n != 4 {
				return fmt.Errorf("%d partitions", n)
			}
			return nil
		})
		w.awaitEnd(topic, 2, 5)
		close(stop)
		load.Wait()
		w.awaitState("MIRRORING", topic)
		w.awaitEqual(topic)
		w.awaitCommittedOffset(topic, 2, 3)
		w.src.Update(func(s *stub.State) { grow(s, paused) }) // only now, because its new records hold the offset back
		w.awaitRefreshes(3)
		require.Zero(t, w.logStart(topic, 2))
		require.Zero(t, w.endOffset(topic, 3))
		mu.Lock()
		require.Less(t, gap, time.Second, "existing partitions must keep fetching")
		mu.Unlock()
		require.Equal(t, 2, w.partitionCount(paused), "no metadata sync while PAUSED")

		w.stop(topic)
		for p := range int32(4) {
			req := produceRequest(-1, map[string][]byte{topic: plainBatch("x")})
			req.Topics[0].Partitions[0].Partition = p
			require.Zero(t, roundTrip[*kmsg.ProduceResponse](w, req, 9).Topics[0].Partitions[0].ErrorCode, "p%d", p)
		}
		w.resume(paused)
		testkit.Await(t, "the new partitions", func() error {
			if n := w.partitionCount(paused); n != 4 {
				return fmt.Errorf("%d partitions", n)
			}
			return nil
		})
		w.awaitEqual(paused)
		w.awaitState("MIRRORING", paused)
	})
}

func (fix *fixture) partitionCount(topic string) int {
	fix.t.Helper()
	l, err := fix.newAdminClient().ListTopics(fix.ctx, topic)
	require.NoError(fix.t, err)
	return len(l[topic].Partitions)
}

// If the local topic has more partitions than the source, a start is rejected and a running mirror
// fails. The data is left untouched.
func TestExtraLocalPartitionsAreRejected(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 4, func(tp *stub.Topic) { tp.Partitions[0].Fill(5) })
		testkit.CreateTopic(t, w.newClient(), topic, 5, 1)
		w.write(topic, "ours", 0)
		w.createMirror()
		// Remove the source's topic id, so that the start is rejected because of the partition count
		// and not because the topic ids differ.
		w.src.Update(func(s *stub.State) { s.Topics[topic].ID = messages.TopicID{} })
		require.ErrorIs(t, w.tryStart(topic), kerr.InvalidRequest)
		require.Equal(t, int64(1), w.endOffset(topic, 0))
		w.write(topic, "still ours", 1)

		later := w.createSourceTopic("later", 3, func(tp *stub.Topic) { tp.Partitions[0].Fill(5) })
		w.start(later)
		w.awaitEqual(later)
		w.src.Update(func(s *stub.State) { s.Topics[later].Partitions = s.Topics[later].Partitions[:2] })
		for p := range int32(3) {
			w.awaitFailed(later, p, "3 partitions here, 2 on the source")
		}
		require.Equal(t, int64(5), w.endOffset(later, 0))
	})
}

// A partition is removed from the fetch session while it is truncated, and is added back at its new
// offset. After a fetch session error, the mirror creates a new session and the partition states do
// not change.
func TestSourceFetchSessionRecovers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		w.src.Update(func(s *stub.State) { s.Versions = stub.VersionsWithMirrors() })
		two := w.createSourceTopic("two", 2, func(tp *stub.Topic) { tp.Partitions[0].Fill(3) })
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			p := tp.Partitions[0]
			p.Epoch = 1
			p.Fill(10)
			p.Epoch = 2
			p.Fill(10)
		})
		w.mirrorAndAwait(two, topic)
		tp := messages.TopicPartition{Topic: topic}
		testkit.Await(t, "a fetch session", func() error {
			for _, s := range w.src.Broker(0).Sessions() {
				if len(s) == 3 {
					return nil
				}
			}
			return fmt.Errorf("sessions %v", w.src.Broker(0).Sessions())
		})
		w.pause(topic)
		testkit.Await(t, "the partition to leave the session", func() error {
			// The source must see the partition leave the session.
			for _, s := range w.src.Broker(0).Sessions() {
				if _, still := s[tp]; still {
					return fmt.Errorf("not forgotten: %v", s)
				}
			}
			return nil
		})
		w.stop(topic)
		w.src.Update(func(s *stub.State) {
			s.Mirrors[0] = append(s.Mirrors[0],
				stub.Mirror(w.mirror, messages.StateStopped, map[messages.TopicPartition]int32{tp: 1}))
			p := s.Topics[topic].Partitions[0]
			p.Truncate(10)
			p.Epoch = 3
			p.Fill(15)
		})
		before := len(w.src.Seen(keyFetch))
		w.forceStart(topic)
		w.awaitEqual(topic)
		var positions []int64
		id := w.sourceMetadata(topic)[topic].ID
		for _, s := range w.src.Seen(keyFetch)[before:] {
			for _, ft := range s.Body.(*kmsg.FetchRequest).Topics {
				if messages.TopicID(ft.TopicID) == id {
					positions = append(positions, ft.Partitions[0].FetchOffset)
				}
			}
		}
		require.Contains(t, positions, int64(9), "the last batch before the new position")
		require.NotContains(t, positions, int64(20), "the old position")

		moves := len(w.stateHistory(topic)) + len(w.stateHistory(two))
		w.src.Broker(0).DropSessions() // The node's next fetch gets FETCH_SESSION_ID_NOT_FOUND.
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(1) })
		w.awaitEqual(topic)
		var once sync.Once
		w.src.Edit(keyFetch, func(_ *stub.Request, resp kmsg.Response) {
			once.Do(func() {
				r := resp.(*kmsg.FetchResponse)
				r.ErrorCode = 71
				r.Topics = nil
				r.SessionID = 0
			})
		})
		w.updateSource(two, 0, func(p *stub.Partition) { p.Fill(1) })
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(1) })
		w.awaitEqual(topic)
		w.awaitEqual(two)
		require.Equal(t, moves, len(w.stateHistory(topic))+len(w.stateHistory(two)), "no change of state")
	})
}

// A Kafka 2.1 source receives only requests that it supports.
func TestOldSourceGetsOnlySupportedRequests(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		w.src.Update(func(s *stub.State) { s.Versions = stub.Versions21() })
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			tp.ID = messages.TopicID{}
			tp.Partitions[0].Epoch = 2
			tp.Partitions[0].Fill(100)
		})
		w.mirrorAndAwait(topic)
		id := w.topicID(topic)
		require.NotZero(t, id)
		w.restart()
		w.awaitState("MIRRORING", topic)
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(1) })
		w.awaitEqual(topic)
		require.Equal(t, id, w.topicID(topic))
		w.stop(topic)
		w.write(topic, "x", 102)
		require.Zero(t, w.src.Dropped(), "connections closed because of unsupported requests")
		require.Empty(t, w.src.Seen(23), "OffsetForLeaderEpoch")

		// Without topic ids, the mirror can detect a recreated source topic only by noticing that the
		// source's log no longer matches the copy.
		again := w.createSourceTopic("again", 1, func(tp *stub.Topic) {
			tp.ID = messages.TopicID{}
			tp.Partitions[0].Epoch = 2
			tp.Partitions[0].Fill(10)
		})
		w.start(again)
		w.awaitEqual(again)
		w.src.Update(func(s *stub.State) {
			p := s.NewTopic(again, messages.TopicID{}, 1).Partitions[0]
			p.Fill(5)
		})
		w.awaitRefreshes(1) // A lower leader epoch counts only once it has lasted for a refresh interval.
		w.awaitFailed(again, 0, "the source at 5")
		w.awaitRefreshes(2)
		w.awaitFailed(again, 0, "the source at 5")
		require.Equal(t, int64(10), w.endOffset(again, 0), "the mirrored records must be kept")
	})
}

func (fix *fixture) topicID(topic string) messages.TopicID {
	fix.t.Helper()
	l, err := fix.newAdminClient().ListTopics(fix.ctx, topic)
	require.NoError(fix.t, err)
	return messages.TopicID(l[topic].ID)
}

// An empty Fetch response with a throttle time delays the next fetch. The mirror must not treat
// that response as an error or as a sign that it has caught up.
func TestSourceThrottleDelaysFetches(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(7) })
		// Without an authorizer, no Fetch is sent to test permissions.
		w.src.Edit(kmsg.DescribeACLs.Int16(), func(_ *stub.Request, resp kmsg.Response) {
			resp.(*kmsg.DescribeACLsResponse).ErrorCode = kerr.SecurityDisabled.Code
		})
		var mu sync.Mutex
		throttled := 0
		w.src.Intercept(keyFetch, func(r *stub.Request) stub.Reply {
			mu.Lock()
			defer mu.Unlock()
			if throttled == 10 {
				return stub.Reply{}
			}
			throttled++
			resp := kmsg.NewPtrFetchResponse()
			resp.Version = r.Version
			resp.ThrottleMillis = 500
			return stub.Reply{Response: resp}
		})
		w.createMirror()
		w.start(topic)
		testkit.Await(t, "the fetches", func() error {
			p := w.describe(topic, 0)
			mu.Lock()
			defer mu.Unlock()
			if throttled == 10 {
				return nil
			}
			require.Equal(t, "MIRRORING", p.State)
			require.NotZero(t, p.Lag, "lag isn't known")
			return fmt.Errorf("%d throttled responses", throttled)
		})
		w.awaitEqual(topic)
		seen := w.src.Seen(keyFetch)
		require.GreaterOrEqual(t, len(seen), 11)
		for i := 1; i <= 10; i++ {
			require.GreaterOrEqual(t, seen[i].At.Sub(seen[i-1].At), 500*time.Millisecond, "fetch %d", i)
		}
		require.Equal(t, []string{"LOG_TRUNCATION", "MIRRORING"}, w.stateHistory(topic))
	})
}

// The replication throttle lets through a batch that is larger than one second's worth of bytes,
// and still keeps the average rate near the limit.
func TestThrottleAdmitsBatchAboveRate(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		batch := func(base int64, size int) []byte {
			return stub.Build(stub.Spec{Base: base, Records: []stub.Record{{Value: make([]byte, size-61-12)}}})
		}
		topic := w.createSourceTopic("slow", 1, nil)
		free := w.createSourceTopic("free", 1, nil)
		w.mirrorAndAwait(topic, free)
		w.alterTopic(topic, "mirror.replication.throttled.replicas", "*")
		_, code, msg := w.alterConfig(kmsg.ConfigResourceTypeBroker, "1", "mirror.replication.throttled.rate", "1000")
		require.Zero(t, code, msg)
		from := time.Now()
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Put(batch(0, 5000)) })
		w.updateSource(free, 0, func(p *stub.Partition) {
			for range 50 {
				p.Put(batch(p.End(), 10_000))
			}
		})
		testkit.AwaitWithin(t, 20*time.Second, "both topics", func() error {
			if w.endOffset(topic, 0) < 1 {
				return fmt.Errorf("nothing yet")
			}
			return w.compareWithSource(free, 0)
		})
		for range 20 { // Append 1000 bytes per second.
			w.updateSource(topic, 0, func(p *stub.Partition) { p.Put(batch(p.End(), 1000)) })
			time.Sleep(time.Second)
		}
		time.Sleep(time.Until(from.Add(30 * time.Second)))
		var stored int
		for _, h := range parseHeaders(t, w.logBytes(topic, 0)) {
			stored += len(h.raw)
		}
		rate := float64(stored) / time.Since(from).Seconds()
		require.Less(t, rate, 1500.0)
		require.Greater(t, rate, 500.0)
		require.Equal(t, "MIRRORING", w.describe(topic, 0).State)
	})
}

// If a source broker advertises an unresolvable address, only that broker's partitions are
// affected, and their error text names the address.
func TestUnreachableSourceBrokerIsReported(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		w.src = startSource(t, stub.Options{Brokers: 2, ClusterID: "source-of-" + w.mirror})
		topic := w.createSourceTopic("t", 2, func(tp *stub.Topic) {
			tp.Partitions[0].Fill(3)
			tp.Partitions[1].Leader = 1
			tp.Partitions[1].Fill(4)
		})
		w.src.Broker(1).Advertise("internal.invalid:9092")
		w.createMirror()
		require.NoError(t, w.tryStart(topic))
		w.awaitEnd(topic, 0, 3)
		testkit.Await(t, "the error that names the address", func() error {
			row := w.queryPartition(topic, 1)
			if text := fmt.Sprint(row["error"]); !strings.Contains(text, "internal.invalid:9092") {
				return fmt.Errorf("%v: %s", row["state"], text)
			}
			return nil
		})
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(3) })
		w.awaitEnd(topic, 0, 6)
		w.src.Broker(1).Advertise("")
		w.awaitEqual(topic)
		w.awaitState("MIRRORING", topic)
	})
}
