// Package verify implements `kagami verify`. [Run] looks up a mirror's source and topics on
// the destination cluster and passes them to package compare. It changes neither cluster.
package verify

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/cmd/internal/compare"
	"kagami/cmd/internal/kafkacli"
	"kagami/cmd/internal/progress"
	"kagami/cmd/internal/screen"
	"kagami/fsm/logstart"
	"kagami/internal/plural"
	"kagami/messages"
)

// ErrDifferent is returned by Run if any partition differs from its source.
var ErrDifferent = errors.New("source and destination differ")

// Options selects what Run compares.
type Options struct {
	Mirror        string
	Bootstrap     string          // bootstrap servers of the destination cluster
	CommandConfig string          // optional property file for the destination client
	SourceConfig  string          // optional property file that overrides the mirror's settings
	Topics        string          // comma-separated names or patterns
	Deep          bool            // compare every byte instead of headers and checksums
	JSON          bool            // print the rows as a JSON array instead of a table
	All           bool            // do not shorten the table
	Meter         *progress.Meter // if not nil, shows the progress
	Notes         io.Writer       // receives what has not been compared, such as retired topics
}

// Run compares a mirror's topics with their source and prints a table of the partitions.
func Run(ctx context.Context, o Options, out io.Writer) error {
	rows, err := verify(ctx, o)
	if len(rows) > 0 && o.JSON {
		err = errors.Join(err, json.NewEncoder(out).Encode(rows))
	} else if len(rows) > 0 {
		err = errors.Join(err, printTable(out, rows, o.All))
	}
	if err == nil && slices.ContainsFunc(rows, func(r compare.Row) bool { return !r.Equal() }) {
		return ErrDifferent
	}
	return err
}

func verify(ctx context.Context, o Options) ([]compare.Row, error) {
	dst, err := kafkacli.Connect(ctx, o.Bootstrap, o.CommandConfig)
	if err != nil {
		return nil, err
	}
	defer dst.Close()
	configs, err := client.Wrap(dst).MirrorConfigs(ctx, o.Mirror)
	if err != nil {
		return nil, fmt.Errorf("destination %s: %w",
			o.Bootstrap, kafkacli.ExplainMirrorConfigError(ctx, client.Wrap(dst), err))
	}
	topics, compacted, err := mirrorTopics(ctx, dst, o)
	if err != nil {
		return nil, err
	}
	src, err := kafkacli.ConnectSource(ctx, configs, kafkacli.SourceOptions{
		Mirror:        o.Mirror,
		Bootstrap:     o.Bootstrap,
		CommandConfig: o.CommandConfig,
		SourceConfig:  o.SourceConfig,
	})
	if err != nil {
		return nil, err
	}
	defer src.Close()
	if err := addSourceConfigs(ctx, src, topics, compacted); err != nil {
		return nil, fmt.Errorf("source %s: %w", configs["bootstrap.servers"], err)
	}
	opts := compare.Options{
		Deep:      o.Deep,
		Patience:  catchUpPatience,
		Compacted: func(t string) bool { return compacted[t] },
	}
	if o.Meter != nil {
		opts.Progress = func(left int64) { o.Meter.Show("Comparing", left, "partition") }
		defer o.Meter.Clear()
	}
	rows, err := compare.Run(ctx, &compare.Side{Name: "source", Client: src}, &compare.Side{
		Name:   "destination",
		Client: dst,
	}, topics, opts)
	if err != nil {
		return rows, err
	}
	return rows, followToTarget(ctx, client.Wrap(dst), o, topics, rows)
}

// mirrorTopics returns the mirror's topics that match o.Topics, and the set of compacted topics.
// It skips the retired and the deleted topics that it does not name exactly, and lists them in o.Notes.
func mirrorTopics(ctx context.Context, cl *kgo.Client, o Options) ([]compare.Topic, map[string]bool, error) {
	mirror := o.Mirror
	patterns := o.Topics
	want, err := messages.CompilePatterns(messages.ParseList(patterns))
	if err != nil {
		return nil, nil, err
	}
	adm := kadm.NewClient(cl)
	details, err := adm.ListTopics(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("list topics: %w", err)
	}
	names := details.Names()
	if len(names) == 0 {
		return nil, nil, fmt.Errorf("mirror %s has %w %s", mirror, errNoTopics, patterns)
	}
	configs, err := topicConfigs(ctx, cl, names, messages.MirrorNameConfig, cleanupPolicy)
	if err != nil {
		return nil, nil, err
	}
	listed, err := client.Wrap(cl).ListMirrorTopics(ctx, names)
	if err != nil {
		return nil, nil, fmt.Errorf("list mirror topics: %w", err)
	}
	var topics []compare.Topic
	var retired []string
	deleted := deletedOnSource(ctx, cl, mirror)
	named := want.Names()
	compacted := map[string]bool{}
	for _, name := range names {
		values := configs[name]
		compacted[name] = strings.Contains(values[cleanupPolicy], "compact")
		if m, desired := messages.ParseMirrorName(values[messages.MirrorNameConfig]); m == mirror && want.Match(name) {
			if _, ok := listed[name]; !ok {
				return nil, nil, fmt.Errorf("a node does not know topic %s yet; repeat the command", name)
			}
			isOver := listed[name].Retired || deleted[name]
			if isOver && !slices.Contains(named, name) {
				retired = append(retired, name)
				continue
			}
			topics = append(topics, compare.Topic{
				Name: name, Partitions: int32(len(details[name].Partitions)), SourceID: new(listed[name].SourceID),
				Copying:      desired == messages.DesiredActive,
				StartOffsets: listed[name].StartOffsets,
			})
		}
	}
	if len(retired) > 0 {
		slices.Sort(retired)
		_, _ = fmt.Fprintf(o.Notes,
			"Note: skipping %s switched over, retired or deleted on the source. "+
				"To compare one, name it exactly in --topics: %s\n",
			plural.Phrase(len(retired), "topic that was", "topics that were"), screen.Names(retired, o.All))
		if len(topics) == 0 {
			return nil, nil, fmt.Errorf(
				"nothing to compare: every selected topic of mirror %s is retired or deleted",
				mirror,
			)
		}
	}
	if len(topics) == 0 {
		return nil, nil, fmt.Errorf("mirror %s has %w %s", mirror, errNoTopics, patterns)
	}
	return topics, compacted, nil
}

// deletedOnSource returns the mirror's topics whose deletion is settled. It returns none if the mirror cannot be
// described, and the comparison then reports each of them.
func deletedOnSource(ctx context.Context, cl *kgo.Client, mirror string) map[string]bool {
	deleted := map[string]bool{}
	d, err := client.Wrap(cl).DescribeClusterMirrors(ctx, []string{mirror}, client.DescribeOptions{})
	if err != nil || d.Mirrors[mirror] == nil {
		return deleted
	}
	for _, p := range d.Mirrors[mirror].Partitions {
		deleted[p.Topic] = p.Protection.IsDeleted()
	}
	return deleted
}

// topicConfigs returns the given configs by topic.
func topicConfigs(
	ctx context.Context, cl *kgo.Client, topics []string, keys ...string,
) (map[string]map[string]string, error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, name := range topics {
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
			ResourceType: kmsg.ConfigResourceTypeTopic,
			ResourceName: name,
			ConfigNames:  keys,
		})
	}
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return nil, fmt.Errorf("read topic configs: %w", err)
	}
	out := map[string]map[string]string{}
	for _, r := range resp.Resources {
		if err := kerr.ErrorForCode(r.ErrorCode); err != nil {
			return nil, fmt.Errorf("read configs of topic %s: %w", r.ResourceName, err)
		}
		out[r.ResourceName] = map[string]string{}
		for _, c := range r.Configs {
			if c.Value != nil {
				out[r.ResourceName][c.Name] = *c.Value
			}
		}
	}
	return out, nil
}

// addSourceConfigs sets the topics' retention, and marks those that the source compacts, since the mirrored configs may
// be out of date. Topics whose configs cannot be described are skipped.
func addSourceConfigs(ctx context.Context, cl *kgo.Client, topics []compare.Topic, compacted map[string]bool) error {
	names := make([]string, len(topics))
	for i, t := range topics {
		names[i] = t.Name
	}
	all, err := kadm.NewClient(cl).DescribeTopicConfigs(ctx, names...)
	if err != nil {
		return fmt.Errorf("read topic configs: %w", err)
	}
	configs := map[string]map[string]string{}
	for _, rc := range all {
		configs[rc.Name] = map[string]string{}
		for _, c := range rc.Configs {
			configs[rc.Name][c.Key] = c.MaybeValue()
		}
	}
	for i, t := range topics {
		compacted[t.Name] = compacted[t.Name] || strings.Contains(configs[t.Name][cleanupPolicy], "compact")
		topics[i].Retention = logstart.RetentionOf(configs[t.Name])
	}
	return nil
}

// catchUpPatience is long enough for a leader change, and for a progress topic that waits for other topics.
const catchUpPatience = 15 * time.Second

const cleanupPolicy = "cleanup.policy"

var errNoTopics = errors.New("no topics that this user may describe and that match")

func printTable(w io.Writer, rows []compare.Row, all bool) error {
	tw := tabwriter.NewWriter(w, 0, 4, 2, ' ', 0)
	_, _ = fmt.Fprintf(tw, "TOPIC\tPARTITION\tSOURCE\tDESTINATION\tCOMPARED\tUNIT\tCOMPACTED\tRESULT\n")
	shown, more := screen.Worst(rows, all, func(r compare.Row) []int64 { return []int64{screen.If(!r.Equal())} })
	for _, r := range shown {
		result := "equal"
		if !r.Equal() {
			result = "DIFFERENT: " + r.Difference
		}
		part := "-"
		if r.Partition >= 0 {
			part = fmt.Sprint(r.Partition)
		}
		_, _ = fmt.Fprintf(tw, "%s\t%s\t%d-%d\t%d-%d\t%d\t%s\t%d\t%s\n", r.Topic, part, r.SourceStart, r.SourceEnd,
			r.DestStart, r.DestEnd, r.Batches, cmp.Or(r.Unit, "-"), r.Compacted, result)
	}
	if more > 0 {
		_, _ = fmt.Fprintf(tw, "%s\n\n%s\n", screen.More(more, "partition"), summarize(rows))
	}
	return tw.Flush()
}

func summarize(rows []compare.Row) string {
	topics := map[string]bool{}
	different := map[string]bool{}
	for _, r := range rows {
		topics[r.Topic] = true
		if !r.Equal() {
			different[r.Topic] = true
		}
	}
	if len(different) == 0 {
		return fmt.Sprintf("All %d compared partitions of %s are equal.", len(rows), plural.Count(len(topics), "topic"))
	}
	return fmt.Sprintf("%d of %s %s.",
		len(different), plural.Count(len(topics), "topic"), plural.Word(len(different), "differs", "differ"))
}
