package cli

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/nodetest"
	"kagami/test/sample"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// countRecords consumes a topic to its end. options may name a group.
func (s *site) countRecords(topic, options string) int {
	s.t.Helper()
	return strings.Count(s.kagami(exitOK, "", "topic consume "+topic+" "+options), "\n")
}

func (s *site) pauseAndWait(topic string) {
	s.t.Helper()
	s.mustRunTool("--pause --topics " + topic)
	s.awaitOutput("--describe", "PAUSED")
}

// An application writes one result to "out" for each of the 20 records of "t". The last 7 results that
// it writes before the source fails are not copied.
func TestFailoverSkipsNoWorkUnlessTheLatestOffsetsAreChosen(t *testing.T) {
	t.Parallel()
	for option, wantResults := range map[string]int{"": 20, "--latest": 13} {
		t.Run("failover"+option, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				a, b := mirroredSites(t)
				nodetest.CreateTopic(t, a.cl, "out", 1, 5, nil)
				a.kagami(exitOK, "", "topic consume t --group g --count 5")
				b.mustRunTool("--start --topics out")
				b.awaitStatus(exitOK, "is protected")
				testkit.Eventually(t, func() bool {
					offsets, _ := b.adm.FetchOffsets(t.Context(), "g")
					return offsets["t"][0].At == 5
				})
				b.pauseAndWait("out")
				nodetest.Produce(t, a.cl, "out", 7)
				commitGroupOffset(t, a.adm, "t", 12)
				b.awaitStatus(exitFailed, "topic out: partition 0 is behind the source")
				b.awaitStatus(exitFailed, "group g: will repeat the latest work")
				testkit.Await(t, "a round that has seen all 7 results", func() error {
					if _, out := b.tryKagami("", "status --json"); !strings.Contains(out, `"lastKnownLag":7`) {
						return errors.New(out)
					}
					return nil
				})
				nodetest.Stop(t, a.node)

				b.kagami(exitOK, "", "failover --yes "+option, "without --latest:", "with --latest:",
					" 7 known; writes after")
				require.Equal(t, wantResults, b.countRecords("out", "")+b.countRecords("t", "--group g"))
			})
		})
	}
}

// A source connector writes rows and then its position, and a stream processor purges what it has
// processed. The progress topic has a partition on each node, so most do not share the coordinator's.
func TestProgressTopicsAndPurgesWaitForResultsOnEveryNode(t *testing.T) {
	sample.Skip(t, "TestTransactionsWithAProgressTopicGetAConsistentPoint")
	t.Parallel()
	a := newSite(t)
	c := nodetest.StartCluster(t)
	b := &site{t: t, node: c.Nodes[1], address: c.Nodes[1].Kafka()}
	b.mirrors, b.cl, b.adm = c.Connect(1)
	nodetest.CreateTopic(t, a.cl, "t", 1, 20, nil)
	nodetest.CreateTopic(t, a.cl, "rows", 1, 0, nil)
	nodetest.CreateTopic(t, a.cl, "connect-offsets", 3, 0, nil)
	connector := testkit.Client(t, a.address, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	work := func(purgeBelow int64) {
		nodetest.Produce(t, a.cl, "rows", 5)
		a.deleteRecordsBelow(purgeBelow)
		a.produce(1) // once this record is copied, the purge has been seen
		for p := range int32(3) {
			require.NoError(t, connector.ProduceSync(t.Context(), &kgo.Record{
				Topic: "connect-offsets", Partition: p, Value: []byte("5 more rows"),
			}).FirstErr())
		}
	}
	b.createMirrorOf(a)
	nodetest.StartTopics(t, b.mirrors, a.node, "m", "t", "rows", "connect-offsets")
	b.awaitStatus(exitOK, "is protected")
	work(5)
	testkit.Await(t, "the positions and the purge", func() error {
		starts, startErr := b.adm.ListStartOffsets(t.Context(), "t")
		ends, endErr := b.adm.ListEndOffsets(t.Context(), "connect-offsets")
		got := []int64{starts["t"][0].Offset}
		ends.Each(func(o kadm.ListedOffset) { got = append(got, o.Offset) })
		if fmt.Sprint(got) != "[5 1 1 1]" {
			return errors.Join(fmt.Errorf("the offsets are %v", got), startErr, endErr)
		}
		return nil
	})
	b.awaitStatus(exitOK, "is protected")

	b.pauseAndWait("rows")
	work(10)
	b.awaitStatus(exitFailed, "topic rows: partition 0 is behind the source")
	testkit.Eventually(t, func() bool { return nodetest.EndOffset(t, b.adm, "t") == 22 })
	b.kagami(exitOK, "", "failover --yes")
	require.Equal(t, 5, b.countRecords("rows", ""))
	require.Equal(t, 3, b.countRecords("connect-offsets", ""), "the connector must load the last rows again")
	require.Equal(t, 17, b.countRecords("t", ""), "the input of those rows must still be there")
}

func TestSwitchoverEndsWithExactProgress(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		nodetest.CreateTopic(t, a.cl, "connect-offsets", 1, 1, nil)
		b.mustRunTool("--start --topics connect-offsets")
		b.awaitStatus(exitOK, "is protected")
		a.produce(5)
		nodetest.Produce(t, a.cl, "connect-offsets", 2)
		a.kagami(exitOK, "", "topic consume t --group g --count 24")
		b.kagami(exitOK, "", switchover)
		require.Equal(t, []int{3, 1}, []int{b.countRecords("connect-offsets", ""), b.countRecords("t", "--group g")})
	})
}
