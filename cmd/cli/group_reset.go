package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/groups"
)

// groupReset holds the options of kagami group reset.
type groupReset struct {
	group, to  string
	topics     []string
	partitions []int32
}

// offsetChange is one partition in the output of kagami group reset.
type offsetChange struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Old       int64  `json:"offset"` // -1 if the group has none
	New       int64  `json:"newOffset"`
}

func groupResetCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use: "reset GROUP --to POSITION", Short: "Preview or change the offsets of a group that has no members", Args: oneArg("the group's name"),
		Example: `  kagami group reset app --to 2026-03-01T12:00:00Z
  kagami group reset app --topic orders --partition 0 --to 1500 --execute`,
	}
	var r groupReset
	asJSON, fs := addJSONFlag(cmd), cmd.Flags()
	fs.StringVar(&r.to, "to", "", "the new `POSITION`: earliest, latest, an offset or a time in RFC 3339 format (required)")
	fs.StringSliceVar(&r.topics, "topic", nil, "`NAMES` of the topics (default: those in which the group has offsets)")
	fs.Int32SliceVar(&r.partitions, "partition", nil, "`NUMBERS` of the partitions (default: all)")
	execute := fs.Bool("execute", false, "change the offsets instead of only showing them")
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, args []string) error {
		r.group = args[0]
		changes, err := r.plan(cmd.Context(), cl)
		if err == nil && *execute {
			err = r.commit(cmd.Context(), cl, changes)
		}
		if err != nil {
			return err
		}
		members, _ := client.Wrap(cl).MirrorTopics(cmd.Context()) // only for the note
		if slices.ContainsFunc(changes, func(c offsetChange) bool {
			m, mirrored := members[c.Topic]
			return mirrored && m.Desired != messages.DesiredStopped
		}) {
			printf(cmd.ErrOrStderr(), "Note: while a topic is mirrored, the source's offsets replace these, unless %s lists the group.\n", config.MirrorGroupsExclude)
		}
		if *asJSON {
			return printJSON(cmd.OutOrStdout(), map[string]any{"group": r.group, "executed": *execute, "partitions": changes})
		}
		var table [][]any
		for _, c := range changes {
			table = append(table, []any{c.Topic, c.Partition, c.Old, c.New})
		}
		err = printRows(cmd.OutOrStdout(), "TOPIC PARTITION OFFSET NEW-OFFSET", table)
		if *execute {
			printf(cmd.OutOrStdout(), "\nReset %d offset(s) of group %s.\n", len(changes), r.group)
		} else {
			printf(cmd.OutOrStdout(), "\nNothing was changed. To set these offsets, repeat the command with --execute.\n")
		}
		return err
	})
	return cmd
}

// plan returns the old and the new offset of each selected partition.
func (r groupReset) plan(ctx context.Context, cl *kgo.Client) (changes []offsetChange, _ error) {
	offset, offsetErr := strconv.ParseUint(r.to, 10, 63)
	at, timeErr := time.Parse(time.RFC3339, r.to)
	if r.to != "earliest" && r.to != "latest" && offsetErr != nil && (timeErr != nil || at.UnixMilli() < 0) {
		return nil, errors.New("--to must be earliest, latest, an offset, or a time such as 2026-03-01T12:00:00Z")
	}
	old, topics, err := r.readGroup(ctx, cl)
	if err != nil {
		return nil, err
	}
	adm := kadm.NewClient(cl)
	starts, startErr := adm.ListStartOffsets(ctx, topics...)
	ends, endErr := adm.ListEndOffsets(ctx, topics...)
	targets, targetErr := starts, error(nil)
	if r.to == "latest" {
		targets = ends
	} else if timeErr == nil {
		targets, targetErr = adm.ListOffsetsAfterMilli(ctx, at.UnixMilli(), topics...)
	}
	if err := cmp.Or(startErr, endErr, targetErr, starts.Error(), ends.Error(), targets.Error()); err != nil {
		return nil, fmt.Errorf("list the topics' offsets: %w", err)
	}
	for _, target := range targets.Offsets().Sorted() {
		if len(r.partitions) > 0 && !slices.Contains(r.partitions, target.Partition) {
			continue
		}
		c := offsetChange{target.Topic, target.Partition, messages.NoOffset, target.At}
		if o, ok := old.Lookup(c.Topic, c.Partition); ok {
			c.Old = o.At
		}
		if offsetErr == nil {
			c.New = int64(offset)
			if start, end := target.At, ends[c.Topic][c.Partition].Offset; c.New < start || c.New > end {
				return nil, fmt.Errorf("%s-%d has the offsets %d to %d; choose one of them, or other partitions with --topic and --partition", c.Topic, c.Partition, start, end)
			}
		}
		changes = append(changes, c)
	}
	for _, p := range r.partitions {
		if !slices.ContainsFunc(changes, func(c offsetChange) bool { return c.Partition == p }) {
			return nil, fmt.Errorf("no selected topic has a partition %d", p)
		}
	}
	return changes, nil
}

// readGroup checks that the group can be reset, and returns its offsets and the selected topics.
func (r groupReset) readGroup(ctx context.Context, cl *kgo.Client) (_ kadm.OffsetResponses, topics []string, _ error) {
	listed, err := listGroups(ctx, cl)
	switch g := listed[r.group]; {
	case err != nil:
		return nil, nil, err
	case g.GroupType == groups.TypeShare:
		return nil, nil, fmt.Errorf("%s is a share group, whose offsets this command cannot reset; use kafka-share-groups.sh", r.group)
	case !slices.Contains([]string{"", "Empty", "Dead"}, g.State):
		return nil, nil, r.hasMembers()
	}
	old, err := consumer{group: r.group}.readCommitted(ctx, kadm.NewClient(cl))
	if err = cmp.Or(err, old.Error()); err != nil {
		return nil, nil, fmt.Errorf("read the offsets of group %s: %w", r.group, err)
	}
	if topics = r.topics; len(topics) == 0 {
		topics = old.Partitions().Topics()
	}
	if len(topics) == 0 {
		return nil, nil, fmt.Errorf("group %s has no offsets; name the topics with --topic", r.group)
	}
	for _, topic := range r.topics {
		if _, err := lookUpTopic(ctx, cl, topic); err != nil {
			return nil, nil, err
		}
	}
	return old, topics, nil
}

func (r groupReset) hasMembers() error {
	return fmt.Errorf("group %s has members, which would overwrite the new offsets; stop them, and wait until kagami group list shows the group as Empty", r.group)
}

func (r groupReset) commit(ctx context.Context, cl *kgo.Client, changes []offsetChange) error {
	var offsets kadm.Offsets
	for _, c := range changes {
		offsets.AddOffset(c.Topic, c.Partition, c.New, -1)
	}
	committed, err := kadm.NewClient(cl).CommitOffsets(ctx, r.group, offsets)
	switch err = cmp.Or(err, committed.Error()); {
	case errors.Is(err, kerr.UnknownMemberID): // a member joined after the plan, or the cluster lists no states
		return r.hasMembers()
	case err != nil:
		return fmt.Errorf("commit the offsets of group %s, which needs READ on the group and the topics; some may have changed: %w", r.group, err)
	}
	return nil
}
