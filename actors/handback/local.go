package handback

// This file has the work that needs a local replica or coordinator, and so may run on another node
// than the handback.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"

	"kagami/cluster/peer"
	"kagami/cluster/replica"
	"kagami/fetch"
	"kagami/fetch/target"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/txns"
	"kagami/persistence"
)

// localOffsets holds a partition's log start offset and log end offset on this cluster.
type localOffsets struct{ Start, End int64 }

func readOffsets(_ context.Context, r *replica.Replica, _ *target.Cluster, _ partitionRequest) (localOffsets, error) {
	state := r.State()
	return localOffsets{Start: state.LogStart, End: state.End}, nil
}

// inspectRequest asks how a partition differs from the one on the target.
type inspectRequest struct {
	partitionRequest
	Target    target.Offsets
	Compacted bool
	// Refill is set if the target must get back the old records that it has deleted.
	Refill bool
	// DivergedAt is what an aborted handback found before it changed the target's log, or 0.
	DivergedAt int64
	// StopEpoch is the leader epoch in which the last stop made the partition writable, or 0 if it was
	// never mirrored. inspectAll sets it.
	StopEpoch int32
	// Mirrored is set if the topic has not failed over. Only the relation of the logs is then of interest.
	Mirrored bool
}

func newInspectRequest(t messages.HandbackTopic, p messages.HandbackPartition, theirs target.Offsets) inspectRequest {
	req := inspectRequest{partitionRequest: partitionRequest{p.TopicPartition()}, Target: theirs, Compacted: t.Compacted}
	req.Refill = p.Purged || t.Interim[config.RetentionMs] != "" || t.Interim[config.RetentionBytes] != ""
	if len(p.EarlierEpochs) > 0 {
		req.DivergedAt = p.DivergedAt
	}
	return req
}

type inspection struct {
	localOffsets
	messages.Divergence
	Related bool // both logs have an identical batch
}

// inspectAll inspects partitions on their leaders.
func (s *Service) inspectAll(ctx context.Context, brokers map[string]string, requests []inspectRequest) []result[inspection] {
	stops := map[string]result[messages.Epochs]{}
	for i, req := range requests {
		stop, read := stops[req.Topic]
		if t := s.Store.Image().Topic(req.Topic); !read && t != nil && !req.Mirrored {
			stop.value, stop.err = s.LastMirrorEpochs(ctx, t)
			stops[req.Topic] = stop
		}
		requests[i].StopEpoch = stop.value.At(req.Partition) + 1
	}
	results := onLeaders(ctx, s, inspectCall, brokers, requests)
	for i, req := range requests {
		results[i].err = cmp.Or(results[i].err, stops[req.Topic].err)
	}
	return results
}

func inspect(ctx context.Context, r *replica.Replica, cluster *target.Cluster, req inspectRequest) (inspection, error) {
	state, theirs := r.State(), req.Target
	if state.ReadOnly && !req.Mirrored {
		return inspection{}, errors.New("the partition is not writable on this cluster yet; wait for the failover to complete")
	}
	found := inspection{
		localOffsets: localOffsets{Start: state.LogStart, End: state.End},
		Divergence:   messages.Divergence{TargetStart: theirs.Start, TargetEnd: theirs.End},
	}
	if theirs.End == 0 {
		return found, nil
	}
	if req.Mirrored {
		prefix, err := cluster.CommonPrefix(ctx, req.TopicPartition, localLog{r.Log(), r}, theirs.End)
		found.Related, found.DivergedAt, found.SaveFrom, found.CopyFrom = prefix.Proven, theirs.End, theirs.End, theirs.End
		return found, err
	}
	failovers, err := findFailovers(r.Log(), req.StopEpoch)
	if err != nil {
		return found, err
	}
	// Compare the logs only up to the last failover. Beyond it, an aborted handback may have left a mix
	// of identical batches and batches with changed producer IDs on the target, so an identical batch
	// there does not prove that the earlier ones are identical.
	limit := theirs.End
	if len(failovers) > 0 {
		limit = min(limit, failovers[len(failovers)-1].start)
	}
	prefix, err := cluster.CommonPrefix(ctx, req.TopicPartition, localLog{r.Log(), r}, limit)
	found.Related, found.Divergence = prefix.Proven, diverge(req, state.LogStart, prefix, failovers)
	found.DivergedAt = min(found.DivergedAt, limit)
	if err == nil && limit <= state.LogStart && limit < theirs.End {
		// No mirrored batch is left here, but the copies of an aborted handback show the relation too.
		prefix, err = cluster.CommonPrefix(ctx, req.TopicPartition, localLog{r.Log(), r}, theirs.End)
		found.Related = prefix.Proven
	}
	return found, err
}

// diverge decides which of the target's records are kept, given the prefix that the logs share.
func diverge(req inspectRequest, localStart int64, prefix fetch.Prefix, failovers []failover) messages.Divergence {
	theirs := req.Target
	// Without an identical batch, the prefix is known only from leader epochs. That does not justify
	// keeping records, but it is the best estimate of what groups have consumed.
	d := messages.Divergence{TargetStart: theirs.Start, TargetEnd: theirs.End, SaveFrom: theirs.Start, DivergedAt: max(prefix.End, req.DivergedAt)}
	next := slices.IndexFunc(failovers, func(f failover) bool { return f.reset >= prefix.End })
	// A failover without a marker may be hidden at the start of any leader epoch, unless it is this
	// cluster's last one. The producer IDs after it would not be remapped.
	located := next >= 0 && failovers[next].previous < prefix.End
	switch {
	case !prefix.Proven:
	case !req.Compacted && located && (!req.Refill || theirs.Start <= localStart):
		d.SaveFrom, d.CopyFrom, d.RemapFrom = prefix.End, prefix.End, failovers[next].reset
	case theirs.Start >= localStart:
		// Leave CopyFrom at 0, which replaces the target's whole log. A compacted log requires that: the
		// target's cleaner may have removed a record in favor of one that will be truncated, and this
		// cluster's cleaner may have removed a tombstone.
		d.SaveFrom = prefix.End
	}
	return d
}

// failover locates a failover, which always begins a leader epoch.
type failover struct {
	start    int64 // the first offset that was not mirrored
	reset    int64 // the MIRROR_PID_RESET marker, which follows the transaction markers, or start if there is none
	previous int64 // the start of the leader epoch before it, or 0
}

// findFailovers returns the failovers in a log, oldest first. It finds the last one by stopEpoch (see
// [inspectRequest]), which is stored with the STOPPED state, and earlier ones only by their markers.
func findFailovers(log persistence.Log, stopEpoch int32) (found []failover, _ error) {
	var previous int64
	pending := stopEpoch > 0
	for _, epoch := range log.Epochs() {
		reset, err := findReset(log, epoch)
		if err != nil {
			return nil, err
		}
		last := pending && epoch.Epoch >= stopEpoch
		if last || reset != messages.NoOffset {
			found = append(found, failover{start: epoch.StartOffset, reset: max(reset, epoch.StartOffset), previous: previous})
		}
		previous, pending = epoch.StartOffset, pending && !last
	}
	if pending { // nothing has been written since the stop
		found = append(found, failover{start: log.End(), reset: log.End(), previous: previous})
	}
	return found, nil
}

// findReset returns the offset of the MIRROR_PID_RESET among the control batches and the offset jump
// with which a leader epoch begins, or NoOffset.
func findReset(log persistence.Log, epoch persistence.EpochEntry) (int64, error) {
	for offset := max(epoch.StartOffset, log.LogStart()); offset < log.End(); {
		b, err := localLog{Log: log}.ReadBatches(offset, 1)
		if err != nil {
			return messages.NoOffset, err
		}
		h, err := batch.ParseHeader(b)
		if err != nil || !h.IsControl() && !h.BeginsJump() || h.LeaderEpoch != epoch.Epoch {
			break
		}
		if control, err := batch.ParseControl(b); err == nil && control.Type == batch.ControlMirrorPIDReset {
			return h.BaseOffset, nil
		}
		offset = h.LastOffset() + 1
	}
	return messages.NoOffset, nil //nolint:nilerr // a read without a batch header ends the control batches
}

// localLog implements [fetch.LocalLog].
type localLog struct {
	persistence.Log
	replica *replica.Replica
}

// State returns the offsets of the log.
func (l localLog) State() fetch.LocalState {
	s := l.replica.State()
	return fetch.LocalState{LogStart: s.LogStart, HighWatermark: s.End, End: s.End, LeaderEpoch: s.LeaderEpoch, LatestEpoch: l.LatestEpoch()}
}

// ReadBatches returns at least one batch, unless offset is the log end.
func (l localLog) ReadBatches(offset int64, maxBytes int) ([]byte, error) {
	return persistence.ReadBatches(l.Log, offset, maxBytes, l.End())
}

// settleRequest asks for the log end and the open transactions of a local partition that rejects
// writes. Unless End is NoOffset, the request fails if the log ends before End or has records other
// than markers from End on.
type settleRequest struct {
	partitionRequest
	End int64
}

type settled struct {
	End           int64
	OpenProducers []int64 // producers with an open transaction
}

func settle(ctx context.Context, r *replica.Replica, _ *target.Cluster, req settleRequest) (settled, error) {
	if err := r.ConfirmFence(ctx); err != nil {
		return settled{}, err
	}
	// Read the transactions before the log end. If none is open, the end then includes their markers.
	var state settled
	for _, open := range r.Log().OpenTransactions() {
		state.OpenProducers = append(state.OpenProducers, open.ProducerID)
	}
	state.End = r.Log().End()
	if req.End > state.End {
		return state, fmt.Errorf("%s has lost records on this cluster since it was copied; abort the handback", req.TopicPartition)
	}
	// Only transaction markers may follow req.End. They end transactions whose records this partition
	// has rejected.
	for offset := req.End; offset >= 0 && offset < state.End; {
		b, err := localLog{Log: r.Log()}.ReadBatches(offset, 1)
		h, invalid := batch.ParseHeader(b)
		if err = cmp.Or(err, invalid); err != nil {
			return state, err
		}
		if !h.IsControl() {
			return state, fmt.Errorf("%s accepted records on this cluster after its write fence was removed; abort the handback", req.TopicPartition)
		}
		offset = h.LastOffset() + 1
	}
	return state, nil
}

// abortTransactions aborts the open transactions of the given producers that this node coordinates.
// It fences each producer as a new instance of its application would. The coordinator then aborts the
// transaction in all of its partitions, including those outside the handback.
func (s *Service) abortTransactions(ctx context.Context, producers []int64) (struct{}, error) {
	listed, err := s.Transactions.List(ctx)
	for _, t := range listed {
		if t.Status == txns.Ongoing && slices.Contains(producers, t.ProducerID) {
			// Ignore the response, which is CONCURRENT_TRANSACTIONS until the markers are written. The
			// caller polls the partitions until their transactions have ended.
			s.Transactions.Handle(ctx, txns.Init{Txn: txns.Txn(t.ID), TimeoutMillis: 1000, Producer: txns.None()})
		}
	}
	return struct{}{}, err
}

// readRequest asks for the batches of a partition from Offset up to End.
type readRequest struct {
	messages.TopicPartition
	Offset, End int64
	MaxBytes    int
	AtLeastOne  bool
	Reader      messages.NodeID // see [messages.HandbackPartition.Reader]; NoNode allows any node
	// Generation, if set, makes the read fail unless the log has that generation, and so has not been truncated.
	Generation *int64
}

var errGenerationChanged = errors.New("the log has changed its leader or was truncated")

// readBytesMax limits one read, so that its result fits into a bus message.
const readBytesMax = 4 << 20

// readBuffers holds *[]byte values. Batches are read into memory, because their headers are rewritten
// before they are sent to the target.
var readBuffers = sync.Pool{New: func() any { return new([]byte) }}

// readerOf chooses the node that reads a partition: this node if it has an in-sync replica, and
// otherwise the leader.
func (s *Service) readerOf(tp messages.TopicPartition) messages.NodeID {
	if r, err := s.Replicas.Get(tp); err == nil && r.InSync() {
		return s.Node
	}
	return leaderOf(s.Store.Image(), tp)
}

// readLocal reads from this node's replica, which need not be the leader.
func (s *Service) readLocal(req readRequest) (_ []byte, release func(), _ error) {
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
		return nil, nil, fmt.Errorf("the compacted part of the log must be read from node %d; if that node is gone, abort the handback and start a new one", req.Reader)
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

// completeJump adds the marker if a read has only the empty batch of an offset jump, whatever the limits of the read.
func completeJump(log persistence.Log, batches []byte) ([]byte, error) {
	h, _ := batch.ParseHeader(batches)
	if !h.BeginsJump() || len(batches) > h.Size() {
		return batches, nil
	}
	if h.BaseOffset+1 == log.End() {
		return nil, errors.New("the marker of an offset jump has not been mirrored yet")
	}
	next, err := localLog{Log: log}.ReadBatches(h.BaseOffset+1, 1)
	if marker, _ := batch.ParseHeader(next); marker.IsControl() {
		batches = append(batches, next...)
	}
	return batches, err
}

func (s *Service) serveRead(_ context.Context, header, _ []byte) ([]byte, error) {
	var req readRequest
	if err := json.Unmarshal(header, &req); err != nil {
		return nil, err
	}
	batches, _, err := s.readLocal(req) // the transport keeps the buffer, so it is not released
	return batches, err
}

// readAnywhere reads from this node's replica if possible, and otherwise from another node's.
func (s *Service) readAnywhere(ctx context.Context, req readRequest) (_ []byte, release func(), _ error) {
	batches, release, err := s.readLocal(req)
	if err == nil || errors.Is(err, persistence.ErrOffsetOutOfRange) {
		return batches, release, err
	}
	payload, _ := json.Marshal(req) // req has only plain fields, so encoding cannot fail
	for _, node := range slices.Compact([]messages.NodeID{leaderOf(s.Store.Image(), req.TopicPartition), req.Reader}) {
		if node == s.Node || node == messages.NoNode || !s.IsLive(node) {
			continue
		}
		batches, err = s.Peers.Request(ctx, node, peer.Handback, payload, nil)
		if err == nil {
			return batches, func() {}, nil
		}
	}
	return nil, nil, err
}
