package main

import (
	"context"
	"io"
)

func clusterCommands() []command {
	return []command{
		{"recover", "accept data loss in partitions that have no complete replica", runRecover},
		{"rebalance", "spread replicas evenly over the racks and nodes", runRebalance},
		{"drain", "move all replicas and journal streams off a node", runDrain},
		{"rebuild", "create a node from surviving data directories after the journal is lost", runRebuild},
	}
}

// runCluster dispatches the subcommands of kagami cluster.
func runCluster(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	for _, c := range clusterCommands() {
		if len(args) > 0 && c.name == args[0] {
			return c.run(ctx, args[1:], stdout, stderr)
		}
	}
	w, err := stderr, errUsage
	if len(args) > 0 && (args[0] == "--help" || args[0] == "-h") {
		w, err = stdout, errHelp
	}
	printf(w, "usage: kagami cluster COMMAND [options]\n")
	for _, c := range clusterCommands() {
		printf(w, "  %-10s %s\n", c.name, c.short)
	}
	return err
}
