package cli

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/actors/target/promote"
	"kagami/client"
	"kagami/cmd/internal/kafkacli"
	"kagami/cmd/internal/targetcli"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
)

func targetCommand() *cobra.Command {
	return parentCommand("target", "Feed an unmodified Apache Kafka, which a failover makes writable instead of Kagami",
		targetAddCommand(), targetStatusCommand(), targetWaitCommand(), targetRemoveCommand(), targetPromoteCommand())
}

func targetAddCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "add",
		Short: "Start to copy a mirror's topics into Apache Kafka, with the same offsets",
		Args:  noArgs,
		Long: `Show the plan, ask for confirmation, and start to feed the target. Its topics are locked until kagami switchover
or kagami failover makes them writable. Topics that it has from an earlier copy are adopted, and get only the difference.
kagami status shows how far it is behind. If the mirror has its target already, the command replaces its settings, such
as a password, and --throttle, --replication-factor and --dedicated change those options.`,
		Example: "  kagami target add --target standby:9092\n  kagami target add --target-config " +
			"target.properties --dry-run",
	}
	request, dryRun := addFeedFlags(cmd)
	addTargetCommandFlags(cmd, 5*time.Minute,
		func(ctx context.Context, c targetcli.Command) (*targetcli.Report, error) {
			req, err := request()
			if err == nil && namesOnlyCurrentTarget(ctx, cmd, c) {
				req.Config = nil
			}
			switch {
			case err != nil:
				return nil, err
			case *dryRun:
				return c.Plan(ctx, req)
			}
			return c.Add(ctx, req)
		})
	return cmd
}

// namesOnlyCurrentTarget reports whether --target repeats the address of the target that is being fed, without a file.
// That must not replace the stored settings, such as a password or the guest's port.
func namesOnlyCurrentTarget(ctx context.Context, cmd *cobra.Command, c targetcli.Command) bool {
	if !cmd.Flags().Changed("target") || cmd.Flags().Changed("target-config") {
		return false
	}
	current, err := c.Cluster.Target(ctx, messages.TargetRequest{Action: messages.TargetStatus, Mirror: c.Mirror})
	return err == nil && current.Feeds() && current.Address == cmd.Flag("target").Value.String()
}

// addTargetSettingsFlags defines --target and --target-config. The returned function combines them, and returns nil if
// neither was given.
func addTargetSettingsFlags(cmd *cobra.Command) func() (map[string]string, error) {
	address := cmd.Flags().String("target", "",
		"`HOST:PORT` of the target; overrides the file's "+config.BootstrapServers)
	file := cmd.Flags().String("target-config", "",
		"properties `FILE` with the target's settings, such as TLS and SASL")
	return func() (settings map[string]string, err error) {
		if err := fetch.CheckAddresses("--target", *address); err != nil {
			return nil, err
		}
		if *file != "" {
			settings, err = kafkacli.LoadConnection(*file)
		}
		if err != nil || *address == "" {
			return settings, err
		}
		if settings == nil {
			settings = map[string]string{}
		}
		settings[config.BootstrapServers] = *address
		return settings, nil
	}
}

// addFeedFlags defines the options of a new target. The returned function combines them.
func addFeedFlags(cmd *cobra.Command) (_ func() (messages.TargetRequest, error), dryRun *bool) {
	var req messages.TargetRequest
	settings := addTargetSettingsFlags(cmd)
	throttle := cmd.Flags().String("throttle", "0",
		"limit the copy to this many `BYTES` per second, e.g. 50MiB; 0 means unlimited")
	cmd.Flags().Int16Var(&req.ReplicationFactor, "replication-factor", 0,
		"replicas of new topics on the target (default: one per broker up to 3, or its own default if higher)")
	dedicated := cmd.Flags().Bool("dedicated", false,
		"the target has no other users, so copy wildcard and prefixed ACLs and all quotas whole")
	cmd.Flags().StringSliceVar(&req.Replace, "replace", nil,
		"quarantine and replace the target's unrelated topics with these comma-separated `NAMES`")
	addConsentFlags(cmd, &req.AcceptRisks, &req.AcceptDataLoss)
	cmd.Flags().BoolVar(&req.LockOutWriters, "lock-out-writers", false,
		"lock the target's topics although clients still use them; their further writes fail")
	return func() (messages.TargetRequest, error) {
		rate, err := humanize.ParseBytes(*throttle)
		switch {
		case err != nil || rate > math.MaxInt64:
			return req, fmt.Errorf("--throttle %s is not a number of bytes per second, such as 1000000 or 50MiB",
				*throttle)
		case req.ReplicationFactor <= 0 && cmd.Flags().Changed("replication-factor"):
			return req, errors.New("--replication-factor must be positive")
		}
		if cmd.Flags().Changed("throttle") {
			req.ThrottleBytes = new(int64(rate))
		}
		req.Config, err = settings()
		if cmd.Flags().Changed("dedicated") {
			req.Dedicated = dedicated
		}
		return req, err
	}, cmd.Flags().Bool("dry-run", false, "show the plan, and change nothing")
}

func targetStatusCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show what the target has of each partition", Args: noArgs,
		Long: "Show the mirror's latest target or return, and the state, offsets and in-sync replicas of each " +
			"partition. The exit code is 1 if it has a problem.",
		Example: "  kagami target status",
	}
	addSelectionFlags(cmd, 0, func(ctx context.Context, c targetcli.Command) (*targetcli.Report, error) {
		return c.Status(ctx)
	})
	return cmd
}

func targetWaitCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "wait",
		Short: "Wait until all of the target's brokers are in sync, e.g. between two restarts",
		Args:  noArgs,
		Long: `Wait until every replica of the mirrored topics on the target is in sync, and has fetched since the command began.
The target's own UnderReplicatedPartitions does not count these partitions, because the guest leads them.`,
		Example: "  kagami target wait --timeout 1h",
	}
	addTimeoutFlag(cmd, 10*time.Minute)
	addSelectionFlags(cmd, 0, func(ctx context.Context, c targetcli.Command) (*targetcli.Report, error) {
		return c.Wait(ctx)
	})
	return cmd
}

func targetRemoveCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "remove",
		Short: "Stop feeding the target, and leave its topics locked",
		Args:  noArgs,
		Long: `Return the partitions to the target's brokers, delete the copied ACLs and quotas that serve only locked topics, and
unregister the guest. A failover then makes the topics writable on Kagami. Removing a return aborts it, and the
topics stay writable on Kagami.`,
		Example: "  kagami target remove",
	}
	force := cmd.Flags().Bool("force", false,
		"end at once without cleaning up the target, e.g. because the target is lost")
	addSelectionFlags(cmd, 5*time.Minute, func(ctx context.Context, c targetcli.Command) (*targetcli.Report, error) {
		return c.Remove(ctx, *force)
	})
	return cmd
}

// targetAction does the work of kagami reverse, or of a subcommand of kagami target.
type targetAction func(context.Context, targetcli.Command) (*targetcli.Report, error)

// addSelectionFlags is like addTargetCommandFlags, for a command that applies to one of the existing targets.
func addSelectionFlags(cmd *cobra.Command, timeout time.Duration, run targetAction) {
	const usage = "if the mirror has both a standing target and a return, choose the one with "
	address := cmd.Flags().String("target", "", usage+"this `HOST:PORT`")
	topics := cmd.Flags().String("topics", "", usage+"these topic names or `PATTERNS`")
	addTargetCommandFlags(cmd, timeout,
		func(ctx context.Context, c targetcli.Command) (_ *targetcli.Report, err error) {
			c.Selection.Address = *address
			if cmd.Flags().Changed("topics") {
				if c.Selection.Topics, err = messages.CompilePatterns(messages.ParseList(*topics)); err != nil {
					return nil, err
				}
			}
			return run(ctx, c)
		})
}

// addTargetCommandFlags defines the options that the commands share, and makes cmd call run. timeout is the default of
// --timeout, or 0 for a command that changes nothing.
func addTargetCommandFlags(cmd *cobra.Command, timeout time.Duration, run targetAction) {
	c := targetcli.Command{Clock: clock.Wall{}}
	conn := addConnectionFlags(cmd)
	addJSONFlag(cmd)
	cmd.Flags().StringVar(&c.Mirror, "mirror", "", "the mirror; required if the cluster has several")
	addShowAllFlag(cmd)
	if timeout > 0 {
		addTimeoutFlag(cmd, timeout)
		c.Confirm = addConfirmation(cmd)
	}
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, _ []string) (err error) {
		cluster := client.Wrap(cl)
		c.Cluster = cluster
		c.All = showsAll(cmd)
		c.Log = cmd.ErrOrStderr()
		if c.Mirror, err = chooseMirror(cmd.Context(), cluster, c.Mirror); err != nil {
			return err
		}
		r, err := run(cmd.Context(), c)
		if r == nil {
			return err
		}
		err = errors.Join(withAcceptingCommand(cmd, err), printTarget(cmd, r, conn.Connection))
		if err == nil && timeout > 0 && !isSet(cmd, "json") {
			printf(cmd.ErrOrStderr(), "\n%s\n", stepAfter(cmd, r, conn.Connection))
		}
		return err
	})
}

func printTarget(cmd *cobra.Command, r *targetcli.Report, advice protection.Connection) error {
	w := cmd.OutOrStdout()
	failback := failbackSteps(r, advice)
	if isSet(cmd, "json") {
		out := r.Output()
		if options := targetcli.ConsentOptions(r.Verdict); len(options) > 0 {
			out.Command = acceptingCommand(cmd, options)
		}
		for _, step := range failback {
			out.Failback = append(out.Failback, step.Command)
		}
		return printJSON(w, out)
	}
	printf(w, "%s", advice.Complete(r.String(), r.Mirror))
	for i, step := range failback {
		printf(w, "%d. %s:\n  %s\n", i+1, step.Purpose, step.Command)
	}
	return nil
}

// stepAfter says how to continue after a plan or a change. Only the status says where the topics go next.
func stepAfter(cmd *cobra.Command, r *targetcli.Report, advice protection.Connection) string {
	isPlan := isSet(cmd, "dry-run")
	consent := strings.Join(targetcli.ConsentOptions(r.Verdict), " ")
	seeStatus := "See where the topics are now, and the next step:\n  " + advice.Command("status", r.Mirror)
	switch {
	case r.NoChange != "":
		return "Nothing was changed, because " + r.NoChange + ".\n" + seeStatus
	case r.Reversal != nil && r.Reversal.Rehearsal:
		return "A reversal would be possible. Run it once a switchover or failover has moved the topics."
	case isPlan && consent != "":
		return "To begin anyway, repeat this command with " + consent + " in place of --dry-run."
	case isPlan:
		return "Ready. To begin, repeat this command without --dry-run."
	case r.Copies:
		return "Wait until the copy has caught up:\n  " + advice.Command("status", r.Mirror, "--wait", "1h")
	}
	return seeStatus
}

func targetPromoteCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "promote",
		Short: "Make the target writable when both the source and Kagami are lost",
		Args:  noArgs,
		Long: `Unregister the guest, abort the open transactions and unlock the topics whose first copy has finished. The command
connects only to the target, and can be repeated until all are unlocked. Its exit code is 1 if a topic stays locked, or
if it finds no locked topic. Save its output. If Kagami is running, use kagami failover instead, which loses less.`,
		Example: "  kagami target promote --target-config target.properties",
	}
	o := promote.Options{Clock: clock.Wall{}, Confirm: addConfirmation(cmd)}
	settings := addTargetSettingsFlags(cmd)
	cmd.Flags().BoolVar(&o.AcceptDataLoss, "accept-data-loss", false,
		"also unlock the topics whose first copy has not finished, and elect the longest log of each partition that "+
			"has no replica in sync")
	cmd.Flags().Int32Var(&o.Guest, "guest", -1, "the broker `ID` of the lost guest, if the target is fed by several "+
		"mirrors (default: the only one that is down)")
	asJSON := addJSONFlag(cmd)
	addTimeoutFlag(cmd, 5*time.Minute)
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		o.Log = cmd.ErrOrStderr()
		o.Settings, err = settings()
		if err != nil {
			return err
		}
		result, err := promote.Run(cmd.Context(), o)
		switch {
		case result == nil:
		case *asJSON:
			err = errors.Join(err, printJSON(cmd.OutOrStdout(), result))
		default:
			printf(cmd.OutOrStdout(), "%s", targetcli.DescribePromotion(result))
		}
		return err
	}
	return cmd
}
