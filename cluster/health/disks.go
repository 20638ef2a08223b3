package health

import (
	"context"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/disk"
	"kagami/cluster/membership"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// diskInterval is how often a node measures its disk and reads the other nodes' measurements from
// their heartbeats.
const diskInterval = 100 * time.Millisecond

// Disks keeps a Guard up to date with this node's disk and with the heartbeats of the other nodes.
// All fields are required. Only Measure is safe for concurrent use.
type Disks struct {
	Guard *disk.Guard
	Node  messages.NodeID
	Dir   string
	// Space returns the total and usable bytes of the file system that holds dir, or -1 if unknown.
	Space  func(dir string) (total, usable int64)
	Image  func() *metadata.Image // returns nil until the metadata is open
	Static map[string]string      // settings from the node's config file
	Clock  clock.Clock
	Log    *zap.Logger

	last disk.Sample
}

// Measure measures this node's disk now.
func (d *Disks) Measure() disk.Usage {
	var dynamic map[string]string
	if image := d.Image(); image != nil {
		dynamic = image.BrokerConfig(d.Node)
	}
	v := config.BrokerValues(dynamic, d.Static)
	size, free := d.Space(d.Dir)
	u := disk.Usage{Node: d.Node, Dir: d.Dir, Size: max(size, 0), Free: max(free, 0)}
	return u.WithReserves(v.Int64(config.DiskProduceReserve), v.Int64(config.DiskMirrorReserve))
}

// Watch calls Update periodically until ctx ends.
func (d *Disks) Watch(ctx context.Context, members *membership.Membership) {
	for clock.Tick(ctx, d.Clock, diskInterval) == nil {
		d.Update(members)
	}
}

// Update passes new measurements to the Guard, and logs when this node's disk reaches or leaves a
// reserve.
func (d *Disks) Update(members *membership.Membership) {
	now := disk.Sample{Usage: d.Measure(), Number: d.last.Number + 1}
	var others []disk.Sample
	for _, id := range members.Others() {
		b, _, _ := members.LastHeartbeat(id)
		b.Disk.Node = id
		others = append(others, disk.Sample{Usage: b.Disk, Number: b.Number})
	}
	d.Guard.Update(now, others...)
	for _, r := range []disk.Reserve{disk.MirrorReserve, disk.ProduceReserve} {
		if reached := now.Reached(r); reached && !d.last.Reached(r) {
			d.Log.Error("the disk has reached a reserve; free space or enlarge it", zap.Stringer("stops", r),
				zap.String("dir", now.Dir), zap.Int64("free_bytes", now.Free))
		} else if !reached && d.last.Reached(r) {
			d.Log.Info("the disk has space above a reserve again", zap.Stringer("resumes", r),
				zap.String("dir", now.Dir), zap.Int64("free_bytes", now.Free))
		}
	}
	d.last = now
}
