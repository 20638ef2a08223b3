package kafkacli

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/cmd/internal/screen"
	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/messages"
)

// skipRetired returns those of topics that a start must leave alone, and warns about them. These topics
// are retired and writable here, so applications may depend on them. A start still applies to a topic
// that include names exactly, and to one that it fails back.
func (t *mirrorsTool) skipRetired(ctx context.Context, topics, include, exclude []string) (map[string]bool, error) {
	patterns, err := messages.CompilePatterns(include)
	if err != nil {
		return nil, err
	}
	named := patterns.Names()
	skipped, err := t.findRetiredWritable(ctx, slices.DeleteFunc(slices.Clone(topics), func(topic string) bool {
		return slices.Contains(named, topic)
	}))
	if err != nil || len(skipped) == 0 {
		return nil, err
	}
	for _, topic := range t.findFailbacks(ctx, include, exclude) {
		delete(skipped, topic)
	}
	if len(skipped) > 0 {
		t.errf("Warning: skipping %s switched over or retired and %s writable here. "+
			"To make one read-only and mirror it again, name it exactly in --topics: %s\n",
			plural.Phrase(len(skipped), "topic that was", "topics that were"), plural.Word(len(skipped), "is", "are"),
			screen.Names(slices.Sorted(maps.Keys(skipped)), t.All))
	}
	return skipped, nil
}

// findRetiredWritable returns those of topics that are retired, have no write fence and are in no return.
func (t *mirrorsTool) findRetiredWritable(ctx context.Context, topics []string) (map[string]bool, error) {
	found := map[string]bool{}
	if len(topics) == 0 {
		return found, nil
	}
	listed, err := t.client.ListMirrorTopics(ctx, topics)
	if err != nil {
		return nil, fmt.Errorf("look for retired topics: %w", err)
	}
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, topic := range topics {
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
			ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic,
			ConfigNames: []string{config.MirrorWriteFence},
		})
	}
	resp, err := req.RequestWith(ctx, t.client.Kgo())
	if err != nil {
		return nil, fmt.Errorf("look for retired topics: %w", err)
	}
	// A topic with an error either does not exist here, or this user may not start it.
	for _, r := range resp.Resources {
		fenced := slices.ContainsFunc(r.Configs, func(c kmsg.DescribeConfigsResponseResourceConfig) bool {
			return c.Value != nil && *c.Value != ""
		})
		topic := listed[r.ResourceName]
		isWritableHere := !topic.Fed && topic.MovedTo == "" && !fenced
		if topic.Retired && isWritableHere {
			found[r.ResourceName] = true
		}
	}
	return found, nil
}

// findFailbacks returns the selected topics that the source has mirrored from this cluster since they were
// stopped here. It omits a topic if that cannot be determined, so that a retired topic stays writable.
func (t *mirrorsTool) findFailbacks(ctx context.Context, include, exclude []string) (topics []string) {
	plan, err := t.client.PlanMirrorStart(ctx, t.Mirror, client.StartOptions{
		IncludePatterns: include,
		ExcludePatterns: exclude,
	})
	if err != nil {
		return nil
	}
	described, err := t.client.DescribeClusterMirrors(ctx, nil, client.DescribeOptions{})
	if err != nil {
		return nil
	}
	own := map[messages.TopicPartition]int32{}
	for _, m := range described.Mirrors {
		for _, p := range m.Partitions {
			if p.State == messages.StateStopped.String() {
				own[messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}] = p.LastMirrorEpoch
			}
		}
	}
	for _, p := range plan.Partitions {
		if epoch, ok := own[messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}]; ok && !p.Unknown &&
			p.LastMirrorEpoch > epoch {
			topics = append(topics, p.Topic)
		}
	}
	return topics
}
