package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"kagami/client"
	"kagami/internal/config"
	"kagami/internal/escape"
	"kagami/internal/mirrorfile"
	"kagami/internal/protection"
	"kagami/messages"
)

func applyCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "apply -f FILE", Short: "Create and update mirrors from a file", Args: noArgs,
		Long: `Create and update the mirrors that a YAML file declares:

  mirrors:
    dr:
      topics: ['orders.*']
      config:
        bootstrap.servers: kafka:9092

The command is safe to repeat at any time. It starts only topics that do not exist on this cluster,
and never stops, resumes, truncates or deletes one. Mirrors that the file omits are not changed.`,
		Example: "  kagami apply -f mirrors.yaml --dry-run\n  kagami apply -f mirrors.yaml",
	}
	conn, asJSON := addConnectionFlags(cmd), addJSONFlag(cmd)
	path := cmd.Flags().StringP("file", "f", "", "YAML `FILE` with the mirrors, or - for standard input (required)")
	dryRun := cmd.Flags().Bool("dry-run", false, "change nothing, and show what would change")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		mirrors, configs, err := readMirrorsFile(cmd, *path)
		if err != nil {
			return err
		}
		cl, err := conn.open(cmd.Context())
		if err != nil {
			return err
		}
		defer cl.Close()
		var errs []error
		for i, m := range mirrors {
			result, err := client.Wrap(cl).ApplyClusterMirror(cmd.Context(), m.Name, configs[i], *dryRun)
			if err == nil {
				result.Notes = append(result.Notes, selectionNotes(cmd.Context(), client.Wrap(cl), m.Name, configs[i])...)
			}
			switch {
			case err != nil:
				errs = append(errs, fmt.Errorf("mirror %s: %w", m.Name, err))
			case *asJSON:
				errs = append(errs, printJSON(cmd.OutOrStdout(), appliedMirror{m.Name, *dryRun, result}))
			default:
				appliedMirror{m.Name, *dryRun, result}.print(cmd.OutOrStdout())
			}
		}
		return errors.Join(errs...)
	}
	return cmd
}

// selectionTimeout limits how long a source that does not respond delays "kagami apply".
const selectionTimeout = 8 * time.Second

// selectionNotes says which of a declaration's topics the source lacks or denies. It returns nothing if that cannot be
// found out, because the status reports the same later.
func selectionNotes(ctx context.Context, c *client.Client, mirror string, declared map[string]*string) (notes []string) {
	check := messages.SourceCheck{Mirror: mirror, Configs: map[string]string{}}
	for key, value := range declared {
		if value == nil { // a secret that only the cluster has
			check.Configs = nil
			break
		}
		check.Configs[key] = *value
	}
	if include := declared[config.MirrorTopicsInclude]; include != nil {
		check.Topics = messages.ParseList(*include)
	}
	if len(check.Topics) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, selectionTimeout)
	defer cancel()
	findings, _ := c.CheckMirrorSource(ctx, check)
	for _, f := range findings {
		if slices.Contains([]protection.Kind{protection.KindMissing, protection.KindUnusedPattern, protection.KindDenied}, protection.Kind(f.Kind)) {
			notes = append(notes, f.Message)
		}
	}
	return notes
}

// readMirrorsFile returns the declared mirrors and, in the same order, their configs.
func readMirrorsFile(cmd *cobra.Command, path string) (mirrors []mirrorfile.Mirror, configs []map[string]*string, err error) {
	switch path {
	case "":
		err = errors.New("--file must be specified")
	case "-":
		mirrors, err = mirrorfile.Read("stdin", cmd.InOrStdin())
	default:
		f, openErr := os.Open(path) // it may be a pipe, as with a shell's process substitution
		if openErr != nil {
			return nil, nil, openErr
		}
		defer func() { _ = f.Close() }()
		mirrors, err = mirrorfile.Read(path, f)
	}
	for _, m := range mirrors {
		resolved, resolveErr := m.Resolve()
		configs, err = append(configs, resolved), errors.Join(err, resolveErr)
	}
	return mirrors, configs, err
}

type appliedMirror struct {
	Mirror string `json:"mirror"`
	DryRun bool   `json:"dryRun"`
	messages.AppliedMirror
}

func (a appliedMirror) print(w io.Writer) {
	outcome := "updated"
	if a.Created {
		outcome = "created"
	}
	if len(a.Changes) == 0 {
		outcome = "unchanged"
	} else if a.DryRun {
		outcome = "would be " + outcome
	}
	printf(w, "mirror %s: %s\n", a.Mirror, outcome)
	for _, c := range a.Changes {
		if c.Old != nil {
			printf(w, "- %s: %s\n", c.Name, escape.OneLine(*c.Old))
		}
		if c.New != nil {
			printf(w, "+ %s: %s\n", c.Name, escape.OneLine(*c.New))
		}
	}
	for _, note := range a.Notes {
		printf(w, "Note: %s.\n", escape.OneLine(note))
	}
}
