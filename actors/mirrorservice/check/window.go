package check

// The rewind window keeps what the source deletes or compacts. For topics in a steady state, that is as much as is
// written.

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/dustin/go-humanize"

	"kagami/fetch"
	"kagami/internal/config"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/messages/batch"
)

const (
	// rateSpan is the time from whose writes those of the window are estimated.
	rateSpan = time.Hour
	// sampleOffsets is how far before its end a log is read to find the size of its records.
	sampleOffsets = 100
	sampleTimeout = 5 * time.Second
)

// checkWindow estimates the disk space that the rewind window takes on this node, if the mirror has one.
func (c *checker) checkWindow(ctx context.Context, wanted func(topic string) bool) {
	values := config.MirrorValues(c.configs)
	window := time.Duration(values.Int64(config.MirrorRewind)) * time.Millisecond
	excluded := values.List(config.MirrorRewindExclude)
	if window == 0 {
		return
	}
	const fix = "Add disk space or nodes, lower " + config.MirrorRewind + ", or name large topics in " +
		config.MirrorRewindExclude + "."
	cluster, err := c.source.Topics(ctx, nil)
	if err != nil {
		c.warn("rewind", fmt.Sprint("the size of the rewind window is unknown: ", err), "Repeat the command.")
		return
	}
	topics := slices.DeleteFunc(slices.Collect(maps.Values(cluster.Topics)), func(t fetch.SourceTopic) bool {
		return !wanted(t.Name) || slices.Contains(excluded, t.Name)
	})
	needed := c.recentBytes(ctx, topics) * c.replicaShare() * float64(window) / float64(rateSpan)
	message := fmt.Sprintf("at the write rate of the last hour, a rewind window of %s takes up to %s on each node, "+
		"besides the topics", timefmt.Duration(window), humanize.IBytes(uint64(needed)))
	if c.node.FreeBytes >= 0 && needed > diskUseWarning*float64(c.node.FreeBytes) {
		c.warn("rewind", message+", and "+humanize.IBytes(uint64(c.node.FreeBytes))+" are free", fix)
		return
	}
	c.ok("rewind", message)
}

// recentBytes estimates how much was written to the topics within rateSpan. It reads the last records of one partition
// of each.
func (c *checker) recentBytes(ctx context.Context, topics []fetch.SourceTopic) (total float64) {
	ends := c.source.EndOffsets(ctx, topics)
	since := c.source.OffsetsAt(ctx, topics, c.node.Clock.Now().Add(-rateSpan))
	written := map[string]int64{}
	samples := map[messages.TopicPartition]int64{}
	for _, t := range topics {
		for i, from := range since[t.Name] {
			end := ends[t.Name][i]
			if from < 0 || from >= end {
				continue
			}
			if written[t.Name] == 0 {
				samples[messages.TopicPartition{Topic: t.Name, Partition: int32(i)}] = max(from, end-sampleOffsets)
			}
			written[t.Name] += end - from
		}
	}
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	for len(samples) > 0 {
		chunks := c.source.ReadLogs(ctx, topics, samples, nil)
		if len(chunks) == 0 {
			break
		}
		for tp, chunk := range chunks {
			total += float64(written[tp.Topic]) * bytesPerOffset(chunk.Batches)
			delete(samples, tp)
		}
	}
	return total
}

// bytesPerOffset returns the average over whole batches, or 0 if there are none.
func bytesPerOffset(batches []byte) float64 {
	var offsets int64
	for rest := batches; len(rest) > 0; {
		h, _, next, err := batch.Next(rest)
		if err != nil {
			break
		}
		offsets = offsets + h.LastOffset() - h.BaseOffset + 1
		rest = next
	}
	return float64(len(batches)) / float64(max(1, offsets))
}
