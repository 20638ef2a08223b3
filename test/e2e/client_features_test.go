//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// clientRun tests one client library. The names of its topics and groups start with prefix.
type clientRun struct {
	*clientMatrix
	ctx    context.Context
	c      matrixClient
	prefix string
}

// jobArgs returns the key=value arguments for a client test program: the bootstrap address and
// client name, followed by pairs.
func (c clientRun) jobArgs(pairs ...string) []string {
	return append([]string{"bootstrap=" + c.address(), "name=" + c.prefix}, pairs...)
}

// seenRecord is a consumed record.
type seenRecord struct {
	partition  int32
	offset     int64
	key, value string
	header     string
}

// readBack consumes a topic with both franz-go and kcat and requires identical results.
func (c clientRun) readBack(t *testing.T, topic, isolation string) []seenRecord {
	t.Helper()
	res, err := kafka.Kcat(c.ctx, nil, "-C", "-b", c.node.Bootstrap(), "-t", topic, "-o", "beginning", "-e", "-q",
		"-f", `%p %o %k %h %s\n`, "-X", "isolation.level="+isolation, "-X", "check.crcs=true")
	require.NoError(t, err)
	byKcat := res.Lines()
	level := kgo.ReadUncommitted()
	if isolation == committed {
		level = kgo.ReadCommitted()
	}
	ends, err := c.side.TopicEnds(c.ctx, topic)
	require.NoError(t, err)
	from := map[int32]kgo.Offset{}
	for p, e := range ends {
		if e.Start < e.End {
			from[p] = kgo.NewOffset().AtStart()
		}
	}
	cl := testkit.Client(t, c.node.Bootstrap(), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: from}),
		kgo.FetchIsolationLevel(level), kgo.KeepControlRecords(), kgo.FetchMaxWait(100*time.Millisecond))
	defer cl.Close()
	var out []seenRecord
	for len(out) < len(byKcat) {
		fetches := cl.PollFetches(c.ctx)
		require.NoError(t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) {
			if r.Attrs.IsControl() {
				return
			}
			header := ""
			if len(r.Headers) > 0 {
				header = r.Headers[0].Key + "=" + string(r.Headers[0].Value)
			}
			out = append(out, seenRecord{r.Partition, r.Offset, string(r.Key), string(r.Value), header})
		})
	}
	slices.SortFunc(out, func(a, b seenRecord) int {
		return int(a.partition-b.partition)<<20 + int(a.offset-b.offset)
	})
	var byKgo []string
	for _, r := range out {
		byKgo = append(byKgo, fmt.Sprintf("%d %d %s %s %s", r.partition, r.offset, r.key, r.header, r.value))
	}
	slices.Sort(byKcat)
	require.Equal(t, slices.Sorted(slices.Values(byKgo)), byKcat, "franz-go and kcat read the same")
	return out
}

// parseAcks parses the "acked" lines that a test producer printed. It returns each record's
// partition and offset, keyed by record value.
func parseAcks(t *testing.T, out []string) map[string]seenRecord {
	t.Helper()
	all := map[string]seenRecord{}
	for _, line := range out {
		f := strings.Fields(line)
		if f[0] != "acked" {
			continue
		}
		require.Len(t, f, 4, line)
		p, errP := strconv.ParseInt(f[1], 10, 32)
		o, errO := strconv.ParseInt(f[2], 10, 64)
		require.NoError(t, errP)
		require.NoError(t, errO)
		require.NotContains(t, all, f[3], "acknowledged twice")
		all[f[3]] = seenRecord{partition: int32(p), offset: o}
	}
	return all
}

// checkProduced checks that records v0, v1, ... are each stored once at the acknowledged
// offset, are ordered within partitions, and are partitioned by key.
func (c clientRun) checkProduced(t *testing.T, topic string, count int, acks map[string]seenRecord) {
	t.Helper()
	stored := c.readBack(t, topic, uncommitted)
	require.Len(t, stored, count)
	keys := map[string]int32{}
	last := map[int32]int{}
	for _, r := range stored {
		i, err := strconv.Atoi(strings.TrimPrefix(r.value, "v"))
		require.NoError(t, err)
		if before, ok := last[r.partition]; ok {
			require.Greater(t, i, before, "order of partition %d", r.partition)
		}
		last[r.partition] = i
		require.Equal(t, fmt.Sprint("k", i%7), r.key)
		if _, ok := keys[r.key]; !ok {
			keys[r.key] = r.partition
		}
		require.Equal(t, keys[r.key], r.partition, "one partition for key %s", r.key)
		if acks == nil {
			require.Equal(t, kcatHeader, r.header)
		} else {
			require.Equal(t, fmt.Sprint("n=", i), r.header)
			require.Equal(t, seenRecord{partition: r.partition, offset: r.offset}, acks[r.value],
				"%s must be at its acknowledged offset", r.value)
		}
	}
	require.GreaterOrEqual(t, len(last), 2, "both partitions have records")
}

const perCodec = 20

func (c clientRun) testProduce(t *testing.T) string {
	t.Helper()
	topic := c.prefix + "-produce"
	c.createTopic(c.ctx, t, topic, 2)
	var out []string
	for i, codec := range c.c.codecs {
		out = append(out, c.c.job(c.ctx, t, "produce", c.jobArgs("topic="+topic, "mode=plain", "codec="+codec,
			fmt.Sprintf("from=%d", i*perCodec), fmt.Sprintf("count=%d", perCodec))...)...)
	}
	acks := parseAcks(t, out)
	if c.c.name == "kcat" { // kcat does not print acknowledgements.
		acks = nil
	}
	c.checkProduced(t, topic, perCodec*len(c.c.codecs), acks)
	return works + ": " + strings.Join(c.c.codecs, ", ")
}

func (c clientRun) testIdempotentProduce(t *testing.T) string {
	t.Helper()
	topic := c.prefix + "-idempotent"
	c.createTopic(c.ctx, t, topic, 2)
	const count = 40
	c.proxy.dropNext(c.prefix, produceKey, 2)
	acks := parseAcks(t, c.c.job(c.ctx, t, "produce",
		c.jobArgs("topic="+topic, "mode=idempotent", "codec=none", fmt.Sprintf("count=%d", count))...))
	require.Equal(t, 2, c.proxy.droppedCount(c.prefix, produceKey), "dropped responses")
	if c.c.name == "kcat" {
		acks = nil
	}
	c.checkProduced(t, topic, count, acks)
	w := &fixture{t: t, ctx: c.ctx}
	for p := range int32(2) {
		next := map[int64]int32{} // next sequence number by producer id
		for _, b := range w.producedBatches(c.side, topic, p, 0) {
			require.GreaterOrEqual(t, b.pid, int64(0), "it has a producer id")
			require.Equal(t, next[b.pid], b.sequence, "gap in the sequence numbers of partition %d", p)
			next[b.pid] += b.records
		}
	}
	return works
}

func (c clientRun) testTransactions(t *testing.T) string {
	t.Helper()
	topic := c.prefix + "-transact"
	input := c.prefix + "-input"
	group := c.prefix + "-copy"
	c.createTopic(c.ctx, t, topic, 1)
	c.createTopic(c.ctx, t, input, 1)
	c.fillTopic(c.ctx, t, input, 20)
	before := c.proxy.droppedCount(c.prefix, produceKey)
	for _, key := range c.c.retriedKeys {
		c.proxy.dropNext(c.prefix, key, 1)
	}
	out := c.c.job(c.ctx, t, "transact", c.jobArgs("topic="+topic, "input="+input, "group="+group, "id="+c.prefix)...)
	acks := parseAcks(t, out)
	if len(c.c.retriedKeys) > 0 {
		require.Equal(t, before+1, c.proxy.droppedCount(c.prefix, produceKey), "dropped Produce responses")
	}
	if slices.Contains(c.c.retriedKeys, endTxnKey) {
		require.Equal(t, 1, c.proxy.droppedCount(c.prefix, endTxnKey), "dropped EndTxn responses")
	}
	require.True(t, slices.ContainsFunc(out, func(line string) bool {
		return strings.HasPrefix(line, "fenced ")
	}), "%v", out)
	require.NoError(t, testkit.Poll(c.ctx, func() error { return c.side.checkNoOpenTransaction(c.ctx, topic) }),
		"a transaction is still open")
	values := func(records []seenRecord) []string {
		var all []string
		for _, r := range records {
			all = append(all, r.value)
			require.Equal(t, acks[r.value], seenRecord{partition: r.partition, offset: r.offset}, r.value)
		}
		return all
	}
	seen := values(c.readBack(t, topic, committed))
	require.Equal(t, []string{"c0", "c1", "c2", "c3", "c4", "pv0", "pv1", "pv2", "pv3", "pv4", "c5"}, seen)
	all := values(c.readBack(t, topic, uncommitted))
	require.Equal(t, []string{
		"c0", "c1", "c2", "a0", "a1", "c3", "c4", "pv0", "pv1", "pv2", "pv3", "pv4", "pv5", "pv6", "pv7", "pv8",
		"pv9", "f0", "c5",
	}, all)
	require.Equal(t, map[int32]int64{0: 5}, c.committedOffsets(c.ctx, t, group, input),
		"only the committed transaction may advance the group")
	if c.c.retryNote != "" {
		return works + "; " + c.c.retryNote
	}
	return works
}

// transactKeys lists the APIs whose responses the transaction test drops: Produce,
// AddOffsetsToTxn, EndTxn and TxnOffsetCommit. transactAllKeys adds InitProducerId and
// AddPartitionsToTxn.
var (
	transactKeys    = []int16{produceKey, 25, endTxnKey, 28}
	transactAllKeys = append([]int16{22, 24}, transactKeys...)
)

const endTxnKey = int16(26)

func (c clientRun) testAdmin(t *testing.T) string {
	t.Helper()
	topic := c.prefix + "-admin"
	records := c.prefix + "-produce"
	group := c.prefix + "-classic"
	settings := c.jobArgs("topic="+topic, "records="+records, "group="+group)
	did := map[string]string{}
	lacks := []string{}
	for _, line := range c.c.job(c.ctx, t, "admin", append(settings, "phase=make")...) {
		f := strings.SplitN(line, " ", 3)
		switch f[0] {
		case "did":
			did[f[1]] = strings.Join(f[2:], "")
		case "lacks":
			lacks = append(lacks, f[1])
		}
	}
	start := int64(3)
	if slices.Contains(lacks, "delete-records") {
		start = 0
	}
	for step, want := range map[string]string{
		"create-topic": "", "create-partitions": "", "alter-config": "", "describe-config": "7200000",
		"describe-topic": "3", "delete-records": "",
		"list-offsets": fmt.Sprint(start), "list-groups": "true", "describe-group": "Empty", "alter-offsets": "",
		"fetch-offsets": "4",
	} {
		got, ok := did[step]
		if !slices.Contains(lacks, step) {
			require.True(t, ok, "%s wasn't done: %v", step, did)
			require.Equal(t, want, got, step)
		}
	}
	detail, err := c.side.Topic(c.ctx, topic)
	require.NoError(t, err)
	require.Len(t, detail.Partitions, 3)
	w := &fixture{t: t, ctx: c.ctx}
	retention, _ := w.topicConfig(c.side, topic, "retention.ms")
	require.Equal(t, "7200000", retention)
	ends, err := c.side.TopicEnds(c.ctx, records)
	require.NoError(t, err)
	require.Equal(t, start, ends[0].Start)
	require.Equal(t, int64(4), c.committedOffsets(c.ctx, t, group, records)[0])

	c.c.job(c.ctx, t, "admin", append(settings, "phase=remove")...)
	// Poll, because the client's metadata cache may be slightly stale.
	require.NoError(t, testkit.Poll(c.ctx, func() error {
		if _, err := c.side.Topic(c.ctx, topic); !errors.Is(err, kerr.UnknownTopicOrPartition) {
			return errors.Join(fmt.Errorf("topic %s isn't removed", topic), err)
		}
		return nil
	}))
	groups, err := c.side.Admin.ListGroups(c.ctx)
	require.NoError(t, err)
	require.NotContains(t, groups, group)
	if len(lacks) > 0 {
		return works + "; not offered: " + strings.Join(lacks, ", ")
	}
	return works
}

// awaitEmptyGroup waits until a group has no members.
func (c clientRun) awaitEmptyGroup(t *testing.T, group string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(c.ctx, testkit.Timeout)
	defer cancel()
	require.NoError(t, testkit.Poll(ctx, func() error {
		listed, err := c.side.Admin.ListGroups(ctx)
		if err != nil {
			return err
		}
		if state := listed[group].State; state != "Empty" {
			return fmt.Errorf("group %s is %q", group, state)
		}
		return nil
	}))
}
