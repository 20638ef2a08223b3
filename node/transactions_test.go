package node_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"kagami/client"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// txnClient returns a transactional producer.
func txnClient(t *testing.T, id string, timeout time.Duration, seeds ...string) *kgo.Client {
	t.Helper()
	return testkit.Client(t, strings.Join(seeds, ","), kgo.TransactionalID(id), kgo.TransactionTimeout(timeout),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
}

// writeTxn writes one record into each partition, in a transaction.
func writeTxn(ctx context.Context, cl *kgo.Client, topic string, partitions int32, value string, commit bool) error {
	if err := cl.BeginTransaction(); err != nil {
		return err
	}
	err := error(nil)
	for p := range partitions {
		if err = cl.ProduceSync(ctx,
			&kgo.Record{Topic: topic, Partition: p, Value: []byte(value)}).FirstErr(); err != nil {
			break
		}
	}
	end := kgo.TryCommit
	if err != nil || !commit {
		end = kgo.TryAbort
	}
	if ended := cl.EndTransaction(ctx, end); ended != nil {
		return ended
	}
	return err
}

// readCommitted returns the values that a read_committed consumer sees in each partition, up to
// the current last stable offset.
func readCommitted(t *testing.T, topic string, partitions int32, seeds ...string) [][]string {
	t.Helper()
	cl := testkit.Client(t, strings.Join(seeds, ","), kgo.ConsumeTopics(topic),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.KeepControlRecords())
	defer cl.Close()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	ends, err := kadm.NewClient(cl).ListCommittedOffsets(ctx, topic)
	require.NoError(t, err)
	require.NoError(t, ends.Error())
	out := make([][]string, partitions)
	left := map[int32]bool{}
	ends.Each(func(o kadm.ListedOffset) { left[o.Partition] = o.Offset > 0 })
	for slices.Contains(slices.Collect(maps.Values(left)), true) {
		fetches := cl.PollFetches(ctx)
		require.NoError(t, ctx.Err(), "%v", left)
		fetches.EachRecord(func(r *kgo.Record) {
			if o, _ := ends.Lookup(topic, r.Partition); r.Offset >= o.Offset-1 {
				left[r.Partition] = false
			}
			if !r.Attrs.IsControl() {
				out[r.Partition] = append(out[r.Partition], string(r.Value))
			}
		})
	}
	return out
}

// awaitCommitted waits until readCommitted returns want for the topic.
func awaitCommitted(t *testing.T, want [][]string, topic, seed string) {
	t.Helper()
	testkit.Await(t, "the committed records of "+topic, func() error {
		if got := readCommitted(t, topic, int32(len(want)), seed); !slices.EqualFunc(got, want, slices.Equal) {
			return fmt.Errorf("%v, want %v", got, want)
		}
		return nil
	})
}

// A transactional consume-transform-produce loop outputs each record exactly once across node
// restarts.
func TestTxnOutputIsExactlyOnceAcrossRestarts(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		n := nodetest.Start(t, dir)
		_, cl, _ := nodetest.Connect(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "in", 1, 100, nil)
		nodetest.CreateTopic(t, cl, "out", 1, 0, nil)
		var want []string
		for iteration := range 3 {
			s, err := kgo.NewGroupTransactSession(testkit.Options(n.Kafka(), kgo.TransactionalID("eos"),
				kgo.ConsumerGroup("g"), kgo.ConsumeTopics("in"),
				kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
				kgo.FetchMaxBytes(100))...)
			require.NoError(t, err)
			ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
			for done, tried := 0, 0; done < 20; tried++ {
				fetches := s.PollRecords(ctx, 7)
				require.NoError(t, fetches.Err0())
				records := fetches.Records()
				require.NoError(t, s.Begin())
				written := kgo.AbortingFirstErrPromise(s.Client())
				for _, r := range records {
					s.Produce(ctx, &kgo.Record{
						Topic: "out", Value: fmt.Appendf(nil, "%d", r.Offset),
					}, written.Promise())
				}
				require.NoError(t, written.Err())
				commit := (tried+iteration)%3 != 1
				ok, err := s.End(ctx, kgo.TransactionEndTry(commit))
				require.NoError(t, err)
				require.Equal(t, commit, ok)
				if ok {
					done += len(records)
					for _, r := range records {
						want = append(want, fmt.Sprint(r.Offset))
					}
				}
			}
			s.Close()
			cancel()
			nodetest.Stop(t, n)
			n = nodetest.Start(t, dir)
		}
		for i, v := range want {
			require.Equal(t, fmt.Sprint(i), v, "each input is committed once and in order")
		}
		require.Equal(t, [][]string{want}, readCommitted(t, "out", 1, n.Kafka()))
		_, _, adm := nodetest.Connect(t, n.Kafka())
		testkit.Await(t, "the offset commit completes", func() error {
			offsets, err := adm.FetchOffsets(t.Context(), "g")
			if err != nil {
				return err
			}
			if o, _ := offsets.Lookup("in", 0); o.At != int64(len(want)) {
				return fmt.Errorf("committed offset %d, want %d", o.At, len(want))
			}
			return nil
		})
	})
}

// Offsets committed in an open transaction are invisible, and a fetch with RequireStable gets
// UNSTABLE_OFFSET_COMMIT (KIP-447).
func TestTxnOffsetsAreInvisibleUntilCommit(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		n := nodetest.Start(t, dir)
		_, cl, adm := nodetest.Connect(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "t", 1, 1, nil)
		_, err := adm.CommitOffsets(t.Context(), "g", kadm.OffsetsFromRecords(kgo.Record{Topic: "t", Offset: 3}))
		require.NoError(t, err)
		at := func(stable bool) (int64, error) {
			req := kmsg.NewPtrOffsetFetchRequest()
			req.RequireStable = stable
			g := kmsg.NewOffsetFetchRequestGroup()
			rt := kmsg.NewOffsetFetchRequestGroupTopic()
			g.Group = "g"
			rt.Topic = "t"
			rt.Partitions = []int32{0}
			g.Topics = append(g.Topics, rt)
			req.Groups = append(req.Groups, g)
			resp, err := req.RequestWith(t.Context(), cl)
			require.NoError(t, err)
			p := resp.Groups[0].Topics[0].Partitions[0]
			return p.Offset, kerr.ErrorForCode(p.ErrorCode)
		}
		p := newRawTxn(t, cl, "x")
		for i, commit := range []bool{false, true} {
			p.commitOffset("g", "t", int64(10+i))
			got, err := at(false)
			require.NoError(t, err)
			require.Equal(t, int64(4), got)
			_, err = at(true)
			require.ErrorIs(t, err, kerr.UnstableOffsetCommit)
			if commit { // pending offsets must survive a restart
				nodetest.Stop(t, n)
				n = nodetest.Start(t, dir)
				_, cl, _ = nodetest.Connect(t, n.Kafka())
				p.cl = cl
				_, err = at(true)
				require.ErrorIs(t, err, kerr.UnstableOffsetCommit)
			}
			p.end(commit)
			testkit.Await(t, "stable offsets", func() error { _, err := at(true); return err })
		}
		got, err := at(true)
		require.NoError(t, err)
		require.Equal(t, int64(11), got)
	})
}

// rawTxn sends a transactional producer's requests directly, in their latest versions.
type rawTxn struct {
	t     *testing.T
	cl    *kgo.Client
	id    string
	pid   int64
	epoch int16
}

func newRawTxn(t *testing.T, cl *kgo.Client, id string) *rawTxn {
	t.Helper()
	p := &rawTxn{t: t, cl: cl, id: id}
	req := kmsg.NewPtrInitProducerIDRequest()
	req.TransactionalID = &id
	req.TransactionTimeoutMillis = 60_000
	testkit.Await(t, "a producer id", func() error {
		resp, err := req.RequestWith(t.Context(), cl)
		if err != nil {
			return err
		}
		p.pid = resp.ProducerID
		p.epoch = resp.ProducerEpoch
		return kerr.ErrorForCode(resp.ErrorCode)
	})
	return p
}

func (r *rawTxn) commitOffset(group, topic string, offset int64) {
	r.t.Helper()
	req := kmsg.NewPtrTxnOffsetCommitRequest()
	req.TransactionalID = r.id
	req.Group = group
	req.ProducerID = r.pid
	req.ProducerEpoch = r.epoch
	req.Generation = -1
	t := kmsg.NewTxnOffsetCommitRequestTopic()
	part := kmsg.NewTxnOffsetCommitRequestTopicPartition()
	part.Offset = offset
	t.Topic = topic
	t.Partitions = append(t.Partitions, part)
	if img, err := kadm.NewClient(r.cl).ListTopics(r.t.Context(), topic); err == nil {
		t.TopicID = img[topic].ID
	}
	req.Topics = append(req.Topics, t)
	testkit.Await(r.t, "a transactional commit", func() error {
		resp, err := req.RequestWith(r.t.Context(), r.cl)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
	})
}

func (r *rawTxn) end(commit bool) {
	r.t.Helper()
	req := kmsg.NewPtrEndTxnRequest()
	req.TransactionalID = r.id
	req.ProducerID = r.pid
	req.ProducerEpoch = r.epoch
	req.Commit = commit
	testkit.Await(r.t, "end of transaction", func() error {
		resp, err := req.RequestWith(r.t.Context(), r.cl)
		if err == nil {
			if err = kerr.ErrorForCode(resp.ErrorCode); err == nil {
				r.pid = resp.ProducerID
				r.epoch = resp.ProducerEpoch
			}
		}
		return err
	})
}

func TestTimedOutTxnIsAbortedAndProducerFenced(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir())
		_, cl, adm := nodetest.Connect(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "t", 1, 0, nil)
		require.NoError(t, writeTxn(t.Context(), txnClient(t, "slow", time.Minute, n.Kafka()), "t", 1, "a", true))
		p := txnClient(t, "slow", 3*time.Second, n.Kafka())
		require.NoError(t, p.BeginTransaction())
		require.NoError(t, p.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Value: []byte("b")}).FirstErr())
		require.Equal(t, [][]string{{"a"}}, readCommitted(t, "t", 1, n.Kafka()))
		testkit.Await(t, "the abort", func() error {
			stable, err := adm.ListCommittedOffsets(t.Context(), "t")
			if err != nil {
				return err
			}
			if o, _ := stable.Lookup("t", 0); o.Offset != 4 {
				return fmt.Errorf("last stable offset %d", o.Offset)
			}
			return nil
		})
		require.Error(t, p.EndTransaction(t.Context(), kgo.TryCommit))
		require.Equal(t, [][]string{{"a"}}, readCommitted(t, "t", 1, n.Kafka()))
		described, err := adm.DescribeTransactions(t.Context(), "slow")
		require.NoError(t, err)
		require.Equal(t, "CompleteAbort", described["slow"].State)
	})
}

// Mirrored transactions keep their outcome. A mirror topic accepts transactional writes only after
// it is stopped. If mirroring restarts during a transaction, the transaction cannot be committed, and
// its abort completes on its other topics.
func TestMirrorTopicAcceptsTxnsOnlyAfterStop(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
		defer cancel()
		srcProducer := txnClient(t, "there", time.Minute, p.Src.Kafka())
		require.NoError(t, writeTxn(ctx, srcProducer, "t", 2, "committed", true))
		require.NoError(t, writeTxn(ctx, srcProducer, "t", 2, "aborted", false))
		require.NoError(t, srcProducer.BeginTransaction())
		for n := range int32(2) {
			require.NoError(t,
				srcProducer.ProduceSync(ctx, &kgo.Record{Topic: "t", Partition: n, Value: []byte("open")}).FirstErr())
		}
		p.AwaitCaughtUp("t")
		before := readCommitted(t, "t", 2, p.Src.Kafka())
		awaitCommitted(t, before, "t", p.Dst.Kafka())

		dstProducer := txnClient(t, "here", time.Minute, p.Dst.Kafka())
		require.ErrorIs(t, writeTxn(ctx, dstProducer, "t", 2, "refused", true), kerr.PolicyViolation)
		raw := newRawTxn(t, p.DstClient, "raw")
		add := kmsg.NewPtrAddPartitionsToTxnRequest()
		add.Version = 3
		add.TransactionalID = raw.id
		add.ProducerID = raw.pid
		add.ProducerEpoch = raw.epoch
		add.Topics = []kmsg.AddPartitionsToTxnRequestTopic{{Topic: "t", Partitions: []int32{0}}}
		old := testkit.Client(t, p.Dst.Kafka(), kgo.MaxVersions(kversion.V3_0_0()))
		added, err := add.RequestWith(ctx, old)
		require.NoError(t, err)
		require.Equal(t, kerr.PolicyViolation.Code, added.Topics[0].Partitions[0].ErrorCode)

		res, err := p.Mirrors.StopMirrorTopics(ctx, "m", []string{"t"})
		require.NoError(t, errors.Join(err, res.Err()))
		testkit.Await(t, "a stopped topic", func() error {
			return p.DstClient.ProduceSync(ctx, &kgo.Record{
				Topic: "t", Partition: 0, Value: []byte("plain"),
			}).FirstErr()
		})
		testkit.Await(t, "a stopped topic", func() error {
			return p.DstClient.ProduceSync(ctx, &kgo.Record{
				Topic: "t", Partition: 1, Value: []byte("plain"),
			}).FirstErr()
		})
		dstProducer = txnClient(t, "here", time.Minute, p.Dst.Kafka())
		require.NoError(t, writeTxn(ctx, dstProducer, "t", 2, "ours", true))
		require.NoError(t, writeTxn(ctx, dstProducer, "t", 2, "not ours", false))
		for n := range before {
			before[n] = append(before[n], "plain", "ours")
		}
		awaitCommitted(t, before, "t", p.Dst.Kafka())

		nodetest.CreateTopic(t, p.DstClient, "own", 1, 0, nil)
		require.NoError(t, dstProducer.BeginTransaction())
		for _, r := range []*kgo.Record{{Topic: "t", Value: []byte("lost")}, {Topic: "own", Value: []byte("aborted")}} {
			require.NoError(t, dstProducer.ProduceSync(ctx, r).FirstErr())
		}
		res, err = p.Mirrors.StartMirrorTopics(ctx, "m", []string{"t"}, client.StartOptions{Force: true})
		require.NoError(t, errors.Join(err, res.Err()))
		p.AwaitCaughtUp("t")
		require.ErrorIs(t, dstProducer.EndTransaction(ctx, kgo.TryCommit), kerr.TransactionAbortable)
		require.NoError(t, dstProducer.EndTransaction(ctx, kgo.TryAbort))
		testkit.Await(t, "the end of the transaction", func() error {
			described, err := kadm.NewClient(p.DstClient).DescribeTransactions(ctx, "here")
			if err != nil {
				return err
			}
			if state := described["here"].State; state != "CompleteAbort" {
				return fmt.Errorf("state is %s", state)
			}
			return nil
		})
		require.NoError(t, writeTxn(ctx, dstProducer, "own", 1, "next", true))
		awaitCommitted(t, [][]string{{"next"}}, "own", p.Dst.Kafka())
	})
}

// With transaction.version 2, every transaction bumps the producer epoch. With a lower version, or
// with a Kafka 3.3 client, the epoch stays the same.
func TestOnlyTxnVersion2BumpsEpochPerTransaction(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir())
		_, cl, adm := nodetest.Connect(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "in", 1, 40, nil)
		ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
		defer cancel()
		for _, row := range []struct {
			name  string
			level int16
			opts  []kgo.Opt
			epoch int16 // expected producer epoch after four transactions
		}{
			{"newer", 2, nil, 4},
			{"downgraded", 1, nil, 0},
			{"older", 2, []kgo.Opt{kgo.MaxVersions(kversion.V3_3_0())}, 0},
			{"feature disabled", 0, nil, 0},
		} {
			t.Log(row.name)
			setFeature(ctx, t, n, cl, "transaction.version", row.level)
			out := fmt.Sprintf("out-%d-%d", row.level, len(row.opts))
			nodetest.CreateTopic(t, cl, out, 1, 0, nil)
			s, err := kgo.NewGroupTransactSession(testkit.Options(n.Kafka(), append([]kgo.Opt{
				kgo.TransactionalID(out), kgo.ConsumerGroup(out), kgo.ConsumeTopics("in"),
				kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
			}, row.opts...)...)...)
			require.NoError(t, err)
			t.Cleanup(s.Close)
			for txn := range 4 {
				fetches := s.PollRecords(ctx, 10)
				require.NoError(t, fetches.Err0())
				require.NoError(t, s.Begin())
				for _, r := range fetches.Records() {
					require.NoError(t,
						s.ProduceSync(ctx, &kgo.Record{Topic: out, Value: fmt.Appendf(nil, "%d", r.Offset)}).FirstErr())
				}
				ended, err := s.End(ctx, kgo.TransactionEndTry(txn != 1))
				require.NoError(t, err)
				require.Equal(t, txn != 1, ended)
			}
			for i, value := range readCommitted(t, out, 1, n.Kafka())[0] {
				require.Equal(t, fmt.Sprint(i), value, "each input is committed once and in order")
			}
			testkit.Await(t, "the end of the last transaction", func() error {
				described, err := adm.DescribeTransactions(ctx, out)
				if err == nil && described[out].State != "CompleteCommit" {
					err = fmt.Errorf("state is %s", described[out].State)
				}
				require.Equal(t, row.epoch, described[out].ProducerEpoch)
				return err
			})
			offsets, err := adm.FetchOffsets(ctx, out)
			require.NoError(t, err)
			at, _ := offsets.Lookup("in", 0)
			require.Equal(t, int64(len(readCommitted(t, out, 1, n.Kafka())[0])), at.At)
		}
	})
}

// setFeature sets a feature level and waits until it is in the node's metadata.
func setFeature(ctx context.Context, t *testing.T, n *nodetest.Node, cl *kgo.Client, name string, level int16) {
	t.Helper()
	f, ok := messages.FeatureByName(name)
	require.True(t, ok)
	now := n.Store.Image().FeatureLevel(f)
	if now == level {
		return
	}
	req := kmsg.NewPtrUpdateFeaturesRequest()
	u := kmsg.NewUpdateFeaturesRequestFeatureUpdate()
	u.Feature = name
	u.MaxVersionLevel = level
	u.UpgradeType = int8(messages.FeatureUpgrade)
	if level < now {
		u.UpgradeType = int8(messages.FeatureSafeDowngrade)
	}
	req.FeatureUpdates = append(req.FeatureUpdates, u)
	resp, err := req.RequestWith(ctx, cl)
	require.NoError(t, err)
	require.NoError(t, kerr.ErrorForCode(resp.ErrorCode))
	testkit.Await(t, "the feature's level", func() error {
		if got := n.Store.Image().FeatureLevel(f); got != level {
			return fmt.Errorf("%s is %d", name, got)
		}
		return nil
	})
}

// Producer state expires after producer.id.expiration.ms regardless of the topic's retention, and
// the producer can still write afterwards. A producer with an open transaction does not expire.
func TestIdleProducersExpire(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir(), "producer.id.expiration.ms=1000", "log.retention.check.interval.ms=100")
		_, cl, adm := nodetest.Connect(t, n.Kafka())
		topics := []string{"default", "forever", "compacted"}
		nodetest.CreateTopic(t, cl, "default", 1, 0, nil)
		nodetest.CreateTopic(t, cl, "forever", 1, 0, map[string]*string{"retention.ms": new("-1")})
		nodetest.CreateTopic(t, cl, "compacted", 1, 0, map[string]*string{"cleanup.policy": new("compact")})
		ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
		defer cancel()
		producers := func(name string) int {
			t.Helper()
			var set kadm.TopicsSet
			set.Add(name, 0)
			got, err := adm.DescribeProducers(ctx, set)
			require.NoError(t, err)
			return len(got[name].Partitions[0].ActiveProducers)
		}
		idle := testkit.Client(t, n.Kafka(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		open := txnClient(t, "open", time.Minute, n.Kafka())
		require.NoError(t, open.BeginTransaction())
		for _, name := range topics {
			for range 2 {
				require.NoError(t, idle.ProduceSync(ctx, &kgo.Record{Topic: name, Key: []byte("k")}).FirstErr())
			}
			require.NoError(t, open.ProduceSync(ctx, &kgo.Record{Topic: name, Key: []byte("k")}).FirstErr())
		}
		for _, name := range topics {
			testkit.Await(t, "expiry of idle producers in "+name, func() error {
				if left := producers(name); left != 1 {
					return fmt.Errorf("%d are left", left)
				}
				return nil
			})
		}
		for _, name := range topics {
			require.NoError(t, idle.ProduceSync(ctx, &kgo.Record{Topic: name, Key: []byte("k")}).FirstErr())
		}
		require.NoError(t, open.EndTransaction(ctx, kgo.TryCommit))
	})
}

// A producer that commits offsets for a group without consumers may be the first to need __consumer_offsets.
func TestAddOffsetsToTxnCreatesTheOffsetsTopic(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir())
		p := txnClient(t, "id", time.Minute, n.Kafka())
		req := kmsg.NewPtrAddOffsetsToTxnRequest()
		req.TransactionalID = "id"
		req.Group = "g"
		var err error
		req.ProducerID, req.ProducerEpoch, err = p.ProducerID(t.Context())
		require.NoError(t, err)
		require.Nil(t, n.Store.Image().Topic(messages.ConsumerOffsetsTopic))
		testkit.Await(t, "the offsets to join the transaction", func() error {
			resp, err := req.RequestWith(t.Context(), p)
			if err != nil {
				return err
			}
			return kerr.ErrorForCode(resp.ErrorCode)
		})
	})
}

// A transactional ID expires after transactional.id.expiration.ms unless it has an open
// transaction. Its producer then gets INVALID_PRODUCER_ID_MAPPING, and a new producer can reuse
// the ID.
func TestIdleTransactionalIDsExpire(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		settings := []string{
			"transactional.id.expiration.ms=3000", "transaction.remove.expired.transaction.cleanup.interval.ms=100",
		}
		n := nodetest.Start(t, dir, settings...)
		_, cl, adm := nodetest.Connect(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "t", 1, 0, nil)
		ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
		defer cancel()
		idle := txnClient(t, "idle", time.Minute, n.Kafka())
		open := txnClient(t, "open", time.Minute, n.Kafka())
		require.NoError(t, writeTxn(ctx, idle, "t", 1, "a", true))
		require.NoError(t, open.BeginTransaction())
		require.NoError(t, open.ProduceSync(ctx, &kgo.Record{Topic: "t", Value: []byte("b")}).FirstErr())
		gone := func() error {
			described, err := adm.DescribeTransactions(ctx, "idle")
			if err != nil {
				return err
			}
			if err := described["idle"].Err; !errors.Is(err, kerr.TransactionalIDNotFound) {
				return errors.Join(errors.New("the ID still exists"), err)
			}
			return nil
		}
		testkit.Await(t, "the ID expires", gone)
		require.ErrorIs(t, writeTxn(ctx, idle, "t", 1, "c", true), kerr.InvalidProducerIDMapping)
		require.NoError(t, writeTxn(ctx, txnClient(t, "idle", time.Minute, n.Kafka()), "t", 1, "d", true))
		require.NoError(t, open.EndTransaction(ctx, kgo.TryCommit))
		testkit.Await(t, "the ID expires again", gone)
		require.Equal(t, [][]string{{"a", "b", "d"}}, readCommitted(t, "t", 1, n.Kafka()))
	})
}
