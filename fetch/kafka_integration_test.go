//go:build integration

package fetch_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// For every supported Apache Kafka release, the mirrored log must equal the source's segment files
// byte for byte.
func TestWorkerMirrorsApacheKafkaReleases(t *testing.T) {
	for _, version := range kafka.Versions() {
		t.Run(string(version), func(t *testing.T) {
			kafka.Require(t, version)
			c := kafka.Start(t, kafka.Options{Version: version})
			fillRealTopic(t, c)
			src := newSource(t, c.Bootstrap())
			topics, err := src.Topics(t.Context(), []string{"t"})
			require.NoError(t, err)
			topic := topics.Topics["t"]
			require.NoError(t, topic.Err)
			t.Logf("topic id %s, leader %+v", topic.ID, topic.Partitions[0].Leader)
			w := newWorker(t, topic.Partitions[0].Leader.Address(), func(cfg *fetch.WorkerConfig) {
				cfg.SourceBroker = topic.Partitions[0].Leader.ID
			})
			sinks := make([]*memSink, len(topic.Partitions))
			for i := range sinks {
				sinks[i] = newMemSink()
				require.NoError(t, w.Add(t.Context(), fetch.Assignment{
					TopicPartition: tp("t", int32(i)), TopicID: topic.ID, LeaderEpoch: topic.Partitions[i].Leader.Epoch,
					Sink: sinks[i], Notify: sinks[i].notify,
				}))
			}
			cl, err := c.Client()
			require.NoError(t, err)
			defer cl.Close()
			ends, err := kadm.NewClient(cl).ListEndOffsets(t.Context(), "t")
			require.NoError(t, err)
			for i, s := range sinks {
				require.NoError(t, ends["t"][int32(i)].Err)
				s.waitEnd(t, ends["t"][int32(i)].Offset)
				file := filepath.Join(c.LogDir(1), "t-"+strconv.Itoa(i), "00000000000000000000.log")
				want, err := os.ReadFile(file)
				require.NoError(t, err)
				require.True(t, bytes.Equal(want, s.bytes()), "partition %d differs from the source's file", i)
			}
			// The local log diverges in an epoch that the source has (0), then in one it lacks (10).
			for _, epoch := range []int32{0, 10} {
				local := history{sinks[0].batches[0].b}
				end := sinks[0].batches[0].h.LastOffset() + 1
				prefix, err := src.CommonPrefix(t.Context(), tp("t", 0),
					local.with(end, 300, epoch, "local").toSink(t), 300)
				require.NoError(t, err)
				require.Equal(t, fetch.Prefix{End: end, Proven: true, SourceEnd: 254}, prefix)
			}
			deleteRecords(t, c, 0, 120)
			sinks[0].waitFor(t, "log start 120", func() bool { return sinks[0].start == 120 })
			configs, err := src.TopicConfigs(t.Context(), []string{"t"})
			require.NoError(t, err)
			require.Equal(t, map[string]string{"segment.bytes": "1000000000", "max.message.bytes": "9000000"},
				configs["t"].Overrides)
			m, err := src.AllMirrors(t.Context())
			require.NoError(t, err)
			require.False(t, m.Supported)

			checkRealGroups(t, c, src)
			// The source's log start offset now lies inside a batch. Mirroring into an empty log must
			// still work.
			late := newMemSink()
			require.NoError(t, w.Add(t.Context(), fetch.Assignment{
				TopicPartition: tp("t", 0), TopicID: topic.ID, LeaderEpoch: topic.Partitions[0].Leader.Epoch,
				Sink: late, Notify: late.notify,
			}))
			late.waitEnd(t, ends["t"][0].Offset)
			late.waitFor(t, "log start 120", func() bool { return late.start == 120 })
			require.Zero(t, countEvents[fetch.Failed](late))
			require.True(t, bytes.HasSuffix(sinks[0].bytes(), late.bytes()) ||
				bytes.HasSuffix(late.bytes(), sinks[0].bytes()))
		})
	}
}

// checkRealGroups commits an offset for a group without members and reads it back.
func checkRealGroups(t *testing.T, c *kafka.Cluster, src *fetch.Source) {
	t.Helper()
	cl, err := c.Client()
	require.NoError(t, err)
	defer cl.Close()
	var o kadm.Offsets
	o.AddOffset("t", 1, 7, 0)
	require.NoError(t, kadm.NewClient(cl).CommitAllOffsets(t.Context(), "g", o))
	groups, err := src.Groups(t.Context())
	require.NoError(t, err)
	require.True(t, slices.ContainsFunc(groups, func(g fetch.SourceGroup) bool { return g.Name == "g" }))
	all := src.GroupsOffsets(t.Context(), []string{"g"})
	require.NoError(t, all["g"].Err)
	offsets := all["g"].Offsets
	require.Equal(t, int64(7), offsets[tp("t", 1)].Offset)
	_, err = src.ACLs(t.Context())
	require.ErrorIs(t, err, fetch.ErrSecurityDisabled)
}

// fillRealTopic creates topic "t" with batches in every codec, a committed and an aborted
// transaction, and batches larger than the fetch size.
func fillRealTopic(t *testing.T, c *kafka.Cluster) {
	t.Helper()
	admin, err := c.Client()
	require.NoError(t, err)
	defer admin.Close()
	testkit.CreateTopic(t, admin, "t", 2, 1, "segment.bytes=1000000000", "max.message.bytes=9000000")
	codecs := []kgo.CompressionCodec{
		kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(),
		kgo.ZstdCompression(),
	}
	for i, codec := range codecs {
		cl, err := c.Client(kgo.ProducerBatchCompression(codec), kgo.RecordPartitioner(kgo.ManualPartitioner()),
			kgo.ProducerLinger(20*time.Millisecond), kgo.ProducerBatchMaxBytes(9000000-1000),
			kgo.DefaultProduceTopic("t"))
		require.NoError(t, err)
		for partition := range int32(2) {
			var records []*kgo.Record
			for j := range 50 {
				records = append(records, &kgo.Record{
					Partition: partition, Key: []byte{byte(j)}, Value: slices.Repeat([]byte{byte(j), byte(i)}, 100),
				})
			}
			require.NoError(t, cl.ProduceSync(t.Context(), records...).FirstErr())
		}
		big := &kgo.Record{Partition: 1, Value: make([]byte, 3000000)}
		require.NoError(t, cl.ProduceSync(t.Context(), big).FirstErr())
		cl.Close()
	}
	for _, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort} {
		cl, err := c.Client(kgo.TransactionalID("tx"), kgo.RecordPartitioner(kgo.ManualPartitioner()),
			kgo.DefaultProduceTopic("t"))
		require.NoError(t, err)
		require.NoError(t, cl.BeginTransaction())
		require.NoError(t,
			cl.ProduceSync(t.Context(), &kgo.Record{Partition: 0, Value: []byte("in a transaction")}).FirstErr())
		require.NoError(t, cl.EndTransaction(t.Context(), end))
		cl.Close()
	}
	// Transaction markers are written asynchronously. Wait for 250 plain records, two
	// transactional records and two markers.
	waiting, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.NoError(t, testkit.Poll(waiting, func() error {
		ends, err := kadm.NewClient(admin).ListEndOffsets(waiting, "t")
		if o, ok := ends.Lookup("t", 0); err == nil && (!ok || o.Offset != 254) {
			err = fmt.Errorf("log end is %d, want 254", o.Offset)
		}
		return err
	}))
}

func deleteRecords(t *testing.T, c *kafka.Cluster, partition int32, before int64) {
	t.Helper()
	cl, err := c.Client()
	require.NoError(t, err)
	defer cl.Close()
	var o kadm.Offsets
	o.AddOffset("t", partition, before, messages.NoEpoch)
	got, err := kadm.NewClient(cl).DeleteRecords(t.Context(), o)
	require.NoError(t, err)
	require.NoError(t, got.Error())
}

// When the source leader moves, the worker reports the new leader's address (KIP-951) and
// mirroring continues from there.
func TestWorkerFollowsApacheKafkaLeaderChange(t *testing.T) {
	kafka.Require(t)
	c := kafka.Start(t, kafka.Options{Brokers: 2})
	cl, err := c.Client(kgo.DefaultProduceTopic("t"))
	require.NoError(t, err)
	defer cl.Close()
	testkit.CreateTopic(t, cl, "t", 1, 2)
	for range 20 {
		require.NoError(t, cl.ProduceSync(t.Context(), kgo.StringRecord("before")).FirstErr())
	}
	src := newSource(t, c.Bootstrap())
	topics, err := src.Topics(t.Context(), []string{"t"})
	require.NoError(t, err)
	leader := topics.Topics["t"].Partitions[0].Leader
	id := topics.Topics["t"].ID
	s := newMemSink()
	at := func(l fetch.Leader) {
		w := newWorker(t, l.Address(), func(cfg *fetch.WorkerConfig) { cfg.SourceBroker = l.ID })
		require.NoError(t, w.Add(t.Context(), fetch.Assignment{
			TopicPartition: tp("t", 0), TopicID: id, LeaderEpoch: l.Epoch, Sink: s, Notify: s.notify,
		}))
	}
	at(leader)
	s.waitEnd(t, 20)
	to := 3 - int(leader.ID)
	require.NoError(t, c.ElectLeader(t.Context(), "t", 0, to))
	moved := waitEvent[fetch.SourceLeaderMoved](t, s).Leader
	require.Equal(t, messages.NodeID(to), moved.ID)
	require.Equal(t, c.Addr(to), moved.Address())
	require.Greater(t, moved.Epoch, leader.Epoch)
	at(moved)
	for range 20 {
		require.NoError(t, cl.ProduceSync(t.Context(), kgo.StringRecord("after")).FirstErr())
	}
	s.waitEnd(t, 40)
}

// After the source topic is deleted and recreated, none of the new topic's records may be mirrored,
// whether the worker fetches by topic id (Kafka 4.4) or by name (Kafka 3.0).
func TestWorkerDetectsRecreatedApacheKafkaTopic(t *testing.T) {
	for _, version := range []kafka.Version{kafka.V44, kafka.V30} {
		t.Run(string(version), func(t *testing.T) {
			kafka.Require(t, version)
			c := kafka.Start(t, kafka.Options{Version: version})
			cl, err := c.Client()
			require.NoError(t, err)
			defer cl.Close()
			admin := kadm.NewClient(cl)
			fill := func(n int) {
				testkit.Eventually(t, func() bool { // The deletion may still be in progress.
					_, err := admin.CreateTopic(t.Context(), 1, 1, nil, "t")
					return err == nil
				})
				producer, err := c.Client(kgo.DefaultProduceTopic("t"))
				require.NoError(t, err)
				defer producer.Close()
				for range n {
					require.NoError(t, producer.ProduceSync(t.Context(), kgo.StringRecord("x")).FirstErr())
				}
			}
			fill(10)
			src := newSource(t, c.Bootstrap())
			topics, err := src.Topics(t.Context(), []string{"t"})
			require.NoError(t, err)
			leader := topics.Topics["t"].Partitions[0].Leader
			s := newMemSink()
			w := newWorker(t, leader.Address(), func(cfg *fetch.WorkerConfig) { cfg.SourceBroker = leader.ID })
			require.NoError(t, w.Add(t.Context(), fetch.Assignment{
				TopicPartition: tp("t", 0), TopicID: topics.Topics["t"].ID, LeaderEpoch: leader.Epoch,
				Sink: s, Notify: s.notify,
			}))
			s.waitEnd(t, 10)
			before := s.bytes()
			_, err = admin.DeleteTopic(t.Context(), "t")
			require.NoError(t, err)
			testkit.Eventually(t, func() bool {
				got, err := src.Topics(t.Context(), []string{"t"})
				return err == nil && got.Topics["t"].Err != nil
			})
			fill(15)
			s.waitFor(t, "removal of the partition", func() bool {
				for _, e := range s.events {
					switch e := e.(type) {
					case fetch.LeaderUnknown:
						// This event is also acceptable. It makes the mirror refresh the source's metadata,
						// which would reveal the new topic id.
						return true
					case fetch.Failed:
						require.ErrorIs(t, e.Err, fetch.ErrTopicRecreated)
						return true
					}
				}
				return false
			})
			require.Equal(t, before, s.bytes())
		})
	}
}

// After an unclean election the new leader has a shorter log and returns a diverging epoch. The
// mirrored log must end up identical to the new leader's.
func TestWorkerTruncatesAfterApacheKafkaUncleanElection(t *testing.T) {
	kafka.Require(t)
	// Broker 3 has no replica. It only keeps the controller quorum available.
	c := kafka.Start(t, kafka.Options{
		Brokers: 3, Properties: map[string]string{"unclean.leader.election.enable": "true", "min.insync.replicas": "1"},
	})
	cl, err := c.Client(kgo.DefaultProduceTopic("t"), kgo.RequiredAcks(kgo.AllISRAcks()))
	require.NoError(t, err)
	defer cl.Close()
	createTopicOnReplicas(t, cl, "t", []int32{1, 2})
	write := func(n int, text string) {
		for range n {
			require.NoError(t, cl.ProduceSync(t.Context(), kgo.StringRecord(text)).FirstErr())
		}
	}
	write(20, "common")
	require.NoError(t, c.Stop(2))
	write(10, "only on 1")
	src := newSource(t, c.Addr(3))
	s := newMemSink()
	at := func(id messages.NodeID) {
		var topic fetch.SourceTopic
		testkit.Eventually(t, func() bool {
			got, err := src.Topics(t.Context(), []string{"t"})
			topic = got.Topics["t"]
			return err == nil && topic.Err == nil && len(topic.Partitions) == 1 && topic.Partitions[0].Leader.ID == id
		})
		l := topic.Partitions[0].Leader
		w := newWorker(t, l.Address(), func(cfg *fetch.WorkerConfig) { cfg.SourceBroker = l.ID })
		require.NoError(t, w.Add(t.Context(), fetch.Assignment{
			TopicPartition: tp("t", 0), TopicID: topic.ID, LeaderEpoch: l.Epoch, Sink: s, Notify: s.notify,
		}))
	}
	at(1)
	s.waitEnd(t, 30)
	require.NoError(t, c.Kill(1))
	require.NoError(t, c.Restart(t.Context(), 2))
	at(2)
	truncation := waitEvent[fetch.Truncated](t, s)
	require.Equal(t, int64(20), truncation.Truncation.From)
	require.Equal(t, int64(30), truncation.Truncation.To)
	write(5, "after")
	s.waitEnd(t, 25)
	want, err := os.ReadFile(filepath.Join(c.LogDir(2), "t-0", "00000000000000000000.log"))
	require.NoError(t, err)
	require.True(t, bytes.Equal(want, s.bytes()))
}

func createTopicOnReplicas(t *testing.T, cl *kgo.Client, topic string, replicas []int32) {
	t.Helper()
	req := kmsg.NewPtrCreateTopicsRequest()
	kt := kmsg.NewCreateTopicsRequestTopic()
	kt.Topic = topic
	kt.NumPartitions = -1
	kt.ReplicationFactor = -1
	a := kmsg.NewCreateTopicsRequestTopicReplicaAssignment()
	a.Replicas = replicas
	kt.ReplicaAssignment = append(kt.ReplicaAssignment, a)
	req.Topics = append(req.Topics, kt)
	resp, err := req.RequestWith(t.Context(), cl)
	require.NoError(t, err)
	require.Zero(t, resp.Topics[0].ErrorCode)
}
