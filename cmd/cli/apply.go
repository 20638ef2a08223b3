package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/escape"
	"kagami/internal/mirrorfile"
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
	conn := addConnectionFlags(cmd)
	asJSON := addJSONFlag(cmd)
	path := cmd.Flags().StringP("file", "f", "", "YAML `FILE` with the mirrors, or - for standard input (required)")
	dryRun := cmd.Flags().Bool("dry-run", false, "change nothing, and show what would change")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		mirrors, err := readMirrorsFile(cmd, *path)
		if err != nil {
			return err
		}
		cl, err := conn.open(cmd.Context())
		if err != nil {
			return err
		}
		defer cl.Close()
		var errs []error
		for _, m := range mirrors {
			applied, err := m.apply(cmd.Context(), client.Wrap(cl), *dryRun)
			if err != nil {
				errs = append(errs, fmt.Errorf("mirror %s: %w", m.name, err))
			}
			switch {
			case applied == nil:
			case *asJSON:
				errs = append(errs, printJSON(cmd.OutOrStdout(), applied))
			default:
				applied.print(cmd.OutOrStdout())
			}
		}
		return errors.Join(errs...)
	}
	return cmd
}

// declaredMirror is a mirror of the file, with the values that it refers to.
type declaredMirror struct {
	name    string
	configs map[string]*string
	target  *messages.TargetRequest // nil if there is none
}

// apply also returns a result together with an error if only the target has failed.
func (m declaredMirror) apply(ctx context.Context, c *client.Client, dryRun bool) (*appliedMirror, error) {
	result, err := c.ApplyClusterMirror(ctx, m.name, m.configs, dryRun)
	if err != nil {
		return nil, err
	}
	applied := &appliedMirror{Mirror: m.name, DryRun: dryRun, AppliedMirror: result}
	applied.Notes = append(applied.Notes, selectionNotes(ctx, c, m.name, m.configs)...)
	switch {
	case m.target == nil:
	case dryRun && result.Created:
		applied.Notes = append(applied.Notes, "the target cannot be checked before the mirror exists")
		err = c.AuthorizeCluster(ctx, messages.ACLAlter)
	default:
		applied.Target, err = m.applyTarget(ctx, c, dryRun)
	}
	return applied, err
}

// topicsPatience is how long "kagami apply" waits for a mirror's first topics, without which its target cannot be
// checked.
const topicsPatience = 30 * time.Second

func (m declaredMirror) applyTarget(
	ctx context.Context, c *client.Client, dryRun bool,
) (mirrorfile.TargetOutcome, error) {
	handle := func(ctx context.Context, request messages.TargetRequest) (messages.TargetReport, error) {
		report, err := c.Target(ctx, request)
		if errors.Is(err, kerr.ResourceNotFound) && request.Action == messages.TargetStatus {
			err = messages.ErrResourceNotFound
		}
		return report, err
	}
	wall := clock.Wall{}
	for deadline := wall.Now().Add(topicsPatience); ; {
		outcome, err := mirrorfile.ApplyTarget(ctx, handle, *m.target, dryRun)
		awaitsTopics := errors.Is(err, kerr.UnknownTopicOrPartition) && !dryRun
		if !awaitsTopics || wall.Now().After(deadline) || wall.Sleep(ctx, time.Second) != nil {
			return outcome, err
		}
	}
}

// selectionTimeout limits how long a source that does not respond delays "kagami apply".
const selectionTimeout = 8 * time.Second

// selectionNotes says which of a declaration's topics the source lacks or denies. It returns nothing if that cannot be
// found out, because the status reports the same later.
func selectionNotes(
	ctx context.Context, c *client.Client, mirror string, declared map[string]*string,
) (notes []string) {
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
		kind := protection.Kind(f.Kind)
		if kind == protection.KindMissing || kind == protection.KindUnusedPattern || kind == protection.KindDenied {
			notes = append(notes, f.Message)
		}
	}
	return notes
}

func readMirrorsFile(cmd *cobra.Command, path string) (declared []declaredMirror, err error) {
	var mirrors []mirrorfile.Mirror
	switch path {
	case "":
		err = errors.New("--file must be specified")
	case "-":
		mirrors, err = mirrorfile.Read("stdin", cmd.InOrStdin())
	default:
		f, openErr := os.Open(path) // it may be a pipe, as with a shell's process substitution
		if openErr != nil {
			return nil, openErr
		}
		defer func() { _ = f.Close() }()
		mirrors, err = mirrorfile.Read(path, f)
	}
	for _, m := range mirrors {
		configs, configsErr := m.Resolve()
		target, targetErr := m.ResolveTarget()
		declared = append(declared, declaredMirror{m.Name, configs, target})
		err = errors.Join(err, configsErr, targetErr)
	}
	return declared, err
}

type appliedMirror struct {
	Mirror string `json:"mirror"`
	DryRun bool   `json:"dryRun"`
	messages.AppliedMirror
	Target mirrorfile.TargetOutcome `json:"target,omitempty"`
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
	switch {
	case a.Target == mirrorfile.TargetEnded:
		printf(w, "Note: the target was removed or has taken over, so only kagami target add adds it again.\n")
	case a.Target == mirrorfile.TargetReversed:
		printf(w, "Note: the mirror is reversed, so the declared target is its source, and stays so until the next "+
			"kagami reverse.\n")
	case a.DryRun && (a.Target == mirrorfile.TargetAdded || a.Target == mirrorfile.TargetUpdated):
		printf(w, "target of mirror %s: would be %s\n", a.Mirror, a.Target)
	case a.Target != "":
		printf(w, "target of mirror %s: %s\n", a.Mirror, a.Target)
	}
	for _, note := range a.Notes {
		printf(w, "Note: %s.\n", escape.OneLine(note))
	}
}
