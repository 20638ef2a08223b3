package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/cmd/internal/kafkacli"
	"kagami/cmd/internal/mirrormaker"
	"kagami/internal/mirrorfile"
	"kagami/messages"
)

// mirrorCommands builds the subcommands of kagami mirror, and holds the options of the one that runs.
type mirrorCommands struct {
	conn *connection
	kafkacli.MirrorOptions
}

func mirrorCommand() *cobra.Command {
	parent := parentCommand("mirror", "Create, change and inspect mirrors")
	parent.Long = "Create, change and inspect mirrors.\nTo stop mirroring and make topics writable, " +
		"use kagami failover or kagami switchover."
	m := &mirrorCommands{conn: addConnectionFlags(parent)}
	parent.PersistentFlags().BoolVar(&m.JSON, "json", false, "print JSON")

	list := m.action("list", "List the mirrors", "")
	describe := m.action("describe", "Show the offsets, lag and state of each partition", "--mirror dr --failed")
	m.addNameFlag(describe, "default: all mirrors")
	describe.Flags().BoolVar(&m.Failed, "failed", false, "show only failed partitions, with their errors")

	start := m.topicAction("start", "Make topics read-only and mirror them, including those created later")
	start.Flags().StringVar(&m.Exclude, "exclude", "", "comma-separated topic names or `PATTERNS` to leave out")
	start.Flags().BoolVar(&m.DryRun, "dry-run", false, "change nothing, and show what would be truncated")
	start.Flags().BoolVar(&m.Wait, "wait", false, "wait until every partition is MIRRORING")
	start.MarkFlagsMutuallyExclusive("dry-run", "wait")
	addTimeoutFlag(start, 10*time.Minute)
	recoverTopics := m.topicAction("recover", "Retry failed partitions")
	for _, cmd := range []*cobra.Command{start, recoverTopics} {
		cmd.Flags().BoolVar(&m.Force, "force", false,
			"follow the source even if local records must be moved to quarantine")
	}

	remove := m.actionOnOne("delete",
		"Delete a mirror whose topics have all failed over; the topics remain", "--mirror dr")

	parent.AddCommand(list, describe, m.create(), m.alter(), m.export(), convertCommand(), start, recoverTopics, remove,
		m.topicAction("pause", "Suspend mirroring; the topics stay read-only"),
		m.topicAction("resume", "Continue to mirror paused topics"))
	return parent
}

func requireMirrorOption(value, option string) error {
	if len(messages.ParseList(value)) == 0 {
		return errors.New(option + " must be specified")
	}
	return nil
}

func (m *mirrorCommands) addNameFlag(cmd *cobra.Command, otherwise string) {
	cmd.Flags().StringVar(&m.Mirror, "mirror", "", "`NAME` of the mirror ("+otherwise+")")
	fromEnvironment(cmd, "mirror")
}

// command returns a subcommand that calls run with a client.
func (m *mirrorCommands) command(
	name, short, exampleOptions string, run func(*cobra.Command, *client.Client) error,
) *cobra.Command {
	return &cobra.Command{
		Use: name, Short: short, Args: noArgs,
		Example: strings.TrimRight("  kagami mirror "+name+" "+exampleOptions, " "),
		RunE: m.conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, _ []string) error {
			return run(cmd, client.Wrap(cl))
		}),
	}
}

func toolStreams(cmd *cobra.Command) kafkacli.Streams {
	return kafkacli.Streams{Out: cmd.OutOrStdout(), Err: cmd.ErrOrStderr()}
}

// action returns a subcommand that runs the action of kafka-cluster-mirrors with the same name.
func (m *mirrorCommands) action(name, short, exampleOptions string) *cobra.Command {
	return m.command(name, short, exampleOptions, func(cmd *cobra.Command, c *client.Client) error {
		return m.runAction(cmd, c, name)
	})
}

func (m *mirrorCommands) runAction(cmd *cobra.Command, c *client.Client, name string) error {
	m.All = showsAll(cmd)
	m.Connection = m.conn.Connection
	return kafkacli.RunMirrorAction(cmd.Context(), c, name, m.MirrorOptions, toolStreams(cmd))
}

// actionOnOne is like action, for an action on one mirror.
func (m *mirrorCommands) actionOnOne(name, short, exampleOptions string) *cobra.Command {
	cmd := m.command(name, short, exampleOptions, func(cmd *cobra.Command, c *client.Client) error {
		if err := m.chooseMirror(cmd.Context(), c); err != nil {
			return err
		}
		return m.runAction(cmd, c, name)
	})
	m.addNameFlag(cmd, "required if the cluster has several")
	return cmd
}

// topicAction is like action, for an action on some topics of one mirror.
func (m *mirrorCommands) topicAction(name, short string) *cobra.Command {
	cmd := m.actionOnOne(name, short, "--topics 'orders.*'")
	cmd.Flags().StringVar(&m.Topics, "topics", "", "comma-separated topic names or `PATTERNS` (required)")
	addShowAllFlag(cmd)
	cmd.PreRunE = func(*cobra.Command, []string) error { return requireMirrorOption(m.Topics, "--topics") }
	return cmd
}

// mirrorNames returns the mirror that --mirror names, or else all mirrors.
func (m *mirrorCommands) mirrorNames(ctx context.Context, c *client.Client) (names []string, _ error) {
	if m.Mirror != "" {
		return []string{m.Mirror}, nil
	}
	listed, err := c.ListClusterMirrors(ctx)
	for _, l := range listed {
		names = append(names, l.Name)
	}
	return names, err
}

// chooseMirror selects the cluster's only mirror, unless --mirror names one.
func (m *mirrorCommands) chooseMirror(ctx context.Context, c *client.Client) (err error) {
	m.Mirror, err = chooseMirror(ctx, c, m.Mirror)
	return err
}

// printDone reports a change of the mirror, such as "created".
func (m *mirrorCommands) printDone(cmd *cobra.Command, done string) error {
	if m.JSON {
		return printJSON(cmd.OutOrStdout(), map[string]any{"mirror": m.Mirror, done: true})
	}
	printf(cmd.OutOrStdout(), "%s mirror %s\n", strings.ToUpper(done[:1])+done[1:], m.Mirror)
	return nil
}

func (m *mirrorCommands) create() *cobra.Command {
	var o mirrorOptions
	cmd := m.command("create", "Create a mirror without topics",
		"--mirror dr --source kafka:9092", func(cmd *cobra.Command, c *client.Client) error {
			configs, err := o.configs(cmd.ErrOrStderr())
			if configs == nil {
				return cmp.Or(err, errors.New("--source or --mirror-config must be specified"))
			}
			m.Mirror = o.name
			if err := c.CreateClusterMirror(cmd.Context(), m.Mirror, kafkacli.ConfigPointers(configs)); err != nil {
				return err
			}
			defer kafkacli.WarnIfSourceUnusable(cmd.Context(), c, m.conn.Connection, m.Mirror, configs,
				cmd.ErrOrStderr())
			return m.printDone(cmd, "created")
		})
	cmd.Flags().StringVar(&o.name, "mirror", defaultMirrorName, "`NAME` of the mirror")
	cmd.Flags().StringVar(&o.source, "source", "", "`HOST:PORT` of the source")
	cmd.Flags().StringVar(&o.configFile, "mirror-config", "",
		"properties `FILE` with the mirror's settings, such as TLS and SASL for the source")
	fromEnvironment(cmd, "mirror")
	return cmd
}

func (m *mirrorCommands) alter() *cobra.Command {
	var file string
	var set, unset []string
	cmd := m.command("alter", "Change a mirror's settings",
		"--set bootstrap.servers=kafka2:9092", func(cmd *cobra.Command, c *client.Client) error {
			changes := map[string]*string{}
			if file != "" {
				configs, err := kafkacli.LoadMirrorConfig(file, cmd.ErrOrStderr())
				if err != nil {
					return err
				}
				maps.Copy(changes, kafkacli.ConfigPointers(configs))
			}
			for _, setting := range set {
				key, value, ok := strings.Cut(setting, "=")
				if !ok {
					return errors.New("--set needs KEY=VALUE")
				}
				changes[key] = &value
			}
			for _, key := range unset {
				changes[key] = nil
			}
			if len(changes) == 0 {
				return errors.New("--set, --unset or --mirror-config must be specified")
			}
			if err := m.chooseMirror(cmd.Context(), c); err != nil {
				return err
			}
			if err := c.AlterMirrorConfigs(cmd.Context(), m.Mirror, changes); err != nil {
				return err
			}
			return m.printDone(cmd, "altered")
		})
	m.addNameFlag(cmd, "required if the cluster has several")
	cmd.Flags().StringArrayVar(&set, "set", nil, "`KEY=VALUE` to set; may be repeated")
	cmd.Flags().StringSliceVar(&unset, "unset", nil, "`KEYS` to return to their defaults")
	cmd.Flags().StringVar(&file, "mirror-config", "", "properties `FILE` with settings to set; use it for secrets")
	return cmd
}

func (m *mirrorCommands) export() *cobra.Command {
	cmd := m.command("export", "Print the mirrors' settings as a file for kagami apply, without secrets",
		"> mirrors.yaml", func(cmd *cobra.Command, c *client.Client) error {
			names, err := m.mirrorNames(cmd.Context(), c)
			if err != nil || len(names) == 0 { // The user may lack DESCRIBE, so an empty file could be wrong.
				return cmp.Or(err, client.ErrNoMirrors)
			}
			file := mirrorfile.File{Mirrors: map[string]mirrorfile.Entry{}}
			for _, name := range names {
				configs, secrets, err := kafkacli.StoredConfigs(cmd.Context(), c, name)
				if err != nil {
					return err
				}
				patterns, err := c.MirrorPatterns(cmd.Context(), name, configs)
				if err != nil {
					return err
				}
				file.Mirrors[name] = mirrorfile.Export(configs, secrets, patterns)
			}
			if m.JSON {
				return printJSON(cmd.OutOrStdout(), file)
			}
			return mirrorfile.Format(cmd.OutOrStdout(), file)
		})
	m.addNameFlag(cmd, "default: all mirrors")
	return cmd
}

func convertCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "convert FILE",
		Short: "Print a configuration of MirrorMaker 2 as a file for kagami apply, without secrets",
		Long: `Print a configuration of MirrorMaker 2 as a file for kagami apply, without secrets.
FILE is an mm2.properties, a YAML file with Strimzi's KafkaMirrorMaker2 resources, or - for standard input.
Comments in the output name each setting that has no equivalent. The command connects to no cluster.`,
		Example: "  kagami mirror convert mm2.properties > mirrors.yaml\n  kubectl get kafkamirrormaker2 -o yaml | " +
			"kagami mirror convert -",
		Args: oneArg("the file to convert, or - for standard input"),
	}
	destination := cmd.Flags().String("to", "",
		"convert the flows into the cluster with this `ALIAS` (required if there are several destinations)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if cmd.Flag("json").Changed {
			return errors.New("--json is not supported, because JSON cannot hold the comments")
		}
		name := "stdin"
		in := cmd.InOrStdin()
		if args[0] != "-" {
			f, err := os.Open(args[0])
			if err != nil {
				return err
			}
			defer func() { _ = f.Close() }()
			name = args[0]
			in = f
		}
		text, err := mirrormaker.Convert(in, *destination)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		_, err = fmt.Fprint(cmd.OutOrStdout(), text)
		return err
	}
	return cmd
}
