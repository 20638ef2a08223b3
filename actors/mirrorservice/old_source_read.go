package mirrorservice

import (
	"context"
	"errors"
	"slices"
	"time"

	"kagami/fetch"
	"kagami/fsm"
	"kagami/fsm/oldsource"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
)

const (
	// oldSourceTimeout limits each step of a reading, so that a broker that hangs does not hide the others.
	oldSourceTimeout = 10 * time.Second
	// failbacksInterval is how often the old source is asked whether it mirrors the topics back.
	failbacksInterval = 10 * time.Second
	// oldSourceChunk limits the groups in one request, and the topics in one command.
	oldSourceChunk = 200
	// oldSourceScans limits the topics whose new batches are read at once.
	oldSourceScans = 4
)

func limitStep(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, oldSourceTimeout, messages.ErrTimedOut)
}

// read takes one reading of the topics, and stores what it has found. The leaders come from the latest round.
func (w *oldSourceWatch) read(ctx context.Context, topics []*metadata.Topic) error {
	rounds := w.node.Mirrors.Rounds(w.mirror)
	var local []*metadata.Topic
	var there []fetch.SourceTopic
	for _, t := range topics {
		var found fetch.SourceTopic
		if rounds != nil && rounds.Err == nil {
			found = rounds.Topics[t.Name]
		}
		switch {
		case t.Returning != "":
			w.topics[t.Name].Suspend()
		case len(found.Partitions) == 0, !t.IsCopyOf(found.ID):
			w.topics[t.Name].Miss()
		default:
			local = append(local, t)
			there = append(there, found)
		}
	}
	if len(local) > 0 {
		if err := w.observe(ctx, local, there); err != nil {
			return err
		}
		if err := w.findFailbacks(ctx, local); err != nil {
			return err
		}
	}
	ctx, cancel := limitStep(ctx)
	defer cancel()
	c := w.node.config
	for part := range slices.Chunk(w.updates(topics), oldSourceChunk) {
		who := messages.NodeRequester(c.Node, "mirror-"+w.mirror)
		if err := c.Controller.Submit(ctx, who, messages.UpdateOldSources{Topics: part}).Err; err != nil {
			return err
		}
	}
	return nil
}

func (w *oldSourceWatch) updates(topics []*metadata.Topic) (updates []messages.OldSourceUpdate) {
	for _, t := range topics {
		if next, due := w.topics[t.Name].ToStore(t.Stop.OldSource); due {
			updates = append(updates, messages.OldSourceUpdate{Topic: t.Name, StoppedAt: t.Stop.At, OldSource: next})
		}
	}
	return updates
}

// observe reads the logs and the groups. local and there describe the same topics.
func (w *oldSourceWatch) observe(ctx context.Context, local []*metadata.Topic, there []fetch.SourceTopic) error {
	source, err := w.node.Mirrors.Client().Source(ctx, w.mirror)
	if err != nil {
		return err
	}
	offsets, complete := w.readGroups(ctx, source) // first, so that no offset is beyond the ends
	partitions := readEnds(ctx, source, there)
	if err := w.addBaselines(ctx, source, there, partitions); err != nil {
		return err
	}
	selected := w.node.config.Store.Image().Mirror(w.mirror).SelectedGroups()
	now := w.node.config.Clock.Now()
	ctx, cancel := limitStep(ctx)
	defer cancel()
	parallel.For(len(local), oldSourceScans, func(i int) {
		name := local[i].Name
		watch := w.topics[name]
		grown := watch.ObserveEnds(partitions[name], now)
		watch.ObserveGroups(oldsource.Groups{
			Offsets:  offsets[name],
			Complete: complete,
			Selected: selected,
		}, grown, now)
		watch.ObserveRecords(grown, func(r oldsource.Range) (bool, error) {
			return source.HasRecords(ctx, messages.TopicPartition{Topic: name, Partition: r.Partition}, r.From, r.To)
		}, now)
	})
	return nil
}

func readEnds(ctx context.Context, source *fetch.Source, topics []fetch.SourceTopic) map[string][]oldsource.Partition {
	ctx, cancel := limitStep(ctx)
	defer cancel()
	partitions := map[string][]oldsource.Partition{}
	for name, ends := range source.EndOffsets(ctx, topics) {
		for _, end := range ends {
			partitions[name] = append(partitions[name], oldsource.Partition{End: end})
		}
	}
	return partitions
}

// addBaselines completes the partitions of the topics that are read for the first time since their move.
func (w *oldSourceWatch) addBaselines(
	ctx context.Context, source *fetch.Source, topics []fetch.SourceTopic, partitions map[string][]oldsource.Partition,
) error {
	ctx, cancel := limitStep(ctx)
	defer cancel()
	byStop := map[int64][]fetch.SourceTopic{}
	var local []*metadata.Topic
	for _, there := range topics {
		watch := w.topics[there.Name]
		t := w.node.config.Store.Image().Topic(there.Name)
		if t != nil && watch.NeedsBaseline() && watch.StoppedAt() != 0 {
			byStop[watch.StoppedAt()] = append(byStop[watch.StoppedAt()], there)
			local = append(local, t)
		}
	}
	stops, err := w.node.Stops(ctx, w.mirror, local)
	if err != nil {
		return err
	}
	for at, stopped := range byStop {
		for name, offsets := range source.OffsetsAt(ctx, stopped, time.UnixMilli(at+1)) {
			for i, offset := range offsets {
				stop, moved := stops[messages.TopicPartition{Topic: name, Partition: int32(i)}]
				p := &partitions[name][i]
				p.Moved = moved
				p.Known = max(stop.End, stop.CopiedEnd, stop.SourceOffset)
				p.DatedLater = offset
			}
		}
	}
	return nil
}

// Stops returns the progress at the stop for those partitions of a mirror's topics that have finished their stop.
func (n *Node) Stops(
	ctx context.Context, mirror string, topics []*metadata.Topic,
) (map[messages.TopicPartition]messages.Progress, error) {
	partitions := partitionsOf(topics...)
	stops := map[messages.TopicPartition]messages.Progress{}
	if len(partitions) == 0 {
		return stops, nil
	}
	states, err := n.Partitions.ReadStates(ctx, mirror, partitions)
	for tp, s := range states {
		if s.State == messages.StateStopped {
			stops[tp] = s.Progress
		}
	}
	return stops, err
}

// groupOffsets holds the offsets of groups by topic.
type groupOffsets map[string]messages.TopicOffsets

func (o groupOffsets) add(group string, tp messages.TopicPartition, offset int64) {
	if o[tp.Topic] == nil {
		o[tp.Topic] = messages.TopicOffsets{}
	}
	if o[tp.Topic][group] == nil {
		o[tp.Topic][group] = map[int32]int64{}
	}
	o[tp.Topic][group][tp.Partition] = offset
}

// readGroups returns the offsets of the old source's groups, and whether none is missing that the mirror may read.
func (w *oldSourceWatch) readGroups(ctx context.Context, source *fetch.Source) (_ groupOffsets, complete bool) {
	ctx, cancel := source.WithTimeout(ctx, oldSourceTimeout)
	defer cancel()
	complete = !w.lacksCoordinator(ctx, source)
	check := func(err error) {
		isFinal := err == nil || fetch.IsDenied(err) || fetch.IsUnknownGroup(err)
		complete = complete && isFinal
	}
	listed, err := source.Groups(ctx)
	check(err)
	w.groups = len(listed)
	var consumers, shares []string
	for _, g := range listed {
		if g.Type == groups.TypeShare {
			shares = append(shares, g.Name)
		} else if g.Name != messages.OriginalsGroup {
			consumers = append(consumers, g.Name)
		}
	}
	offsets := groupOffsets{}
	for names := range slices.Chunk(consumers, oldSourceChunk) {
		for name, g := range source.GroupsOffsets(ctx, names) {
			check(g.Err)
			for tp, committed := range g.Offsets {
				offsets.add(name, tp, committed.Offset)
			}
		}
	}
	for names := range slices.Chunk(shares, oldSourceChunk) {
		for name, g := range source.ShareGroupsOffsets(ctx, names) {
			check(g.Err)
			for tp, start := range g.Starts {
				offsets.add(name, tp, start)
			}
		}
	}
	return offsets, complete
}

// lacksCoordinator reports whether a baseline is due while a partition of __consumer_offsets has no leader. No broker
// lists its groups then, and they would later look like new ones.
func (w *oldSourceWatch) lacksCoordinator(ctx context.Context, source *fetch.Source) bool {
	for _, t := range w.topics {
		if t.NeedsAllGroups() {
			ends, _ := source.GroupShardEnds(ctx) // the topic may be hidden, or not exist yet
			return slices.Contains(ends, messages.NoOffset)
		}
	}
	return false
}

// findFailbacks ends the watch of the topics that the old source mirrors from this cluster, or has mirrored since the
// move. It must follow a reading before that is stored, because the copies look like writes.
func (w *oldSourceWatch) findFailbacks(ctx context.Context, topics []*metadata.Topic) error {
	now := w.node.config.Clock.Now()
	if now.Sub(w.failbacksAt) < failbacksInterval && len(w.updates(topics)) == 0 {
		return nil
	}
	ctx, cancel := limitStep(ctx)
	defer cancel()
	mirrors, err := w.node.Mirrors.Client().SourceMirrors(ctx, w.mirror)
	if err != nil && !errors.Is(err, fetch.ErrLoopUnknown) {
		return err
	}
	for _, t := range topics {
		failedBack, err := w.hasFailedBack(ctx, mirrors, t)
		if err != nil {
			return err
		}
		if failedBack {
			w.topics[t.Name].FailBack()
		}
	}
	w.failbacksAt = now
	return nil
}

func (w *oldSourceWatch) hasFailedBack(ctx context.Context, mirrors fetch.Mirrors, t *metadata.Topic) (bool, error) {
	switch err := mirrors.CheckLoop(t.Name); {
	case errors.Is(err, fetch.ErrMirrorLoop):
		return true, nil
	case errors.Is(err, fetch.ErrMirrorMoving):
		return false, err
	}
	clusterID := w.node.config.Store.Image().ClusterID()
	if mirrors.Stopped(w.mirror, clusterID, messages.TopicPartition{Topic: t.Name}).State == "" {
		return false, nil
	}
	own, err := w.node.LastMirrorEpochs(ctx, t)
	lineage := fsm.Lineage{
		Own:     own,
		Source:  mirrors.LastMirrorEpochs(w.mirror, clusterID, t.Name, len(t.Partitions)),
		Reached: mirrors.ReachedEpochs(w.mirror, clusterID, t.Name, len(t.Partitions)),
	}
	return lineage.IsFailback(0), err
}
