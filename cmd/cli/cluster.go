package cli

import (
	"errors"
	"strconv"

	"github.com/spf13/cobra"

	"kagami/client"
	"kagami/cmd/internal/rebalance"
	"kagami/cmd/internal/status"
	"kagami/messages"
)

func clusterCommand() *cobra.Command {
	return parentCommand("cluster", "Maintain or recover a cluster of several nodes",
		waitCommand(), recoverCommand(), rebuildCommand(), moveCommand(), unregisterCommand(), mirroringCommand(),
		movingReplicas(&cobra.Command{
			Use: "rebalance", Short: "Spread replicas evenly over the racks and nodes", Args: noArgs,
			Example: "  kagami cluster rebalance --dry-run",
		}),
		movingReplicas(&cobra.Command{
			Use: "drain NODE", Short: "Move all replicas and journal streams off a node",
			Args:    oneArg("the ID of the node to drain"),
			Example: "  kagami cluster drain 4 --throttle 50000000",
		}))
}

// movingReplicas adds the flags and the run function that "cluster rebalance" and "cluster drain"
// share, and returns cmd. A positional argument, if present, is the ID of the node to drain.
func movingReplicas(cmd *cobra.Command) *cobra.Command {
	o := rebalance.Options{Drain: messages.NoNode}
	conn := addConnectionFlags(cmd)
	fs := cmd.Flags()
	fs.Int64Var(&o.Throttle, "throttle", 0, "bytes per second that each node may copy")
	fs.BoolVar(&o.DryRun, "dry-run", false, "print the moves without starting them")
	addTimeoutFlag(cmd, noTimeout)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if fs.Changed("throttle") && o.Throttle <= 0 {
			return errors.New("--throttle must be positive")
		}
		if len(args) > 0 {
			id, err := strconv.ParseUint(args[0], 10, 31)
			if err != nil {
				return errors.New("specify the ID of the node to drain")
			}
			o.Drain = messages.NodeID(id)
		}
		cl, err := conn.open(cmd.Context())
		if err != nil {
			return err
		}
		defer cl.Close()
		o.Out = cmd.OutOrStdout()
		if err := rebalance.Run(cmd.Context(), cl, o); err != nil {
			return status.WithDiskWarnings(cmd.Context(), client.Wrap(cl), err)
		}
		return nil
	}
	return cmd
}
