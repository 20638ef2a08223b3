package replica

import (
	"context"
	"fmt"
	"slices"

	"kagami/cluster/disk"
	"kagami/messages"
)

// journalWrites is how many times a node stores an append that travels through the journal: in the
// Raft log, in the stream and in the segment.
const journalWrites = 3

// admitAppend checks that enough replicas have disk space for a producer's or a mirror's batches. It
// can block briefly, so the caller must not hold r.mu.
func (r *Replica) admitAppend(ctx context.Context, bytes int, reserve disk.Reserve) (disk.Route, error) {
	if r.disks == nil {
		return disk.Route{}, nil
	}
	w := r.order.diskWrite(bytes)
	w.Reserve = reserve
	return r.disks.Admit(ctx, w)
}

// ReserveDisk fails with messages.ErrLowDiskSpace unless enough replicas have room for the given bytes: above
// the mirror reserve if they are mirrored records, and above the produce reserve otherwise.
func (r *Replica) ReserveDisk(ctx context.Context, bytes int64, mirrored bool) (err error) {
	reserve := disk.ProduceReserve
	if mirrored {
		reserve = disk.MirrorReserve
	}
	if bytes > 0 {
		_, err = r.admitAppend(ctx, int(bytes), reserve)
	}
	return err
}

func (o *replicatedOrderer) diskWrite(bytes int) disk.Write {
	rep := o.rep
	w := disk.Write{Bytes: int64(bytes), Quorum: 1}
	if bytes < rep.opts.stageBytesMin {
		w.Bytes *= journalWrites
	}
	// If the topic has been deleted, the append itself fails.
	if followers, majority, err := rep.followers(o.local.key); err == nil {
		w.Followers = followers
		w.Quorum = majority
	}
	return w
}

// admitCopy checks that this node has disk space for batches that it has copied from a peer. A
// reassignment is optional, so it leaves the mirror reserve free. Other copies restore lost
// redundancy and leave only the produce reserve. Internal topics are always copied.
func (rep *Replicator) admitCopy(ctx context.Context, key messages.PartitionKey, batches []byte) error {
	_, data := rep.attachedReplicas()
	if data == nil || len(batches) == 0 {
		return nil
	}
	_, t, ok := data.lookup(key)
	if !ok || messages.IsInternalTopic(t.topic.Name) {
		return nil
	}
	w := disk.Write{Bytes: int64(len(batches)), Reserve: disk.ProduceReserve, Quorum: 1}
	if slices.Contains(t.topic.Partitions[key.Partition].Adding, rep.opts.Node) {
		w.Reserve = disk.MirrorReserve
	}
	if _, err := data.opts.Disks.Admit(ctx, w); err != nil {
		return fmt.Errorf("copy %s-%d: %w", t.topic.Name, key.Partition, err)
	}
	return nil
}
