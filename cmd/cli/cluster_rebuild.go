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
		Use: "rebuild --from DIR...", Short: "Create a node from surviving data directories after the journal is lost",
		Args: noArgs,
		Example: "  kagami cluster rebuild --from node1 --from node2\n  kagami cluster rebuild --from node1 --from " +
			"node2 --to rebuilt --execute",
	}
	fs := cmd.Flags()
	from := fs.StringArray("from", nil, "data directory of a stopped node, which is only read; may be repeated")
	to := fs.String("to", "", "empty directory for the rebuilt node")
	replace := fs.Bool("replace", false,
		"instead of --to, put the result in the place of the first --from, which is kept under another name")
	node := fs.Int32("node-id", 0, "node.id of the rebuilt node (default: that of the first --from)")
	execute := fs.Bool("execute", false, "accept the plan and write the directory")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case len(*from) == 0:
			return errors.New("specify at least one --from")
		case *replace && *to != "":
			return errors.New("--to and --replace exclude each other")
		case *execute && *to == "" && !*replace:
			return errors.New("--execute needs --to or --replace")
		case *node < 0:
			return errors.New("--node-id must not be negative")
		}
		stdout := cmd.OutOrStdout()
		if *execute && *replace {
			if rebuilt, err := rebuild.FinishReplace((*from)[0]); err != nil {
				return err
			} else if rebuilt {
				printf(stdout, "%s has been rebuilt already. Start its node, and the other nodes with empty "+
					"directories.\n", (*from)[0])
				return nil
			}
		}
		plan, err := rebuild.NewPlan(cmd.Context(), *from)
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
		dir := *to
		if *replace {
			kept, err := plan.Replace(cmd.Context(), localRequester(), time.Now())
			if err != nil {
				return err
			}
			dir = (*from)[0]
			printf(stdout, "The surviving directory is now %s.\n", kept)
		} else if err := plan.Write(cmd.Context(), dir, localRequester(), time.Now()); err != nil {
			return err
		}
		printf(stdout, "Rebuilt. Start a node with node.id=%d and log.dirs=%s, and the other nodes with empty "+
			"directories.\n", plan.Node, dir)
		return nil
	}
	return cmd
}

// localRequester identifies the user of the operating system in the audit record of a rebuild.
func localRequester() messages.Requester {
	by := messages.Requester{
		Principal: fmt.Sprint("OSUser:", os.Getuid()),
		ClientID:  "kagami",
		RequestID: "cluster-rebuild",
	}
	if u, err := user.Current(); err == nil {
		by.Principal = "OSUser:" + u.Username
	}
	by.Host, _ = os.Hostname() // the host name is an optional detail
	return by
}
