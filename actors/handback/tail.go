package handback

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"kagami/fetch/target"
	"kagami/fsm/handback"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/quarantine"
)

const (
	tailFetchBytes = 4 << 20
	// tailTimeout limits quarantining the records that only the target has. It is long, because they
	// can be a partition's whole log.
	tailTimeout = 24 * time.Hour
)

// tailRequest asks a node to quarantine the records of a partition that only the target has.
type tailRequest struct {
	Client map[string]string // the client configs for the target
	Leader target.Replica
	inspection
	// CompactedEpochs lists the leader epochs in which the target has received copies of local batches
	// that compaction may have removed or rewritten since.
	CompactedEpochs                      []int32
	Mirror, Handback, Principal, Cluster string
}

// saveTailOnReplicas makes every live node with a replica of the partition quarantine the records
// that only the target has. It fails unless a majority of the replicas are live.
func (r *run) saveTailOnReplicas(ctx context.Context, req tailRequest) error {
	t := r.Store.Image().Topic(req.Leader.Topic)
	if t == nil {
		return messages.ErrUnknownTopicOrPartition
	}
	replicas := t.Partitions[req.Leader.Partition].Replicas
	var nodes []messages.NodeID
	for _, node := range replicas {
		if node == r.Node || r.IsLive(node) {
			nodes = append(nodes, node)
		}
	}
	if 2*len(nodes) <= len(replicas) {
		return fmt.Errorf("only nodes %v of %v are available to quarantine the target's records", nodes, replicas)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, tailTimeout, messages.ErrTimedOut)
	defer cancel()
	errs := make([]error, len(nodes))
	parallel.For(len(nodes), len(nodes), func(i int) { _, errs[i] = callNode(ctx, r.Service, saveTailCall, nodes[i], req) })
	if err := cmp.Or(errs...); err != nil {
		return fmt.Errorf("quarantine the target's records: %w", err)
	}
	return nil
}

// saveTail fetches the records that only the target has into a temporary log, and quarantines that
// log's segments.
func (s *Service) saveTail(ctx context.Context, req tailRequest) (_ struct{}, err error) {
	tp := req.Leader.TopicPartition
	t := s.Store.Image().Topic(tp.Topic)
	if t == nil {
		return struct{}{}, messages.ErrUnknownTopicOrPartition
	}
	if err := os.MkdirAll(s.TempDir, 0o750); err != nil {
		return struct{}{}, err
	}
	dir, err := os.MkdirTemp(s.TempDir, "")
	if err != nil {
		return struct{}{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	logs, err := persistence.Open(ctx, dir, persistence.Options{Clock: s.Clock, FlushInterval: -1})
	if err != nil {
		return struct{}{}, err
	}
	defer func() { err = errors.Join(err, logs.Close()) }()
	info := persistence.Info{TopicPartition: tp, Key: t.Key(tp.Partition)}
	log, err := logs.Create(ctx, info, persistence.Config{})
	if err != nil {
		return struct{}{}, err
	}
	digest, err := s.fetchTail(ctx, req, log)
	if err != nil || log.End() == log.LogStart() {
		return struct{}{}, err
	}
	// The scope determines the entry's ID. A handback that is aborted and started again can find the same
	// records, and must not quarantine them twice.
	scope := fmt.Sprint("handback ", max(req.SaveFrom, log.LogStart()), " ", log.End(), " ", digest)
	return struct{}{}, s.Quarantine.Keep(log, quarantine.Request{
		Info: info, From: req.SaveFrom, To: req.TargetEnd, Scope: scope, Renew: true,
		Removal: messages.Removal{
			Reason: messages.RemovalTargetTail, Principal: req.Principal,
			Detail: fmt.Sprintf("cluster %s had these records and this cluster did not, when the topic was handed back", req.Cluster),
		},
	})
}

// fetchTail appends the target's batches that this cluster lacks to log, and returns a hash of their
// headers.
func (s *Service) fetchTail(ctx context.Context, req tailRequest, log persistence.Log) (digest uint64, _ error) {
	cluster, err := target.NewCluster(ctx, req.Client, s.Log)
	if err != nil {
		return 0, err
	}
	defer cluster.Close()
	tp := req.Leader.TopicPartition
	filter := tailFilter{localOffsets: req.localOffsets, compactedEpochs: req.CompactedEpochs, open: map[int64]bool{}, read: func(offset int64) ([]byte, error) {
		// The filter keeps the buffer, so it is not released.
		batches, _, err := s.readAnywhere(ctx, readRequest{TopicPartition: tp, Offset: offset, End: req.End, MaxBytes: tailFetchBytes, AtLeastOne: true, Reader: s.readerOf(tp)})
		return batches, err
	}}
	for offset := req.SaveFrom; offset < req.TargetEnd; {
		if h := s.Store.Image().Handback(req.Mirror); h != nil && h.ID == req.Handback && (h.Phase == messages.HandbackAborting || h.Phase.Ended()) {
			return 0, errors.New("the handback was aborted")
		}
		fetched, err := cluster.Read(ctx, req.Leader, offset, tailFetchBytes)
		if err != nil {
			return 0, err
		}
		missing, next, err := filter.missing(fetched)
		if err != nil {
			return 0, err
		}
		if next <= offset {
			return 0, fmt.Errorf("the target returned no batch at offset %d", offset)
		}
		offset = next
		first, err := batch.ParseHeader(missing)
		if err != nil { // this cluster has all of the batches
			continue
		}
		for _, b, rest, err := batch.Next(missing); err == nil; _, b, rest, err = batch.Next(rest) {
			digest ^= batch.Digest(b)
		}
		if log.End() == log.LogStart() {
			if _, err := log.RestartAt(first.BaseOffset); err != nil {
				return 0, err
			}
		}
		if _, err := log.Append(missing, persistence.AppendOptions{CheckCRC: true}); err != nil {
			return 0, err
		}
	}
	return digest, nil
}

// tailFilter finds the target's batches that the local log lacks. The target has others beyond the
// divergence point if an aborted handback has copied them, and restoring those would duplicate records.
type tailFilter struct {
	localOffsets
	compactedEpochs []int32                            // see [tailRequest.CompactedEpochs]
	read            func(offset int64) ([]byte, error) // returns local batches
	local           []byte                             // the rest of the last read
	open            map[int64]bool                     // producers whose open transaction has a missing batch
}

// missing returns those of the target's next batches that must be quarantined, and the offset after the
// last complete batch.
func (f *tailFilter) missing(theirs []byte) (missing []byte, next int64, _ error) {
	for h, b, rest, end := batch.Next(theirs); end == nil; h, b, rest, end = batch.Next(rest) {
		has, err := f.has(h, b)
		if err != nil {
			return nil, 0, fmt.Errorf("read offset %d on this cluster: %w", h.BaseOffset, err)
		}
		// Keep the marker of a transaction with missing batches, or they would count as uncommitted.
		if !has || h.IsControl() && f.open[h.ProducerID] {
			missing = append(missing, b...)
			delete(f.open, h.ProducerID)
			if h.IsTransactional() && !h.IsControl() {
				f.open[h.ProducerID] = true
			}
		}
		next = h.LastOffset() + 1
	}
	return missing, next, nil
}

// has reports whether the local log has a batch of the target, or has replaced it by compaction.
func (f *tailFilter) has(theirs batch.Header, b []byte) (bool, error) {
	if theirs.BaseOffset < f.Start || theirs.BaseOffset >= f.End {
		return false, nil
	}
	ours, local, rest, end := batch.Next(f.local)
	for ; end == nil && ours.LastOffset() < theirs.BaseOffset; ours, local, rest, end = batch.Next(rest) {
		f.local = rest
	}
	if end != nil {
		var err error
		if f.local, err = f.read(theirs.BaseOffset); err != nil {
			return false, err
		}
		ours, local, _, end = batch.Next(f.local)
	}
	switch {
	case end != nil:
		return false, nil //nolint:nilerr // the local log has no further batch
	case slices.Contains(f.compactedEpochs, theirs.LeaderEpoch) && (ours.BaseOffset > theirs.LastOffset() || handback.SameOrigin(ours, theirs) && wasCleaned(ours, theirs)):
		return true, nil
	}
	return handback.SameOrigin(ours, theirs) && ours.Attributes == theirs.Attributes && ours.BaseTimestamp == theirs.BaseTimestamp &&
		bytes.Equal(local[batch.HeaderSize:], b[batch.HeaderSize:]), nil
}

// wasCleaned reports whether a log cleaner has rewritten one of two versions of a batch.
func wasCleaned(a, b batch.Header) bool {
	_, horizonA := a.DeleteHorizon()
	_, horizonB := b.DeleteHorizon()
	return a.Records != b.Records || horizonA || horizonB
}
