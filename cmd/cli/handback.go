package cli

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"kagami/client"
	"kagami/cmd/internal/targetcli"
	"kagami/internal/clock"
	"kagami/internal/protection"
	"kagami/messages"
)

func handbackCommand() *cobra.Command {
	return parentCommand("handback", "Move topics into an unmodified Apache Kafka, with the same offsets",
		handbackPlanCommand(), handbackStartCommand(), handbackStatusCommand(), handbackFinishCommand(), handbackAbortCommand())
}

func handbackPlanCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "plan", Short: "Show what a handback would truncate, copy and change", Args: noArgs,
		Long: "Inspect the target and show what a handback would do. Nothing is changed. The exit code is 1 if the handback could not start.\n" +
			"Before a failover, the command tells whether a handback would be possible afterwards.",
		Example: "  kagami handback plan --target-config target.properties",
	}
	request := addHandbackPlanFlags(cmd)
	addTimeoutFlag(cmd, 5*time.Minute)
	addHandbackFlags(cmd, 0, func(ctx context.Context, c targetcli.Command) (*targetcli.Report, error) {
		req, err := request()
		if err != nil {
			return nil, err
		}
		return c.Plan(ctx, req)
	})
	return cmd
}

func handbackStartCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "start", Short: "Lock the target's topics and copy the records", Args: noArgs,
		Long: `Show the plan, ask for confirmation, start the handback and wait until the target has caught up.
Applications keep running on Kagami. If the handback is already running, the command resumes the wait or,
with --throttle, only changes the throttle.`,
		Example: "  kagami handback start --target-config target.properties\n  kagami handback start --throttle 50MiB",
	}
	request := addHandbackPlanFlags(cmd)
	var risks []string
	var losses bool
	addConsentFlags(cmd, &risks, &losses)
	noWait := cmd.Flags().Bool("no-wait", false, "do not wait until the target has caught up")
	addHandbackFlags(cmd, time.Hour, func(ctx context.Context, c targetcli.Command) (*targetcli.Report, error) {
		req, err := request()
		if err != nil {
			return nil, err
		}
		req.AcceptRisks = risks
		req.AcceptDataLoss = losses
		return c.Start(ctx, targetcli.StartOptions{Request: req, SetThrottle: cmd.Flags().Changed("throttle"), NoWait: *noWait})
	})
	return cmd
}

func handbackStatusCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show the progress or the result of a handback", Args: noArgs,
		Long:    "Show the mirror's latest handback. The exit code is 0 only if the handback has finished or is running without a problem.",
		Example: "  kagami handback status",
	}
	addHandbackFlags(cmd, 0, func(ctx context.Context, c targetcli.Command) (*targetcli.Report, error) { return c.Status(ctx) })
	return cmd
}

func handbackFinishCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "finish", Short: "Stop writes here and make the topics writable on the target", Args: noArgs,
		Long: `Verify the copy, reject writes on Kagami, copy the last records and the group offsets, and unlock the
target's topics. The command can be repeated at any point.`,
		Example: "  kagami handback finish",
	}
	decisions := addDecisionFlags(cmd)
	addHandbackFlags(cmd, 5*time.Minute, func(ctx context.Context, c targetcli.Command) (*targetcli.Report, error) {
		chosen, err := decisions()
		if err == nil {
			err = c.Decide(ctx, chosen)
		}
		if err != nil {
			return nil, err
		}
		return c.Finish(ctx)
	})
	return cmd
}

func handbackAbortCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "abort", Short: "End a handback without completing it", Args: noArgs,
		Long: `Return the partitions to the target's brokers, and show what each partition holds.
Topics with a partial copy stay locked on the target.`,
		Example: "  kagami handback abort",
	}
	force := cmd.Flags().Bool("force", false, "end at once without cleaning up the target, e.g. because the target is lost")
	addHandbackFlags(cmd, 5*time.Minute, func(ctx context.Context, c targetcli.Command) (*targetcli.Report, error) {
		return c.Abort(ctx, *force)
	})
	return cmd
}

// addHandbackPlanFlags defines the options that plan and start share. The returned function builds
// their request.
func addHandbackPlanFlags(cmd *cobra.Command) func() (messages.HandbackRequest, error) {
	topics := cmd.Flags().String("topics", "", "comma-separated topic names or patterns (default: the mirror's topics)")
	copyACLs := cmd.Flags().Bool("acls", false, "also copy ACLs to the target")
	request, decisions := addTargetFlags(cmd), addDecisionFlags(cmd)
	return func() (messages.HandbackRequest, error) {
		chosen, err := decisions()
		if err != nil {
			return messages.HandbackRequest{}, err
		}
		req, err := request()
		req.Topics, req.CopyACLs, req.Decisions = messages.ParseList(*topics), *copyACLs, chosen
		return req, err
	}
}

// addTargetFlags defines the options that a handback and a target share. The returned function builds
// their request.
func addTargetFlags(cmd *cobra.Command) func() (messages.HandbackRequest, error) {
	var req messages.HandbackRequest
	fs := cmd.Flags()
	settings := addTargetSettingsFlags(cmd)
	throttle := fs.String("throttle", "0", "limit the copy to this many `BYTES` per second, e.g. 50MiB; 0 means unlimited")
	fs.Int16Var(&req.ReplicationFactor, "replication-factor", 0, "replicas of the topics that are created on the target (default: chosen by the plan)")
	return func() (messages.HandbackRequest, error) {
		rate, err := humanize.ParseBytes(*throttle)
		switch {
		case err != nil || rate > math.MaxInt64:
			return req, fmt.Errorf("--throttle %s is not a number of bytes per second, such as 1000000 or 50MiB", *throttle)
		case req.ReplicationFactor < 0:
			return req, errors.New("--replication-factor must be positive")
		}
		req.Config, err = settings()
		req.ThrottleBytes = int64(rate)
		return req, err
	}
}

// addDecisionFlags defines --keep-kagami and --keep-target. The returned function combines them.
func addDecisionFlags(cmd *cobra.Command) func() (messages.HandbackDecisions, error) {
	kagami := cmd.Flags().StringSlice("keep-kagami", nil, "give the target Kagami's side of the differences with these `NAMES` in the plan")
	target := cmd.Flags().StringSlice("keep-target", nil, "keep the target's side of the differences with these `NAMES` in the plan")
	return func() (messages.HandbackDecisions, error) {
		if len(*kagami)+len(*target) == 0 {
			return nil, nil
		}
		decisions := messages.HandbackDecisions{}
		for _, name := range *kagami {
			decisions[name] = messages.KeepKagami
		}
		for _, name := range *target {
			if decisions[name] == messages.KeepKagami {
				return nil, fmt.Errorf("%s is in both --keep-kagami and --keep-target", name)
			}
			decisions[name] = messages.KeepTarget
		}
		return decisions, nil
	}
}

// addHandbackFlags defines the options that all subcommands share, and makes cmd call run. timeout
// is the default of --timeout, or 0 for a subcommand that changes nothing and does not wait.
func addHandbackFlags(cmd *cobra.Command, timeout time.Duration, run func(context.Context, targetcli.Command) (*targetcli.Report, error)) {
	addGuestFlags(cmd, timeout, func(ctx context.Context, _ *client.Client, c targetcli.Command, out guestOutput) error {
		report, err := run(ctx, c)
		if report == nil {
			return err
		}
		return out.print(report, handbackStep(report, out.advice), err)
	})
}

// addGuestFlags does the work of addHandbackFlags that a target's subcommands share.
func addGuestFlags(cmd *cobra.Command, timeout time.Duration, run func(context.Context, *client.Client, targetcli.Command, guestOutput) error) {
	c := targetcli.Command{Clock: clock.Wall{}}
	conn, asJSON := addConnectionFlags(cmd), addJSONFlag(cmd)
	cmd.Flags().StringVar(&c.Mirror, "mirror", "", "the mirror; required if the cluster has several")
	addShowAllFlag(cmd)
	if timeout > 0 {
		addTimeoutFlag(cmd, timeout)
		c.Confirm = addConfirmation(cmd)
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		cl, err := conn.open(cmd.Context())
		if err != nil {
			return err
		}
		defer cl.Close()
		cluster := client.Wrap(cl)
		c.All = showsAll(cmd)
		c.Cluster, c.Log = cluster, cmd.ErrOrStderr()
		if c.Mirror, err = chooseMirror(cmd.Context(), cluster, c.Mirror); err != nil {
			return err
		}
		return run(cmd.Context(), cluster, c, guestOutput{cmd: cmd, advice: conn.forAdvice(), mirror: c.Mirror, asJSON: *asJSON})
	}
}

// guestOutput prints the report of a handback or a target.
type guestOutput struct {
	cmd    *cobra.Command
	advice protection.Connection
	mirror string
	asJSON bool
}

// print also prints the next step, if there is one and the command has not failed with err. It returns the command's error.
func (o guestOutput) print(report fmt.Stringer, step string, err error) error {
	err = withAcceptingCommand(o.cmd, err)
	if o.asJSON {
		return errors.Join(err, printJSON(o.cmd.OutOrStdout(), report))
	}
	printf(o.cmd.OutOrStdout(), "%s", o.advice.Complete(report.String(), o.mirror))
	if err == nil && step != "" {
		printf(o.cmd.ErrOrStderr(), "\n%s\n", step)
	}
	return err
}

// handbackStep says what to do next, if the handback waits for the operator.
func handbackStep(r *targetcli.Report, advice protection.Connection) string {
	failed := slices.ContainsFunc(r.Partitions, func(p messages.HandbackProgress) bool { return p.State == messages.PartitionFailed })
	switch {
	case r.Phase == "" && len(r.Mirrored) == 0 && consentOptions(r.Verdict) != "":
		return "Ready, if you accept the risks. To begin, repeat this command with start " +
			consentOptions(r.Verdict) + " in place of plan."
	case r.Phase == "" && len(r.Mirrored) == 0:
		return "Ready. To begin, repeat this command with start in place of plan."
	case r.Phase == messages.HandbackCopying && r.Problem == "" && !failed:
		return "Once no partition is behind, stop the consumers here, and move the topics:\n  " + advice.Command("handback finish", r.Mirror)
	}
	return ""
}

// chooseMirror returns name, unless it is empty. It then returns the name of the cluster's mirror, and fails unless there is exactly one.
func chooseMirror(ctx context.Context, c *client.Client, name string) (string, error) {
	if name != "" {
		return name, nil
	}
	switch mirrors, err := c.ListClusterMirrors(ctx); {
	case err != nil:
		return "", err
	case len(mirrors) == 0:
		return "", client.ErrNoMirrors
	case len(mirrors) > 1:
		return "", fmt.Errorf("the cluster has %d mirrors, such as %s; choose one with --mirror", len(mirrors), mirrors[0].Name)
	default:
		return mirrors[0].Name, nil
	}
}
