package node_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"kagami/client"
	"kagami/client/failover"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// committable is what Flink keeps of a transaction in a checkpoint.
type committable struct {
	id    string
	pid   int64
	epoch int16
}

// sourceProducer is a transactional producer on a mirror's source.
type sourceProducer struct {
	t       *testing.T
	cl      *kgo.Client
	id      string
	version int
}

func txnVersion(version int) kgo.Opt {
	if version == 1 {
		return kgo.MaxVersions(kversion.V3_9_0())
	}
	return kgo.MaxVersions(kversion.Stable())
}

func newSourceProducer(t *testing.T, source, id string, version int) sourceProducer {
	t.Helper()
	cl := testkit.Client(t, source, kgo.TransactionalID(id), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		txnVersion(version))
	return sourceProducer{t, cl, id, version}
}

// write begins a transaction with a record for partition 0 of each topic, and leaves it open.
func (p sourceProducer) write(topics ...string) committable {
	p.t.Helper()
	require.NoError(p.t, p.cl.BeginTransaction())
	for _, topic := range topics {
		require.NoError(p.t, p.cl.ProduceSync(p.t.Context(), &kgo.Record{Topic: topic, Key: []byte("k")}).FirstErr())
	}
	pid, epoch, err := p.cl.ProducerID(p.t.Context())
	require.NoError(p.t, err)
	return committable{p.id, pid, epoch}
}

func (p sourceProducer) commit(topics ...string) committable {
	p.t.Helper()
	c := p.write(topics...)
	require.NoError(p.t, p.cl.EndTransaction(p.t.Context(), kgo.TryCommit))
	_, epoch, err := p.cl.ProducerID(p.t.Context())
	require.NoError(p.t, err)
	require.EqualValues(p.t, p.version-1, epoch-c.epoch, "only version 2 bumps the epoch")
	return c
}

func (p sourceProducer) abort(topics ...string) committable {
	p.t.Helper()
	c := p.write(topics...)
	require.NoError(p.t, p.cl.EndTransaction(p.t.Context(), kgo.TryAbort))
	return c
}

// endTxn sends EndTxn until the answer is not retriable.
func (c committable) endTxn(t *testing.T, cl *kgo.Client, commit bool) (result error) {
	t.Helper()
	req := kmsg.NewPtrEndTxnRequest()
	req.TransactionalID = c.id
	req.ProducerID = c.pid
	req.ProducerEpoch = c.epoch
	req.Commit = commit
	testkit.Await(t, "an answer to EndTxn", func() error {
		resp, err := req.RequestWith(t.Context(), cl)
		if err != nil {
			return err
		}
		if result = kerr.ErrorForCode(resp.ErrorCode); kerr.IsRetriable(result) {
			return result
		}
		return nil
	})
	return result
}

// requireAnswers repeats commits with both request versions, because a restored Flink job does not use the original
// one.
func requireAnswers(t *testing.T, address string, confirmed, refused []committable) {
	t.Helper()
	for version := 1; version <= 2; version++ {
		cl := testkit.Client(t, address, txnVersion(version))
		for _, c := range confirmed {
			require.NoError(t, c.endTxn(t, cl, true), "%+v", c)
			require.ErrorIs(t, c.endTxn(t, cl, false), kerr.InvalidProducerIDMapping, "abort of %+v", c)
		}
		for _, c := range refused {
			require.ErrorIs(t, c.endTxn(t, cl, true), kerr.InvalidProducerIDMapping, "%+v", c)
		}
		cl.Close()
	}
}

func forTxnVersions(t *testing.T, test func(t *testing.T, version int)) {
	t.Helper()
	for version := 1; version <= 2; version++ {
		t.Run(fmt.Sprint("version ", version), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) { test(t, version) })
		})
	}
}

func failOver(t *testing.T, dst *client.Client, latest bool) *failover.Report {
	t.Helper()
	report, err := failover.Failover(t.Context(), dst, failover.Options{Topics: []string{".*"}, Latest: latest})
	require.NoError(t, err)
	return report
}

func pauseTopic(t *testing.T, dst *client.Client, topic string) {
	t.Helper()
	results, err := dst.PauseMirrorTopics(t.Context(), "m", []string{topic})
	require.NoError(t, errors.Join(err, results.Err()))
	time.Sleep(2 * time.Second)
}

// settle is long enough for the copy and its consistent point to catch up.
func settle() { time.Sleep(8 * time.Second) }

func TestSourceCommitIsConfirmedAfterSwitchover(t *testing.T) {
	forTxnVersions(t, func(t *testing.T, version int) {
		t.Helper()
		p := nodetest.StartPair(t)
		producer := func(id string) sourceProducer { return newSourceProducer(t, p.Src.Kafka(), id, version) }
		savepoint := producer("sink-0-1").commit("t", "c")
		for range 600 { // more batches than the first search reads
			nodetest.Produce(t, p.SrcClient, "t", 1)
		}
		busy := producer("busy")
		quitter := producer("quitter")
		busy.abort("c")
		busy.commit("t")
		quitter.commit("t")
		time.Sleep(time.Second)
		confirmed := []committable{savepoint, producer("sink-1-1").commit("c"), busy.commit("t")}
		refused := []committable{quitter.abort("c"), producer("empty").write(), {"unknown", 7, 0}}

		fenced := producer("fenced")
		fenced.commit("t")
		refused = append(refused, fenced.write("c"))
		newRawTxn(t, p.SrcClient, "fenced")
		settle()
		requireAnswers(t, p.Dst.Kafka(), nil, confirmed) // the source still decides

		_, err := failover.Switchover(t.Context(), p.Mirrors,
			failover.SwitchoverOptions{Options: failover.Options{Topics: []string{".*"}}})
		require.NoError(t, err)
		requireAnswers(t, p.Dst.Kafka(), confirmed, refused)

		for _, c := range append(confirmed, refused...) { // as Flink does to abort lingering transactions
			newRawTxn(t, p.DstClient, c.id)
		}
		require.NoError(t, writeTxn(t.Context(), txnClient(t, "busy", time.Minute, p.Dst.Kafka()), "t",
			2, "local", true))
		p.RestartDestination()
		requireAnswers(t, p.Dst.Kafka(), confirmed, refused)
	})
}

// loseTail writes transactions of which a failover keeps only some. Topic "c" lacks the last ones.
func loseTail(t *testing.T, src string, dst *client.Client, version int) (confirmed, refused []committable) {
	t.Helper()
	producer := func(id string) sourceProducer { return newSourceProducer(t, src, id, version) }
	busy := producer("busy")
	busy.commit("t", "c")
	settle()
	second := busy.commit("t", "c")
	confirmed = []committable{
		producer("sink-0-1").commit("t", "c"), producer("sink-1-1").commit("t"), producer("pooled").commit("c"),
	}
	if version == 2 {
		confirmed = append(confirmed, second)
	}
	open := producer("sink-2-1").write("t")
	settle()
	pauseTopic(t, dst, "c")
	refused = []committable{
		open, producer("sink-0-2").commit("t", "c"), producer("pooled").commit("c"), busy.commit("c"),
	}
	time.Sleep(2 * time.Second)
	return confirmed, refused
}

func TestSourceCommitIsConfirmedOnlyIfTheFailoverKeptIt(t *testing.T) {
	for _, latest := range []bool{false, true} {
		t.Run(fmt.Sprint("latest ", latest), func(t *testing.T) {
			forTxnVersions(t, func(t *testing.T, version int) {
				t.Helper()
				p := nodetest.StartPair(t)
				confirmed, refused := loseTail(t, p.Src.Kafka(), p.Mirrors, version)
				end := time.Now()
				nodetest.Stop(t, p.Src)
				preview, _, err := failover.Preview(t.Context(), p.Mirrors, failover.Options{
					Topics: []string{".*"}, Latest: latest,
				})
				require.NoError(t, err)
				report := failOver(t, p.Mirrors, latest)
				for _, r := range []*failover.Report{preview, report} { // "c" was paused 4 s before the end
					require.WithinRange(t, r.CheckpointsSafeBefore, end.Add(-12*time.Second), end.Add(-8*time.Second))
				}
				require.Equal(t, latest, len(report.Consistent) == 0)
				requireAnswers(t, p.Dst.Kafka(), confirmed, refused)
				p.RestartDestination()
				requireAnswers(t, p.Dst.Kafka(), confirmed, refused)
			})
		})
	}
}

// The response to a commit is lost, and the producer retries on the destination. With version 1 that looks like the
// first commit of a later transaction, so the source must have confirmed during the failover that there is none.
func TestRetriedCommitNeedsTheEndOfTheSource(t *testing.T) {
	for _, sourceLost := range []bool{false, true} {
		t.Run(fmt.Sprint("source lost ", sourceLost), func(t *testing.T) {
			forTxnVersions(t, func(t *testing.T, version int) {
				t.Helper()
				p := nodetest.StartPair(t)
				producer := newSourceProducer(t, p.Src.Kafka(), "app", version)
				producer.commit("t")
				settle()
				last := []committable{producer.commit("t")}
				time.Sleep(time.Second)
				if sourceLost {
					nodetest.Stop(t, p.Src)
				}
				failOver(t, p.Mirrors, false)
				if sourceLost && version == 1 {
					requireAnswers(t, p.Dst.Kafka(), nil, last)
				} else {
					requireAnswers(t, p.Dst.Kafka(), last, nil)
				}
			})
		})
	}
}

// A producer's retry can arrive as soon as the topics are writable, which is before the switchover has checked for
// loss.
func TestRetriedCommitWaitsForTheEndOfTheSwitchover(t *testing.T) {
	for _, completes := range []bool{true, false} {
		t.Run(fmt.Sprint("completes ", completes), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				p := nodetest.StartPair(t)
				producer := newSourceProducer(t, p.Src.Kafka(), "app", 1)
				producer.commit("t")
				last := producer.commit("t")
				settle()
				step := func(retire bool) error {
					results, err := p.Mirrors.StopMirrorTopicsWith(t.Context(), "m", []string{"t", "c"},
						client.StopOptions{Switchover: true, Retire: retire})
					return errors.Join(err, results.Err())
				}
				require.NoError(t, step(false))
				if !completes {
					require.ErrorIs(t, last.endTxn(t, p.DstClient, true), kerr.InvalidProducerIDMapping)
					return
				}
				retired := make(chan error, 1)
				time.AfterFunc(15*time.Second, func() { retired <- step(true) })
				require.NoError(t, last.endTxn(t, p.DstClient, true))
				require.NoError(t, <-retired)
			})
		})
	}
}

// With version 1, these requests look like a retry of the last transaction in the stopped topics.
func TestCommitThatTheSourceHasNotMadeIsRefusedAfterSwitchover(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		nodetest.CreateTopic(t, p.SrcClient, "unmirrored", 1, 0, nil)
		producer := func(id string) sourceProducer {
			producer := newSourceProducer(t, p.Src.Kafka(), id, 1)
			producer.commit("t")
			producer.commit("t")
			return producer
		}
		confirmed := []committable{producer("done").commit("t")}
		refused := []committable{producer("open").write("unmirrored"), producer("aborted").abort("unmirrored")}
		slow := newSourceProducer(t, p.Src.Kafka(), "timed-out", 1)
		slow.cl = testkit.Client(t, p.Src.Kafka(), kgo.TransactionalID(slow.id), kgo.TransactionTimeout(3*time.Second),
			kgo.RecordPartitioner(kgo.ManualPartitioner()), txnVersion(1))
		slow.commit("t")
		refused = append(refused, slow.write("c"))
		time.Sleep(20 * time.Second)
		_, err := failover.Switchover(t.Context(), p.Mirrors,
			failover.SwitchoverOptions{Options: failover.Options{Topics: []string{"t"}}})
		require.NoError(t, err)
		requireAnswers(t, p.Dst.Kafka(), confirmed, refused)
	})
}

func TestRetiringTopicsConfirmsNoLostCommit(t *testing.T) {
	for _, latest := range []bool{false, true} {
		t.Run(fmt.Sprint("latest ", latest), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				p := nodetest.StartPair(t)
				confirmed, refused := loseTail(t, p.Src.Kafka(), p.Mirrors, 1)
				nodetest.Stop(t, p.Src)
				failOver(t, p.Mirrors, latest)
				results, err := p.Mirrors.RetireMirrorTopics(t.Context(), "m", []string{"t", "c"})
				require.NoError(t, errors.Join(err, results.Err()))
				requireAnswers(t, p.Dst.Kafka(), confirmed, refused)
			})
		})
	}
}

func TestPartitionAddedAfterFailoverIsAnOrdinaryOne(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		confirmed, refused := loseTail(t, p.Src.Kafka(), p.Mirrors, 1)
		nodetest.Stop(t, p.Src)
		before := failOver(t, p.Mirrors, true)
		added, err := kadm.NewClient(p.DstClient).UpdatePartitions(t.Context(), 5, "t")
		require.NoError(t, errors.Join(err, added.Error()))
		record := &kgo.Record{Topic: "t", Partition: 4}
		producer := testkit.Client(t, p.Dst.Kafka(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		require.NoError(t, producer.ProduceSync(t.Context(), record).FirstErr())
		require.Zero(t, record.Offset)
		after := failOver(t, p.Mirrors, true)
		require.Equal(t, before.CheckpointsSafeBefore, after.CheckpointsSafeBefore)
		require.Equal(t, before.WithoutJump, after.WithoutJump)
		requireAnswers(t, p.Dst.Kafka(), confirmed, refused)
	})
}

// The second move loses nothing, but that says nothing about the transactions of the first source.
func TestCommitFromBeforeTheSourcesOwnFailoverIsRefused(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		_, lost := loseTail(t, p.Src.Kafka(), p.Mirrors, 1)
		nodetest.Stop(t, p.Src)
		failOver(t, p.Mirrors, true)
		own := newSourceProducer(t, p.Dst.Kafka(), "own", 1).commit("t", "c")

		third := nodetest.Start(t, t.TempDir())
		mirrors, _, _ := nodetest.Connect(t, third.Kafka())
		nodetest.CreateMirror(t, mirrors, "m", map[string]*string{"bootstrap.servers": new(p.Dst.Kafka())})
		nodetest.StartTopics(t, mirrors, p.Dst, "m", "t", "c")
		settle()
		_, err := failover.Switchover(t.Context(), mirrors,
			failover.SwitchoverOptions{Options: failover.Options{Topics: []string{".*"}}})
		require.NoError(t, err)
		requireAnswers(t, third.Kafka(), []committable{own}, lost)
	})
}

func TestSourceCommitNeedsWriteOnTheTransactionalID(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t, nodetest.EnableACLs, "allow.everyone.if.no.acl.found=true")
		c := newSourceProducer(t, p.Src.Kafka(), "sink-0-1", 1).commit("t")
		settle()
		failOver(t, p.Mirrors, false)
		require.NoError(t, c.endTxn(t, p.DstClient, true))
		nodetest.CreateACLs(t, p.DstClient, nodetest.Allow("ANONYMOUS", messages.ACLTransactionalID, c.id,
			messages.ACLOperation(kmsg.ACLOperationDescribe)))
		require.ErrorIs(t, c.endTxn(t, p.DstClient, true), kerr.TransactionalIDAuthorizationFailed)
	})
}

// Like Flink, a job takes a new transactional ID for each checkpoint. The node has room for about 200.
func TestJobWithEverNewTransactionalIDsLeavesRoomForOthers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir(), "kagami.coordinator.max.bytes=100000",
			"transaction.state.log.num.partitions=4")
		_, cl, _ := nodetest.Connect(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "t", 1, 0, nil)
		quiet := newSourceProducer(t, n.Kafka(), "quiet", 1)
		quiet.commit("t")
		var checkpoints []committable
		for i := range 400 {
			job := newSourceProducer(t, n.Kafka(), fmt.Sprint("sink-0-", i), 1)
			checkpoints = append(checkpoints, job.commit("t"))
			job.cl.Close()
			time.Sleep(time.Second)
		}
		newSourceProducer(t, n.Kafka(), "new", 1).commit("t")
		quiet.commit("t")
		old := testkit.Client(t, n.Kafka(), txnVersion(1))
		for _, c := range checkpoints[320:] {
			require.NoError(t, c.endTxn(t, old, true))
		}
		require.ErrorIs(t, checkpoints[0].endTxn(t, old, true), kerr.InvalidProducerIDMapping)
	})
}
