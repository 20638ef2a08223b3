package client

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// Membership names a topic's mirror and the state that the operator last requested. The topic's
// partitions may not have reached that state yet.
type Membership struct {
	Mirror  string
	Desired messages.Desired
}

// MirrorTopics returns the membership of every mirror topic, keyed by topic name. It reads only
// topic configs, so it works even when mirroring has failed. It omits topics whose configs the
// caller is not authorized to describe.
func (c *Client) MirrorTopics(ctx context.Context) (map[string]Membership, error) {
	meta, err := kadm.NewClient(c.kgo).Metadata(ctx)
	if err != nil {
		return nil, fmt.Errorf("list topics: %w", err)
	}
	return c.lookUpMemberships(ctx, meta.Topics)
}

func (c *Client) lookUpMemberships(ctx context.Context, topics kadm.TopicDetails) (map[string]Membership, error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, name := range topics.Names() {
		if messages.IsInternalTopic(name) || topics[name].Err != nil {
			continue
		}
		res := kmsg.NewDescribeConfigsRequestResource()
		res.ResourceType = kmsg.ConfigResourceTypeTopic
		res.ResourceName = name
		res.ConfigNames = []string{messages.MirrorNameConfig}
		req.Resources = append(req.Resources, res)
	}
	out := map[string]Membership{}
	if len(req.Resources) == 0 {
		return out, nil
	}
	resp, err := req.RequestWith(ctx, c.kgo)
	if err != nil {
		return nil, fmt.Errorf("look up the mirrors of topics: %w", err)
	}
	for _, r := range resp.Resources {
		for _, cfg := range r.Configs {
			if cfg.Name == messages.MirrorNameConfig && cfg.Value != nil && *cfg.Value != "" {
				mirror, desired := messages.ParseMirrorName(*cfg.Value)
				out[r.ResourceName] = Membership{mirror, desired}
			}
		}
	}
	return out, nil
}
