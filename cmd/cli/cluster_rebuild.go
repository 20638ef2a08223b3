package cli

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"time"

	"github.com/spf13/cobra"

	"kagami/cluster/rebuild"
	"kagami/messages"
)

func rebuildCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "rebuild --from DIR...", Short: "Create a node from surviving data directories after the journal is lost", Args: noArgs,
		Example: "  kagami cluster rebuild --from node1 --from node2\n  kagami cluster rebuild --from node1 --from node2 --to rebuilt --execute",
	}
	fs := cmd.Flags()
	from := fs.StringArray("from", nil, "data directory of a stopped node, which is only read; may be repeated")
	to := fs.String("to", "", "empty directory for the rebuilt node")
	node := fs.Int32("node-id", 0, "node.id of the rebuilt node (default: that of the first --from)")
	execute := fs.Bool("execute", false, "accept the plan and write the directory")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case len(*from) == 0:
			return errors.New("specify at least one --from")
		case *execute && *to == "":
			return errors.New("--execute needs --to")
		case *node < 0:
			return errors.New("--node-id must not be negative")
		}
		plan, err := rebuild.NewPlan(cmd.Context(), *from)
		if err != nil {
			return err
		}
		if fs.Changed("node-id") {
			plan.Node = messages.NodeID(*node)
		}
		stdout := cmd.OutOrStdout()
		printf(stdout, "%s\n", plan)
		if !*execute {
			printf(stdout, "Nothing was written. To accept this plan, repeat the command with --to DIR --execute.\n")
			return nil
		}
		by := messages.Requester{Principal: fmt.Sprint("OSUser:", os.Getuid()), ClientID: "kagami", RequestID: "cluster-rebuild"}
		if u, err := user.Current(); err == nil {
			by.Principal = "OSUser:" + u.Username
		}
		// Ignore an error, because the host name is an optional detail of the audit record.
		by.Host, _ = os.Hostname()
		if err := plan.Write(cmd.Context(), *to, by, time.Now()); err != nil {
			return err
		}
		printf(stdout, "Rebuilt. Start a node with node.id=%d and log.dirs=%s, and the other nodes with empty directories.\n", plan.Node, *to)
		return nil
	}
	return cmd
}
