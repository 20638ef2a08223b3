package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/test/nodetest"
	"kagami/test/sample"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// runClusterCommand runs kagami cluster, requires an exit code and returns the output with single
// spaces between its words.
func runClusterCommand(t *testing.T, wantCode int, args ...string) string {
	t.Helper()
	var out bytes.Buffer
	require.Equal(t, wantCode, run(t.Context(), append([]string{"cluster"}, args...), &out, &out), "%s", &out)
	return strings.Join(strings.Fields(out.String()), " ")
}

func copyOfDir(t *testing.T, dir string) string {
	t.Helper()
	out := t.TempDir()
	require.NoError(t, os.CopyFS(out, os.DirFS(dir)))
	return out
}

func filesIn(t *testing.T, dir string) map[string][]byte {
	t.Helper()
	files := map[string][]byte{}
	require.NoError(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			files[path], err = os.ReadFile(path)
		}
		return err
	}))
	return files
}

// committedKeys reads a topic with read_committed until it has seen the keys in last, and returns
// all keys concatenated.
func committedKeys(t *testing.T, addr, topic, last string) (keys string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	cl := nodetest.Dial(t, addr, kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	defer cl.Close()
	for !strings.HasSuffix(keys, last) {
		require.NoError(t, ctx.Err(), "read %q", keys)
		cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) { keys += string(r.Key) })
	}
	return keys
}

func commitGroupOffset(t *testing.T, adm *kadm.Client, topic string, offset int64) {
	t.Helper()
	require.NoError(t,
		adm.CommitAllOffsets(t.Context(), "g", kadm.OffsetsList{{Topic: topic, At: offset, LeaderEpoch: -1}}.Offsets()))
}

func groupOffset(t *testing.T, adm *kadm.Client, topic string) int64 {
	t.Helper()
	offsets, err := adm.FetchOffsets(t.Context(), "g")
	require.NoError(t, errors.Join(err, offsets.Error()))
	return offsets[topic][0].At
}

// survivingLog describes one node's copy of partition t-0. A file's content is written as a string
// in which each character stands for a batch with one record. A capital letter is a batch with a
// later leader epoch, ! is a batch with a bad CRC, and ^ is a batch with a wrong offset.
type survivingLog struct {
	segments, tails map[int64]string // contents of the .log and .tail files, by first offset
	checkpoint      checkpoint.Record
}

func (s survivingLog) write(t *testing.T, dir string, key messages.PartitionKey) {
	t.Helper()
	s.writeManifest(t, dir, key)
	for suffix, files := range map[string]map[int64]string{".log": s.segments, "-0" + persistence.TailSuffix: s.tails} {
		for base, letters := range files {
			var content []byte
			for i, letter := range []byte(letters) {
				b := batch.Single(1, []byte{letter}, nil)
				batch.SetOffsetAndEpoch(b, base+int64(i), int32(^letter>>5&1))
				if at, ok := map[byte]int{'!': len(b) - 1, '^': 5}[letter]; ok {
					b[at] ^= 1
				}
				content = append(content, b...)
			}
			nodetest.WriteFile(t, filepath.Join(dir, "t-0", fmt.Sprintf("%020d%s", base, suffix)), string(content))
		}
	}
	file, err := checkpoint.Open(persistence.OSFS{}, dir, zap.NewNop())
	require.NoError(t, err)
	s.checkpoint.Key = key
	s.checkpoint.Replicated = true
	s.checkpoint.State.Mode = messages.ModeWritable
	require.NoError(t, errors.Join(file.Put(false, s.checkpoint), file.Close()))
}

// writeManifest writes the manifest of a log that has been rolled to s.segments, and was never flushed.
func (s survivingLog) writeManifest(t *testing.T, dir string, key messages.PartitionKey) {
	t.Helper()
	fsys := faultfs.New()
	m, err := persistence.Open(t.Context(), "/data", persistence.Options{FS: fsys, FlushInterval: -1})
	require.NoError(t, err)
	defer m.Close()
	l, err := m.Create(t.Context(), persistence.Info{TopicPartition: messages.TopicPartition{Topic: "t"}, Key: key},
		persistence.Config{})
	require.NoError(t, err)
	for _, base := range slices.Sorted(maps.Keys(s.segments)) {
		if base > 0 {
			_, err = l.Append(batch.Filler(l.End(), base-1, 0, 0), persistence.AppendOptions{})
			require.NoError(t, errors.Join(err, l.Roll()))
		}
	}
	b, err := fsys.ReadFile("/data/t-0/partition.manifest")
	require.NoError(t, err)
	nodetest.WriteFile(t, filepath.Join(dir, "t-0", "partition.manifest"), string(b))
}

func TestRebuildChoosesTheBestIntactPrefix(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	nodetest.CreateTopic(t, s.cl, "t", 1, 0, nil)
	key := s.node.Store.Image().Topic("t").Key(0)
	nodetest.Stop(t, s.node)
	type files = map[int64]string
	at := func(sequence, truncatedAt, end int64) checkpoint.Record {
		return checkpoint.Record{State: journal.State{Sequence: sequence, TruncatedAt: truncatedAt, LogEnd: end}}
	}
	pending := at(9, 9, 1)
	behind := at(9, 0, 1)
	pending.Pending = journal.OpTruncate
	pending.PendingOffset = 1
	behind.Behind = true
	for name, row := range map[string]struct {
		logs         []survivingLog
		want, status string
	}{
		"longer despite an older checkpoint": {
			[]survivingLog{{files{0: "ab"}, nil, at(9, 0, 2)}, {files{0: "ab", 2: "c"}, nil, at(5, 0, 1)}}, "abc",
			"intact",
		},
		"missed truncation": {
			[]survivingLog{{files{0: "abc"}, nil, at(5, 0, 3)}, {files{0: "a"}, nil, at(9, 9, 1)}}, "a", "intact",
		},
		"interrupted truncation": {[]survivingLog{{files{0: "abc"}, nil, pending}}, "a", "intact"},
		"abandoned staged batches": {
			[]survivingLog{{files{0: "abc"}, nil, at(5, 0, 1)}, {files{0: "aX"}, nil, at(5, 0, 1)}}, "aX", "intact",
		},
		"saved tails": {
			[]survivingLog{{files{0: "ab"}, files{1: "bc", 3: "d", 7: "z"}, at(5, 0, 1)}}, "abcd", "intact",
		},
		"abandoned saved tail": {
			[]survivingLog{{files{0: "aX"}, files{1: "bc"}, at(5, 0, 1)}}, "aX", "intact",
		},
		"out of sync": {[]survivingLog{{files{0: "a"}, nil, behind}}, "a", "INCOMPLETE"},
		"missing segment": {
			[]survivingLog{{files{0: "ab", 3: "d"}, nil, at(5, 0, 4)}}, "ab", "MISSING offsets 2 to 3",
		},
		"wrong offset": {
			[]survivingLog{{files{0: "a^c"}, nil, at(5, 0, 3)}}, "a", "MISSING offsets 1 to 2",
		},
		"damage in the longer copy": {
			[]survivingLog{{files{0: "a!cd"}, nil, at(9, 0, 4)}, {files{0: "abc"}, nil, at(5, 0, 3)}}, "abc",
			"MISSING offsets 3 to 3",
		},
	} {
		t.Run(name, func(t *testing.T) {
			to := t.TempDir()
			args := []string{"rebuild", "--execute", "--to", to}
			for _, l := range row.logs {
				dir := copyOfDir(t, s.dir)
				l.write(t, dir, key)
				args = append(args, "--from", dir)
			}
			require.Regexp(t, fmt.Sprintf(` t-0 \d 0 %d \d+ %s`, len(row.want), row.status),
				runClusterCommand(t, exitOK, args...))
			require.Equal(t, row.want, committedKeys(t, nodetest.Start(t, to).Kafka(), "t", row.want))
		})
	}
}

// A batch's CRC does not include its offset or leader epoch. In this test the logs were never
// flushed, so the rebuild can detect damage to those two fields only by comparing the copies of
// different nodes.
func TestRebuildComparesWhatOneCopyCannotVerify(t *testing.T) {
	sample.Skip(t, "TestRebuildChoosesTheBestIntactPrefix")
	t.Parallel()
	s := newSite(t)
	nodetest.CreateTopic(t, s.cl, "t", 1, 0, nil)
	key := s.node.Store.Image().Topic("t").Key(0)
	nodetest.Stop(t, s.node)
	type files = map[int64]string
	type damage = func(dir string) error
	size := len(batch.Single(1, []byte{0}, nil))
	flip := func(index, at int, mask byte) damage {
		return func(dir string) error {
			path := filepath.Join(dir, fmt.Sprintf("%020d.log", 0))
			b, err := os.ReadFile(path)
			b[index*size+at] ^= mask
			return errors.Join(err, os.WriteFile(path, b, 0o600))
		}
	}
	noManifest := func(dir string) error { return os.RemoveAll(filepath.Join(dir, "partition.manifest")) }
	type log struct {
		segments files
		damage   damage
	}
	abc := files{0: "abc"}
	gap := flip(2, 7, 8)
	for name, row := range map[string]struct {
		logs       []log
		logStart   int64
		want, plan string
	}{
		"offset": {[]log{{abc, flip(2, 5, 1)}, {abc, nil}}, 0, "abc", `0 3 \d+ intact`},
		"offset after election": {
			[]log{{files{0: "abC"}, flip(2, 5, 1)}, {files{0: "abC"}, nil}}, 0, "abC", `0 3 \d+ intact`,
		},
		"epoch":                 {[]log{{abc, flip(2, 13, 1)}, {files{0: "abcd"}, nil}}, 0, "abcd", `0 4 \d+ intact`},
		"slightly higher epoch": {[]log{{abc, flip(2, 15, 1)}, {files{0: "abcd"}, nil}}, 0, "abcd", `0 4 \d+ intact`},
		"epoch in the middle":   {[]log{{abc, flip(1, 13, 1)}, {abc, nil}}, 0, "abc", `0 3 \d+ intact .* differs`},
		"epoch of the only batch": {
			[]log{{files{0: "a"}, flip(0, 13, 1)}, {files{0: "a"}, nil}}, 0, "a", `0 1 \d+ intact .* differs`,
		},
		"abandoned batch epoch":   {[]log{{abc, flip(2, 13, 1)}, {files{0: "aX"}, nil}}, 0, "aX", `0 2 \d+ intact`},
		"retry with a new leader": {[]log{{abc, nil}, {files{0: "abcD"}, flip(2, 15, 1)}}, 0, "abcD", `0 4 \d+ intact`},
		"gap in both copies":      {[]log{{abc, gap}, {abc, gap}}, 0, "abc", `0 11 \d+ intact`},
		"gap in the only copy":    {[]log{{abc, gap}}, 0, "abc", `0 11 \d+ UNVERIFIED`},
		"epoch in the only copy":  {[]log{{abc, flip(2, 13, 1)}}, 0, "abc", `0 3 \d+ UNVERIFIED`},
		"different gaps":          {[]log{{abc, gap}, {abc, flip(2, 7, 16)}}, 0, "abc", `0 \d+ \d+ UNVERIFIED`},
		"majority for a gap":      {[]log{{abc, gap}, {abc, flip(2, 7, 16)}, {abc, gap}}, 0, "abc", `0 11 \d+ intact`},
		"lost start":              {[]log{{files{2: "c"}, noManifest}}, 0, "c", `2 3 \d+ MISSING offsets 0 to 1`},
		"deleted start": {
			[]log{{files{2: "c"}, noManifest}, {files{0: "ab"}, nil}}, 2, "c", `2 3 \d+ intact`,
		},
		"start in a shorter copy": {[]log{{files{2: "cd"}, noManifest}, {abc, nil}}, 0, "abcd", `0 4 \d+ intact`},
		"start in a lagging copy": {
			[]log{{files{2: "cd"}, noManifest}, {files{0: "a"}, nil}}, 0, "acd", `0 4 \d+ MISSING offsets 1 to 1`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			to := t.TempDir()
			var from []string
			for _, l := range row.logs {
				dir := copyOfDir(t, s.dir)
				require.NoError(t, os.RemoveAll(filepath.Join(dir, "t-0", fmt.Sprintf("%020d.log", 0))))
				survivingLog{
					l.segments, nil, checkpoint.Record{State: journal.State{Sequence: 5, LogStart: row.logStart}},
				}.write(t, dir, key)
				if l.damage != nil {
					require.NoError(t, l.damage(filepath.Join(dir, "t-0")))
				}
				from = append(from, "--from="+dir)
			}
			require.Regexp(t, ` t-0 \S+ `+row.plan,
				runClusterCommand(t, exitOK, append([]string{"rebuild"}, from...)...))
			slices.Reverse(from)
			require.Regexp(t, ` t-0 \S+ `+row.plan,
				runClusterCommand(t, exitOK, append([]string{"rebuild", "--execute", "--to", to}, from...)...))
			require.Equal(t, row.want, committedKeys(t, nodetest.Start(t, to).Kafka(), "t", row.want))
		})
	}
}

func TestDamagedQuarantineEntryIsReportedAlsoAfterARebuild(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newSite(t)
		nodetest.CreateTopic(t, s.cl, "t", 1, 0, nil)
		nodetest.Stop(t, s.node)
		entry := filepath.Join("quarantine", "0123")
		from := s.dir
		require.NoError(t, os.MkdirAll(filepath.Join(from, entry), 0o700))
		nodetest.WriteFile(t, filepath.Join(from, entry, "0.log"), "records")
		s.dir = t.TempDir()
		runClusterCommand(t, exitOK, "rebuild", "--from", from, "--execute", "--to", s.dir)
		s.start()
		for _, args := range []string{"list", "list --json", "drop --topic t", "drop --id 0123", "export --topic t"} {
			var out bytes.Buffer
			require.Equal(t, exitFailed,
				run(t.Context(), strings.Fields("quarantine "+args+" --bootstrap-server "+s.address), &out, &out), args)
			require.Regexp(t, `node \d .* quarantine/0123`, out.String(), args)
		}
		require.NoError(t, os.RemoveAll(filepath.Join(s.dir, entry)))
		_, err := s.runKagami("quarantine", "list")
		require.NoError(t, err)
	})
}

// The topic's log has lost its newest records, but the group and transaction coordinators still
// refer to them. The rebuilt node must lower the group offset and rewrite the lost markers.
func TestRebuildReconcilesCoordinatorsAndCanBeRepeated(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := &site{
			t: t, dir: t.TempDir(), address: nodetest.FreeAddr(t),
			options: []string{
				"transaction.state.log.num.partitions=1", "metadata.log.max.record.bytes.between.snapshots=1",
			},
		}
		s.start()
		nodetest.CreateTopic(t, s.cl, "t", 1, 0, nil)
		begin := func(key string) *kgo.Client {
			cl := testkit.Client(t, s.address, kgo.TransactionalID(key))
			require.NoError(t, cl.BeginTransaction())
			require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Key: []byte(key)}).FirstErr())
			return cl
		}
		aborted := begin("a")
		committed := begin("c")
		open := begin("o")
		segment := filepath.Join(s.dir, "t-0", fmt.Sprintf("%020d.log", 0))
		before, err := os.Stat(segment)
		require.NoError(t, errors.Join(err, aborted.EndTransaction(t.Context(), kgo.TryAbort),
			committed.EndTransaction(t.Context(), kgo.TryCommit)))
		s.produce(10)
		commitGroupOffset(t, s.adm, "t", 15)
		require.Contains(t, runClusterCommand(t, exitFailed, "rebuild", "--from", s.dir), "stop all nodes")
		nodetest.Stop(t, s.node)
		require.NoError(t, os.Truncate(segment, before.Size()))

		from := s.dir
		files := filesIn(t, s.dir)
		to := filepath.Join(t.TempDir(), "new")
		require.Contains(t, runClusterCommand(t, exitOK, "rebuild", "--from", from, "--to", to),
			"MISSING offsets 3 to 14")
		require.NoDirExists(t, to)
		execute := []string{"rebuild", "--from", from, "--execute", "--to", to}
		runClusterCommand(t, exitOK, execute...)
		require.Contains(t, runClusterCommand(t, exitFailed, execute...), "not empty")
		require.NoError(t,
			os.Rename(filepath.Join(to, "rebuild-pending.txt"), filepath.Join(to, "rebuild-copying.txt")))
		_, err = nodetest.TryStart(t, to)
		require.ErrorContains(t, err, "incomplete")
		runClusterCommand(t, exitOK, execute...)
		require.Equal(t, files, filesIn(t, from))

		s.dir = to
		s.start()
		require.EqualValues(t, 5, groupOffset(t, s.adm, "t"), "three records and two new markers")
		require.NoError(t, open.EndTransaction(t.Context(), kgo.TryCommit))
		require.Equal(t, "co", committedKeys(t, s.address, "t", "o"))
		require.FileExists(t, filepath.Join(to, "rebuild-report.txt"))
	})
}

// The first 16 bytes of a batch are not covered by its CRC, so the rebuild must detect damage to
// those fields with separate checks.
func TestRebuildDetectsAFlippedBitAnywhereInASegment(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newSite(t)
		nodetest.CreateTopic(t, s.cl, "t", 1, 3, nil)
		nodetest.Stop(t, s.node)
		segment := filepath.Join(s.dir, "t-0", fmt.Sprintf("%020d.log", 0))
		b := filesIn(t, s.dir)[segment]
		require.NotEmpty(t, b)
		for i := range b {
			b[i] ^= 1
			nodetest.WriteFile(t, segment, string(b))
			require.Contains(t, runClusterCommand(t, exitOK, "rebuild", "--from", s.dir),
				fmt.Sprintf("MISSING offsets %d to 2", 3*i/len(b)), "byte %d", i)
			b[i] ^= 1
		}
	})
}
