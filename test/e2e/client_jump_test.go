//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

const jumpHead = jumpHeading + `
<!-- Generated. Run: KAGAMI_CLIENTS_WRITE=1 go test -tags integration ./test/e2e -run TestClientsCrossTheOffsetJump -->

Each client resumes a group after ` + "`kagami failover`" +
	`, across the [offset jump](../design/safety.md#the-offset-jump). The
test does so on three Kagami nodes and on a target of Apache Kafka 4.4, with and without a new segment at the failover,
and both before and after the first new record. A result holds in all of those eight cases.

- **continues**: The application gets each remaining record and each new one once, in order.
- **gets the marker**: It also gets the failover's MIRROR_PID_RESET as a record, once in each partition. The key is the
  four bytes 0, 1, 0, 7. The same happens to a group that has no offset in a partition and starts at its beginning.

Each client also closes with a backlog before the marker, with its default settings for commits, and skips no record.
librdkafka [would skip the backlog](../how-to/failover.md#consumers-that-use-librdkafka) if it knew the version of the
marker's key. Because it does not, its position stays before the jump until the first new record, and a program that
waits for its position to reach the end offset waits too. A group that was behind therefore keeps its committed offset
before the jump until then, like those of sarama and franz-go. Kafka's own tools show that as lag.

| Client | Version | Caught-up group | Group that is behind |
| --- | --- | --- | --- |
`

// The partitions of the test's topic. In the rolled ones, the old records are older than segment.ms.
const (
	jumpCaughtUp = iota
	jumpBehind
	jumpRolledCaughtUp
	jumpRolledBehind
	jumpProbe // its new records show that a client has fetched again
	jumpPartitions
)

// jumpCopied is the number of old records in each partition. A group that is behind lacks the last one.
const jumpCopied = 3

// jumpPhases says whether a group starts before or after the first new record.
var jumpPhases = []string{"before", "after"}

func TestClientsCrossTheOffsetJump(t *testing.T) {
	clients := slices.Concat(allClients(t), pythonClients(t, t.TempDir(), "2.0.2", "2.0.6", "2.2.15"))
	var tables []string
	for _, home := range []string{"kagami", "target"} {
		t.Run(home, func(t *testing.T) {
			j := &jumpRun{fixture: newClusterFixture(t, ClusterOptions{}), topic: "jump-" + home, clients: clients}
			j.failOver(home == "target")
			j.closeWithBacklog()
			tables = append(tables, j.resume())
		})
	}
	for _, table := range tables {
		require.Equal(t, tables[0], table)
		checkClientsSection(t, 1, jumpHead+table)
	}
}

// jumpRun is one failover, with a group for each client and phase.
type jumpRun struct {
	*fixture
	topic   string
	clients []matrixClient
	home    *Side
	address string // of home
}

func (j *jumpRun) group(c matrixClient, phase string) string {
	return j.topic + "-" + sanitizedName(c) + "-" + phase
}

func (j *jumpRun) shareGroup(phase string) string { return j.topic + "-share-" + phase }

func (j *jumpRun) write(bootstrap, value string, at time.Time, partitions ...int32) {
	cl := j.dial(bootstrap, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for _, p := range partitions {
		require.NoError(j.t, cl.ProduceSync(j.ctx, &kgo.Record{
			Topic: j.topic, Partition: p, Value: []byte(value), Timestamp: at,
		}).FirstErr())
	}
}

func (j *jumpRun) join(c matrixClient, bootstrap, group string, more ...string) *membership {
	m := c.members(j.t, append([]string{
		"bootstrap=" + bootstrap, "name=" + group, "group=" + group, "topic=" + j.topic, "protocol=classic",
	}, more...)...)
	require.NoError(j.t, m.join("classic"))
	return m
}

// failOver fills the source, places the groups and moves the topic.
func (j *jumpRun) failOver(toTarget bool) {
	j.createTopic(j.topic, jumpPartitions, 1, "segment.ms=3600000")
	for i := range jumpCopied {
		j.write(j.source.Bootstrap(), fmt.Sprint("old", i), time.Now(), jumpCaughtUp, jumpBehind, jumpProbe)
		j.write(j.source.Bootstrap(), fmt.Sprint("old", i), time.Now().Add(-2*time.Hour),
			jumpRolledCaughtUp, jumpRolledBehind)
	}
	starts := []int64{jumpCopied, jumpCopied - 1, jumpCopied, jumpCopied - 1, jumpCopied}
	var offsets, beginnings kadm.Offsets
	for p, at := range starts {
		offsets.Add(kadm.Offset{Topic: j.topic, Partition: int32(p), At: at, Metadata: "of the application"})
		beginnings.Add(kadm.Offset{Topic: j.topic, Partition: int32(p)})
	}
	for _, c := range j.clients {
		require.NoError(j.t, j.a.Admin.CommitAllOffsets(j.ctx, j.group(c, "backlog"), beginnings))
	}
	for _, phase := range jumpPhases {
		j.setShareOffsets(j.a, j.shareGroup(phase), j.topic, starts...)
		for _, c := range j.clients {
			require.NoError(j.t, j.a.Admin.CommitAllOffsets(j.ctx, j.group(c, phase), offsets))
		}
	}
	j.createMirror("m")
	w := &fedTarget{fixture: j.fixture, mirror: "m"}
	logDirs := ""
	if toTarget {
		c := startTargetCluster(j.t, kafka.Latest)
		w = j.addTarget(c, j.topic)
		j.home, j.address, logDirs = w.onTarget.a, c.Bootstrap(), c.LogDir(1)
	} else {
		w.kagami(0, "mirror", "start", "--topics", j.topic)
		w.awaitProtected()
		j.checkNamesAffectedGroups(w)
		j.home, j.address, logDirs = j.b, j.bootstrap(), j.nodes.Node(1).DataDir()
	}
	require.NotContains(j.t, w.kagami(0, "failover", "--yes"), "may not have been moved")

	ends, err := j.home.TopicEnds(j.ctx, j.topic)
	require.NoError(j.t, err)
	committed, err := j.home.Admin.FetchOffsets(j.ctx, j.group(j.clients[0], jumpPhases[0]))
	require.NoError(j.t, err)
	for p := range int32(jumpProbe) {
		o := committed[j.topic][p]
		want := starts[p]
		if want == jumpCopied {
			want = ends[p].End
			require.Equal(j.t, toTarget, o.LeaderEpoch < 0, "only a commit on Kagami has the marker's epoch")
		}
		require.Greater(j.t, ends[p].End, int64(10_000))
		require.Equal(j.t, []any{want, "of the application"}, []any{o.At, o.Metadata}, "partition %d", p)
		testkit.Await(j.t, "the segments", func() error {
			segments, err := filepath.Glob(filepath.Join(logDirs, fmt.Sprint(j.topic, "-", p), "*.log"))
			if rolled := p >= jumpRolledCaughtUp; err == nil && (len(segments) == 2) != rolled {
				err = fmt.Errorf("partition %d has %v", p, segments)
			}
			return err
		})
	}
}

// checkNamesAffectedGroups runs members with default client IDs on the source.
func (j *jumpRun) checkNamesAffectedGroups(w *fedTarget) {
	var running []*membership
	for _, c := range j.clients {
		if c.name == "segmentio/kafka-go" || c.name == "kafka-python" {
			running = append(running, j.join(c, j.source.Bootstrap(), j.group(c, "source"), "roles=true"))
		}
	}
	for _, m := range running {
		j.awaitValue(m, "old0", jumpProbe)
	}
	out := w.kagami(0, "check")
	require.Contains(j.t, out, "group "+j.topic+"-classic: the client IDs show kafka-go,")
	require.Contains(j.t, out,
		"group "+j.topic+"-kafka-python-2.0.2-source: the client IDs show kafka-python before 2.0.6,")
	for _, m := range running {
		require.NoError(j.t, m.close())
	}
}

// closeWithBacklog lets each client close when it has fetched the marker, but has not delivered the records before it.
func (j *jumpRun) closeWithBacklog() {
	for _, c := range j.clients {
		group := j.group(c, "backlog")
		read := c.job(j.ctx, j.t, "peek", "bootstrap="+j.address, "name="+group, "group="+group, "topic="+j.topic)
		require.NotEmpty(j.t, read, group)
		next := map[int32]int64{}
		for _, line := range read {
			var partition int32
			var offset int64
			_, err := fmt.Sscanf(line, "read %d %d", &partition, &offset)
			require.NoError(j.t, err, line)
			require.Zero(j.t, offset, "%s has read %v", group, read)
			next[partition] = offset + 1
		}
		committed, err := j.home.Admin.FetchOffsets(j.ctx, group)
		require.NoError(j.t, err)
		require.Len(j.t, committed[j.topic], jumpPartitions)
		for p, o := range committed[j.topic] {
			require.LessOrEqual(j.t, o.At, next[p], "%s has skipped records of partition %d", group, p)
		}
	}
}

func valuesIn(records []memberRecord, partition int32) (values []string) {
	for _, r := range records {
		if r.partition == partition && strings.HasPrefix(r.value, "%00") {
			values = append(values, "marker")
		} else if r.partition == partition {
			values = append(values, r.value)
		}
	}
	return values
}

func (j *jumpRun) awaitValue(m *membership, value string, partitions ...int32) {
	j.t.Helper()
	testkit.Await(j.t, "the record "+value, func() error {
		records, _, err := m.recordsAfter(0)
		lacksValue := func(p int32) bool { return !slices.Contains(valuesIn(records, p), value) }
		if slices.ContainsFunc(partitions, lacksValue) {
			return errors.Join(err, fmt.Errorf("the group has read %v", records[:min(len(records), 30)]))
		}
		return err
	})
}

// resume runs the groups on the new home, and returns the rows of the table.
func (j *jumpRun) resume() (table string) {
	const probes, newRecords = 2, 2
	all := []int32{jumpCaughtUp, jumpBehind, jumpRolledCaughtUp, jumpRolledBehind}
	members := map[string][]*membership{}
	shares := map[string]*kafka.Java{}
	start := func(phase string) {
		for _, c := range j.clients {
			members[phase] = append(members[phase], j.join(c, j.address, j.group(c, phase)))
		}
		shares[phase] = j.startJavaJobs(kafka.JavaJob{
			Kind: kafka.JavaShare, Name: "share", Bootstrap: j.address, Topic: j.topic,
			Client: settings("group.id=" + j.shareGroup(phase)),
		})
	}
	writeAndAwait := func(value string, partitions ...int32) {
		j.write(j.address, value, time.Now(), partitions...)
		for _, m := range slices.Concat(members["before"], members["after"]) {
			j.awaitValue(m, value, partitions...)
		}
	}
	start("before")
	for _, m := range members["before"] {
		j.awaitValue(m, fmt.Sprint("old", jumpCopied-1), jumpBehind, jumpRolledBehind)
	}
	j.awaitEvents(shares["before"], "share", "record", 2)
	for i := range probes {
		writeAndAwait(fmt.Sprint("probe", i), jumpProbe)
	}
	writeAndAwait("new0", all...)
	start("after")
	writeAndAwait("new1", all...)

	for i, c := range j.clients {
		results := map[int32][]string{}
		for _, phase := range jumpPhases {
			require.NoError(j.t, members[phase][i].close())
			records, _, err := members[phase][i].recordsAfter(0)
			require.NoError(j.t, err)
			for _, p := range all {
				results[p%2] = append(results[p%2], strings.Join(valuesIn(records, p), " "))
			}
		}
		table += fmt.Sprintf("| %s | %s | %s | %s |\n", c.name, c.version, j.judge(c, results[jumpCaughtUp], ""),
			j.judge(c, results[jumpBehind], fmt.Sprint("old", jumpCopied-1, " ")))
	}
	ends, err := j.home.TopicEnds(j.ctx, j.topic)
	require.NoError(j.t, err)
	want := []int64{jumpCopied - 1, jumpCopied - 1}
	for _, e := range ends { // the probe partition has as many new records as the others
		want = append(want, e.End-newRecords, e.End-1)
	}
	for _, phase := range jumpPhases {
		var offsets []int64
		for _, e := range j.awaitEvents(shares[phase], "share", "record", len(want)) {
			offsets = append(offsets, e.Int(0))
		}
		require.ElementsMatch(j.t, want, offsets, "the share group that starts %s", phase)
	}
	return table + "| Java share consumer | " + string(kafka.Latest) + " | continues | continues |\n"
}

// judge returns the cell of the table for the values that a client has read in each case. old is what it had left to
// read.
func (j *jumpRun) judge(c matrixClient, cases []string, old string) string {
	result, known := map[string]string{
		old + "new0 new1": "continues", old + "marker new0 new1": "gets the marker",
	}[cases[0]]
	require.True(j.t, known && len(slices.Compact(slices.Clone(cases))) == 1, "%s %s has read %q",
		c.name, c.version, cases)
	return result
}
