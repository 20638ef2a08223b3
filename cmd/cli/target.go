package cli

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"kagami/actors/target/promote"
	"kagami/client"
	"kagami/cmd/internal/kafkacli"
	"kagami/cmd/internal/targetcli"
	"kagami/fetch"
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
		Use: "add", Short: "Start to copy a mirror's topics into Apache Kafka, with the same offsets", Args: noArgs,
		Long: `Show the plan, ask for confirmation, and start to feed the target. Its topics are locked until kagami switchover
or kagami failover makes them writable. Topics that it has from an earlier copy are adopted, and get only the difference.
kagami status shows how far it is behind. If the mirror has its target already, the command replaces its settings, such
as a password, and --throttle and --dedicated change those options.`,
		Example: "  kagami target add --target standby:9092\n  kagami target add --target-config target.properties --dry-run",
	}
	request, dryRun := addFeedFlags(cmd)
	addTargetCommandFlags(cmd, 5*time.Minute, func(ctx context.Context, c targetcli.TargetCommand) (*targetcli.TargetReport, error) {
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
		return c.Add(ctx, req, cmd.Flags().Changed("throttle"))
	})
	return cmd
}

// namesOnlyCurrentTarget reports whether --target repeats the address of the target that is being fed, without a file.
// That must not replace the stored settings, such as a password or the guest's port.
func namesOnlyCurrentTarget(ctx context.Context, cmd *cobra.Command, c targetcli.TargetCommand) bool {
	if !cmd.Flags().Changed("target") || cmd.Flags().Changed("target-config") {
		return false
	}
	current, _ := c.Status(ctx) // the command's own request reports any error
	return current != nil && current.Feeds() && current.Address == cmd.Flag("target").Value.String()
}

// addTargetSettingsFlags defines --target and --target-config. The returned function combines them, and returns nil if
// neither was given.
func addTargetSettingsFlags(cmd *cobra.Command) func() (map[string]string, error) {
	address := cmd.Flags().String("target", "", "`HOST:PORT` of the target; overrides the file's "+config.BootstrapServers)
	file := cmd.Flags().String("target-config", "", "properties `FILE` with the target's settings, such as TLS and SASL")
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
	shared := addTargetFlags(cmd)
	dedicated := cmd.Flags().Bool("dedicated", false, "the target has no other users, so copy wildcard and prefixed ACLs and all quotas whole")
	addConsentFlags(cmd, &req.AcceptRisks, &req.AcceptDataLoss)
	return func() (messages.TargetRequest, error) {
		given, err := shared()
		req.Config, req.ThrottleBytes, req.ReplicationFactor = given.Config, given.ThrottleBytes, given.ReplicationFactor
		if cmd.Flags().Changed("dedicated") {
			req.Dedicated = dedicated
		}
		return req, err
	}, cmd.Flags().Bool("dry-run", false, "show the plan, and change nothing")
}

func reverseCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "reverse", Short: "After a move to the target, mirror from there and feed the former source", Args: noArgs,
		Long: `Show the plan, ask for confirmation, and exchange the mirror's source and target. The former source keeps what the two
have in common, its other records move to the quarantine, and it gets only the difference. The command returns once
that is stored, and can be repeated. The mirror keeps the settings of both clusters for the next reversal. Before
the topics have moved, --dry-run checks whether a reversal would be possible.`,
		Example: "  kagami reverse --target a:9092\n  kagami reverse --target-config a.properties --dry-run",
	}
	var options messages.ReverseOptions
	request, dryRun := addFeedFlags(cmd)
	file := cmd.Flags().String("mirror-config", "", "properties `FILE` with the mirror's connection to its new source (default: the one that it had before, or the guest's)")
	cmd.Flags().StringSliceVar(&options.Exclude, "exclude", nil, "do not mirror the new source's topics that match these `PATTERNS`")
	cmd.Flags().BoolVar(&options.NoTarget, "no-target", false, "only mirror, with Kagami as the standby, e.g. while the former source is down")
	cmd.MarkFlagsMutuallyExclusive("no-target", "target")
	cmd.MarkFlagsMutuallyExclusive("no-target", "target-config")
	addTargetCommandFlags(cmd, 5*time.Minute, func(ctx context.Context, c targetcli.TargetCommand) (*targetcli.TargetReport, error) {
		req, err := request()
		if options.NoTarget && req.ThrottleBytes > 0 {
			printf(cmd.ErrOrStderr(), "Warning: --throttle applies only to a target. The broker config %s limits mirroring.\n",
				config.MirrorThrottledRate)
		}
		if err == nil && *file != "" {
			options.SourceConfig, err = kafkacli.LoadConnection(*file)
		}
		req.Reverse = &options
		switch {
		case err != nil:
			return nil, err
		case *dryRun:
			return c.Plan(ctx, req)
		}
		return c.Reverse(ctx, req)
	})
	return cmd
}

func targetStatusCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show what the target has of each partition", Args: noArgs,
		Long:    "Show the mirror's latest target, and the state, offsets and in-sync replicas of each partition. The exit code is 1 if it has a problem.",
		Example: "  kagami target status",
	}
	addTargetCommandFlags(cmd, 0, func(ctx context.Context, c targetcli.TargetCommand) (*targetcli.TargetReport, error) {
		return c.Status(ctx)
	})
	return cmd
}

func targetWaitCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "wait", Short: "Wait until all of the target's brokers are in sync, e.g. between two restarts", Args: noArgs,
		Long: `Wait until every replica of the mirrored topics on the target is in sync, and has fetched since the command began.
The target's own UnderReplicatedPartitions does not count these partitions, because the guest leads them.`,
		Example: "  kagami target wait --timeout 1h",
	}
	addTimeoutFlag(cmd, 10*time.Minute)
	addTargetCommandFlags(cmd, 0, func(ctx context.Context, c targetcli.TargetCommand) (*targetcli.TargetReport, error) {
		return c.Wait(ctx)
	})
	return cmd
}

func targetRemoveCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "remove", Short: "Stop feeding the target, and leave its topics locked", Args: noArgs,
		Long: `Return the partitions to the target's brokers, delete the copied ACLs and quotas that serve only locked topics, and
unregister the guest. A failover then makes the topics writable on Kagami.`,
		Example: "  kagami target remove",
	}
	force := cmd.Flags().Bool("force", false, "end at once without cleaning up the target, e.g. because the target is lost")
	addTargetCommandFlags(cmd, 5*time.Minute, func(ctx context.Context, c targetcli.TargetCommand) (*targetcli.TargetReport, error) {
		return c.Remove(ctx, *force)
	})
	return cmd
}

// addTargetCommandFlags is like addHandbackFlags.
func addTargetCommandFlags(cmd *cobra.Command, timeout time.Duration, run func(context.Context, targetcli.TargetCommand) (*targetcli.TargetReport, error)) {
	addGuestFlags(cmd, timeout, func(ctx context.Context, cluster *client.Client, c targetcli.Command, out guestOutput) error {
		r, err := run(ctx, targetcli.TargetCommand{Cluster: cluster, Mirror: c.Mirror, Confirm: c.Confirm, Log: c.Log, Clock: c.Clock, All: c.All})
		if r == nil {
			return err
		}
		var step string
		switch reversal := cmp.Or(r.Reversal, &messages.ReversalReport{}); {
		case reversal.Rehearsal:
			step = "A reversal would be possible. Run it once a switchover or failover has moved the topics."
		case reversal.Done && r.Address == "":
			step = "Once the former source is back, make it the target:\n  " + out.advice.Command("reverse", c.Mirror, "--target-config", "FILE")
		case r.Phase == "" && consentOptions(r.Verdict) != "":
			step = "To begin anyway, repeat this command with " + consentOptions(r.Verdict) + " in place of --dry-run."
		case r.Phase == "":
			step = "Ready. To begin, repeat this command without --dry-run."
		case r.Feeds() && timeout > 0:
			step = "Wait until the target has caught up:\n  " + out.advice.Command("status", c.Mirror, "--wait", "1h")
		}
		return out.print(r, step, err)
	})
}

func targetPromoteCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "promote", Short: "Make the target writable when both the source and Kagami are lost", Args: noArgs,
		Long: `Unregister the guest, abort the open transactions and unlock the topics whose first copy has finished. The command
connects only to the target, and can be repeated until all are unlocked. Its exit code is 1 if a topic stays locked, or
if it finds no locked topic. Save its output. If Kagami is running, use kagami failover instead, which loses less.`,
		Example: "  kagami target promote --target-config target.properties",
	}
	o := promote.Options{Clock: clock.Wall{}, Confirm: addConfirmation(cmd)}
	settings := addTargetSettingsFlags(cmd)
	cmd.Flags().BoolVar(&o.AcceptDataLoss, "accept-data-loss", false, "also unlock the topics whose first copy has not finished, and elect the longest log of each partition that has no replica in sync")
	cmd.Flags().Int32Var(&o.Guest, "guest", -1, "the broker `ID` of the lost guest, if the target is fed by several mirrors (default: the only one that is down)")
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
