package check

// A broker reports only the size of its own disk's segments, but a mirror also copies what is in tiered storage.

import (
	"context"
	"maps"
	"math"
	"slices"

	"kagami/fetch"
	"kagami/messages"
)

// tierConfigs has the topic configs that enable tiered storage in Apache Kafka, Confluent Platform and Redpanda. Only
// the first is known to come with the offset at which the local log starts.
var tierConfigs = []string{"remote.storage.enable", "confluent.tier.enable", "redpanda.remote.write"}

// tieredTopics names the topics with records in tiered storage, by whether their size could be estimated.
type tieredTopics struct{ estimated, unknown []string }

// logRange holds the offsets of a source partition. Each is [messages.NoOffset] if it is unknown.
type logRange struct{ start, localStart, end int64 }

// fullSize extrapolates the size of a partition from that of its local segments, or returns false if they do not allow
// that.
func (r logRange) fullSize(local int64) (int64, bool) {
	switch {
	case r.start < 0 || r.localStart < 0 || r.end < 0:
		return local, false
	case r.localStart <= r.start:
		return local, true
	case r.end <= r.localStart || local <= 0:
		return local, false
	}
	return int64(min(float64(local)*float64(r.end-r.start)/float64(r.end-r.localStart), math.MaxInt64/2)), true
}

// addTieredSizes adds to sizes what the wanted topics have in tiered storage.
func (c *checker) addTieredSizes(
	ctx context.Context, wanted func(topic string) bool, sizes map[messages.TopicPartition]int64,
) (tiers tieredTopics, _ error) {
	cluster, err := c.source.Topics(ctx, nil)
	if err != nil {
		return tiers, err
	}
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(cluster.Topics)), func(name string) bool {
		return !wanted(name)
	})
	configs, err := c.source.TopicConfigs(ctx, names, tierConfigs...)
	if err != nil {
		return tiers, err
	}
	var topics []fetch.SourceTopic
	for _, name := range names {
		enables := func(key string) bool {
			return configs[name].Overrides[key] == "true" || configs[name].Defaults[key] == "true"
		}
		if enables(tierConfigs[0]) || configs[name].Err != nil {
			topics = append(topics, cluster.Topics[name])
		} else if slices.ContainsFunc(tierConfigs, enables) {
			tiers.unknown = append(tiers.unknown, name)
		}
	}
	starts := c.source.LogStarts(ctx, topics)
	localStarts := c.source.LocalStarts(ctx, topics)
	ends := c.source.EndOffsets(ctx, topics)
	for _, t := range topics {
		var estimated, unknown bool
		for i := range t.Partitions {
			tp := messages.TopicPartition{Topic: t.Name, Partition: int32(i)}
			size, known := logRange{starts[t.Name][i], localStarts[t.Name][i], ends[t.Name][i]}.fullSize(sizes[tp])
			estimated = estimated || size > sizes[tp]
			unknown = unknown || !known
			sizes[tp] = size
		}
		if unknown && configs[t.Name].Err == nil { // another check reports hidden configs
			tiers.unknown = append(tiers.unknown, t.Name)
		} else if estimated {
			tiers.estimated = append(tiers.estimated, t.Name)
		}
	}
	return tiers, nil
}
