package failover

// This file has the steps of a switchover that work only if the source is a Kagami cluster. One is
// the write fence, a topic config that makes the source reject writes. The other is the reverse
// mirror, with which the old source copies the topics from the destination.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/internal/config"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/wire"
)

const (
	// writeFenceTimeout limits the attempt to set the source's write fence, or to remove it when a switchover gives up.
	// An interrupt cancels neither.
	writeFenceTimeout = 30 * time.Second
	// lookupTimeout is the part of it for which a destination that does not respond can prolong the write fence.
	lookupTimeout = 3 * time.Second
)

// supportsWriteFence reports whether a cluster is Kagami, which is the case if it serves Kagami's own
// PlanMirrorStart request.
func supportsWriteFence(ctx context.Context, cl *kgo.Client) (bool, error) {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName = "kagami"
	req.ClientSoftwareVersion = "1"
	versions, err := req.RequestWith(ctx, cl)
	if err != nil {
		return false, fmt.Errorf("read the source's API versions: %w", err)
	}
	return slices.ContainsFunc(versions.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool {
		return k.ApiKey == wire.NewPtrPlanMirrorStartRequest().Key()
	}), nil
}

// writeFenceValue returns the value that this switchover gives to the source's mirror.write.fence topic
// config. The value names the destination cluster, so that a repeated run recognizes its own write fence
// and two destinations cannot both take over a topic.
func (s *switchover) writeFenceValue() string { return "switchover to cluster " + s.clusterID }

// readWriteFences returns the value of the mirror.write.fence config for each topic that has it set.
func readWriteFences(ctx context.Context, cl *kgo.Client, topics []string) (map[string]string, error) {
	if len(topics) == 0 {
		return map[string]string{}, nil
	}
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, topic := range topics {
		// All configs of a topic are several kilobytes, which take too long on a thin link.
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
			ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic,
			ConfigNames: []string{config.MirrorWriteFence},
		})
	}
	described, err := req.RequestWith(ctx, cl)
	if err != nil {
		return nil, fmt.Errorf("DESCRIBE_CONFIGS on the topics: %w", err)
	}
	fences := map[string]string{}
	for _, topic := range described.Resources {
		if err := kerr.ErrorForCode(topic.ErrorCode); err != nil {
			return nil, fmt.Errorf("DESCRIBE_CONFIGS on topic %s: %w", topic.ResourceName, err)
		}
		for _, c := range topic.Configs {
			if c.Name == config.MirrorWriteFence && c.Value != nil && *c.Value != "" {
				fences[topic.ResourceName] = *c.Value
			}
		}
	}
	return fences, nil
}

// findUnfenced returns the topics that still need the write fence. It fails if this switchover must not set it.
func (s *switchover) findUnfenced(ctx context.Context, topics []string) ([]string, error) {
	// Before setting the write fence, check that we may describe the topics' configs on the destination.
	// If the switchover gives up, liftWriteFence unfences only the topics whose mirror.name config there
	// shows that they are still mirrored. A topic whose configs we may not describe would keep its write fence.
	if _, err := readWriteFences(ctx, s.dst.Kgo(), topics); err != nil {
		return nil, fmt.Errorf("destination: %w", err)
	}
	reversed, _, err := s.readReversed(ctx)
	if err != nil {
		return nil, err
	}
	fences, err := readWriteFences(ctx, s.src, topics)
	if err != nil {
		return nil, fmt.Errorf("source: %w", err)
	}
	for topic, value := range fences {
		if value != s.writeFenceValue() {
			return nil, fmt.Errorf("topic %s is already fenced on the source (%s); "+
				"if that is obsolete, delete its config %s", topic, value, config.MirrorWriteFence)
		}
	}
	return slices.DeleteFunc(slices.Clone(topics), func(topic string) bool {
		return reversed[topic] || fences[topic] != ""
	}), nil
}

func (s *switchover) writeFence() kadm.AlterConfig {
	return kadm.AlterConfig{Op: kadm.SetConfig, Name: config.MirrorWriteFence, Value: new(s.writeFenceValue())}
}

// validateWriteFence is the dry run of setWriteFence.
func (s *switchover) validateWriteFence(ctx context.Context, topics []string) error {
	topics, err := s.findUnfenced(ctx, topics)
	if err != nil || len(topics) == 0 {
		return err
	}
	changes := []kadm.AlterConfig{s.writeFence()}
	if err := firstAlterError(kadm.NewClient(s.src).ValidateAlterTopicConfigs(ctx, changes, topics...)); err != nil {
		return fmt.Errorf("writes could not be fenced on the source: %w", err)
	}
	return nil
}

// setWriteFence makes the source reject writes to the topics. It skips topics that the source mirrors
// from this cluster, which are read-only there already. It returns the number of new write fences.
func (s *switchover) setWriteFence(ctx context.Context, topics []string) (added int, _ error) {
	topics, err := s.findUnfenced(ctx, topics)
	if err != nil {
		return 0, err
	}
	// Wait for the response even after a timeout or an interrupt. An abandoned request could set the
	// fence after liftWriteFence has looked for it.
	defer s.overtime()()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeFenceTimeout)
	defer cancel()
	if err := s.alterWriteFence(ctx, topics, s.writeFence()); err != nil {
		return 0, fmt.Errorf("fence writes on the source: %w", err)
	}
	if len(topics) > 0 {
		s.logf("Fenced writes to %s on the source.", plural.Count(len(topics), "topic"))
	}
	return len(topics), nil
}

// liftWriteFence makes the source accept writes again for the selected topics that are still mirrored.
// It removes only write fences that a switchover to this destination has set, in this run or an earlier
// one. A topic that is already writable on the destination keeps its write fence on the source.
func (s *switchover) liftWriteFence(ctx context.Context) error {
	if !s.canWriteFence {
		return nil
	}
	defer s.overtime()()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeFenceTimeout)
	defer cancel()
	lookupCtx, cancelLookup := context.WithTimeout(ctx, lookupTimeout)
	defer cancelLookup()
	members, lookupErr := s.dst.MirrorTopics(lookupCtx)
	var topics []string
	if lookupErr != nil {
		// The destination is unreachable, so only the source can accept writes. Unfence the topics
		// that this run fenced. That is safe, because this run has not stopped mirroring any of
		// them.
		topics = slices.Clone(s.writeFenced)
		members = nil
	}
	for topic, m := range members {
		if m.Mirror == s.Mirror && m.Desired != messages.DesiredStopped && s.patterns.Match(topic) {
			topics = append(topics, topic)
		}
	}
	fences, err := readWriteFences(ctx, s.src, topics)
	topics = slices.DeleteFunc(topics, func(topic string) bool { return fences[topic] != s.writeFenceValue() })
	// Without a list of the topics that this run fenced, only the destination can tell which topics
	// to unfence. A failed lookup there is then an error.
	if s.writeFenced == nil {
		err = cmp.Or(err, lookupErr)
	}
	lift := kadm.AlterConfig{Op: kadm.DeleteConfig, Name: config.MirrorWriteFence}
	if err = cmp.Or(err, s.alterWriteFence(ctx, topics, lift)); err != nil {
		return fmt.Errorf("the source may still be fenced; delete the topic config %s there: %w",
			config.MirrorWriteFence, err)
	}
	if len(topics) > 0 {
		s.logf("Lifted the write fence from %s on the source.", plural.Count(len(topics), "topic"))
	}
	return nil
}

func (s *switchover) alterWriteFence(ctx context.Context, topics []string, change kadm.AlterConfig) error {
	if len(topics) == 0 {
		return nil
	}
	return firstAlterError(kadm.NewClient(s.src).AlterTopicConfigs(ctx, []kadm.AlterConfig{change}, topics...))
}

func firstAlterError(responses kadm.AlterConfigsResponses, err error) error {
	for _, r := range responses {
		if err == nil && r.Err != nil {
			err = fmt.Errorf("ALTER_CONFIGS on topic %s: %s", r.Name, cmp.Or(r.ErrMessage, r.Err.Error()))
		}
	}
	return err
}

// readReversed returns the topics that the source mirrors from this cluster. mirror is the name of
// the source's mirror of this cluster, or empty if the source has none.
func (s *switchover) readReversed(ctx context.Context) (topics map[string]bool, mirror string, _ error) {
	if !s.canWriteFence {
		return nil, "", nil
	}
	src := client.Wrap(s.src)
	mirrors, err := src.ListClusterMirrors(ctx)
	if errors.Is(err, messages.ErrUnsupportedVersion) { // mirroring is disabled on the source
		return nil, "", nil
	}
	if err != nil {
		return nil, "", fmt.Errorf("list the source's mirrors: %w", err)
	}
	// Find the source's mirrors of this cluster by cluster ID. A mirror that has not connected yet
	// has no cluster ID. Match that one by name, because an earlier run gave it our mirror's name.
	back := map[string]bool{}
	for _, m := range mirrors {
		if m.SourceClusterID == s.clusterID || (m.SourceClusterID == "" && m.Name == s.Mirror) {
			back[m.Name] = true
			mirror = cmp.Or(mirror, m.Name)
		}
	}
	if mirror == "" {
		return nil, "", nil
	}
	members, err := src.MirrorTopics(ctx)
	topics = map[string]bool{}
	for topic, m := range members {
		topics[topic] = back[m.Mirror] && m.Desired != messages.DesiredStopped
	}
	return topics, mirror, err
}

// startReverse makes the source mirror the topics of m from this cluster, and returns the name of
// that mirror. If the source has no mirror of this cluster, one is created with the given settings.
func (s *switchover) startReverse(
	ctx context.Context, m client.MirrorStatus, settings map[string]string,
) (string, error) {
	reversed, name, err := s.readReversed(ctx)
	if err != nil {
		return "", err
	}
	topics := slices.DeleteFunc(append(topicNames(m), s.earlier...), func(topic string) bool { return reversed[topic] })
	if len(topics) == 0 {
		return name, nil
	}
	here, err := kadm.NewClient(s.dst.Kgo()).Metadata(ctx)
	if err != nil {
		return "", fmt.Errorf("read cluster metadata: %w", err)
	}
	src := client.Wrap(s.src)
	if len(settings) > 0 {
		if name, err = discardUnusable(ctx, src, name); err != nil {
			return "", err
		}
	}
	if name != "" && len(settings) > 0 {
		s.logf("Note: the source's mirror %s keeps its settings. Those of --reverse-config are only for a new one.",
			escape.OneLine(name))
	}
	if name == "" {
		var nodes []string
		for _, b := range here.Brokers {
			nodes = append(nodes, net.JoinHostPort(b.Host, fmt.Sprint(b.Port)))
		}
		configs := map[string]*string{config.BootstrapServers: new(strings.Join(nodes, ","))}
		for key, value := range settings {
			configs[key] = &value
		}
		name = s.Mirror
		if err := src.CreateClusterMirror(ctx, name, configs); err != nil {
			return "", fmt.Errorf("create mirror %s on the source: %w", name, err)
		}
	}
	start, err := s.reverseSelection(topicNames(m), here.Topics)
	if err != nil {
		return "", err
	}
	// A topic that has moved is mirrored back even if it was once retired there. A start lifts the entries that it
	// repeats.
	configs, err := src.MirrorConfigs(ctx, name)
	if err != nil {
		return "", fmt.Errorf("read the settings of mirror %s on the source: %w", name, err)
	}
	namesMoved := func(entry string) bool { return slices.Contains(topics, strings.ReplaceAll(entry, `\.`, ".")) }
	start.ExcludePatterns = slices.DeleteFunc(start.ExcludePatterns, namesMoved)
	for _, entry := range messages.ParseList(configs[messages.MirrorTopicsExcludeConfig]) {
		if namesMoved(entry) {
			start.IncludePatterns = append(slices.Clip(start.IncludePatterns), entry)
		}
	}
	for _, t := range here.Topics {
		start.TopicMetadata[t.Topic] = client.TopicMetadata{
			ID:         messages.TopicID(t.ID),
			Partitions: int32(len(t.Partitions)),
		}
	}
	results, err := src.StartMirrorTopics(ctx, name, topics, start)
	if err = errors.Join(err, results.Err()); err != nil {
		return "", fmt.Errorf("start mirror %s on the source: %w", name, err)
	}
	return name, nil
}

// discardUnusable deletes the named mirror if it has no topics and has never reached its source, so
// that a repeated run can create it with corrected settings. It returns name, or "" after a deletion.
func discardUnusable(ctx context.Context, src *client.Client, name string) (string, error) {
	mirrors, err := src.ListClusterMirrors(ctx)
	isUnused := func(m client.ListedMirror) bool {
		return m.Name == name && m.SourceClusterID == "" && m.TopicCount == 0
	}
	if err == nil && slices.ContainsFunc(mirrors, isUnused) {
		err = src.DeleteClusterMirror(ctx, name)
		name = ""
	}
	if err != nil {
		return "", fmt.Errorf("replace the reverse mirror on the source: %w", err)
	}
	return name, nil
}

// reverseSelection returns the patterns with which the reverse mirror discovers topics that are created
// later: those of --topics or, if the whole mirror has moved, the mirror's own. It returns no patterns
// if they would also select one of the local topics that has not moved.
func (s *switchover) reverseSelection(moved []string, local kadm.TopicDetails) (client.StartOptions, error) {
	start := client.StartOptions{IncludePatterns: s.Topics, TopicMetadata: map[string]client.TopicMetadata{}}
	stored := s.selection
	if slices.Equal(s.Topics, []string{".*"}) && len(stored.Include) > 0 {
		start.IncludePatterns = stored.Include
	}
	selector, err := stored.StartSelector(start.IncludePatterns, nil)
	if err != nil {
		return start, err
	}
	start.ExcludePatterns = selector.Exclude.Items()
	for _, topic := range local.Names() {
		if selector.Discovers(topic) && !slices.Contains(moved, topic) && !s.leftAlone[topic] {
			s.logf("The reverse mirror will not discover new topics, because its patterns would also select the "+
				"unrelated topic %s.", topic)
			start.IncludePatterns = nil
			start.ExcludePatterns = nil
			break
		}
	}
	return start, nil
}
