package cli

import (
	"github.com/spf13/cobra"

	"kagami/cmd/internal/audit"
	"kagami/internal/clock"
)

func auditCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "audit", Short: "Show the history of a mirror and who requested each change", Args: noArgs,
		Example: "  kagami audit\n  kagami audit --mirror dr --events --json\n  kagami audit --mirror dr --at " +
			"2026-03-01T12:00:00Z",
	}
	o := audit.Options{Clock: clock.Wall{}}
	conn := addConnectionFlags(cmd)
	asJSON := addJSONFlag(cmd)
	fs := cmd.Flags()
	fs.StringVar(&o.Mirror, "mirror", "", "the mirror; required with --data, or unless the cluster has exactly one")
	fs.StringVar(&o.Data, "data", "",
		"read this data directory (a node's log.dirs) instead of a cluster; safe while the node runs")
	fs.StringVar(&o.At, "at", "", "instead of the history, print the state at "+timeUsage)
	fs.BoolVar(&o.Events, "events", false, "print every event instead of folding them into incidents")
	fs.BoolVar(&o.Follow, "follow", false, "keep printing new events until interrupted; implies --events")
	addTimeoutFlag(cmd, noTimeout)
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		if o.Data == "" {
			if o.Mirror, err = conn.chooseMirror(cmd.Context(), o.Mirror); err != nil {
				return err
			}
		}
		o.Out = cmd.OutOrStdout()
		o.Err = cmd.ErrOrStderr()
		o.JSON = *asJSON
		if o.Data == "" || fs.Changed("bootstrap-server") { // --data overrides the environment
			o.Bootstrap = conn.Bootstrap
		}
		if o.Data == "" || fs.Changed("command-config") {
			o.CommandConfig = conn.CommandConfig
		}
		return audit.Run(cmd.Context(), o)
	}
	return cmd
}
