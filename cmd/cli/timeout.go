package cli

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"kagami/client"
	"kagami/cmd/internal/deadline"
)

const (
	defaultTimeout = time.Minute
	// noTimeout is the default of commands whose duration depends on the amount of data. Each of their
	// requests still has a limit.
	noTimeout time.Duration = 0
)

// addTimeoutFlag defines --timeout for a command that needs another default than defaultTimeout.
// enforceTimeouts applies it.
func addTimeoutFlag(cmd *cobra.Command, timeout time.Duration) *time.Duration {
	return cmd.Flags().Duration("timeout", timeout, "give up after this long in total")
}

// enforceTimeouts gives --timeout to each command below cmd that connects to a cluster, and runs the
// command under that deadline, as one invocation for the audit trail.
func enforceTimeouts(cmd *cobra.Command) {
	for _, child := range cmd.Commands() {
		enforceTimeouts(child)
	}
	if cmd.HasSubCommands() || (cmd.Flag("bootstrap-server") == nil && cmd.Flag("timeout") == nil) {
		return
	}
	if cmd.Flag("timeout") == nil {
		addTimeoutFlag(cmd, defaultTimeout)
	}
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		timeout, err := cmd.Flags().GetDuration("timeout")
		if err != nil || (timeout <= 0 && cmd.Flags().Changed("timeout")) {
			return errors.New("--timeout must be positive")
		}
		return deadline.Run(cmd.Context(), timeout, func(ctx context.Context) error {
			cmd.SetContext(client.WithInvocation(ctx, invocationOf(cmd)))
			return run(cmd, args)
		})
	}
}
