package actors

import (
	"context"
	"errors"
	"fmt"

	"kagami/cluster/bus"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// ConnectionConfigs returns the mirror configs whose change requires a new source connection.
func ConnectionConfigs(all map[string]string) map[string]string {
	out := map[string]string{}
	for k, v := range all {
		if config.ReconnectNeeded(k) {
			out[k] = v
		}
	}
	return out
}

// InternalTopics creates the cluster's internal topics on first use.
type InternalTopics struct {
	Image  func() *metadata.Image
	Submit func(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome
	Clock  clock.Clock
}

// Ensure returns the named internal topic. If the topic is missing, Ensure creates it and waits for
// it to appear in the metadata of this node.
func (it InternalTopics) Ensure(ctx context.Context, who messages.Requester, name string) (*metadata.Topic, error) {
	if t := it.Image().Topic(name); t != nil {
		return t, nil
	}
	err := it.Submit(ctx, who, messages.CreateTopics{Topics: []messages.NewTopic{{Name: name, Partitions: -1, ReplicationFactor: -1}}}).Failure()
	if err != nil && !errors.Is(err, messages.ErrTopicExists) {
		return nil, fmt.Errorf("create %s: %w", name, err)
	}
	err = RetryUntilReady(ctx, it.Clock, func() error {
		if it.Image().Topic(name) == nil {
			return fmt.Errorf("%s is not in the local metadata yet: %w", name, bus.ErrNotReady)
		}
		return nil
	})
	return it.Image().Topic(name), err
}
