package mirror

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// AwaitsFirstStart reports whether the mirror has a start position that applies to the next topics that it starts.
func AwaitsFirstStart(image *metadata.Image, mirror string) bool {
	m := image.Mirror(mirror)
	return m != nil && hasUnusedPosition(m) && len(image.TopicsOfMirror(mirror)) == 0
}

func hasUnusedPosition(m *metadata.Mirror) bool {
	return config.MirrorValues(m.Configs).String(config.MirrorStartPosition) != config.StartEarliest && !m.State.Started
}

// ApplyStartPosition sets the StartOffsets of the topics that do not exist here, if this is the first start of a
// mirror that has a start position. A topic that is compacted or whose configs cannot be read is copied whole, and
// so is a partition whose leader does not respond.
func ApplyStartPosition(
	ctx context.Context, source *fetch.Source, image *metadata.Image, mirror string, topics []messages.MirrorTopic,
) error {
	if !AwaitsFirstStart(image, mirror) || len(topics) == 0 {
		return nil
	}
	var names []string
	for _, t := range topics {
		names = append(names, t.Name)
	}
	cluster, err := source.Topics(ctx, names)
	if err != nil {
		return fmt.Errorf("find the start position: %w", err)
	}
	var partial []fetch.SourceTopic
	for chunk := range slices.Chunk(names, configChunkSize) {
		configs, err := source.TopicConfigs(ctx, chunk)
		if err != nil {
			return fmt.Errorf("find the start position: %w", err)
		}
		for _, name := range chunk {
			if policy := sourceConfigs(configs[name])[config.CleanupPolicy]; policy != "" &&
				!strings.Contains(policy, "compact") && image.Topic(name) == nil {
				partial = append(partial, cluster.Topics[name])
			}
		}
	}
	// No position lies beyond the last stable offset, so that open transactions are copied completely.
	first := source.LogStarts(ctx, partial)
	offsets := source.StableOffsets(ctx, partial)
	at, byTime := config.StartTime(image.Mirror(mirror).Configs[config.MirrorStartPosition])
	limits := offsets
	if byTime {
		limits = source.OffsetsAt(ctx, partial, at)
	}
	for i, t := range topics {
		starts := offsets[t.Name]
		for n := range starts {
			starts[n] = min(starts[n], limits[t.Name][n])
			if starts[n] <= first[t.Name][n] {
				starts[n] = 0
			}
		}
		topics[i].StartOffsets = messages.NewStartOffsets(starts)
	}
	return context.Cause(ctx)
}

// closeStartPosition records that the first start is over, so that later topics are copied whole even if all
// earlier ones have been deleted. A mirror that finds nothing to start, for example because of a mistyped
// pattern, keeps its position.
func (r refresher) closeStartPosition(ctx context.Context, image *metadata.Image) {
	if hasUnusedPosition(image.Mirror(r.mirror)) && len(r.host.Image().TopicsOfMirror(r.mirror)) > 0 {
		r.submit(ctx, "record the first start", messages.UpdateMirrorState{Mirror: r.mirror, Started: true})
	}
}

// findLeftOut returns the start offsets below which the source still has records, and describes them in the status.
func (r refresher) findLeftOut(
	ctx context.Context, image *metadata.Image, view *SourceView,
) map[messages.TopicPartition]int64 {
	starts := map[string][]int64{}
	described := []fetch.SourceTopic{}
	for _, t := range image.TopicsOfMirror(r.mirror) {
		if offsets := t.StartOffsets(); len(offsets) > 0 && t.Desired != messages.DesiredStopped {
			starts[t.Name] = offsets.All(len(t.Partitions))
			if source, ok := view.Topics[t.Name]; ok {
				described = append(described, source)
			}
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, leaderPatience, messages.ErrTimedOut)
	defer cancel()
	first := r.source.LogStarts(ctx, described)
	leftOut := map[messages.TopicPartition]int64{}
	topics := map[string]bool{}
	records := int64(0)
	for name, offsets := range starts {
		for i, start := range offsets {
			from := int64(0)
			if i < len(first[name]) {
				from = max(0, first[name][i])
			}
			if from < start {
				leftOut[messages.TopicPartition{Topic: name, Partition: int32(i)}] = start
				topics[name] = true
				records = records + start - from
			}
		}
	}
	var note []protection.Finding
	if len(topics) > 0 {
		note = []protection.Finding{{
			Kind: protection.KindLeftOut, Topics: slices.Sorted(maps.Keys(topics)),
			Text: "the start position has left out up to " + plural.Count(records, "older record") +
				", which only the source has",
		}}
	}
	r.findings.Set(string(protection.KindLeftOut), note...)
	return leftOut
}
