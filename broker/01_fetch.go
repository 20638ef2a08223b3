package broker

// Fetch: served versions 4-18, and 19 with unstable.api.versions.enable.
//
// v5 adds the log start offset, v7 sessions (KIP-227), v9 CurrentLeaderEpoch (KIP-320), v10 zstd
// (KIP-110), v12 diverging epochs (KIP-595), v13 topic IDs (KIP-516), v15 ReplicaState, v16 leader
// hints (KIP-951), v19 MirrorLeaderEpoch (KIP-1279). The MirrorLeaderEpoch of a request is ignored.
//
// A request waits until MinBytes are available, a partition fails or diverges, or MaxWait expires.
// The first batch of the response is returned in full even if it exceeds the size limits (KIP-74).
// Batches are sent unmodified, including control batches such as MIRROR_PID_RESET, which clients
// skip.
//
// LastFetchedEpoch is checked for every client, because a cluster that mirrors this one fetches as
// a consumer.
//
// From v11, a consumer can read from a follower in its rack (KIP-392); see fetch_replicas.go.
//
// Not supported: fetches by other brokers. Kagami replicates through its journal, not through
// Fetch.

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// First Fetch versions that support each feature.
const (
	fetchSessions     = 7
	fetchZstd         = 10
	fetchRacks        = 11
	fetchFlexible     = 12
	fetchTopicIDs     = 13
	fetchReplicaState = 15
	fetchLeaderHints  = 16
	fetchMirrorEpoch  = 19
)

const isolationCommitted = 1

// fetchTarget holds the request parameters and the result for one partition. Only the handler's
// goroutine accesses it.
type fetchTarget struct {
	key          partitionRef
	offset       int64
	maxBytes     int32
	currentEpoch int32
	lastEpoch    int32

	part  Partition // nil if the partition lookup failed
	state persistence.ReplicaState

	code      int16
	hw        int64
	lso       int64
	logStart  int64
	diverging *persistence.EpochEntry // set if the client's log has diverged; StartOffset is the offset to truncate to
	leader    *metadata.Partition     // the partition's current leader, sent to the client along with an error
	preferred *messages.NodeID        // the replica from which the client should fetch next (KIP-392)
	// True for read_committed, whose list of aborted transactions is never encoded as null.
	committed bool
	aborted   []persistence.AbortedTxn
	chunk     persistence.Chunk

	mirrorEpoch *int32 // the latest epoch in a mirror topic's log; set from v19
}

// requestedFetchTargets returns the requested partitions. For duplicates, the last entry wins.
func requestedFetchTargets(req *kmsg.FetchRequest, useIDs bool) []*fetchTarget {
	var out []*fetchTarget
	at := map[partitionRef]int{}
	for i := range req.Topics {
		t := &req.Topics[i]
		for j := range t.Partitions {
			p := &t.Partitions[j]
			target := &fetchTarget{
				key: newPartitionRef(t.Topic, t.TopicID, p.Partition, useIDs), offset: p.FetchOffset,
				maxBytes:     p.PartitionMaxBytes,
				currentEpoch: p.CurrentLeaderEpoch, lastEpoch: p.LastFetchedEpoch,
			}
			if n, again := at[target.key]; again {
				out[n] = target
				continue
			}
			at[target.key] = len(out)
			out = append(out, target)
		}
	}
	return out
}

// pendingFetch is a Fetch request in progress.
type pendingFetch struct {
	s         *Server
	r         *request
	req       *kmsg.FetchRequest
	targets   []*fetchTarget
	committed bool
	maxBytes  int
	isr       func(*metadata.Partition, messages.PartitionKey) []int32 // nil until a replica has to be selected
}

func (s *Server) handleFetch(ctx context.Context, r *request) reply {
	return s.serveFetch(r, func(f *pendingFetch) { f.run(ctx) })
}

// serveFetch resolves the request's fetch session, lets read fill in the partitions and builds the
// response.
func (s *Server) serveFetch(r *request, read func(*pendingFetch)) reply {
	req := r.body.(*kmsg.FetchRequest)
	p, err := s.sessions.planFetch(req, r.requester.Principal)
	if err != nil {
		resp := req.ResponseKind().(*kmsg.FetchResponse)
		resp.ErrorCode = r.errorCode(err)
		return respond(resp)
	}
	f := &pendingFetch{
		s: s, r: r, req: req, targets: p.targets, committed: req.IsolationLevel == isolationCommitted,
		maxBytes: min(int(req.MaxBytes), s.cfg.FetchBytesMax),
	}
	out := &fetchReply{version: req.Version, sessionID: p.sessionID, all: p.targets}
	defer func() {
		if out != nil { // release the segment files if the handler panics
			out.release()
		}
	}()
	read(f)
	out.targets = p.selectResponsePartitions()
	s.traffic.recordFetch(out)
	if req.Version >= fetchLeaderHints {
		out.nodes = s.leaderHintNodes(r.listener, out.targets)
	}
	rep := reply{fetch: out}
	out = nil
	return rep
}

// run reads the partitions until the response is ready or MaxWait expires.
func (f *pendingFetch) run(ctx context.Context) {
	wait := min(millis(f.req.MaxWaitMillis), f.s.cfg.FetchWaitMax)
	if f.readAllPartitions() || wait <= 0 || len(f.targets) == 0 {
		return
	}
	wake := make(chan struct{}, 1)
	notify := func() { wakeup.Send(wake) }
	for _, t := range f.targets {
		if t.part != nil {
			defer t.part.Watch(notify)()
		}
	}
	expired := make(chan struct{})
	stop := f.s.clock.AfterFunc(wait, func() { close(expired) })
	defer stop()
	for {
		// Check again before sleeping, to catch appends that arrived after the first read but
		// before the partitions were being watched.
		if f.anyPartitionChanged() && f.readAllPartitions() {
			return
		}
		if !f.waitForChange(ctx, wake, expired) {
			return
		}
	}
}

// waitForChange waits for a partition to change. It returns false if the long poll must end.
func (f *pendingFetch) waitForChange(ctx context.Context, wake <-chan struct{}, expired <-chan struct{}) bool {
	since := f.s.clock.Now()
	defer func() { f.r.idleTime += f.s.clock.Now().Sub(since) }()
	select {
	case <-wake:
		return true
	case <-expired:
	case <-f.r.disconnected:
	case <-f.s.stopping:
	case <-ctx.Done():
	}
	return false
}

func (f *pendingFetch) anyPartitionChanged() bool {
	for _, t := range f.targets {
		if t.part != nil && t.part.State() != t.state {
			return true
		}
	}
	return false
}

// readAllPartitions rereads every partition and reports whether the response is ready to send.
func (f *pendingFetch) readAllPartitions() (due bool) {
	img := f.s.image()
	total := 0
	ahead := false
	for _, t := range f.targets {
		t.reset()
		if err := f.readPartition(img, t, f.maxBytes-total, total == 0); err != nil {
			t.fail(f.r, err)
			f.addLeaderHint(img, t)
			f.returnToLeader(img, t)
		}
		total += t.chunk.Len
		// A follower that trails the client usually catches up within the wait time.
		trails := t.code == kerr.OffsetNotAvailable.Code
		clientMustAct := t.code != 0 || t.diverging != nil || t.preferred != nil
		due = due || (!trails && clientMustAct)
		// A follower can apply an append before the leader does. A consumer that returns from it would
		// reset its position on this error, so the whole response waits for the append.
		isPastEnd := t.code == kerr.OffsetOutOfRange.Code && t.offset > t.state.End
		ahead = ahead || (isPastEnd && f.selectsByRack())
	}
	return !ahead && (due || total >= min(int(f.req.MinBytes), f.maxBytes))
}

// fromFollower reports whether the client claims to be a follower. The caller rejects such
// requests, because Kagami's replicas do not use Fetch, and a follower could read records above the
// high watermark, which may still be lost.
func (f *pendingFetch) fromFollower() bool {
	if f.req.Version >= fetchReplicaState {
		return f.req.ReplicaState.ID >= 0
	}
	return f.req.ReplicaID >= 0
}

func (t *fetchTarget) reset() {
	t.chunk.Release()
	t.chunk = persistence.Chunk{}
	t.mirrorEpoch = nil
	t.part = nil
	t.code = 0
	t.diverging = nil
	t.leader = nil
	t.preferred = nil
	t.aborted = nil
	t.hw = messages.NoOffset
	t.lso = messages.NoOffset
	t.logStart = messages.NoOffset
}

func (t *fetchTarget) fail(r *request, err error) {
	part := t.part
	t.reset()
	t.part = part
	t.code = r.errorCode(err)
}

// lookUpTopic looks up a topic by ID or by name.
func lookUpTopic(img *metadata.Image, k partitionRef, useIDs bool) (*metadata.Topic, error) {
	if useIDs {
		if t := img.TopicByID(k.id); t != nil {
			return t, nil
		}
		return nil, messages.ErrUnknownTopicID
	}
	if t := img.Topic(k.topic); t != nil {
		return t, nil
	}
	return nil, messages.ErrUnknownTopicOrPartition
}

// readPartition fills in the result for one partition with at most limit bytes. If atLeastOneBatch
// is true, the first batch is included even if it exceeds the limit.
func (f *pendingFetch) readPartition(img *metadata.Image, t *fetchTarget, limit int, atLeastOneBatch bool) error {
	topic, err := lookUpTopic(img, t.key, f.req.Version >= fetchTopicIDs)
	if err != nil {
		return f.s.missingTopicError(f.r, OpRead, t.key.topic, err)
	}
	if !f.s.allowed(f.r, OpRead, KindTopic, topic.Name) {
		return messages.ErrTopicNotAuthorized
	}
	t.part, err = f.s.leaderReplica(topic, t.key.partition, t.currentEpoch)
	if errors.Is(err, messages.ErrNotLeader) && f.selectsByRack() && f.req.Rack == rackOf(img, f.s.cfg.NodeID) {
		return f.readFollower(topic, t, limit, atLeastOneBatch)
	}
	if err != nil {
		return err
	}
	if f.fromFollower() {
		return fmt.Errorf("follower fetch by node %d is not supported: %w", f.req.ReplicaID, messages.ErrNotLeader)
	}
	t.state = t.part.State()
	t.preferred = f.selectFollower(img, topic, t)
	if t.preferred != nil {
		limit = 0
		atLeastOneBatch = false
	}
	return f.readLog(topic, t, limit, atLeastOneBatch)
}

// readLog reads from t.part, whose state the caller has stored in t.state.
func (f *pendingFetch) readLog(topic *metadata.Topic, t *fetchTarget, limit int, atLeastOneBatch bool) (err error) {
	// The high watermark was read before the open transactions. In this order, a concurrent append
	// can only make the last stable offset too low, which is safe.
	log := t.part.Log()
	t.hw = t.state.HighWatermark
	t.logStart = t.state.LogStart
	t.lso = t.state.HighWatermark
	if open, ok := log.FirstUnstable(); ok {
		t.lso = min(t.lso, open)
	}
	t.committed = f.committed
	if f.req.Version >= fetchMirrorEpoch && topic.Mirror != "" {
		if epochs := log.Epochs(); len(epochs) > 0 {
			t.mirrorEpoch = new(epochs[len(epochs)-1].Epoch)
		}
	}
	t.diverging = findDivergingEpoch(log, t.lastEpoch, t.offset)
	if t.diverging != nil {
		return nil
	}
	if t.offset < t.logStart || t.offset > t.state.End {
		return persistence.ErrOffsetOutOfRange
	}
	if f.req.Version < fetchZstd && f.s.topicConfig(topic, config.CompressionType) == "zstd" {
		return kafkaError(kerr.UnsupportedCompressionType, "")
	}
	upTo := t.hw
	if f.committed {
		upTo = t.lso
	}
	limit = min(limit, int(t.maxBytes))
	if t.offset >= upTo || (limit <= 0 && !atLeastOneBatch) {
		return nil
	}
	if t.chunk, err = readPastEmptyBatch(log, t.offset, max(limit, 0), upTo, atLeastOneBatch); err != nil {
		return err
	}
	if f.committed && t.chunk.Len > 0 {
		t.aborted, err = log.AbortedTxns(t.offset, t.chunk.NextOffset)
	}
	if end, found := findUnmarkedAborts(t.aborted); err == nil && found && end < t.chunk.NextOffset {
		t.chunk.Release()
		t.chunk, err = readPastEmptyBatch(log, t.offset, max(limit, 0), end, atLeastOneBatch)
	}
	return err
}

// findUnmarkedAborts returns the offset after the first batch that has aborted several transactions at once. That is
// the MIRROR_PID_RESET of a gap which was too short for their ABORT markers. A response must end there, because a
// consumer skips a producer's transactions until it reads an ABORT marker or the next response.
func findUnmarkedAborts(aborted []persistence.AbortedTxn) (end int64, found bool) {
	for i := 1; i < len(aborted); i++ {
		if aborted[i].LastOffset == aborted[i-1].LastOffset {
			return aborted[i].LastOffset + 1, true
		}
	}
	return 0, false
}

// readPastEmptyBatch is like log.Read, but continues into the next segment if a segment ends with a
// single empty batch. segmentio/kafka-go would otherwise fetch that batch forever. Compaction,
// mirroring and the repair of a damaged log can all put an empty batch there.
func readPastEmptyBatch(
	log persistence.Log, offset int64, maxBytes int, upTo int64, minOne bool,
) (persistence.Chunk, error) {
	first, err := log.Read(offset, maxBytes, upTo, minOne)
	if err != nil || first.Len != batch.HeaderSize || first.NextOffset >= upTo {
		return first, err
	}
	next, err := log.Read(first.NextOffset, max(maxBytes-first.Len, 0), upTo, minOne)
	if err != nil || next.Len == 0 {
		return first, nil // the next fetch reports any error
	}
	defer first.Release()
	defer next.Release()
	head, errHead := first.ReadAll()
	tail, errTail := next.ReadAll()
	if err := errors.Join(errHead, errTail); err != nil {
		return persistence.Chunk{}, err
	}
	return persistence.Chunk{
		Bytes:       slices.Concat(head, tail),
		Len:         first.Len + next.Len,
		FirstOffset: first.FirstOffset,
		NextOffset:  next.NextOffset,
	}, nil
}

// findDivergingEpoch returns the epoch and offset to which the client must truncate, or nil if the
// client's log has not diverged from log (KIP-595).
//
// Kafka rejects an epoch newer than the log's latest with OFFSET_OUT_OF_RANGE. Kagami returns the
// log's latest epoch instead, because a client can validly send a newer one: while a topic is being
// mirrored, its leader epoch is higher than all epochs in its log.
func findDivergingEpoch(log persistence.Log, lastEpoch int32, offset int64) *persistence.EpochEntry {
	if lastEpoch < 0 {
		return nil
	}
	epoch, end, found := log.EpochEndOffset(lastEpoch)
	if !found {
		entries := log.Epochs()
		if len(entries) == 0 {
			return nil // no epoch history, so only the offset range check applies
		}
		epoch = lastEpoch
		end = entries[0].StartOffset
	}
	if epoch < lastEpoch || end < offset {
		return &persistence.EpochEntry{Epoch: epoch, StartOffset: end}
	}
	return nil
}

// addLeaderHint attaches the current leader to a leadership error (KIP-951).
func (f *pendingFetch) addLeaderHint(img *metadata.Image, t *fetchTarget) {
	if f.req.Version < fetchLeaderHints ||
		(t.code != kerr.NotLeaderForPartition.Code && t.code != kerr.FencedLeaderEpoch.Code) {
		return
	}
	if topic, err := lookUpTopic(img, t.key, true); err == nil {
		if p, ok := topic.Partition(t.key.partition); ok {
			t.leader = &p
		}
	}
}

// leaderHintNodes returns the addresses of the current leaders to which the targets' errors
// redirect the client (KIP-951).
func (s *Server) leaderHintNodes(listener string, targets []*fetchTarget) []nodeAddress {
	var out []nodeAddress
	seen := map[messages.NodeID]bool{}
	img := s.image()
	for _, t := range targets {
		if t.leader == nil || seen[t.leader.Leader] {
			continue
		}
		seen[t.leader.Leader] = true
		if address, ok := s.addressOf(img.Node(t.leader.Leader), listener); ok {
			out = append(out, address)
		}
	}
	return out
}
