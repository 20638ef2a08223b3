package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"kagami/internal/security/secrets"
)

func secretsCommand() *cobra.Command {
	return parentCommand("secrets", "Manage the keys that encrypt stored credentials", &cobra.Command{
		Use: "new-key", Short: "Print a new encryption key", Args: noArgs,
		Example: "  (umask 077; kagami secrets new-key > secrets.key)",
		RunE: func(cmd *cobra.Command, _ []string) error {
			key, err := secrets.NewKey()
			if err != nil {
				return err
			}
			_, err = fmt.Fprintln(cmd.OutOrStdout(), key)
			return err
		},
	})
}
