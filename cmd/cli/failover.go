package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/client/failover"
	"kagami/cmd/internal/deadline"
	"kagami/cmd/internal/kafkacli"
	"kagami/cmd/internal/progress"
	"kagami/cmd/internal/screen"
	"kagami/cmd/internal/status"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
)

const (
	failoverTimeout = 5 * time.Minute
	toKagami        = "kagami" // the value of --to that names the cluster to which the command connects
)

func failoverCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "failover", Short: "Make mirror topics writable now, even if the source is lost", Args: noArgs,
		Long: `Show the expected loss, ask for confirmation, stop mirroring and wait until the topics are writable.
Records that have not been copied are lost. Topics with transactions roll back to their consistent point, so that
exactly-once applications stay exact. If the source is healthy, use kagami switchover instead.
If the mirror has a target, the topics become writable there, unless you pass --to kagami.

With --at, the topics, their configs and their consumer groups return to an earlier time, with the same offsets. That needs
the mirror config mirror.rewind.ms. The later records go to the quarantine.`,
		Example: "  kagami failover --dry-run\n  kagami failover --mirror dr --topics 'orders.*' --yes\n  kagami " +
			"failover --at 14:05 --keep orders --dry-run",
	}
	addTimeoutFlag(cmd, failoverTimeout)
	latest := cmd.Flags().Bool("latest", false,
		"keep all copied records and use the newest known group offsets, even if applications then repeat or skip work")
	dryRun := cmd.Flags().Bool("dry-run", false, "show what the failover would lose, and change nothing")
	acceptLoss := cmd.Flags().Bool("accept-data-loss", false,
		"with --to kagami, include topics that have moved to a lost target, without the records that it has accepted; "+
			"with --at, continue although a log cannot reach that time")
	undo := cmd.Flags().Bool("undo", false, "mirror the topics from the source again, unless they have taken writes")
	cmd.Flags().String("at", "", "rewind to "+timeUsage)
	keep := cmd.Flags().String("keep", "", "with --at, comma-separated names or patterns of input topics that keep "+
		"their later records, while their groups return")
	addFailoverFlags(cmd, func(
		ctx context.Context, dst *client.Client, o failover.Options, confirm func(string) error,
	) (*failover.Report, error) {
		var err error
		if o.At, err = parseRewindTime(cmd.Flag("at"), time.Now()); err != nil {
			return nil, err
		}
		o.Latest = *latest
		o.AcceptDataLoss = *acceptLoss
		o.Keep = messages.ParseList(*keep)
		if *undo {
			return nil, undoFailover(ctx, cmd, dst, o, confirm)
		}
		if *dryRun {
			report, m, err := failover.Preview(ctx, dst, o)
			if report == nil || len(report.Unchanged) > 0 {
				return report, err
			}
			if report.Rewind != nil {
				return report, errors.Join(err, printRewindPreview(cmd, m, report.Rewind))
			}
			if o.ToKagami && m.Target.Fed() && !o.AcceptDataLoss {
				printf(cmd.ErrOrStderr(), "The target would keep these topics locked until they are mirrored again.\n")
			}
			return report, errors.Join(err, printPreview(cmd, m, o))
		}
		o.Confirm = func(p failover.Plan) error { return confirmFailover(cmd, o, p, confirm) }
		return failover.Failover(ctx, dst, o)
	})
	return cmd
}

// confirmFailover shows what a failover or a rewind would do, and asks whether to do it.
func confirmFailover(cmd *cobra.Command, o failover.Options, p failover.Plan, confirm func(string) error) error {
	if p.Rewind != nil {
		if err := printRewindPreview(cmd, p.Status, p.Rewind); err != nil {
			return err
		}
		if p.Rewind.Began {
			return confirm("Make the topics writable, although some logs may not be at that point?")
		}
		return confirm(fmt.Sprintf("Stop mirroring %s, move %s to the quarantine and accept writes here?",
			plural.Count(len(p.Topics), "topic"), plural.Count(countRemoved(p.Rewind), "record")))
	}
	if err := printPreview(cmd, p.Status, o); err != nil {
		return err
	}
	rollback := ""
	if byTopic := p.Status.RollsBack(); len(byTopic) > 0 && !o.Latest {
		rollback = ", roll back " + protection.CountRolledBack(byTopic)
	}
	if o.ToKagami && o.AcceptDataLoss {
		return confirm("Make the topics writable here without any record that the target has accepted?")
	}
	if o.ToKagami && p.Status.Target.Fed() {
		return confirm(fmt.Sprintf("Stop mirroring%s and make the topics writable here instead of on the target?",
			rollback))
	}
	return confirm(fmt.Sprintf("Stop mirroring %s%s and make %s writable %s?",
		plural.Count(len(p.Topics), "topic"), rollback, plural.Word(len(p.Topics), "it", "them"),
		destination(p.Status, "on")))
}

// destination says where a stop makes the topics of m writable.
func destination(m client.MirrorStatus, preposition string) string {
	if m.Target.Fed() {
		return preposition + " the target " + escape.OneLine(m.Target.Address)
	}
	return "here"
}

// printPreview shows what a failover would lose, and the two sets of group offsets that it can use if
// they differ.
func printPreview(cmd *cobra.Command, m client.MirrorStatus, options failover.Options) error {
	latest := options.Latest
	var page strings.Builder
	yes := isSet(cmd, "yes")
	dryRun := isSet(cmd, "dry-run")
	o := status.Options{All: showsAll(cmd), BeforeReport: yes || dryRun, OmitLoss: yes && !dryRun}
	if err := status.Print(&page, m, o); err != nil {
		return err
	}
	w := cmd.ErrOrStderr()
	printf(w, "%s\n", completeCommands(cmd, page.String()))
	if len(m.Points) > 0 {
		printStates(w, m, latest)
	}
	if newer, differ := protection.Find(m.Findings, protection.KindNewerOffsets); differ {
		inEffect := "The safe offsets"
		chosen := map[bool]string{latest: " (chosen)"}
		if !newer.Since.IsZero() {
			inEffect += ", as of " + timefmt.Time(newer.Since)
		}
		skips := "skip none"
		if slices.ContainsFunc(m.Findings, func(f protection.Finding) bool { return f.Kind.AffectsWork() }) {
			skips = "skip none, except as noted above"
		}
		printf(w, "Consumers can continue from two sets of group offsets:\n")
		printf(w, "  without --latest: %s. Consumers repeat their latest work and %s.%s\n",
			inEffect, skips, chosen[false])
		printf(w, "  with --latest:    The newest offsets. Consumers skip that work, even if its results were lost "+
			"with the source.%s\n\n", chosen[true])
	}
	printWindowEnd(w, m, o.All)
	if m.Target.IsStuck() && !options.ToKagami {
		printf(w, "Warning: %s\n", completeCommands(cmd, failover.DescribeStall(m)))
	}
	if m.Situation.Name == protection.SourceRefuses {
		printf(w, "The source refuses this cluster, but seems to be running. Unless you stop its clients, "+
			"both clusters will take writes.\n")
	}
	if m.Situation.Name == protection.SourceUnreadable {
		printf(w, "This cluster cannot read the source, but it may be running. Unless you stop its clients, "+
			"both clusters will take writes.\n")
	}
	if m.Lag >= 0 && m.Status != protection.AtRisk {
		printf(w,
			"The source responded a moment ago. If it is still up, kagami switchover moves the topics without loss.\n")
	}
	return nil
}

// printStates compares the consistent point with all copied records.
func printStates(w io.Writer, m client.MirrorStatus, latest bool) {
	var copiedAt int64
	for _, p := range m.Details {
		if !p.Protection.IsDeleted() {
			copiedAt = protection.Earliest(copiedAt, p.Protection.CompleteAt)
		}
	}
	pointLoss := ""
	copiedLoss := ""
	if !m.MissingAfter.IsZero() {
		format := " Writes after %s may be missing."
		if m.IsHealthy() {
			format = " The topics are complete until %s."
		}
		pointLoss = fmt.Sprintf(format, timefmt.Time(m.MissingAfter))
		copiedLoss = fmt.Sprintf(format, timefmt.Time(time.UnixMilli(copiedAt)))
	}
	outcome := "Exactly-once applications stay exact."
	threatensExactness := func(f protection.Finding) bool {
		return f.Kind.AffectsWork() || f.Kind == protection.KindNoPoint
	}
	if slices.ContainsFunc(m.Findings, threatensExactness) {
		outcome = "Some applications may not be exact; see above."
	}
	chosen := map[bool]string{latest: " (chosen)"}
	printf(w, "Topics with transactions can continue from two states:\n")
	printf(w, "  without --latest: The consistent point. It rolls back %s.%s %s%s\n",
		describeRollback(m), pointLoss, outcome, chosen[false])
	printf(w, "  with --latest:    All copied records.%s Transactions can be incomplete.%s\n\n",
		copiedLoss, chosen[true])
}

// describeRollback says how many records a failover rolls back. The count trails the copy, and its next update can wait
// for a source that has just failed, so it is final only once the outage is known.
func describeRollback(m client.MirrorStatus) string {
	count := protection.CountRolledBack(m.RollsBack())
	if _, isDown := protection.Find(m.Findings, protection.KindSourceDown); isDown {
		return count
	}
	return count + " at the last count, and possibly some that have arrived since"
}

func switchoverCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "switchover",
		Short: "Move topics to the cluster that follows them, without loss",
		Args:  noArgs,
		Long: `Wait until the source's producers and consumer groups have stopped, no transaction is open, and all records
and group offsets have been copied. Then make the topics writable, and check that the source took no late write.

A Kagami source is first made to reject writes. On a timeout or an interrupt before the topics are stopped, that
fence is lifted and the mirror keeps running. The command can be repeated at any point.

If the topics are returning from Kagami to Apache Kafka, the command has the copy verified, and waits for Kagami's
clients. Kagami then rejects commits and writes, copies the rest, and unlocks the topics there. That last part continues
after a timeout or an interrupt.`,
		Example: "  kagami switchover --dry-run\n  kagami switchover --mirror dr --topics 'orders.*' --reverse --yes",
	}
	var o failover.SwitchoverOptions
	fs := cmd.Flags()
	timeout := addTimeoutFlag(cmd, failoverTimeout)
	sourceConfig := fs.String("source-config", "",
		"properties `FILE` with which to connect to the source directly, instead of with the cluster's credentials")
	fs.DurationVar(&o.Quiet, "quiet-period", 5*time.Second,
		"how long the source must be idle before its clients count as stopped")
	fs.BoolVar(&o.AllowUnderMinISR, "allow-under-min-isr", false,
		"do not wait for source partitions whose ISR is below min.insync.replicas; may lose acks=1 records")
	reverse := fs.Bool("reverse", false,
		"afterwards, make the old source mirror this cluster; the source must be Kagami")
	dryRun := fs.Bool("dry-run", false,
		"check that a switchover could finish, name the active clients, and change nothing")
	reverseConfig := fs.String("reverse-config", "",
		"properties `FILE` with the settings of a new reverse mirror, e.g. its credentials")
	addFailoverFlags(cmd, func(
		ctx context.Context, dst *client.Client, common failover.Options, confirm func(string) error,
	) (_ *failover.Report, err error) {
		o.Options = common
		o.Explicit = slices.Concat(
			cycle.OptionQuietPeriod.If(fs.Changed("quiet-period")), cycle.OptionSourceConfig.If(*sourceConfig != ""))
		switch {
		case o.Quiet < 0 || o.Quiet >= *timeout:
			return nil, errors.New("--quiet-period must be between 0 and --timeout")
		case *reverseConfig != "" && !*reverse:
			return nil, errors.New("--reverse-config needs --reverse")
		case *reverseConfig != "":
			if o.Reverse, err = kafkacli.LoadMirrorConfig(*reverseConfig, cmd.ErrOrStderr()); err != nil {
				return nil, err
			}
		case *reverse && cmd.Flag("command-config").Value.String() != "":
			return nil, errors.New("--reverse with --command-config needs --reverse-config, which says how the old " +
				"source authenticates to this cluster")
		case *reverse:
			o.Reverse = map[string]string{}
		}
		o.Overtime = func() func() { return deadline.Pause(ctx) }
		o.ConnectSource = func(ctx context.Context, mirror string, configs map[string]string) (*kgo.Client, error) {
			source := kafkacli.SourceOptions{
				Mirror: mirror, Bootstrap: cmd.Flag("bootstrap-server").Value.String(),
				CommandConfig: cmd.Flag("command-config").Value.String(), SourceConfig: *sourceConfig,
			}
			if *reverse {
				source.NoRelay = "--reverse"
			}
			return kafkacli.ConnectSource(ctx, configs, source)
		}
		if *dryRun {
			return nil, rehearseSwitchover(ctx, cmd, dst, o)
		}
		o.Confirm = func(p failover.Plan) error { return confirmSwitchover(cmd, p, confirm) }
		return failover.Switchover(ctx, dst, o)
	})
	return cmd
}

func confirmSwitchover(cmd *cobra.Command, p failover.Plan, confirm func(string) error) error {
	for _, f := range screen.Findings(p.Status.Findings, showsAll(cmd)) {
		if f.Kind == protection.KindTargetMembers {
			printf(cmd.ErrOrStderr(), "Warning: %s.\n", screen.Describe(f, showsAll(cmd)))
		}
	}
	if p.Status.SourceKind == protection.SourceOneWay && !p.Return {
		printf(cmd.ErrOrStderr(), "Warning: %s.\n", protection.NoWayBack)
	}
	question := "Move %[1]s %[3]s from %[2]s once the clients have stopped?"
	if p.FenceSource {
		question = "Block writes to %[1]s on %[2]s and move %[4]s %[3]s?"
	}
	topics := plural.Count(len(p.Topics), "topic")
	them := plural.Word(len(p.Topics), "it", "them")
	if p.Return {
		return confirm(fmt.Sprintf("Move %s from Kagami to %s once the clients have stopped?",
			topics, escape.OneLine(p.Status.Return.Address)))
	}
	return confirm(fmt.Sprintf(question, topics, p.Status.Source, destination(p.Status, "to"), them))
}

// rehearseSwitchover runs and prints the dry run of a switchover.
func rehearseSwitchover(
	ctx context.Context, cmd *cobra.Command, dst *client.Client, o failover.SwitchoverOptions,
) error {
	r, err := failover.PreviewSwitchover(ctx, dst, o)
	w := cmd.OutOrStdout()
	switch {
	case err != nil:
		return err
	case isSet(cmd, "json"):
		return printJSON(w, r)
	case len(r.Topics) == 0 && r.Target != "":
		printf(w, "Nothing was changed. The topics are already writable on %s.\n", escape.OneLine(r.Target))
		return nil
	case len(r.Topics) == 0:
		printf(w, "%s\n", alreadyStopped)
		return nil
	}
	where := "this cluster"
	if r.Target != "" {
		where = "the target " + escape.OneLine(r.Target)
	}
	printf(w, "Nothing was changed. A switchover would make %s of mirror %s writable on %s.\n",
		plural.Count(len(r.Topics), "topic"), r.Mirror, where)
	if r.FenceSource {
		printf(w, "It would first make the source reject writes.\n")
	}
	list := func(title, noun string, items []string) {
		shown, more := screen.First(items, showsAll(cmd))
		if len(shown) > 0 {
			printf(w, "\n%s:\n", title)
		}
		for _, item := range shown {
			printf(w, "  %s\n", escape.OneLine(item))
		}
		if more > 0 {
			printf(w, "  %s\n", screen.More(more, noun))
		}
	}
	list("At present, it would wait because", "reason", r.WaitsFor)
	var denials []string
	for _, d := range r.Denials {
		denials = append(denials, d.ACL)
	}
	list("These ACLs were copied from the source, and would deny writes until you remove them", "denial", denials)
	return nil
}

const retireQuestion = "the status, the health check and the alerts will no longer report writes to the source that " +
	"are not copied. Retire?"

const quarantineQuestion = "the copy will be deleted here and on the mirror's target, and its records will stay in " +
	"the quarantine until they expire. Retire?"

func retireCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "retire", Short: "Declare that topics no longer need to follow the source", Args: noArgs,
		Long: `Retire topics that kagami status reports as stopped, deleted on the source or not mirrored, so that they
no longer put the mirror at risk. No record is removed, and topics that are being copied are left alone.

The copy of a deleted topic becomes writable, on the mirror's target if it has one.
A retired copy counts again once it is started. A source topic
without a copy is added to mirror.topics.exclude.

With --quarantine, the copies of topics that the source has deleted or recreated are moved to the
quarantine and deleted instead. A new source topic with such a name is then mirrored. A topic with the
risk records-missing is copied again in the same way.`,
		Example: "  kagami retire --mirror dr --topics orders",
	}
	var o failover.Options
	conn := addConnectionFlags(cmd)
	fs := cmd.Flags()
	fs.StringVar(&o.Mirror, "mirror", "", "the mirror; required if the cluster has several")
	topics := fs.String("topics", "", "comma-separated topic names or patterns (required)")
	quarantine := fs.Bool("quarantine", false, "move the copies of deleted, recreated or incomplete topics to the "+
		"quarantine, and mirror new topics with their names")
	confirm := addConfirmation(cmd)
	addTimeoutFlag(cmd, time.Minute)
	addShowAllFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		o.Topics = messages.ParseList(*topics)
		if len(o.Topics) == 0 {
			return errors.New("name the topics with --topics; kagami status lists those that can be retired")
		}
		cl, err := conn.open(cmd.Context())
		if err != nil {
			return err
		}
		defer cl.Close()
		retire := failover.Retire
		question := retireQuestion
		if *quarantine {
			retire = failover.Quarantine
			question = quarantineQuestion
		}
		o.Confirm = func(p failover.Plan) error {
			return confirm(screen.Describe(protection.Finding{Topics: p.Topics, Text: question}, showsAll(cmd)))
		}
		retired, err := retire(cmd.Context(), client.Wrap(cl), o)
		if err != nil {
			return err
		}
		if len(retired) == 0 {
			printf(cmd.OutOrStdout(), "Nothing was changed, because the topics are retired already.\n")
			return nil
		}
		printf(cmd.OutOrStdout(), "Retired %s: %s\n",
			plural.Count(len(retired), "topic"), screen.Names(retired, showsAll(cmd)))
		if *quarantine {
			printf(cmd.OutOrStdout(), "Their records expire from the quarantine after %s. "+
				"To save them, see kagami quarantine export.\n", config.QuarantineRetentionMs)
		}
		return nil
	}
	return cmd
}

// addFailoverFlags defines the options that failover and switchover share, and makes cmd call run.
func addFailoverFlags(
	cmd *cobra.Command, run func(
		_ context.Context, _ *client.Client, _ failover.Options, confirm func(string) error,
	) (*failover.Report, error),
) {
	var o failover.Options
	conn := addConnectionFlags(cmd)
	asJSON := addJSONFlag(cmd)
	fs := cmd.Flags()
	fs.StringVar(&o.Mirror, "mirror", "", "the mirror; required if the cluster has several")
	topics := fs.String("topics", ".*", "comma-separated topic names or patterns")
	fs.StringVar(&o.To, "to", "", "the `CLUSTER` on which the topics must become writable: kagami, or HOST:PORT as in "+
		"the status; nothing changes if they are writable there already")
	confirm := addConfirmation(cmd)
	addShowAllFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if o.To == toKagami {
			o.To = ""
			o.ToKagami = true
		} else if fs.Changed("to") && !strings.Contains(o.To, ":") {
			return errors.New("--to accepts kagami, or the HOST:PORT of a cluster as kagami status prints it")
		}
		cl, err := conn.open(cmd.Context())
		if err != nil {
			return err
		}
		defer cl.Close()
		meter := progress.New(cmd.ErrOrStderr())
		o.Topics = messages.ParseList(*topics)
		o.Progress = func(e failover.Event) {
			if e.Kind != failover.Notice {
				meter.Show(e.Text, e.Remaining,
					map[failover.EventKind]string{failover.Copying: "offset", failover.Stopping: "partition"}[e.Kind])
				return
			}
			meter.Clear()
			printf(cmd.ErrOrStderr(), "%s\n", completeCommands(cmd, e.Text))
		}
		report, err := run(cmd.Context(), client.Wrap(cl), o, confirm)
		meter.Clear()
		if report == nil {
			return err
		}
		for i, f := range report.Notes {
			report.Notes[i].Fix = conn.Complete(f.Fix, report.Mirror)
		}
		if *asJSON {
			return errors.Join(err, printJSON(cmd.OutOrStdout(), report))
		}
		page := reportPage{Report: report, conn: conn, all: showsAll(cmd)}
		return errors.Join(err, conn.printAdvised(cmd.OutOrStdout(), report.Mirror, page.print))
	}
}

// addConfirmation defines --yes. The returned function asks a question on standard error unless
// --yes was given, and returns nil if the user agrees.
func addConfirmation(cmd *cobra.Command) func(question string) error {
	yes := cmd.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
	return func(question string) error {
		if *yes {
			return nil
		}
		defer deadline.Pause(cmd.Context())()
		printf(cmd.ErrOrStderr(), "%s [y/N] ", question)
		answer := make(chan string, 1)
		go func() { // reading a terminal cannot be canceled, so an interrupt leaves this goroutine behind
			line, _ := bufio.NewReader(cmd.InOrStdin()).ReadString('\n')
			answer <- line
		}()
		var line string
		select {
		case line = <-answer:
		case <-cmd.Context().Done():
		}
		if word := strings.ToLower(strings.TrimSpace(line)); word == "y" || word == "yes" {
			return nil
		}
		if !strings.HasSuffix(line, "\n") {
			printf(cmd.ErrOrStderr(), "\n")
		}
		return errors.New("not confirmed, so nothing was changed; --yes skips the question")
	}
}
