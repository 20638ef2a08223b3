package shard

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/cluster/journal/journaltest"
	"kagami/messages"
	"kagami/test/testkit"
)

// fullStream simulates a stream at its size limit. It rejects messages unless its limit has been
// raised.
type fullStream struct {
	*journaltest.Stream
	room   atomic.Int64
	purged atomic.Uint64
}

func (f *fullStream) Publish(id string, payload []byte, done func(uint64, error)) {
	if f.room.Load() == 0 {
		go done(0, fmt.Errorf("publish: %w", journal.ErrJournalFull))
		return
	}
	f.Stream.Publish(id, payload, done)
}

func (f *fullStream) State(ctx context.Context) (journal.StreamState, error) {
	s, err := f.Stream.State(ctx)
	s.Bytes = 1 << 20
	return s, err
}

func (f *fullStream) Purge(ctx context.Context, upTo uint64) error {
	f.purged.Store(upTo)
	return f.Stream.Purge(ctx, upTo)
}

func (f *fullStream) SetExtraCapacity(_ context.Context, bytes int64) error {
	f.room.Store(bytes)
	return nil
}

// A full stream rejects new messages, including the one (journal.Mark) that must announce a trim.
// Trim must still succeed, and must remove messages that only a dead node has not checkpointed. It
// keeps those messages if this node's metadata is stale.
func TestFullStreamCanBeTrimmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		streams := map[int32]*fullStream{}
		set, _ := isolatedSet(t, new(atomic.Bool), func(id int32, m *droppingStream) journal.OrderedStream {
			f := &fullStream{Stream: m.Stream}
			f.room.Store(1)
			for n := range 10 {
				stored := make(chan error)
				m := journal.Message{Author: journal.Author{Node: 3}, Number: uint64(n)}
				f.Publish(fmt.Sprint(n), m.AppendTo(nil), func(_ uint64, err error) { stored <- err })
				require.NoError(t, <-stored)
			}
			f.room.Store(0)
			streams[id] = f
			return f
		})
		testkit.Eventually(t, func() bool {
			return set.Isolated(journal.MetadataShard) && set.Shard(journal.MetadataShard).applied.Load() == 10 &&
				set.Shard(0).applied.Load() == 10
		})
		synctest.Wait() // time now stands still, so no heartbeat is stored while a trim raises the limit
		set.Shard(0).covered.Store(0)
		v := TrimView{
			Nodes: []messages.NodeID{1, 2},
			Progress: func(id messages.NodeID) ([]journal.ShardProgress, bool, bool) {
				needs := map[messages.NodeID]uint64{1: 9, 2: 3}[id]
				return []journal.ShardProgress{
					{Shard: journal.MetadataShard, Applied: 10, Checkpointed: needs},
					{Shard: 0, Applied: 10, Checkpointed: needs},
				}, id == 1, true
			},
			SoleCopies: func(
				context.Context, []messages.NodeID, func(messages.PartitionKey) bool,
			) []messages.PartitionKey {
				return nil
			},
		}
		set.Shard(journal.MetadataShard).applied.Store(8)
		require.NoError(t, set.Trim(t.Context(), v, journal.MetadataShard))
		require.EqualValues(t, 2, streams[journal.MetadataShard].purged.Load(),
			"stale metadata must not abandon a node")
		set.Shard(journal.MetadataShard).applied.Store(10)

		set.opts.TrimBytes = 1 << 30
		require.NoError(t, set.Trim(t.Context(), v, journal.MetadataShard))
		require.EqualValues(t, 2, streams[journal.MetadataShard].purged.Load(),
			"a small stream keeps a dead node's messages")
		lowOnSpace := v
		lowOnSpace.BytesMax = 1000
		require.NoError(t, set.Trim(t.Context(), lowOnSpace, journal.MetadataShard))
		require.EqualValues(t, 8, streams[journal.MetadataShard].purged.Load(), "unless a disk is low on space")

		set.opts.TrimBytes = 1000
		for id, f := range streams {
			require.NoError(t, set.Trim(t.Context(), v, id))
			require.EqualValues(t, 8, f.purged.Load(), "shard %d", id)
			require.Zero(t, f.room.Load(), "shard %d", id)
		}
		_, last, err := streams[0].Bounds(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 11, last, "the mark must be stored")
	})
}

// A live node that cannot write checkpoints must not fill the stream for the other nodes.
func TestNodeWithoutCheckpointsIsAbandoned(t *testing.T) {
	v := TrimView{Nodes: []messages.NodeID{1, 2},
		Progress: func(id messages.NodeID) ([]journal.ShardProgress, bool, bool) {
			return []journal.ShardProgress{{Checkpointed: map[messages.NodeID]uint64{1: 90, 2: 20}[id]}}, true, true
		}}
	trim := func(first uint64, size int64) uint64 {
		keep, _ := journal.Trim(first, size, 100, progressOf(v, 0, first, false))
		return keep
	}
	require.EqualValues(t, 20, trim(10, 200), "the node has advanced since the last trim")
	require.EqualValues(t, 20, trim(20, 100), "the stream is small")
	require.EqualValues(t, 90, trim(20, 200))
}
