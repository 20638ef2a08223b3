package check

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/dustin/go-humanize"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
)

// diskUseWarning is the fraction of the free disk space that the data to be copied may take before
// the disk check warns.
const diskUseWarning = 0.8

func (c *checker) checkDisk(ctx context.Context, wanted func(topic string) bool) {
	if c.node.FreeBytes < 0 {
		c.warn("disk", "the free disk space is unknown on this operating system",
			"Compare the free space in log.dirs with the size of the source's topics.")
		return
	}
	free := humanize.IBytes(uint64(c.node.FreeBytes))
	sizes, err := c.source.LogSizes(ctx, c.brokers)
	if fetch.IsDenied(err) {
		c.warn("disk", free+" are free, but the source does not disclose the size of its topics",
			syncrun.Grant(c.conn, roles.Inventory))
		return
	} else if err != nil {
		c.warn("disk", fmt.Sprintf("%s are free, but the size of the source's topics is unknown: %v", free, err),
			"Compare the free space with the size of the source's topics.")
		return
	}
	tiers, err := c.addTieredSizes(ctx, wanted, sizes)
	if err != nil {
		c.warn("disk", fmt.Sprintf("%s are free, but whether the source's topics use tiered storage is unknown: %v",
			free, err), "Compare the free space with the size of the source's topics.")
		return
	}
	c.compareWithFreeSpace(c.bytesToCopy(wanted, sizes), tiers)
}

func (c *checker) compareWithFreeSpace(needed int64, tiers tieredTopics) {
	message := fmt.Sprintf("about %s remain to be copied, and %s are free",
		humanize.IBytes(uint64(needed)), humanize.IBytes(uint64(c.node.FreeBytes)))
	if len(tiers.estimated) > 0 {
		message += "; the part of " + list("topic", tiers.estimated) +
			" in tiered storage is estimated from the offsets"
	}
	if len(tiers.unknown) > 0 {
		message += "; that leaves out the part of " + list("topic", tiers.unknown) +
			" in tiered storage, whose size is unknown"
	}
	const fix = "Add disk space or nodes, mirror fewer topics, or shorten their retention on the source."
	switch {
	case needed > c.node.FreeBytes:
		c.fail("disk", message, fix)
	case float64(needed) > diskUseWarning*float64(c.node.FreeBytes):
		c.warn("disk", message, fix)
	case len(tiers.unknown) > 0:
		c.warn("disk", message, "Compare the free space with the size of the source's tiered storage.")
	default:
		c.ok("disk", message)
	}
}

// bytesToCopy estimates how much the selected topics will add to this node's disk. It assumes that
// new partitions are spread evenly over the nodes.
func (c *checker) bytesToCopy(wanted func(topic string) bool, sizes map[messages.TopicPartition]int64) int64 {
	share := c.replicaShare()
	var total float64
	for tp, size := range sizes {
		if !wanted(tp.Topic) {
			continue
		}
		local := c.node.Image.Topic(tp.Topic)
		if local == nil || int(tp.Partition) >= len(local.Partitions) {
			total += float64(size) * share
		} else if p, _ := local.Partition(tp.Partition); slices.Contains(p.Replicas, c.node.ID) {
			total += float64(max(0, size-c.node.LogBytes[tp]))
		}
	}
	return int64(min(math.Ceil(total), math.MaxInt64/2))
}

// replicaShare returns the fraction of new partitions that have a replica on this node.
func (c *checker) replicaShare() float64 {
	return min(1,
		float64(c.node.Settings.Int(config.DefaultReplicationFactor))/float64(max(1, len(c.node.Image.Nodes()))))
}
