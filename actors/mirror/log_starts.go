package mirror

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/fsm/logstart"
	"kagami/internal/clock"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// The log starts are checked every startsInterval, or less often if the mirror has more than 600 partitions.
	startsInterval, startsIntervalPerPartition = 3 * time.Second, 5 * time.Millisecond
	// startsTimeout limits the reads from the source in one check. The next one continues with the remaining ranges.
	startsTimeout = 20 * time.Second
	// startsParallel limits the topics whose records are read at once.
	startsParallel = 4
)

// FindSuspects asks the standby which offsets of a mirror's topics it lacks. The values of needsSizes say for each
// topic whether sizes are needed. The result has an entry for each, with only Suspects, HeardHere and HeardTarget set.
type FindSuspects func(ctx context.Context, mirror string, needsSizes map[string]bool) map[string]logstart.Input

// startWatch compares the start of the standby's logs with the source's, and stores the results in the metadata. It
// lasts for one connection to the source, and works only on the mirror's coordinator.
type startWatch struct {
	find     FindSuspects
	checkers map[messages.PartitionKey]*logstart.Checker // by the key of partition 0; only run uses them

	mu         sync.Mutex
	sync       *syncrun.Run // the latest sync of topic configs, or nil
	retentions []seenRetention
}

// seenRetention is what a sync of configs has read about a topic, until the topic's checker has it.
type seenRetention struct {
	topic     messages.PartitionKey
	retention logstart.Retention
	at        time.Time
}

// observe takes the source's configs. It must be called before they are applied to the standby.
func (w *startWatch) observe(run syncrun.Run, topics []*metadata.Topic, read map[string]fetch.TopicConfigs) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sync = &run
	for _, t := range topics {
		if configs, ok := read[t.Name]; ok && configs.Err == nil {
			retention := logstart.RetentionOf(sourceConfigs(configs))
			w.retentions = append(w.retentions, seenRetention{t.Key(0), retention, run.Clock.Now()})
		}
	}
}

// takeObserved updates the checkers, and returns the latest sync. It returns nil unless this node is the coordinator.
func (w *startWatch) takeObserved() *syncrun.Run {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, seen := range w.retentions {
		if w.checkers[seen.topic] == nil {
			w.checkers[seen.topic] = logstart.NewChecker(seen.retention)
		}
		w.checkers[seen.topic].SetRetention(seen.retention, seen.at)
	}
	w.retentions = nil
	if w.sync == nil || !w.sync.Host.Coordinates(w.sync.Mirror) {
		w.sync = nil
		clear(w.checkers)
	}
	return w.sync
}

func (w *startWatch) run(ctx context.Context, c clock.Clock) {
	w.checkers = map[messages.PartitionKey]*logstart.Checker{}
	for interval := startsInterval; clock.Tick(ctx, c, interval) == nil; {
		run := w.takeObserved()
		if run == nil {
			continue
		}
		image := run.Host.Image()
		maps.DeleteFunc(w.checkers, func(key messages.PartitionKey, _ *logstart.Checker) bool {
			t := image.TopicByID(key.TopicID)
			return t == nil || t.CreatedAt != key.CreatedAt || !t.IsMirrored()
		})
		topics := slices.DeleteFunc(run.HealthyActiveTopics(), func(t *metadata.Topic) bool {
			return w.checkers[t.Key(0)] == nil
		})
		if err := w.check(ctx, run, topics); err != nil && ctx.Err() == nil {
			run.Log.Debug("cannot compare all log starts with the source's; retrying", zap.Error(err))
		}
		partitions := 0
		for _, t := range topics {
			partitions += len(t.Partitions)
		}
		interval = max(startsInterval, time.Duration(partitions)*startsIntervalPerPartition)
	}
}

func (w *startWatch) check(ctx context.Context, run *syncrun.Run, topics []*metadata.Topic) error {
	if len(topics) == 0 {
		return nil
	}
	needsSizes := map[string]bool{}
	for _, t := range topics {
		needsSizes[t.Name] = w.checkers[t.Key(0)].NeedsSizes()
	}
	inputs := w.find(ctx, run.Mirror, needsSizes)
	if w.hasNewRetention() { // the standby may have applied it already
		return nil
	}
	reading, cancel := context.WithTimeoutCause(ctx, startsTimeout, messages.ErrTimedOut)
	defer cancel()
	suspects := slices.DeleteFunc(slices.Clone(topics), func(t *metadata.Topic) bool {
		return len(inputs[t.Name].Suspects) == 0
	})
	starts, err := readSourceStarts(reading, run, suspects)
	if err != nil {
		return err
	}
	results := make([]messages.LogStartCheck, len(topics))
	errs := make([]error, len(topics))
	parallel.For(len(topics), startsParallel, func(i int) {
		t := topics[i]
		in := inputs[t.Name]
		in.Now = run.Clock.Now()
		in.Stored = t.Start.Check
		in.LeftOut = t.StartOffsets()
		in.Source = sourceReader(reading, run.Source, t.Name)
		in.SourceStarts = starts[t.Name]
		results[i], errs[i] = w.checkers[t.Key(0)].Check(in)
	})
	return errors.Join(errors.Join(errs...), storeStartChecks(ctx, run, topics, results))
}

func (w *startWatch) hasNewRetention() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.ContainsFunc(w.retentions, func(seen seenRetention) bool {
		c := w.checkers[seen.topic]
		return c != nil && c.Retention() != seen.retention
	})
}

// readSourceStarts leaves out the topics that the source has replaced.
func readSourceStarts(ctx context.Context, run *syncrun.Run, topics []*metadata.Topic) (map[string][]int64, error) {
	if len(topics) == 0 {
		return map[string][]int64{}, nil
	}
	cluster, err := run.Source.Topics(ctx, topicNames(topics))
	if err != nil {
		return nil, err
	}
	var same []fetch.SourceTopic
	for _, t := range topics {
		if there, ok := cluster.Topics[t.Name]; ok && cluster.ID == run.ClusterID && t.IsCopyOf(there.ID) {
			same = append(same, there)
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, startsTimeout/2, messages.ErrTimedOut) // one leader may hang
	defer cancel()
	return run.Source.LogStarts(ctx, same), nil
}

func sourceReader(ctx context.Context, source *fetch.Source, topic string) logstart.Source {
	return logstart.Source{
		OffsetAt: func(partition int32, millis int64) (int64, error) {
			return source.FirstOffsetAt(ctx, messages.TopicPartition{Topic: topic, Partition: partition}, millis)
		},
		Read: func(partition int32, offset int64) ([]byte, error) {
			return source.SampleBatches(ctx, messages.TopicPartition{Topic: topic, Partition: partition}, offset)
		},
	}
}

// storeStartChecks stores the results that have changed.
func storeStartChecks(
	ctx context.Context, run *syncrun.Run, topics []*metadata.Topic, results []messages.LogStartCheck,
) (err error) {
	var updates []messages.StartUpdate
	for i, t := range topics {
		now := results[i]
		before := t.Start.Check
		if now.Missing == before.Missing && maps.Equal(now.ExpiredBelow, before.ExpiredBelow) {
			continue
		}
		updates = append(updates, messages.StartUpdate{Topic: t.Name, Check: &now, CreatedAt: t.CreatedAt})
		if m := now.Missing; m.Cause != 0 && before.Missing.Cause == 0 {
			run.Log.Warn("the standby lacks records that the source still has", zap.String(messages.FieldTopic, t.Name),
				zap.Int32(messages.FieldPartition, m.Partition), zap.Int64("from", m.From), zap.Int64("to", m.To))
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, startsTimeout, messages.ErrTimedOut)
	defer cancel()
	for part := range slices.Chunk(updates, configChunkSize) {
		err = errors.Join(err, run.Host.Submit(ctx, run.Who, messages.UpdateTopicStarts{Topics: part}).Failure())
	}
	return err
}
