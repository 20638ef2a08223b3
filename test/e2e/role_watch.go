package e2e

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// RoleWatch records which nodes are the controller, the partition leaders and the leaders of the
// journal's streams. It samples a single node, because a second one could lag and so suggest that a
// role had moved back. A role that is vacant for a while and returns to the same node has not moved.
type RoleWatch struct {
	node    *Node
	cancel  context.CancelFunc
	running sync.WaitGroup
	holders map[Role][]int // only the sampling goroutine uses it until Stop returns
}

// Role is something that one node does at a time.
type Role struct{ Kind, Name string }

// The kinds of [Role].
const (
	RoleController = "controller"
	RolePartition  = "partition"
	RoleStream     = "journal stream"
)

// RoleMoves lists the successive holders of a role.
type RoleMoves struct {
	Role
	Holders []int
}

// Returns counts how often the role has returned to a node that had lost it.
func (m RoleMoves) Returns() int {
	return len(m.Holders) - len(slices.Compact(slices.Sorted(slices.Values(m.Holders))))
}

const roleSampleInterval = 500 * time.Millisecond

// WatchRoles takes the first sample, and continues until [RoleWatch.Stop] is called.
func WatchRoles(ctx context.Context, node *Node) (*RoleWatch, error) {
	w := &RoleWatch{node: node, holders: map[Role][]int{}}
	if err := w.sample(ctx); err != nil {
		return nil, fmt.Errorf("read the roles: %w", err)
	}
	ctx, w.cancel = context.WithCancel(ctx)
	w.running.Go(func() {
		tick := time.NewTicker(roleSampleInterval)
		defer tick.Stop()
		for ; ctx.Err() == nil; <-tick.C {
			_ = w.sample(ctx) // The node may not respond during a fault.
		}
	})
	return w, nil
}

func (w *RoleWatch) sample(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	leaders, err := w.node.Leaders(ctx)
	if err != nil {
		return err
	}
	for topic, ids := range leaders {
		for p, id := range ids {
			w.record(Role{RolePartition, fmt.Sprintf("%s-%d", topic, p)}, int(id))
		}
	}
	nodes, err := w.node.Query(ctx, "nodes")
	if err != nil {
		return err
	}
	for _, row := range nodes {
		id, _ := row["node"].(float64)
		if row["controller"] == true {
			w.record(Role{Kind: RoleController}, int(id))
		}
	}
	shards, err := w.node.Query(ctx, "journal")
	for _, row := range shards {
		id, _ := row["streamLeader"].(float64)
		w.record(Role{RoleStream, fmt.Sprint(row["shard"])}, int(id))
	}
	return err
}

func (w *RoleWatch) record(role Role, id int) {
	if id > 0 {
		w.holders[role] = slices.Compact(append(w.holders[role], id))
	}
}

// Stop ends the sampling and returns the roles that have moved. It is idempotent.
func (w *RoleWatch) Stop() (moved []RoleMoves) {
	w.cancel()
	w.running.Wait()
	for role, holders := range w.holders {
		if len(holders) > 1 {
			moved = append(moved, RoleMoves{role, holders})
		}
	}
	return moved
}
