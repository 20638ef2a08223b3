package node_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/client"
	"kagami/client/failover"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// startWithLetters starts a node whose topic t has a batch for each letter. Two nodes get the same bytes for the same
// letter.
func startWithLetters(t *testing.T, letters string, configs map[string]*string) *nodetest.Node {
	t.Helper()
	n := nodetest.Start(t, t.TempDir(), "listeners=PLAINTEXT://"+nodetest.FreeAddr(t))
	cl := nodetest.Dial(t, n.Kafka(), kgo.DisableIdempotentWrite())
	nodetest.CreateTopic(t, cl, "t", 1, 0, configs)
	for _, letter := range []byte(letters) {
		require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{
			Topic: "t", Key: []byte{letter}, Timestamp: time.Now().Truncate(time.Hour),
		}).FirstErr())
	}
	return n
}

// reverseTo stores what a target that has taken over topic t leaves behind, and makes it the source.
func reverseTo(t *testing.T, b, target *nodetest.Node, jump bool, meanwhile func()) {
	t.Helper()
	there := target.Store.Image().Topic("t")
	submit := func(cmd messages.Command) {
		require.NoError(t, b.Controller.Submit(t.Context(), messages.Requester{}, cmd).Failure())
	}
	submit(messages.StartTarget{Target: messages.Target{
		Mirror: "m", ID: "1", ClusterID: target.Store.Image().ClusterID(),
	}})
	submit(messages.StopMirrorTopics{
		Mirror: "m", Patterns: []string{"t"}, AtMillis: time.Now().UnixMilli(), OffsetJump: jump,
	})
	released := messages.TargetTopic{
		Name: "t", CreatedAt: b.Store.Image().Topic("t").CreatedAt, TargetID: there.ID, Stage: messages.TargetReleased,
	}
	submit(messages.ChangeTarget{Mirror: "m", ID: "1", Topics: []messages.TargetTopic{released}})
	submit(messages.ChangeTarget{
		Mirror: "m", ID: "1", Partitions: []messages.TargetPartition{{
			Topic: "t", Lineage: []messages.EpochStart{{Epoch: there.Partitions[0].LeaderEpoch}},
		}},
	})
	submit(messages.ChangeTarget{Mirror: "m", ID: "1", Phase: messages.TargetRemoved})
	time.Sleep(10 * time.Second) // for the stop, on virtual time
	address := target.Kafka()
	meanwhile()
	submit(messages.ReverseMirror{
		Mirror: "m", TargetID: "1", Source: map[string]string{"bootstrap.servers": address},
		SourceIDs: map[string]messages.TopicID{"t": there.ID},
	})
}

func TestReversalReplacesTheLogAndKeepsWhatOnlyItHas(t *testing.T) {
	compacted := map[string]*string{"cleanup.policy": new("compact")}
	for name, row := range map[string]struct {
		onTarget           string
		configs            map[string]*string
		refilled, keptFrom int64
	}{
		"moved":         {onTarget: "abcdXY", refilled: 4, keptFrom: 4},
		"compacted":     {onTarget: "abcdXY", configs: compacted, keptFrom: 4},
		"promoted":      {onTarget: "abXYZ", refilled: 2, keptFrom: 2},
		"other records": {onTarget: "VWXYZ"},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				core, logs := observer.New(zap.InfoLevel)
				source := startWithLetters(t, "abcd", row.configs)
				target := startWithLetters(t, row.onTarget, row.configs)
				b := nodetest.StartWithLogger(t, zap.New(core), t.TempDir())
				mirrors, cl, _ := nodetest.Connect(t, b.Kafka())
				awaitEnd := func(end int) {
					testkit.Eventually(t, func() bool {
						return nodetest.EndOffset(t, kadm.NewClient(cl), "t") == int64(end)
					}, fmt.Sprint(end, " records"))
				}
				nodetest.CreateMirror(t, mirrors, "m", map[string]*string{"bootstrap.servers": new(source.Kafka())})
				nodetest.StartTopics(t, mirrors, source, "m", "t")
				awaitEnd(4)
				time.Sleep(time.Minute) // for the configs
				reverseTo(t, b, target, false, func() {})
				awaitEnd(len(row.onTarget))

				var keys string
				for consumer := nodetest.Dial(t, b.Kafka(), kgo.ConsumeTopics("t")); len(keys) < len(row.onTarget); {
					consumer.PollFetches(t.Context()).EachRecord(func(r *kgo.Record) { keys += string(r.Key) })
				}
				require.Equal(t, row.onTarget, keys)
				refilled := int64(0)
				keptFrom := int64(4)
				for _, e := range logs.FilterMessage("refilled the log from the quarantine").All() {
					refilled, _ = e.ContextMap()["to"].(int64)
				}
				time.Sleep(2 * time.Second) // for the round that finds the copy complete
				listed, err := mirrors.ListQuarantine(t.Context(), "t")
				require.NoError(t, err)
				for _, e := range listed.Entries {
					require.Equal(t, e.Reason == messages.RemovalReversal, e.Redundant, e.Reason)
					if e.Reason != messages.RemovalReversal {
						keptFrom = min(keptFrom, e.StartOffset)
					}
				}
				require.Equal(t, [2]int64{row.refilled, row.keptFrom}, [2]int64{refilled, keptFrom})
			})
		})
	}
}

// mirrorLetters returns a node that has mirrored the letters, and its client.
func mirrorLetters(
	t *testing.T, letters string, configs map[string]*string, settings ...string,
) (*nodetest.Node, *client.Client, *kadm.Client) {
	t.Helper()
	source := startWithLetters(t, letters, configs)
	b := nodetest.Start(t, t.TempDir(), settings...)
	mirrors, _, adm := nodetest.Connect(t, b.Kafka())
	nodetest.CreateMirror(t, mirrors, "m", map[string]*string{"bootstrap.servers": new(source.Kafka())})
	nodetest.StartTopics(t, mirrors, source, "m", "t")
	time.Sleep(time.Minute)
	return b, mirrors, adm
}

func TestFailoverBeforeTheLogIsReplacedJumpsAgainAndTrustsNothing(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		b, mirrors, adm := mirrorLetters(t, "abcd", nil)
		target := startWithLetters(t, "abcdXY", nil)
		address := target.Kafka()
		reverseTo(t, b, target, true, func() { nodetest.Stop(t, target) })
		time.Sleep(time.Minute)
		before := nodetest.EndOffset(t, adm, "t")
		report, err := failover.Failover(t.Context(), mirrors, failover.Options{Topics: []string{"t"}})
		require.NoError(t, err)
		require.Equal(t, nodetest.EndOffset(t, adm, "t") > before, len(report.Topics[0].Jumps) > 0,
			"the report has only the jump that this failover has made")

		target = nodetest.Start(t, target.Config.DataDir, "listeners=PLAINTEXT://"+address)
		there := target.Store.Image().Topic("t")
		start := client.StartOptions{TopicMetadata: map[string]client.TopicMetadata{"t": {ID: there.ID, Partitions: 1}}}
		testkit.Await(t, "the refusal of a start", func() error {
			results, err := mirrors.StartMirrorTopics(t.Context(), "m", []string{"t"}, start)
			require.Error(t, errors.Join(err, results.Err()))
			if text := errors.Join(err, results.Err()).Error(); !strings.Contains(text, "4 records") {
				return errors.New(text)
			}
			return nil
		})
	})
}

func TestFailoverNamesATopicThatItCannotRestore(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		compacted := map[string]*string{"cleanup.policy": new("compact")}
		b, mirrors, adm := mirrorLetters(t, "abcd", compacted)
		reverseTo(t, b, startWithLetters(t, "abcdXY", compacted), false, func() {
			b.Disk.Fill()
			time.Sleep(time.Minute)
		})
		time.Sleep(time.Minute)
		require.Zero(t, nodetest.EndOffset(t, adm, "t"))
		report, _, err := failover.Preview(t.Context(), mirrors, failover.Options{Topics: []string{"t"}})
		require.NoError(t, err)
		_, named := protection.Find(report.NotCopied, protection.KindReplaced)
		require.True(t, named)

		report, err = failover.Failover(t.Context(), mirrors, failover.Options{Topics: []string{"t"}})
		require.NoError(t, err)
		_, named = protection.Find(report.NotCopied, protection.KindReplaced)
		require.True(t, named)
		require.Greater(t, nodetest.EndOffset(t, adm, "t"), int64(4), "no offset is used again")
	})
}

// loseSourceDuringReversal returns a node that had 4 records of topic t, and has copied fewer of its new source's 6.
// Group g was at offset 3, and has reached 6 on that source.
func loseSourceDuringReversal(t *testing.T) *nodetest.Node {
	t.Helper()
	compacted := map[string]*string{"cleanup.policy": new("compact")}
	b, _, adm := mirrorLetters(t, "abcd", compacted, "replica.fetch.max.bytes=1")
	target := startWithLetters(t, "abcdXY", compacted)
	_, _, onTarget := nodetest.Connect(t, target.Kafka())
	for side, at := range map[*kadm.Client]int64{adm: 3, onTarget: 6} {
		require.NoError(t, side.CommitAllOffsets(t.Context(), "g", kadm.Offsets{"t": {0: {Topic: "t", At: at}}}))
	}
	reverseTo(t, b, target, false, func() { slowDown(t, adm) })
	time.Sleep(20 * time.Second)
	nodetest.Stop(t, target)
	require.Less(t, nodetest.EndOffset(t, adm, "t"), int64(4))
	return b
}

func TestLatestOffsetsDuringAReversalReachTheEndOfTheRestoredLog(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		mirrors, _, adm := nodetest.Connect(t, loseSourceDuringReversal(t).Kafka())
		_, err := failover.Failover(t.Context(), mirrors, failover.Options{Topics: []string{"t"}, Latest: true})
		require.NoError(t, err)
		offsets, err := adm.FetchOffsets(t.Context(), "g")
		require.NoError(t, err)
		require.EqualValues(t, 4, offsets["t"][0].At)
	})
}

func TestFailoverDuringAReversalRestoresTheLogAndKeepsItsGroups(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		b := loseSourceDuringReversal(t)
		nodetest.Stop(t, b)
		mirrors, _, adm := nodetest.Connect(t, nodetest.Start(t, b.Config.DataDir).Kafka())
		time.Sleep(20 * time.Second)

		options := failover.Options{Topics: []string{"t"}}
		preview, _, err := failover.Preview(t.Context(), mirrors, options)
		require.NoError(t, err)
		report, err := failover.Failover(t.Context(), mirrors, options)
		require.NoError(t, err)
		for _, r := range []*failover.Report{preview, report} {
			_, named := protection.Find(r.Warnings, protection.KindRecopying)
			require.True(t, named)
			require.Empty(t, r.NotCopied)
			require.EqualValues(t, 2, r.Topics[0].Missing)
		}
		require.EqualValues(t, 4, nodetest.EndOffset(t, adm, "t"))
		offsets, err := adm.FetchOffsets(t.Context(), "g")
		require.NoError(t, err)
		require.EqualValues(t, 3, offsets["t"][0].At)
		require.Equal(t, messages.NoEpoch, offsets["t"][0].LeaderEpoch)
	})
}

// slowDown throttles the mirroring of topic t to a byte per second.
func slowDown(t *testing.T, adm *kadm.Client) {
	t.Helper()
	_, err := adm.AlterBrokerConfigs(t.Context(),
		[]kadm.AlterConfig{{Name: "mirror.replication.throttled.rate", Value: new("1")}})
	require.NoError(t, err)
	_, err = adm.AlterTopicConfigs(t.Context(),
		[]kadm.AlterConfig{{Name: "mirror.replication.throttled.replicas", Value: new("*")}}, "t")
	require.NoError(t, err)
}
