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
	"kagami/fetch/target"
	feed "kagami/fsm/target"
	"kagami/internal/config"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// checkLocalTopics returns the selected topics that this cluster could hand back.
func (p *planner) checkLocalTopics(selected []*metadata.Topic) (suitable []*metadata.Topic) {
	for _, t := range selected {
		if err := controller.CheckHandbackTopic(t); err != nil {
			p.Refuse("%s", strings.TrimPrefix(err.Error(), messages.ErrInvalidRequest.Error()+": "))
			continue
		}
		if t.IsMirrored() {
			p.report.Mirrored = append(p.report.Mirrored, t.Name)
		}
		suitable = append(suitable, t)
	}
	var leftOut []string
	for _, t := range p.image.Topics() {
		if t.Mirror == "" && !messages.IsInternalTopic(t.Name) && !slices.Contains(selected, t) {
			leftOut = append(leftOut, t.Name)
		}
	}
	report := p.Note
	if len(p.req.Topics) == 0 { // the operator may not know that applications have created topics since the failover
		report = p.Risk
	}
	if len(leftOut) > 0 {
		report("these topics belong to no mirror and stay on this cluster unless --topics selects them: %s", messages.ShortList(leftOut))
	}
	return suitable
}

// planTopics adds the topics and their partitions to the plan.
func (p *planner) planTopics(ctx context.Context, topics []*metadata.Topic) error {
	var existing, refused []string
	for _, t := range topics {
		if _, ok := p.View.Topic(t.Name); ok {
			existing = append(existing, t.Name)
		}
	}
	configs, err := p.Cluster.TopicConfigs(ctx, existing)
	if err != nil {
		return fmt.Errorf("read the target's topic configs: %w", err)
	}
	for _, t := range topics {
		if p.Denied[t.Name] {
			refused = append(refused, t.Name)
			continue
		}
		planned := messages.HandbackTopic{Name: t.Name, Partitions: int32(len(t.Partitions)), Rewound: t.IsRewound(), Compacted: guest.IsCompacted(p.TopicValues(t).String(config.CleanupPolicy))}
		if theirs, ok := configs[t.Name]; !ok {
			err = p.planNewTopic(ctx, t, &planned)
		} else if err = theirs.Err; err == nil {
			err = p.planExistingTopic(ctx, t, theirs, &planned)
		}
		if err == nil && !t.IsMirrored() {
			err = p.readStop(ctx, t, &planned)
		}
		if err != nil {
			p.Refuse("topic %s: %s", t.Name, target.Explain(err))
			refused = append(refused, t.Name)
			continue
		}
		p.report.Topics = append(p.report.Topics, planned)
	}
	if len(refused) > 0 {
		p.NotChecked = append(p.NotChecked, "the partitions and groups of the refused topics: "+messages.ShortList(refused))
	}
	altered := slices.DeleteFunc(slices.Clone(p.report.Topics), func(t messages.HandbackTopic) bool { return t.TargetID.IsZero() })
	p.Passed("the changes of topic configs", cmp.Or(
		p.Controller.SetConfigs(ctx, configChanges(altered, finalConfigs), true), p.Controller.SetConfigs(ctx, configChanges(altered, interimConfigs), true)))
	return p.planPartitions(ctx)
}

// checkLeftLocked reports the target's topics that still reject writes after an aborted handback. A
// new handback overwrites the stored state of the aborted one, including their original configs.
func (p *planner) checkLeftLocked(selected []*metadata.Topic) {
	h := p.image.Handback(p.req.Mirror)
	if h == nil || h.Phase != messages.HandbackAborted || h.Released {
		return
	}
	var covered, forgotten []string
	for _, t := range h.Topics {
		switch {
		case !h.Abandoned && !t.LeftLocked:
		case h.TargetClusterID == p.report.TargetClusterID && slices.Contains(selected, p.image.Topic(t.Name)):
			covered = append(covered, t.Name)
		default:
			forgotten = append(forgotten, t.Name)
		}
	}
	if len(covered) > 0 {
		p.Note("the records that the aborted handback copied to these topics are copied again; do not restore them if the quarantine has some: %s", messages.ShortList(covered))
	}
	if len(forgotten) > 0 {
		p.Risk("the aborted handback may have left these topics locked on %s, and this one does not include them; first save their original configs from kagami handback status: %s", h.Target, messages.ShortList(forgotten))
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

// planExistingTopic plans a topic that the target has. It returns an error if that topic is unsuitable.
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
	var tiered, partitions error
	if effective(config.RemoteStorageEnable) == "true" {
		tiered = errors.New("it uses tiered storage on the target, whose remote segments cannot be truncated")
	}
	if theirs.Partitions > planned.Partitions {
		partitions = fmt.Errorf("it has %d partitions on the target and %d here; add the missing ones here first", theirs.Partitions, planned.Partitions)
	} else if theirs.Partitions < planned.Partitions {
		p.Note("topic %s grows from %d to %d partitions on the target, which an abort cannot undo", t.Name, theirs.Partitions, planned.Partitions)
		partitions = p.Controller.CreatePartitions(ctx, t.Name, planned.Partitions, true)
	}
	return errors.Join(tiered, partitions)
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

// planNewTopic plans a topic that the handback creates.
func (p *planner) planNewTopic(ctx context.Context, t *metadata.Topic, planned *messages.HandbackTopic) error {
	created, minISR := p.PlanTopic(t, p.ReplicationFactor(p.req.ReplicationFactor), p.Policy.Defaults)
	planned.Create, planned.Incomplete, planned.Restore, planned.MirrorBack = true, true, map[string]*string{}, p.mirrorsBack(t)
	planned.Configs, planned.ReplicationFactor, planned.MinISR = created.Configs, created.ReplicationFactor, minISR
	for key := range messages.TargetLock() {
		planned.Restore[key] = nil
		if planned.Configs[key] != "" {
			planned.Restore[key] = new(planned.Configs[key])
		}
	}
	return p.TryTopic(ctx, created)
}

// planPartitions compares each partition with the target's and checks that the target's is idle.
func (p *planner) planPartitions(ctx context.Context) error {
	quietUntil := p.Clock.Now().Add(quietPeriod)
	var leaders []target.Replica
	for _, t := range p.report.Topics {
		for n := range t.Partitions {
			part := messages.HandbackPartition{TargetPartition: messages.TargetPartition{Topic: t.Name, Partition: n, Reader: messages.NoNode}, End: messages.NoOffset}
			if now, exists := p.View.Partition(part.TopicPartition()); exists {
				part.Partial = t.Incomplete
				p.continueAborted(t, &part)
				if now.Leader < 0 || len(now.ISR) < len(now.Replicas) || len(now.Adding)+len(now.Removing) > 0 {
					p.Refuse("%s is not healthy on the target: its replicas are %v and its ISR is %v; all replicas must be in sync, with no reassignment in progress", now.TopicPartition, now.Replicas, now.ISR)
					continue
				}
				part.Replicas, leaders = now.Replicas, append(leaders, now.LeaderReplica())
			}
			p.report.Partitions = append(p.report.Partitions, messages.HandbackProgress{HandbackPartition: part, Copied: messages.NoOffset})
		}
	}
	before, err := p.Offsets(ctx, leaders)
	if err != nil {
		return err
	}
	p.groups, p.groupsErr = p.service.readGroups(ctx, p.Cluster, p.report.Mirror, p.report.Topics, p.partitions())
	p.checkRelated(p.compareAll(ctx))
	leaders = slices.DeleteFunc(leaders, func(r target.Replica) bool { return p.isMirrored(r.Topic) })
	if len(leaders) == 0 {
		return nil
	}
	if err := p.Clock.Sleep(ctx, quietUntil.Sub(p.Clock.Now())); err != nil {
		return err
	}
	after, err := p.Offsets(ctx, leaders)
	if err == nil {
		p.checkIdle(before, after)
	}
	return err
}

// compareAll sets the partitions' offsets on both clusters, and returns the topics in which it has found an identical batch.
func (p *planner) compareAll(ctx context.Context) map[string]bool {
	const parallelComparisons = 32
	parts, h := p.report.Partitions, metadata.Handback{Handback: p.report.Handback}
	tps := make([]messages.TopicPartition, len(parts))
	for i, part := range parts {
		tps[i] = part.TopicPartition()
	}
	logs, found := feeds.ReadLogs(ctx, p.Service, tps), make([]feed.Divergence, len(parts))
	parallel.For(len(parts), parallelComparisons, func(i int) {
		if logs[i].Err == nil {
			found[i], logs[i].Err = p.compare(ctx, h.Topic(tps[i].Topic), &parts[i], logs[i].Value)
		}
	})
	related, behind := map[string]bool{}, map[string]bool{}
	for i, tp := range tps {
		if logs[i].Err != nil {
			p.Refuse("%s cannot be compared with the target: %s", tp, logs[i].Err)
		}
		related[tp.Topic] = related[tp.Topic] || found[i].Related
		if found[i].Behind {
			behind[tp.Topic] = true
		}
	}
	if len(behind) > 0 {
		p.Risk("%s: %s", feed.BehindRisk, messages.ShortList(slices.Sorted(maps.Keys(behind))))
	}
	return related
}

// compare sets the offsets of one partition. Of a mirrored topic, only the result's Related is of interest.
func (p *planner) compare(ctx context.Context, t messages.HandbackTopic, part *messages.HandbackProgress, log feed.LocalLog) (none feed.Divergence, _ error) {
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
			return a.Divergence, err
		}
	}
	// Without the limit of the failover, the copies of an aborted handback show the relation too.
	a, err := diverge(messages.AdoptedTopic{Compacted: t.Compacted})
	if p.isMirrored(t.Name) {
		part.Divergence = messages.Divergence{TargetStart: a.Start, TargetEnd: a.End, DivergedAt: a.End, SaveFrom: a.End, CopyFrom: a.End}
	}
	return a.Divergence, err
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

// checkRelated refuses the target's topics that have only their name in common with the local ones.
// related tells for which topics an identical batch was found. It also reports topics that will not
// be mirrored afterwards, and records that a disabled quarantine would lose.
func (p *planner) checkRelated(related map[string]bool) {
	var unmirrored []string
	for _, t := range p.report.Topics {
		if local := p.image.Topic(t.Name); t.TargetID != local.ID && t.TargetID != local.SourceID() && !t.Create && !related[t.Name] {
			p.Refuse("topic %s on the target is unrelated to the one here: it has another ID and no batch in common; delete it there, or leave it out with --topics", t.Name)
		}
		if !t.MirrorBack {
			unmirrored = append(unmirrored, t.Name)
		}
	}
	if len(unmirrored) > 0 {
		p.Note("these topics will not be mirrored from the target afterwards and stay here read-only; a mirror of the target reports them as conflicts until you delete them here: %s", messages.ShortList(unmirrored))
	}
	if known := p.image.Mirror(p.req.Mirror).Configs[config.MirrorSourceClusterID]; len(unmirrored) < len(p.report.Topics) && known != "" && known != p.report.TargetClusterID {
		p.Note("the target is not the cluster that the mirror was created for, so mirroring from it will be held. %s", messages.AcceptSourceAdvice(p.req.Mirror, p.report.TargetClusterID))
	}
	var leftOut []string
	for _, part := range p.report.Partitions {
		start := p.image.Topic(part.Topic).StartOffsets().At(part.Partition)
		if !p.isMirrored(part.Topic) && part.CopyFrom <= part.LocalStart && part.TargetStart < min(start, part.LocalStart, part.TargetEnd) {
			leftOut = append(leftOut, part.TopicPartition().String())
		}
	}
	if len(leftOut) > 0 {
		p.Risk("these partitions are replaced as a whole, which moves the records that the start position has left out from the target to the quarantine: %s", messages.ShortList(leftOut))
	}
	hasTail := func(part messages.HandbackProgress) bool {
		return part.SaveFrom < part.TargetEnd || p.isMirrored(part.Topic)
	}
	if p.NodeSettings().Int64(config.QuarantineRetentionMs) == 0 && slices.ContainsFunc(p.report.Partitions, hasTail) {
		p.Risk("the quarantine is disabled (%s=0), so the records that only the target has will be lost", config.QuarantineRetentionMs)
	}
}

func (p *planner) checkIdle(before, after map[messages.TopicPartition]target.Offsets) {
	h := metadata.Handback{Handback: p.report.Handback}
	written, open := map[string]bool{}, map[string]bool{}
	for tp, o := range after {
		if o.End != before[tp].End {
			written[tp.Topic] = true
		} else if o.Stable < o.End && !h.Topic(tp.Topic).Incomplete { // a partial copy can end inside a transaction
			open[tp.Topic] = true
		}
	}
	if len(written) > 0 {
		p.Refuse("producers are writing to these topics on the target; stop them first: %s", messages.ShortList(slices.Sorted(maps.Keys(written))))
	}
	if len(open) > 0 {
		p.Refuse("these topics have open transactions on the target; wait until they time out, "+
			"and abort those that kagami transaction list shows as hanging there: %s", messages.ShortList(slices.Sorted(maps.Keys(open))))
	}
}
