package cli

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"kagami/cmd/internal/handback"
	"kagami/cmd/internal/kafkacli"
	"kagami/internal/clock"
)

func targetCommand() *cobra.Command {
	return parentCommand("target", "Feed an unmodified Apache Kafka, which a failover makes writable instead of Kagami",
		targetAddCommand(), targetRemoveCommand(), targetPromoteCommand())
}

func targetAddCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add", Short: "Start to copy a mirror's topics into Apache Kafka, with the same offsets", Args: noArgs,
		Long: `Show the plan, ask for confirmation, and start to feed the target. Its topics are locked until kagami switchover
or kagami failover makes them writable. kagami status shows how far it is behind. If the mirror has its target
already, the command replaces its settings, such as a password, and --throttle changes the throttle.`,
		Example: "  kagami target add --target-config target.properties --dry-run",
	}
	request := addTargetFlags(cmd)
	acceptRisks := cmd.Flags().Bool("accept-risks", false, "start although the plan lists risks")
	dryRun := cmd.Flags().Bool("dry-run", false, "show the plan, and change nothing")
	addHandbackFlags(cmd, 5*time.Minute, func(ctx context.Context, c handback.Command) (*handback.Report, error) {
		req, err := request()
		if err != nil {
			return nil, err
		}
		req.AcceptRisks, c.Standing = *acceptRisks, true
		if *dryRun {
			return c.Plan(ctx, req)
		}
		return c.AddTarget(ctx, req, cmd.Flags().Changed("throttle"))
	})
	return cmd
}

func targetRemoveCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "remove", Short: "Stop feeding the target, and leave its topics readable and locked", Args: noArgs,
		Long:    "Return the partitions to the target's brokers and unregister the guest. A failover then makes the topics writable on Kagami.",
		Example: "  kagami target remove",
	}
	force := cmd.Flags().Bool("force", false, "end at once without cleaning up the target, e.g. because the target is lost")
	addHandbackFlags(cmd, 5*time.Minute, func(ctx context.Context, c handback.Command) (*handback.Report, error) {
		c.Standing = true
		return c.Abort(ctx, *force)
	})
	return cmd
}

func targetPromoteCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "promote", Short: "Make the target writable when both the source and Kagami are lost", Args: noArgs,
		Long: `Unregister the guest, abort the open transactions and unlock the target's topics. The command connects only to the
target, and can be repeated. If Kagami is running, use kagami failover instead, which loses less.`,
		Example: "  kagami target promote --target-config target.properties",
	}
	p := handback.Promotion{Clock: clock.Wall{}, Confirm: addConfirmation(cmd)}
	file := cmd.Flags().String("target-config", "", "properties `FILE` with the settings for the target (required)")
	cmd.Flags().BoolVar(&p.AcceptDataLoss, "accept-data-loss", false, "elect the longest log of each partition that has no replica in sync")
	asJSON := addJSONFlag(cmd)
	addTimeoutFlag(cmd, 5*time.Minute)
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		if *file == "" {
			return errors.New("name the target's settings with --target-config")
		}
		p.Log = cmd.ErrOrStderr()
		p.Settings, err = kafkacli.LoadProperties(*file)
		if err != nil {
			return err
		}
		result, err := p.Run(cmd.Context())
		switch {
		case err != nil:
			return err
		case *asJSON:
			return printJSON(cmd.OutOrStdout(), result)
		}
		printf(cmd.OutOrStdout(), "%s", result)
		return nil
	}
	return cmd
}
