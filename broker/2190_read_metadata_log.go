package broker

// ReadMetadataLog: served version 0, specific to Kagami.
//
// It returns a page of this node's metadata log, with secrets removed, for auditing. The log
// exposes every topic and config, so the client needs DESCRIBE and DESCRIBE_CONFIGS on the
// cluster.
//
// With Credentials, it returns the SCRAM credentials for another cluster's mirror to import. That
// requires CLUSTER_ACTION, with which Apache Kafka's metadata log reveals them too. A cluster without
// an authorizer never returns them.

import (
	"context"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// metadataPageMax caps the requested page size, in bytes.
const metadataPageMax = 4 << 20

func (s *Server) handleReadMetadataLog(_ context.Context, r *request) reply {
	req := r.body.(*wire.ReadMetadataLogRequest)
	resp := wire.NewPtrReadMetadataLogResponse()
	resp.Batches = []byte{}
	page, err := s.readMetadataLog(r, req)
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	resp.LogStart = page.LogStart
	resp.End = page.End
	resp.Batches = page.Batches
	if page.Snapshot.Offset >= 0 {
		resp.SnapshotOffset = page.Snapshot.Offset
		resp.SnapshotEpoch = page.Snapshot.Epoch
		resp.SnapshotPosition = page.Snapshot.Position
	}
	return respond(resp)
}

func (s *Server) readMetadataLog(r *request, req *wire.ReadMetadataLogRequest) (metadata.Page, error) {
	if err := s.checkMirroringEnabled(); err != nil {
		return metadata.Page{}, err
	}
	if req.Credentials {
		page := metadata.Page{Snapshot: metadata.SnapshotCursor{Offset: messages.NoOffset}}
		err := s.checkACLAccess(r, OpClusterAction)
		if err == nil {
			page.Batches, err = s.image().ExportCredentials(s.deps.Secrets)
		}
		return page, err
	}
	if !s.mayReadHistory(r) {
		return metadata.Page{}, messages.ErrClusterNotAuthorized
	}
	return s.deps.History.ReadPage(metadata.PageRequest{
		Offset: max(0, req.Offset),
		Snapshot: metadata.SnapshotCursor{
			Offset:   req.SnapshotOffset,
			Epoch:    req.SnapshotEpoch,
			Position: max(0, req.SnapshotPosition),
		},
		BytesMax: int(min(max(req.MaxBytes, 1), metadataPageMax)),
	})
}
