package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"kagami/client"
	"kagami/client/failover"
	"kagami/internal/escape"
	"kagami/internal/plural"
)

// undoFailover runs and prints kagami failover --undo.
func undoFailover(
	ctx context.Context, cmd *cobra.Command, dst *client.Client, o failover.Options, confirm func(string) error,
) error {
	o.Confirm = func(p failover.Plan) error {
		return confirm(fmt.Sprintf("Make %s read-only on the standby, and mirror %s from %s again?",
			plural.Count(len(p.Topics), "topic"), plural.Word(len(p.Topics), "it", "them"),
			escape.OneLine(p.Status.Source)))
	}
	undo := failover.Undo
	if isSet(cmd, "dry-run") {
		undo = failover.PreviewUndo
	}
	r, err := undo(ctx, dst, o)
	if err != nil {
		return err
	}
	w := cmd.OutOrStdout()
	what := plural.Count(len(r.Topics), "topic") + " from " + escape.OneLine(r.Source)
	switch {
	case isSet(cmd, "json"):
		return printJSON(w, r)
	case len(r.Topics) == 0:
		printf(w, "No failover is left to undo, so nothing was changed.\n")
	case r.DryRun:
		printf(w, "Nothing was changed. The standby has taken no writes, so an undo would mirror %s again.\n", what)
	default:
		printf(w, "The failover is undone. Mirror %s copies %s again.\n", r.Mirror, what)
		printf(w, "%s\n", completeCommands(cmd, "To wait until it is protected, run kagami status --wait 10m"))
	}
	return nil
}
