package target

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"kagami/actors/guest"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/messages"
)

const (
	// lockDelay is what a broker gets to apply a lock that it already reports, and to finish the writes in progress. A
	// record that is even later goes to the quarantine with the adoption.
	lockDelay = time.Second
	// lockAttempts limits the checks of locked topics, each of which fails while a leader is behind or changes.
	lockAttempts = 10
)

// localDestination is the [destination] of the topics that are writable on this cluster. Its lock is the write fence.
type localDestination struct {
	moves
	// fenced also has the topics on the target, whose fence tells the status about an interrupted undo.
	fenced moves
	node   *guest.Service
	who    messages.Requester
}

func (d *localDestination) findWritten(ctx context.Context, locked bool) ([]string, error) {
	return d.writtenHere(ctx, d.node, locked)
}

func (d *localDestination) lock(ctx context.Context) error {
	return d.changeFences(ctx, "", messages.ConfigChange{Op: messages.ConfigSet, Value: new(messages.UndoFence)})
}

func (d *localDestination) unlock(ctx context.Context) error {
	return d.changeFences(ctx, messages.UndoFence, messages.ConfigChange{Op: messages.ConfigDelete})
}

// changeFences changes the write fences that have the given value.
func (d *localDestination) changeFences(ctx context.Context, from string, change messages.ConfigChange) error {
	change.Name = config.MirrorWriteFence
	var cmd messages.AlterConfigs
	for _, t := range d.fenced.unchanged(d.node.Store.Image()) {
		if t.Configs[config.MirrorWriteFence] == from {
			cmd.Resources = append(cmd.Resources, messages.ResourceChange{
				Type:    messages.ResourceTopic,
				Name:    t.Name,
				Changes: []messages.ConfigChange{change},
			})
		}
	}

	if len(cmd.Resources) == 0 {
		return nil
	}
	return d.node.Apply(ctx, d.who, cmd).Failure()
}

// targetDestination is the [destination] of the topics that have moved to the target. Its lock is that of an adoption.
type targetDestination struct {
	moves
	*planner
	leaders []kraft.Replica
	locked  map[string]bool // the topics that an undo may have locked
}

// openTargetDestination connects with the stored settings. The caller must close the result unless there is an error.
func (s *Service) openTargetDestination(ctx context.Context, moved moves) (*targetDestination, error) {
	p, err := s.reconnect(ctx, messages.TargetRequest{Mirror: moved.target.Mirror}, moved.target)
	if err != nil {
		return nil, err
	}
	d := &targetDestination{moves: moved, planner: p, locked: map[string]bool{}}
	if err := d.inspect(ctx); err != nil {
		d.Close()
		return nil, fmt.Errorf("an undo must lock the target %s: %w", p.Cluster.Address, err)
	}
	return d, nil
}

func (d *targetDestination) inspect(ctx context.Context) error {
	_, connected := d.Inspect(ctx, guest.Names(d.topics))
	if verdict, _ := plan.Report(d.Survey); !connected || len(verdict.Refusals) > 0 {
		return errors.New(strings.Join(verdict.Refusals, "; "))
	}

	d.Guest = d.target.Guest
	originals, err := d.readOriginals(ctx, d.topics)
	if err != nil {
		return err
	}

	for _, t := range d.topics {
		c := d.newCandidate(t, originals[t.Name])
		there, _ := d.View.Topic(t.Name)
		d.locked[t.Name] = c.adopted.WasLocked && messages.HasRetentionHold(there.Configs)
		d.report.Adopted = append(d.report.Adopted, c.adopted)
		d.leaders = append(d.leaders, c.leaders...)
	}
	return nil
}

func (d *targetDestination) findWritten(ctx context.Context, locked bool) (written []string, err error) {
	if !locked {
		return d.writtenOn(ctx, d.Cluster, nil)
	}

	isInEffect := false
	for range lockAttempts {
		var ends map[messages.TopicPartition]int64
		ends, err = d.Cluster.LockedEnds(ctx, d.leaders)
		if err == nil && isInEffect {
			if written, err = d.writtenOn(ctx, d.Cluster, ends); err == nil || len(written) > 0 {
				return written, err
			}
		}
		isInEffect = ends != nil
		if err := d.Clock.Sleep(ctx, lockDelay); err != nil {
			return nil, err
		}
	}
	return nil, errors.Join(errors.New("the target's leaders have not confirmed the lock"), err)
}

func (d *targetDestination) lock(ctx context.Context) error {
	for _, t := range d.topics {
		d.locked[t.Name] = true
	}
	return d.lockAdopted(ctx)
}

func (d *targetDestination) unlock(ctx context.Context) error {
	stopped := guest.Names(d.unchanged(d.Store.Image())) // an undo on another node may have succeeded
	locked := slices.DeleteFunc(slices.Clone(d.report.Adopted), func(t messages.AdoptedTopic) bool {
		_, isStopped := slices.BinarySearch(stopped, t.Name)
		return !isStopped || !d.locked[t.Name]
	})
	for topics := range slices.Chunk(locked, requestItemsMax) {
		changes := feed.ConfigChanges{}
		for _, t := range topics {
			changes[t.Name] = configsBeforeLock(t)
		}
		if err := d.Retry(ctx, func() error { return d.Controller.SetConfigs(ctx, changes, false) }); err != nil {
			return fmt.Errorf("unlock the target's topics: %w", err)
		}
	}
	return nil
}

// configsBeforeLock returns the changes that remove the lock of an adoption.
func configsBeforeLock(t messages.AdoptedTopic) map[string]*string {
	changes := map[string]*string{}
	for key := range messages.AdoptionLock() {
		changes[key] = nil
	}
	for _, own := range []map[string]string{t.Replaced, t.Retention} {
		for key, value := range own {
			changes[key] = &value
		}
	}
	return changes
}
