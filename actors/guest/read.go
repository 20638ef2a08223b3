package guest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"

	"kagami/cluster/peer"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// ReadRequest asks for the batches of a partition from Offset up to End.
type ReadRequest struct {
	messages.TopicPartition
	Offset, End int64
	MaxBytes    int
	AtLeastOne  bool
	Reader      messages.NodeID // see [messages.TargetPartition.Reader]; NoNode allows any node
	// Generation, if set, makes the read fail unless the log has that generation, and so has not been truncated.
	Generation *int64
}

var errGenerationChanged = errors.New("a read is being repeated, because the partition has changed, " +
	"for example its leader epoch")

// readBytesMax limits one read, so that its result fits into a bus message.
const readBytesMax = 4 << 20

// readBuffers holds *[]byte values. Batches are read into memory, because their headers are rewritten
// before they are sent to the target.
var readBuffers = sync.Pool{New: func() any { return new([]byte) }}

// ReaderOf chooses the node that reads a partition: this node if it has an in-sync replica, and
// otherwise the leader.
func (s *Service) ReaderOf(tp messages.TopicPartition) messages.NodeID {
	if r, err := s.Replicas.Get(tp); err == nil && r.InSync() {
		return s.Node
	}
	return LeaderOf(s.Store.Image(), tp)
}

// readLocal reads from this node's replica, which need not be the leader.
func (s *Service) readLocal(req ReadRequest) (_ []byte, release func(), _ error) {
	r, err := s.Replicas.Get(req.TopicPartition)
	if err != nil {
		return nil, nil, err
	}
	end := min(req.End, r.State().End)
	hasChanged := func() bool { return req.Generation != nil && *req.Generation != r.State().Generation }
	switch {
	case hasChanged():
		return nil, nil, errGenerationChanged
	case !r.InSync() || req.Offset >= end:
		return nil, nil, fmt.Errorf("the replica on node %d is behind", s.Node)
	case req.Reader != s.Node && req.Reader != messages.NoNode && req.Offset < r.Log().PurgedTo():
		return nil, nil, fmt.Errorf("the compacted part of the log must be read from node %d; "+
			"if that node is gone, the target needs a new copy of the topic", req.Reader)
	}
	chunk, err := r.Log().Read(req.Offset, min(req.MaxBytes, readBytesMax), end, req.AtLeastOne)
	if err != nil {
		return nil, nil, err
	}
	defer chunk.Release()
	buf := readBuffers.Get().(*[]byte)
	*buf = slices.Grow((*buf)[:0], chunk.Len)[:chunk.Len]
	if chunk.File == nil {
		copy(*buf, chunk.Bytes)
	} else if _, err := chunk.File.ReadAt(*buf, chunk.Pos); err != nil {
		return nil, nil, err
	}
	if *buf, err = completeJump(r.Log(), *buf); err != nil {
		return nil, nil, err
	}
	if hasChanged() {
		return nil, nil, errGenerationChanged
	}
	return *buf, func() { readBuffers.Put(buf) }, nil
}

// completeJump appends the marker of an offset jump if a read returned only the jump's empty first batch. The two must
// be sent together, even if that exceeds the limits of the read.
func completeJump(log persistence.Log, batches []byte) ([]byte, error) {
	h, _ := batch.ParseHeader(batches)
	if !h.BeginsJump() || len(batches) > h.Size() {
		return batches, nil
	}
	if h.BaseOffset+1 == log.End() {
		return nil, errors.New("the marker of an offset jump has not been mirrored yet")
	}
	next, err := persistence.ReadBatches(log, h.BaseOffset+1, 1, log.End())
	if marker, _ := batch.ParseHeader(next); marker.IsControl() {
		batches = append(batches, next...)
	}
	return batches, err
}

func (s *Service) serveRead(_ context.Context, header, _ []byte) ([]byte, error) {
	var req ReadRequest
	if err := json.Unmarshal(header, &req); err != nil {
		return nil, err
	}
	batches, _, err := s.readLocal(req) // the transport keeps the buffer, so it is not released
	return batches, err
}

// Read reads from this node's replica if possible, and otherwise from another node's. The caller may modify
// the batches, and must call release unless there is an error.
func (s *Service) Read(ctx context.Context, req ReadRequest) (_ []byte, release func(), _ error) {
	batches, release, err := s.readLocal(req)
	if err == nil || errors.Is(err, persistence.ErrOffsetOutOfRange) {
		return batches, release, err
	}
	payload, _ := json.Marshal(req) // req has only plain fields, so encoding cannot fail
	for _, node := range slices.Compact([]messages.NodeID{LeaderOf(s.Store.Image(), req.TopicPartition), req.Reader}) {
		if node == s.Node || node == messages.NoNode || !s.IsLive(node) {
			continue
		}
		batches, err = s.Peers.Request(ctx, node, peer.GuestRead, payload, nil)
		if err == nil {
			return batches, func() {}, nil
		}
	}
	return nil, nil, err
}
