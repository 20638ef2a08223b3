package cli

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
)

// quarantineOptions is the command line of kagami quarantine.
type quarantineOptions struct {
	action, topic, toTopic string
	ids                    []string
	json, uncommitted      bool
}

func quarantineCommand() *cobra.Command {
	cmd := parentCommand("quarantine", "Recover records that mirroring removed")
	var o quarantineOptions
	conn := addConnectionFlags(cmd)
	cmd.PersistentFlags().StringVar(&o.topic, "topic", "", "select the entries of this topic")
	cmd.PersistentFlags().StringSliceVar(&o.ids, "id", nil, "select these entries (comma-separated)")
	add := func(action, short, example string) *cobra.Command {
		child := &cobra.Command{Use: action, Short: short, Args: noArgs, Example: "  kagami quarantine " + action + " " + example}
		child.RunE = func(cmd *cobra.Command, _ []string) error {
			o.action = action
			switch {
			case cmd.Flags().Changed("id") && len(o.ids) == 0:
				return errors.New("--id is empty")
			case action != "list" && o.topic == "" && len(o.ids) == 0:
				return errors.New(action + " needs --topic or --id")
			case action == "restore" && o.toTopic == "":
				return errors.New("--to-topic is required")
			}
			cl, err := conn.open(cmd.Context())
			if err != nil {
				return err
			}
			defer cl.Close()
			return runQuarantine(cmd.Context(), client.Wrap(cl), o, cmd.OutOrStdout(), cmd.ErrOrStderr())
		}
		if action == "export" || action == "restore" {
			addTimeoutFlag(child, noTimeout)
		}
		cmd.AddCommand(child)
		return child
	}
	add("list", "List the entries", "--topic orders").Flags().BoolVar(&o.json, "json", false, "print JSON")
	add("export", "Print the records of entries as JSON lines", "--topic orders > orders.jsonl").
		Flags().BoolVar(&o.uncommitted, "uncommitted", false, "include aborted and unfinished transactions")
	add("restore", "Produce the committed records of entries into a topic", "--topic orders --to-topic orders-recovered").
		Flags().StringVar(&o.toTopic, "to-topic", "", "existing topic that receives the records (required)")
	add("drop", "Delete entries on every node", "--topic orders")
	return cmd
}

func runQuarantine(ctx context.Context, c *client.Client, o quarantineOptions, stdout, stderr io.Writer) error {
	q, err := c.ListQuarantine(ctx, o.topic)
	if err != nil {
		return err
	}
	for _, n := range q.Unreachable {
		printf(stderr, "Warning: node %d did not respond and may have further entries: %v\n", n.Node, n.Err)
	}
	for _, d := range q.Damaged {
		printf(stderr, "Warning: node %d has a damaged entry that may hold records of any topic: inspect %s in its data directory and delete it by hand\n", d.Node, d.Dir)
	}
	// Damaged entries make only list and drop fail. A successful restore must not report failure,
	// because the user might run it again and duplicate the records.
	if err = o.run(ctx, c, q, stdout, stderr); err == nil && len(q.Damaged) > 0 && (o.action == "list" || o.action == "drop") {
		return errors.New("damaged entries remain on disk")
	}
	return err
}

func (o quarantineOptions) run(ctx context.Context, c *client.Client, q *client.Quarantine, stdout, stderr io.Writer) error {
	entries, err := o.selectEntries(q.Entries, stderr)
	if err != nil {
		return err
	}
	switch o.action {
	case "list":
		return o.list(entries, stdout)
	case "export":
		return o.export(ctx, c, entries, stdout)
	case "restore":
		n, err := c.RestoreQuarantine(ctx, o.toTopic, entries...)
		if err == nil || n > 0 {
			printf(stdout, "Restored %s to topic %s\n", plural.Count(n, "record"), o.toTopic)
		}
		return err
	}
	for _, e := range entries {
		if err := c.DropQuarantine(ctx, e); err != nil {
			return err
		}
		printf(stdout, "Dropped %s (%s-%d)\n", e.ID, e.Topic, e.Partition)
	}
	if len(q.Unreachable) > 0 {
		return errors.New("nodes that did not respond keep their copies; repeat the command when they are back")
	}
	return nil
}

func (o quarantineOptions) selectEntries(all []client.QuarantineEntry, stderr io.Writer) ([]client.QuarantineEntry, error) {
	for _, id := range o.ids {
		if !slices.ContainsFunc(all, func(e client.QuarantineEntry) bool { return e.ID == id }) {
			return nil, fmt.Errorf("no entry %q that this user may describe; see kagami quarantine list", id)
		}
	}
	reads := o.action == "export" || o.action == "restore"
	selected := []client.QuarantineEntry{}
	for _, e := range all {
		switch {
		case len(o.ids) == 0 && reads && slices.Contains([]messages.RemovalReason{messages.RemovalReplicaRepair, messages.RemovalHandback, messages.RemovalReversal, messages.RemovalTargetRecopy}, e.Reason):
			printf(stderr, "Skipping %s (%s), which normally repeats records of the log or of other entries; select it with --id\n", e.ID, e.Reason)
		case len(o.ids) == 0 || slices.Contains(o.ids, e.ID):
			selected = append(selected, e)
		}
	}
	if reads && len(selected) == 0 {
		return nil, fmt.Errorf("topic %s has no entries to %s", o.topic, o.action)
	}
	return selected, nil
}

func (o quarantineOptions) list(entries []client.QuarantineEntry, stdout io.Writer) error {
	if o.json {
		return json.NewEncoder(stdout).Encode(entries)
	}
	w := tabwriter.NewWriter(stdout, 0, 4, 2, ' ', 0)
	printf(w, "ID\tTOPIC\tPARTITION\tOFFSETS\tBYTES\tTIME\tREASON\tPRINCIPAL\tNODES\n")
	for _, e := range entries {
		nodes := strings.ReplaceAll(strings.Trim(fmt.Sprint(e.Nodes), "[]"), " ", ",")
		printf(w, "%s\t%s\t%d\t%d-%d\t%d\t%s\t%s\t%s\t%s\n", e.ID, e.Topic, e.Partition, e.StartOffset, e.EndOffset-1, e.Bytes,
			timefmt.Time(e.Time), e.Reason, cmp.Or(e.Principal, "-"), nodes)
	}
	return w.Flush()
}

// export prints one JSON object per record.
func (o quarantineOptions) export(ctx context.Context, c *client.Client, entries []client.QuarantineEntry, stdout io.Writer) error {
	isolation := client.ReadCommitted
	if o.uncommitted {
		isolation = client.ReadUncommitted
	}
	w := bufio.NewWriter(stdout)
	out := json.NewEncoder(w)
	out.SetEscapeHTML(false)
	for _, e := range entries {
		err := c.ExportQuarantine(ctx, e, isolation, func(r *kgo.Record) error {
			fields := recordJSON(r)
			fields["entry"] = e.ID
			return out.Encode(fields)
		})
		if err != nil {
			return errors.Join(err, w.Flush())
		}
	}
	return w.Flush()
}

// jsonBytes represents bytes without loss: null, a string, or {"base64": "..."}.
func jsonBytes(b []byte) any {
	switch {
	case b == nil:
		return nil
	case utf8.Valid(b):
		return string(b)
	default:
		return map[string][]byte{"base64": b}
	}
}
