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
	"kagami/cmd/internal/screen"
	"kagami/fetch"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/wire"
)

// sourceTimeout bounds one request to the source.
const sourceTimeout = 15 * time.Second

// mirrorSource is the part of *fetch.Source that --start uses.
type mirrorSource interface {
	Topics(ctx context.Context, names []string) (fetch.Cluster, error)
	Close() error
}

func openSource(ctx context.Context, mirror string, configs map[string]string) (mirrorSource, error) {
	cfg, err := fetch.ParseConfig(configs)
	if err != nil {
		return nil, err
	}
	return fetch.NewSource(ctx, fetch.SourceConfig{
		Source:         cfg.Reachable(ctx),
		Mirror:         mirror,
		Node:           messages.NoNode,
		RequestTimeout: sourceTimeout,
		Log:            zap.NewNop(),
	})
}

// StoredConfigs reads the configs that are set on a mirror from the destination. The cluster does not return
// passwords, so secretKeys lists the keys whose values are missing.
func StoredConfigs(
	ctx context.Context, c *client.Client, mirror string,
) (configs map[string]string, secretKeys []string, err error) {
	entries, err := describeResource(ctx, c.Kgo(), messages.ResourceClusterMirror, mirror, false)
	if isUnknownMirror(err) {
		return nil, nil, mirrorNotFoundError(mirror)
	}
	if err != nil {
		return nil, nil, ExplainMirrorConfigError(ctx, c, err)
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
		return nil, nil, mirrorNotFoundError(mirror)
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
	configs, secretKeys, err := StoredConfigs(ctx, t.client, t.Mirror)
	if err != nil {
		return err
	}
	include := messages.ParseList(t.Topics)
	exclude := messages.ParseList(t.Exclude)
	if t.DryRun {
		return t.dryRunStart(ctx, include, exclude)
	}
	patterns, err := t.client.MirrorPatterns(ctx, t.Mirror, configs)
	if err != nil {
		return err
	}
	selector, err := patterns.StartSelector(include, exclude)
	if err != nil {
		return err
	}
	meta, err := t.sourceTopics(ctx, configs, secretKeys, include)
	if err != nil {
		return err
	}
	var topics, excluded []string
	for name := range meta {
		// If --topics names a topic exactly, request it even if the mirror's stored patterns
		// exclude it. The user then sees the cluster's reason for rejecting the topic.
		if selector.Discovers(name) || (len(exclude) == 0 && slices.Contains(include, name)) {
			topics = append(topics, name)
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
	results, err := t.client.StartMirrorTopics(ctx, t.Mirror, topics, client.StartOptions{
		IncludePatterns: include, ExcludePatterns: exclude, TopicMetadata: meta, Force: t.Force,
	})
	if err != nil {
		return err
	}
	t.acceptRunning(ctx, results)
	t.warnStillMirrored(ctx, exclude)
	if len(topics) == 0 && !t.JSON {
		t.printNothingStarted(len(skipped), excluded, selector.Exclude)
		return nil
	}
	t.printTruncations(results)
	return t.printResultsAndWait(ctx, results, "Started %d mirror %s", messages.StateMirroring)
}

// printTruncations names the topics from which a start removes records, or may do so.
func (t *mirrorsTool) printTruncations(results client.TopicResults) {
	var affected client.TopicResults
	var records, unknown int64
	for _, r := range results {
		if r.RemovedRecords != 0 {
			affected = append(affected, r)
		}
		if r.RemovedRecords < 0 {
			unknown++
		}
		records += max(0, r.RemovedRecords)
	}
	shown, more := screen.Worst(affected, t.All, func(r client.TopicResult) []int64 {
		return []int64{r.RemovedRecords}
	})
	for _, r := range shown {
		if r.RemovedRecords > 0 {
			t.errf("%s: truncating %s; see 'kagami quarantine list'.\n",
				r.Topic, plural.Count(r.RemovedRecords, "local record"))
		} else {
			t.errf("%s: the logs could not be compared yet; local records that the source lacks will be truncated.\n",
				r.Topic)
		}
	}
	if more > 0 {
		total := plural.Count(records, "local record")
		if unknown > 0 {
			total += ", and an unknown number in " + plural.Count(unknown, "topic")
		}
		t.errf("and %d more topics; in total, truncating %s.\n", more, total)
	}
}

// acceptRunning clears the errors of the topics that the mirror is copying already, for kagami mirror.
func (t *mirrorsTool) acceptRunning(ctx context.Context, results client.TopicResults) {
	if !t.native || !errors.Is(results.Err(), messages.ErrTopicInMirror) {
		return
	}
	members, _ := t.client.MirrorTopics(ctx) // without them, the errors stand
	for i, r := range results {
		if errors.Is(r.Err, messages.ErrTopicInMirror) &&
			members[r.Topic] == (client.Membership{Mirror: t.Mirror, Desired: messages.DesiredActive}) {
			results[i].Err = nil
		}
	}
}

// printNothingStarted explains a start that only saved its patterns.
func (t *mirrorsTool) printNothingStarted(skipped int, excluded []string, exclude *messages.Patterns) {
	outcome := "No matching topics found yet."
	if skipped > 0 {
		outcome = "No topic was started."
	}
	t.outf("%s Patterns saved to mirror %s for auto-discovery.\n", outcome, t.Mirror)
	if len(excluded) > 0 {
		t.errf("Warning: %s, such as %s, but the mirror's %s excludes %s: %s. Change it with kafka-configs.\n",
			plural.Phrase(len(excluded), "topic matches", "topics match"), slices.Min(excluded),
			messages.MirrorTopicsExcludeConfig, plural.Word(len(excluded), "it", "them"),
			strings.Join(exclude.Items(), ","))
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
		if m.Mirror == t.Mirror && m.Desired != messages.DesiredStopped && patterns.Match(name) {
			topics = append(topics, name)
		}
	}
	if len(topics) > 0 {
		t.errf("Warning: %s, such as %s, %s read-only. To make %s writable, run --stop.\n",
			plural.Count(len(topics), "excluded topic"), slices.Min(topics),
			plural.Word(len(topics), "is already mirrored and stays", "are already mirrored and stay"),
			plural.Word(len(topics), "it", "them"))
	}
}

// sourceTopics lists at least those of the source's topics that match include. As in KIP-1279, the tool
// asks the source itself, with the mirror's stored configs overlaid by --mirror-config. If that
// leaves one of secretKeys without a value, it has the cluster ask instead.
func (t *mirrorsTool) sourceTopics(
	ctx context.Context, stored map[string]string, secretKeys, include []string,
) (map[string]client.TopicMetadata, error) {
	connection := maps.Clone(stored)
	if t.mirrorConfig != "" {
		props, err := loadClientProperties(t.mirrorConfig)
		if err != nil {
			return nil, err
		}
		maps.Copy(connection, props)
	}
	isMissing := func(key string) bool {
		_, given := connection[key]
		return !given
	}
	if t.source == nil || slices.ContainsFunc(secretKeys, isMissing) {
		return t.client.SourceTopics(ctx, t.Mirror, include)
	}
	src, err := t.source(ctx, t.Mirror, connection)
	if err != nil {
		return nil, err
	}
	defer func() { _ = src.Close() }()
	cluster, err := src.Topics(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("list topics of the source: %w", err)
	}
	topics := map[string]client.TopicMetadata{}
	for name, st := range cluster.Topics {
		if st.Err == nil {
			topics[name] = client.TopicMetadata{ID: st.ID, Partitions: int32(len(st.Partitions))}
		}
	}
	return topics, nil
}

// describeResource returns the configs of one resource. A Kafka error code is returned as a *wire.Error.
func describeResource(
	ctx context.Context, cl kmsg.Requestor, typ messages.ResourceType, name string, synonyms bool,
) ([]kmsg.DescribeConfigsResponseResourceConfig, error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	res := kmsg.NewDescribeConfigsRequestResource()
	res.ResourceType = kmsg.ConfigResourceType(typ)
	res.ResourceName = name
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
	return r.Configs, wire.ResponseError(r.ErrorCode, r.ErrorMessage)
}
