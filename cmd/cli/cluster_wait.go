package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"kagami/cmd/internal/progress"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/internal/plural"
	"kagami/messages"
)

func waitCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "wait", Short: "Wait until every node is live and has caught up, so that one can be restarted",
		Args:    noArgs,
		Example: "  systemctl restart kagami && kagami cluster wait",
	}
	var at adminOptions
	at.registerFlags(cmd, "admin address of the node that was restarted last")
	addTimeoutFlag(cmd, 30*time.Minute)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c, err := at.connect(cmd)
		if err != nil {
			return err
		}
		ctx := cmd.Context()
		meter := progress.New(cmd.ErrOrStderr())
		defer meter.Clear()
		var problem error
		for {
			nodes, err := checkNodes(ctx, c)
			if err == nil {
				meter.Clear()
				all := fmt.Sprintf("All %d nodes are live and have", nodes)
				printf(cmd.OutOrStdout(), "%s caught up.\n", plural.Word(nodes, "The only node is live and has", all))
				return nil
			}
			if ctx.Err() == nil || problem == nil {
				problem = err
			}
			meter.Show("Waiting: "+problem.Error(), -1, "")
			if (clock.Wall{}).Sleep(ctx, pollInterval) != nil {
				return fmt.Errorf("gave up waiting: %w", problem)
			}
		}
	}
	return cmd
}

// checkNodes returns the number of nodes if all of them are live and caught up. Otherwise it
// returns an error that says what is not ready.
func checkNodes(ctx context.Context, c *adminClient) (int, error) {
	if _, err := c.get(ctx, "/readyz"); err != nil {
		return 0, err
	}
	body, err := c.get(ctx, "/api/nodes?quarantine=true")
	if err != nil {
		return 0, err
	}
	var nodes []struct {
		Node messages.NodeID
		Live bool
		// Behind counts the node's out-of-sync replicas, and JournalLag is how far the node trails
		// the replication journal. Each is -1 if unknown.
		Behind, JournalLag int64
		MissingEntries     int // of the quarantine
	}
	if err := json.Unmarshal(body, &nodes); err != nil || len(nodes) == 0 {
		return 0, errors.Join(errors.New("the response lists no nodes"), err)
	}
	for _, n := range nodes {
		switch {
		case !n.Live:
			return 0, fmt.Errorf("node %d is not live", n.Node)
		case len(nodes) == 1: // a single node has no peers to catch up with
		case n.JournalLag < 0:
			return 0, fmt.Errorf("node %d is still copying the journal", n.Node)
		case n.Behind != 0:
			return 0, fmt.Errorf("node %d has replicas that are out of sync", n.Node)
		case n.MissingEntries > 0:
			return 0, errors.New(protection.MissingEntries(n.Node, n.MissingEntries))
		}
	}
	return len(nodes), nil
}
