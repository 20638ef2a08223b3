package fetch

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

const (
	minISRKey = "min.insync.replicas"
	// minISRAssumed is used if the source does not reveal min.insync.replicas. It is the usual setting
	// of replicated topics, and never raises an alarm while at least two replicas are in sync.
	minISRAssumed = 2
)

// hasLaggingReplica reports whether the ISR lacks a replica. A leader is always in its ISR, so an empty
// ISR means that the source does not report one, as some managed services do.
func hasLaggingReplica(p SourcePartition) bool {
	return p.Leader.ID >= 0 && p.InSync > 0 && p.InSync < p.Replicas
}

// ISRShortfalls returns the partitions of topics whose ISR is smaller than both min.insync.replicas and
// their replica count. It sends a request only if some ISR lacks a replica.
func (s *Source) ISRShortfalls(ctx context.Context, topics []SourceTopic) map[messages.TopicPartition]ISRShortfall {
	return findISRShortfalls(ctx, s.client, topics)
}

// ReadISRShortfalls is [Source.ISRShortfalls] for tools, which have a plain client and topic names.
func ReadISRShortfalls(
	ctx context.Context, source kmsg.Requestor, names []string,
) (map[messages.TopicPartition]ISRShortfall, error) {
	resp, err := metadataRequest(names).RequestWith(ctx, source)
	if err != nil {
		return nil, err
	}
	c, err := clusterFromMetadata(resp)
	return findISRShortfalls(ctx, source, slices.Collect(maps.Values(c.Topics))), err
}

func findISRShortfalls(
	ctx context.Context, source kmsg.Requestor, topics []SourceTopic,
) map[messages.TopicPartition]ISRShortfall {
	var names []string
	for _, t := range topics {
		if slices.ContainsFunc(t.Partitions, hasLaggingReplica) {
			names = append(names, t.Name)
		}
	}
	// After an error, the value is assumed.
	configs, _ := describeTopicConfigs(ctx, source, "", names, []string{minISRKey})
	out := map[messages.TopicPartition]ISRShortfall{}
	for _, t := range topics {
		for i, p := range t.Partitions {
			if !hasLaggingReplica(p) {
				continue
			}
			minimum, err := strconv.ParseInt(cmp.Or(configs[t.Name].Overrides[minISRKey],
				configs[t.Name].Defaults[minISRKey]), 10, 32)
			if err != nil {
				minimum = minISRAssumed
			}
			if p.InSync < int32(minimum) {
				out[messages.TopicPartition{Topic: t.Name, Partition: int32(i)}] = ISRShortfall{
					InSync:  p.InSync,
					Min:     int32(minimum),
					Assumed: err != nil,
				}
			}
		}
	}
	return out
}
