package share

import (
	"context"
	"errors"
	"fmt"

	"kagami/messages"
	"kagami/messages/groups"
)

// Heartbeat handles a heartbeat for a share group that this node coordinates. It first creates the state
// of the subscribed partitions that have none, so that they can be assigned.
func (c *Coordinator) Heartbeat(ctx context.Context, r groups.ShareHeartbeat) *groups.ShareHeartbeatResponse {
	first := c.sendHeartbeat(ctx, r)
	// If the states cannot be created now, the member keeps its assignment and the next heartbeat retries.
	lock := c.lockFor(r.Group)
	if len(first.Uninitialized) == 0 || !lock.TryAcquire(1) {
		return first
	}
	defer lock.Release(1)
	if c.initialize(ctx, r.Group, first) != nil {
		return first
	}
	r.Epoch = first.Epoch
	second := c.sendHeartbeat(ctx, r)
	if second.Assigned == nil {
		second.Assigned = first.Assigned
	}
	return second
}

func (c *Coordinator) sendHeartbeat(ctx context.Context, r groups.ShareHeartbeat) *groups.ShareHeartbeatResponse {
	response, err := callGroup[*groups.ShareHeartbeatResponse](ctx, c.config.Groups, r)
	if err != nil {
		return &groups.ShareHeartbeatResponse{Err: err}
	}
	return response
}

func (c *Coordinator) initialize(ctx context.Context, group string, needs *groups.ShareHeartbeatResponse) error {
	states, err := c.requestStates(ctx, groups.ShareStates{
		Create: shareKeysOf(group, needs.Uninitialized...),
		Get:    shareKeysOf(group, needs.Added...),
	})
	if err != nil {
		return err
	}
	var begin groups.ShareStates
	for key, state := range states {
		if state.Start == messages.NoOffset {
			begin.Update = append(begin.Update, groups.ShareUpdate{Key: key, Previous: state.Version(), Start: 0})
		}
	}
	if _, err := c.requestStates(ctx, begin); err != nil {
		return err
	}
	return c.runGroupCommand(ctx, groups.AlterShare{Group: group, Add: needs.Uninitialized})
}

// Load returns the stored state of a share-partition. The error wraps ErrUnknownTopicOrPartition if the
// partition has never been assigned to the group.
func (c *Coordinator) Load(ctx context.Context, key groups.ShareKey) (groups.ShareState, error) {
	states, err := c.requestStates(ctx, groups.ShareStates{Get: []groups.ShareKey{key}})
	if err == nil && states[key].CreatedMillis == 0 {
		err = fmt.Errorf("%w: share group %s has no state for the partition",
			messages.ErrUnknownTopicOrPartition, key.Group)
	}
	return states[key], forConsumer(err)
}

// Update stores the progress of a share-partition and returns its new state. It fails if the stored
// state is not the one that the update is based on.
func (c *Coordinator) Update(ctx context.Context, u groups.ShareUpdate) (groups.ShareState, error) {
	states, err := c.requestStates(ctx, groups.ShareStates{
		Update: []groups.ShareUpdate{u},
		Get:    []groups.ShareKey{u.Key},
	})
	return states[u.Key], forConsumer(err)
}

// forConsumer replaces the errors of a state's coordinator with one that share consumers retry. They do
// not expect a coordinator's error code from a partition's leader.
func forConsumer(err error) error {
	if errors.Is(err, messages.ErrNotCoordinator) || errors.Is(err, messages.ErrCoordinatorLoading) ||
		errors.Is(err, messages.ErrCoordinatorNotAvailable) {
		return fmt.Errorf("%w: %s", messages.ErrNotLeader, err.Error())
	}
	return err
}

// LogEnds returns the log end offsets of partitions, and omits those whose leader does not respond.
func (c *Coordinator) LogEnds(ctx context.Context, tps []messages.TopicPartition) map[messages.TopicPartition]int64 {
	image := c.config.Image()
	byLeader := map[messages.NodeID][]messages.TopicPartition{}
	for _, tp := range tps {
		if t := image.Topic(tp.Topic); t != nil {
			p, _ := t.Partition(tp.Partition)
			byLeader[p.Leader] = append(byLeader[p.Leader], tp)
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, logEndTimeout, messages.ErrTimedOut)
	defer cancel()
	out := map[messages.TopicPartition]int64{}
	for leader, led := range byLeader {
		ends, _ := logEnds.Call(ctx, c.config.Bus, leader, led) // empty after an error
		for i, end := range ends[:min(len(ends), len(led))] {
			if end != messages.NoOffset {
				out[led[i]] = end
			}
		}
	}
	return out
}

func (c *Coordinator) localLogEnds(_ context.Context, tps []messages.TopicPartition) ([]int64, error) {
	ends := make([]int64, len(tps))
	for i, tp := range tps {
		ends[i] = messages.NoOffset
		if r, err := c.config.Replica(tp); err == nil && r.Leads() {
			ends[i] = r.Log().End()
		}
	}
	return ends, nil
}
