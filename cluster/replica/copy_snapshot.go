package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// Metadata snapshots are transferred in chunks. Fields are big-endian and listed by byte offset.
//
//	request   0 version   1 offset int64   9 snapshot name, empty for a new one
//	response  0 version   1 copyOK (or copyRefused and an error message)
//	          2 total size int64   10 name length uint8   11 name, data
//
// Every request after the first includes the snapshot's name, so that chunks of different snapshots
// are never mixed.
const snapshotChunkBytesMax = 4 << 20

// ServeSnapshots serves metadata snapshots to other nodes until stop is called. A node needs one
// when the start of the metadata log has been deleted. Each snapshot is encoded from the image that
// current returns, and requests fail while that image is nil. This node's snapshot files are not
// used, because they can end before the requesting node's log starts.
func (rep *Replicator) ServeSnapshots(link *bus.Bus, current func() *metadata.Image) (stop func(), err error) {
	var cache struct {
		offset  int64
		name    string
		content []byte
	}
	lock := make(chan struct{}, 1)
	return link.Serve(link.NodeSnapshot(rep.opts.Node), func(_ context.Context, request []byte) []byte {
		if len(request) < 9 || request[0] != copyVersion {
			return append([]byte{copyVersion, copyRefused}, "snapshot request has an unsupported version"...)
		}
		offset, name := int64(binary.BigEndian.Uint64(request[1:])), string(request[9:])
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
			return append([]byte{copyVersion, copyRefused}, err.Error()...)
		}
		size := int64(len(cache.content))
		offset = min(max(offset, 0), size)
		out := []byte{copyVersion, copyOK}
		out = binary.BigEndian.AppendUint64(out, uint64(size))
		out = append(append(out, byte(len(cache.name))), cache.name...)
		return append(out, cache.content[offset:min(offset+snapshotChunkBytesMax, size)]...)
	})
}

// FetchSnapshot downloads a snapshot of a peer's metadata into dir if the local metadata log cannot be
// replayed without one. It then waits for the log to reach the snapshot's end. It tries nodes in
// order and retries until ctx is cancelled.
func (rep *Replicator) FetchSnapshot(ctx context.Context, link *bus.Bus, nodes func() []messages.NodeID, dir string) error {
	rep.mu.Lock()
	log := rep.meta.log
	rep.mu.Unlock()
	for {
		start := log.LogStart()
		ok, err := metadata.SnapshotsReach(persistence.OSFS{}, dir, start)
		if ok || err != nil {
			return err
		}
		err = rep.copySnapshot(ctx, link, nodes(), log, dir)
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

func (rep *Replicator) copySnapshot(ctx context.Context, link *bus.Bus, nodes []messages.NodeID, log persistence.Log, dir string) error {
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
		rep.log.Info("copied a metadata snapshot from a peer", zap.Int32("peer", int32(node)), zap.String("file", name), zap.Int("bytes", len(content)))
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

func fetchSnapshot(ctx context.Context, link *bus.Bus, node messages.NodeID) (name string, content []byte, err error) {
	for {
		request := binary.BigEndian.AppendUint64([]byte{copyVersion}, uint64(len(content)))
		response, err := link.Request(ctx, link.NodeSnapshot(node), append(request, name...))
		switch {
		case err != nil:
			return "", nil, err
		case len(response) >= 2 && response[1] == copyRefused:
			return "", nil, errors.New(string(response[2:]))
		case len(response) < 11 || response[0] != copyVersion || len(response) < 11+int(response[10]):
			return "", nil, fmt.Errorf("malformed response to a snapshot request (%d bytes)", len(response))
		}
		size, rest := int64(binary.BigEndian.Uint64(response[2:])), response[11+int(response[10]):]
		given := string(response[11 : 11+int(response[10])])
		if name != "" && name != given {
			return "", nil, fmt.Errorf("snapshot %s came instead of %s", given, name)
		}
		name = given
		content = append(content, rest...)
		if int64(len(content)) >= size {
			return name, content, nil
		}
		if len(rest) == 0 {
			return "", nil, fmt.Errorf("snapshot %s ends at %d of %d bytes", name, len(content), size)
		}
	}
}
