package replica

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/messages"
	"kagami/persistence"
)

// metadataSegmentBytes is well below Kafka's default of 1 GiB, so that snapshots free disk space
// sooner.
const metadataSegmentBytes = 64 << 20

// OpenMetadataReplica opens or creates the metadata log of a single-node cluster. Every append is
// synced. The controller must call Claim before it appends. The caller must close the metadata
// store before the replica.
func OpenMetadataReplica(
	ctx context.Context, node messages.NodeID, logs LogStore, checkpoints *checkpoint.Store, logger *zap.Logger,
) (*Replica, error) {
	return openMetadataReplica(ctx, node, logs, checkpoints, nil, logger)
}

// OpenMetadataReplica opens or creates the metadata log of a multi-node cluster. Pass the result
// to StartMetadata.
func (rep *Replicator) OpenMetadataReplica(ctx context.Context, logs LogStore) (*Replica, error) {
	return openMetadataReplica(ctx, rep.opts.Node, logs, rep.checkpoints, rep, rep.opts.Logger)
}

func openMetadataReplica(
	ctx context.Context, node messages.NodeID, logs LogStore, checkpoints *checkpoint.Store, rep *Replicator,
	logger *zap.Logger,
) (*Replica, error) {
	info := persistence.Info{
		TopicPartition: messages.TopicPartition{Topic: messages.ClusterMetadataTopic},
		Key:            messages.PartitionKey{TopicID: messages.MetadataTopicID},
	}
	cfg := persistence.Config{FlushAlways: rep == nil, Replicated: rep != nil, SegmentBytes: metadataSegmentBytes}
	if rep == nil {
		_, cfg.MustExist = checkpoints.Peek(info.Key)
	}
	log, err := openOrCreate(ctx, logs, info, cfg)
	if err != nil {
		return nil, fmt.Errorf("open metadata log: %w", err)
	}
	// Topics are created only after synced metadata. Without it, their logs would pass for those of deleted topics.
	if cfg.MustExist && log.End() == 0 && len(logs.Infos()) > 1 {
		return nil, errors.Join(fmt.Errorf("%w: the metadata log is empty although topics exist; %s",
			persistence.ErrCorrupt, persistence.LostMetadataRemedy), log.Close())
	}
	r, o, err := open(Options{
		Key: info.Key, Partition: info.TopicPartition, Node: node, Log: log, Checkpoints: checkpoints, Admit: true,
		Logger:     logger.Named("metadata"),
		replicator: rep, startsEmpty: true,
	})
	if err != nil {
		return nil, errors.Join(err, log.Close())
	}
	if o != nil {
		r.localStart = true
		rep.route(o)
	}
	return r, nil
}
