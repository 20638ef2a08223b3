// Package custody looks after the quarantine entries that may be the only copy of their records. Each node's [Keeper]
// keeps a list of all nodes' entries in memory, from which it makes the notes of the status. It also fetches the
// entries that its node lacks, for example after its disk was replaced. It never deletes an entry. A [Reporter]
// tells the audit about removals, and about the end of their entries.
package custody

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/disk"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

const (
	inventoryCall bus.Method[quarantine.InventoryRequest, quarantine.Inventory] = "quarantine.inventory"
	chunkCall     bus.Method[quarantine.Chunk, []byte]                          = "quarantine.chunk"
)

const (
	// A survey visits every entry, so each entriesPerInterval of them add another surveyInterval.
	surveyInterval     = time.Second
	entriesPerInterval = 250
	surveyIntervalMax  = 3 * time.Second // less than copyDelay
	// pageTimeout limits the wait for one page of a node's inventory.
	pageTimeout = 2 * time.Second
	// copyDelay is how long a copy must be missing before it is fetched. The nodes create and drop an entry one after
	// another, and must not undo that.
	copyDelay = 5 * time.Second
	// retryDelay follows a copy that has failed.
	retryDelay = 30 * time.Second
)

// Config configures a [Keeper]. All fields are required.
type Config struct {
	Store  *quarantine.Store
	Bus    *bus.Bus
	Image  func() *metadata.Image
	IsLive func(messages.NodeID) bool
	Disk   func() disk.Usage // of this node
	Clock  clock.Clock
	Log    *zap.Logger
}

// Keeper is safe for concurrent use.
type Keeper struct {
	cfg Config

	mu sync.Mutex
	// latest is replaced and never modified.
	latest census
}

// Start serves the other nodes and watches their entries until stop is called.
func Start(ctx context.Context, cfg Config) (_ *Keeper, stop func(), _ error) {
	stopServing, err := cfg.Bus.Handle(
		inventoryCall.Route(func(_ context.Context, req quarantine.InventoryRequest) (quarantine.Inventory, error) {
			return cfg.Store.Inventory(req), nil
		}),
		chunkCall.Route(func(_ context.Context, c quarantine.Chunk) ([]byte, error) { return cfg.Store.ReadChunk(c) }),
	)
	if err != nil {
		return nil, nil, err
	}
	k := &Keeper{cfg: cfg}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var workers sync.WaitGroup
	workers.Go(func() { k.watch(ctx) })
	workers.Go(func() { k.replenish(ctx) })
	return k, func() {
		cancel()
		workers.Wait()
		stopServing()
	}, nil
}

func (k *Keeper) census() census {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.latest
}

// Findings returns the notes about a mirror's entries, as of the last survey. It does not block.
func (k *Keeper) Findings(image *metadata.Image, mirror string) []protection.Finding {
	return k.census().findings(image, mirror, k.cfg.Store.ExpiresAt)
}

// CountMissing asks all nodes, and returns how many entries each has yet to fetch. It fails if a live node does not
// respond.
func (k *Keeper) CountMissing(ctx context.Context) (map[messages.NodeID]int, error) {
	c, err := k.survey(ctx)
	image := k.cfg.Image()
	counts := map[messages.NodeID]int{}
	for _, e := range c.entries {
		for _, node := range c.lacking(image, e) {
			counts[node]++
		}
	}
	return counts, err
}

func (k *Keeper) watch(ctx context.Context) {
	for interval := surveyInterval; clock.Tick(ctx, k.cfg.Clock, interval) == nil; {
		c, _ := k.survey(ctx) // the status reports the nodes that do not respond
		interval = min(surveyIntervalMax, surveyInterval*time.Duration(1+len(c.entries)/entriesPerInterval))
		k.mu.Lock()
		k.latest = c
		k.mu.Unlock()
	}
}

// survey returns the entries of the nodes that respond, even together with an error.
func (k *Keeper) survey(ctx context.Context) (census, error) {
	before := k.census()
	nodes := k.cfg.Image().Nodes()
	found := make([]quarantine.Inventory, len(nodes))
	errs := make([]error, len(nodes))
	parallel.For(len(nodes), len(nodes), func(i int) {
		found[i], errs[i] = k.readInventory(ctx, nodes[i].ID, before.inventories[nodes[i].ID])
	})
	inventories := map[messages.NodeID]quarantine.Inventory{}
	var err error
	for i, node := range nodes {
		switch {
		case errs[i] == nil:
			inventories[node.ID] = found[i]
		case !errors.Is(errs[i], bus.ErrNoResponders): // it is down, or runs an older version
			err = cmp.Or(err, fmt.Errorf("list the quarantine of node %d: %w", node.ID, errs[i]))
		}
	}
	return before.with(inventories), err
}

// readInventory joins all pages. The result has the version of the first, so a change in between is read the next time.
func (k *Keeper) readInventory(
	ctx context.Context, node messages.NodeID, known quarantine.Inventory,
) (all quarantine.Inventory, _ error) {
	if node != k.cfg.Bus.Node() && !k.cfg.IsLive(node) {
		return all, bus.ErrNoResponders
	}
	for req := (quarantine.InventoryRequest{Known: known.Version, AcceptsDelta: true}); ; {
		bounded, cancel := context.WithTimeoutCause(ctx, pageTimeout, messages.ErrTimedOut)
		page, err := inventoryCall.Call(bounded, k.cfg.Bus, node, req)
		cancel()
		if err != nil || page.Version == known.Version {
			return known, err
		}
		all.Version = cmp.Or(all.Version, page.Version)
		all.Items = append(all.Items, page.Items...)
		all.IsDelta = all.IsDelta || page.IsDelta
		if !page.More {
			return all.After(known), nil
		}
		req.After = all.Items[len(all.Items)-1].ID
	}
}

// replenish fetches the entries that this node lacks in two successive passes, until ctx ends.
func (k *Keeper) replenish(ctx context.Context) {
	var missedBefore map[string]bool
	for delay := copyDelay; k.cfg.Clock.Sleep(ctx, delay) == nil; {
		c := k.census()
		missed := map[string]bool{}
		var failure error
		for _, e := range c.entries {
			if ctx.Err() != nil || !slices.Contains(c.lacking(k.cfg.Image(), e), k.cfg.Bus.Node()) {
				continue
			}
			missed[e.ID] = true
			if missedBefore[e.ID] {
				failure = cmp.Or(failure, k.fetch(ctx, e))
			}
		}
		missedBefore = missed
		delay = copyDelay
		if failure != nil && ctx.Err() == nil {
			k.cfg.Log.Warn("cannot copy a quarantine entry that this node lacks; will retry", zap.Error(failure))
			delay = retryDelay
		}
	}
}

func (k *Keeper) fetch(ctx context.Context, e entry) error {
	after := k.cfg.Disk()
	after.Free -= e.Bytes
	switch needed, _ := after.Shortage(); {
	case needed > 0:
		return fmt.Errorf("entry %s needs %d more bytes of free disk space", e.ID, needed)
	case !k.cfg.Clock.Now().Before(k.cfg.Store.ExpiresAt(e.QuarantineEntry)):
		return fmt.Errorf("entry %s has expired by this node's settings and clock", e.ID)
	}
	var errs []error
	for _, node := range e.holders {
		err := k.cfg.Store.Import(e.ID, func(c quarantine.Chunk) ([]byte, error) {
			return chunkCall.Call(ctx, k.cfg.Bus, node, c)
		})
		if err == nil {
			k.cfg.Log.Info("copied a quarantine entry from another node", zap.String("entry_id", e.ID),
				zap.String(messages.FieldTopic, e.Topic))
			return nil
		}
		errs = append(errs, fmt.Errorf("copy entry %s from node %d: %w", e.ID, node, err))
	}
	return errors.Join(errs...)
}
