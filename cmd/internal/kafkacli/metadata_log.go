package kafkacli

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages/wire"
)

// metadataPageBytes is the size limit of a ReadMetadataLog response.
const metadataPageBytes = 4 << 20

// ErrMetadataRefused means that the caller is not authorized to read the metadata log.
var ErrMetadataRefused = errors.New("not authorized to read the metadata log")

// ErrMetadataReplaced means that a snapshot has replaced the part of the metadata log that was to be read next.
var ErrMetadataReplaced = errors.New("a snapshot has since replaced the records")

// MetadataLog reads the metadata log of a running cluster, with secrets redacted.
type MetadataLog struct{ cl kmsg.Requestor }

// NewMetadataLog returns a MetadataLog that sends its requests through cl. That should be one node, because each has
// its own snapshots, and keeps a different part of the log.
func NewMetadataLog(cl kmsg.Requestor) MetadataLog { return MetadataLog{cl} }

// Snapshot returns the batches of the metadata snapshot, and the offset below which the snapshot
// replaces the log. It returns no batches and offset 0 if no part of the log has been replaced by a
// snapshot.
func (l MetadataLog) Snapshot(ctx context.Context) (batches []byte, offset int64, err error) {
	const snapshotGone = 98
	req := wire.NewPtrReadMetadataLogRequest()
	for tries := 0; ; {
		resp, err := l.requestPage(ctx, req)
		if e, ok := errors.AsType[*wire.Error](err); ok && e.Code == snapshotGone && tries < 3 {
			// A newer snapshot has replaced the one being read, so start over.
			tries++
			req = wire.NewPtrReadMetadataLogRequest()
			batches = nil
			continue
		}
		if err != nil {
			return nil, 0, err
		}
		if resp.SnapshotOffset < 0 {
			return nil, 0, nil
		}
		batches = append(batches, resp.Batches...)
		if resp.SnapshotPosition < 0 {
			return batches, resp.SnapshotOffset, nil
		}
		req.SnapshotOffset = resp.SnapshotOffset
		req.SnapshotEpoch = resp.SnapshotEpoch
		req.SnapshotPosition = resp.SnapshotPosition
	}
}

// Read returns complete batches starting with the one that contains offset, or none at the end of
// the log. It fails with [ErrMetadataReplaced] if a snapshot has replaced that offset.
func (l MetadataLog) Read(ctx context.Context, offset int64) ([]byte, error) {
	req := wire.NewPtrReadMetadataLogRequest()
	req.Offset = offset
	resp, err := l.requestPage(ctx, req)
	if err != nil {
		return nil, err
	}
	if resp.SnapshotOffset >= 0 {
		return nil, fmt.Errorf("read metadata log at %d: %w below %d; run the command again",
			offset, ErrMetadataReplaced, resp.SnapshotOffset)
	}
	return resp.Batches, nil
}

func (l MetadataLog) requestPage(
	ctx context.Context, req *wire.ReadMetadataLogRequest,
) (*wire.ReadMetadataLogResponse, error) {
	req.MaxBytes = metadataPageBytes
	resp, err := req.RequestWith(ctx, l.cl)
	if err != nil {
		return nil, fmt.Errorf("read metadata log: %w", client.ExplainUnsupported(req, err))
	}
	err = wire.ResponseError(resp.ErrorCode, resp.ErrorMessage)
	if errors.Is(err, kerr.ClusterAuthorizationFailed) {
		return nil, fmt.Errorf("%w: this requires DESCRIBE and DESCRIBE_CONFIGS on the cluster: %w",
			ErrMetadataRefused, err)
	}
	if err != nil {
		return nil, fmt.Errorf("read metadata log: %w", err)
	}
	return resp, nil
}
