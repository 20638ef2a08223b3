package cli

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/client/failover"
	"kagami/internal/escape"
)

func waiveCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "waive NAME...",
		Short: "Accept a risk, so that it counts as a note",
		Args:  cobra.MinimumNArgs(1),
		Long: `Accept risks that the applications do not depend on. kagami check prints the name of each risk that can be waived.
A name such as groups-streams covers all present and future risks of that kind, groups-streams:app only one group's,
and 'groups-streams:app-*' those with that prefix.

A waived risk stays in kagami status as a note. The names are stored in the mirror config mirror.checks.waived.`,
		Example: "  kagami waive --mirror dr groups-streams:app\n  kagami waive --mirror dr --revoke " +
			"groups-streams:app",
	}
	conn := addConnectionFlags(cmd)
	fs := cmd.Flags()
	mirror := fs.String("mirror", "", "the mirror; required if the cluster has several")
	revoke := fs.Bool("revoke", false, "remove the waivers instead")
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, names []string) error {
		change := failover.Waive
		done := "Waived"
		if *revoke {
			change = failover.RevokeWaivers
			done = "No longer waived"
		}
		if err := change(cmd.Context(), client.Wrap(cl), *mirror, names); err != nil {
			return err
		}
		printf(cmd.OutOrStdout(), "%s: %s\n", done, escape.OneLine(strings.Join(names, ", ")))
		return nil
	})
	return cmd
}
