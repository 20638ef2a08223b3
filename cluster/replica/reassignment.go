package replica

import (
	"context"

	"kagami/messages"
)

// SyncRequest asks a node which of its replicas are in sync. Heartbeats carry similar information,
// but a heartbeat may predate the metadata change that prompted the request.
type SyncRequest struct {
	// MetadataOffset is the offset up to which the node must have applied the metadata log before
	// it responds. Otherwise the node could confirm a replica and then delete it because of an
	// older metadata change that it had not applied yet.
	MetadataOffset int64
	Checks         []SyncCheck
}

// SyncCheck describes the progress that one replica must have made to be confirmed as in sync.
type SyncCheck struct {
	Key         messages.PartitionKey
	LeaderEpoch int32  // the replica must have seen a leader take over at this epoch or a later one
	Sequence    uint64 // the node must have applied the partition's journal shard up to this sequence
}

// NewSyncCheck returns a check that a replica passes once it has seen a leader claim the given epoch
// or a later one, and has applied the partition's journal shard as far as this node has now.
func (rep *Replicator) NewSyncCheck(key messages.PartitionKey, leaderEpoch int32) SyncCheck {
	return SyncCheck{Key: key, LeaderEpoch: leaderEpoch, Sequence: rep.ShardOf(key).Applied()}
}

// ConfirmInSync returns the keys of the local replicas that are in sync and have reached the leader
// epoch and journal sequence given in req.Checks. Such a replica has every record that was
// committed under an earlier leader epoch.
func (rep *Replicator) ConfirmInSync(ctx context.Context, req SyncRequest) (confirmed []messages.PartitionKey) {
	if _, data := rep.attachedReplicas(); data == nil || data.WaitOpened(ctx, req.MetadataOffset) != nil {
		return nil
	}
	for _, c := range req.Checks {
		o := rep.replica(c.Key)
		if o == nil || rep.WaitApplied(ctx, c.Key, c.Sequence) != nil {
			continue
		}
		if now, err := o.stateOnlyChunk(); err == nil && now.state.Epoch >= c.LeaderEpoch {
			confirmed = append(confirmed, c.Key)
		}
	}
	return confirmed
}
