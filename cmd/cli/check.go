package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"kagami/client"
	"kagami/cmd/internal/kafkacli"
	"kagami/cmd/internal/screen"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/internal/escape"
	"kagami/internal/plural"
	"kagami/messages"
)

const defaultMirrorName = "dr"

// mirrorOptions holds the options that describe a mirror and its source.
type mirrorOptions struct {
	name, source, configFile, topics string
	sourceFlag                       string // the option that sets source; empty means "source"
}

// addMirrorOptions defines the flags that describe a mirror. sourceFlag and sourceUsage are the
// name and help text of the flag for the source's address.
func addMirrorOptions(cmd *cobra.Command, sourceFlag, sourceUsage string) *mirrorOptions {
	o := &mirrorOptions{sourceFlag: sourceFlag}
	fs := cmd.Flags()
	fs.StringVar(&o.source, sourceFlag, "", sourceUsage)
	fs.StringVar(&o.name, "mirror", defaultMirrorName, "`NAME` of the mirror")
	fs.StringVar(&o.configFile, "mirror-config", "",
		"properties `FILE` with the mirror's settings, such as TLS and SASL for the source")
	fs.StringVar(&o.topics, "topics", "", "comma-separated topic names or `PATTERNS` (default: all topics)")
	return o
}

// configs returns the mirror's configs, or nil if the options name no source. It writes notes about
// the file to w.
func (o *mirrorOptions) configs(w io.Writer) (configs map[string]string, err error) {
	if o.source == "" && o.configFile == "" {
		return nil, nil //nolint:nilnil // Both options are optional.
	}
	if err := fetch.CheckAddresses("--"+cmp.Or(o.sourceFlag, "source"), o.source); err != nil {
		return nil, err
	}
	configs = map[string]string{}
	if o.configFile != "" {
		if configs, err = kafkacli.LoadMirrorConfig(o.configFile, w); err != nil {
			return nil, err
		}
	}
	if o.source != "" {
		configs[config.BootstrapServers] = o.source
	}
	if len(configs) == 0 {
		return nil, fmt.Errorf("%s is empty: set %s in it", o.configFile, config.BootstrapServers)
	}
	return configs, nil
}

func checkCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "check", Short: "Run the checks that decide whether applications would survive a failover", Args: noArgs,
		Long: `Run the checks behind kagami status now, and print every result with its fix.
Every node also tests each source broker, TLS, the credentials and its disk space.

With --source, --mirror-config or --topics, the results are those that such a mirror would have. It need not exist,
and nothing is changed. The exit code is 1 if a check fails or could not run.`,
		Example: `  kagami check --source kafka:9092 --topics 'orders.*'
  kagami check --mirror-config dr.properties
  kagami check`,
	}
	conn := addConnectionFlags(cmd)
	asJSON := addJSONFlag(cmd)
	o := addMirrorOptions(cmd, "source", "`HOST:PORT` of a source to test")
	cmd.Flag("mirror").Usage = "`NAME` of the mirror; required if the cluster has several and no source is given"
	cmd.Flag("mirror").DefValue = ""
	o.name = ""
	fromEnvironment(cmd, "mirror")
	addShowAllFlag(cmd)
	addTimeoutFlag(cmd, 2*time.Minute)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		configs, err := o.configs(cmd.ErrOrStderr())
		if err != nil {
			return err
		}
		cl, err := conn.open(cmd.Context())
		if err != nil {
			return err
		}
		defer cl.Close()
		if o.name, err = mirrorToCheck(cmd.Context(), client.Wrap(cl), o.name, configs); err != nil {
			return err
		}
		findings, err := client.Wrap(cl).CheckMirrorSource(cmd.Context(), messages.SourceCheck{
			Mirror:  o.name,
			Configs: configs,
			Topics:  messages.ParseList(o.topics),
		})
		if errors.Is(err, messages.ErrUnknownMirror) {
			return fmt.Errorf("%w; name an existing mirror with --mirror, or a source with --source or --mirror-config",
				err)
		} else if err != nil {
			return err
		}
		for i, f := range findings {
			findings[i].Message = completeCommands(cmd, f.Message)
			findings[i].Fix = completeCommands(cmd, f.Fix)
		}
		passed := !slices.ContainsFunc(findings, func(f client.Finding) bool {
			return f.Status == messages.CheckFailed || f.Status == messages.CheckNotRun
		})
		if *asJSON {
			err = printJSON(cmd.OutOrStdout(), map[string]any{"passed": passed, "findings": findings})
		} else {
			printFindings(cmd.OutOrStdout(), findings, showsAll(cmd))
		}
		if err == nil && !passed {
			return exitError(exitFailed)
		}
		return err
	}
	return cmd
}

// mirrorToCheck returns the name under which a check runs. Settings of a source are tested as those of its only mirror,
// if it has one.
func mirrorToCheck(ctx context.Context, c *client.Client, name string, configs map[string]string) (string, error) {
	if name != "" || configs == nil {
		name, err := chooseMirror(ctx, c, name)
		if errors.Is(err, client.ErrNoMirrors) {
			err = fmt.Errorf("%w; or name a source with --source or --mirror-config", err)
		}
		return name, err
	}
	listed, _ := c.ListClusterMirrors(ctx) // the check reports why a cluster cannot be used
	listed = slices.DeleteFunc(listed, func(m client.ListedMirror) bool {
		return m.SourceBootstrap != configs[config.BootstrapServers]
	})
	if len(listed) == 1 {
		return listed[0].Name, nil
	}
	return defaultMirrorName, nil
}

// printFindings prints the results of the source check. A finding that only some nodes reported is
// printed with the IDs of those nodes.
func printFindings(w io.Writer, findings []client.Finding, all bool) {
	nodes := map[int32]bool{}
	counts := map[messages.CheckStatus]int{}
	for _, f := range findings {
		counts[f.Status]++
		for _, n := range f.Nodes {
			nodes[n] = true
		}
	}
	kind := func(f client.Finding) string { return fmt.Sprint(f.Status, f.Check, cmp.Or(f.Kind, f.Message)) }
	summarize := func(rest []client.Finding) (f client.Finding) {
		f.Status = rest[0].Status
		f.Check = rest[0].Check
		f.Message = screen.More(len(rest), "such finding")
		return f
	}
	for _, f := range screen.Fold(findings, all, kind, summarize) {
		where := ""
		if len(f.Nodes) > 0 && len(f.Nodes) < len(nodes) {
			where = "node " + strings.ReplaceAll(strings.Trim(fmt.Sprint(f.Nodes), "[]"), " ", ", ") + ": "
		}
		printf(w, "%-8s %-12s %s%s\n", strings.ToUpper(string(f.Status)), f.Check, where, escape.OneLine(f.Message))
		if f.Fix != "" {
			printf(w, "%21s Fix: %s\n", "", escape.OneLine(f.Fix))
		}
		if f.Waiver != "" {
			printf(w, "%21s To accept this risk, waive: %s\n", "", escape.OneLine(f.Waiver))
		}
	}
	printf(w, "\n%d passed, %s, %d failed",
		counts[messages.CheckOK], plural.Count(counts[messages.CheckWarning], "warning"), counts[messages.CheckFailed])
	if counts[messages.CheckNotRun] > 0 {
		printf(w, ", %d not run", counts[messages.CheckNotRun])
	}
	printf(w, " on %s.\n", plural.Count(len(nodes), "node"))
}
