package replica

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/bus/bustest"
	"kagami/cluster/journal/shard"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// A snapshot is assembled from chunks. The download fails if the snapshot is replaced meanwhile,
// ends early or is malformed.
func TestFetchSnapshotAssemblesAndValidatesChunks(t *testing.T) {
	b := bustest.Open(t, nil)
	chunk := func(size int, name string, content []byte) []byte {
		out := binary.BigEndian.AppendUint64([]byte{copyVersion, copyOK}, uint64(size))
		return append(append(append(out, byte(len(name))), name...), content...)
	}
	whole := []byte("0123456789")
	offset := func(request []byte) int { return int(binary.BigEndian.Uint64(request[1:])) }
	for node, tc := range []struct {
		name    string
		respond func(requests int, request []byte) []byte
		want    string
	}{
		{"chunks", func(_ int, r []byte) []byte { return chunk(10, "s", whole[offset(r):min(offset(r)+3, 10)]) }, ""},
		{"ends early", func(_ int, r []byte) []byte { return chunk(10, "s", whole[min(offset(r), 6):6]) }, "ends at 6 of 10"},
		{"replaced", func(requests int, r []byte) []byte {
			if requests == 0 {
				return chunk(10, "s", whole[:3])
			}
			return append([]byte{copyVersion, copyRefused}, fmt.Sprintf("snapshot %s is gone", r[9:])...)
		}, "snapshot s is gone"},
		{"another name", func(requests int, _ []byte) []byte { return chunk(10, fmt.Sprint("s", requests), whole[:3]) }, "s1 came instead of s0"},
		{"nothing", func(int, []byte) []byte { return nil }, "malformed response"},
		{"name beyond the end", func(int, []byte) []byte { return append(chunk(10, "", nil)[:10], 200, 'x') }, "malformed response"},
		{"other version", func(int, []byte) []byte { return append([]byte{9}, chunk(10, "s", whole)[1:]...) }, "malformed response"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			id, requests := messages.NodeID(node+10), 0
			bustest.Serve(t, b, b.NodeSnapshot(id), func(_ context.Context, r []byte) []byte {
				defer func() { requests++ }()
				return tc.respond(requests, r)
			})
			name, content, err := fetchSnapshot(bustest.Context(t), b, id)
			if tc.want != "" {
				require.ErrorContains(t, err, tc.want)
				return
			}
			require.NoError(t, err)
			require.Equal(t, "s", name)
			require.Equal(t, whole, content)
		})
	}
}

// A node serves a snapshot of its current metadata, even if its snapshot files are older. A
// download never mixes the chunks of different snapshots.
func TestSnapshotTransferServesCurrentMetadata(t *testing.T) {
	b := bustest.Open(t, nil)
	dir := t.TempDir()
	single := startNode(t, t.TempDir())
	defer single.stop()
	rep := &Replicator{opts: ReplicatorOptions{Options: shard.Options{Node: 1}}, log: zap.NewNop(), clock: clock.Wall{}}
	var image atomic.Pointer[metadata.Image]
	stop, err := rep.ServeSnapshots(b, image.Load)
	require.NoError(t, err)
	defer stop()
	_, _, err = fetchSnapshot(bustest.Context(t), b, 1)
	require.ErrorContains(t, err, "not loaded yet")

	store := func(topics int) {
		s, err := metadata.Open(t.Context(), metadata.Options{
			Journal: single.meta, Source: single.meta, Dir: dir, Now: func() int64 { return 1 }, Logger: zap.NewNop(),
		})
		require.NoError(t, err)
		for range topics {
			single.writeMetadata(topicRecords(fmt.Sprint("t", single.meta.Log().End()), byte(single.meta.Log().End()), 1, "", "")...)
			require.NoError(t, s.WaitFor(bustest.Context(t), single.meta.Log().End()-1))
		}
		image.Store(s.Image())
		require.NoError(t, s.Close())
	}
	store(2)
	name, content, err := fetchSnapshot(bustest.Context(t), b, 1)
	require.NoError(t, err)
	into := t.TempDir()
	end, err := metadata.PutSnapshot(persistence.OSFS{}, into, name, content)
	require.NoError(t, err)
	require.Equal(t, single.meta.Log().End(), end)

	// After the metadata has changed, the old snapshot is served until another download begins.
	store(3)
	request := append(binary.BigEndian.AppendUint64([]byte{copyVersion}, 5), name...)
	response, err := b.Request(bustest.Context(t), b.NodeSnapshot(1), request)
	require.NoError(t, err)
	require.Equal(t, content[5:], response[11+int(response[10]):], "the transfer in progress must continue")
	fresh, _, err := fetchSnapshot(bustest.Context(t), b, 1)
	require.NoError(t, err)
	require.NotEqual(t, name, fresh)
	response, err = b.Request(bustest.Context(t), b.NodeSnapshot(1), request)
	require.NoError(t, err)
	require.Equal(t, byte(copyRefused), response[1])
	require.Contains(t, string(response), "is gone")
}
