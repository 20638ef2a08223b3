package target

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"kagami/actors/guest"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// readForReturn reads the configs of the topics that the target has, and which of their local records were mirrored.
func (p *planner) readForReturn(ctx context.Context, topics []*metadata.Topic) (err error) {
	r := p.returning
	existing := slices.DeleteFunc(slices.Clone(topics), func(t *metadata.Topic) bool {
		_, exists := p.View.Topic(t.Name)
		return !exists
	})
	if r.configs, err = p.Cluster.TopicConfigs(ctx, guest.Names(existing)); err != nil {
		return fmt.Errorf("read the target's topic configs: %w", err)
	}
	if r.rehearsal {
		return nil
	}

	partitions := partitionsOf(topics)
	for i, log := range ReadLogs(ctx, p.Service, partitions) {
		if log.Err != nil || !log.Value.Writable {
			return fmt.Errorf("%s is not writable on this cluster yet; see kagami status", partitions[i])
		}
	}
	if r.epochs, err = p.mirrors.lastEpochsOf(ctx, existing); err != nil {
		return err
	}

	mirrored := slices.DeleteFunc(existing, func(t *metadata.Topic) bool { return t.Mirror == "" })
	if len(mirrored) > 0 {
		r.copiedEnds, err = p.mirrors.CopiedEnds(ctx, p.req.Mirror, mirrored)
	}
	return err
}

func (m Mirrors) lastEpochsOf(ctx context.Context, topics []*metadata.Topic) (_ map[string]messages.Epochs, err error) {
	epochs := map[string]messages.Epochs{}
	for _, t := range topics {
		if epochs[t.Name], err = m.LastEpochs(ctx, t); err != nil {
			return nil, fmt.Errorf("read the last mirror epochs of topic %s: %w", t.Name, err)
		}
	}
	return epochs, nil
}

// originalForReturn returns the values that a lock of t on the target has replaced, if it has one. onTarget is what
// the target has stored about that. If neither cluster knows them, this cluster's configs take their place.
func (p *planner) originalForReturn(t *metadata.Topic, onTarget kraft.Original) kraft.Original {
	there, _ := p.View.Topic(t.Name)
	isResumed := slices.Contains(p.Survey.Selection.Resumed, t.Name)
	if adopted := p.returning.removed.Adoption(t.Name, there.ID); adopted != nil && isResumed {
		return kraft.Original{Configs: adopted.Replaced, Retention: adopted.Retention}
	}
	if onTarget.Mirror != "" {
		return onTarget
	}

	local := p.TopicValues(t)
	guessed := kraft.Original{Configs: map[string]string{messages.LockSize: local.String(messages.LockSize)}}
	guessed.Retention = messages.RetentionHold()
	for key := range guessed.Retention {
		guessed.Retention[key] = local.String(key)
	}
	return guessed
}

// continuesRemoved reports whether the removed return had the same topic on the target. Its removal may have come
// before the ID of a new topic was stored.
func (p *planner) continuesRemoved(adopted messages.AdoptedTopic) bool {
	removed := p.returning.removed
	stored := removed.Named(adopted.Name)
	if stored.Name == "" || removed.ClusterID != p.Description.ClusterID {
		return false
	}
	wasBeingCreated := stored.TargetID.IsZero() && removed.Replaced[adopted.Name] != adopted.TargetID
	return stored.TargetID == adopted.TargetID || (wasBeingCreated && adopted.WasLocked)
}

// surveyReturned completes c with the history of t, and compares their configs.
func (p *planner) surveyReturned(c *candidate, t *metadata.Topic) {
	r := p.returning
	s := c.surveyed
	adopted := &c.adopted
	r.candidates = append(r.candidates, c)
	p.partial[t.Name] = true
	adopted.ByReturn = true
	adopted.Kept = nil
	adopted.Rewound = t.IsRewound()
	adopted.Compacted = adopted.Compacted || guest.IsCompacted(c.Configs[config.CleanupPolicy])
	adopted.FedEpochs = r.epochs[t.Name]
	switch reversal := t.Start.Reversal; {
	case adopted.TargetID == t.SourceID():
		adopted.CopiedEnds = r.copiedEnds[t.Name]
	case reversal != nil && reversal.HandedOverBy == adopted.TargetID: // the source before the last one
		adopted.CopiedEnds = reversal.CopiedEnds
	}

	if p.continuesRemoved(*adopted) {
		adopted.GuestEpochs = adopted.GuestSpans(r.removed.Partitions)
	}
	s.Moved = !r.rehearsal
	s.Known = adopted.TargetID == t.ID || adopted.TargetID == t.SourceID() || p.continuesRemoved(*adopted)
	if cause := t.Start.Check.Missing.Cause; cause != messages.LossOnTarget {
		s.Lacked = cause
	}
	if err := r.configs[t.Name].Err; err != nil {
		s.Err = kraft.Explain(err)
		return
	}

	mirror := p.image.Mirror(p.req.Mirror)
	c.returned = feed.FollowConfigs(p.Overrides(t), mirror.Configs, p.Policy.Defaults, adopted.Rewound).Apply(c.own)
	maps.DeleteFunc(c.returned, func(key, _ string) bool { // the target does not support it
		_, isOwn := c.own[key]
		_, isSet := r.configs[t.Name].Overrides[key]
		_, hasDefault := r.configs[t.Name].Defaults[key]
		return !isOwn && !isSet && !hasDefault
	})
	p.compareConfigs(c)

	own := config.TopicValues(c.own, p.Policy.Configs)
	c.prepareCopy(own, config.TopicValues(c.returned, p.Policy.Configs), p.TopicValues(t))
	s.ShorterLimit = guest.ShorterLimit(mirror, own, p.Overrides(t))
	keepOwnConfigs(&c.LocalTopic, *adopted, p.Policy)
	s.MinISR = c.MinISR
}

// prepareCopy makes sure that the target gets all records that it is to keep, and notes the configs with which it keeps
// or accepts fewer than this cluster. It takes the topic's effective configs on the target before and after the return,
// and here.
func (c *candidate) prepareCopy(before, after, local config.Values) {
	const key = config.SegmentBytes
	if guest.ConfigHarm(key, local, before.String(key)) != "" {
		c.adopted.Interim = map[string]string{key: strconv.Itoa(max(local.Int(key), config.SegmentBytesMin))}
		if value, set := c.own[key]; set {
			c.adopted.Replaced[key] = value
		}
	}

	keptLess := func(key string) bool { return config.KeepsLess(key, before.String(key), after.String(key)) }
	deletes := func(v config.Values) bool { return slices.Contains(v.List(config.CleanupPolicy), "delete") }
	stopsDeleting := deletes(before) && !deletes(after)
	c.adopted.Refills = keptLess(config.RetentionMs) || keptLess(config.RetentionBytes) || stopsDeleting

	for _, key := range config.Topic().Names() {
		if guest.ConfigHarm(key, local, after.String(key)) != "" {
			c.surveyed.KeptConfigs = append(c.surveyed.KeptConfigs,
				fmt.Sprintf("%s=%s instead of %s", key, after.String(key), local.String(key)))
		}
	}
}

// completeForReturn corrects the comparison of a partition.
func (p *planner) completeForReturn(c *candidate, partition int32, local feed.LocalReader, host feed.HostLog) error {
	a := c.found[partition]
	c.counts[partition].Older = min(c.counts[partition].Older, olderAtRisk(c.surveyed, a, c.StartOffsets.At(partition)))
	earlier := p.returning.removed.Partitions[a.Host.TopicPartition]
	hasOnlyCopies := earlier.Touched() && !earlier.Unverified && a.End <= earlier.End
	if hasOnlyCopies && c.adopted.WasLocked && p.continuesRemoved(c.adopted) { // its tail is in the quarantine already
		c.counts[partition].Own = 0
		c.counts[partition].NewestAt = 0
	}
	if a.Related || c.adopted.TargetID == c.SourceID {
		return nil
	}

	// Without the limit of the failover, the copies of an earlier return show the relation too.
	unlimited := feed.NewAdoption(c.LocalTopic, messages.AdoptedTopic{}, a.Host, a.Log, time.Time{})
	err := unlimited.Diverge(local, host, nil)
	a.Related = unlimited.Related
	a.Behind = false // nothing was mirrored from this topic
	return err
}

// olderAtRisk counts the older offsets that may leave a partition of the target although they are the only copy. start
// is the mirror's start position in it.
func olderAtRisk(t *plan.Topic, a *feed.Adoption, start int64) int64 {
	if a.Replaced == "" && t.DeletingConfig == "" { // the target keeps them, with its own retention
		return 0
	}
	return onlyOnTarget(t, a, start)
}

// onlyOnTarget counts the older offsets of a partition of which the target has the only copy.
func onlyOnTarget(t *plan.Topic, a *feed.Adoption, start int64) int64 {
	end := min(a.End, a.Log.Start)
	if !t.SourceLacks() { // the later ones have expired here, or the applications have deleted them
		end = min(end, start)
	}
	return max(0, end-a.Start)
}

// keepsOnlyCopy reports whether the plan of a return promises that the target keeps older records which only it has.
func (c *candidate) keepsOnlyCopy() bool {
	return c.surveyed.DeletingConfig == "" && slices.ContainsFunc(c.found, func(a *feed.Adoption) bool {
		return a.Replaced == "" && onlyOnTarget(c.surveyed, a, c.StartOffsets.At(a.Host.Partition)) > 0
	})
}

// tryChanges finds out whether the target would accept the changed configs and the new partitions.
func (p *planner) tryChanges(ctx context.Context) error {
	changes := feed.ConfigChanges{}
	for _, c := range p.returning.candidates {
		there, _ := p.View.Topic(c.Name)
		if len(c.surveyed.ConfigChanges) > 0 && p.Survey.Admits(c.surveyed) {
			changes[c.Name] = feed.ReleasingChanges(c.returned, there)
		}
	}
	for _, t := range p.report.Adopted {
		if count := int32(len(p.image.Topic(t.Name).Partitions)); t.Partitions < count {
			if err := p.Controller.CreatePartitions(ctx, t.Name, count, true); err != nil {
				return err
			}
		}
	}
	return p.Controller.SetConfigs(ctx, changes, true)
}

// planPartitions adds the topics that the feed is to create to the plan, and then all partitions.
func (p *planner) planPartitions(ctx context.Context) error {
	created := slices.Collect(maps.Keys(p.report.Replaced))
	for _, t := range p.report.Planned {
		created = append(created, t.Name)
	}
	for _, name := range created {
		stored := messages.TargetTopic{Name: name, CreatedAt: p.image.Topic(name).CreatedAt}
		p.report.Topics = append(p.report.Topics, stored)
	}

	slices.SortFunc(p.report.Topics, func(a, b messages.TargetTopic) int { return cmp.Compare(a.Name, b.Name) })
	planned := p.plannedReturn()
	for _, c := range p.returning.candidates {
		if planned.Adoption(c.Name, c.adopted.TargetID) == nil || p.Survey.IsUnrelated(c.surveyed) {
			continue
		}
		for _, a := range c.found {
			if a != nil {
				planned.Partitions[a.Host.TopicPartition] = p.planPartition(c, a)
			}
		}
	}

	partitions := partitionsOf(p.image.TopicsOf(planned))
	for i, log := range ReadLogs(ctx, p.Service, partitions) {
		tp := partitions[i]
		if log.Err != nil {
			return fmt.Errorf("%s: %w", tp, log.Err)
		}
		planned.Partitions[tp] = planned.Partition(tp)
		p.report.Partitions = append(p.report.Partitions, messages.TargetProgress{
			Topic:      tp.Topic,
			Partition:  tp.Partition,
			Stored:     planned.Partitions[tp],
			LocalStart: log.Value.Start,
			LocalEnd:   log.Value.End,
			Limit:      log.Value.End,
			Copied:     messages.NoOffset,
		})
	}
	return nil
}

func (p *planner) planPartition(c *candidate, a *feed.Adoption) messages.TargetPartition {
	part := messages.TargetPartition{Divergence: a.Summary(), Replicas: c.surveyed.There[a.Host.Partition].Hosts}
	part.Partial = c.adopted.WasLocked
	earlier := p.returning.removed.Partitions[a.Host.TopicPartition]
	if p.continuesRemoved(c.adopted) {
		part.EarlierEpochs = earlier.EarlierEpochs
		if earlier.Touched() {
			part.EarlierEpochs = slices.Concat(earlier.EarlierEpochs, earlier.GuestEpochs())
		}
	}
	return part
}
