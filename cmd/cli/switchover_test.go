package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// tryKagami runs a kagami command line against the site. It returns standard output and standard
// error in the order in which they were written.
func (s *site) tryKagami(input, line string) (code int, output string) {
	var out bytes.Buffer
	code = Run(s.t.Context(), append(strings.Fields(line), "-b", s.address), strings.NewReader(input), &out, &out)
	return code, out.String()
}

// kagami is like tryKagami, but requires an exit code and substrings of the output.
func (s *site) kagami(wantCode int, input, line string, want ...string) string {
	s.t.Helper()
	code, out := s.tryKagami(input, line)
	require.Equal(s.t, wantCode, code, "%s:\n%s", line, out)
	for _, w := range want {
		require.Contains(s.t, out, w)
	}
	return out
}

func (s *site) awaitStatus(wantCode int, want string) {
	s.t.Helper()
	testkit.Await(s.t, "the status says "+want, func() error {
		if code, out := s.tryKagami("", "status"); code != wantCode || !strings.Contains(out, want) {
			return errors.New(out)
		}
		return nil
	})
}

// awaitWritable retries a write to topic "t" until it succeeds. After a switchover unblocks writes
// on the source, the source's nodes apply that config change asynchronously.
func (s *site) awaitWritable() {
	s.t.Helper()
	testkit.Await(s.t, "t is writable", func() error {
		if code, out := s.tryKagami("x\n", "topic produce t"); code != exitOK {
			return errors.New(out)
		}
		return nil
	})
}

func (s *site) requireReadOnly() {
	s.t.Helper()
	s.kagami(exitFailed, "x\n", "topic produce t", "read-only")
}

// triggerWriter collects output, and calls f once when the output first contains text.
type triggerWriter struct {
	strings.Builder
	text string
	f    func()
}

func (w *triggerWriter) Write(p []byte) (int, error) {
	n, err := w.Builder.Write(p)
	if f := w.f; f != nil && strings.Contains(w.String(), w.text) {
		w.f = nil
		f()
	}
	return n, err
}

// switchoverUntil runs a switchover, and calls f when the command has printed text. The command does
// not continue until f returns. f may interrupt the command.
func (s *site) switchoverUntil(text string, f func(interrupt func()), options ...string) (code int, output string) {
	ctx, interrupt := context.WithTimeout(s.t.Context(), testkit.Timeout)
	defer interrupt()
	out := &triggerWriter{text: text, f: func() { f(interrupt) }}
	// Expose only Write. The embedded builder's WriteString would skip the check for text.
	w := struct{ io.Writer }{out}
	code = run(ctx, append([]string{"switchover", "--yes", "--quiet-period=300ms", "-b", s.address}, options...), w, w)
	require.Nil(s.t, out.f, "the command never printed %q:\n%s", text, out)
	return code, out.String()
}

const switchover = "switchover --yes --quiet-period 300ms"

func TestStatusSaysWhatWouldBeLost(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		a.kagami(exitInconclusive, "", "status", "has no mirror")
		b.awaitStatus(exitOK, "is protected.\nIf the source failed now, you would lose at most the last")
		var mirrors []client.MirrorStatus
		require.NoError(t, json.Unmarshal([]byte(b.kagami(exitOK, "", "status --json")), &mirrors))
		require.Equal(t, []any{protection.Protected, int64(0), 2}, []any{
			mirrors[0].Topics[0].Status, mirrors[0].Lag, mirrors[0].Partitions,
		})
		b.kagami(exitOK, "", "verify --mirror m --json", `"topic":"t","partition":0,"sourceStart":0,"sourceEnd":20`)
		b.kagami(exitFailed, "", "status --topics t,other", `no mirrored topic matches "other"`)
		b.kagami(exitFailed, "", "status --topics other", "no topic is mirrored")
		b.kagami(exitInconclusive, "", "status --mirror x", "the mirrors are: m")

		b.mustRunTool("--pause --topics t")
		b.awaitStatus(exitFailed, "at risk: t-0: mirroring is paused")
		b.mustRunTool("--resume --topics t")
		b.awaitStatus(exitOK, "is protected")
		nodetest.Stop(t, a.node)
		b.awaitStatus(exitFailed, "is at risk")
	})
}

// A mirror must not be reported as protected before its group offsets are correct. The first offset
// sync usually runs while the copy is still empty, and so clamps the copied offsets to 0.
func TestProtectedIncludesGroupOffsets(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSite(t)
		b := newSite(t)
		nodetest.CreateTopic(t, a.cl, "t", 1, 20, nil)
		a.kagami(exitOK, "", "topic consume t --group g --count 19")
		b.createMirrorOf(a)
		b.mustRunTool("--start --topics t")
		b.awaitStatus(exitOK, "is protected")
		nodetest.Stop(t, a.node)
		b.kagami(exitOK, "", "failover --yes")
		require.Equal(t, 1, strings.Count(b.kagami(exitOK, "", "topic consume t --group g"), "\n"))
	})
}

// A sync that preceded a failover says nothing about the offsets after the topic is mirrored again.
func TestProtectedNeedsOffsetSyncAfterEachStart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		for _, deleted := range []bool{false, true} {
			a, b := mirroredSites(t)
			b.awaitStatus(exitOK, "is protected")
			nodetest.AlterMirror(t, b.cl, "m", map[string]*string{config.MirrorGroupsSyncInterval: new("3600000")})
			b.kagami(exitOK, "", "failover --yes")
			if deleted {
				_, err := b.adm.DeleteTopic(t.Context(), "t")
				require.NoError(t, err)
			}
			b.mustRunTool("--start --topics t")
			b.awaitCopyOf(a)
			b.awaitStatus(exitFailed, "group offsets are not known to be current yet")
			nodetest.AlterMirror(t, b.cl, "m", map[string]*string{config.MirrorGroupsSyncInterval: nil})
			b.awaitStatus(exitOK, "is protected")
		}
	})
}

func TestFailoverAsksAndNeedsNoSource(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.awaitStatus(exitOK, "is protected")
		nodetest.Stop(t, a.node)
		b.kagami(exitFailed, "", switchover, "use kagami failover")
		b.kagami(exitFailed, "", "failover", "you would lose", "nothing was changed")
		b.kagami(exitFailed, "no\n", "failover", "nothing was changed")
		b.kagami(exitFailed, "", "failover --yes --topics t,typo", `no topic that matches "typo"`)
		b.requireReadOnly()

		b.kagami(exitOK, "y\n", "failover", "1 topic of mirror m is writable", "0 known; writes after")
		b.produce(1)
		b.kagami(exitOK, "", "failover --json", `"topic":"t","partitions":2,"missing":0,"final":false`)
		b.awaitStatus(exitFailed, "is failed over")
	})
}

func TestSwitchoverMovesTopicsBackAndForth(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		for range 3 {
			a.kagami(exitOK, "", "topic consume t --group g")
			a.produce(5)
			b.kagami(exitOK, "", switchover+" --reverse", "Fenced writes", "as mirror m")
			a.requireReadOnly()
			require.Equal(t, 5, strings.Count(b.kagami(exitOK, "", "topic consume t --group g"), "\n"),
				"the group continues where it stopped")
			b.produce(2)
			a.awaitCopyOf(b)
			b.kagami(exitOK, "", switchover+" --reverse", "as mirror m") // repeating it changes nothing
			a.awaitStatus(exitOK, "is protected")
			a, b = b, a
		}
		require.Equal(t, "[]\n", a.kagami(exitOK, "", "quarantine list --json"))
		require.Equal(t, "[]\n", b.kagami(exitOK, "", "quarantine list --json"))
	})
}

func TestReverseMirrorTakesCorrectedSettingsAndOnlyTheMovedTopics(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		nodetest.AlterMirror(t, b.cl, "m", map[string]*string{config.MirrorTopicsInclude: new("t.*")})
		b.kagami(exitOK, "", "topic create the-private-one")
		settings := nodetest.WriteFile(t, t.TempDir()+"/reverse", "bootstrap.servers=127.0.0.1:1")
		b.kagami(exitFailed, "", switchover+" --reverse --reverse-config "+settings,
			"the reverse mirror was not started")
		nodetest.WriteFile(t, settings, "bootstrap.servers="+b.address)
		b.kagami(exitOK, "", switchover+" --reverse --reverse-config "+settings, "unrelated topic the-private-one")
		a.awaitStatus(exitOK, "is protected")
		require.Empty(t, a.node.Store.Image().Mirror("m").Configs[config.MirrorTopicsInclude])
	})
}

func TestStatusIsAtRiskWhileDiscoverySkipsASelectedTopic(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		// The source still mirrors the topic from this cluster, so starting it here would form a loop.
		nodetest.CreateTopic(t, b.cl, "loop", 1, 1, nil)
		a.createMirrorOf(b)
		a.mustRunTool("--start --topics loop --wait")
		b.kagami(exitOK, "", "topic delete loop --yes")
		nodetest.AlterMirror(t, b.cl, "m", map[string]*string{config.MirrorTopicsInclude: new("t,loop")})
		b.awaitStatus(exitOK, "topic loop: not mirrored, because the source only has the copy of a deleted topic")

		// A mirror that the source hides may copy from a third cluster.
		a.denyOperation(messages.ACLClusterMirror, "m", kmsg.ACLOperationDescribe)
		b.awaitStatus(exitFailed, "topic loop: mirroring could not be started")
	})
}

func TestCheckOfAnExistingMirrorNeedsDescribe(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.denyOperation(messages.ACLClusterMirror, "m", kmsg.ACLOperationDescribe)
		b.kagami(exitFailed, "", "check --mirror m --source "+a.address, "DESCRIBE")
	})
}

func TestSwitchoverKeepsTheOldSourceFenced(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		second := newSite(t)
		second.createMirrorOf(a)
		second.mustRunTool("--start --topics t")
		b.kagami(exitOK, "", switchover, "The old source rejects writes")
		a.kagami(exitFailed, "x\n", "topic produce t", "it is fenced (switchover to cluster")
		b.produce(1)
		second.kagami(exitFailed, "", switchover,
			"already fenced on the source (switchover to cluster "+b.node.ClusterID())
		a.requireReadOnly()
		second.kagami(exitOK, "", "failover --yes")
		// The write succeeds, because the source's mirror.write.fence config was not copied here.
		second.produce(1)
	})
}

func TestSwitchoverWaitsForClientsAndLiftsItsFence(t *testing.T) {
	t.Parallel()
	join := func(t *testing.T, s *site, options ...kgo.Opt) (leave func()) {
		t.Helper()
		cl := nodetest.Dial(t, s.address,
			append(options, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("t"), kgo.DisableAutoCommit())...)
		testkit.Await(t, "the member has joined", func() error { return cl.PollFetches(t.Context()).Err() })
		return cl.Close
	}
	for name, tc := range map[string]struct {
		want  string
		start func(t *testing.T, a, b *site) (stop func())
	}{
		"member without offsets": {
			"group g has members on the source", func(t *testing.T, a, _ *site) func() {
				t.Helper()
				return join(t, a)
			},
		},
		"KIP-848 member": {"group g has members on the source", func(t *testing.T, a, _ *site) func() {
			t.Helper()
			return join(t, a, kgo.ServerSideBalancer(), kgo.Balancers(kgo.CooperativeStickyBalancer()))
		}},
		"open transaction": {"t-0 has an open transaction from offset 20", func(t *testing.T, a, _ *site) func() {
			t.Helper()
			cl := testkit.Client(t, a.address, kgo.TransactionalID("x"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
			require.NoError(t, cl.BeginTransaction())
			require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
			return func() { require.NoError(t, cl.EndTransaction(t.Context(), kgo.TryCommit)) }
		}},
		"group that runs on the destination": {"offsets of group g have not been copied",
			func(t *testing.T, a, b *site) func() {
				t.Helper()
				leave := join(t, b)
				a.kagami(exitOK, "", "topic consume t --group g")
				return leave
			}},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				a, b := mirroredSites(t)
				b.awaitStatus(exitOK, "is protected")
				stop := tc.start(t, a, b)
				code, out := b.switchoverUntil(tc.want, func(interrupt func()) { a.requireReadOnly(); interrupt() })
				require.Equal(t, exitFailed, code)
				require.Regexp(t, "(?s)Lifted the write fence.*the mirror keeps running.*"+tc.want, out)
				b.kagami(exitFailed, "", switchover+" --timeout 1s", "timed out after 1s")
				a.awaitWritable()
				b.requireReadOnly()

				code, out = b.switchoverUntil(tc.want, func(func()) { stop() })
				require.Equal(t, exitOK, code, out)
				b.produce(1)
			})
		})
	}
}

func TestSwitchoverReportsLateWritesAndCommits(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		code, out := b.switchoverUntil("The source is idle", func(func()) {
			b.mustRunTool("--pause --topics t")
			b.awaitOutput("--describe", "PAUSED")
			b.mustRunTool("--stop --topics t --wait")
			_, err := a.adm.AlterTopicConfigs(t.Context(),
				[]kadm.AlterConfig{{Op: kadm.DeleteConfig, Name: config.MirrorWriteFence}}, "t")
			require.NoError(t, err)
			a.produce(3)
			a.kagami(exitOK, "", "topic consume t --group g")
		}, "--reverse")
		require.Equal(t, exitFailed, code)
		require.Contains(t, out, "topic t lacks 3 records")
		require.Contains(t, out, "group g committed offsets on the source too late")
		// No reverse mirror may have been created, because it would truncate the late writes.
		a.kagami(exitInconclusive, "", "status", "has no mirror")

		nodetest.Stop(t, b.node)
		b.start()
		b.kagami(exitFailed, "", switchover, "topic t lacks 3 records")
		b.mustRunTool("--start --topics t")
		b.kagami(exitOK, "", switchover)
		require.Equal(t, 23, strings.Count(b.kagami(exitOK, "", "topic consume t"), "\n"))
	})
}

// initTransactionalProducer returns the producer ID and epoch of the transactional ID "app".
func (s *site) initTransactionalProducer() *kmsg.InitProducerIDResponse {
	req := kmsg.NewPtrInitProducerIDRequest()
	req.TransactionalID = new("app")
	req.TransactionTimeoutMillis = 600_000
	producer, err := req.RequestWith(s.t.Context(), s.cl)
	require.NoError(s.t, err)
	require.Zero(s.t, producer.ErrorCode)
	return producer
}

// beginEmptyTransaction adds t-0 to a transaction and writes nothing. The returned function ends the
// transaction, and waits for its marker.
func (s *site) beginEmptyTransaction() (end func(commit bool)) {
	ctx := s.t.Context()
	id := "app"
	producer := s.initTransactionalProducer()
	add := kmsg.NewPtrAddPartitionsToTxnRequest()
	add.TransactionalID = id
	add.ProducerID = producer.ProducerID
	add.ProducerEpoch = producer.ProducerEpoch
	add.Topics = []kmsg.AddPartitionsToTxnRequestTopic{{Topic: "t", Partitions: []int32{0}}}
	added, err := add.RequestWith(ctx, s.cl)
	require.NoError(s.t, err)
	require.Zero(s.t, added.Topics[0].Partitions[0].ErrorCode)
	logEnd := func() int64 {
		ends, err := s.adm.ListEndOffsets(ctx, "t")
		require.NoError(s.t, err)
		return ends["t"][0].Offset
	}
	return func(commit bool) {
		before := logEnd()
		req := kmsg.NewPtrEndTxnRequest()
		req.TransactionalID = id
		req.ProducerID = producer.ProducerID
		req.ProducerEpoch = producer.ProducerEpoch
		req.Commit = commit
		ended, err := req.RequestWith(ctx, s.cl)
		require.NoError(s.t, err)
		require.Zero(s.t, ended.ErrorCode)
		testkit.Await(s.t, "the marker is written", func() error {
			if logEnd() == before {
				return errors.New("the log has not grown")
			}
			return nil
		})
	}
}

// The write fence can catch a producer between adding a partition and its first write. Its transaction is not open
// in the log, so the switchover does not wait for it, and its marker can arrive after the stop.
func TestSwitchoverDoesNotCountLateAbortMarkers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		end := a.beginEmptyTransaction()
		code, out := b.switchoverUntil("The source is idle", func(func()) {
			b.mustRunTool("--stop --topics t --wait")
			end(false)
		}, "--reverse")
		require.Equal(t, exitOK, code, out)
		b.produce(3)
		a.awaitStatus(exitOK, "is protected")
		a.kagami(exitOK, "", "verify")
	})
}

// A COMMIT marker can decide records that the stop has aborted in the copy.
func TestSwitchoverCountsLateCommitMarkers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		end := a.beginEmptyTransaction()
		b.kagami(exitOK, "", "failover --yes")
		end(true)
		b.kagami(exitFailed, "", switchover, "topic t lacks 1 record")
	})
}

// beginTransaction writes size bytes to t-0 in a transaction that stays open.
func (s *site) beginTransaction(size int) *kgo.Client {
	cl := nodetest.Dial(s.t, s.address, kgo.TransactionalID("app"), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()))
	require.NoError(s.t, cl.BeginTransaction())
	for range size / 1000 {
		require.NoError(s.t,
			cl.ProduceSync(s.t.Context(), &kgo.Record{Topic: "t", Value: make([]byte, 1000)}).FirstErr())
	}
	return cl
}

// The copy has all offsets of the source, but the failover has aborted a transaction that the source can still commit.
func TestSwitchoverAfterFailoverAwaitsTheSourcesOpenTransaction(t *testing.T) {
	for end, want := range map[kgo.TransactionEndTry]int{kgo.TryCommit: exitFailed, kgo.TryAbort: exitOK} {
		t.Run(fmt.Sprint("commit=", end), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				a, b := mirroredSites(t)
				app := a.beginTransaction(1000)
				b.awaitCopyOf(a)
				b.kagami(exitOK, "", "failover --yes")
				b.kagami(exitFailed, "", switchover+" --reverse", "a client is still using the source")
				b.kagami(exitFailed, "", switchover+" --json", `"missing":-1`)
				a.kagami(exitInconclusive, "", "status", "has no mirror")
				require.NoError(t, app.EndTransaction(t.Context(), end))
				b.kagami(want, "", switchover+" --reverse")
			})
		})
	}
}

func TestSwitchoverChangesNothingWhileAFailedOverTopicIsIncomplete(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		nodetest.CreateTopic(t, a.cl, "other", 1, 5, nil)
		b.mustRunTool("--start --topics other")
		app := a.beginTransaction(1000)
		b.awaitCopyOf(a)
		b.kagami(exitOK, "", "failover --yes --topics t")
		b.kagami(exitFailed, "", switchover, "nothing was changed", "t-0 has an open transaction")
		require.NoError(t, app.EndTransaction(t.Context(), kgo.TryCommit))
		b.kagami(exitFailed, "", switchover, "nothing was changed", "topic t has already failed over and lacks")
	})
}

func TestSwitchoverDoesNotCountLateRecordsOnceTheyAreAborted(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.kagami(exitOK, "", "failover --yes")
		app := a.beginTransaction(200_000) // more than one fetch returns
		b.kagami(exitFailed, "", switchover, "topic t lacks 200 records")
		require.NoError(t, app.EndTransaction(t.Context(), kgo.TryAbort))
		b.kagami(exitOK, "", switchover)
	})
}

func TestOldSourceRefusesACommitOnceItHasMirroredTheTopic(t *testing.T) {
	for _, movedBack := range []bool{false, true} {
		t.Run(fmt.Sprint("movedBack=", movedBack), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				a, b := mirroredSites(t)
				app := a.beginTransaction(1000)
				b.awaitCopyOf(a)
				b.kagami(exitOK, "", "failover --yes")
				a.createMirrorOf(b)
				a.mustRunTool("--start --topics t")
				a.awaitCopyOf(b)
				if movedBack {
					a.kagami(exitOK, "", switchover)
				}
				require.ErrorIs(t, app.EndTransaction(t.Context(), kgo.TryCommit), kerr.TransactionAbortable)
			})
		})
	}
}

func TestSwitchoverAfterFailoverAwaitsOffsetsInAnOpenTransaction(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		a.kagami(exitOK, "", "topic consume t --group g --count 1")
		b.awaitStatus(exitOK, "is protected")
		producer := a.initTransactionalProducer()
		add := kmsg.NewPtrAddOffsetsToTxnRequest()
		add.TransactionalID = "app"
		add.ProducerID = producer.ProducerID
		add.ProducerEpoch = producer.ProducerEpoch
		add.Group = "g"
		_, err := add.RequestWith(t.Context(), a.cl)
		require.NoError(t, err)
		commit := kmsg.NewPtrTxnOffsetCommitRequest()
		partition := kmsg.NewTxnOffsetCommitRequestTopicPartition()
		commit.TransactionalID = "app"
		commit.ProducerID = producer.ProducerID
		commit.ProducerEpoch = producer.ProducerEpoch
		commit.Group = "g"
		partition.Offset = 5
		topics, err := a.adm.ListTopics(t.Context(), "t")
		require.NoError(t, err)
		commit.Topics = []kmsg.TxnOffsetCommitRequestTopic{{
			Topic: "t", TopicID: topics["t"].ID, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{partition},
		}}
		committed, err := commit.RequestWith(t.Context(), a.cl)
		require.NoError(t, err)
		require.Zero(t, committed.Topics[0].Partitions[0].ErrorCode)
		b.kagami(exitOK, "", "failover --yes")
		b.kagami(exitFailed, "", switchover, "group g")
	})
}

func TestSwitchoverIncludesTopicsAndPartitionsNotYetDiscovered(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.mustRunTool("--start --topics new.*")
		b.awaitStatus(exitOK, "is protected")
		a.kagami(exitOK, "", "topic create new")
		a.kagami(exitOK, "x\n", "topic produce new")
		_, err := a.adm.CreatePartitions(t.Context(), 1, "t")
		require.NoError(t, err)
		// Triggers a metadata refresh.
		nodetest.AlterMirror(t, b.cl, "m", map[string]*string{config.MirrorGroupsExclude: new("none")})
		b.kagami(exitOK, "", switchover+" --json", `"topic":"new","partitions":1,"missing":0,"final":true`,
			`"topic":"t","partitions":3`)
		b.kagami(exitOK, "", "topic consume new", "0 0 x")
	})
}

func TestSwitchoverChangesNothingIfItCannotSucceed(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		other := nodetest.WriteFile(t, t.TempDir()+"/source", "bootstrap.servers="+b.address)
		b.kagami(exitFailed, "", switchover+" --source-config "+other,
			"but mirror m copies cluster "+a.node.ClusterID())
		b.kagami(exitFailed, "n\n", "switchover", "nothing was changed")
		b.mustRunTool("--pause --topics t")
		b.awaitStatus(exitFailed, "paused")
		b.awaitOutput("--describe", "PAUSED")
		b.kagami(exitFailed, "", switchover, "is PAUSED; resume")
		b.mustRunTool("--resume --topics t")
		b.awaitStatus(exitOK, "is protected")

		code, out := b.switchoverUntil("Fenced writes", func(func()) {
			b.denyOperation(messages.ACLClusterMirror, "m", kmsg.ACLOperationAlter)
		})
		require.Equal(t, exitFailed, code)
		require.Contains(t, out, "Lifted the write fence")
		a.awaitWritable()
		require.NotContains(t, b.kagami(exitFailed, "", switchover, "needs ALTER"), "Fenced")
		nodetest.DeleteACLs(t, b.cl,
			denied(nodetest.Allow("ANONYMOUS", messages.ACLClusterMirror, "m", messages.ACLAlter)))
		a.denyOperation(messages.ACLTopic, "t", kmsg.ACLOperationAlterConfigs)
		b.kagami(exitFailed, "", switchover, "ALTER_CONFIGS on topic t")
		b.requireReadOnly()
	})
}

func TestTopicCommands(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newSite(t)
		s.kagami(exitOK, "", "topic create orders -c retention.ms=5000000", "Created topic orders.")
		s.kagami(exitFailed, "", "topic create orders", "exists")
		s.kagami(exitFailed, "x\n", "topic produce order", "topic order does not exist")
		s.kagami(exitOK, "k:a\nb\nc", "topic produce orders --key-separator :", "Produced 3 records")
		require.Equal(t, "0 0 a\n0 1 b\n", s.kagami(exitOK, "", "topic consume orders -g g -n 2"))
		require.Equal(t, "0 2 c\n", s.kagami(exitOK, "", "topic consume orders -g g"))
		require.Empty(t, s.kagami(exitOK, "", "topic consume orders -g g"))
		s.kagami(exitOK, "", "topic consume orders -n 1 --json", `"key":"k"`)
		s.kagami(exitOK, "", "topic describe orders --json", `"configs":{"retention.ms":"5000000"}`, `"endOffset":3`)
		require.Regexp(t, `orders +1 +1 +-`, s.kagami(exitOK, "", "topic list"))
		s.kagami(exitFailed, "", "topic delete orders", "nothing was changed")
		s.kagami(exitOK, "yes\n", "topic delete orders", "Deleted topic orders.")
		require.Equal(t, "[]\n", s.kagami(exitOK, "", "topic list --json"))
		s.kagami(exitOK, "", "topic create t")
		s.denyOperation(messages.ACLTopic, "t", kmsg.ACLOperationWrite)
		s.kagami(exitFailed, "x\n", "topic produce t", "needs WRITE on topic t")
	})
}

func TestRepeatedSwitchoverStillReportsLateCommits(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		a.kagami(exitOK, "", "topic consume t --group g -n 5")
		b.kagami(exitOK, "", switchover)
		b.kagami(exitOK, "", "topic consume t --group g -n 5")
		// The group's offset is now higher on the destination than on the source, which is no loss.
		b.kagami(exitOK, "", switchover)
		a.kagami(exitOK, "", "topic consume t --group g")
		b.kagami(exitFailed, "", switchover, "group g committed offsets on the source too late")
	})
}

func TestSwitchoverReportsTopicsCreatedTooLate(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.mustRunTool("--start --topics new.*")
		code, out := b.switchoverUntil("The source is idle", func(func()) {
			b.mustRunTool("--stop --topics .* --wait")
			nodetest.CreateTopic(t, a.cl, "new", 1, 1, nil)
		})
		require.Equal(t, exitFailed, code, out)
		require.Contains(t, out, "topic new was created on the source too late")
	})
}

func TestSwitchoverWaitsForShareGroupOffsets(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		// Create a consumer group "g" on the destination. It prevents the source's share group "g" from
		// being copied.
		testkit.Await(t, "the group has committed", func() error {
			return b.adm.CommitAllOffsets(t.Context(), "g", kadm.OffsetsList{{Topic: "t", At: 1}}.Offsets())
		})
		testkit.Await(t, "the share group has a start offset", func() error {
			altered, err := a.adm.AlterShareGroupOffsets(t.Context(), "g",
				kadm.OffsetsList{{Topic: "t", At: 7}}.Offsets())
			return errors.Join(err, altered.Error())
		})
		code, out := b.switchoverUntil("the offsets of group g have not been copied", func(func()) {
			deleted, err := b.adm.DeleteGroup(t.Context(), "g")
			require.NoError(t, errors.Join(err, deleted.Err))
		})
		require.Equal(t, exitOK, code, out)
		described, err := b.adm.DescribeShareGroupOffsets(t.Context(), "g")
		require.NoError(t, err)
		require.EqualValues(t, 7, described["g"].Offsets["t"][0].StartOffset)
	})
}

func TestSwitchoverAfterFailoverAsksBeforeItFences(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.kagami(exitOK, "", "failover --yes")
		b.kagami(exitFailed, "n\n", "switchover", "Block writes to 1 topic", "nothing was changed")
		// Simulate a write that reaches the source just before writes are blocked: remove the write
		// fence again and produce one record.
		code, out := b.switchoverUntil("Fenced writes", func(func()) {
			_, err := a.adm.AlterTopicConfigs(t.Context(),
				[]kadm.AlterConfig{{Op: kadm.DeleteConfig, Name: config.MirrorWriteFence}}, "t")
			require.NoError(t, err)
			a.awaitWritable()
		}, "--reverse")
		require.Equal(t, exitFailed, code, out)
		require.Contains(t, out, "topic t lacks 1 record")
		a.kagami(exitInconclusive, "", "status", "has no mirror")
	})
}

func TestTopicsThatMovedAwayAreNotReportedWritable(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.kagami(exitOK, "", switchover+" --reverse")
		a.kagami(exitOK, "", switchover)
		want := "topic t: writes are fenced here (switchover to cluster " + a.node.ClusterID()
		b.kagami(exitFailed, "", switchover, want, "nothing was changed")
		b.kagami(exitFailed, "", "failover --yes", want)
		b.requireReadOnly()
		a.produce(1)
	})
}

func TestSwitchoverLiftsItsFenceIfTheDestinationFails(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		code, out := b.switchoverUntil("Fenced writes", func(interrupt func()) {
			nodetest.Stop(t, b.node)
			interrupt()
		})
		require.Equal(t, exitFailed, code)
		require.Contains(t, out, "Lifted the write fence")
		a.awaitWritable()
	})
}

func TestSwitchoverWarnsAboutHiddenGroups(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		a.denyOperation(messages.ACLGroup, "*", kmsg.ACLOperationDescribe)
		b.kagami(exitFailed, "n\n", "switchover", "does not grant DESCRIBE on all groups")
	})
}

// A switchover must handle a topic that is empty but whose log starts above offset 0, as is common
// for Kafka Streams repartition topics.
func TestSwitchoverMovesTopicsWhoseRecordsWereAllDeleted(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSite(t)
		b := newSite(t)
		nodetest.CreateTopic(t, a.cl, "t", 2, 20, nil)
		a.deleteRecordsBelow(20)
		b.createMirrorOf(a)
		b.mustRunTool("--start --topics t")
		b.kagami(exitOK, "", switchover+" --timeout 30s")
	})
}
