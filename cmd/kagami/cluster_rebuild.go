package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/user"
	"time"

	"github.com/spf13/pflag"

	"kagami/cluster/rebuild"
	"kagami/messages"
)

// runRebuild creates a single-node data directory from the surviving directories of a cluster.
func runRebuild(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	const line = "cluster rebuild --from DIR [--from DIR ...] [--to DIR --execute]"
	fs := pflag.NewFlagSet("cluster rebuild", pflag.ContinueOnError)
	from := fs.StringArray("from", nil, "data directory of a stopped node, which is only read; may be repeated")
	to := fs.String("to", "", "empty directory for the rebuilt node")
	node := fs.Int32("node-id", 0, "node.id of the rebuilt node (default: that of the first --from)")
	execute := fs.Bool("execute", false, "accept the plan and write the directory")
	switch err := parseFlags(fs, line, 0, args, stdout, stderr); {
	case err != nil:
		return err
	case len(*from) == 0:
		return usageError(fs, line, stderr, "specify at least one --from")
	case *execute && *to == "":
		return usageError(fs, line, stderr, "--execute needs --to")
	case *node < 0:
		return usageError(fs, line, stderr, "--node-id must not be negative")
	}
	plan, err := rebuild.NewPlan(ctx, *from)
	if err != nil {
		return err
	}
	if fs.Changed("node-id") {
		plan.Node = messages.NodeID(*node)
	}
	printf(stdout, "%s\n", plan)
	if !*execute {
		printf(stdout, "Nothing was written. To accept this plan, repeat the command with --to DIR --execute.\n")
		return nil
	}
	by := messages.Requester{Principal: fmt.Sprint("OSUser:", os.Getuid()), ClientID: "kagami", RequestID: "cluster-rebuild"}
	if u, err := user.Current(); err == nil {
		by.Principal = "OSUser:" + u.Username
	}
	by.Host, _ = os.Hostname() // the audit record is useful even without a host
	if err := plan.Write(ctx, *to, by, time.Now()); err != nil {
		return err
	}
	printf(stdout, "Rebuilt. Start one node with node.id=%d and log.dirs=%s, without cluster.peers or nats.url. Then add empty nodes.\n", plan.Node, *to)
	return nil
}
