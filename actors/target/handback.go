package target

import (
	"context"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/guest"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
)

// HandbackFeed takes, serves, verifies and leaves the partitions of a handback. It is safe for concurrent use.
type HandbackFeed struct {
	// Connection and View can be used until Stop.
	guest.Connection
	View *kraft.Metadata
	run  *run
}

// StartHandbackFeed fails if the handback's settings are unusable.
func StartHandbackFeed(ctx context.Context, node *guest.Service, system *actors.System, job Job, log *zap.Logger) (*HandbackFeed, error) {
	r := &run{node: node, job: job, log: log, first: job.Stored(node.Store.Image()), feed: feed.NewHandback()}
	r.start(ctx, system)
	if r.broken != nil {
		return nil, r.broken
	}
	return &HandbackFeed{Connection: r.conn, View: r.view, run: r}, nil
}

// Stop waits for the feed's workers, and stops the guest.
func (f *HandbackFeed) Stop() { f.run.stop() }

// GuestAddress returns "" unless the guest is running.
func (f *HandbackFeed) GuestAddress() string { return f.run.broker.State().Address }

// Status returns the result of the last decision.
func (f *HandbackFeed) Status() feed.Status {
	f.run.mu.Lock()
	defer f.run.mu.Unlock()
	return f.run.status
}

// Diverge sets a.Divergence for a plan. groups has this cluster's offsets.
func Diverge(ctx context.Context, node *guest.Service, cluster *kraft.Cluster, a *feed.Adoption, groups []kraft.Group) error {
	host, err := openHostLog(ctx, cluster, a.Host)
	if err != nil {
		return err
	}
	return a.Diverge(localReader(ctx, node, a.Comparison), host, groups)
}
