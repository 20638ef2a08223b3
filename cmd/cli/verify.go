package cli

import (
	"errors"
	"time"

	"github.com/spf13/cobra"

	"kagami/cmd/internal/progress"
	"kagami/cmd/internal/verify"
)

func verifyCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "verify", Short: "Compare a mirror's topics with their source", Args: noArgs,
		Long: `Compare a mirror's topics with their source, without changing either side.
The exit code is 0 if they match, 1 if they differ, and 2 if they could not be compared.`,
		Example:     "  kagami verify\n  kagami verify --mirror dr --topics orders --deep",
		Annotations: map[string]string{inconclusiveOnError: ""},
	}
	var o verify.Options
	conn := addConnectionFlags(cmd)
	asJSON := addJSONFlag(cmd)
	fs := cmd.Flags()
	fs.StringVar(&o.Mirror, "mirror", "", "the mirror; required if the cluster has several")
	fs.StringVar(&o.SourceConfig, "source-config", "",
		"properties `FILE` with which to connect to the source directly, instead of with the cluster's credentials")
	fs.StringVar(&o.Topics, "topics", ".*", "comma-separated topic names or patterns")
	fs.BoolVar(&o.Deep, "deep", false, "compare every byte, not only headers and checksums")
	addShowAllFlag(cmd)
	addTimeoutFlag(cmd, time.Hour)
	cmd.RunE = func(cmd *cobra.Command, _ []string) (err error) {
		if o.Mirror, err = conn.chooseMirror(cmd.Context(), o.Mirror); err != nil {
			return err
		}
		o.Bootstrap = conn.Bootstrap
		o.CommandConfig = conn.CommandConfig
		o.JSON = *asJSON
		o.All = showsAll(cmd)
		o.Notes = cmd.ErrOrStderr()
		if progress.IsTerminal(cmd.ErrOrStderr()) {
			o.Meter = progress.New(cmd.ErrOrStderr())
		}
		err = verify.Run(cmd.Context(), o, cmd.OutOrStdout())
		if errors.Is(err, verify.ErrDifferent) {
			return exitError(exitFailed)
		}
		return err
	}
	return cmd
}
