package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"go.uber.org/zap"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// configChunkSize is the maximum number of topics per DescribeConfigs request and per command.
const configChunkSize = 500

// syncTopicConfigs copies the configs of the given topics from the source.
func (s *syncer) syncTopicConfigs(ctx context.Context, topics []*metadata.Topic) error {
	mi := s.Host.Image().Mirror(s.Mirror)
	if mi == nil {
		return nil
	}
	read := map[string]fetch.TopicConfigs{}
	for part := range slices.Chunk(topicNames(topics), configChunkSize) {
		subset, err := s.Source.TopicConfigs(ctx, part)
		if err != nil {
			return err
		}
		maps.Copy(read, subset)
	}
	if err := s.followChains(ctx, read); err != nil {
		return err
	}
	if s.starts != nil {
		s.starts.observe(s.Run, topics, read)
	}
	s.noteDifferences(read)
	plan := planTopicConfigs(topics, mi.Configs, read)
	for _, n := range plan.notes {
		if s.IsFirstOccurrence(n.topic + "\x00" + n.text) {
			s.Log.Warn("topic config was not copied from the source", zap.String(messages.FieldTopic, n.topic),
				zap.String("error", n.text))
		}
	}
	// Report each unsupported config once per mirror, because vendors set theirs on every topic.
	unsupported := slices.Compact(slices.Sorted(slices.Values(plan.unsupported)))
	unsupported = slices.DeleteFunc(unsupported, func(key string) bool {
		return !s.IsFirstOccurrence(key)
	})
	if len(unsupported) > 0 {
		s.Log.Warn("skipping source topic configs that Kagami does not support", zap.Strings("configs", unsupported))
	}
	if len(plan.changes) > 0 { // skip topics that were recreated on the source while their configs were read
		replaced, err := s.FindReplacedTopics(ctx, changedNames(plan.changes))
		if err != nil {
			return err
		}
		plan.changes = slices.DeleteFunc(plan.changes, func(c messages.ResourceChange) bool { return replaced[c.Name] })
	}
	changes, err := s.withoutHeldTopics(ctx, plan.changes)
	errs := append(plan.errs, err)
	for part := range syncrun.Chunks(changes, configChunkSize, func(r messages.ResourceChange) int {
		return len(r.Changes)
	}) {
		errs = append(errs, s.Host.Submit(ctx, s.Who, messages.AlterConfigs{Internal: true, Resources: part}).Failure())
	}
	return errors.Join(errs...)
}

// syncPendingConfigs copies the configs of the topics that have had no config sync yet. Before a stop
// this is their last chance, because stopped topics are not synced.
func (s *syncer) syncPendingConfigs(ctx context.Context) {
	pending := slices.DeleteFunc(s.HealthyActiveTopics(), func(t *metadata.Topic) bool {
		return !configsPending(t.Configs)
	})
	s.Do(ctx, syncrun.TopicConfigs, func(ctx context.Context) error { return s.syncTopicConfigs(ctx, pending) })
}

// followChains replaces the note about the topics that the source mirrors itself, and adds to read the configs
// that they would get at a stop there.
func (s *syncer) followChains(ctx context.Context, read map[string]fetch.TopicConfigs) error {
	var chained []string
	for name, configs := range read {
		if mirror, desired := messages.ParseMirrorName(configs.Overrides[messages.MirrorNameConfig]); mirror != "" &&
			desired != messages.DesiredStopped {
			chained = append(chained, name)
		}
	}
	// A topic that was not read this time stays as it was.
	previous, _ := protection.Find(s.Findings.List(), protection.KindChain)
	all := append(slices.DeleteFunc(slices.Clone(previous.Topics), func(name string) bool {
		t := s.Host.Image().Topic(name)
		return read[name].Overrides != nil || t == nil || t.Desired == messages.DesiredStopped
	}), chained...)
	var note []protection.Finding
	if len(all) > 0 {
		note = []protection.Finding{{
			Kind: protection.KindChain, Topics: all,
			Text: "the source is itself a mirror; if both it and its own source fail, their window adds to this one",
		}}
	}
	s.Findings.Set(string(protection.KindChain), note...)
	for chunk := range slices.Chunk(chained, configChunkSize) {
		deferred, err := s.Source.DeferredConfigs(ctx, chunk)
		if err != nil {
			return err
		}
		for _, name := range chunk {
			maps.Copy(read[name].Defaults, deferred[name])
		}
	}
	return nil
}

// withoutHeldTopics drops the config changes of topics in which a partition has failed with its
// retries suspended (see messages.Hold). Such a partition's records are being preserved, and a
// retention setting copied from the source could delete them.
func (s *syncer) withoutHeldTopics(
	ctx context.Context, changes []messages.ResourceChange,
) ([]messages.ResourceChange, error) {
	var tps []messages.TopicPartition
	for _, c := range changes {
		if t := s.Host.Image().Topic(c.Name); t != nil {
			for i := range t.Partitions {
				tps = append(tps, messages.TopicPartition{Topic: t.Name, Partition: int32(i)})
			}
		}
	}
	if len(tps) == 0 {
		return nil, nil
	}
	states, err := s.host.States(ctx, s.Mirror, tps)
	if err != nil {
		return nil, fmt.Errorf("look for held partitions: %w", err)
	}
	held := map[string]bool{}
	for tp, state := range states {
		held[tp.Topic] = held[tp.Topic] || state.Hold != ""
	}
	return slices.DeleteFunc(changes, func(c messages.ResourceChange) bool { return held[c.Name] }), nil
}

func changedNames(changes []messages.ResourceChange) []string {
	out := make([]string, len(changes))
	for i, c := range changes {
		out[i] = c.Name
	}
	return out
}

func topicNames(topics []*metadata.Topic) []string {
	out := make([]string, len(topics))
	for i, t := range topics {
		out[i] = t.Name
	}
	return out
}

type configsPlan struct {
	changes []messages.ResourceChange
	// unsupported has the skipped keys that are unknown or enable tiered storage, possibly repeated.
	unsupported []string
	notes       []topicNote // reasons why other configs were skipped
	errs        []error     // errors of topics whose configs could not be read
}

// planTopicConfigs decides which configs to set and delete, given those read from the source.
// Topics that are missing or unreadable on the source stay unchanged.
func planTopicConfigs(
	topics []*metadata.Topic, mirror map[string]string, read map[string]fetch.TopicConfigs,
) configsPlan {
	var plan configsPlan
	for _, t := range topics {
		r, ok := read[t.Name]
		switch {
		case !ok || fetch.IsUnknownTopic(r.Err):
		case r.Err != nil:
			plan.errs = append(plan.errs, r.Err)
		default:
			plan.planTopic(t, mirror, r)
		}
	}
	return plan
}

func (p *configsPlan) planTopic(t *metadata.Topic, mirror map[string]string, read fetch.TopicConfigs) {
	var changes []messages.ConfigChange
	now := map[string]string{}
	maps.Copy(now, t.Configs)
	source := sourceConfigs(read)
	follow := config.MirrorValues(mirror).Bool(config.MirrorLogStartFollow)
	cleanupKnown := !slices.ContainsFunc(read.Hidden, config.ControlsCleanup)
	for _, key := range slices.Sorted(maps.Keys(source)) {
		value := source[key]
		current, has := t.Configs[key]
		// A value that the topic already has, as after a failback, is set once more. Only then does it count as copied,
		// so that it is part of the restore points and follows a removal on the source.
		copied := has && slices.Contains(t.Sync.Copied, key)
		if (copied && current == value) || config.CopyExcluded(mirror, key) {
			continue
		}
		err := checkCopiedConfig(key, value)
		if err != nil && has && current == value {
			continue
		} else if err != nil && (config.Topic().Lookup(key) == nil || strings.HasPrefix(key, "remote.")) {
			p.unsupported = append(p.unsupported, key)
			continue
		} else if err != nil {
			p.notes = append(p.notes, topicNote{topic: t.Name, text: err.Error()})
			cleanupKnown = cleanupKnown && !config.ControlsCleanup(key)
			continue
		}
		if has && !follow {
			if value = withoutRetentionReduction(key, current, value); value != source[key] {
				p.notes = append(p.notes, topicNote{
					topic: t.Name,
					text: fmt.Sprintf("%s is %q here and %q on the source, because %s is false",
						key, value, source[key], config.MirrorLogStartFollow),
				})
			}
			if copied && value == current {
				continue
			}
		}
		changes = append(changes, messages.ConfigChange{Name: key, Op: messages.ConfigSet, Value: &value})
		now[key] = value
	}
	for _, key := range t.Sync.Copied {
		_, set := source[key]
		// Keep retention and compaction settings even if the source no longer reports them,
		// because this cluster's defaults could delete records.
		keep := set || config.ControlsCleanup(key) || slices.Contains(read.Hidden, key) ||
			config.CopyExcluded(mirror, key)
		if keep && !config.NeverCopied(key) {
			continue
		}
		changes = append(changes, messages.ConfigChange{Name: key, Op: messages.ConfigDelete})
		delete(now, key)
	}
	deferred := p.planDeferred(t, read)
	// Clear the flag that marks the topic as awaiting its first config sync, but only if the
	// source's retention and compaction settings are known. They are not known if the source topic
	// is itself a mirror topic that has this flag, because it then reports only broker defaults.
	if configsPending(t.Configs) && cleanupKnown && !configsPending(read.Overrides) {
		changes = append(changes, messages.ConfigChange{Name: config.MirrorConfigsPending, Op: messages.ConfigDelete})
	}
	if len(changes) == 0 && deferred == nil {
		return
	}
	if err := validateKnownConfigs(now); err != nil {
		p.notes = append(p.notes, topicNote{
			topic: t.Name,
			text:  fmt.Sprintf("skipping all configs of the topic, because the result would be invalid: %v", err),
		})
		return
	}
	p.changes = append(p.changes, messages.ResourceChange{
		Type:     messages.ResourceTopic,
		Name:     t.Name,
		Changes:  changes,
		Deferred: deferred,
	})
}

// timestampDifference is the limit for timestamps in both directions that Kafka had before 4.0. Since
// 3.6 it applies only in a direction that has no limit of its own (KIP-937).
const timestampDifference = "message.timestamp.difference.max.ms"

// planDeferred returns the source's effective values of the configs in [config.Deferred] and of min.insync.replicas,
// which only a target gets. It returns nil if they are already stored for the stop.
func (p *configsPlan) planDeferred(t *metadata.Topic, read fetch.TopicConfigs) map[string]string {
	source := maps.Collect(maps.All(read.Defaults))
	maps.Copy(source, read.Overrides)
	// A source that has a timestamp type but lacks a limit accepts every timestamp.
	unlimited := strconv.FormatInt(math.MaxInt64, 10)
	if source[config.MessageTimestampType] != "" {
		for _, key := range []string{config.MessageTimestampBefore, config.MessageTimestampAfter} {
			if cmp.Or(source[key], unlimited) == unlimited && !slices.Contains(read.Hidden, key) {
				source[key] = cmp.Or(source[timestampDifference], unlimited)
			}
		}
	}
	deferred := maps.Collect(maps.All(t.Sync.Deferred))
	for _, key := range append(config.Deferred(), config.MinInsyncReplicas) {
		value, known := source[key]
		if !known {
			continue
		}
		if err := checkCopiedConfig(key, value); err != nil {
			p.notes = append(p.notes, topicNote{topic: t.Name, text: err.Error()})
			continue
		}
		deferred[key] = strings.TrimSpace(value)
	}
	if maps.Equal(deferred, t.Sync.Deferred) {
		return nil
	}
	return deferred
}

// validateKnownConfigs validates a complete set of topic configs, ignoring keys that this build does not
// know.
func validateKnownConfigs(now map[string]string) error {
	known := maps.Clone(now)
	maps.DeleteFunc(known, func(key, _ string) bool { return config.Topic().Lookup(key) == nil })
	return config.Topic().Validate(known)
}

func configsPending(topicConfigs map[string]string) bool {
	return topicConfigs[config.MirrorConfigsPending] == "true"
}

// sourceConfigs returns the configs to copy: the source topic's overrides, plus the retention,
// compaction and message size settings that it inherits from the source's brokers. The inherited
// settings become topic overrides here even if they equal the local defaults, because those
// defaults can differ between nodes and can change. An inherited codec is copied too, because it
// decides how many records fit into retention.bytes.
func sourceConfigs(read fetch.TopicConfigs) map[string]string {
	out := map[string]string{}
	for key, value := range read.Defaults {
		compresses := key == config.CompressionType && value != "producer"
		inheritsCleanup := config.ControlsCleanup(key) && !configsPending(read.Overrides)
		limitsSize := key == config.MaxMessageBytes || key == config.MaxDecompressedBytes
		if inheritsCleanup || limitsSize || compresses {
			out[key] = value
		}
	}
	maps.Copy(out, read.Overrides)
	for _, key := range []string{config.RetentionMs, config.RetentionBytes} {
		if configNumber(out[key]) < 0 {
			out[key] = "-1" // Kafka treats every negative value as unlimited
		}
	}
	if configNumber(out[config.DeleteRetentionMs]) < 0 {
		out[config.DeleteRetentionMs] = unlimitedDeleteRetention
	}
	return out
}

// unlimitedDeleteRetention is 100 years in milliseconds. It replaces a negative delete.retention.ms,
// with which Redpanda keeps tombstones forever. Kafka and Kagami have no such value.
const unlimitedDeleteRetention = "3153600000000"

// copiedSizeLimitMin is the smallest message or segment size limit, in bytes, that is copied from
// the source. Operators set smaller limits to block the source's producers before a planned
// failover. Copying such a limit would also block producers here after the failover.
const copiedSizeLimitMin = 256

// copiedAgeLimitMin is the same for message.timestamp.before.max.ms, in milliseconds. Almost every record
// is older than that when it reaches a broker.
const copiedAgeLimitMin = 10

func checkCopiedConfig(key, value string) error {
	if err := config.Topic().Settable(key); err != nil {
		return err
	}
	if err := config.Topic().Check(key, value); err != nil {
		return err
	}
	limitsSize := key == config.MaxMessageBytes || key == config.MaxDecompressedBytes || key == config.SegmentBytes
	isSizeTooLow := limitsSize && configNumber(value) < copiedSizeLimitMin
	isAgeTooLow := key == config.MessageTimestampBefore && configNumber(value) < copiedAgeLimitMin
	if isSizeTooLow || isAgeTooLow {
		return fmt.Errorf("%s=%s would reject writes after a failover", key, value)
	}
	return nil
}

// withoutRetentionReduction merges the local and source values of a retention or cleanup policy
// config, so that the result keeps every record that either value would keep. For other configs it
// returns the source's value.
func withoutRetentionReduction(key, local, source string) string {
	switch key {
	case config.RetentionMs, config.RetentionBytes:
		if l, s := configNumber(local), configNumber(source); s >= 0 && (l < 0 || s < l) {
			return local
		}
	case config.CleanupPolicy:
		return messages.FormatList(slices.DeleteFunc(messages.ParseList(source), func(policy string) bool {
			return !slices.Contains(messages.ParseList(local), policy)
		}))
	}
	return source
}

// configNumber parses an integer config value. It returns 0 if the value is not a number.
func configNumber(value string) int64 {
	n, _ := strconv.ParseInt(strings.TrimSpace(value), 10, 64)
	return n
}

type topicNote struct{ topic, text string }
