package handback

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"kagami/cluster/replica"
	"kagami/fetch/target"
	"kagami/fsm/cut"
	"kagami/fsm/handback"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// pollPerPartition lengthens the pause between two readings of many local logs.
const pollPerPartition = 100 * time.Microsecond

// fedLog is what a partition's leader on this cluster reports.
type fedLog struct {
	localOffsets
	Generation int64
	Writable   bool  `json:",omitempty"` // its stop is complete
	CompleteAt int64 `json:",omitempty"` // see [Config.CompleteAt]

	limit  int64 // the target gets the records below it
	frozen bool  // the limit is an earlier one, or the log start, because the current one is unknown
	final  bool  // the limit is the end of a log that has moved to the target
	err    error // why the rest is out of date
}

func (s *Service) describeLog(_ context.Context, r *replica.Replica, _ *target.Cluster, req partitionRequest) (fedLog, error) {
	completeAt := s.CompleteAt(req.TopicPartition) // before the log end, which therefore covers it
	state := r.State()
	return fedLog{
		localOffsets: localOffsets{Start: state.LogStart, End: state.End}, Generation: state.Generation, Writable: !state.ReadOnly, CompleteAt: completeAt,
	}, nil
}

// localLogs is one reading of the mirror's partitions. It is never changed.
type localLogs struct {
	began time.Time
	of    map[messages.TopicPartition]fedLog // lacks the partitions that have not responded yet
}

// without returns l, which may be nil, without a topic.
func (l *localLogs) without(topic string) *localLogs {
	if l == nil {
		return nil
	}
	if _, has := l.of[messages.TopicPartition{Topic: topic}]; !has {
		return l
	}
	rest := &localLogs{began: l.began, of: maps.Clone(l.of)}
	maps.DeleteFunc(rest.of, func(tp messages.TopicPartition, _ fedLog) bool { return tp.Topic == topic })
	return rest
}

func (l *localLogs) interval() time.Duration {
	return max(pollInterval, time.Duration(len(l.of))*pollPerPartition)
}

// poll keeps f.local up to date until ctx ends.
func (f *feed) poll(ctx context.Context) {
	for ctx.Err() == nil {
		bounded, cancel := context.WithTimeoutCause(ctx, statusTimeout, messages.ErrTimedOut)
		now := f.readLocalLogs(bounded)
		cancel()
		if before := f.local.Swap(now); !maps.EqualFunc(before.of, now.of, func(a, b fedLog) bool { return a.limit == b.limit }) {
			f.logs.notify()
		}
		_ = f.Clock.Sleep(ctx, now.interval()) // the loop condition checks ctx
	}
}

func (f *feed) readLocalLogs(ctx context.Context) *localLogs {
	h, before := f.handback(), f.local.Load()
	now := &localLogs{began: f.Clock.Now(), of: map[messages.TopicPartition]fedLog{}}
	point, pointErr := f.PointEnds(ctx, f.mirror)
	var requests []partitionRequest
	for _, t := range f.Store.Image().TopicsOfMirror(f.mirror) {
		if stored := h.TargetTopic(t); stored.Name != "" && !stored.Stage.Ended() {
			fedTopic{HandbackTopic: stored, local: t}.each(func(tp messages.TopicPartition) { requests = append(requests, partitionRequest{tp}) })
		}
	}
	results := onLeaders(ctx, f.Service, fedLogsCall, nil, requests)
	// Read the state again, so that it has every stop and abort that the results reflect.
	image := f.Store.Image()
	h = image.Handback(f.mirror)
	for i, res := range results {
		tp := requests[i].TopicPartition
		earlier, known := before.of[tp]
		switch t := image.Topic(tp.Topic); {
		case t == nil || h == nil:
		case res.err == nil:
			now.of[tp] = withLimit(res.value, earlier.limit, h, t, tp.Partition, point, pointErr)
		case known:
			earlier.err = fmt.Errorf("the partition is unavailable on this cluster: %w", res.err)
			now.of[tp] = earlier
		}
	}
	return now
}

// withLimit sets how far a log is served. The target trails at the consistent point, so that a failover takes nothing
// back from it.
func withLimit(log fedLog, earlier int64, h *metadata.Handback, t *metadata.Topic, partition int32, point cut.Ends, pointErr error) fedLog {
	log.limit = log.End
	end, hasPoint := point[t.Name].Partitions[partition]
	switch {
	case h.Moves(t) && log.Writable:
		log.final = true
	case !t.IsMirrored() || log.Writable || !h.Feeds() || pointErr != nil: // a stop may be under way
		log.limit, log.frozen = earlier, true
	case hasPoint:
		log.limit, log.CompleteAt = end, min(log.CompleteAt, point[t.Name].At)
	}
	log.limit = max(log.Start, min(log.limit, log.End))
	return log
}

type fedKey struct {
	topic     messages.TopicID // on the target
	partition int32
}

// fedPartition is what a feed knows about a partition of the target in memory.
type fedPartition struct {
	hasOwnRecords atomic.Bool
	readErr       atomic.Pointer[string] // why the last read for a broker failed
	difference    atomic.Pointer[string] // what the verification has found
	readBack      readBack
	servedFrom    atomic.Int64 // where the guest's leader epoch began
	// logStart is passed on to the target. Like the group offsets, it advances only with a round.
	logStart      atomic.Int64
	lastCommitted committedAt // only the passes use it

	state chan *partitionState // holds the state while nobody uses it; see update
}

// committedAt is the target's high watermark in a generation of the local log.
type committedAt struct{ offset, generation int64 }

type partitionState struct {
	// prefix is the part of the local log that the target has or is getting. It is nil until the logs are compared.
	prefix *prefix
	// comparedIn is the leader epoch on the target in which prefix was found, while it waits to begin the guest's next one.
	comparedIn *int32
	hostEnd    int64            // the high watermark of the broker with which prefix was found
	leader     *handback.Leader // nil unless the guest has stored leaderEpoch in the lineage
	// leaderEpoch is the guest's last leader epoch, or the one that is being stored.
	leaderEpoch int32
}

// update gives use exclusive access to the state, which the passes share with the guest's connections. It must not block.
func (part *fedPartition) update(use func(*partitionState)) {
	state := <-part.state
	defer func() { part.state <- state }()
	use(state)
}

// snapshot returns a shallow copy of the partition's state. The caller must not use its leader field, which is shared.
func (part *fedPartition) snapshot() (copied partitionState) {
	part.update(func(state *partitionState) { copied = *state })
	return copied
}

func (s partitionState) leads(leaderEpoch int32) bool {
	return s.leader != nil && s.leaderEpoch == leaderEpoch
}

// isIntact reports whether the local log of a generation is known to begin with the prefix.
func (s partitionState) isIntact(generation int64) bool {
	return s.prefix != nil && s.prefix.generation == generation
}

// prefix identifies the beginning of a local log, so that its truncation is noticed.
type prefix struct {
	end        int64
	last       *batch.Header // the batch before end as the target has it, or nil if it has none
	generation int64         // of the local log, when it last had that batch
	// refills is set if the brokers must also remove records that the local log has, and get them again.
	refills bool
}

func (f *feed) partition(now target.Partition) *fedPartition {
	key := fedKey{now.TopicID, now.Partition}
	part, ok := f.partitions.Load(key)
	if !ok {
		fresh := &fedPartition{state: make(chan *partitionState, 1)}
		fresh.state <- &partitionState{leaderEpoch: messages.NoEpoch}
		part, _ = f.partitions.LoadOrStore(key, fresh)
	}
	return part.(*fedPartition)
}

// leads reports whether the guest serves the partition in its current leader epoch.
func (part *fedPartition) leads(now target.Partition) bool {
	return part.snapshot().leads(now.LeaderEpoch)
}

func (r *run) withoutGuest(brokers []int32) []int32 {
	return slices.DeleteFunc(slices.Clone(brokers), func(id int32) bool { return id == r.guest.BrokerID })
}

func (f *feed) isrOf(now target.Partition) handback.ISR {
	isr, brokers := handback.ISR{PartitionEpoch: now.PartitionEpoch, Members: f.withoutGuest(now.ISR), Live: map[int32]int64{}}, f.view.Brokers()
	for _, id := range now.Replicas {
		if id != f.guest.BrokerID && brokers[id].Live() {
			isr.Live[id] = brokers[id].Epoch
		}
	}
	return isr
}

// offsets implements [Logs.Offsets].
func (f *feed) offsets(tp messages.TopicPartition) (start, end int64, epoch int32, _ error) {
	now, exists := f.view.Partition(tp)
	log, known := f.local.Load().of[tp]
	if !exists || !known || !f.partition(now).leads(now) {
		return 0, 0, 0, messages.ErrNotLeader
	}
	return log.Start, log.limit, now.LeaderEpoch, nil
}

// read implements [Logs.Read].
func (f *feed) read(ctx context.Context, h *metadata.Handback, tp messages.TopicPartition, req messages.FollowerFetch) (messages.FollowerRead, error) {
	now, _ := f.view.Partition(tp)
	log, known := f.local.Load().of[tp]
	stored := h.Partitions[tp]
	if !known || now.TopicID != req.TopicID || now.LeaderEpoch != req.LeaderEpoch || stored.Epoch != req.LeaderEpoch || len(stored.Lineage) == 0 ||
		!slices.Contains(now.Replicas, req.Broker) || f.view.Brokers()[req.Broker].Epoch != req.BrokerEpoch {
		return messages.FollowerRead{}, messages.ErrNotLeader
	}
	part := f.partition(now)
	if !part.leads(now) {
		return messages.FollowerRead{}, messages.ErrNotLeader
	}
	if epoch, end, diverges := handback.Diverges(stored.Lineage, handback.Position{Offset: req.Offset, LastEpoch: req.LastEpoch}, log.Start); diverges {
		return messages.FollowerRead{Truncate: true, DivergingEpoch: epoch, TruncateTo: end}, nil
	}
	highWatermark, intact := part.noteFetch(req, f.isrOf(now), log, f.Clock.Now())
	read := messages.FollowerRead{HighWatermark: highWatermark, LogStart: min(part.logStart.Load(), highWatermark, req.Offset)}
	switch {
	case !intact: // the next pass checks the local log
		return read, nil
	case req.Offset < log.Start:
		return read, persistence.ErrOffsetOutOfRange // the follower then restarts its log at the local log start
	case req.Offset >= log.limit || req.MaxBytes <= 0 && !req.AtLeastOne || !log.final && f.logs.throttleDelay(h) > 0:
		return read, nil
	}
	// A follower rejects an append that is larger than a segment.
	wanted := readRequest{Offset: req.Offset, End: log.limit, MaxBytes: min(req.MaxBytes, segmentBytesMin), AtLeastOne: req.AtLeastOne, Generation: &log.Generation}
	batches, release, err := f.readCopy(ctx, stored, wanted)
	setText(&part.readErr, err)
	if err != nil {
		return read, nil //nolint:nilerr // an error would make the follower wait for a second
	}
	if !part.noteServed(batches, log.Generation) {
		release()
		return read, nil
	}
	f.logs.charge(h, len(batches))
	read.Batches, read.Release = batches, release
	return read, nil
}

// noteFetch records the log end of a broker. intact means that log is known to begin with what has been served.
func (part *fedPartition) noteFetch(req messages.FollowerFetch, isr handback.ISR, log fedLog, now time.Time) (highWatermark int64, intact bool) {
	highWatermark = req.Offset
	part.update(func(s *partitionState) {
		if s.leads(req.LeaderEpoch) {
			s.leader.Fetched(req.Broker, req.Offset, isr, now)
			highWatermark, intact = s.leader.HighWatermark(), s.isIntact(log.Generation)
		}
	})
	return highWatermark, intact
}

// noteServed extends the prefix. It returns false if that has been checked against a later log since batches were read.
func (part *fedPartition) noteServed(batches []byte, generation int64) (current bool) {
	var last *batch.Header
	for h, _, rest, err := batch.Next(batches); err == nil; h, _, rest, err = batch.Next(rest) {
		last = &h
	}
	part.update(func(s *partitionState) {
		current = s.isIntact(generation) && s.comparedIn == nil
		if current && last != nil && last.LastOffset() >= s.prefix.end {
			s.prefix = &prefix{end: last.LastOffset() + 1, last: last, generation: generation}
		}
	})
	return current
}
