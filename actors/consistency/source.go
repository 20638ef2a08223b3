package consistency

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"kagami/fetch"
	"kagami/fsm/cut"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/groups"
	"kagami/messages/txns"
	"kagami/messages/wire"
)

const (
	// sourceTimeout limits how long one step waits for the source. A later step uses the records that arrive after it.
	sourceTimeout = 2 * time.Second
	// While markers match several decisions, a step takes up to burstSweeps sweeps within burstDuration.
	burstSweeps   = 40
	burstDuration = 250 * time.Millisecond
	// One batch of an internal topic may be at most batchBytesMax when it is decompressed. A step reads at most
	// stepRecordsMax records, and a large record counts as several.
	batchBytesMax  = 16 << 20
	stepRecordsMax = 500_000
	// stepGroupsMax limits the groups whose offsets a step reads.
	stepGroupsMax = 500
	// internalPartitionsMax limits the partitions of each internal topic. Kafka's default is 50.
	internalPartitionsMax = 10_000
)

var errOvertaken = errors.New("the source has compacted or changed an internal topic before it was read")

// await returns the result of f, or an error once ctx ends. The Kafka client ignores ctx while it connects.
func await[T any](ctx context.Context, f func() (T, error)) (result T, _ error) {
	type outcome struct {
		value T
		err   error
	}
	done := make(chan outcome, 1)
	go func() {
		value, err := f()
		done <- outcome{value, err}
	}()
	select {
	case o := <-done:
		return o.value, o.err
	case <-ctx.Done():
		return result, context.Cause(ctx)
	}
}

// connection is the source as one step sees it.
type connection struct {
	*fetch.Source
	internal []fetch.SourceTopic // in the order of fetch.InternalTopics
}

// connect finds the leaders of the internal topics. With probe, it first checks that they can be read.
func (s *session) connect(ctx context.Context, probe bool) (connection, error) {
	client := s.Mirrors.Client()
	name := s.mirror
	return await(ctx, func() (c connection, err error) {
		if c.Source, err = client.Source(ctx, name); err == nil && probe {
			err = c.ProbeInternalTopics(ctx)
		}
		if err != nil {
			return c, err
		}
		cluster, confirmed, err := c.Survey(ctx, fetch.InternalTopics)
		if err == nil && (!confirmed || cluster.ID != client.SourceClusterID(name)) {
			err = errors.New("the source's metadata is not confirmed")
		}
		for _, topic := range fetch.InternalTopics {
			t := cluster.Topics[topic]
			t.Name = topic
			switch {
			case fetch.IsDenied(t.Err):
				err = &fetch.InternalDeniedError{Topics: []string{topic}}
			case len(t.Partitions) > internalPartitionsMax:
				err = fmt.Errorf("the source reports %s of %s", plural.Count(len(t.Partitions), "partition"), topic)
			}
			c.internal = append(c.internal, t)
		}
		return c, err
	})
}

func (s *session) sourceRefuses(ctx context.Context) bool {
	source, err := s.Mirrors.Client().Source(ctx, s.mirror)
	view := s.Mirrors.View(s.mirror)
	return err != nil || (view != nil && source.Refuses(ctx, view.Brokers))
}

// open starts a tracker at the end of the source's internal topics.
func (s *session) open(ctx context.Context) {
	ctx, cancel := context.WithTimeoutCause(ctx, 2*sourceTimeout, messages.ErrTimedOut)
	defer cancel()
	c, err := s.connect(ctx, true)
	if err == nil && len(c.internal[0].Partitions) == 0 {
		err = fetch.ErrNoTransactionLog
	}
	if err != nil {
		if !errors.Is(err, errSuperseded) {
			s.abandon(err)
		}
		return
	}
	starts := c.StableOffsets(ctx, c.internal)
	t := &tracking{
		Warmup: cut.Warmup{Earliest: math.MaxInt64}, counts: map[string]int{},
		epochs: map[messages.TopicPartition]int32{}, awaited: map[messages.TopicPartition]time.Time{},
	}
	for topic, offsets := range starts {
		t.counts[topic] = len(offsets)
		if slices.Contains(offsets, messages.NoOffset) {
			s.problem = fmt.Errorf("a partition of the source's %s is not available", topic)
			return
		}
	}
	t.Tracker = cut.NewTracker(starts[messages.TransactionStateTopic],
		starts[messages.ConsumerOffsetsTopic], s.isTracked)
	t.began = s.Clock.Now().UnixMilli() + 1
	s.tracking = t
	s.problem = nil
	s.notePartitions()
}

// readSource takes a sweep and reads the internal topics up to it. It returns an error only if the tracker
// cannot continue.
func (s *session) readSource(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, sourceTimeout, messages.ErrTimedOut)
	defer cancel()
	t := s.tracking
	c, err := s.connect(ctx, false)
	if _, denied := errors.AsType[*fetch.InternalDeniedError](err); denied {
		return err
	}
	defer func() {
		timedOut := errors.Is(context.Cause(ctx), messages.ErrTimedOut)
		t.unanswered = timedOut || (err != nil && (t.unanswered || ctx.Err() == nil))
	}()
	if err != nil {
		return nil // the next step tries again
	}
	for _, topic := range c.internal {
		if len(topic.Partitions) != t.counts[topic.Name] && (topic.Err == nil || fetch.IsUnknownTopic(topic.Err)) {
			s.reopenAt = time.Time{}
			return errOvertaken
		}
	}
	s.readOffsets(ctx, c)
	until := s.Clock.Now().Add(burstDuration)
	for i := 0; len(s.result.Ambiguous) > 0 && i < burstSweeps && s.Clock.Now().Before(until); i++ {
		s.takeSweep(ctx, c, s.result.Ambiguous)
	}
	ends := s.takeSweep(ctx, c, slices.Collect(maps.Keys(t.Positions())))
	for tp, position := range t.Positions() {
		// The tracker would miss the records that the source writes at the lost offsets.
		if end, known := ends[tp]; known && end < position && messages.IsInternalTopic(tp.Topic) {
			return fmt.Errorf("read %s of the source: %w", tp, fetch.ErrRecordsLost)
		}
	}
	for budget := stepRecordsMax; budget > 0 && ctx.Err() == nil; {
		behind := t.Positions()
		maps.DeleteFunc(behind, func(tp messages.TopicPartition, offset int64) bool {
			return !messages.IsInternalTopic(tp.Topic) || offset >= ends[tp]
		})
		chunks := c.ReadLogs(ctx, c.internal, behind, t.epochs)
		if len(chunks) == 0 {
			break
		}
		for tp, chunk := range chunks {
			if err := s.addChunk(ctx, tp, behind[tp], chunk, &budget); err != nil {
				return fmt.Errorf("read %s of the source: %w", tp, err)
			}
		}
	}
	s.swept = len(ends) > 0 && ctx.Err() == nil
	return nil
}

// readOffsets gives the tracker the offsets of the groups that are new to it. It uses at most half of sourceTimeout, so
// that a group coordinator which is down leaves time for the rest of the step.
func (s *session) readOffsets(ctx context.Context, c connection) {
	if len(s.result.Unread) == 0 || s.Clock.Now().Before(s.tracking.rereadAt) {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, sourceTimeout/2, messages.ErrTimedOut)
	defer cancel()
	groups := s.result.Unread[:min(len(s.result.Unread), stepGroupsMax)]
	answers, _ := await(ctx, func() (map[string]fetch.GroupOffsets, error) { return c.GroupsOffsets(ctx, groups), nil })
	read := map[string]map[messages.TopicPartition]cut.Offset{}
	for name, g := range answers {
		switch {
		case fetch.IsDenied(g.Err):
			read[name] = nil
		case g.Err == nil || fetch.IsUnknownGroup(g.Err):
			read[name] = map[messages.TopicPartition]cut.Offset{}
			for tp, o := range g.Offsets {
				read[name][tp] = cut.Offset{Value: o.Offset, Metadata: o.Metadata}
			}
		}
	}
	if len(read) < len(groups) {
		s.tracking.rereadAt = s.Clock.Now().Add(reopenDelay)
	}
	s.tracking.AddOffsets(read)
}

// takeSweep reads the end offsets of the internal topics and the given partitions, and adds them to the tracker.
func (s *session) takeSweep(
	ctx context.Context, c connection, partitions []messages.TopicPartition,
) map[messages.TopicPartition]int64 {
	selected := map[string]fetch.SourceTopic{}
	for _, tp := range partitions {
		known := s.rounds.Topics[tp.Topic]
		t := selected[tp.Topic]
		if messages.IsInternalTopic(tp.Topic) || tp.Partition < 0 || int(tp.Partition) >= len(known.Partitions) {
			continue
		}
		if local := s.image.Topic(tp.Topic); local != nil && !local.IsCopyOf(known.ID) {
			continue // the end of a recreated topic says nothing about this copy
		}
		if t.Partitions == nil {
			t = fetch.SourceTopic{
				Name: tp.Topic,
				Partitions: slices.Repeat([]fetch.SourcePartition{{Leader: fetch.Leader{ID: messages.NoNode}}},
					len(known.Partitions)),
			}
		}
		t.Partitions[tp.Partition] = known.Partitions[tp.Partition]
		selected[tp.Topic] = t
	}
	ends := map[messages.TopicPartition]int64{}
	if s.Clock.Sleep(ctx, time.Millisecond) != nil { // sweeps need distinct times
		return ends
	}
	// Use at most half of sourceTimeout, so that a leader which hangs leaves time to read the internal topics. It would
	// otherwise stop the sets of all other leaders too.
	ctx, cancel := context.WithTimeoutCause(ctx, sourceTimeout/2, messages.ErrTimedOut)
	defer cancel()
	at := s.Clock.Now().UnixMilli()
	for topic, offsets := range c.EndOffsets(ctx, slices.AppendSeq(slices.Clone(c.internal), maps.Values(selected))) {
		for i, end := range offsets {
			if end != messages.NoOffset {
				ends[messages.TopicPartition{Topic: topic, Partition: int32(i)}] = end
			}
		}
	}
	s.tracking.AddSweep(at, ends)
	return ends
}

// addChunk passes batches of an internal topic to the tracker, until ctx ends or the budget is spent.
func (s *session) addChunk(
	ctx context.Context, tp messages.TopicPartition, from int64, chunk fetch.LogChunk, budget *int,
) error {
	scanner := cut.NewScanner(from)
	err := chunk.Err
	for rest := chunk.Batches; err == nil && len(rest) > 0 && *budget > 0 && ctx.Err() == nil; {
		var h batch.Header
		var b []byte
		var commits []cut.Commit
		if h, b, rest, err = batch.Next(rest); err == nil && !h.IsControl() {
			commits, err = s.addRecords(tp, b, budget)
		}
		if err == nil {
			err = scanner.Add(h, b, commits)
			s.tracking.epochs[tp] = h.LeaderEpoch
		}
	}
	report, complete := scanner.Report()
	switch {
	case err != nil:
		return err
	case !complete:
		return errOvertaken
	case tp.Topic == messages.ConsumerOffsetsTopic:
		s.tracking.AddReport(tp, report)
	}
	return nil
}

// addRecords passes the records of one batch of __transaction_state to the tracker, or returns the commits in
// a batch of __consumer_offsets.
func (s *session) addRecords(tp messages.TopicPartition, b []byte, budget *int) (commits []cut.Commit, _ error) {
	const offsetKeyVersionMax = 1 // higher versions of the key are about the members of groups
	for r, err := range batch.DecompressRecords(b, batchBytesMax) {
		*budget -= 1 + r.Size/128
		switch {
		case err != nil:
		case tp.Topic == messages.TransactionStateTopic:
			var record txns.Record
			if record, err = txns.Decode(r.Key, r.Value); err == nil {
				s.tracking.AddTransaction(tp.Partition, r.Offset, record)
				*budget -= len(r.Value) / 4
			}
		case len(r.Key) >= 2 && binary.BigEndian.Uint16(r.Key) <= offsetKeyVersionMax:
			var record groups.Record
			record, err = wire.DecodeGroupRecord(r.Key, r.Value)
			commit := cut.Commit{
				At:    r.Offset,
				Group: record.Group,
				Input: messages.TopicPartition{Topic: record.Topic, Partition: record.Partition},
			}
			commit.Value = messages.NoOffset
			if record.Offset != nil {
				commit.Offset = cut.Offset{Value: record.Offset.Offset, Metadata: record.Offset.Metadata}
			}
			commits = append(commits, commit)
		}
		if err != nil {
			return nil, fmt.Errorf("offset %d: %w", r.Offset, err)
		}
	}
	return commits, nil
}
