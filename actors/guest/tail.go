package guest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"kagami/cluster/bus"
	"kagami/fetch/kraft"
	"kagami/internal/invariant"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

const (
	tailFetchBytes = 4 << 20
	// tailTimeout limits quarantining the records that only the target has. It is long, because they
	// can be a partition's whole log.
	tailTimeout = 24 * time.Hour
)

const (
	saveTailCall    bus.Method[Tail, struct{}]        = "guest.tail"
	findAbortedCall bus.Method[Tail, map[int64]int64] = "guest.aborted"
)

// Tail names the part of a target's partition that may have records which this cluster lacks.
type Tail struct {
	Client    map[string]string // the client configs for the target
	Host      kraft.Replica
	From, To  int64
	HostStart int64 // the log start of the host
	// The local log has, or once had, the host's batches from CopiedFrom up to DivergedAt.
	CopiedFrom, DivergedAt int64
	// Aborted has the first offset of each transaction that spans DivergedAt and is aborted in the local log, by
	// producer ID without its mask. The target may have committed it, so the tail needs its earlier batches too.
	// SaveTail sets it.
	Aborted map[int64]int64
	// LocalStart and LocalEnd are the offsets of the local log.
	LocalStart, LocalEnd int64
	// WithOpen makes the transactions that are still open in the local log count as aborted.
	WithOpen bool `json:",omitempty"`
	// CompactedEpochs lists the leader epochs in which the target has received copies of local batches
	// that compaction may have removed or rewritten since.
	CompactedEpochs []int32
	// ID identifies the mirror's standing target or return. The work is cancelled when that ends.
	Mirror, ID string
	// Principal and Detail describe the quarantine entry.
	Principal, Detail string
	// Cluster and Namesake are those of [messages.RemovedRecords].
	Cluster  string
	Namesake bool
}

// SaveTail makes every live node with a replica of the partition quarantine the records
// that only the target has. It fails unless a majority of the replicas are live.
func (s *Service) SaveTail(ctx context.Context, req Tail) error {
	t := s.Store.Image().Topic(req.Host.Topic)
	if t == nil {
		return messages.ErrUnknownTopicOrPartition
	}
	replicas := t.Partitions[int(req.Host.Partition)%len(t.Partitions)].Replicas // a replaced topic may have more
	var nodes []messages.NodeID
	for _, node := range replicas {
		if node == s.Node || s.IsLive(node) {
			nodes = append(nodes, node)
		}
	}
	if 2*len(nodes) <= len(replicas) {
		return fmt.Errorf("only nodes %v of %v are available to quarantine the target's records", nodes, replicas)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, tailTimeout, messages.ErrTimedOut)
	defer cancel()
	var err error
	if req.Aborted, err = s.FindAborted(ctx, req); err != nil {
		return fmt.Errorf("find the transactions that this cluster has aborted: %w", err)
	}
	errs := make([]error, len(nodes))
	parallel.For(len(nodes), len(nodes), func(i int) { _, errs[i] = CallNode(ctx, s, saveTailCall, nodes[i], req) })
	if err := cmp.Or(errs...); err != nil {
		return fmt.Errorf("quarantine the target's records: %w", err)
	}
	return nil
}

// FindAborted returns the value of req.Aborted. It uses only Host, DivergedAt and WithOpen.
func (s *Service) FindAborted(ctx context.Context, req Tail) (map[int64]int64, error) {
	if req.DivergedAt == 0 {
		return map[int64]int64{}, nil
	}
	return CallNode(ctx, s, findAbortedCall, LeaderOf(s.Store.Image(), req.Host.TopicPartition), req)
}

// findAborted serves FindAborted on the partition's leader.
func (s *Service) findAborted(_ context.Context, req Tail) (map[int64]int64, error) {
	r, err := s.Replicas.Get(req.Host.TopicPartition)
	if err != nil {
		return nil, err
	}
	first := map[int64]int64{}
	for _, t := range r.Log().OpenTransactions() {
		if req.WithOpen && t.FirstOffset < req.DivergedAt {
			first[t.ProducerID&^messages.ProducerMaskBits] = t.FirstOffset
		}
	}
	if req.DivergedAt <= r.Log().LogStart() || req.DivergedAt >= r.Log().End() {
		return first, nil
	}
	aborted, err := r.Log().AbortedTxns(req.DivergedAt, req.DivergedAt+1)
	for _, t := range aborted {
		if t.FirstOffset < req.DivergedAt {
			first[t.ProducerID&^messages.ProducerMaskBits] = t.FirstOffset
		}
	}
	return first, err
}

// start returns the first offset to read from the target.
func (t Tail) start() int64 {
	start := t.From
	for _, first := range t.Aborted {
		start = min(start, max(first, t.HostStart))
	}
	return start
}

// isAbortedHere reports whether a batch of the target, below the point of divergence, belongs to a transaction in
// t.Aborted.
func (t Tail) isAbortedHere(h batch.Header) bool {
	first, ok := t.Aborted[h.ProducerID&^messages.ProducerMaskBits]
	isInRange := first <= h.BaseOffset && h.BaseOffset < t.DivergedAt
	return ok && h.IsTransactional() && isInRange
}

// saveTail serves SaveTail on one node.
func (s *Service) saveTail(ctx context.Context, req Tail) (struct{}, error) {
	defer s.ReportRemovals(ctx) // before the audit learns that the logs have been compared
	return struct{}{}, req.split(func(f *tailFilter, removal messages.Removal) error {
		return s.saveMissing(ctx, f, removal)
	})
}

// split calls save for the batches that were once copied, and then for those that were not. They need separate
// entries, because restoring a record that compaction has replaced would revert its key.
func (t Tail) split(save func(*tailFilter, messages.Removal) error) error {
	copied := &tailFilter{Tail: t, open: map[int64]int64{}}
	copied.From = max(t.From, t.CopiedFrom)
	copied.To = min(t.To, t.DivergedAt)
	copied.DivergedAt = 0
	copied.Aborted = nil
	if copied.From < copied.To {
		const detail = "the target still had these records when its log was replaced; " +
			"they had been copied, and were compacted or deleted since"
		why := messages.Removal{Reason: messages.RemovalTargetRecopy, Principal: t.Principal, Detail: detail}
		if err := save(copied, why); err != nil {
			return err
		}
	}
	// The local log no longer shows how these transactions have ended.
	t.Aborted = maps.Collect(maps.All(t.Aborted))
	for producer, first := range copied.open {
		if known, has := t.Aborted[producer&^messages.ProducerMaskBits]; !has || first < known {
			t.Aborted[producer&^messages.ProducerMaskBits] = first
		}
	}
	if t.From >= t.CopiedFrom {
		t.From = max(t.From, t.DivergedAt)
	}
	if t.From >= t.To {
		return nil
	}
	removal := messages.Removal{Reason: messages.RemovalTargetTail, Principal: t.Principal, Detail: t.Detail}
	return save(&tailFilter{Tail: t, open: map[int64]int64{}}, removal)
}

// saveMissing fetches the batches that a filter selects into a temporary log, and quarantines that log's segments.
func (s *Service) saveMissing(ctx context.Context, filter *tailFilter, removal messages.Removal) (err error) {
	req := filter.Tail
	tp := req.Host.TopicPartition
	t := s.Store.Image().Topic(tp.Topic)
	if t == nil {
		return messages.ErrUnknownTopicOrPartition
	}
	if err := os.MkdirAll(s.TempDir, 0o750); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(s.TempDir, "")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	logs, err := persistence.Open(ctx, dir, persistence.Options{Clock: s.Clock, FlushInterval: -1})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, logs.Close()) }()
	info := persistence.Info{TopicPartition: tp, Key: t.Key(tp.Partition)}
	log, err := logs.Create(ctx, info, persistence.Config{})
	if err != nil {
		return err
	}
	digest, err := s.fetchTail(ctx, filter, log)
	if err != nil || log.End() == log.LogStart() {
		return err
	}
	invariant.Reached("guest.keepTail.before")
	// The scope determines the entry's ID. An attempt that is interrupted and repeated can find the same
	// records, and must not quarantine them twice.
	scope := fmt.Sprint("tail ", max(req.start(), log.LogStart()), " ", log.End(), " ", digest)
	return s.Quarantine.Keep(log, quarantine.Request{
		Info: info, From: req.start(), To: req.To, Scope: scope, Renew: true, Removal: removal,
		Mirror: req.Mirror, Cluster: req.Cluster, Namesake: req.Namesake,
	})
}

// fetchTail appends the target's batches that this cluster lacks to log, and returns a hash of their
// headers.
func (s *Service) fetchTail(ctx context.Context, filter *tailFilter, log persistence.Log) (digest uint64, _ error) {
	req := filter.Tail
	cluster, err := kraft.NewCluster(ctx, req.Client, s.Log)
	if err != nil {
		return 0, err
	}
	defer cluster.Close()
	tp := req.Host.TopicPartition
	filter.read = func(offset int64) ([]byte, error) {
		// The filter keeps the buffer, so it is not released.
		batches, _, err := s.Read(ctx, ReadRequest{
			TopicPartition: tp,
			Offset:         offset,
			End:            req.LocalEnd,
			MaxBytes:       tailFetchBytes,
			AtLeastOne:     true,
			Reader:         s.ReaderOf(tp),
		})
		return batches, err
	}
	for offset := req.start(); offset < req.To; {
		if s.isCancelled(req) {
			return 0, errors.New("the target was removed")
		}
		fetched, err := cluster.Read(ctx, req.Host, offset, tailFetchBytes)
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

func (s *Service) isCancelled(req Tail) bool {
	t := metadata.FindTarget(s.Store.Image(), req.Mirror, req.ID)
	return t != nil && !t.Feeds()
}

// tailFilter finds the target's batches that the local log lacks. Beyond the point of divergence, the target can also
// have batches that the local log has, if an aborted return copied them. Those are not quarantined, because restoring
// them would duplicate records.
type tailFilter struct {
	Tail
	read  func(offset int64) ([]byte, error) // returns local batches
	local []byte                             // the rest of the last read
	open  map[int64]int64                    // the first missing offset of each open transaction, by producer ID
}

// missing returns those of the target's next batches that must be quarantined, and the offset after the
// last complete batch.
func (f *tailFilter) missing(theirs []byte) (missing []byte, next int64, _ error) {
	for h, b, rest, end := batch.Next(theirs); end == nil; h, b, rest, end = batch.Next(rest) {
		if h.BaseOffset >= f.To {
			return missing, f.To, nil
		}
		has, err := f.has(h, b)
		if err != nil {
			return nil, 0, fmt.Errorf("read offset %d on this cluster: %w", h.BaseOffset, err)
		}
		wasCopied := f.CopiedFrom <= h.BaseOffset && h.LastOffset() < f.DivergedAt
		isOwn := !has && !wasCopied && h.LastOffset() >= f.From
		_, isOpen := f.open[h.ProducerID]
		// Keep the marker of a transaction with missing batches, or they would count as uncommitted.
		endsMissingTransaction := h.IsControl() && isOpen
		if isOwn || f.isAbortedHere(h) || endsMissingTransaction {
			missing = append(missing, b...)
			if h.IsControl() {
				delete(f.open, h.ProducerID)
			} else if h.IsTransactional() && !isOpen {
				f.open[h.ProducerID] = h.BaseOffset
			}
		}
		next = h.LastOffset() + 1
	}
	return missing, next, nil
}

// has reports whether the local log has a batch of the target, or has replaced it by compaction.
func (f *tailFilter) has(theirs batch.Header, b []byte) (bool, error) {
	if theirs.BaseOffset < f.LocalStart || theirs.BaseOffset >= f.LocalEnd {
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
	case slices.Contains(f.CompactedEpochs, theirs.LeaderEpoch) && isCompactedAway(ours, theirs):
		return true, nil
	}
	sameHeader := sameOrigin(ours, theirs) && ours.Attributes == theirs.Attributes &&
		ours.BaseTimestamp == theirs.BaseTimestamp
	return sameHeader && bytes.Equal(local[batch.HeaderSize:], b[batch.HeaderSize:]), nil
}

// isCompactedAway reports whether the local log skips a batch of the target, or has a cleaned version of it.
func isCompactedAway(ours, theirs batch.Header) bool {
	return ours.BaseOffset > theirs.LastOffset() || (sameOrigin(ours, theirs) && wasCleaned(ours, theirs))
}

// wasCleaned reports whether a log cleaner has rewritten one of two versions of a batch.
func wasCleaned(a, b batch.Header) bool {
	_, horizonA := a.DeleteHorizon()
	_, horizonB := b.DeleteHorizon()
	return a.Records != b.Records || horizonA || horizonB
}

// sameOrigin reports whether a batch of the target has the offsets, producer and sequence of a local
// one, whose producer ID may have been rewritten.
func sameOrigin(local, target batch.Header) bool {
	sameOffsets := local.BaseOffset == target.BaseOffset && local.LastOffsetDelta == target.LastOffsetDelta
	sameProducer := (local.ProducerID^target.ProducerID)&^messages.ProducerMaskBits == 0 &&
		local.ProducerEpoch == target.ProducerEpoch
	return sameOffsets && sameProducer && local.BaseSequence == target.BaseSequence
}
