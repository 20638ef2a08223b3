package compare

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fsm/logstart"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

var topicID = messages.TopicID{1, 2, 3}

// startStubCluster starts a stub cluster with topic "t" and calls fill to populate it.
func startStubCluster(t *testing.T, name string, fill func(*stub.State, *stub.Topic)) *Side {
	t.Helper()
	c, err := stub.Start(stub.Options{ClusterID: name})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	c.Update(func(s *stub.State) { fill(s, s.NewTopic("t", topicID, 1)) })
	cl := testkit.Client(t, c.Address())
	return &Side{Name: name, Client: cl}
}

// recordBatch returns a batch with one record at the given offset.
func recordBatch(offset int64, key, value string) []byte {
	return stub.Build(stub.Spec{
		Base: offset, Epoch: 3, Timestamp: offset, Records: []stub.Record{{Key: []byte(key), Value: []byte(value)}},
	})
}

func tombstone(offset int64, key string) []byte {
	return stub.Build(stub.Spec{Base: offset, Epoch: 3, Timestamp: offset, Records: []stub.Record{{Key: []byte(key)}}})
}

func txnBatch(offset int64, key string) []byte {
	return stub.Build(stub.Spec{
		Base: offset, Epoch: 3, Producer: true, ProducerID: 7, Transactional: true,
		Records: []stub.Record{{Key: []byte(key), Value: []byte("v")}},
	})
}

func marker(offset int64, commit bool) []byte { return stub.EndMarker(offset, 3, 7, 0, commit) }

func withLogStart(start int64, batches ...[]byte) func(*stub.State, *stub.Topic) {
	return func(_ *stub.State, t *stub.Topic) { t.Partitions[0].Put(batches...); t.Partitions[0].Trim(start) }
}

func withBatches(batches ...[]byte) func(*stub.State, *stub.Topic) {
	return func(_ *stub.State, t *stub.Topic) { t.Partitions[0].Put(batches...) }
}

func TestRunReportsFirstDifferenceBetweenClusters(t *testing.T) {
	three := [][]byte{recordBatch(0, "a", "1"), recordBatch(1, "b", "2"), recordBatch(2, "c", "3")}
	otherKey := bytes.Clone(three[1])
	otherKey[len(otherKey)-1] ^= 1 // Change the record without updating the CRC.
	for _, tc := range []struct {
		name            string
		source, dest    func(*stub.State, *stub.Topic)
		deep, compacted bool
		configs         map[string]string // on the source
		// Text that the reported difference must contain; empty if the clusters are equal.
		want             string
		batches, removed int64
	}{
		{name: "equal", source: withBatches(three...), dest: withBatches(three...), batches: 3},
		{name: "empty", source: withBatches(), dest: withBatches()},
		{name: "deep equal", source: withBatches(three...), dest: withBatches(three...), deep: true, batches: 3},
		{
			name: "different record", source: withBatches(three...),
			dest: withBatches(three[0], recordBatch(1, "b", "9"), three[2]), want: "batch headers differ", batches: 1,
		},
		{
			name: "deep comparison ignores an equal CRC", source: withBatches(three...),
			dest: withBatches(three[0], otherKey, three[2]), deep: true, want: "bytes differ", batches: 1,
		},
		{
			name: "shallow comparison trusts the CRC", source: withBatches(three...),
			dest: withBatches(three[0], otherKey, three[2]), batches: 3,
		},
		{
			name: "destination is behind", source: withBatches(three...), dest: withBatches(three[:2]...),
			want: "log end offset is 3 on the source, 2", batches: 2,
		},
		{
			name: "destination has more", source: withBatches(three[:2]...), dest: withBatches(three...),
			want: "log end offset is 2 on the source, 3", batches: 2,
		},
		{
			name: "hole", source: withBatches(three...), dest: withBatches(three[0], three[2]),
			want: "batch headers differ: the source has 1 record at offsets 1-1 (", batches: 1,
		},
		{
			name: "hole at the end", source: withBatches(three...), want: "on one side only", batches: 2,
			dest: func(_ *stub.State, t *stub.Topic) { t.Partitions[0].Put(three[:2]...); t.Partitions[0].EndAt = 3 },
		},
		{
			name: "trimmed on the source", dest: withBatches(three...), batches: 2,
			source: func(_ *stub.State, t *stub.Topic) { t.Partitions[0].Put(three...); t.Partitions[0].Trim(1) },
		},
		{
			name: "recreated topic", source: withBatches(three...), want: "topic id is", batches: 3,
			dest: func(_ *stub.State, t *stub.Topic) { t.Partitions[0].Put(three...); t.ID = messages.TopicID{9} },
		},
		{
			name: "fewer partitions", source: withBatches(three...),
			want: "1 partition on the source, 2 on the destination", batches: 3,
			dest: func(_ *stub.State, t *stub.Topic) {
				t.Partitions[0].Put(three...)
				t.Partitions = append(t.Partitions, &stub.Partition{})
			},
		},
		{
			name: "topic deleted on the source", source: func(s *stub.State, _ *stub.Topic) { delete(s.Topics, "t") },
			dest: withBatches(three...),
			want: "does not exist on the source",
		},
		{name: "old value compacted on the source", compacted: true, batches: 2, removed: 1,
			source: withBatches(recordBatch(1, "b", "2"), recordBatch(2, "a", "3")),
			dest:   withBatches(recordBatch(0, "a", "1"), recordBatch(1, "b", "2"), recordBatch(2, "a", "3"))},
		{name: "old value compacted on the destination", compacted: true, batches: 2, removed: 1,
			source: withBatches(recordBatch(0, "a", "1"), recordBatch(1, "b", "2"), recordBatch(2, "a", "3")),
			dest:   withBatches(recordBatch(1, "b", "2"), recordBatch(2, "a", "3"))},
		{name: "tombstone aged out", compacted: true, batches: 1, removed: 1,
			source: withBatches(tombstone(0, "a"), recordBatch(1, "b", "2")),
			dest:   withBatches(recordBatch(1, "b", "2"))},
		{name: "latest value is missing", compacted: true, batches: 1,
			source: withBatches(recordBatch(0, "a", "1"), recordBatch(1, "b", "2")),
			dest:   withBatches(recordBatch(1, "b", "2")),
			want:   "record at offset 0 is the committed value of its key on the source only"},
		{
			name: "head is missing on the destination", batches: 1, source: withBatches(three...),
			dest: withLogStart(2, three...), want: "offsets 0 to 1 are on the source only",
		},
		{
			name: "head has expired by time", batches: 1, source: withBatches(three...),
			dest: withLogStart(2, three...), configs: map[string]string{"retention.ms": "1"},
		},
		{
			name: "head has expired by size", batches: 1, source: withBatches(three...),
			dest: withLogStart(2, three...), configs: map[string]string{"retention.bytes": "60"},
		},
		{
			name: "only a marker is missing", batches: 1, source: withBatches(marker(0, true), three[1]),
			dest: withLogStart(1, three[:2]...),
		},
		{
			name: "destination is empty at the same end", source: withBatches(three...),
			dest: withLogStart(3, three...), want: "offsets 0 to 2 are on the source only",
		},
		{
			name: "source has no record below the destination's start", source: withBatches(three[2]),
			dest: withLogStart(2, three...), batches: 1,
		},
		{name: "tombstone is missing", compacted: true, batches: 2,
			want:   "offset 0 is the committed value of its key on the destination only",
			source: withBatches(three[0], tombstone(1, "a"), three[2]), dest: withBatches(three[0], three[2])},
		{name: "deleted key is purged on one side", compacted: true, batches: 1, removed: 2,
			source: withBatches(three[2]), dest: withBatches(three[0], tombstone(1, "a"), three[2])},
		{name: "aborted record is purged on one side", compacted: true, batches: 1, removed: 2,
			source: withBatches(three[2]), dest: withBatches(txnBatch(0, "a"), marker(1, false), three[2])},
		{name: "aborted record reads as committed", compacted: true, batches: 3,
			want:   "offset 0 is the committed value of its key on the destination only",
			source: withBatches(txnBatch(0, "a"), marker(1, false), txnBatch(2, "b"), marker(3, true)),
			dest:   withBatches(txnBatch(0, "a"), txnBatch(2, "b"), marker(3, true))},
		{name: "transaction never ends", compacted: true, batches: 1,
			want:   "transaction at offset 0 is open on the destination only",
			source: withBatches(three[2]), dest: withBatches(txnBatch(0, "c"), three[2])},
		{name: "aborted record does not replace a value", compacted: true, batches: 2,
			want:   "offset 0 is the committed value of its key on the source only",
			source: withBatches(three[0], txnBatch(1, "a"), marker(2, false)),
			dest:   withBatches(txnBatch(1, "a"), marker(2, false))},
		{name: "different value", compacted: true, batches: 1,
			source: withBatches(recordBatch(0, "a", "1"), recordBatch(1, "b", "2")),
			dest:   withBatches(recordBatch(0, "a", "1"), recordBatch(1, "b", "3")),
			want:   "record at offset 1 differs: value"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			start := func(fill func(*stub.State, *stub.Topic)) func(*stub.State, *stub.Topic) {
				return func(s *stub.State, topic *stub.Topic) {
					fill(s, topic)
					if tc.compacted && topic.Partitions[0].Batches[0].Base > 0 {
						topic.Partitions[0].LogStart = 0 // Compaction does not move the log start.
					}
				}
			}
			rows, err := Run(t.Context(), startStubCluster(t, "source", start(tc.source)),
				startStubCluster(t, "destination", start(tc.dest)),
				[]Topic{{Name: "t", Partitions: 1, Retention: logstart.RetentionOf(tc.configs)}},
				Options{Deep: tc.deep, Compacted: func(string) bool { return tc.compacted }})
			require.NoError(t, err)
			var differences []string
			var batches, removed int64
			for _, r := range rows {
				batches = batches + r.Batches
				removed = removed + r.Compacted
				if !r.Equal() {
					differences = append(differences, r.Difference)
				}
			}
			got := strings.Join(differences, "\n")
			if (tc.want == "") != (got == "") || !strings.Contains(got, tc.want) {
				t.Errorf("difference %q, want %q", got, tc.want)
			}
			if batches != tc.batches || removed != tc.removed {
				t.Errorf("%d compared and %d compacted, want %d and %d", batches, removed, tc.batches, tc.removed)
			}
		})
	}
}

// An unreadable cluster is an error rather than a difference. The rows so far are still returned.
func TestUnreadableClusterIsAnError(t *testing.T) {
	good := withBatches(recordBatch(0, "a", "1"))
	bad := func(_ *stub.State, topic *stub.Topic) {
		topic.Partitions[0].Put(recordBatch(0, "a", "1"))
		topic.Partitions[0].Code = 29
	}
	rows, err := Run(t.Context(), startStubCluster(t, "source", bad), startStubCluster(t, "destination", good),
		[]Topic{{Name: "t", Partitions: 1}}, Options{})
	require.ErrorContains(t, err, "source")
	require.Empty(t, rows, "an unread partition is not equal")
}

// A partial batch at the end of a response is fetched again. A partial first batch is an error.
func TestPartialBatchIsRefetchedUnlessFirstInResponse(t *testing.T) {
	partial := func(s *stub.State, topic *stub.Topic) {
		topic.Partitions[0].Fill(50)
		s.PartialLastBatch = true
	}
	complete := func(_ *stub.State, topic *stub.Topic) { topic.Partitions[0].Fill(50) }
	rows, err := Run(t.Context(), startStubCluster(t, "source", partial), startStubCluster(t, "destination", complete),
		[]Topic{{Name: "t", Partitions: 1}}, Options{Deep: true})
	require.NoError(t, err)
	require.True(t, rows[0].Equal(), rows[0].Difference)
	half := recordBatch(0, "a", strings.Repeat("x", 100))
	short := func(_ *stub.State, topic *stub.Topic) { topic.Partitions[0].PutRaw(0, 0, 3, half[:80]) }
	_, err = Run(t.Context(), startStubCluster(t, "source", short),
		startStubCluster(t, "destination", withBatches(half)), []Topic{{Name: "t", Partitions: 1}}, Options{})
	require.ErrorContains(t, err, "is incomplete")
}

func TestCopyMayTrailASourceThatIsInUse(t *testing.T) {
	for _, tc := range []struct {
		name     string
		step     int
		patience time.Duration
		want     string
	}{
		{name: "the copy follows", step: 1, patience: testkit.Timeout},
		{name: "the copy is stuck", want: "log end offset is"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			// A cluster gains step records whenever its end offset is read, and the source stays ahead.
			growing := func(name string, records, step int) *Side {
				c, err := stub.Start(stub.Options{ClusterID: name})
				require.NoError(t, err)
				t.Cleanup(func() { require.NoError(t, c.Close()) })
				add := func(s *stub.State) {
					p := s.Topics["t"].Partitions[0]
					p.Put(recordBatch(p.End(), "k", "v"))
				}
				c.Update(func(s *stub.State) {
					p := s.NewTopic("t", topicID, 1).Partitions[0]
					for offset := range int64(records) {
						p.Put(recordBatch(offset, "k", "v"))
					}
				})
				c.Intercept(kmsg.ListOffsets.Int16(), func(r *stub.Request) stub.Reply {
					if r.Body.(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0].Timestamp == -1 {
						for range step {
							c.Update(add)
						}
					}
					return stub.Reply{}
				})
				return &Side{Name: name, Client: testkit.Client(t, c.Address())}
			}
			source := growing("source", 4, 3)
			dest := growing("destination", 2, tc.step)
			rows, err := Run(t.Context(), source, dest, []Topic{{Name: "t", Partitions: 1, Copying: true}},
				Options{Patience: tc.patience})
			require.NoError(t, err)
			require.Equal(t, tc.want == "", rows[0].Equal(), rows[0].Difference)
			require.Contains(t, rows[0].Difference, tc.want)
			require.Less(t, rows[0].DestEnd, rows[0].SourceEnd)
		})
	}
}
