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
	"kagami/fetch"
	"kagami/fetch/target"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// checkLocalTopics returns the selected topics that this cluster could hand back.
func (p *planner) checkLocalTopics(selected []*metadata.Topic) (suitable []*metadata.Topic) {
	for _, t := range selected {
		if err := controller.CheckHandbackTopic(t); err != nil {
			p.refuse("%s", strings.TrimPrefix(err.Error(), messages.ErrInvalidRequest.Error()+": "))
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
	if len(leftOut) > 0 {
		p.note("these topics belong to no mirror and stay on this cluster unless --topics selects them: %s", shortList(leftOut))
	}
	return suitable
}

// planTopics adds the topics and their partitions to the plan.
func (p *planner) planTopics(ctx context.Context, topics []*metadata.Topic) error {
	var existing, refused []string
	for _, t := range topics {
		if _, ok := p.view.Topic(t.Name); ok {
			existing = append(existing, t.Name)
		}
	}
	configs, err := p.cluster.TopicConfigs(ctx, existing)
	if err != nil {
		return fmt.Errorf("read the target's topic configs: %w", err)
	}
	for _, t := range topics {
		if p.denied[t.Name] {
			refused = append(refused, t.Name)
			continue
		}
		planned := messages.HandbackTopic{Name: t.Name, Partitions: int32(len(t.Partitions)), Compacted: isCompacted(p.localConfig(t).String(config.CleanupPolicy))}
		if theirs, ok := configs[t.Name]; !ok {
			err = p.planNewTopic(ctx, t, &planned)
		} else if err = theirs.Err; err == nil {
			err = p.planExistingTopic(ctx, t, theirs, &planned)
		}
		if err != nil {
			p.refuse("topic %s: %s", t.Name, describe(err))
			refused = append(refused, t.Name)
			continue
		}
		p.report.Topics = append(p.report.Topics, planned)
	}
	if len(refused) > 0 {
		p.report.NotChecked = append(p.report.NotChecked, "the partitions and groups of the refused topics: "+shortList(refused))
	}
	altered := slices.DeleteFunc(slices.Clone(p.report.Topics), func(t messages.HandbackTopic) bool { return t.TargetID.IsZero() })
	p.passed("the changes of topic configs", cmp.Or(
		p.controller.SetConfigs(ctx, configChanges(altered, finalConfigs), true), p.controller.SetConfigs(ctx, configChanges(altered, interimConfigs), true)))
	return p.planPartitions(ctx)
}

// checkLeftLocked reports the target's topics that still reject writes after an aborted handback. A
// new handback overwrites the stored state of the aborted one, including their original configs.
func (p *planner) checkLeftLocked(selected []*metadata.Topic) {
	h := p.image.Handback(p.req.Mirror)
	if h == nil || h.Phase != messages.HandbackAborted || h.Released || h.Standing {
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
		p.note("the records that the aborted handback copied to these topics are copied again, and are not quarantined: %s", shortList(covered))
	}
	if len(forgotten) > 0 {
		p.risk("the aborted handback may have left these topics locked on %s, and this one does not include them; first save their original configs from kagami handback status: %s", h.Target, shortList(forgotten))
	}
}

func isCompacted(cleanupPolicy string) bool {
	return slices.Contains(messages.ParseList(cleanupPolicy), "compact")
}

func (p *planner) localConfig(t *metadata.Topic) config.Values {
	return config.TopicValues(p.overrides(t), p.NodeConfigs())
}

// overrides returns the configs that t has once it has failed over.
func (p *planner) overrides(t *metadata.Topic) map[string]string {
	if !t.IsMirrored() {
		return t.Configs
	}
	return controller.ConfigsAfterStop(t, p.nodeSettings())
}

// previous returns what the mirror's previous handback stored about a topic of the target, provided
// that the handback was aborted and had the same target.
func (p *planner) previous(name string, id messages.TopicID) messages.HandbackTopic {
	h := p.image.Handback(p.req.Mirror)
	if h == nil || h.Phase != messages.HandbackAborted || h.Released || h.Standing || h.TargetClusterID != p.report.TargetClusterID {
		return messages.HandbackTopic{}
	}
	if t := h.Topic(name); t.TargetID == id || t.TargetID.IsZero() { // the abort may have preceded storing the ID of a new topic
		return t
	}
	return messages.HandbackTopic{}
}

// planExistingTopic plans a topic that the target has. It returns an error if that topic is unsuitable.
func (p *planner) planExistingTopic(ctx context.Context, t *metadata.Topic, configs fetch.TopicConfigs, planned *messages.HandbackTopic) error {
	theirs, _ := p.view.Topic(t.Name)
	// Unlike a broker's response, the metadata log cannot be out of date.
	maps.DeleteFunc(configs.Overrides, func(key, _ string) bool { return messages.HandbackLock()[key] != "" })
	maps.Copy(configs.Overrides, theirs.Configs)
	effective := func(key string) string { return cmp.Or(configs.Overrides[key], configs.Defaults[key]) }
	planned.TargetID, planned.Compacted = theirs.ID, planned.Compacted || isCompacted(effective(config.CleanupPolicy))
	planned.MinISR, _ = strconv.Atoi(effective(config.MinInsyncReplicas))
	planned.SegmentBytes, _ = strconv.Atoi(effective(config.SegmentBytes))
	previous := p.previous(t.Name, theirs.ID)
	planned.Incomplete = theirs.Configs[messages.HandbackWriteLock] == "0"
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
		p.note("topic %s grows from %d to %d partitions on the target, which an abort cannot undo", t.Name, theirs.Partitions, planned.Partitions)
		partitions = p.controller.CreatePartitions(ctx, t.Name, planned.Partitions, true)
	}
	return errors.Join(tiered, partitions)
}

// mirrorsBack reports whether the mirror copies t from the target after the handback.
func (p *planner) mirrorsBack(t *metadata.Topic) bool {
	configs := p.image.Mirror(p.req.Mirror).Configs
	address := p.given[config.BootstrapServers]
	isSource := configs[config.MirrorSourceClusterID] == p.report.TargetClusterID || address == "" || address == configs[config.BootstrapServers]
	selector, err := p.image.Mirror(p.req.Mirror).Patterns().Compile()
	return err == nil && isSource && (t.Mirror == p.req.Mirror || t.Mirror == "") && !selector.Exclude.Match(t.Name)
}

// planConfigs compares an existing topic's configs, and sets what the handback changes and restores.
func (p *planner) planConfigs(t *metadata.Topic, configs fetch.TopicConfigs, previous messages.HandbackTopic, planned *messages.HandbackTopic) {
	// Find the original values of the configs that an aborted handback has left behind.
	planned.Restore = map[string]*string{}
	left := messages.HandbackLock()
	maps.Copy(left, previous.Interim)
	for key, original := range previous.Restore {
		if (planned.Incomplete || previous.Interim[key] != "") && configs.Overrides[key] == left[key] {
			planned.Restore[key] = original
		}
	}
	if _, known := planned.Restore[messages.HandbackWriteLock]; planned.Incomplete && !known {
		planned.Restore[messages.HandbackWriteLock] = new(p.localConfig(t).String(messages.HandbackWriteLock))
	}
	differences := compareConfigs(planned, p.localConfig(t), p.overrides(t), originalConfigs(configs, planned.Restore, p.policy), p.req.Decisions)
	p.report.Differences = append(p.report.Differences, differences...)
	planned.Interim = interimFor(differences)
	for _, key := range slices.Concat(slices.Collect(maps.Keys(messages.HandbackLock())), slices.Collect(maps.Keys(planned.Interim))) {
		if _, known := planned.Restore[key]; known {
			continue
		}
		planned.Restore[key] = nil
		if value, set := configs.Overrides[key]; set {
			planned.Restore[key] = &value
		}
	}
}

// segmentBytesMin is the lowest segment.bytes since Kafka 4.0.
const segmentBytesMin = 1 << 20

func (p *planner) replicationFactor() int16 {
	const usualReplicas = 3
	return cmp.Or(p.req.ReplicationFactor, int16(max(p.description.ReplicationFactor, min(usualReplicas, len(p.hosts)))))
}

// chooseConfigs gives a topic that is created on the target its replication factor and the local topic's configs.
func (p *planner) chooseConfigs(t *metadata.Topic, planned *messages.HandbackTopic) {
	planned.Configs, planned.ReplicationFactor, planned.MinISR = map[string]string{}, p.replicationFactor(), p.description.MinISR
	local := p.localConfig(t)
	for key, value := range p.overrides(t) {
		if !config.NeverCopied(key) && !strings.HasPrefix(key, "remote.") {
			planned.Configs[key] = value
		}
	}
	// The target's defaults could delete or reject records that this cluster's defaults allow.
	for _, key := range []string{config.CleanupPolicy, config.RetentionMs, config.RetentionBytes, config.MaxMessageBytes, config.SegmentBytes} {
		planned.Configs[key] = local.String(key)
	}
	for _, key := range config.Topic().Names() {
		if configHarm(key, local, p.policy.defaults.String(key)) != "" {
			planned.Configs[key] = local.String(key)
		}
	}
	if minISR, set := t.Configs[config.MinInsyncReplicas]; set && local.Int(config.MinInsyncReplicas) <= int(planned.ReplicationFactor) {
		planned.Configs[config.MinInsyncReplicas], planned.MinISR = minISR, local.Int(config.MinInsyncReplicas)
	}
	planned.SegmentBytes = max(local.Int(config.SegmentBytes), segmentBytesMin)
	planned.Configs[config.SegmentBytes] = strconv.Itoa(planned.SegmentBytes)
}

// unknownConfig returns the topic config that err rejects as unknown, or "". Only this error reveals that the target
// does not support a config.
func unknownConfig(err error) string {
	_, key, _ := strings.Cut(err.Error(), "Unknown topic config name: ")
	return key
}

// planNewTopic plans a topic that the handback creates.
func (p *planner) planNewTopic(ctx context.Context, t *metadata.Topic, planned *messages.HandbackTopic) error {
	planned.Create, planned.Incomplete, planned.Restore = true, true, map[string]*string{}
	planned.MirrorBack = !p.req.Standing && p.mirrorsBack(t)
	p.chooseConfigs(t, planned)
	for key := range messages.HandbackLock() {
		planned.Restore[key] = nil
		if planned.Configs[key] != "" {
			planned.Restore[key] = new(planned.Configs[key])
		}
	}
	for {
		errs, err := p.controller.CreateTopics(ctx, []messages.HandbackTopic{*planned}, messages.HandbackLock(), true)
		if err = cmp.Or(err, errs[t.Name]); err == nil {
			return nil
		}
		unknown := unknownConfig(err)
		if _, ok := planned.Configs[unknown]; !ok {
			return err
		}
		delete(planned.Configs, unknown)
		p.note("topic %s is created without %s, which the target does not support", t.Name, unknown)
	}
}

// planPartitions compares each partition with the target's and checks that the target's is idle.
func (p *planner) planPartitions(ctx context.Context) error {
	quietUntil := p.Clock.Now().Add(quietPeriod)
	var leaders []target.Replica
	topics := map[string]messages.HandbackTopic{}
	for _, t := range p.report.Topics {
		topics[t.Name] = t
		for n := range t.Partitions {
			part := messages.HandbackPartition{Topic: t.Name, Partition: n, Epoch: messages.NoEpoch, Reader: messages.NoNode, End: messages.NoOffset}
			if now, exists := p.view.Partition(part.TopicPartition()); exists {
				part.Partial = t.Incomplete
				p.continueAborted(t, &part)
				if now.Leader < 0 || len(now.ISR) < len(now.Replicas) || len(now.Adding)+len(now.Removing) > 0 {
					p.refuse("%s is not healthy on the target: its replicas are %v and its ISR is %v; all replicas must be in sync, with no reassignment in progress", now.TopicPartition, now.Replicas, now.ISR)
					continue
				}
				part.Replicas, leaders = now.Replicas, append(leaders, now.LeaderReplica())
			}
			p.report.Partitions = append(p.report.Partitions, messages.HandbackProgress{HandbackPartition: part, Copied: messages.NoOffset})
		}
	}
	before, err := p.cluster.Offsets(ctx, leaders)
	if err != nil {
		return err
	}
	p.groups, p.groupsErr = p.readGroups(ctx, p.cluster, p.report.Topics, p.partitions())
	purged := p.groups.findPurged(before)
	var requests []inspectRequest
	for i := range p.report.Partitions {
		part := &p.report.Partitions[i].HandbackPartition
		part.Purged = purged[part.TopicPartition()]
		request := newInspectRequest(topics[part.Topic], *part, before[part.TopicPartition()])
		request.Mirrored = p.isMirrored(part.Topic)
		requests = append(requests, request)
	}
	related := map[string]bool{}
	for i, res := range p.inspectAll(ctx, p.settings.Brokers, requests) {
		part := &p.report.Partitions[i]
		if res.err != nil {
			p.refuse("%s cannot be compared with the target: %s", part.TopicPartition(), res.err)
		}
		part.Divergence, part.LocalStart, part.LocalEnd = res.value.Divergence, res.value.Start, res.value.End
		related[part.Topic] = related[part.Topic] || res.value.Related
	}
	p.checkRelated(related)
	leaders = slices.DeleteFunc(leaders, func(r target.Replica) bool { return p.isMirrored(r.Topic) })
	if len(leaders) == 0 {
		return nil
	}
	if err := p.Clock.Sleep(ctx, quietUntil.Sub(p.Clock.Now())); err != nil {
		return err
	}
	after, err := p.cluster.Offsets(ctx, leaders)
	if err == nil {
		p.checkIdle(before, after)
	}
	return err
}

// continueAborted carries over what the aborted handbacks that changed a partition knew about it.
func (p *planner) continueAborted(t messages.HandbackTopic, part *messages.HandbackPartition) {
	if p.previous(t.Name, t.TargetID).Name == "" {
		return
	}
	earlier, ok := p.image.Handback(p.req.Mirror).Partitions[part.TopicPartition()]
	part.DivergedAt, part.EarlierEpochs = earlier.DivergedAt, slices.Clone(earlier.EarlierEpochs)
	if ok && earlier.Touched() {
		part.EarlierEpochs = append(part.EarlierEpochs, earlier.Epoch)
	}
}

// checkRelated refuses the target's topics that have only their name in common with the local ones.
// related tells for which topics an identical batch was found. It also reports topics that will not
// be mirrored afterwards, and records that a disabled quarantine would lose.
func (p *planner) checkRelated(related map[string]bool) {
	var unmirrored []string
	for _, t := range p.report.Topics {
		if local := p.image.Topic(t.Name); t.TargetID != local.ID && t.TargetID != local.SourceID() && !t.Create && !related[t.Name] {
			p.refuse("topic %s on the target is unrelated to the one here: it has another ID and no batch in common; delete it there, or leave it out with --topics", t.Name)
		}
		if !t.MirrorBack {
			unmirrored = append(unmirrored, t.Name)
		}
	}
	if len(unmirrored) > 0 {
		p.note("these topics will not be mirrored from the target afterwards and stay here read-only; a mirror of the target reports them as conflicts until you delete them here: %s", shortList(unmirrored))
	}
	if known := p.image.Mirror(p.req.Mirror).Configs[config.MirrorSourceClusterID]; len(unmirrored) < len(p.report.Topics) && known != "" && known != p.report.TargetClusterID {
		p.note("the target is not the cluster that the mirror was created for, so mirroring from it will be held. %s", messages.AcceptSourceAdvice(p.req.Mirror, p.report.TargetClusterID))
	}
	var leftOut []string
	for _, part := range p.report.Partitions {
		start := p.image.Topic(part.Topic).StartOffsets().At(part.Partition)
		if !p.isMirrored(part.Topic) && part.CopyFrom <= part.LocalStart && part.TargetStart < min(start, part.LocalStart, part.TargetEnd) {
			leftOut = append(leftOut, part.TopicPartition().String())
		}
	}
	if len(leftOut) > 0 {
		p.risk("these partitions are replaced as a whole, which moves the records that the start position has left out from the target to the quarantine: %s", shortList(leftOut))
	}
	hasTail := func(part messages.HandbackProgress) bool {
		return part.SaveFrom < part.TargetEnd || p.isMirrored(part.Topic)
	}
	if p.nodeSettings().Int64(config.QuarantineRetentionMs) == 0 && slices.ContainsFunc(p.report.Partitions, hasTail) {
		p.risk("the quarantine is disabled (%s=0), so the records that only the target has will be lost", config.QuarantineRetentionMs)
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
		p.refuse("producers are writing to these topics on the target; stop them first: %s", shortList(slices.Sorted(maps.Keys(written))))
	}
	if len(open) > 0 {
		p.refuse("these topics have open transactions on the target; wait until they time out, or end them with kafka-transactions.sh: %s", shortList(slices.Sorted(maps.Keys(open))))
	}
}
