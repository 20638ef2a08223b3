package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/internal/clock"
	"kagami/messages"
)

func topicCommand() *cobra.Command {
	cmd := parentCommand("topic", "List, create, describe and delete topics, and produce and consume records")
	conn := addConnectionFlags(cmd)
	cmd.AddCommand(topicListCommand(conn), topicCreateCommand(conn), topicDescribeCommand(conn),
		topicDeleteCommand(conn), produceCommand(conn), consumeCommand(conn))
	return cmd
}

// withClient returns a command's RunE function, which calls run with a client of the cluster.
func (c *connection) withClient(
	run func(cmd *cobra.Command, cl *kgo.Client, args []string) error,
) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		cl, err := c.open(cmd.Context())
		if err != nil {
			return err
		}
		defer cl.Close()
		return run(cmd, cl, args)
	}
}

// topicError describes the failure of an operation on a topic. operation is the ACL operation that
// the request needs, and message is the server's explanation, if any.
func topicError(topic, operation string, err error, message string) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return fmt.Errorf("not authorized: this user needs %s on topic %s", operation, topic)
	case operation == "WRITE" && errors.Is(err, kerr.ClusterAuthorizationFailed):
		// A user who may write to no topic gets no producer ID.
		return fmt.Errorf("not authorized: this user needs WRITE on topic %s (before Kafka 2.8, "+
			"also IDEMPOTENT_WRITE on the cluster)", topic)
	case errors.Is(err, kerr.UnknownTopicOrPartition):
		return fmt.Errorf("topic %s does not exist; see kagami topic list", topic)
	case message != "":
		return fmt.Errorf("topic %s: %s", topic, message)
	}
	return fmt.Errorf("topic %s: %w", topic, err)
}

// lookUpTopic returns a topic's metadata. It never creates the topic.
func lookUpTopic(ctx context.Context, cl *kgo.Client, topic string) (kadm.TopicDetail, error) {
	meta, err := kadm.NewClient(cl).Metadata(ctx, topic)
	return meta.Topics[topic], topicError(topic, "DESCRIBE", cmp.Or(err, meta.Topics[topic].Err), "")
}

func topicListCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List topics", Example: "  kagami topic list", Args: noArgs}
	asJSON := addJSONFlag(cmd)
	type row struct {
		Topic      string `json:"topic"`
		Partitions int    `json:"partitions"`
		Replicas   int    `json:"replicas"`
		Mirror     string `json:"mirror,omitempty"`
		Desired    string `json:"desired,omitempty"`
	}
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, _ []string) error {
		topics, err := kadm.NewClient(cl).ListTopics(cmd.Context())
		if err != nil {
			return fmt.Errorf("list topics: %w", err)
		}
		members, err := client.Wrap(cl).MirrorTopics(cmd.Context())
		if err != nil {
			return err
		}
		rows := []row{}
		table := tabwriter.NewWriter(cmd.OutOrStdout(), 0, 4, 2, ' ', 0)
		printf(table, "TOPIC\tPARTITIONS\tREPLICAS\tMIRROR\n")
		for _, t := range topics.Sorted() {
			r := row{Topic: t.Topic, Partitions: len(t.Partitions), Replicas: t.Partitions.NumReplicas()}
			mirror := "-"
			if m, ok := members[t.Topic]; ok {
				r.Mirror = m.Mirror
				r.Desired = m.Desired.String()
				mirror = fmt.Sprintf("%s (%s)", r.Mirror, r.Desired)
			}
			rows = append(rows, r)
			printf(table, "%s\t%d\t%d\t%s\n", r.Topic, r.Partitions, r.Replicas, mirror)
		}
		if *asJSON {
			return printJSON(cmd.OutOrStdout(), rows)
		}
		return table.Flush()
	})
	return cmd
}

func topicCreateCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create TOPIC", Short: "Create a topic", Args: oneArg("the topic's name"),
		Example: "  kagami topic create orders --partitions 6 --config retention.ms=86400000",
	}
	asJSON := addJSONFlag(cmd)
	fs := cmd.Flags()
	partitions := fs.Int32P("partitions", "p", -1, "number of partitions; -1 selects the cluster's default")
	replicas := fs.Int16P("replicas", "r", -1, "replication factor; -1 selects the cluster's default")
	settings := fs.StringArrayP("config", "c", nil, "topic config as `KEY=VALUE`; may be repeated")
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, args []string) error {
		configs := map[string]*string{}
		for _, setting := range *settings {
			key, value, ok := strings.Cut(setting, "=")
			if !ok {
				return fmt.Errorf("--config %q is not KEY=VALUE", setting)
			}
			configs[key] = &value
		}
		created, err := kadm.NewClient(cl).CreateTopic(cmd.Context(), *partitions, *replicas, configs, args[0])
		needsPartitions := *partitions == -1 && errors.Is(err, kerr.InvalidPartitions)
		needsReplicas := *replicas == -1 && errors.Is(err, kerr.InvalidReplicationFactor)
		if needsPartitions || needsReplicas {
			created.ErrMessage += " Give both --partitions and --replicas; Kafka before 2.4 has no defaults for them."
		}
		if err != nil {
			return topicError(args[0], "CREATE", err, created.ErrMessage)
		}
		awaitTopic(cmd.Context(), cl, args[0])
		return printDone(cmd.OutOrStdout(), *asJSON, "Created", "topic", args[0])
	})
	return cmd
}

// awaitTopic waits up to ten seconds until every broker knows a new topic, so that the next command
// finds the topic. Kafka acknowledges CreateTopics before its brokers have applied the change.
func awaitTopic(ctx context.Context, cl *kgo.Client, topic string) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: &topic}}
	for _, broker := range cl.DiscoveredBrokers() {
		for {
			resp, err := req.RequestWith(ctx, broker)
			known := err == nil && len(resp.Topics) == 1 &&
				!kerr.IsRetriable(kerr.ErrorForCode(resp.Topics[0].ErrorCode))
			if err != nil || known || (clock.Wall{}).Sleep(ctx, 50*time.Millisecond) != nil {
				break
			}
		}
	}
}

func topicDeleteCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "delete TOPIC",
		Short:   "Delete a topic and its records",
		Example: "  kagami topic delete orders",
		Args:    oneArg("the topic's name"),
	}
	asJSON := addJSONFlag(cmd)
	confirm := addConfirmation(cmd)
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, args []string) error {
		if _, err := lookUpTopic(cmd.Context(), cl, args[0]); err != nil {
			return err
		}
		if err := confirm("Delete topic " + args[0] + " and all of its records?"); err != nil {
			return err
		}
		deleted, err := kadm.NewClient(cl).DeleteTopic(cmd.Context(), args[0])
		if err != nil {
			return topicError(args[0], "DELETE", err, deleted.ErrMessage)
		}
		return printDone(cmd.OutOrStdout(), *asJSON, "Deleted", "topic", args[0])
	})
	return cmd
}

func printDone(w io.Writer, asJSON bool, verb, kind, name string) error {
	if asJSON {
		return printJSON(w, map[string]any{kind: name, strings.ToLower(verb): true})
	}
	_, err := fmt.Fprintf(w, "%s %s %s.\n", verb, kind, name)
	return err
}

// topicDescription is the output of kagami topic describe.
type topicDescription struct {
	Topic      string                 `json:"topic"`
	ID         string                 `json:"id"`
	Configs    map[string]string      `json:"configs"` // only those that are set on the topic itself
	Partitions []partitionDescription `json:"partitions"`
}

type partitionDescription struct {
	Partition int32   `json:"partition"`
	Leader    int32   `json:"leader"`
	Replicas  []int32 `json:"replicas"`
	ISR       []int32 `json:"isr"`
	Start     int64   `json:"startOffset"` // Start and End are -1 if the partition is unavailable
	End       int64   `json:"endOffset"`
}

func topicDescribeCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "describe TOPIC",
		Short:   "Show a topic's configs, replicas and offsets",
		Example: "  kagami topic describe orders",
		Args:    oneArg("the topic's name"),
	}
	asJSON := addJSONFlag(cmd)
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, args []string) error {
		d, err := describeTopic(cmd.Context(), cl, args[0])
		if err != nil {
			return err
		}
		if hasStandbyLock(d.Configs) {
			printf(cmd.ErrOrStderr(), "Note: %v.\n", standbyError(d.Topic))
		}
		if *asJSON {
			return printJSON(cmd.OutOrStdout(), d)
		}
		table := tabwriter.NewWriter(cmd.OutOrStdout(), 0, 4, 2, ' ', 0)
		printf(table, "Topic %s has the ID %s.\n", d.Topic, d.ID)
		for _, key := range slices.Sorted(maps.Keys(d.Configs)) {
			printf(table, "  %s=%s\n", key, d.Configs[key])
		}
		printf(table, "\nPARTITION\tLEADER\tREPLICAS\tISR\tSTART-OFFSET\tEND-OFFSET\n")
		for _, p := range d.Partitions {
			printf(table, "%d\t%d\t%v\t%v\t%d\t%d\n", p.Partition, p.Leader, p.Replicas, p.ISR, p.Start, p.End)
		}
		return table.Flush()
	})
	return cmd
}

// readTopicConfigs returns the configs that are set on the topic itself.
func readTopicConfigs(ctx context.Context, cl *kgo.Client, topic string) (map[string]string, error) {
	configs := map[string]string{}
	described, err := kadm.NewClient(cl).DescribeTopicConfigs(ctx, topic)
	for _, resource := range described {
		err = cmp.Or(err, resource.Err)
		for _, c := range resource.Configs {
			if c.Source == kmsg.ConfigSourceDynamicTopicConfig {
				configs[c.Key] = c.MaybeValue()
			}
		}
	}
	return configs, topicError(topic, "DESCRIBE_CONFIGS", err, "")
}

func describeTopic(ctx context.Context, cl *kgo.Client, topic string) (topicDescription, error) {
	detail, err := lookUpTopic(ctx, cl, topic)
	if err != nil {
		return topicDescription{}, err
	}
	adm := kadm.NewClient(cl)
	d := topicDescription{Topic: topic, ID: messages.TopicID(detail.ID).String()}
	if d.Configs, err = readTopicConfigs(ctx, cl, topic); err != nil {
		return d, err
	}
	// Ignore the errors. These calls return partial results if a partition is unavailable, and that
	// partition's offsets are shown as -1.
	starts, _ := adm.ListStartOffsets(ctx, topic)
	ends, _ := adm.ListEndOffsets(ctx, topic)
	offset := func(listed kadm.ListedOffsets, partition int32) int64 {
		if o, ok := listed.Lookup(topic, partition); ok && o.Err == nil {
			return o.Offset
		}
		return messages.NoOffset
	}
	for _, p := range detail.Partitions.Sorted() {
		d.Partitions = append(d.Partitions, partitionDescription{
			p.Partition, p.Leader, p.Replicas, p.ISR, offset(starts, p.Partition), offset(ends, p.Partition),
		})
	}
	return d, nil
}
