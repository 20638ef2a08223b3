package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"kagami/actors/controller"
	"kagami/actors/guest"
	feeds "kagami/actors/target"
	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// checkLocalTopics returns the selected topics that this cluster could hand back.
func (p *planner) checkLocalTopics(selected []*metadata.Topic) (suitable []*metadata.Topic) {
	found := &p.Survey.Selection
	found.Explicit = len(p.req.Topics) > 0
	for _, t := range selected {
		if err := controller.CheckHandbackTopic(t); err != nil {
			reason := strings.TrimPrefix(err.Error(), messages.ErrInvalidRequest.Error()+": ")
			found.Ineligible = append(found.Ineligible, reason)
			continue
		}
		if t.IsMirrored() {
			p.report.Mirrored = append(p.report.Mirrored, t.Name)
		}
		suitable = append(suitable, t)
	}
	for _, t := range p.image.Topics() {
		if t.Mirror == "" && !messages.IsInternalTopic(t.Name) && !slices.Contains(selected, t) {
			found.Unselected = append(found.Unselected, t.Name)
		}
	}
	return suitable
}

// planTopics adds the topics and their partitions to the plan.
func (p *planner) planTopics(ctx context.Context, topics []*metadata.Topic) error {
	var existing []string
	for _, t := range topics {
		if _, ok := p.View.Topic(t.Name); ok {
			existing = append(existing, t.Name)
		}
	}
	configs, err := p.Cluster.TopicConfigs(ctx, existing)
	if err != nil {
		return fmt.Errorf("read the target's topic configs: %w", err)
	}
	var planned []messages.HandbackTopic
	var created []messages.PlannedTopic
	for _, t := range topics {
		found := p.SurveyTopic(t)
		found.InUse = t.IsMirrored()
		found.Moved = !t.IsMirrored()
		if !p.Survey.Admits(found) {
			continue
		}
		next := messages.HandbackTopic{
			Name: t.Name, Partitions: found.Partitions, Rewound: t.IsRewound(),
			Compacted: guest.IsCompacted(p.TopicValues(t).String(config.CleanupPolicy)),
		}
		theirs, exists := configs[t.Name]
		err := theirs.Err
		if !exists {
			created = append(created, p.planNewTopic(t, &next))
		} else if err == nil {
			err = p.planExistingTopic(ctx, t, theirs, &next)
			p.surveyHistory(found, theirs, next)
		}
		if err == nil && found.Moved {
			err = p.readStop(ctx, t, &next)
		}
		if err != nil {
			found.Err = kraft.Explain(err)
		}
		found.MinISR = next.MinISR
		planned = append(planned, next)
	}
	if err := p.TryTopics(ctx, created); err != nil {
		return err
	}
	p.admit(planned)
	altered := slices.DeleteFunc(slices.Clone(p.report.Topics), func(t messages.HandbackTopic) bool { return t.TargetID.IsZero() })
	p.Passed("the changes of topic configs", cmp.Or(
		p.Controller.SetConfigs(ctx, configChanges(altered, finalConfigs), true), p.Controller.SetConfigs(ctx, configChanges(altered, interimConfigs), true)))
	return p.planPartitions(ctx)
}

// admit adds the topics that have no refusal to the plan.
func (p *planner) admit(planned []messages.HandbackTopic) {
	surveyed := p.SurveyedTopics()
	for _, t := range planned {
		if !p.Survey.Admits(surveyed[t.Name]) {
			continue
		}
		p.report.Topics = append(p.report.Topics, t)
		if t.MirrorBack {
			p.Survey.Selection.MirrorsBack = true
		} else {
			p.Survey.Selection.Unmirrored = append(p.Survey.Selection.Unmirrored, t.Name)
		}
	}
}

// surveyHistory notes whether the target's topic is known, and whether it may have the only copy of older records.
func (p *planner) surveyHistory(found *plan.Topic, theirs fetch.TopicConfigs, planned messages.HandbackTopic) {
	t := p.image.Topic(found.Name)
	found.Known = planned.TargetID == t.ID || planned.TargetID == t.SourceID() || planned.Create
	if cause := t.Start.Check.Missing.Cause; cause != messages.LossOnTarget {
		found.Lacked = cause
	}
	own := config.TopicValues(theirs.Overrides, p.Policy.Configs)
	found.ShorterLimit = guest.ShorterLimit(p.image.Mirror(p.req.Mirror), own, p.Overrides(t))
	for _, key := range slices.Sorted(maps.Keys(planned.Adopt)) {
		if guest.ConfigHarm(key, own, planned.Adopt[key]) == guest.DeletesRecords {
			found.DeletingConfig = key
		}
	}
}

// checkLeftLocked finds the target's topics that still reject writes after an aborted handback. A
// new handback overwrites the stored state of the aborted one, including their original configs.
func (p *planner) checkLeftLocked(selected []*metadata.Topic) {
	h := p.image.Handback(p.req.Mirror)
	if h == nil || h.Phase != messages.HandbackAborted || h.Released {
		return
	}
	found := &p.Survey.Selection
	found.AbortedTarget = h.Target
	for _, t := range h.Topics {
		switch {
		case !h.Abandoned && !t.LeftLocked:
		case h.TargetClusterID == p.report.TargetClusterID && slices.Contains(selected, p.image.Topic(t.Name)):
			found.Resumed = append(found.Resumed, t.Name)
		default:
			found.Forgotten = append(found.Forgotten, t.Name)
		}
	}
}

// previous returns what the mirror's previous handback stored about a topic of the target, provided
// that the handback was aborted and had the same target.
func (p *planner) previous(name string, id messages.TopicID) messages.HandbackTopic {
	h := p.image.Handback(p.req.Mirror)
	if h == nil || h.Phase != messages.HandbackAborted || h.Released || h.TargetClusterID != p.report.TargetClusterID {
		return messages.HandbackTopic{}
	}
	if t := h.Topic(name); t.TargetID == id || t.TargetID.IsZero() { // the abort may have preceded storing the ID of a new topic
		return t
	}
	return messages.HandbackTopic{}
}

// planExistingTopic plans a topic that the target has. It returns an error if that topic could not grow.
func (p *planner) planExistingTopic(ctx context.Context, t *metadata.Topic, configs fetch.TopicConfigs, planned *messages.HandbackTopic) error {
	theirs, _ := p.View.Topic(t.Name)
	// Unlike a broker's response, the metadata log cannot be out of date.
	configs.Overrides = maps.Collect(maps.All(theirs.Configs))
	effective := func(key string) string { return cmp.Or(configs.Overrides[key], configs.Defaults[key]) }
	planned.TargetID, planned.Compacted = theirs.ID, planned.Compacted || guest.IsCompacted(effective(config.CleanupPolicy))
	planned.MinISR, _ = strconv.Atoi(effective(config.MinInsyncReplicas))
	previous := p.previous(t.Name, theirs.ID)
	planned.Incomplete = messages.IsWriteLock(theirs.Configs[messages.LockSize])
	p.planConfigs(t, configs, previous, planned)
	if planned.Incomplete {
		planned.Create, planned.MinISR = previous.Create, max(planned.MinISR, previous.MinISR)
	}
	planned.MirrorBack = p.mirrorsBack(t)
	if theirs.Partitions < planned.Partitions {
		return p.Controller.CreatePartitions(ctx, t.Name, planned.Partitions, true)
	}
	return nil
}

// readStop notes which records of a stopped topic were mirrored.
func (p *planner) readStop(ctx context.Context, t *metadata.Topic, planned *messages.HandbackTopic) (err error) {
	planned.MirroredEpochs, err = p.service.LastMirrorEpochs(ctx, t)
	if r := t.Start.Reversal; r != nil && !planned.Create && r.HandedOverBy == planned.TargetID { // the source before the last one
		planned.CopiedEnds = r.CopiedEnds
	}
	if err != nil || t.Mirror == "" || planned.TargetID != t.SourceID() {
		return err
	}
	ends, err := p.service.CopiedEnds(ctx, t.Mirror, []*metadata.Topic{t})
	planned.CopiedEnds = ends[t.Name]
	return err
}

// mirrorsBack reports whether the mirror copies t from the target after the handback.
func (p *planner) mirrorsBack(t *metadata.Topic) bool {
	configs := p.image.Mirror(p.req.Mirror).Configs
	address := p.Given[config.BootstrapServers]
	isSource := configs[config.MirrorSourceClusterID] == p.report.TargetClusterID || address == "" || address == configs[config.BootstrapServers]
	selector, err := p.image.Mirror(p.req.Mirror).Patterns().Compile()
	return err == nil && isSource && (t.Mirror == p.req.Mirror || t.Mirror == "") && !selector.Exclude.Match(t.Name)
}

// planConfigs compares an existing topic's configs, and sets what the handback changes and restores.
func (p *planner) planConfigs(t *metadata.Topic, configs fetch.TopicConfigs, previous messages.HandbackTopic, planned *messages.HandbackTopic) {
	// Find the original values of the configs that an aborted handback has left behind.
	planned.Restore = map[string]*string{}
	left := messages.TargetLock()
	maps.Copy(left, previous.Interim)
	for key, original := range previous.Restore {
		if (planned.Incomplete || previous.Interim[key] != "") && configs.Overrides[key] == left[key] {
			planned.Restore[key] = original
		}
	}
	for key, value := range messages.TargetLock() {
		if _, known := planned.Restore[key]; planned.Incomplete && !known && configs.Overrides[key] == value {
			planned.Restore[key] = nil
		}
	}
	if original := planned.Restore[messages.LockSize]; planned.Incomplete && original == nil && previous.Name == "" {
		planned.Restore[messages.LockSize] = new(p.TopicValues(t).String(messages.LockSize))
	}
	if planned.Incomplete && len(previous.Interim) == 0 && messages.HasRetentionHold(configs.Overrides) {
		for key := range messages.RetentionHold() { // an unfinished adoption has left these
			planned.Restore[key] = new(p.TopicValues(t).String(key))
		}
	}
	differences := compareConfigs(planned, p.TopicValues(t), p.Overrides(t), originalConfigs(configs, planned.Restore, p.Policy), p.req.Decisions)
	p.report.Differences = append(p.report.Differences, differences...)
	planned.Interim = interimFor(differences)
	for _, key := range slices.Concat(slices.Collect(maps.Keys(messages.TargetLock())), slices.Collect(maps.Keys(planned.Interim))) {
		if _, known := planned.Restore[key]; known {
			continue
		}
		planned.Restore[key] = nil
		if value, set := configs.Overrides[key]; set {
			planned.Restore[key] = &value
		}
	}
}

// planNewTopic plans a topic that the handback creates. The result shares its configs with planned.
func (p *planner) planNewTopic(t *metadata.Topic, planned *messages.HandbackTopic) messages.PlannedTopic {
	created, minISR := p.PlanTopic(t, p.ReplicationFactor(p.req.ReplicationFactor), p.Policy.Defaults)
	planned.Create, planned.Incomplete, planned.Restore, planned.MirrorBack = true, true, map[string]*string{}, p.mirrorsBack(t)
	planned.Configs, planned.ReplicationFactor, planned.MinISR = created.Configs, created.ReplicationFactor, minISR
	for key := range messages.TargetLock() {
		planned.Restore[key] = nil
		if planned.Configs[key] != "" {
			planned.Restore[key] = new(planned.Configs[key])
		}
	}
	return created
}

// planPartitions compares each partition with the target's, and watches that for writes.
func (p *planner) planPartitions(ctx context.Context) error {
	for _, t := range p.report.Topics {
		for n := range t.Partitions {
			part := messages.HandbackPartition{TargetPartition: messages.TargetPartition{Topic: t.Name, Partition: n, Reader: messages.NoNode}, End: messages.NoOffset}
			if now, exists := p.View.Partition(part.TopicPartition()); exists {
				part.Partial = t.Incomplete
				p.continueAborted(t, &part)
				part.Replicas = now.Replicas
			}
			p.report.Partitions = append(p.report.Partitions, messages.HandbackProgress{HandbackPartition: part, Copied: messages.NoOffset})
		}
	}
	return p.Watch(ctx, func() error {
		p.groupsErr = p.Retry(ctx, func() (err error) {
			p.groups, err = p.service.readGroups(ctx, p.Cluster, p.report.Mirror, p.report.Topics, p.partitions())
			return err
		})
		p.compareAll(ctx)
		return nil
	})
}

// compareAll sets the partitions' offsets on both clusters, and adds the results to the survey.
func (p *planner) compareAll(ctx context.Context) {
	const parallelComparisons = 32
	parts, h := p.report.Partitions, metadata.Handback{Handback: p.report.Handback}
	tps := make([]messages.TopicPartition, len(parts))
	for i, part := range parts {
		tps[i] = part.TopicPartition()
	}
	logs, found := feeds.ReadLogs(ctx, p.Service, tps), make([]*feed.Adoption, len(parts))
	parallel.For(len(parts), parallelComparisons, func(i int) {
		if logs[i].Err == nil {
			found[i], logs[i].Err = p.compare(ctx, h.Topic(tps[i].Topic), &parts[i], logs[i].Value)
		}
	})
	surveyed := p.SurveyedTopics()
	for i, tp := range tps {
		if err := logs[i].Err; err != nil {
			p.Passed("the logs", fmt.Errorf("%s cannot be compared with the target: %w", tp, err))
		} else if found[i] != nil {
			t := surveyed[tp.Topic]
			start := p.image.Topic(tp.Topic).StartOffsets().At(tp.Partition)
			feeds.SurveyLog(&t.Log, found[i], countLeaving(t, found[i], start))
		}
	}
}

// countLeaving counts the offsets that may leave a partition of the target. start is the mirror's start position in it.
func countLeaving(t *plan.Topic, a *feed.Adoption, start int64) feed.Counts {
	counts := feed.Counts{Own: max(0, a.End-a.SaveFrom)}
	olderEnd := min(a.End, a.Log.Start)
	if !t.SourceLacks() { // the later ones have expired here, or the applications have deleted them
		olderEnd = min(olderEnd, start)
	}
	if a.Replaced != "" || t.DeletingConfig != "" { // otherwise the target keeps them, with its own retention
		counts.Older = max(0, olderEnd-a.Start)
	}
	return counts
}

// compare sets the offsets of one partition, and returns nil if the target lacks it.
// Of a mirrored topic, only the result's Related is of interest.
func (p *planner) compare(ctx context.Context, t messages.HandbackTopic, part *messages.HandbackProgress, log feed.LocalLog) (none *feed.Adoption, _ error) {
	part.LocalStart, part.LocalEnd = log.Start, log.End
	now, exists := p.View.Partition(part.TopicPartition())
	diverge := func(adopted messages.AdoptedTopic) (*feed.Adoption, error) {
		a := feed.NewAdoption(localTopic(p.image, t), adopted, now.LeaderReplica(), feed.Log{LocalLog: log}, p.Clock.Now())
		return a, feeds.Diverge(ctx, p.Service, p.Cluster, a, p.groups.local)
	}
	switch {
	case !log.Writable && !p.isMirrored(t.Name):
		return none, errors.New("the partition is not writable on this cluster yet; wait for the failover to complete")
	case !exists:
		return none, nil
	case !p.isMirrored(t.Name):
		a, err := diverge(adoptedTopic(t))
		part.Divergence = a.Summary()
		if err != nil || a.Related || t.TargetID == p.image.Topic(t.Name).SourceID() {
			return a, err
		}
		// Without the limit of the failover, the copies of an aborted handback show the relation too.
		unlimited, err := diverge(messages.AdoptedTopic{Compacted: t.Compacted})
		a.Related = unlimited.Related
		a.Behind = false // nothing was mirrored from this topic
		return a, err
	}
	a, err := diverge(messages.AdoptedTopic{Compacted: t.Compacted})
	part.Divergence = messages.Divergence{
		TargetStart: a.Start, TargetEnd: a.End, DivergedAt: a.End, SaveFrom: a.End, CopyFrom: a.End,
	}
	return a, err
}

// continueAborted carries over the leader epochs in which aborted handbacks have copied records to a partition.
func (p *planner) continueAborted(t messages.HandbackTopic, part *messages.HandbackPartition) {
	if p.previous(t.Name, t.TargetID).Name == "" {
		return
	}
	earlier := p.image.Handback(p.req.Mirror).Partitions[part.TopicPartition()]
	part.EarlierEpochs = earlier.EarlierEpochs
	if earlier.Touched() {
		part.EarlierEpochs = slices.Concat(earlier.EarlierEpochs, earlier.GuestEpochs())
	}
}
