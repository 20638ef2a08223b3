package client

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
)

// ApplyClusterMirror creates a mirror, or replaces its configs, in one atomic step. configs holds all
// settings, including mirror.topics.include; a nil value keeps a stored secret. With dryRun, nothing
// is changed.
//
// The call is safe to repeat at any time. It starts only topics that do not exist on the cluster,
// and the result's notes name the operators' changes that it kept. It requires ALTER_CONFIGS on the
// mirror, and CREATE if the mirror does not exist.
func (c *Client) ApplyClusterMirror(
	ctx context.Context, name string, configs map[string]*string, dryRun bool,
) (messages.AppliedMirror, error) {
	req := &wire.ApplyClusterMirrorRequest{MirrorName: name, DryRun: dryRun}
	for _, key := range slices.Sorted(maps.Keys(configs)) {
		req.Config = append(req.Config, wire.ApplyClusterMirrorRequestDeclaredConfig{Name: key, Value: configs[key]})
	}
	resp, err := call(ctx, c, req, func(resp *wire.ApplyClusterMirrorResponse) (int16, *string) {
		return resp.ErrorCode, resp.ErrorMessage
	})
	if err != nil {
		return messages.AppliedMirror{}, err
	}
	result := messages.AppliedMirror{Created: resp.Created, Notes: resp.Notes}
	for _, d := range resp.Changes {
		result.Changes = append(result.Changes, messages.ConfigDiff{Name: d.Name, Old: d.Old, New: d.New})
	}
	if result.Created && !dryRun {
		c.awaitListedEverywhere(ctx, name)
	}
	return result, nil
}

// AlterMirrorConfigs sets some of a mirror's configs in one atomic step. A nil value returns a config
// to its default. The call requires ALTER_CONFIGS on the mirror.
func (c *Client) AlterMirrorConfigs(ctx context.Context, mirror string, configs map[string]*string) error {
	resource := kmsg.IncrementalAlterConfigsRequestResource{
		ResourceType: kmsg.ConfigResourceType(messages.ResourceClusterMirror),
		ResourceName: mirror,
	}
	for _, key := range slices.Sorted(maps.Keys(configs)) {
		change := kmsg.IncrementalAlterConfigsRequestResourceConfig{
			Name:  key,
			Op:    kmsg.IncrementalAlterConfigOpSet,
			Value: configs[key],
		}
		if change.Value == nil {
			change.Op = kmsg.IncrementalAlterConfigOpDelete
		}
		resource.Configs = append(resource.Configs, change)
	}
	req := annotated(ctx, kmsg.NewPtrIncrementalAlterConfigsRequest())
	req.Resources = append(req.Resources, resource)
	// kgo would rebuild a request whose type it knows, without the tagged fields.
	raw, err := c.kgo.Request(ctx, struct{ kmsg.Request }{req})
	resp, _ := raw.(*kmsg.IncrementalAlterConfigsResponse)
	switch {
	case err != nil:
		return fmt.Errorf("alter configs of %s: %w", mirror, err)
	case len(resp.Resources) != 1:
		return fmt.Errorf("alter configs of %s: expected 1 result, got %d", mirror, len(resp.Resources))
	}
	return wire.ResponseError(resp.Resources[0].ErrorCode, resp.Resources[0].ErrorMessage)
}
