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

// MirrorCoordinator returns the partition of __mirror_state whose leader coordinates a mirror. Its leader
// epoch is the coordinator's epoch. Without that topic, the result has NoNode and NoEpoch.
func MirrorCoordinator(image *metadata.Image, mirror string) metadata.Partition {
	t := image.Topic(messages.MirrorStateTopic)
	if t == nil || len(t.Partitions) == 0 {
		return metadata.Partition{Leader: messages.NoNode, LeaderEpoch: messages.NoEpoch}
	}
	return t.Partitions[messages.CoordinatorShard(mirror, int32(len(t.Partitions)))]
}

// CheckCoordinatorEpoch fails unless epoch is that of the mirror's coordinator in image. A later epoch must wait
// for the metadata, because until then the former coordinator could still overwrite what it stores.
func CheckCoordinatorEpoch(image *metadata.Image, mirror string, epoch int32) error {
	current := MirrorCoordinator(image, mirror).LeaderEpoch
	switch {
	case epoch < current:
		return fmt.Errorf("the coordinator of mirror %s has epoch %d, not %d: %w",
			mirror, current, epoch, messages.ErrFencedLeaderEpoch)
	case epoch > current:
		return fmt.Errorf("epoch %d of the coordinator of mirror %s is not in the local metadata yet: %w",
			epoch, mirror, bus.ErrNotReady)
	}
	return nil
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
	err := it.Submit(ctx, who, messages.CreateTopics{
		Topics: []messages.NewTopic{{Name: name, Partitions: -1, ReplicationFactor: -1}},
	}).Failure()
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
