// Package disk keeps records from filling the nodes' disks, so that the journal, the metadata and
// therefore a failover always have room.
//
// A [Usage] is one node's free space and its two reserves. Each node has a [Guard], which holds the
// latest Usage of every live node and admits or refuses writes. The package does no I/O.
package disk

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"kagami/messages"
)

// admitTimeout limits how long a write waits for new measurements.
const admitTimeout = 2 * time.Second

// Sample is a measurement with a number that changes whenever its node measures again.
type Sample struct {
	Usage
	Number uint64
}

// Guard decides whether the disks have room for a write. It is safe for concurrent use. The zero
// value knows no disk and admits everything, as does a nil Guard.
//
// Measurements are always slightly out of date, and every node may be writing to every disk. So
// between two measurements, a Guard admits only its share of the space above a reserve. Further
// writes wait for the next measurement. However fast the writers are, they then overshoot a reserve
// by about half of the produce reserve at most.
type Guard struct {
	mu      sync.Mutex
	self    messages.NodeID
	disks   map[messages.NodeID]*account
	updated chan struct{} // closed and replaced by Update
}

// account tracks the bytes that this node has admitted to one disk and that its latest measurement
// may not include: those since that measurement arrived, and those since the one before.
type account struct {
	Sample
	current, previous int64
}

// Update replaces the measurements of this node and of the other live nodes.
func (g *Guard) Update(self Sample, others ...Sample) {
	g.mu.Lock()
	defer g.mu.Unlock()
	disks := make(map[messages.NodeID]*account, len(others)+1)
	for _, s := range append([]Sample{self}, others...) {
		a := cmp.Or(g.disks[s.Node], &account{})
		if a.Number != s.Number {
			a.current, a.previous = 0, a.current
		}
		a.Sample, disks[s.Node] = s, a
	}
	if g.updated != nil {
		close(g.updated)
	}
	g.self = self.Node
	g.disks = disks
	g.updated = make(chan struct{})
}

// Local returns the latest measurement of this node's disk.
func (g *Guard) Local() Usage {
	g.mu.Lock()
	defer g.mu.Unlock()
	if a := g.disks[g.self]; a != nil {
		return a.Usage
	}
	return Usage{}
}

// Reached returns the live nodes whose disk has reached a reserve, sorted by ID.
func (g *Guard) Reached(r Reserve) (nodes []messages.NodeID) {
	for _, u := range g.Usages() {
		if u.Reached(r) {
			nodes = append(nodes, u.Node)
		}
	}
	return nodes
}

// Warnings describes the disks of live nodes that have reached a reserve, sorted by node ID.
func (g *Guard) Warnings() (warnings []string) {
	for _, u := range g.Usages() {
		if w := u.Warning(); w != "" {
			warnings = append(warnings, w)
		}
	}
	return warnings
}

// Usages returns the latest measurement of each live node, by ascending node ID.
func (g *Guard) Usages() (all []Usage) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(g.disks)) {
		all = append(all, g.disks[id].Usage)
	}
	return all
}

// Write describes records that this node wants to store.
type Write struct {
	Bytes   int64   // the space that they take on each node
	Reserve Reserve // the reserve that they must leave free
	// Followers are the other nodes that store them. Quorum is how many nodes, counting this one, must
	// have room above Reserve. The rest store the records only if they have room above ProduceReserve.
	Followers []messages.NodeID
	Quorum    int
}

// Route says how an admitted write must be replicated.
type Route struct {
	// Skip lists the followers that have no room. They must not be sent the records.
	Skip []messages.NodeID
	// Cause explains Skip, and is nil if that is empty. It wraps messages.ErrLowDiskSpace.
	Cause error
	// AvoidJournal means that some live node has no room, so the records should not travel through
	// the journal, which that node may store.
	AvoidJournal bool
}

// Admit returns nil if w may proceed. The error wraps messages.ErrLowDiskSpace and names the disk,
// unless ctx ends first. Close to a reserve, Admit can block for up to two seconds.
func (g *Guard) Admit(ctx context.Context, w Write) (Route, error) {
	if g == nil {
		return Route{}, nil
	}
	route, retry, err := g.try(w)
	if retry == nil {
		return route, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, admitTimeout, err)
	defer cancel()
	for retry != nil {
		select {
		case <-retry:
			route, retry, err = g.try(w)
		case <-ctx.Done():
			return Route{}, context.Cause(ctx)
		}
	}
	return route, err
}

// try decides on w with the current measurements. If w is refused only because this node has used
// its share, retry is a channel that is closed at the next Update.
func (g *Guard) try(w Write) (route Route, retry <-chan struct{}, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	writers := int64(len(g.disks))
	var storing []*account
	var low error
	roomy := 0
	for _, id := range append([]messages.NodeID{g.self}, w.Followers...) {
		a := g.disks[id]
		if a == nil {
			continue // the node is dead
		}
		if a.fits(w.Bytes, w.Reserve, writers) {
			roomy++
		} else if low == nil {
			low = a.refusal(w.Reserve)
		}
		switch {
		case a.fits(w.Bytes, ProduceReserve, writers):
			storing = append(storing, a)
		case id == g.self:
			return Route{}, nil, low
		default:
			route.Skip = append(route.Skip, id)
			route.Cause = a.refusal(w.Reserve)
		}
	}
	if low != nil && roomy < w.Quorum {
		return Route{}, nil, low
	}
	for _, a := range storing {
		reserve := w.Reserve
		if !a.fits(w.Bytes, reserve, writers) {
			reserve = ProduceReserve
		}
		if !a.withinShare(w.Bytes, reserve, writers) {
			return Route{}, g.updated, a.refusal(reserve)
		}
	}
	for _, a := range storing {
		a.current += w.Bytes
	}
	route.AvoidJournal = route.Skip != nil
	for _, a := range g.disks {
		route.AvoidJournal = route.AvoidJournal || a.Reached(ProduceReserve)
	}
	return route, nil, nil
}

// overshoot is how far one of the writers may go past a reserve. Without it, the free space would
// approach the reserve without reaching it, and writes would stop without a warning or an alert.
func (a *account) overshoot(writers int64) int64 { return a.ProduceReserve / 2 / writers }

// fits reports whether the disk has room for a write, if there is no other.
func (a *account) fits(bytes int64, r Reserve, writers int64) bool {
	return a.Size <= 0 || (!a.Reached(r) && bytes <= a.headroom(r)+a.overshoot(writers))
}

// withinShare reports whether this node may add a write to those that it has admitted recently.
func (a *account) withinShare(bytes int64, r Reserve, writers int64) bool {
	pending := a.current + a.previous
	return a.Size <= 0 || pending == 0 || pending+bytes <= a.headroom(r)/writers+a.overshoot(writers)
}
