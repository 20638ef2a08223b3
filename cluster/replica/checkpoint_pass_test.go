package replica

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/persistence"
	"kagami/test/testkit"
)

// orderedFS is a file system that checks the order of writes to the checkpoint file. It counts how
// often a journal position is written while earlier partition checkpoints are not synced yet.
type orderedFS struct {
	persistence.OSFS
	order *checkpointOrder
}

type checkpointOrder struct {
	mu      sync.Mutex
	pending map[string]bool // files with unsynced checkpoints of partitions
	records int
	early   int
}

type orderedFile struct {
	persistence.File
	name  string
	order *checkpointOrder
}

func (f orderedFS) OpenFile(name string, create bool) (persistence.File, error) {
	file, err := f.OSFS.OpenFile(name, create)
	if strings.HasSuffix(name, ".tmp") { // write order does not matter in a file that is renamed into place
		return file, err
	}
	return orderedFile{file, name, f.order}, err
}

func (f orderedFile) WriteAt(b []byte, pos int64) (int, error) {
	const recordSize = 144 // see package checkpoint
	id := journal.ShardKey(0).TopicID
	f.order.mu.Lock()
	for rest := b; len(rest) >= recordSize; rest = rest[recordSize:] {
		if !bytes.Contains(rest[:recordSize], id[:]) {
			f.order.pending[f.name] = true
			continue
		}
		f.order.records++
		if f.order.pending[f.name] {
			f.order.early++
		}
	}
	f.order.mu.Unlock()
	return f.File.WriteAt(b, pos)
}

func (f orderedFile) Sync() error {
	err := f.File.Sync()
	f.order.mu.Lock()
	delete(f.order.pending, f.name)
	f.order.mu.Unlock()
	return err
}

// A node must sync its partition checkpoints before it writes its journal position. Otherwise a
// power failure could keep the position but lose the checkpoints.
func TestShardRecordIsWrittenAfterCheckpoints(t *testing.T) {
	order := &checkpointOrder{pending: map[string]bool{}}
	s := &testCluster{t: t, checkpointFS: orderedFS{order: order}, noTimers: true}
	s.startNodes(1)
	n := s.nodes[1]
	s.createTopic("t", 7, 1)
	s.createTopic("u", 8, 1)
	n.awaitLeader("t")
	n.awaitLeader("u")
	for i := range 5 {
		n.append("t", fmt.Sprint(i))
		n.append("u", fmt.Sprint(i))
		require.NoError(t, n.journal.Checkpoint())
	}
	n.append("t", "last")
	n.append("u", "last")
	n.stop()
	order.mu.Lock()
	defer order.mu.Unlock()
	require.Greater(t, order.records, 5)
	require.Zero(t, order.early)
}

func TestShutdownEndsACheckpointWithoutStoringItsPosition(t *testing.T) {
	s := &testCluster{t: t, noTimers: true}
	s.startNodes(1)
	n := s.nodes[1]
	s.createTopic("t", 7, 1)
	n.awaitLeader("t")
	n.append("t", "a")
	r := n.get("t")
	shard := n.journal.ShardOf(r.key)
	testkit.Eventually(t, func() bool {
		applied, checkpointed := shard.Records()
		return applied.Sequence > checkpointed.Sequence
	})
	_, before := shard.Records()
	require.NoError(t, n.journal.checkpoint(pace{parallel: 1, await: func() bool { return false }}))
	_, after := shard.Records()
	require.Equal(t, before, after)
	n.journal.Close()
	cp, ok := r.order.finalCheckpoint()
	require.True(t, ok, "closing the replica must write the checkpoint that was left out")
	require.EqualValues(t, 1, cp.State.LogEnd)
}
