package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// syncConfigsAtOnce is how many topics one request to the source asks about.
const syncConfigsAtOnce = 500

// topicConfigs copies configs of topics (spec: metadata-sync.md, Topic configs): one
// change for all of them.
func (s *syncer) topicConfigs(ctx context.Context, topics []*metadata.Topic) error {
	mi := s.outside.Image().Mirror(s.mirror)
	if mi == nil {
		return nil
	}
	read := map[string]fetch.TopicConfigs{}
	for part := range slices.Chunk(topicNames(topics), syncConfigsAtOnce) {
		some, err := s.source.TopicConfigs(ctx, part)
		if err != nil {
			return err
		}
		maps.Copy(read, some)
	}
	plan := planTopicConfigs(topics, mi.Configs, read)
	for _, n := range plan.notes {
		if s.told.first(n.topic + "\x00" + n.text) {
			s.log.Warn("topic config isn't copied", zap.String(messages.FieldTopic, n.topic), zap.String("reason", n.text))
		}
	}
	if len(plan.changes) > 0 { // of these topics, not of some that were made meanwhile
		replaced, err := s.replaced(ctx, changedNames(plan.changes))
		if err != nil {
			return err
		}
		plan.changes = slices.DeleteFunc(plan.changes, func(c messages.ResourceChange) bool { return replaced[c.Name] })
	}
	changes, err := s.withoutHeld(ctx, plan.changes)
	errs := append(plan.errs, err)
	for part := range parts(changes, syncConfigsAtOnce, func(r messages.ResourceChange) int { return len(r.Changes) }) {
		errs = append(errs, actors.OutcomeError(s.outside.Submit(ctx, s.who, messages.AlterConfigs{Internal: true, Resources: part})))
	}
	return errors.Join(errs...)
}

// withoutHeld drops the changes of topics that have a held partition.
func (s *syncer) withoutHeld(ctx context.Context, changes []messages.ResourceChange) ([]messages.ResourceChange, error) {
	var tps []messages.TopicPartition
	for _, c := range changes {
		if t := s.outside.Image().Topic(c.Name); t != nil {
			for i := range t.Partitions {
				tps = append(tps, messages.TopicPartition{Topic: t.Name, Partition: int32(i)})
			}
		}
	}
	if len(tps) == 0 {
		return nil, nil
	}
	states, err := s.outside.States(ctx, s.mirror, tps)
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

// configsPlan is what a look at the source's topic configs leads to.
type configsPlan struct {
	changes []messages.ResourceChange
	notes   []topicNote // keys that can't be copied
	errs    []error     // topics whose configs aren't known
}

// planTopicConfigs decides which configs of active topics are set and removed. read
// is what the source has set on them; a topic that it lacks is left alone, and so is
// one that the source doesn't tell about.
func planTopicConfigs(topics []*metadata.Topic, mirror map[string]string, read map[string]fetch.TopicConfigs) configsPlan {
	var plan configsPlan
	for _, t := range topics {
		r, ok := read[t.Name]
		switch {
		case !ok || fetch.IsUnknownTopic(r.Err):
		case r.Err != nil:
			plan.errs = append(plan.errs, r.Err)
		default:
			plan.topic(t, mirror, r)
		}
	}
	return plan
}

func (p *configsPlan) topic(t *metadata.Topic, mirror map[string]string, read fetch.TopicConfigs) {
	var changes []messages.ConfigChange
	now := map[string]string{}
	maps.Copy(now, t.Configs)
	source := sourceConfigs(read)
	follow := config.MirrorValues(mirror).Bool(config.MirrorLogStartFollow)
	cleanupKnown := !slices.ContainsFunc(read.Hidden, config.ControlsCleanup)
	for _, key := range slices.Sorted(maps.Keys(source)) {
		value := source[key]
		is, has := t.Configs[key]
		if has && is == value || config.CopyExcluded(mirror, key) {
			continue
		}
		if err := checkCopiedConfig(key, value); err != nil {
			p.notes = append(p.notes, topicNote{topic: t.Name, text: err.Error()})
			cleanupKnown = cleanupKnown && !config.ControlsCleanup(key)
			continue
		}
		if has && !follow {
			if value = withoutReduction(key, is, value); value != source[key] {
				p.notes = append(p.notes, topicNote{topic: t.Name, text: fmt.Sprintf("%s is %q here and %q on the source, because %s is false", key, value, source[key], config.MirrorLogStartFollow)})
			}
			if value == is {
				continue
			}
		}
		changes = append(changes, messages.ConfigChange{Name: key, Op: messages.ConfigSet, Value: &value})
		now[key] = value
	}
	for _, key := range messages.ParseList(t.Configs[config.MirrorCopiedConfigs]) {
		_, set := source[key]
		// A cleanup setting never falls back to this cluster's default.
		keep := set || config.ControlsCleanup(key) || slices.Contains(read.Hidden, key) || config.CopyExcluded(mirror, key)
		if keep && !config.NeverCopied(key) {
			continue
		}
		changes = append(changes, messages.ConfigChange{Name: key, Op: messages.ConfigDelete})
		delete(now, key)
	}
	// A source that is itself a new copy reports its own defaults, not the topic's settings.
	if configsPending(t.Configs) && cleanupKnown && !configsPending(read.Overrides) {
		changes = append(changes, messages.ConfigChange{Name: config.MirrorConfigsPending, Op: messages.ConfigDelete})
	}
	if len(changes) == 0 {
		return
	}
	if err := wouldBeValid(now); err != nil {
		p.notes = append(p.notes, topicNote{topic: t.Name, text: fmt.Sprintf("no config of the topic is copied now: %v", err)})
		return
	}
	p.changes = append(p.changes, messages.ResourceChange{Type: messages.ResourceTopic, Name: t.Name, Changes: changes})
}

// wouldBeValid checks values against each other; keys of another build don't count.
func wouldBeValid(now map[string]string) error {
	known := maps.Clone(now)
	maps.DeleteFunc(known, func(key, _ string) bool { return config.Topic().Lookup(key) == nil })
	return config.Topic().Validate(known)
}

func configsPending(topicConfigs map[string]string) bool {
	return topicConfigs[config.MirrorConfigsPending] == "true"
}

// sourceConfigs returns the topic's overrides plus the cleanup and message size settings
// that it inherits from the source's brokers. The latter become overrides here even if
// they equal the local defaults, which can differ between nodes and can change.
func sourceConfigs(read fetch.TopicConfigs) map[string]string {
	out := map[string]string{}
	for key, value := range read.Defaults {
		if config.ControlsCleanup(key) && !configsPending(read.Overrides) || key == config.MaxMessageBytes || key == config.MaxDecompressedBytes {
			out[key] = value
		}
	}
	maps.Copy(out, read.Overrides)
	for _, key := range []string{config.RetentionMs, config.RetentionBytes} {
		if configNumber(out[key]) < 0 {
			out[key] = "-1" // Kafka treats every negative value as unlimited
		}
	}
	return out
}

// copiedSizeLimitMin is the smallest batch size limit, in bytes, that is copied. Operators
// set smaller ones to block the source's producers before a planned failover.
const copiedSizeLimitMin = 256

func checkCopiedConfig(key, value string) error {
	if err := config.Topic().Settable(key); err != nil {
		return err
	}
	if err := config.Topic().Check(key, value); err != nil {
		return err
	}
	limitsSize := key == config.MaxMessageBytes || key == config.MaxDecompressedBytes || key == config.SegmentBytes
	if limitsSize && configNumber(value) < copiedSizeLimitMin {
		return fmt.Errorf("%s=%s would reject writes after a failover", key, value)
	}
	return nil
}

// withoutReduction returns the value of a config that retains every record that either
// the local or the source's value retains.
func withoutReduction(key, local, source string) string {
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

// configNumber returns 0 for a value that is not a number.
func configNumber(value string) int64 {
	n, _ := strconv.ParseInt(strings.TrimSpace(value), 10, 64)
	return n
}

type topicNote struct{ topic, text string }
