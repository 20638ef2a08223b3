package groupsync

import (
	"context"
	"maps"
	"slices"
	"time"

	"kagami/actors/mirror/syncrun"
	"kagami/cluster/bus"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

// TakeNewer stores offsets that are still waiting, for topics that are about to be stopped.
func (o *Sync) TakeNewer(ctx context.Context, newer messages.NewerOffsets) {
	o.takeUntil(ctx, newer.Latest, o.clock.Now().Add(time.Hour))
	o.takeUntil(ctx, newer.Copied, o.gate.RecordHorizon())
}

// takeUntil stores, for the named topics, the newest offsets that were read from the source up to the given time.
func (o *Sync) takeUntil(ctx context.Context, names []string, until time.Time) {
	s := o.template.Load()
	if s == nil || len(names) == 0 {
		return
	}
	topics := map[string]bool{}
	for _, name := range names {
		topics[name] = true
	}
	o.withStore(ctx, func(st *offsetStore) {
		read := st.held[:st.held.due(until)].takeNewest(topics)
		if f := o.freshness.Load(); st.store(ctx, s, read.groups) && read.whole != nil && f != nil {
			taken := wholeSync{began: read.whole.began, topics: maps.Clone(read.whole.topics)}
			maps.DeleteFunc(taken.topics, func(name string, _ *metadata.Topic) bool { return !topics[name] })
			o.recordSync(f.mirror, &taken, st)
		}
	})
}

// RoundTrip returns the latency of the first request of the latest sync that reached the source, or 0.
func (o *Sync) RoundTrip() time.Duration { return time.Duration(o.roundTrip.Load()) }

// SyncBeforeStop triggers an immediate sync, calls the function meanwhile, and waits until the sync finishes or ctx
// ends. It does nothing if there is no source metadata yet, if the source refuses connections, or if the source was
// unreachable during the last sync and still is.
func (o *Sync) SyncBeforeStop(ctx context.Context, meanwhile func(syncrun.Run)) {
	s := o.template.Load()
	if s == nil || s.Source.Refuses(ctx, s.Brokers) ||
		(o.unreachable.Load() && s.CheckSourceReachable(ctx, finalReachabilityTimeout+o.RoundTrip()) != nil) {
		return
	}
	done := make(chan struct{})
	select {
	case o.requests <- done:
	case <-ctx.Done():
	}
	meanwhile(s.Run)
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// CommitFinal commits the group offsets of a consistent point, for topics that are being stopped. It skips the groups
// that the mirror does not select. missed lists the groups that are in use on this cluster or whose commit failed, and
// only a failed commit causes an error. CommitFinal modifies commits.
func CommitFinal(
	ctx context.Context, run syncrun.Run, b *bus.Bus, commits []*pb.GroupOffsets,
) (missed []string, _ error) {
	isSelected := run.Host.Image().Mirror(run.Mirror).SelectedGroups()
	commits = slices.DeleteFunc(commits, func(g *pb.GroupOffsets) bool { return !isSelected(g.GetGroup()) })
	var errs groupErrors
	s := syncer{Run: run, bus: b, epoch: coordinatorEpoch(run.Shared)}
	for chunk := range slices.Chunk(commits, groupChunkSize) {
		missed = append(missed, s.commitOffsets(ctx, chunk, true, &errs)...)
	}
	return missed, errs.join()
}
