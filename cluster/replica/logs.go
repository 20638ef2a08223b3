package replica

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

// LogStore manages the logs in a data directory. *persistence.Manager implements it. Calls for
// different partitions may be concurrent.
type LogStore interface {
	// Infos lists the logs on disk.
	Infos() []persistence.Info
	// Open opens an existing log. The error wraps persistence.ErrNotFound if the log does not
	// exist.
	Open(ctx context.Context, tp messages.TopicPartition, cfg persistence.Config) (persistence.Log, error)
	// Create creates an empty log. The error wraps persistence.ErrExists if the log already exists.
	Create(ctx context.Context, info persistence.Info, cfg persistence.Config) (persistence.Log, error)
	// Delete closes a log if it is open and removes it.
	Delete(ctx context.Context, tp messages.TopicPartition) error
}

// logDirectory matches the logs that were on disk at startup with the partitions in the metadata.
type logDirectory struct {
	LogStore
	checkpoints   *checkpoint.Store
	replicated    bool
	log           *zap.Logger
	quarantine    *nodeQuarantine // nil if removed records are not quarantined
	image         *metadata.Image // the one that is being applied
	straysChecked bool            // set once deleteStrayLogs has run

	mu    sync.Mutex
	found map[messages.TopicPartition]persistence.Info // logs found at startup that are not yet opened or deleted
}

func (d *logDirectory) leftover(tp messages.TopicPartition) (persistence.Info, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	info, ok := d.found[tp]
	return info, ok
}

func (d *logDirectory) forget(tp messages.TopicPartition) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.found, tp)
}

// deleteTopicLog deletes the log of a deleted topic, after saving its records if the metadata asks for that. log is nil
// unless it is open. If the records cannot be saved, the log remains as a leftover, and the next start of the node or
// the next topic of that name tries again.
func (d *logDirectory) deleteTopicLog(ctx context.Context, info persistence.Info, log persistence.Log) error {
	err := d.quarantineLog(ctx, info, log)
	if persistence.IsDamage(err) {
		d.log.Error("the log of a deleted topic is damaged, so this node does not quarantine it",
			zap.Stringer("log", info.TopicPartition), zap.Error(err))
	} else if err != nil && !errors.Is(err, persistence.ErrNotFound) {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.found[info.TopicPartition] = info
		return err
	}
	defer d.forget(info.TopicPartition)
	return d.Delete(ctx, info.TopicPartition)
}

// quarantineLog saves a whole log if its topic is quarantined, and then closes it.
func (d *logDirectory) quarantineLog(ctx context.Context, info persistence.Info, log persistence.Log) (err error) {
	q, quarantined := d.image.Quarantined(info.Key)
	if d.quarantine == nil {
		return nil
	}
	if !quarantined {
		d.noteDeletion(info, log)
		return nil
	}
	if log == nil {
		if log, err = d.Open(ctx, info.TopicPartition, persistence.Config{Replicated: d.replicated}); err != nil {
			return err
		}
	}
	why := messages.Removal{
		Reason: messages.RemovalTopicDeleted,
		Detail: "the source deleted the topic, which is ephemeral",
	}
	if q.Principal != "" {
		why = messages.Removal{
			Reason:    messages.RemovalTopicRetired,
			Principal: q.Principal,
			Detail:    "the topic was retired and removed",
		}
	}
	err = d.quarantine.Keep(log, quarantine.Request{
		Info:    info,
		From:    log.LogStart(),
		To:      log.End(),
		Removal: why,
		Scope:   "topic",
	})
	return errors.Join(err, log.Close())
}

// noteDeletion tells the audit what the deletion of a mirror's topic removes, unless the log is not open.
func (d *logDirectory) noteDeletion(info persistence.Info, log persistence.Log) {
	if log != nil {
		why := messages.Removal{Reason: messages.RemovalDeleteTopic}
		request := quarantine.Request{Info: info, To: log.End(), Removal: why, Scope: "topic"}
		d.quarantine.Note(d.quarantine.Describe(log, request))
	}
}

// deleteStrayLogs runs once and deletes the logs of topics that were deleted while this node was
// down. It keeps the logs of topics created after the image's offset. Those topics are missing from
// the image only because the image is out of date.
func (d *logDirectory) deleteStrayLogs(ctx context.Context, img *metadata.Image) {
	if d.straysChecked || img.ClusterID() == "" {
		return
	}
	d.straysChecked = true
	disk := make(map[messages.TopicPartition]persistence.Info)
	for _, info := range d.Infos() {
		tp := info.TopicPartition
		if tp.Topic == messages.ClusterMetadataTopic {
			continue
		}
		disk[tp] = info
		_, quarantined := img.Quarantined(info.Key)
		t := img.Topic(tp.Topic)
		partitionExists := t != nil && int(tp.Partition) < len(t.Partitions)
		if partitionExists && (!quarantined || t.CreatedAt == info.Key.CreatedAt) {
			continue
		}
		if info.Key.CreatedAt > img.Offset() {
			d.log.Error("found a log whose topic was created after this node's latest metadata; "+
				"keeping the log because the metadata may be outdated", zap.Stringer("log", tp),
				zap.Stringer("replica", info.Key))
			continue
		}
		d.log.Info("deleting the log of a deleted topic", zap.Stringer("log", tp), zap.Stringer("replica", info.Key))
		if err := d.deleteTopicLog(ctx, info, nil); err != nil {
			d.log.Error("deleting the log of a deleted topic failed", zap.Stringer("log", tp), zap.Error(err))
			continue
		}
		delete(disk, tp)
	}
	d.mu.Lock()
	d.found = disk
	d.mu.Unlock()
	err := d.checkpoints.Forget(func(key messages.PartitionKey) bool {
		t := img.TopicByID(key.TopicID)
		topicExists := t != nil && t.CreatedAt == key.CreatedAt
		return key.TopicID == messages.MetadataTopicID || key.CreatedAt > img.Offset() || topicExists
	})
	if err != nil {
		d.log.Error("removing checkpoints of deleted topics failed", zap.Error(err))
	}
}

// deleteStaleLog deletes a log that belongs to an earlier topic with the same name. A crash can
// leave one behind.
func (d *logDirectory) deleteStaleLog(ctx context.Context, want persistence.Info) error {
	tp := want.TopicPartition
	have, ok := d.leftover(tp)
	if !ok {
		return nil
	}
	if d.belongsToOtherTopic(have.Key, want.Key) {
		d.log.Warn("deleting the log of an earlier topic with the same name", zap.Stringer("log", tp),
			zap.Stringer("deleted_replica", have.Key), zap.Stringer("current_replica", want.Key))
		if err := d.deleteTopicLog(ctx, have, nil); err != nil {
			return fmt.Errorf("delete stale log: %w", err)
		}
	}
	d.forget(tp)
	return nil
}

// belongsToOtherTopic reports whether a log on disk belongs to a different topic with the same
// name.
//
// have is the key stored with the log, and want is the partition's key in the metadata. A crash can
// leave a log without a stored topic ID. Such a log is attributed to want only if want has a
// checkpoint, because a checkpoint is written before the first append.
//
// A multi-node cluster applies the same rule if the IDs are equal but the log lacks the topic's
// creation offset, because a recreated topic can reuse the ID. Deleting the log is safe there,
// because a log without a checkpoint is copied from a peer anyway.
func (d *logDirectory) belongsToOtherTopic(have, want messages.PartitionKey) bool {
	lacksCreationOffset := have.TopicID == want.TopicID && have.CreatedAt == 0
	if have.TopicID.IsZero() || (lacksCreationOffset && d.replicated) {
		_, known := d.checkpoints.Peek(want)
		return !known
	}
	return have.TopicID != want.TopicID || (have.CreatedAt > 0 && have.CreatedAt != want.CreatedAt)
}

func openOrCreate(
	ctx context.Context, logs LogStore, info persistence.Info, cfg persistence.Config,
) (persistence.Log, error) {
	log, err := logs.Open(ctx, info.TopicPartition, cfg)
	if errors.Is(err, persistence.ErrNotFound) {
		return logs.Create(ctx, info, cfg)
	}
	return log, err
}
