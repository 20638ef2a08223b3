package scripted

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/e2e"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

const (
	// testTimeout ends a request that hangs.
	testTimeout = 30 * time.Minute
	// waitTimeout bounds a wait for a partition's state. It must stay below the 60 s socket timeout
	// that the failover tests configure, so that those tests fail if a failover waits for the source.
	waitTimeout = 45 * time.Second
	// refreshInterval is the default of mirror.metadata.refresh.interval.ms.
	refreshInterval = 30 * time.Second
)

// fewPartitions shrinks the internal topics, whose logs would take much of a test's time to create.
var fewPartitions = []string{"mirror.state.topic.num.partitions=3", "offsets.topic.num.partitions=3"}

// fixture is a node, a stub source and the name of a mirror between them.
type fixture struct {
	t       *testing.T
	ctx     context.Context
	node    *node
	adm     *client.Client
	src     *stub.Cluster
	mirror  string
	clients []*kgo.Client
}

// newFixture starts a source, and a node with key=value properties. Call it inside virtual.Run.
func newFixture(t *testing.T, properties ...string) *fixture {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	w := &fixture{t: t, ctx: ctx, mirror: "dr"}
	w.src = startSource(t, stub.Options{ClusterID: "source-of-" + w.mirror})
	w.node = startNode(t, slices.Concat(fewPartitions, properties)...)
	w.adm = client.Wrap(w.newClient(client.MaxVersions()))
	return w
}

// startSource runs a stub source for the duration of the test.
func startSource(t *testing.T, o stub.Options) *stub.Cluster {
	t.Helper()
	c, err := stub.Start(o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return c
}

// createSourceTopic creates a source topic and returns its name.
func (fix *fixture) createSourceTopic(name string, partitions int, fill func(*stub.Topic)) string {
	fix.src.Update(func(s *stub.State) {
		t := s.NewTopic(name, messages.NewTopicID(), partitions)
		if fill != nil {
			fill(t)
		}
	})
	return name
}

// updateSource modifies a source partition.
func (fix *fixture) updateSource(topic string, partition int32, f func(*stub.Partition)) {
	fix.src.Update(func(s *stub.State) { f(s.Topics[topic].Partitions[partition]) })
}

// createMirror creates the mirror with additional key=value configs.
func (fix *fixture) createMirror(configs ...string) {
	fix.t.Helper()
	require.NoError(fix.t, fix.tryCreate(fix.mirror, configs...))
}

func (fix *fixture) tryCreate(mirror string, configs ...string) error {
	all := map[string]*string{"bootstrap.servers": new(fix.src.Address())}
	for _, c := range configs {
		k, v, _ := strings.Cut(c, "=")
		all[k] = &v
	}
	return fix.adm.CreateClusterMirror(fix.ctx, mirror, all)
}

// tryStart sends StartMirrorTopics with the source's topic ids and partition counts, and returns
// any error.
func (fix *fixture) tryStart(topics ...string) error { return fix.requestStart(false, topics) }

// forceStart starts mirroring the topics with --force and fails the test if the request is
// rejected.
func (fix *fixture) forceStart(topics ...string) {
	fix.t.Helper()
	require.NoError(fix.t, fix.requestStart(true, topics))
}

func (fix *fixture) requestStart(force bool, topics []string) error {
	opts := client.StartOptions{Force: force, TopicMetadata: map[string]client.TopicMetadata{}}
	fix.src.Read(func(s *stub.State) {
		for _, name := range topics {
			if t := s.Topics[name]; t != nil {
				opts.TopicMetadata[name] = client.TopicMetadata{ID: t.ID, Partitions: int32(len(t.Partitions))}
			}
		}
	})
	res, err := fix.adm.StartMirrorTopics(fix.ctx, fix.mirror, topics, opts)
	return errors.Join(err, res.Err())
}

// start starts mirroring topics and waits until all their partitions are MIRRORING.
func (fix *fixture) start(topics ...string) {
	fix.t.Helper()
	require.NoError(fix.t, fix.tryStart(topics...))
	fix.awaitState("MIRRORING", topics...)
}

// mirrorAndAwait creates the mirror, starts the topics and waits until they are copied.
func (fix *fixture) mirrorAndAwait(topics ...string) {
	fix.t.Helper()
	fix.createMirror()
	fix.start(topics...)
	for _, t := range topics {
		fix.awaitEqual(t)
	}
}

func (fix *fixture) stop(topics ...string) {
	fix.t.Helper()
	fix.requireOK(fix.adm.StopMirrorTopics(fix.ctx, fix.mirror, topics))
	fix.awaitState("STOPPED", topics...)
}

func (fix *fixture) pause(topics ...string) {
	fix.t.Helper()
	fix.requireOK(fix.adm.PauseMirrorTopics(fix.ctx, fix.mirror, topics))
	fix.awaitState("PAUSED", topics...)
}

// recoverFromDivergence waits until partition 0 is FAILED because the source's log no longer
// matches the copy. It checks that the copy still ends at endOffset, and then forces a recovery,
// which truncates the copy.
func (fix *fixture) recoverFromDivergence(topic string, endOffset int64) {
	fix.t.Helper()
	fix.awaitFailed(topic, 0, "diverges from the copy")
	require.Equal(fix.t, endOffset, fix.endOffset(topic, 0))
	fix.requireOK(fix.adm.ForceRecoverMirrorTopics(fix.ctx, fix.mirror, []string{topic}))
}

func (fix *fixture) resume(topics ...string) {
	fix.t.Helper()
	fix.requireOK(fix.adm.ResumeMirrorTopics(fix.ctx, fix.mirror, topics))
	fix.awaitState("MIRRORING", topics...)
}

func (fix *fixture) requireOK(res client.TopicResults, err error) {
	fix.t.Helper()
	require.NoError(fix.t, err)
	require.NoError(fix.t, res.Err())
}

func (fix *fixture) awaitState(state string, topics ...string) {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, waitTimeout)
	defer cancel()
	require.NoError(fix.t, e2e.AwaitStates(ctx, fix.adm, fix.mirror, topics, 0, state))
}

// describe returns one partition from DescribeClusterMirrors.
func (fix *fixture) describe(topic string, partition int32) client.DescribedPartition {
	fix.t.Helper()
	ps, err := e2e.Partitions(fix.ctx, fix.adm, fix.mirror)
	require.NoError(fix.t, err)
	for _, p := range ps {
		if p.Topic == topic && p.Partition == partition {
			return p
		}
	}
	require.Fail(fix.t, "partition isn't described", "%s-%d", topic, partition)
	return client.DescribedPartition{}
}

// awaitPartition waits until ok returns true for the partition's entry in DescribeClusterMirrors,
// and returns that entry.
func (fix *fixture) awaitPartition(
	topic string, partition int32, ok func(client.DescribedPartition) bool,
) client.DescribedPartition {
	fix.t.Helper()
	var p client.DescribedPartition
	testkit.AwaitWithin(fix.t, waitTimeout, "the partition status", func() error {
		if p = fix.describe(topic, partition); !ok(p) {
			return fmt.Errorf("%+v", p)
		}
		return nil
	})
	return p
}

// awaitFailed waits until a partition is FAILED with an error that contains all texts.
func (fix *fixture) awaitFailed(topic string, partition int32, texts ...string) client.DescribedPartition {
	fix.t.Helper()
	return fix.awaitPartition(topic, partition, func(p client.DescribedPartition) bool {
		for _, text := range texts {
			if !strings.Contains(p.ErrorText, text) {
				return false
			}
		}
		return p.State == "FAILED"
	})
}

// queryPartition returns the partition's row from `kagami query partitions`.
func (fix *fixture) queryPartition(topic string, partition int32) map[string]any {
	fix.t.Helper()
	rows := fix.node.query("partitions?topic=" + url.QueryEscape(topic))
	for _, r := range rows {
		if r["partition"] == float64(partition) {
			return r
		}
	}
	require.Fail(fix.t, "no such partition", "%s-%d in %v", topic, partition, rows)
	return nil
}

// listOffset sends ListOffsets for one partition.
func (fix *fixture) listOffset(
	topic string, partition int32, timestamp int64, isolation int8,
) kmsg.ListOffsetsResponseTopicPartition {
	fix.t.Helper()
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = -1
	req.IsolationLevel = isolation
	t := kmsg.NewListOffsetsRequestTopic()
	t.Topic = topic
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Partition = partition
	p.Timestamp = timestamp
	p.CurrentLeaderEpoch = -1
	t.Partitions = append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	resp := roundTrip[*kmsg.ListOffsetsResponse](fix, req, 7)
	return resp.Topics[0].Partitions[0]
}

const (
	latest   = -1
	earliest = -2
	maxTime  = -3
)

func (fix *fixture) endOffset(topic string, partition int32) int64 {
	fix.t.Helper()
	p := fix.listOffset(topic, partition, latest, 0)
	require.Zero(fix.t, p.ErrorCode)
	return p.Offset
}

func (fix *fixture) logStart(topic string, partition int32) int64 {
	fix.t.Helper()
	p := fix.listOffset(topic, partition, earliest, 0)
	require.Zero(fix.t, p.ErrorCode)
	return p.Offset
}

func (fix *fixture) awaitEnd(topic string, partition int32, want int64) {
	fix.t.Helper()
	testkit.Await(fix.t, "the end offset", func() error {
		p := fix.listOffset(topic, partition, latest, 0)
		if p.ErrorCode != 0 || p.Offset != want {
			return fmt.Errorf("%s-%d ends at %d (code %d), want %d", topic, partition, p.Offset, p.ErrorCode, want)
		}
		return nil
	})
}

// fetch sends Fetch for one partition.
func (fix *fixture) fetch(
	topic string, partition int32, offset int64, isolation int8,
) kmsg.FetchResponseTopicPartition {
	fix.t.Helper()
	req := fetchRequest(topic, partition, offset)
	req.IsolationLevel = isolation
	resp := roundTrip[*kmsg.FetchResponse](fix, req, 12)
	require.Zero(fix.t, resp.ErrorCode)
	return resp.Topics[0].Partitions[0]
}

// logBytes fetches the partition's entire log from the node.
func (fix *fixture) logBytes(topic string, partition int32) []byte {
	fix.t.Helper()
	out, err := fix.tryLogBytes(topic, partition)
	require.NoError(fix.t, err)
	return out
}

// tryLogBytes fetches the partition's entire log from the node. It returns an error if a fetch
// fails, is empty or ends within a batch, which happens if the log is truncated during the read.
func (fix *fixture) tryLogBytes(topic string, partition int32) ([]byte, error) {
	fix.t.Helper()
	var out []byte
	for at, end := fix.logStart(topic, partition), fix.endOffset(topic, partition); at < end; {
		p := fix.fetch(topic, partition, at, 0)
		if p.ErrorCode != 0 {
			return nil, fmt.Errorf("fetch at %d: %w", at, kerr.ErrorForCode(p.ErrorCode))
		}
		if len(p.RecordBatches) == 0 || !endsWithBatch(p.RecordBatches) {
			return nil, fmt.Errorf("no whole batches at %d of %d", at, end)
		}
		hs := parseHeaders(fix.t, p.RecordBatches)
		out = append(out, p.RecordBatches...)
		at = hs[len(hs)-1].lastOffset() + 1
	}
	return out, nil
}

func endsWithBatch(b []byte) bool {
	n := 0
	for n+12 <= len(b) {
		n += 12 + int(binary.BigEndian.Uint32(b[n+8:]))
	}
	return n == len(b)
}

// header is a batch header, parsed independently of the code under test.
type header struct {
	base  int64
	delta int32
	epoch int32
	attrs int16
	pid   int64
	count int32
	raw   []byte
}

func (h header) lastOffset() int64 { return h.base + int64(h.delta) }
func (h header) isControl() bool   { return h.attrs&0x20 != 0 }

func parseHeaders(t *testing.T, b []byte) []header {
	t.Helper()
	var out []header
	for len(b) > 0 {
		require.GreaterOrEqual(t, len(b), 61)
		n := int(binary.BigEndian.Uint32(b[8:])) + 12
		require.GreaterOrEqual(t, len(b), n, "partial batch")
		out = append(out, header{
			base: int64(binary.BigEndian.Uint64(b)), epoch: int32(binary.BigEndian.Uint32(b[12:])),
			attrs: int16(binary.BigEndian.Uint16(b[21:])), delta: int32(binary.BigEndian.Uint32(b[23:])),
			pid: int64(binary.BigEndian.Uint64(b[43:])), count: int32(binary.BigEndian.Uint32(b[57:])), raw: b[:n],
		})
		b = b[n:]
	}
	return out
}

// compareWithSource returns an error unless the partition is identical on the node and the source.
func (fix *fixture) compareWithSource(topic string, partition int32) error {
	fix.t.Helper()
	var start, end int64
	fix.src.Read(func(s *stub.State) {
		p := s.Topics[topic].Partitions[partition]
		start = p.LogStart
		end = p.End()
	})
	for ts, o := range map[int64]int64{earliest: start, latest: end} {
		if p := fix.listOffset(topic, partition, ts, 0); p.ErrorCode != 0 || p.Offset != o {
			return fmt.Errorf("%s-%d: ListOffsets %d gives %d (code %d), want %d",
				topic, partition, ts, p.Offset, p.ErrorCode, o)
		}
	}
	got, err := fix.tryLogBytes(topic, partition)
	if err != nil {
		return err
	}
	if want := fix.sourceBytes(topic, partition); !bytes.Equal(got, want) {
		return fmt.Errorf("%s-%d: %d bytes differ from the source's %d", topic, partition, len(got), len(want))
	}
	return nil
}

// awaitEqual waits until all partitions of a topic equal the source's.
func (fix *fixture) awaitEqual(topic string) {
	fix.t.Helper()
	var n int
	fix.src.Read(func(s *stub.State) { n = len(s.Topics[topic].Partitions) })
	testkit.Await(fix.t, "equal logs", func() error {
		for p := range int32(n) {
			if err := fix.compareWithSource(topic, p); err != nil {
				return err
			}
		}
		return nil
	})
}

// produce sends an encoded batch to partition 0 and returns the response.
func (fix *fixture) produce(topic string, b []byte) kmsg.ProduceResponseTopicPartition {
	fix.t.Helper()
	resp := roundTrip[*kmsg.ProduceResponse](fix, produceRequest(-1, map[string][]byte{topic: b}), 9)
	return resp.Topics[0].Partitions[0]
}

func plainBatch(values ...string) []byte {
	var s stub.Spec
	for _, v := range values {
		s.Records = append(s.Records, stub.Record{Value: []byte(v)})
	}
	s.Timestamp = time.Now().UnixMilli()
	return stub.Build(s)
}

// write produces one record and checks that it is stored at the given offset. An offset of -1
// skips that check.
func (fix *fixture) write(topic, value string, offset int64) {
	fix.t.Helper()
	p := fix.produce(topic, plainBatch(value))
	require.Zero(fix.t, p.ErrorCode, "produce to %s: %v %v",
		topic, kerr.ErrorForCode(p.ErrorCode), stringOrEmpty(p.ErrorMessage))
	if offset >= 0 {
		require.Equal(fix.t, offset, p.BaseOffset)
	}
}

// newClient returns a new franz-go client for the node.
func (fix *fixture) newClient(opts ...kgo.Opt) *kgo.Client {
	fix.t.Helper()
	cl := testkit.Client(fix.t, fix.node.kafka, opts...)
	fix.clients = append(fix.clients, cl)
	return cl
}

// closeClients closes adm and all other clients of the test.
func (fix *fixture) closeClients() {
	for _, cl := range fix.clients {
		cl.Close()
	}
}

func (fix *fixture) newAdminClient() *kadm.Client { return kadm.NewClient(fix.newClient()) }

// consume reads n records of partition 0, starting at startOffset.
func (fix *fixture) consume(topic string, startOffset int64, n int, opts ...kgo.Opt) []*kgo.Record {
	fix.t.Helper()
	cl := fix.newClient(append(opts,
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().At(startOffset)}}))...)
	ctx, cancel := context.WithTimeout(fix.ctx, waitTimeout)
	defer cancel()
	var out []*kgo.Record
	for len(out) < n {
		fetches := cl.PollFetches(ctx)
		require.NoError(fix.t, fetches.Err(), "%d of %d records", len(out), n)
		out = append(out, fetches.Records()...)
	}
	return out
}

func offsets(rs []*kgo.Record) []int64 {
	var out []int64
	for _, r := range rs {
		out = append(out, r.Offset)
	}
	return out
}

func readCommitted() kgo.Opt { return kgo.FetchIsolationLevel(kgo.ReadCommitted()) }

// restart gracefully restarts the node.
func (fix *fixture) restart() {
	fix.t.Helper()
	fix.node.stop()
	fix.node.start()
}

// killAndRestart kills the node and starts it again.
func (fix *fixture) killAndRestart() {
	fix.t.Helper()
	fix.node.kill()
	fix.node.start()
}

// topicConfig returns a topic's effective config value on the node and whether it has one.
func (fix *fixture) topicConfig(topic, key string) (string, bool) {
	fix.t.Helper()
	rc, err := fix.newAdminClient().DescribeTopicConfigs(fix.ctx, topic)
	require.NoError(fix.t, err)
	r, err := rc.On(topic, nil)
	require.NoError(fix.t, err)
	for _, c := range r.Configs {
		if c.Key == key && c.Value != nil {
			return *c.Value, true
		}
	}
	return "", false
}

func stringOrEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}
