package cli

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"kagami/cmd/internal/kafkacli"
	"kagami/cmd/internal/targetcli"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/messages"
)

func reverseCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reverse",
		Short: "After a move, make the cluster that gave up the topics follow them",
		Args:  noArgs,
		Long: `Show the plan, ask for confirmation, and make the cluster that last gave up the topics follow the one that
has them. That cluster keeps what the two have in common, its other records move to the quarantine, and it gets
only the difference. Writes stay where they are. The way back after a failover is: reverse, switchover, reverse.

The command returns once the change is stored. If it is repeated, it only applies its options, such as --throttle.
An option that does not apply where the topics are is refused.
Before the topics have moved, --dry-run checks whether a reversal would be possible.`,
		Example: "  kagami reverse --target a:9092\n  kagami reverse --target-config a.properties --dry-run\n" +
			"  kagami reverse --throttle 50MiB",
	}
	var options messages.ReverseOptions
	fs := cmd.Flags()
	request, dryRun := addFeedFlags(cmd)
	topics := fs.String("topics", "", "comma-separated topic names or patterns (default: the mirror's topics, and "+
		"those that its patterns select among the ones created on Kagami since a failover)")
	file := fs.String("mirror-config", "", "properties `FILE` with the mirror's connection to its new source "+
		"(default: the one that it had before, or the guest's)")
	fs.StringSliceVar(&options.Exclude, "exclude", nil,
		"neither copy back nor mirror the topics that match these `PATTERNS`")
	fs.BoolVar(&options.NoTarget, "no-target", false,
		"only mirror, with Kagami as the standby, e.g. while the former source is down")
	addTargetCommandFlags(cmd, 5*time.Minute,
		func(ctx context.Context, c targetcli.Command) (*targetcli.Report, error) {
			req, err := request()
			if err == nil && *file != "" {
				options.SourceConfig, err = kafkacli.LoadConnection(*file)
			}
			options.Topics = messages.ParseList(*topics)
			options.Rehearse = *dryRun
			req.Reverse = &options
			switch {
			case err != nil:
				return nil, err
			case fs.Changed("topics") && len(options.Topics) == 0:
				return nil, errors.New("--topics is empty; leave it out to select the mirror's topics")
			case *dryRun:
				return c.Plan(ctx, req)
			}
			return c.Add(ctx, req)
		})
	return cmd
}

// failbackSteps returns the commands that replace a reversal if the source is Kagami, and otherwise none. If this
// cluster needs a login, the source is assumed to need one too.
func failbackSteps(r *targetcli.Report, here protection.Connection) []protection.Step {
	if !r.IsReversal(messages.ReversalFailback) {
		return nil
	}
	topics := cmp.Or(messages.FormatList(protection.ExactPatterns(r.Reversal.Topics)), ".*")
	step := func(purpose, command string, args []string, ifSecured ...string) protection.Step {
		source := protection.Connection{Bootstrap: r.Reversal.Follower}
		if here.CommandConfig != "" {
			source.CommandConfig = "SOURCE.properties"
			args = slices.Concat(args, ifSecured)
			purpose += "; replace the files in capitals with yours"
		}
		line := source.Command(command, "back", args...)
		return protection.Step{Purpose: purpose, Command: line, Cluster: cycle.Source}
	}
	return []protection.Step{
		step("Create a mirror of this cluster on the source, or use the one that it has", "mirror create",
			[]string{"--source", here.Bootstrap}, "--mirror-config", "HERE.properties"),
		step("Copy the new records, and move those that only the source has to its quarantine", "mirror start",
			[]string{"--topics", topics, "--wait"}),
		step("Stop the applications here, and move the topics back", "switchover",
			[]string{"--topics", topics, "--to", "kagami", "--reverse"},
			"--source-config", here.CommandConfig, "--reverse-config", "MIRROR.properties"),
	}
}
