package scripted

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/e2e"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

const (
	codeUnsupportedVersion  int16 = 35
	codeInvalidConfig       int16 = 40
	codeSessionNotFound     int16 = 70
	codeSessionEpoch        int16 = 71
	codeUnsupportedCompress int16 = 76
)

// The leader epoch that clients see in Metadata never decreases and is never below the epoch of a
// batch in the log.
func TestAdvertisedEpochIsNeverBelowLogEpoch(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) {
			tp.Partitions[0].Epoch = 12
			tp.Partitions[0].Fill(50)
		})
		w.createMirror()
		require.NoError(t, w.tryStart(topic))
		last := int32(-1)
		watch := func() {
			t.Helper()
			end := w.endOffset(topic, 0)
			highest := int32(-1)
			if end > 0 {
				hs := parseHeaders(t, w.fetch(topic, 0, end-1, 0).RecordBatches)
				highest = hs[len(hs)-1].epoch
			}
			l, err := w.newAdminClient().ListTopics(w.ctx, topic)
			require.NoError(t, err)
			e := l[topic].Partitions[0].LeaderEpoch
			require.GreaterOrEqual(t, e, highest)
			require.GreaterOrEqual(t, e, last)
			last = e
		}
		testkit.Await(t, "equal logs", func() error {
			watch()
			return w.compareWithSource(topic, 0)
		})
		e, end := w.epochEnd(topic, 0, 12)
		require.Equal(t, []int64{12, 50}, []int64{int64(e), end})
		from := time.Now()
		cl := w.newClient(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{
			topic: {0: kgo.NewOffset().At(40).WithEpoch(12)},
		}))
		rs := cl.PollFetches(w.ctx)
		require.NoError(t, rs.Err())
		require.Equal(t, int64(40), rs.Records()[0].Offset)
		require.Less(t, time.Since(from), waitTimeout)
		for range 13 {
			w.simulateSourceElections(topic, 1)
			testkit.Await(t, "equal logs", func() error {
				watch()
				return w.compareWithSource(topic, 0)
			})
		}
		require.GreaterOrEqual(t, last, int32(25))
		e, end = w.epochEnd(topic, 0, 12)
		require.Equal(t, []int64{12, 50}, []int64{int64(e), end})
		require.Len(t, w.consume(topic, 40, 23), 23)
	})
}

// A mirror topic rejects all modifications until it is STOPPED.
func TestTopicIsReadOnlyUntilStopped(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		state string
		enter func(w *fixture, topic string)
	}{
		{"MIRRORING", func(*fixture, string) {}},
		{"PAUSED", func(w *fixture, topic string) { w.pause(topic) }},
		{"FAILED", func(w *fixture, topic string) {
			w.updateSource(topic, 0, func(p *stub.Partition) {
				p.Code = 6
				p.NoHint = true
			})
			w.src.Update(func(s *stub.State) { s.Topics[topic].Partitions[0].Leader = -1 })
			w.awaitFailed(topic, 0)
		}},
		{"EPOCH_FENCING", func(w *fixture, topic string) {
			w.src.Intercept(keyMetadata, func(*stub.Request) stub.Reply { return stub.Reply{Hang: true} })
			w.updateSource(topic, 0, putBatchAhead)
			w.awaitState("EPOCH_FENCING", topic)
		}},
	} {
		t.Run(row.state, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newFixture(t)
				topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(10) })
				w.mirrorAndAwait(topic)
				row.enter(w, topic)
				w.checkReadOnly(topic, 10)
				w.requireOK(w.adm.StopMirrorTopics(w.ctx, w.mirror, []string{topic}))
				w.awaitState("STOPPED", topic)
				w.write(topic, "open", 11)
			})
		})
	}
	t.Run("LOG_TRUNCATION", func(t *testing.T) {
		virtual.Run(t, func(t *testing.T) {
			w := newFixture(t)
			var hangs atomic.Bool
			w.src.Update(func(s *stub.State) { s.Versions = stub.VersionsWithMirrors() })
			w.src.Intercept(keyDescribeMirrors, func(*stub.Request) stub.Reply {
				return stub.Reply{Hang: hangs.Load()}
			})
			topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(10) })
			w.mirrorAndAwait(topic)
			w.stop(topic)
			w.write(topic, "open", 11)
			hangs.Store(true)
			// The node asks the source whether the start would create a mirror loop. That request
			// hangs, and the start succeeds after the request has timed out.
			w.forceStart(topic)
			w.awaitState("LOG_TRUNCATION", topic)
			w.checkReadOnly(topic, 12)
			w.stop(topic)
			w.write(topic, "open", -1)
		})
	})
}

// checkReadOnly tries every request that could modify a mirror topic's records, partitions or
// mirror.name config. It checks that none succeeds and that the log still ends at end.
func (fix *fixture) checkReadOnly(topic string, end int64) {
	t := fix.t
	t.Helper()
	plainTopic := topic + "-u"
	testkit.CreateTopic(t, fix.newClient(), plainTopic, 1, 1)
	id := [16]byte(fix.topicID(topic))
	for version := int16(3); version <= 13; version++ {
		for _, acks := range []int16{1, -1} {
			req := produceRequest(acks, map[string][]byte{topic: plainBatch("x")})
			if version >= 13 {
				req.Topics[0].Topic, req.Topics[0].TopicID = "", id
			}
			p := roundTrip[*kmsg.ProduceResponse](fix, req, version).Topics[0].Partitions[0]
			require.Equal(t, codePolicyViolation, p.ErrorCode, "produce v%d acks %d", version, acks)
			if version >= 8 {
				require.True(t, strings.HasPrefix(*p.ErrorMessage, "READ_ONLY_TOPIC: "), *p.ErrorMessage)
				require.Contains(t, *p.ErrorMessage, topic)
				require.Contains(t, *p.ErrorMessage, fix.mirror)
			}
		}
	}
	c := dial(t, fix.node.kafka)
	require.NoError(t, c.send(produceRequest(0, map[string][]byte{topic: plainBatch("x")})))
	_, err := c.receive()
	require.True(t, errors.Is(err, io.EOF) ||
		strings.Contains(err.Error(), "reset"), "acks=0 closes the connection: %v", err)

	mixed := roundTrip[*kmsg.ProduceResponse](fix,
		produceRequest(-1, map[string][]byte{topic: plainBatch("x"), plainTopic: plainBatch("u")}), 9)
	for _, pt := range mixed.Topics {
		want := codePolicyViolation
		if pt.Topic == plainTopic {
			want = 0
		}
		require.Equal(t, want, pt.Partitions[0].ErrorCode, pt.Topic)
	}
	require.Equal(t, int64(1), fix.endOffset(plainTopic, 0))

	del := kmsg.NewPtrDeleteRecordsRequest()
	dt := kmsg.NewDeleteRecordsRequestTopic()
	dt.Topic = topic
	dt.Partitions = []kmsg.DeleteRecordsRequestTopicPartition{{Partition: 0, Offset: 5}}
	del.Topics = append(del.Topics, dt)
	del.TimeoutMillis = 5000
	require.Equal(t, codePolicyViolation,
		roundTrip[*kmsg.DeleteRecordsResponse](fix, del, 2).Topics[0].Partitions[0].ErrorCode)

	grow := kmsg.NewPtrCreatePartitionsRequest()
	gt := kmsg.NewCreatePartitionsRequestTopic()
	gt.Topic = topic
	gt.Count = 3
	grow.Topics = append(grow.Topics, gt)
	grow.TimeoutMillis = 5000
	require.Equal(t, codePolicyViolation, roundTrip[*kmsg.CreatePartitionsResponse](fix, grow, 3).Topics[0].ErrorCode)

	name, _ := fix.topicConfig(topic, "mirror.name")
	fix.alterTopic(topic, "retention.ms", "123456789")
	for _, value := range []string{"other", ""} {
		_, code, _ := fix.alterConfig(kmsg.ConfigResourceTypeTopic, topic, "mirror.name", value)
		require.Equal(t, codeInvalidConfig, code)
	}
	made := kmsg.NewPtrCreateTopicsRequest()
	ct := kmsg.NewCreateTopicsRequestTopic()
	ct.Topic = topic + "-made"
	ct.NumPartitions = 1
	ct.ReplicationFactor = 1
	ct.Configs = []kmsg.CreateTopicsRequestTopicConfig{{Name: "mirror.name", Value: &fix.mirror}}
	made.Topics = append(made.Topics, ct)
	require.Equal(t, codeInvalidConfig, roundTrip[*kmsg.CreateTopicsResponse](fix, made, 5).Topics[0].ErrorCode)

	// AlterConfigs resets all configs that the request does not list, but it must leave
	// mirror.name unchanged.
	replace := kmsg.NewPtrAlterConfigsRequest()
	r := kmsg.NewAlterConfigsRequestResource()
	r.ResourceType = kmsg.ConfigResourceTypeTopic
	r.ResourceName = topic
	r.Configs = []kmsg.AlterConfigsRequestResourceConfig{{Name: "retention.ms", Value: new("987654321")}}
	replace.Resources = append(replace.Resources, r)
	require.Zero(t, roundTrip[*kmsg.AlterConfigsResponse](fix, replace, 2).Resources[0].ErrorCode)
	got, _ := fix.topicConfig(topic, "mirror.name")
	require.Equal(t, name, got)
	replace.Resources[0].Configs = []kmsg.AlterConfigsRequestResourceConfig{{Name: "mirror.name", Value: new("other")}}
	require.Equal(t, codeInvalidConfig, roundTrip[*kmsg.AlterConfigsResponse](fix, replace, 2).Resources[0].ErrorCode)
	got, _ = fix.topicConfig(topic, "mirror.name")
	require.Equal(t, name, got)
	got, _ = fix.topicConfig(topic, "retention.ms")
	require.Equal(t, "987654321", got)

	require.Equal(t, []int64{0, end}, []int64{fix.logStart(topic, 0), fix.endOffset(topic, 0)})
	require.Equal(t, 1, fix.partitionCount(topic))
	require.NotEmpty(t, fix.consume(topic, 0, 1), "reading works")
}

// An incremental fetch session returns only the partitions that changed.
func TestNodeServesIncrementalFetches(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		var topics []string
		for _, n := range []string{"a", "b", "c"} {
			topic := w.mirror + "-" + n
			testkit.CreateTopic(t, w.newClient(), topic, 1, 1)
			w.write(topic, "first", 0)
			topics = append(topics, topic)
		}
		c := dial(t, w.node.kafka)
		fetch := func(id, epoch int32, change func(*kmsg.FetchRequest)) (*kmsg.FetchResponse, []string) {
			t.Helper()
			req := fetchRequest("", 0, 0)
			req.Topics = nil
			req.SessionID = id
			req.SessionEpoch = epoch
			req.MinBytes = 0
			if change != nil {
				change(req)
			}
			resp, err := c.roundTrip(req)
			require.NoError(t, err)
			r := resp.(*kmsg.FetchResponse)
			var names []string
			for _, ft := range r.Topics {
				names = append(names, ft.Topic)
			}
			return r, names
		}
		r, names := fetch(0, 0, func(req *kmsg.FetchRequest) {
			for _, topic := range topics {
				req.Topics = append(req.Topics, fetchTopic(topic, 0, 1))
			}
		})
		require.Zero(t, r.ErrorCode)
		if r.SessionID == 0 {
			return // A broker may decline to create a session.
		}
		id := r.SessionID
		require.Len(t, names, 3)
		r, names = fetch(id, 1, nil)
		require.Equal(t, id, r.SessionID)
		require.Empty(t, names, "nothing changed")
		w.write(topics[1], "second", 1)
		_, names = fetch(id, 2, nil)
		require.Equal(t, topics[1:2], names)
		_, names = fetch(id, 3, func(req *kmsg.FetchRequest) {
			req.Topics = append(req.Topics, fetchTopic(topics[1], 0, 2))
			f := kmsg.NewFetchRequestForgottenTopic()
			f.Topic = topics[2]
			f.Partitions = []int32{0}
			req.ForgottenTopics = append(req.ForgottenTopics, f)
		})
		require.NotContains(t, names, topics[2])
		w.write(topics[2], "unseen", 1)
		w.write(topics[0], "seen", 1)
		_, names = fetch(id, 4, nil)
		require.Equal(t, topics[:1], names)
		r, _ = fetch(id, 2, nil)
		require.Equal(t, codeSessionEpoch, r.ErrorCode)
		r, _ = fetch(id+1_000_000, 1, nil)
		require.Equal(t, codeSessionNotFound, r.ErrorCode)
	})
}

// An unsupported ApiVersions version gets a v0 error response, and the connection stays usable.
func TestNodeRejectsTooNewAPIVersions(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		c := dial(t, w.node.kafka)
		req := kmsg.NewPtrApiVersionsRequest()
		req.Version = 127
		req.ClientSoftwareName = "x"
		req.ClientSoftwareVersion = "1"
		require.NoError(t, c.send(req))
		b, err := c.receive()
		require.NoError(t, err)
		resp := kmsg.NewPtrApiVersionsResponse()
		require.NoError(t, resp.ReadFrom(b))
		require.Equal(t, codeUnsupportedVersion, resp.ErrorCode)
		require.True(t, slices.ContainsFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool {
			return k.ApiKey == keyAPIVersions && k.MaxVersion >= 3
		}))
		req.Version = 0
		again, err := c.roundTrip(req)
		require.NoError(t, err)
		require.Zero(t, again.(*kmsg.ApiVersionsResponse).ErrorCode)
	})
}

// A topic with compression.type=zstd rejects Fetch versions below 10. With
// compression.type=producer, zstd batches are returned unchanged.
func TestOnlyZstdTopicsRejectOldFetchVersions(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		for _, row := range []struct {
			compression string
			old         int16
			want        int16
		}{{"zstd", 9, codeUnsupportedCompress}, {"producer", 4, 0}} {
			topic := w.mirror + "-" + row.compression
			testkit.CreateTopic(t, w.newClient(), topic, 1, 1, "compression.type="+row.compression)
			cl := w.newClient(kgo.ProducerBatchCompression(kgo.ZstdCompression()), kgo.DefaultProduceTopic(topic))
			require.NoError(t, cl.ProduceSync(w.ctx, kgo.StringRecord(strings.Repeat("value ", 500))).FirstErr())
			newer := roundTrip[*kmsg.FetchResponse](w, fetchRequest(topic, 0, 0), 10).Topics[0].Partitions[0]
			require.Zero(t, newer.ErrorCode)
			require.Equal(t, int16(4), parseHeaders(t, newer.RecordBatches)[0].attrs&7)
			older := roundTrip[*kmsg.FetchResponse](w, fetchRequest(topic, 0, 0), row.old).Topics[0].Partitions[0]
			require.Equal(t, row.want, older.ErrorCode)
			if row.want == 0 {
				require.Equal(t, newer.RecordBatches, older.RecordBatches)
			} else {
				require.Empty(t, older.RecordBatches)
			}
		}
	})
}

func TestNodeServesEveryAdvertisedVersion(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		list := roundTrip[*kmsg.ApiVersionsResponse](w, kmsg.NewPtrApiVersionsRequest(), 0)
		require.NotEmpty(t, list.ApiKeys)
		for _, k := range list.ApiKeys {
			for v := k.MinVersion; v <= k.MaxVersion; v++ {
				req := kmsg.RequestForKey(k.ApiKey)
				if req == nil {
					req = wire.RequestForKey(k.ApiKey)
				}
				require.NotNil(t, req, "key %d", k.ApiKey)
				req.SetVersion(v)
				if p, ok := req.(*kmsg.ProduceRequest); ok {
					p.Acks = -1
				}
				c := dial(t, w.node.kafka)
				_, err := c.roundTrip(req)
				require.NoError(t, err, "%s v%d", kmsg.NameForKey(k.ApiKey), v)
				_ = c.c.Close()
			}
		}
	})
}

// A cluster refuses to mirror itself, even through a different host name.
func TestSelfMirroringIsRejected(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.mirror + "-t"
		testkit.CreateTopic(t, w.newClient(), topic, 1, 1)
		w.write(topic, "ours", 0)
		own := strings.Replace(w.node.kafka, "127.0.0.1", "localhost", 1)
		require.NoError(t, w.tryCreate(w.mirror, "bootstrap.servers="+own))
		res, err := w.adm.StartMirrorTopics(w.ctx, w.mirror, []string{topic}, client.StartOptions{
			TopicMetadata: map[string]client.TopicMetadata{topic: {ID: w.topicID(topic), Partitions: 1}},
		})
		require.NoError(t, err)
		require.ErrorIs(t, res.Err(), kerr.InvalidRequest)
		require.Equal(t, int64(1), w.endOffset(topic, 0))
		w.write(topic, "still ours", 1)
		// Selecting the topic with an include pattern must not start mirroring it either.
		res, err = w.adm.StartMirrorTopics(w.ctx, w.mirror, nil,
			client.StartOptions{IncludePatterns: []string{w.mirror + ".*"}})
		require.NoError(t, err)
		require.NoError(t, res.Err())
		w.write(topic, "still ours", 2)
		require.NoError(t, w.adm.DeleteClusterMirror(w.ctx, w.mirror))
		w.write(topic, "still ours", 3)
	})
}

// While a topic is mirrored from A to B, mirroring it from B to A is rejected.
func TestLoopBetweenNodesIsRejected(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		b := newFixture(t)
		a := newFixture(t)
		topic := b.mirror + "-t"
		testkit.CreateTopic(t, a.newClient(), topic, 1, 1)
		a.write(topic, "one", 0)
		meta := map[string]client.TopicMetadata{topic: {ID: a.topicID(topic), Partitions: 1}}

		require.NoError(t, b.tryCreate(b.mirror, "bootstrap.servers="+a.node.kafka))
		res, err := b.adm.StartMirrorTopics(b.ctx, b.mirror, []string{topic}, client.StartOptions{TopicMetadata: meta})
		b.requireOK(res, err)
		b.awaitState("MIRRORING", topic)
		b.awaitEnd(topic, 0, 1)

		require.NoError(t,
			a.adm.CreateClusterMirror(a.ctx, a.mirror, map[string]*string{"bootstrap.servers": new(b.node.kafka)}))
		res, err = a.adm.StartMirrorTopics(a.ctx, a.mirror, []string{topic}, client.StartOptions{TopicMetadata: meta})
		require.NoError(t, err)
		require.ErrorIs(t, res.Err(), kerr.InvalidRequest)
		a.write(topic, "two", 1)
		b.awaitEnd(topic, 0, 2)
		require.Equal(t, a.logBytes(topic, 0), b.logBytes(topic, 0), "no record twice")
		b.stop(topic)
	})
}

// The pattern ".*" excludes topics whose names start with two underscores.
func TestWildcardSkipsInternalTopics(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		for _, n := range []string{
			"__consumer_offsets", "__transaction_state", "__mirror_state", "__anything", "_schemas", "t",
		} {
			w.createSourceTopic(n, 1, func(tp *stub.Topic) {
				tp.Internal = n == "__consumer_offsets" || n == "__transaction_state"
				tp.Partitions[0].Fill(2)
			})
		}
		w.createMirror()
		res, err := w.adm.StartMirrorTopics(w.ctx, w.mirror, nil, client.StartOptions{IncludePatterns: []string{".*"}})
		w.requireOK(res, err)
		testkit.Await(t, "the matching topics", func() error {
			if here := w.localTopics(); !slices.Contains(here, "t") || !slices.Contains(here, "_schemas") {
				return fmt.Errorf("%v", here)
			}
			return nil
		})
		w.awaitState("MIRRORING", "t", "_schemas")
		w.awaitRefreshes(2)
		ps, err := e2e.Partitions(w.ctx, w.adm, w.mirror)
		require.NoError(t, err)
		require.Len(t, ps, 2)
		require.ErrorIs(t, w.tryStart("__anything"), kerr.InvalidRequest)
	})
}

// A topic that one mirror is copying cannot be added to a second mirror, by name or by pattern.
func TestSecondMirrorCannotClaimTopic(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(2) })
		w.mirrorAndAwait(topic)
		second := *w
		second.mirror = w.mirror + "-second"
		second.src = startSource(t, stub.Options{ClusterID: "another"})
		second.createSourceTopic(topic, 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(7) })
		second.createMirror()
		require.ErrorIs(t, second.tryStart(topic), messages.ErrTopicInMirror)
		res, err := second.adm.StartMirrorTopics(w.ctx, second.mirror, nil,
			client.StartOptions{IncludePatterns: []string{topic}})
		second.requireOK(res, err)
		second.awaitRefreshes(2)
		name, _ := w.topicConfig(topic, "mirror.name")
		require.Equal(t, w.mirror, name)
		require.Equal(t, int64(2), w.endOffset(topic, 0))
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(1) })
		w.awaitEqual(topic)
	})
}

// Invalid patterns are rejected and leave existing mirrors unchanged.
func TestInvalidPatternsChangeNothing(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		w := newFixture(t)
		topic := w.createSourceTopic("t", 1, func(tp *stub.Topic) { tp.Partitions[0].Fill(2) })
		w.mirrorAndAwait(topic)
		long := strings.Repeat("x", 40_000)
		for _, bad := range []string{"(", long} {
			require.ErrorIs(t, w.tryCreate(w.mirror+"-bad", "mirror.topics.include="+bad), kerr.InvalidConfig)
			_, code, _ := w.alterConfig(resourceMirror, w.mirror, "mirror.topics.include", bad)
			require.Equal(t, codeInvalidConfig, code)
			_, err := w.adm.StartMirrorTopics(w.ctx, w.mirror, nil, client.StartOptions{IncludePatterns: []string{bad}})
			require.Error(t, err)
			_, err = w.adm.StopMirrorTopics(w.ctx, w.mirror, nil, bad)
			require.Error(t, err)
		}
		_, err := w.adm.StartMirrorTopics(w.ctx, w.mirror, nil, client.StartOptions{IncludePatterns: []string{"("}})
		require.ErrorIs(t, err, kerr.InvalidRegularExpression)
		require.Empty(t, w.mirrorConfig("mirror.topics.include"))
		w.updateSource(topic, 0, func(p *stub.Partition) { p.Fill(1) })
		w.awaitEqual(topic)
		list, err := w.adm.ListClusterMirrors(w.ctx)
		require.NoError(t, err)
		require.False(t, slices.ContainsFunc(list, func(m client.ListedMirror) bool {
			return m.Name == w.mirror+"-bad"
		}))
	})
}
