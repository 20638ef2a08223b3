package replica

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"kagami/cluster/bus/bustest"
	"kagami/cluster/journal/shard"
	"kagami/cluster/peer"
	"kagami/cluster/peer/peertest"
	"kagami/internal/clock"
	pb "kagami/messages/proto"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// A snapshot is assembled from chunks. The download fails if the snapshot is replaced meanwhile,
// ends early or is malformed.
func TestFetchSnapshotAssemblesAndValidatesChunks(t *testing.T) {
	link := peertest.Open(t, bustest.Open(t, nil))
	chunk := func(size int64, name string, content []byte) ([]byte, error) {
		return proto.Marshal(&pb.SnapshotChunk{Name: name, Size: size, Data: content})
	}
	whole := []byte("0123456789")
	for _, tc := range []struct {
		name    string
		respond func(offset int64, name string) ([]byte, error)
		want    string
	}{
		{"chunks", func(at int64, _ string) ([]byte, error) { return chunk(10, "s", whole[at:min(at+3, 10)]) }, ""},
		{
			"ends early", func(at int64, _ string) ([]byte, error) { return chunk(10, "s", whole[min(at, 6):6]) },
			"ends at 6 of 10",
		},
		{"replaced", func(at int64, name string) ([]byte, error) {
			if at == 0 {
				return chunk(10, "s", whole[:3])
			}
			return nil, fmt.Errorf("snapshot %s is gone", name)
		}, "snapshot s is gone"},
		{
			"another name", func(at int64, _ string) ([]byte, error) {
				return chunk(10, fmt.Sprint("s", at), whole[:3])
			}, "s3 came instead of s0",
		},
		{"nothing", func(int64, string) ([]byte, error) { return nil, nil }, "malformed response"},
		{"truncated", func(int64, string) ([]byte, error) {
			b, err := chunk(10, "s", whole)
			return b[:len(b)-1], err
		}, "malformed response"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			stop, err := link.Serve(peer.Snapshot, func(_ context.Context, header, _ []byte) ([]byte, error) {
				var request pb.SnapshotChunk
				if err := proto.Unmarshal(header, &request); err != nil {
					return nil, err
				}
				return tc.respond(request.GetOffset(), request.GetName())
			})
			require.NoError(t, err)
			defer stop()
			name, content, err := fetchSnapshot(bustest.Context(t), link, 1)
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
	b := peertest.Open(t, bustest.Open(t, nil))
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
			single.writeMetadata(topicRecords(fmt.Sprint("t", single.meta.Log().End()),
				byte(single.meta.Log().End()), 1, "", "")...)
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
	request, err := proto.Marshal(&pb.SnapshotChunk{Name: name, Offset: 5})
	require.NoError(t, err)
	response, err := b.Request(bustest.Context(t), 1, peer.Snapshot, request, nil)
	require.NoError(t, err)
	var chunk pb.SnapshotChunk
	require.NoError(t, proto.Unmarshal(response, &chunk))
	require.Equal(t, content[5:], chunk.GetData(), "the transfer in progress must continue")
	fresh, _, err := fetchSnapshot(bustest.Context(t), b, 1)
	require.NoError(t, err)
	require.NotEqual(t, name, fresh)
	_, err = b.Request(bustest.Context(t), 1, peer.Snapshot, request, nil)
	require.ErrorContains(t, err, "is gone")
}
