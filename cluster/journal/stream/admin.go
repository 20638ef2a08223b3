package stream

import (
	"context"
	"fmt"
	"strconv"

	"kagami/cluster/bus"
	"kagami/messages"
)

// SetExtraCapacity sets the stream's size limit to the configured limit plus the given number of
// bytes.
func (st *Stream) SetExtraCapacity(ctx context.Context, bytes int64) error {
	info, err := st.leaderInfo(ctx)
	if err == nil {
		c := info.Config
		c.MaxBytes = st.config(Options{}).MaxBytes + bytes
		err = st.update(ctx, c)
	}
	if err != nil {
		return fmt.Errorf("change the size limit of journal %s: %w", st.name, err)
	}
	return nil
}

// Leader returns the node that leads the stream.
func (st *Stream) Leader(ctx context.Context) (messages.NodeID, error) {
	info, err := st.leaderInfo(ctx)
	if err != nil {
		return 0, fmt.Errorf("find leader of journal %s: %w", st.name, err)
	}
	id, ok := bus.NodeOfServer(info.Cluster.Leader)
	if !ok {
		return 0, fmt.Errorf("find leader of journal %s: server %s is not a Kagami node", st.name, info.Cluster.Leader)
	}
	return id, nil
}

// StepDown moves the stream's leadership to the preferred node, or to any other server if preferred
// is negative. It does nothing if the preferred node already leads. With external NATS, a request
// for a specific node does nothing either.
func (st *Stream) StepDown(ctx context.Context, preferred messages.NodeID) error {
	request := struct {
		Placement any `json:"placement,omitempty"`
	}{}
	if preferred >= 0 {
		if !st.streams.server.Embedded() {
			return nil
		}
		if leader, err := st.Leader(ctx); err != nil || leader == preferred {
			return err
		}
		request.Placement = map[string]string{"preferred": bus.ServerName(preferred)}
	}
	if err := st.call(ctx, "LEADER.STEPDOWN", request, nil); err != nil {
		return fmt.Errorf("move leadership of journal %s to node %s: %w", st.name, strconv.Itoa(int(preferred)), err)
	}
	return nil
}

// Resign makes one attempt to have the stream's leader step down. It is meant for an isolated
// node, whose request can reach only the local server. It does nothing with external NATS.
func (st *Stream) Resign(ctx context.Context) error {
	if !st.streams.server.Embedded() {
		return nil
	}
	if err := st.try(ctx, "LEADER.STEPDOWN", struct{}{}, nil); err != nil {
		return fmt.Errorf("resign leadership of journal %s: %w", st.name, err)
	}
	return nil
}

// Scale sets the number of the stream's replicas. It returns once JetStream has accepted the
// change. New replicas catch up afterwards.
func (st *Stream) Scale(ctx context.Context, replicas int) error {
	info, err := st.leaderInfo(ctx)
	if err != nil {
		return fmt.Errorf("scale journal %s: %w", st.name, err)
	}
	if info.Config.Replicas == replicas {
		return nil
	}
	c := info.Config
	c.Replicas = replicas
	c.Placement = nil
	if err := st.update(ctx, c); err != nil {
		return fmt.Errorf("scale journal %s to %d replicas: %w", st.name, replicas, err)
	}
	return nil
}

// Move moves a stream replica from one node to another. It returns once JetStream accepts the
// request. The old replica stays until the new one has caught up.
func (st *Stream) Move(ctx context.Context, from, to messages.NodeID) error {
	if err := st.streams.server.MoveStream(ctx, st.stream, from, to); err != nil {
		return fmt.Errorf("move the replica of journal %s from node %d to node %d: %w", st.name, from, to, err)
	}
	return nil
}
