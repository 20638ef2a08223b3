// Package syncrun has what all syncs of a mirror's metadata have in common.
//
// [Shared] lasts as long as the mirror, and collects the findings and failures of its syncs. A [Run]
// adds a connection to the source and what the latest metadata refresh has found there. The package
// copies nothing itself.
package syncrun

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Host is what a sync needs from the rest of the node.
type Host interface {
	Image() *metadata.Image
	Submit(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome
	// Coordinates reports whether this node is the mirror's coordinator.
	Coordinates(mirror string) bool
}

// Shared is the state that the syncs of one mirror share. It is safe for concurrent use.
type Shared struct {
	Mirror   string
	Node     messages.NodeID
	Host     Host
	Clock    clock.Clock
	Counts   *Counts
	Findings Findings
	Results  Results

	logged      sync.Map
	loggedCount atomic.Int64
}

// loggedMax is the number of keys after which IsFirstOccurrence forgets all of them, to bound its memory.
// Messages may then be logged again.
const loggedMax = 10_000

// IsFirstOccurrence records key and reports whether it is new. It suppresses repeated warnings.
func (s *Shared) IsFirstOccurrence(key string) bool {
	_, known := s.logged.LoadOrStore(key, nil)
	if !known && s.loggedCount.Add(1)%loggedMax == 0 {
		s.logged.Clear()
	}
	return !known
}

// Run holds the inputs of a single sync. Its methods do not modify it.
type Run struct {
	*Shared
	Source     *fetch.Source
	Connection map[string]string // the connection configs with which Source was created
	Login      fetch.Config      // the same, parsed and with its secrets
	ClusterID  string            // of the source
	Brokers    []fetch.Broker    // of the source
	// Healthy has the topics that the latest metadata refresh found on the source, neither deleted
	// nor recreated. Only these topics are synced.
	Healthy map[string]struct{}
	Who     messages.Requester
	Log     *zap.Logger
}

// Do runs a task with a timeout and reports whether it succeeded. A failure is logged and counted.
func (r *Run) Do(ctx context.Context, task Task, run func(context.Context) error) bool {
	limited, cancel := context.WithTimeoutCause(ctx, TaskTimeout,
		fmt.Errorf("sync of %s took too long: %w", task, messages.ErrTimedOut))
	defer cancel()
	err := run(limited)
	if err != nil && ctx.Err() == nil {
		r.Counts.failed[task].Add(1)
		r.Log.Warn("metadata sync failed and will be retried", zap.Stringer("task", task), zap.Error(err))
	}
	return err == nil
}

// HealthyActiveTopics returns the mirror's topics that are neither paused nor stopped and in which
// the latest metadata refresh found no problem.
func (r *Run) HealthyActiveTopics() []*metadata.Topic {
	var out []*metadata.Topic
	for _, t := range r.Host.Image().TopicsOfMirror(r.Mirror) {
		if _, ok := r.Healthy[t.Name]; ok && t.Desired == messages.DesiredActive {
			out = append(out, t)
		}
	}
	return out
}

// FindReplacedTopics returns the topics that were deleted or recreated on the source since the last
// metadata refresh. The caller must discard any configs or offsets that it has read for those
// topics. FindReplacedTopics fails if the source's cluster id has changed.
func (r *Run) FindReplacedTopics(ctx context.Context, topics []string) (map[string]bool, error) {
	now, err := r.Source.Topics(ctx, topics)
	if err != nil {
		return nil, err
	}
	if now.ID != r.ClusterID {
		return nil, fmt.Errorf("%w: the cluster id is now %s but was %s", fetch.ErrWrongCluster, now.ID, r.ClusterID)
	}
	out := map[string]bool{}
	for _, name := range topics {
		// During a rolling upgrade to Kafka 2.8 or later, only some brokers report topic ids.
		current, ok := now.Topics[name]
		t := r.Host.Image().Topic(name)
		isOnSource := ok && current.Err == nil
		if !isOnSource || t == nil || !t.IsCopyOf(current.ID) {
			out[name] = true
		}
	}
	return out, nil
}

// CheckSourceReachable checks that the expected source cluster responds within timeout.
func (r *Run) CheckSourceReachable(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, messages.ErrTimedOut)
	defer cancel()
	_, err := r.FindReplacedTopics(ctx, []string{})
	return err
}
