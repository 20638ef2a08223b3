package fetch_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

// After a reconnect, the broker's address leads to another cluster that has a topic with the same
// name and id, as a cluster that mirrors the source would. The worker must neither append nor
// truncate, and must resume when the original cluster is back.
func TestResponsesFromAnotherClusterAreIgnored(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		id     messages.TopicID
		change func(*stub.Partition)
	}{
		"longer log, by id":     {topicID, func(p *stub.Partition) { p.Fill(5) }},
		"longer log, by name":   {messages.TopicID{}, func(p *stub.Partition) { p.Fill(5) }},
		"higher start, by id":   {topicID, func(p *stub.Partition) { p.Trim(4) }},
		"higher start, by name": {messages.TopicID{}, func(p *stub.Partition) { p.Trim(4) }},
		"no overlap, by id":     {topicID, func(p *stub.Partition) { p.Fill(20); p.Trim(15) }},
		"no overlap, by name":   {messages.TopicID{}, func(p *stub.Partition) { p.Fill(20); p.Trim(15) }},
		"shorter log, by id":    {topicID, func(p *stub.Partition) { p.Truncate(3) }},
		"shorter log, by name":  {messages.TopicID{}, func(p *stub.Partition) { p.Truncate(3) }},
		"unknown topic id":      {messages.TopicID{9}, func(p *stub.Partition) { p.Code = 100 }},
	} {
		t.Run(name, func(t *testing.T) {
			c := startStubWithTopic(t, 1, func(s *stub.State, topic *stub.Topic) {
				s.ClusterID = "right"
				topic.ID = row.id
				topic.Partitions[0].Fill(10)
			})
			sink := newMemSink()
			w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) { cfg.ClusterID = "right" })
			a := assignment(sink, 0)
			a.TopicID = row.id
			require.NoError(t, w.Add(t.Context(), a))
			sink.waitEnd(t, 10)
			want := sink.bytes()

			var original stub.Partition
			c.Broker(0).Down()
			c.Update(func(s *stub.State) {
				original = *s.Topics["t"].Partitions[0]
				original.Batches = append([]stub.Batch(nil), original.Batches...)
				s.ClusterID = "other"
				row.change(s.Topics["t"].Partitions[0])
			})
			before := len(c.Seen(keyFetch))
			require.NoError(t, c.Broker(0).Up())
			require.NoError(t, c.Wait(timeoutContext(t, testkit.Timeout), func(_ *stub.State, seen []stub.Seen) bool {
				return len(fetchRequests(seen)) >= before+3
			}))
			require.ErrorIs(t, a.Lag.Snapshot().LastError.Err, fetch.ErrOtherCluster)
			require.ErrorContains(t, a.Lag.Snapshot().LastError.Err, "other")
			require.Equal(t, want, sink.bytes())
			require.Equal(t, int64(10), sink.State().End)
			require.Zero(t, sink.State().LogStart)

			c.Broker(0).Down()
			c.Update(func(s *stub.State) {
				s.ClusterID = "right"
				*s.Topics["t"].Partitions[0] = original
				s.Topics["t"].Partitions[0].Fill(7)
			})
			require.NoError(t, c.Broker(0).Up())
			sink.waitEnd(t, 17)
			require.Equal(t, sourceBytes(c, 0), sink.bytes())
		})
	}
}

func TestClusterIDIsVerifiedOncePerConnection(t *testing.T) {
	t.Parallel()
	c := startStubWithTopic(t, 1, func(s *stub.State, topic *stub.Topic) {
		s.ClusterID = "right"
		topic.ID = topicID
		topic.Partitions[0].Fill(10)
	})
	sink := newMemSink()
	w := newWorker(t, c.Address(), func(cfg *fetch.WorkerConfig) {
		cfg.ClusterID = "right"
		cfg.MaxWait = 10 * time.Millisecond
	})
	a := assignment(sink, 0)
	a.TopicID = topicID
	require.NoError(t, w.Add(t.Context(), a))
	sink.waitEnd(t, 10)
	for iteration := 1; iteration <= 3; iteration++ {
		before := len(c.Seen(keyFetch))
		require.NoError(t, c.Wait(timeoutContext(t, testkit.Timeout), func(_ *stub.State, seen []stub.Seen) bool {
			return len(fetchRequests(seen)) >= before+30
		}))
		require.Len(t, c.Seen(keyMetadata), iteration)
		c.Broker(0).Down()
		require.NoError(t, c.Broker(0).Up())
	}
}

func TestRecreatedTopicFailsPartition(t *testing.T) {
	t.Parallel()
	for name, records := range map[string]int{"longer than the copy": 15, "shorter than the copy": 5} {
		for version, max := range map[string]int16{"by id": 18, "by name": 12} {
			t.Run(name+" "+version, func(t *testing.T) {
				c := startStubWithTopic(t, 1, func(st *stub.State, topic *stub.Topic) {
					topic.Partitions[0].Fill(10)
					st.Versions[keyFetch] = stub.Range{Min: 4, Max: max}
					st.NewTopic("other", messages.TopicID{9}, 1)
				})
				s := newMemSink()
				other := newMemSink()
				w, _ := startMirroring(t, c, s, nil)
				require.NoError(t, w.Add(t.Context(), fetch.Assignment{
					TopicPartition: tp("other", 0), TopicID: messages.TopicID{9}, Sink: other, Notify: other.notify,
				}))
				s.waitEnd(t, 10)
				c.Update(func(st *stub.State) { delete(st.Topics, "t") })
				waitEvent[fetch.RefreshWanted](t, s)
				c.Update(func(st *stub.State) {
					st.NewTopic("t", messages.TopicID{2}, 1).Partitions[0].Fill(records)
					st.Topics["other"].Partitions[0].Fill(3)
				})
				other.waitEnd(t, 3)
				failed := waitEvent[fetch.Failed](t, s)
				require.ErrorIs(t, failed.Err, fetch.ErrTopicRecreated)
				require.ErrorContains(t, failed.Err, topicID.String())
				require.ErrorContains(t, failed.Err, messages.TopicID{2}.String())
				require.False(t, fetch.Retriable(failed.Err))
				require.Equal(t, int64(10), s.State().End)
				require.Equal(t, 1, countEvents[fetch.RefreshWanted](s))
				require.Equal(t, 1, w.Len())
			})
		}
	}
}

// While a topic is being recreated, Kafka 3.0 can report a diverging epoch that ends at offset 0
// before its metadata shows the new topic id. The local log must not be truncated.
func TestRecreatedTopicCausesNoTruncation(t *testing.T) {
	t.Parallel()
	c := startStubWithTopic(t, 1, func(st *stub.State, topic *stub.Topic) {
		topic.Partitions[0].Fill(10)
		st.Versions[keyFetch] = stub.Range{Min: 4, Max: 12}
	})
	s := newMemSink()
	startMirroring(t, c, s, nil)
	s.waitEnd(t, 10)
	unknown := int16(3)
	c.Edit(keyFetch, func(_ *stub.Request, resp kmsg.Response) {
		for _, topic := range resp.(*kmsg.FetchResponse).Topics {
			for i := range topic.Partitions {
				topic.Partitions[i].DivergingEpoch.Epoch, topic.Partitions[i].DivergingEpoch.EndOffset = 0, 0
			}
		}
	})
	c.Update(func(st *stub.State) {
		st.Topics["t"].Code = unknown
		st.Topics["t"].Partitions[0].Fill(1)
	})
	require.NoError(t, c.Wait(timeoutContext(t, testkit.Timeout), func(_ *stub.State, seen []stub.Seen) bool {
		n := 0
		for _, r := range seen {
			if r.Key == keyMetadata {
				n++
			}
		}
		return n >= 3
	}))
	require.Equal(t, int64(10), s.State().End)
	c.Update(func(st *stub.State) { st.Topics["t"].Code, st.Topics["t"].ID = 0, messages.TopicID{2} })
	require.ErrorIs(t, waitEvent[fetch.Failed](t, s).Err, fetch.ErrTopicRecreated)
	require.Equal(t, int64(10), s.State().End)
	require.Zero(t, countEvents[fetch.Truncated](s))
}
