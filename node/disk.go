package node

import (
	"context"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/disk"
	"kagami/internal/config"
)

// diskInterval is how often a node measures its disk and reads the other nodes' measurements from
// their heartbeats.
const diskInterval = 100 * time.Millisecond

// measureDisk measures this node's disk now.
func (n *Node) measureDisk() disk.Usage {
	var dynamic map[string]string
	if image := n.currentImage(); image != nil {
		dynamic = image.BrokerConfig(n.cfg.NodeID)
	}
	v := config.BrokerValues(dynamic, n.cfg.static)
	size, free := n.cfg.DiskSpace(n.cfg.DataDir)
	u := disk.Usage{Node: n.cfg.NodeID, Dir: n.cfg.DataDir, Size: max(size, 0), Free: max(free, 0)}
	return u.WithReserves(v.Int64(config.DiskProduceReserve), v.Int64(config.DiskMirrorReserve))
}

// spaceAboveReserve returns the size of the disk and the bytes that mirroring may still use, which
// are negative below the reserve. The size is 0 if it is unknown.
func (n *Node) spaceAboveReserve() (size, free int64) {
	u := n.measureDisk()
	return u.Size, u.Free - u.MirrorReserve
}

// watchDisks keeps n.disks up to date until the node is closed, and logs when this node's disk
// reaches or leaves a reserve.
func (n *Node) watchDisks(ctx context.Context) error {
	var last disk.Sample
	update := func() {
		now := disk.Sample{Usage: n.measureDisk(), Number: last.Number + 1}
		var others []disk.Sample
		for _, id := range n.members.Live() {
			if id == n.cfg.NodeID {
				continue
			}
			b, _, _ := n.members.LastHeartbeat(id)
			b.Disk.Node = id
			others = append(others, disk.Sample{Usage: b.Disk, Number: b.Number})
		}
		n.disks.Update(now, others...)
		for _, r := range []disk.Reserve{disk.MirrorReserve, disk.ProduceReserve} {
			if reached := now.Reached(r); reached && !last.Reached(r) {
				n.log.Error("the disk has reached a reserve; free space or enlarge it", zap.Stringer("stops", r), zap.String("dir", now.Dir), zap.Int64("free_bytes", now.Free))
			} else if !reached && last.Reached(r) {
				n.log.Info("the disk has space above a reserve again", zap.Stringer("resumes", r), zap.String("dir", now.Dir), zap.Int64("free_bytes", now.Free))
			}
		}
		last = now
	}
	update()
	n.runInBackground(ctx, func(ctx context.Context) {
		for n.clock.Sleep(ctx, diskInterval) == nil {
			update()
		}
	})
	return nil
}
