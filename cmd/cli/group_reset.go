package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/internal/config"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/messages/groups"
)

// groupReset holds the options of kagami group reset.
type groupReset struct {
	group, to  string
	topics     []string
	partitions []int32
	// The others are for a mirror's history and its source. pointAt is the time of the restore point that --as-of has
	// selected.
	mirror, sourceConfig string
	onSource             bool
	pointAt              int64
}

// offsetChange is one partition in the output of kagami group reset.
type offsetChange struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Old       int64  `json:"offset"`    // -1 if the group has none
	New       int64  `json:"newOffset"` // -1 if the offset is deleted
	metadata  string
}

func groupResetCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reset GROUP {--to POSITION | --as-of TIME}",
		Short: "Preview or change the offsets of a group that has no members", Args: oneArg("the group's name"),
		Example: `  kagami group reset app --to 2026-03-01T12:00:00Z
  kagami group reset app --topic orders --partition 0 --to 1500 --execute
  kagami group reset app --as-of 14:05 --on-source --execute`,
	}
	var r groupReset
	asJSON := addJSONFlag(cmd)
	fs := cmd.Flags()
	fs.StringVar(&r.to, "to", "",
		"the new `POSITION`: earliest, latest, an offset, or the first record since a time such as 14:05 or 20m (ago)")
	fs.String("as-of", "", "use the offsets that the group had in a mirror's topics at "+timeUsage)
	fs.StringSliceVar(&r.topics, "topic", nil, "`NAMES` of the topics (default: those in which the group has offsets)")
	fs.Int32SliceVar(&r.partitions, "partition", nil, "`NUMBERS` of the partitions (default: all)")
	fs.StringVar(&r.mirror, "mirror", "", "the mirror for --as-of and --on-source; required if the cluster has several")
	fs.BoolVar(&r.onSource, "on-source", false, "change the group on the mirror's source instead")
	fs.StringVar(&r.sourceConfig, "source-config", "", "properties `FILE` with which to connect to the source")
	execute := fs.Bool("execute", false, "change the offsets instead of only showing them")
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, kagami *kgo.Client, args []string) (err error) {
		r.group = args[0]
		ctx := cmd.Context()
		cl := kagami
		at, err := parseRewindTime(cmd.Flag("as-of"), time.Now())
		switch {
		case err != nil:
			return err
		case at != nil && r.to != "":
			return errors.New("--to and --as-of exclude each other")
		case r.sourceConfig != "" && !r.onSource:
			return errors.New("--source-config needs --on-source")
		case r.onSource:
			if cl, err = r.connectSource(ctx, client.Wrap(kagami), conn); err != nil {
				return err
			}
			defer cl.Close()
		}
		var changes []offsetChange
		var notes []string
		if at != nil {
			changes, notes, err = r.planAsOf(ctx, client.Wrap(kagami), cl, *at)
		} else {
			changes, err = r.plan(ctx, cl)
		}
		if err == nil && *execute {
			err = r.commit(ctx, cl, changes)
		}
		if err != nil {
			return err
		}
		for _, note := range append(notes, r.noteMirrored(ctx, cl, changes)...) {
			printf(cmd.ErrOrStderr(), "Note: %s.\n", escape.OneLine(note))
		}
		return r.print(cmd.OutOrStdout(), changes, *execute, *asJSON)
	})
	return cmd
}

// noteMirrored warns if the offsets of a source will replace the changed ones.
func (r *groupReset) noteMirrored(ctx context.Context, cl *kgo.Client, changes []offsetChange) []string {
	members, _ := client.Wrap(cl).MirrorTopics(ctx)
	isMirrored := func(c offsetChange) bool {
		m, mirrored := members[c.Topic]
		return mirrored && m.Desired != messages.DesiredStopped
	}
	if !slices.ContainsFunc(changes, isMirrored) {
		return nil
	}
	return []string{
		"while a topic is mirrored, the source's offsets replace these, unless " + config.MirrorGroupsExclude +
			" lists the group; --on-source changes them there",
	}
}

func (r *groupReset) print(w io.Writer, changes []offsetChange, executed, asJSON bool) error {
	if asJSON {
		out := map[string]any{"group": r.group, "executed": executed, "partitions": changes}
		if r.pointAt != 0 {
			out["asOf"] = formatMillis(r.pointAt)
		}
		return printJSON(w, out)
	}
	if r.pointAt != 0 {
		printf(w, "The new offsets are those of the restore point of %s.\n\n", formatMillis(r.pointAt))
	}
	var table [][]any
	for _, c := range changes {
		table = append(table, []any{c.Topic, c.Partition, c.Old, c.New})
	}
	err := printRows(w, "TOPIC PARTITION OFFSET NEW-OFFSET", table)
	switch {
	case !executed:
		printf(w, "\nNothing was changed. To set these offsets, repeat the command with --execute.\n")
	case r.onSource:
		printf(w, "\nReset %s of group %s on the source.\n", plural.Count(len(changes), "offset"), r.group)
	default:
		printf(w, "\nReset %s of group %s.\n", plural.Count(len(changes), "offset"), r.group)
	}
	return err
}

// plan returns the old and the new offset of each selected partition.
func (r *groupReset) plan(ctx context.Context, cl *kgo.Client) (changes []offsetChange, _ error) {
	offset, offsetErr := strconv.ParseUint(r.to, 10, 63)
	at, timeErr := timefmt.Parse(r.to, time.Now())
	isKeyword := r.to == "earliest" || r.to == "latest"
	if !isKeyword && offsetErr != nil && timeErr != nil {
		return nil, errors.New("--to must be earliest, latest, an offset, or a time such as 14:05, " +
			"20m (ago) or 2026-03-01T12:00:00Z; --as-of uses the group's earlier offsets instead")
	}
	old, topics, err := r.readGroup(ctx, cl)
	if err != nil {
		return nil, err
	}
	adm := kadm.NewClient(cl)
	starts, startErr := adm.ListStartOffsets(ctx, topics...)
	ends, endErr := adm.ListEndOffsets(ctx, topics...)
	targets := starts
	targetErr := error(nil)
	if r.to == "latest" {
		targets = ends
	} else if timeErr == nil && offsetErr != nil { // a number is an offset
		targets, targetErr = adm.ListOffsetsAfterMilli(ctx, at.UnixMilli(), topics...)
	}
	if err := cmp.Or(startErr, endErr, targetErr, starts.Error(), ends.Error(), targets.Error()); err != nil {
		return nil, fmt.Errorf("list the topics' offsets: %w", err)
	}
	for _, target := range targets.Offsets().Sorted() {
		if len(r.partitions) > 0 && !slices.Contains(r.partitions, target.Partition) {
			continue
		}
		c := offsetChange{Topic: target.Topic, Partition: target.Partition, Old: messages.NoOffset, New: target.At}
		if o, ok := old.Lookup(c.Topic, c.Partition); ok {
			c.Old = o.At
		}
		if offsetErr == nil {
			c.New = int64(offset)
			start := target.At
			end := ends[c.Topic][c.Partition].Offset
			if c.New < start || c.New > end {
				return nil, fmt.Errorf("%s-%d has the offsets %d to %d; "+
					"choose one of them, or other partitions with --topic and --partition",
					c.Topic, c.Partition, start, end)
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

// readOffsets checks that the group can be reset, and returns its offsets.
func (r *groupReset) readOffsets(ctx context.Context, cl *kgo.Client) (kadm.OffsetResponses, error) {
	listed, err := listGroups(ctx, cl)
	switch g := listed[r.group]; {
	case err != nil:
		return nil, err
	case g.GroupType == groups.TypeShare:
		return nil, fmt.Errorf("%s is a share group, whose offsets this command cannot reset; "+
			"use kafka-share-groups.sh", r.group)
	case !slices.Contains([]string{"", "Empty", "Dead"}, g.State):
		return nil, r.hasMembers()
	}
	old, err := consumer{group: r.group}.readCommitted(ctx, kadm.NewClient(cl))
	if err = cmp.Or(err, old.Error()); err != nil {
		return nil, fmt.Errorf("read the offsets of group %s: %w", r.group, err)
	}
	return old, nil
}

// readGroup is like readOffsets, and also returns the selected topics.
func (r *groupReset) readGroup(ctx context.Context, cl *kgo.Client) (_ kadm.OffsetResponses, topics []string, _ error) {
	old, err := r.readOffsets(ctx, cl)
	if err != nil {
		return nil, nil, err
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

func (r *groupReset) hasMembers() error {
	return fmt.Errorf("group %s has members, which would overwrite the new offsets; "+
		"stop them, and wait until kagami group list shows the group as Empty", r.group)
}

func (r *groupReset) commit(ctx context.Context, cl *kgo.Client, changes []offsetChange) error {
	var offsets kadm.Offsets
	var deleted kadm.TopicsSet
	for _, c := range changes {
		if c.New == messages.NoOffset {
			deleted.Add(c.Topic, c.Partition)
		} else {
			offsets.Add(kadm.Offset{
				Topic:       c.Topic,
				Partition:   c.Partition,
				At:          c.New,
				LeaderEpoch: messages.NoEpoch,
				Metadata:    c.metadata,
			})
		}
	}
	committed, err := kadm.NewClient(cl).CommitOffsets(ctx, r.group, offsets)
	if err = cmp.Or(err, committed.Error()); err == nil && len(deleted) > 0 {
		results, err := kadm.NewClient(cl).DeleteOffsets(ctx, r.group, deleted)
		if err = cmp.Or(err, results.Error()); err != nil {
			return fmt.Errorf("delete the offsets that group %s did not have, which needs DELETE on the group; "+
				"the others have changed: %w", r.group, err)
		}
	}
	switch {
	case errors.Is(err, kerr.UnknownMemberID): // a member joined after the plan, or the cluster lists no states
		return r.hasMembers()
	case err != nil:
		return fmt.Errorf("commit the offsets of group %s, which needs READ on the group and the topics; "+
			"some may have changed: %w", r.group, err)
	}
	return nil
}
