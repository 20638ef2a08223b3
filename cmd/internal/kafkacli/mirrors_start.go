package kafkacli

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/client"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
)

// sourceTimeout bounds one request to the source.
const sourceTimeout = 15 * time.Second

// mirrorSource is the part of *fetch.Source that --start uses.
type mirrorSource interface {
	Topics(ctx context.Context, names []string) (fetch.Cluster, error)
	Close() error
}

func openSource(_ context.Context, mirror string, configs map[string]string) (mirrorSource, error) {
	cfg, err := fetch.ParseConfig(configs)
	if err != nil {
		return nil, err
	}
	return fetch.NewSource(fetch.SourceConfig{Source: cfg, Mirror: mirror, Node: messages.NoNode, RequestTimeout: sourceTimeout, Log: zap.NewNop()})
}

// storedConfigs reads the mirror's configs from the destination. The cluster does not return
// passwords, so secretKeys lists the keys whose values are missing.
func (t *mirrorsTool) storedConfigs(ctx context.Context) (configs map[string]string, secretKeys []string, err error) {
	entries, err := describeResource(ctx, t.client.Kgo(), messages.ResourceClusterMirror, *t.mirror, false, config.Mirror().Names()...)
	if isUnknownMirror(err) {
		return nil, nil, t.mirrorNotFoundError()
	}
	if err != nil {
		return nil, nil, ExplainMirrorConfigError(ctx, t.client, err)
	}
	configs = map[string]string{}
	for _, e := range entries {
		isSet := e.Source != kmsg.ConfigSourceDefaultConfig
		switch {
		case e.Value != nil && isSet:
			configs[e.Name] = *e.Value
		case e.IsSensitive && isSet:
			secretKeys = append(secretKeys, e.Name)
		}
	}
	if configs["bootstrap.servers"] == "" {
		return nil, nil, t.mirrorNotFoundError()
	}
	return configs, secretKeys, nil
}

// ExplainMirrorConfigError replaces the error of a config request for a mirror if the cluster lacks
// KIP-1279. Apache Kafka reports the unknown resource type only as an invalid request.
func ExplainMirrorConfigError(ctx context.Context, c *client.Client, err error) error {
	if _, dial := errors.AsType[*net.OpError](err); dial {
		return err
	}
	if _, listErr := c.ListClusterMirrors(ctx); errors.Is(listErr, client.ErrNoMirroring) {
		return listErr
	}
	return err
}

func (t *mirrorsTool) start(ctx context.Context) error {
	configs, secretKeys, err := t.storedConfigs(ctx)
	if err != nil {
		return err
	}
	include, exclude := messages.ParseList(*t.topics), messages.ParseList(*t.exclude)
	if *t.dryRun {
		return t.dryRunStart(ctx, include, exclude)
	}
	selector, err := messages.EffectiveTopicPatterns(configs).StartSelector(include, exclude)
	if err != nil {
		return err
	}
	connection, err := t.sourceConfigs(configs, secretKeys)
	if err != nil {
		return err
	}
	src, err := t.source(ctx, *t.mirror, connection)
	if err != nil {
		return err
	}
	defer func() { _ = src.Close() }()
	cluster, err := src.Topics(ctx, nil)
	if err != nil {
		return fmt.Errorf("list topics of the source: %w", err)
	}
	var topics, excluded []string
	meta := map[string]client.TopicMetadata{}
	for name, st := range cluster.Topics {
		// If --topics names a topic exactly, request it even if the mirror's stored patterns
		// exclude it. The user then sees the cluster's reason for rejecting the topic.
		if st.Err == nil && (selector.Discovers(name) || len(exclude) == 0 && slices.Contains(include, name)) {
			topics = append(topics, name)
			meta[name] = client.TopicMetadata{ID: st.ID, Partitions: int32(len(st.Partitions))}
		} else if selector.Excludes(name) {
			excluded = append(excluded, name)
		}
	}
	skipped, err := t.skipRetired(ctx, topics, include, exclude)
	if err != nil {
		return err
	}
	topics = slices.DeleteFunc(topics, func(topic string) bool { return skipped[topic] })
	slices.Sort(topics)
	results, err := t.client.StartMirrorTopics(ctx, *t.mirror, topics, client.StartOptions{
		IncludePatterns: include, ExcludePatterns: exclude, TopicMetadata: meta, Force: *t.force,
	})
	if err != nil {
		return err
	}
	t.warnStillMirrored(ctx, exclude)
	if len(topics) == 0 {
		t.printNothingStarted(len(skipped), excluded, selector.Exclude)
		return nil
	}
	for _, r := range results {
		if r.RemovedRecords > 0 {
			t.errf("%s: truncating %d local record(s); see 'kagami quarantine list'.\n", r.Topic, r.RemovedRecords)
		} else if r.RemovedRecords < 0 {
			t.errf("%s: the logs could not be compared yet; local records that the source lacks will be truncated.\n", r.Topic)
		}
	}
	return t.printResultsAndWait(ctx, results, "Started %d mirror topic(s) in mirror %s: [%s]\n", messages.StateMirroring)
}

// printNothingStarted explains a start that only saved its patterns.
func (t *mirrorsTool) printNothingStarted(skipped int, excluded []string, exclude *messages.Patterns) {
	outcome := "No matching topics found yet."
	if skipped > 0 {
		outcome = "No topic was started."
	}
	t.outf("%s Patterns saved to mirror %s for auto-discovery.\n", outcome, *t.mirror)
	if len(excluded) > 0 {
		t.errf("Warning: %d topic(s) match, such as %s, but the mirror's %s excludes them: %s. Change it with kafka-configs.\n",
			len(excluded), slices.Min(excluded), messages.MirrorTopicsExcludeConfig, strings.Join(exclude.Items(), ","))
	}
}

// warnStillMirrored names the topics that match --exclude but were already being mirrored.
func (t *mirrorsTool) warnStillMirrored(ctx context.Context, exclude []string) {
	patterns, err := messages.CompilePatterns(exclude)
	if err != nil || len(exclude) == 0 {
		return
	}
	members, _ := t.client.MirrorTopics(ctx) // the start has succeeded, with or without this warning
	var topics []string
	for name, m := range members {
		if m.Mirror == *t.mirror && m.Desired != messages.DesiredStopped && patterns.Match(name) {
			topics = append(topics, name)
		}
	}
	if len(topics) > 0 {
		t.errf("Warning: %d excluded topic(s), such as %s, are already mirrored and stay read-only. To make them writable, run --stop.\n", len(topics), slices.Min(topics))
	}
}

// sourceConfigs overlays the --mirror-config file on the mirror's stored configs. It fails unless
// the file supplies a value for each of secretKeys.
func (t *mirrorsTool) sourceConfigs(stored map[string]string, secretKeys []string) (map[string]string, error) {
	out := maps.Clone(stored)
	if *t.mirrorConfig != "" {
		props, err := loadClientProperties(*t.mirrorConfig)
		if err != nil {
			return nil, err
		}
		maps.Copy(out, props)
	}
	var missing []string
	for _, key := range secretKeys {
		if _, given := out[key]; !given {
			missing = append(missing, key)
		}
	}
	if len(missing) > 0 {
		slices.Sort(missing)
		return nil, fmt.Errorf("mirror %s needs %s to reach its source, but the cluster does not return secrets: add --mirror-config with the source settings", *t.mirror, strings.Join(missing, ", "))
	}
	return out, nil
}

// describeResource returns the given configs of one resource, or all non-internal configs if keys
// is empty. A Kafka error code is returned as a *wire.Error.
func describeResource(ctx context.Context, cl kmsg.Requestor, typ messages.ResourceType, name string, synonyms bool, keys ...string) ([]kmsg.DescribeConfigsResponseResourceConfig, error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	res := kmsg.NewDescribeConfigsRequestResource()
	res.ResourceType, res.ResourceName = kmsg.ConfigResourceType(typ), name
	res.ConfigNames = keys
	req.Resources = append(req.Resources, res)
	req.IncludeSynonyms = synonyms
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return nil, fmt.Errorf("describe configs of %s: %w", name, err)
	}
	if len(resp.Resources) != 1 {
		return nil, fmt.Errorf("describe configs of %s: expected 1 result, got %d", name, len(resp.Resources))
	}
	r := resp.Resources[0]
	return r.Configs, responseError(r.ErrorCode, r.ErrorMessage)
}
