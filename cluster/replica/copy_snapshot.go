package replica

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"kagami/cluster/peer"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// snapshotChunkBytesMax limits one response to a request for a metadata snapshot.
const snapshotChunkBytesMax = 4 << 20

// ServeSnapshots serves metadata snapshots to other nodes until stop is called. A node needs one
// when the start of the metadata log has been deleted. Each snapshot is encoded from the image that
// current returns, and requests fail while that image is nil. This node's snapshot files are not
// used, because they can end before the requesting node's log starts.
func (rep *Replicator) ServeSnapshots(link *peer.Transport, current func() *metadata.Image) (stop func(), err error) {
	var cache struct {
		offset  int64
		name    string
		content []byte
	}
	lock := make(chan struct{}, 1)
	return link.Serve(peer.Snapshot, func(_ context.Context, header, _ []byte) ([]byte, error) {
		var request pb.SnapshotChunk
		if err := proto.Unmarshal(header, &request); err != nil {
			return nil, err
		}
		name := request.GetName()
		lock <- struct{}{}
		defer func() { <-lock }()
		var err error
		switch img := current(); {
		case img == nil:
			err = errors.New("the metadata is not loaded yet")
		case name != "" && name != cache.name:
			err = fmt.Errorf("snapshot %s is gone", name)
		case name == "" && (cache.name == "" || cache.offset != img.Offset()):
			cache.offset = img.Offset()
			cache.name, cache.content, err = metadata.EncodeSnapshot(img, rep.clock.Now().UnixMilli())
		}
		if err != nil {
			return nil, err
		}
		size := int64(len(cache.content))
		offset := min(max(request.GetOffset(), 0), size)
		return proto.Marshal(&pb.SnapshotChunk{
			Name: cache.name,
			Size: size,
			Data: cache.content[offset:min(offset+snapshotChunkBytesMax, size)],
		})
	})
}

// FetchSnapshot downloads a snapshot of a peer's metadata into dir if the local metadata log cannot be
// replayed without one. It then waits for the log to reach the snapshot's end. It tries nodes in
// order and retries until ctx is cancelled.
func (rep *Replicator) FetchSnapshot(
	ctx context.Context, link *peer.Transport, nodes func() []messages.NodeID, dir string,
) error {
	meta, _ := rep.attachedReplicas()
	for {
		start := meta.log.LogStart()
		ok, err := metadata.SnapshotsReach(persistence.OSFS{}, dir, start)
		if ok || err != nil {
			return err
		}
		err = rep.copySnapshot(ctx, link, nodes(), meta.log, dir)
		if err == nil {
			continue
		}
		err = fmt.Errorf("metadata log starts at %d and no local snapshot reaches that offset: %w", start, err)
		rep.log.Warn("fetching a metadata snapshot from a peer failed; will retry", zap.Error(err))
		if rep.clock.Sleep(ctx, rep.opts.FollowRetry) != nil {
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

func (rep *Replicator) copySnapshot(
	ctx context.Context, link *peer.Transport, nodes []messages.NodeID, log persistence.Log, dir string,
) error {
	errs := []error{ErrNoReplica}
	for _, node := range nodes {
		name, content, err := fetchSnapshot(ctx, link, node)
		var end int64
		if err == nil {
			end, err = metadata.PutSnapshot(persistence.OSFS{}, dir, name, content)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("node %d: %w", node, err))
			continue
		}
		rep.log.Info("copied a metadata snapshot from a peer", zap.Int32("peer", int32(node)), zap.String("file", name),
			zap.Int("bytes", len(content)))
		for log.End() < end {
			if err := rep.clock.Sleep(ctx, caughtUpPoll); err != nil {
				return fmt.Errorf("wait for the metadata log at %d: %w", end, err)
			}
		}
		if end >= log.LogStart() {
			return nil
		}
		errs = append(errs, fmt.Errorf("node %d: snapshot %s ends too early", node, name))
	}
	return errors.Join(errs...)
}

func fetchSnapshot(
	ctx context.Context, link *peer.Transport, node messages.NodeID,
) (name string, content []byte, err error) {
	for {
		// No field can be invalid.
		request, _ := proto.Marshal(&pb.SnapshotChunk{Name: name, Offset: int64(len(content))})
		response, err := link.Request(ctx, node, peer.Snapshot, request, nil)
		var chunk pb.SnapshotChunk
		switch {
		case err != nil:
			return "", nil, err
		case proto.Unmarshal(response, &chunk) != nil || chunk.GetName() == "":
			return "", nil, fmt.Errorf("malformed response to a snapshot request (%d bytes)", len(response))
		case name != "" && name != chunk.GetName():
			return "", nil, fmt.Errorf("snapshot %s came instead of %s", chunk.GetName(), name)
		}
		name = chunk.GetName()
		content = append(content, chunk.GetData()...)
		if int64(len(content)) >= chunk.GetSize() {
			return name, content, nil
		}
		if len(chunk.GetData()) == 0 {
			return "", nil, fmt.Errorf("snapshot %s ends at %d of %d bytes", name, len(content), chunk.GetSize())
		}
	}
}
