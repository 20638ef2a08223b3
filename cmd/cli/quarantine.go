package cli

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/cmd/internal/progress"
	"kagami/cmd/internal/screen"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/persistence/quarantine"
)

// quarantineOptions is the command line of kagami quarantine.
type quarantineOptions struct {
	action, topic, toTopic string
	ids                    []string
	json, uncommitted      bool
	all, dryRun, yes       bool
	confirm                func(question string) error
}

func quarantineCommand() *cobra.Command {
	cmd := parentCommand("quarantine", "Recover records that mirroring removed")
	var o quarantineOptions
	conn := addConnectionFlags(cmd)
	cmd.PersistentFlags().StringVar(&o.topic, "topic", "", "select the entries of this topic")
	cmd.PersistentFlags().StringSliceVar(&o.ids, "id", nil, "select these entries (comma-separated)")
	add := func(action, short, example string) *cobra.Command {
		child := &cobra.Command{
			Use:     action,
			Short:   short,
			Args:    noArgs,
			Example: "  kagami quarantine " + action + " " + example,
		}
		child.RunE = func(cmd *cobra.Command, _ []string) error {
			o.action = action
			o.all = showsAll(cmd)
			o.yes = isSet(cmd, "yes")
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
	list := add("list", "List the entries", "--topic orders")
	addShowAllFlag(list)
	list.Flags().BoolVar(&o.json, "json", false, "print JSON")
	add("export", "Print the records of entries as JSON lines", "--topic orders > orders.jsonl").
		Flags().BoolVar(&o.uncommitted, "uncommitted", false, "include aborted and unfinished transactions")
	add("restore", "Produce the committed records of entries into a topic",
		"--topic orders --to-topic orders-recovered").
		Flags().StringVar(&o.toTopic, "to-topic", "", "existing topic that receives the records (required)")
	drop := add("drop", "List entries, ask for confirmation, and delete them on every node", "--topic orders --dry-run")
	drop.Flags().BoolVar(&o.dryRun, "dry-run", false, "list what would be deleted, and change nothing")
	ask := addConfirmation(drop)
	o.confirm = func(question string) error {
		if in, isFile := drop.InOrStdin().(*os.File); isFile && !progress.IsTerminal(in) {
			return errors.New("there is no terminal on which to ask, so nothing was changed; " +
				"--yes deletes the listed entries")
		}
		return ask(question)
	}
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
		printf(stderr, "Warning: node %d has a damaged entry that may hold records of any topic: "+
			"inspect %s in its data directory and delete it by hand\n", d.Node, d.Dir)
	}
	// Damaged entries make only list and drop fail. A successful restore must not report failure,
	// because the user might run it again and duplicate the records.
	failsOnDamage := o.action == "list" || o.action == "drop"
	if err = o.run(ctx, c, q, stdout, stderr); err == nil && len(q.Damaged) > 0 && failsOnDamage {
		return errors.New("damaged entries remain on disk")
	}
	return err
}

func (o quarantineOptions) run(
	ctx context.Context, c *client.Client, q *client.Quarantine, stdout, stderr io.Writer,
) error {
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
	if err := o.drop(ctx, c, entries, stdout); err != nil || o.dryRun {
		return err
	}
	if len(q.Unreachable) > 0 {
		return errors.New("nodes that did not respond keep their copies; repeat the command when they are back")
	}
	return nil
}

// drop lists all the entries, however many they are, and deletes no others.
func (o quarantineOptions) drop(
	ctx context.Context, c *client.Client, entries []client.QuarantineEntry, stdout io.Writer,
) error {
	if len(entries) == 0 {
		printf(stdout, "Topic %s has no entries to drop.\n", o.topic)
		return nil
	}
	if err := printEntries(stdout, entries); err != nil {
		return err
	}
	if n := countOnlyCopies(entries); n > 0 {
		printf(stdout, "\nWarning: %s may be the only copy of %s records. "+
			"Save those first with kagami quarantine export, or select other entries with --id.\n",
			plural.Count(n, "entry"), plural.Word(n, "its", "their"))
	}
	count := plural.Count(len(entries), "entry")
	if o.dryRun {
		for _, e := range entries {
			if err := c.AuthorizeDrop(ctx, e.Topic); err != nil {
				return err
			}
		}
		printf(stdout, "Nothing was changed. Without --dry-run, %s would be deleted.\n", count)
		return nil
	}
	if !o.yes {
		if err := o.confirm("Delete " + count + " permanently?"); err != nil {
			return err
		}
		if err := o.checkUnchanged(ctx, c, entries); err != nil {
			return err
		}
	}
	for i, e := range entries {
		if err := c.DropQuarantine(ctx, e); err != nil {
			return fmt.Errorf("dropped only the first %d of %s: %w", i, count, err)
		}
	}
	printf(stdout, "Dropped %s.\n", count)
	return nil
}

// checkUnchanged fails if a listed entry has gained records or copies while the question was open.
func (o quarantineOptions) checkUnchanged(
	ctx context.Context, c *client.Client, listed []client.QuarantineEntry,
) error {
	now, err := c.ListQuarantine(ctx, o.topic)
	if err != nil {
		return err
	}
	byID := map[string]client.QuarantineEntry{}
	for _, e := range now.Entries {
		byID[e.ID] = e
	}
	for _, e := range listed {
		if current := byID[e.ID]; current.EndOffset > e.EndOffset || len(current.Nodes) > len(e.Nodes) {
			return fmt.Errorf("entry %s has grown since it was listed, so nothing was changed; repeat the command",
				e.ID)
		}
	}
	return nil
}

func countOnlyCopies(entries []client.QuarantineEntry) (n int) {
	for _, e := range entries {
		if !e.Redundant {
			n++
		}
	}
	return n
}

func (o quarantineOptions) selectEntries(
	all []client.QuarantineEntry, stderr io.Writer,
) ([]client.QuarantineEntry, error) {
	for _, id := range o.ids {
		if !slices.ContainsFunc(all, func(e client.QuarantineEntry) bool { return e.ID == id }) {
			return nil, fmt.Errorf("no entry %q that this user may describe; see kagami quarantine list", id)
		}
	}
	reads := o.action == "export" || o.action == "restore"
	selected := []client.QuarantineEntry{}
	var skipped []string
	for _, e := range all {
		switch {
		case len(o.ids) == 0 && reads && slices.Contains([]messages.RemovalReason{
			messages.RemovalReplicaRepair, messages.RemovalReturn, messages.RemovalReversal,
			messages.RemovalTargetRecopy,
		}, e.Reason):
			why := "normally repeats records of the log or of other entries"
			if e.Reason.BecomesRedundant() && !e.Redundant {
				why = "may be the only copy, because the log has not been copied again"
			}
			skipped = append(skipped, fmt.Sprintf("Skipping %s (%s), which %s; select it with --id\n",
				e.ID, e.Reason, why))
		case len(o.ids) == 0 || slices.Contains(o.ids, e.ID):
			selected = append(selected, e)
		}
	}
	shown, more := screen.First(skipped, false)
	printf(stderr, "%s", strings.Join(shown, ""))
	if more > 0 {
		printf(stderr, "Skipping %s; kagami quarantine list shows which may be the only copy\n",
			plural.Count(more, "more entry"))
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
	shown, more := screen.Worst(entries, o.all, func(e client.QuarantineEntry) []int64 {
		return []int64{screen.If(!e.Redundant), screen.If(!quarantine.Evictable(e.Reason))}
	})
	if err := printEntries(stdout, shown); err != nil || more == 0 {
		return err
	}
	reasons := map[string]int{}
	for _, e := range entries {
		reasons[string(e.Reason)]++
	}
	printf(stdout, "%s\nEntries in total: %s; %d may be the only copy.\n",
		screen.More(more, "entry"), screen.Tally(reasons), countOnlyCopies(entries))
	return nil
}

func printEntries(stdout io.Writer, entries []client.QuarantineEntry) error {
	w := tabwriter.NewWriter(stdout, 0, 4, 2, ' ', 0)
	printf(w, "ID\tTOPIC\tPARTITION\tOFFSETS\tBYTES\tTIME\tREASON\tPRINCIPAL\tNODES\tONLY-COPY\n")
	for _, e := range entries {
		nodes := strings.ReplaceAll(strings.Trim(fmt.Sprint(e.Nodes), "[]"), " ", ",")
		onlyCopy := "maybe"
		if e.Redundant {
			onlyCopy = "no"
		}
		printf(w, "%s\t%s\t%d\t%d-%d\t%d\t%s\t%s\t%s\t%s\t%s\n",
			e.ID, e.Topic, e.Partition, e.StartOffset, e.EndOffset-1, e.Bytes,
			timefmt.Time(e.Time), e.Reason, cmp.Or(e.Principal, "-"), nodes, onlyCopy)
	}
	return w.Flush()
}

// export prints one JSON object per record.
func (o quarantineOptions) export(
	ctx context.Context, c *client.Client, entries []client.QuarantineEntry, stdout io.Writer,
) error {
	isolation := client.ReadCommitted
	if o.uncommitted {
		isolation = client.ReadUncommitted
	}
	w := bufio.NewWriter(stdout)
	out := json.NewEncoder(w)
	out.SetEscapeHTML(false)
	err := c.ExportDistinct(ctx, entries, isolation, func(e client.QuarantineEntry, r *kgo.Record) error {
		fields := recordJSON(r)
		fields["entry"] = e.ID
		return out.Encode(fields)
	})
	return errors.Join(err, w.Flush())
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
