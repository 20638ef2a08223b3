package cli

import (
	"errors"
	"time"

	"github.com/spf13/cobra"

	"kagami/cmd/internal/demo"
)

func demoCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "demo", Short: "Demonstrate mirroring, failover and failback on this machine", Args: noArgs,
		Example: "  kagami demo\n  kagami demo --nodes 3\n  kagami demo --live",
	}
	var o demo.Options
	fs := cmd.Flags()
	fs.StringVar(&o.SourceBootstrap, "source-bootstrap", "",
		"use this Kafka cluster as the source instead of a Kagami node; skips the failback")
	fs.StringVar(&o.SourceCommand, "source-command", "",
		"shell command that runs the broker at --source-bootstrap; the demo then starts, kills and restarts that "+
			"broker, and hands the topics back to it")
	fs.StringVar(&o.TargetBootstrap, "target-bootstrap", "",
		"feed this empty Kafka cluster, and fail over to it instead of to Kagami; the way back needs --source-command")
	fs.DurationVar(&o.Phase, "phase", 6*time.Second, "duration of each load phase")
	fs.IntVar(&o.Rate, "rate", 8000, "1 KiB records to produce per second (1000 with --live)")
	fs.IntVar(&o.Nodes, "nodes", 1, "number of destination nodes; with 3 or more, one is killed while mirroring")
	fs.BoolVar(&o.Keep, "keep", false, "keep the demo's data and logs")
	fs.BoolVar(&o.Live, "live", false, "keep mirroring with traffic until interrupted, and print the console's address")
	fs.BoolVar(&o.Rewind, "rewind", false,
		"delete records and reset a group on the source by mistake, and go back to before that")
	cmd.MarkFlagsMutuallyExclusive("live", "phase")
	cmd.MarkFlagsMutuallyExclusive("live", "rewind", "target-bootstrap")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if o.Live && !fs.Changed("rate") {
			o.Rate = 1000
		}
		if o.Rate < 1 || o.Phase <= 0 {
			return errors.New("--rate and --phase must be above 0")
		}
		if o.SourceCommand != "" && o.SourceBootstrap == "" {
			return errors.New("--source-command requires --source-bootstrap, the address of that broker")
		}
		if o.Nodes != 1 && o.Nodes < 3 {
			return errors.New("--nodes must be 1 or at least 3: two nodes cannot survive the loss of one")
		}
		return demo.Run(cmd.Context(), o, cmd.OutOrStdout(), cmd.ErrOrStderr())
	}
	return cmd
}
