//go:build integration

package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/testkit"
)

const (
	damagedTopic = "damaged"
	streamLogs   = "kagami-journal/jetstream/$SYS/_js_/S-*/"
	metaLog      = "kagami-journal/jetstream/$SYS/_js_/_meta_/"
	streamStores = "kagami-journal/jetstream/$G/streams/*/"
)

// journalFaults lists the ways to damage a file. Each function takes the file's content and returns
// the damaged content, or nil to delete the file.
var journalFaults = map[string]func([]byte) []byte{
	"deleted":   func([]byte) []byte { return nil },
	"truncated": func(b []byte) []byte { return b[:len(b)/2] },
	"zeroed":    func(b []byte) []byte { return make([]byte, len(b)) },
	"flipped": func(b []byte) []byte {
		if len(b) > 0 {
			b[len(b)/2] ^= 1
		}
		return b
	},
}

func numberedValue(offset int) []byte { return fmt.Appendf(nil, "record-%04d", offset) }

func flipRecord150(b []byte) []byte {
	if at := bytes.Index(b, numberedValue(150)); at >= 0 {
		b[at] ^= 1
	}
	return b
}

// crashWithOutdatedNode returns a cluster whose nodes are all down. Node 3 was stopped with 100
// records, and nodes 1 and 2 were killed with 200. If snapshots is true, node 1 is also restarted
// cleanly along the way, which makes it write Raft snapshots.
func crashWithOutdatedNode(t *testing.T, snapshots bool) *fixture {
	t.Helper()
	nodes := StartCluster(t,
		ClusterOptions{Properties: map[string]string{"kagami.journal.checkpoint.interval.ms": "600000"}})
	w := newClusterFixtureFor(t, nil, nodes)
	testkit.CreateTopic(t, w.b.cl, damagedTopic, 1, 3)
	w.produceNumbered(0, 100)
	require.NoError(t, nodes.Node(3).Stop())
	w.produceNumbered(100, 120)
	if snapshots {
		require.NoError(t, nodes.Node(1).Stop())
		require.NoError(t, nodes.Start(w.ctx, 1))
	}
	w.produceNumbered(120, 200)
	require.NoError(t, nodes.Node(1).Kill9())
	require.NoError(t, nodes.Node(2).Kill9())
	return w
}

// produceNumbered writes records to damagedTopic in batches of ten, and requires them to get the
// offsets [from, to).
func (fix *fixture) produceNumbered(from, to int) {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	cl, err := newProducer(fix.nodes.BootstrapOf(fix.nodes.Running()...))
	require.NoError(fix.t, err)
	defer cl.Close()
	for ; from < to; from += 10 {
		var records []*kgo.Record
		for i := from; i < min(from+10, to); i++ {
			records = append(records, &kgo.Record{Topic: damagedTopic, Value: numberedValue(i)})
		}
		require.NoError(fix.t, cl.ProduceSync(ctx, records...).FirstErr())
		require.EqualValues(fix.t, from, records[0].Offset)
	}
}

// damageJournal applies a fault to the files in a node's data directory that match any of the
// space-separated glob patterns.
func (fix *fixture) damageJournal(id int, patterns string, fault func([]byte) []byte) {
	fix.t.Helper()
	var paths []string
	for pattern := range strings.FieldsSeq(patterns) {
		matches, err := filepath.Glob(filepath.Join(fix.nodes.Node(id).DataDir(), pattern))
		require.NoError(fix.t, err)
		paths = append(paths, matches...)
	}
	require.NotEmpty(fix.t, paths, patterns)
	for _, path := range paths {
		// Ignore the error. Reading fails for a directory, but the only fault that is applied to
		// directories is deletion, which needs no content.
		content, _ := os.ReadFile(path)
		if content = fault(content); content == nil {
			require.NoError(fix.t, os.RemoveAll(path))
		} else {
			require.NoError(fix.t, os.WriteFile(path, content, 0o600))
		}
	}
}

// launchFor starts nodes that might never become ready, and polls damagedTopic for up to d. The
// topic may stay unavailable, but if it becomes available, it must have all 200 records.
func (fix *fixture) launchFor(d time.Duration, ids ...int) {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, d)
	defer cancel()
	_ = fix.nodes.Start(ctx, ids...)
	require.Subset(fix.t, fix.nodes.Running(), ids)
	_ = testkit.Poll(ctx, func() error {
		ends, err := fix.b.Admin.ListEndOffsets(ctx, damagedTopic)
		end, ok := ends.Lookup(damagedTopic, 0)
		if err != nil || !ok || end.Err != nil {
			return errors.New("the topic is unavailable")
		}
		require.EqualValues(fix.t, 200, end.Offset)
		return nil
	})
}

// requireJournalRepaired checks that all replicas are equal. It then stops node 2 and produces a
// record, which succeeds only if the repaired node 1 counts towards the quorum again.
func (fix *fixture) requireJournalRepaired() {
	fix.t.Helper()
	fix.produceNumbered(200, 201)
	fix.awaitISR([]string{damagedTopic}, 1, 2, 3)
	fix.awaitReplicas(3, damagedTopic)
	fix.awaitJournalCaughtUp()
	require.NoError(fix.t, fix.nodes.Node(2).Stop())
	fix.produceNumbered(201, 202)
	for _, id := range fix.nodes.IDs() {
		require.False(fix.t, fix.hasLogged(id, "was rewound"), "node %d", id)
		require.False(fix.t, fix.hasLogged(id, "trimmed past"), "node %d", id)
		require.False(fix.t, id != 1 && fix.hasLogged(id, "Raft log is damaged"), "node %d", id)
	}
}

func (fix *fixture) hasLogged(id int, text string) bool {
	return strings.Contains(fix.nodes.Node(id).Process().Log(), text)
}

// electionWindow is how long a test gives two nodes to elect Raft leaders without the third node.
const electionWindow = 8 * time.Second

func TestCorruptRaftLogDoesNotElectOutdatedNode(t *testing.T) {
	t.Parallel()
	w := crashWithOutdatedNode(t, false)
	w.damageJournal(1, streamLogs+"msgs/*.blk", flipRecord150)
	// Run nodes 1 and 3 for longer than a starting node waits for its peers, so that the test would
	// notice if they went ahead without node 2.
	w.launchFor(25*time.Second, 1, 3)
	w.launchFor(0, 2)
	w.requireJournalRepaired()
	require.True(t, w.hasLogged(1, "Raft log is damaged"))
}

// The journal loses the last 100 records, because its Raft log is damaged on nodes 1 and 2, the
// only nodes that had them. Node 3, which never had those records, must report the loss instead of
// serving its shorter log. Node 1, whose partition log still has them, must not truncate it.
func TestTwoDamagedJournalsHaltOutdatedNode(t *testing.T) {
	t.Parallel()
	w := crashWithOutdatedNode(t, false)
	for _, id := range []int{1, 2} {
		w.damageJournal(id, streamLogs+"msgs/*.blk", flipRecord150)
	}
	w.launchFor(0, 1, 2, 3)
	testkit.Eventually(t, func() bool { return w.hasLogged(3, peerAwaitsAdmission) })
	w.launchFor(3 * time.Second)
	require.False(t, w.hasLogged(1, "log truncated"), "the only complete copies must stay untouched")
}

// Each case damages one kind of JetStream file on node 1. Node 1 then starts together with node 3,
// which lacks the last 100 records, and the intact node 2 starts later. No record may be lost. Most
// cases run only under `make damage`.
func TestDamageToJetStreamFiles(t *testing.T) {
	t.Parallel()
	const stores = "kagami-journal/jetstream/*/*/*/"
	kinds := map[string]string{
		"journal-directory": "kagami-journal", "log-directory": streamLogs, "meta-directory": metaLog,
		"stream-directory": streamStores,
		"log-blocks":       streamLogs + "msgs/*.blk", "meta-blocks": metaLog + "msgs/*.blk",
		"stream-blocks": streamStores + "msgs/*.blk",
		"log-snapshot":  streamLogs + "snapshots/*", "meta-snapshot": metaLog + "snapshots/*",
		// The *.idx files hold Raft's term, vote, peer list and commit index.
		"state":  stores + "*.idx " + stores + "meta.inf " + stores + "msgs/index.db kagami-journal/cluster.id",
		"checks": stores + "meta.sum kagami-journal-progress",
	}
	for kind, pattern := range kinds {
		for name, fault := range journalFaults {
			if (strings.HasSuffix(kind, "-directory") && name != "deleted") ||
				(kind != "log-directory" && os.Getenv("KAGAMI_DAMAGE_ALL") != "1") {
				continue
			}
			t.Run(kind+"-"+name, func(t *testing.T) {
				t.Parallel()
				w := crashWithOutdatedNode(t, true)
				w.damageJournal(1, pattern, fault)
				w.launchFor(electionWindow, 1, 3)
				w.launchFor(0, 2)
				w.requireJournalRepaired()
			})
		}
	}
	t.Run("torn-writes-on-all-nodes", func(t *testing.T) {
		t.Parallel()
		w := crashWithOutdatedNode(t, true)
		for _, id := range w.nodes.IDs() {
			for _, dir := range []string{streamLogs, metaLog, streamStores} {
				w.damageJournal(id, dir+"msgs/*.blk", func(b []byte) []byte {
					return append(b, b[:min(len(b), 25)]...)
				})
			}
		}
		w.launchFor(0, 1, 3)
		w.produceNumbered(200, 201)
	})
}
