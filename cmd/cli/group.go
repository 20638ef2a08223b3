package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/messages"
	"kagami/messages/jumps"
)

func groupCommand() *cobra.Command {
	cmd := parentCommand("group", "List and delete groups, show their lag and reset their offsets")
	conn := addConnectionFlags(cmd)
	cmd.AddCommand(groupListCommand(conn), groupLagCommand(conn), groupResetCommand(conn), groupDeleteCommand(conn))
	return cmd
}

func groupDeleteCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use: "delete GROUP", Short: "Delete a group that has no members, with its offsets",
		Example: "  kagami group delete orders-app", Args: oneArg("the group's name"),
	}
	asJSON := addJSONFlag(cmd)
	confirm := addConfirmation(cmd)
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, args []string) error {
		group := args[0]
		if err := confirm("Delete group " + group + " and its offsets in all topics?"); err != nil {
			return err
		}
		switch _, err := kadm.NewClient(cl).DeleteGroup(cmd.Context(), group); {
		case errors.Is(err, kerr.GroupIDNotFound):
			return fmt.Errorf("group %s does not exist; see kagami group list", group)
		case errors.Is(err, kerr.NonEmptyGroup):
			return fmt.Errorf("group %s has members; stop them, and wait until kagami group list shows the "+
				"group as Empty", group)
		case errors.Is(err, kerr.GroupAuthorizationFailed):
			return fmt.Errorf("you are not authorized to delete group %s, which needs DELETE on it", group)
		case err != nil:
			return fmt.Errorf("delete group %s: %w", group, err)
		}
		return printDone(cmd.OutOrStdout(), *asJSON, "Deleted", "group", group)
	})
	return cmd
}

func listGroups(ctx context.Context, cl *kgo.Client) (kadm.ListedGroups, error) {
	listed, err := kadm.NewClient(cl).ListGroups(ctx)
	if err != nil {
		return nil, fmt.Errorf("list groups: %w", err)
	}
	return listed, nil
}

func groupListCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List groups and their states",
		Example: "  kagami group list",
		Args:    noArgs,
	}
	asJSON := addJSONFlag(cmd)
	type row struct {
		Group string `json:"group"`
		Type  string `json:"type"`
		State string `json:"state"`
	}
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, _ []string) error {
		listed, err := listGroups(cmd.Context(), cl)
		if err != nil {
			return err
		}
		rows := []row{}
		table := [][]any{}
		for _, g := range listed.Sorted() {
			rows = append(rows, row{g.Group, g.GroupType, g.State})
			table = append(table, []any{g.Group, g.GroupType, g.State})
		}
		if *asJSON {
			return printJSON(cmd.OutOrStdout(), rows)
		}
		return printRows(cmd.OutOrStdout(), "GROUP TYPE STATE", table)
	})
	return cmd
}

// groupLag is one group in the output of kagami group lag.
type groupLag struct {
	Group      string         `json:"group"`
	State      string         `json:"state"`
	Partitions []partitionLag `json:"partitions"`
}

type partitionLag struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Offset    int64  `json:"offset"`
	End       int64  `json:"endOffset"` // End and Lag are -1 if the partition is unavailable
	Lag       int64  `json:"lag"`       // also -1 if Offset is beyond End
	// AtMost means that Lag may include offset jumps.
	AtMost bool `json:"atMost,omitempty"`
}

func groupLagCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use: "lag [GROUP...]", Short: "Show the committed offsets and the lag of some groups, or of all",
		Example: "  kagami group lag\n  kagami group lag orders-app --json",
	}
	asJSON := addJSONFlag(cmd)
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, names []string) error {
		listed, err := listGroups(cmd.Context(), cl)
		if err != nil {
			return err
		}
		for _, name := range names {
			if _, known := listed[name]; !known {
				return fmt.Errorf("group %s does not exist, or this user lacks DESCRIBE on it; see kagami group list",
					name)
			}
		}
		if len(listed) == 0 && !*asJSON {
			printf(cmd.ErrOrStderr(), "Note: the cluster has no groups, or this user lacks DESCRIBE on them.\n")
		}
		selected := slices.DeleteFunc(listed.Sorted(), func(g kadm.ListedGroup) bool {
			return len(names) > 0 && !slices.Contains(names, g.Group)
		})
		lags, err := readLags(cmd.Context(), cl, selected)
		subtractJumps(cmd.Context(), cl, lags, cmd.ErrOrStderr())
		warnOfMovedTopics(cmd, cl, lags)
		if *asJSON {
			return errors.Join(err, printJSON(cmd.OutOrStdout(), lags))
		}
		var table [][]any
		for _, g := range lags {
			if len(g.Partitions) == 0 {
				table = append(table, []any{g.Group, g.State, "", "", "", "", ""})
			}
			for _, p := range g.Partitions {
				table = append(table, []any{g.Group, g.State, p.Topic, p.Partition, p.Offset, p.End, p.Lag})
			}
		}
		return errors.Join(err,
			printRows(cmd.OutOrStdout(), "GROUP STATE TOPIC PARTITION OFFSET END-OFFSET LAG", table))
	})
	return cmd
}

// warnOfMovedTopics names the topics whose groups run on a target, so that their offsets no longer change here.
func warnOfMovedTopics(cmd *cobra.Command, cl *kgo.Client, lags []groupLag) {
	var topics []string
	for _, g := range lags {
		for _, p := range g.Partitions {
			topics = append(topics, p.Topic)
		}
	}
	topics = slices.Compact(slices.Sorted(slices.Values(topics)))
	ctx, cancel := context.WithTimeoutCause(cmd.Context(), 5*time.Second, messages.ErrTimedOut)
	defer cancel()
	listed, _ := client.Wrap(cl).ListMirrorTopics(ctx, topics) // Apache Kafka has no such request
	isHere := func(name string) bool {
		return listed[name].MovedTo == ""
	}
	if moved := slices.DeleteFunc(topics, isHere); len(moved) > 0 {
		printf(cmd.ErrOrStderr(),
			"Warning: these topics have moved to a target, so their offsets here are those of the handover. "+
				"Repeat the command with the target's address, which kagami status shows: %s\n",
			messages.ShortList(moved))
	}
}

// subtractJumps removes the offset jumps from the lags, and writes a note about those that may still include some.
func subtractJumps(ctx context.Context, cl *kgo.Client, lags []groupLag, notes io.Writer) {
	behind := map[messages.TopicPartition][]*partitionLag{}
	ranges := map[messages.TopicPartition]client.OffsetRange{}
	for _, g := range lags {
		for i, p := range g.Partitions {
			if p.Lag <= 0 {
				continue
			}
			tp := messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}
			behind[tp] = append(behind[tp], &g.Partitions[i])
			if r, ok := ranges[tp]; !ok || p.Offset < r.From {
				ranges[tp] = client.OffsetRange{From: p.Offset, To: p.End}
			}
		}
	}
	lastJumps := sync.OnceValue(func() map[messages.TopicPartition]messages.OffsetJump {
		return readLastJumps(ctx, cl)
	})
	inexact := map[string][]string{} // topics by reason
	for tp, found := range client.FindJumps(ctx, cl, ranges) {
		if found.Err != nil {
			found.Set = found.With(lastJumps()[tp])
		}
		for _, p := range behind[tp] {
			p.Lag = found.Distance(p.Offset, p.End)
			p.AtMost = found.Err != nil && p.Lag >= jumps.Stride
			if p.AtMost {
				reason := explainSearchError(found.Err)
				inexact[reason] = append(inexact[reason], tp.Topic)
			}
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(inexact)) {
		topics := slices.Compact(slices.Sorted(slices.Values(inexact[reason])))
		printf(notes,
			"Note: the lag in %s is at most what is shown. It may include offsets that a failover has left unused, "+
				"because %s.\n", messages.ShortList(topics), reason)
	}
}

func explainSearchError(err error) string {
	switch {
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return "finding them needs READ on the topic"
	case errors.Is(err, client.ErrSearchLimit):
		return "finding all of them would take too long"
	}
	return "some partitions cannot be read now"
}

// readLastJumps returns the last offset jumps of the partitions that have failed over. They are unknown to a user who
// may not describe the mirror, and Apache Kafka does not report any.
func readLastJumps(ctx context.Context, cl *kgo.Client) map[messages.TopicPartition]messages.OffsetJump {
	ctx, cancel := context.WithTimeoutCause(ctx, 5*time.Second, messages.ErrTimedOut)
	defer cancel()
	described, err := client.Wrap(cl).DescribeClusterMirrors(ctx, nil, client.DescribeOptions{})
	if err != nil {
		return nil
	}
	last := map[messages.TopicPartition]messages.OffsetJump{}
	for _, m := range described.Mirrors {
		for _, p := range m.Partitions {
			if p.Stop != nil {
				last[messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}] = p.Jump
			}
		}
	}
	return last
}

// readLags returns the lags, in offsets, of the groups whose offsets it could read, and the first error of the others.
func readLags(ctx context.Context, cl *kgo.Client, listed []kadm.ListedGroup) ([]groupLag, error) {
	lags := []groupLag{}
	adm := kadm.NewClient(cl)
	fetched, err := client.FetchGroupOffsets(ctx, adm, listed)
	if err != nil {
		return lags, err
	}
	var ends kadm.ListedOffsets
	if topics := fetched.CommittedPartitions().Topics(); len(topics) > 0 {
		ends, _ = adm.ListEndOffsets(ctx, topics...) // an unavailable partition must not hide the others
	}
	for _, g := range listed {
		offsets := fetched[g.Group]
		if failure := cmp.Or(offsets.Err, offsets.Fetched.Error()); failure != nil {
			err = cmp.Or(err, fmt.Errorf("read the offsets of group %s: %w", g.Group, failure))
			continue
		}
		lag := groupLag{Group: g.Group, State: g.State, Partitions: []partitionLag{}}
		for _, o := range offsets.Fetched.Sorted() {
			p := partitionLag{Topic: o.Topic, Partition: o.Partition, Offset: o.At, End: messages.NoOffset, Lag: -1}
			if end, ok := ends.Lookup(o.Topic, o.Partition); ok && end.Err == nil {
				p.End = end.Offset
				p.Lag = max(end.Offset-o.At, -1)
			}
			if o.At >= 0 {
				lag.Partitions = append(lag.Partitions, p)
			}
		}
		lags = append(lags, lag)
	}
	return lags, cmp.Or(err, ctx.Err())
}
