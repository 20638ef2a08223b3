package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/cmd/internal/kafkacli"
	"kagami/cmd/internal/screen"
	"kagami/fsm/protection"
	"kagami/internal/suggest"
)

// parentCommand returns a command that only groups subcommands. Without a subcommand it prints its
// help on standard error and fails.
func parentCommand(name, short string, children ...*cobra.Command) *cobra.Command {
	parent := &cobra.Command{
		Use: name, Short: short, Args: cobra.ArbitraryArgs,
		// Ignore the options of a mistyped subcommand, so that the error names the subcommand.
		FParseErrWhitelist: cobra.FParseErrWhitelist{UnknownFlags: true},
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				printf(cmd.ErrOrStderr(), "%s", cmd.UsageString())
				return exitError(exitFailed)
			}
			var names []string
			for _, c := range cmd.Commands() {
				if !c.Hidden {
					names = append(names, c.Name())
				}
			}
			return unknownName(cmd, "command", args[0], names)
		},
	}
	parent.AddCommand(children...)
	return parent
}

// commandHints has the operations that the documentation names, but that other commands perform.
var commandHints = map[string]string{
	"failback": "the way back depends on the source, and kagami status prints its next step:\n" +
		"  to Apache Kafka:   kagami reverse, kagami switchover, and kagami reverse again\n" +
		"  to another Kagami: see docs/how-to/failback.md",
	"rewind":  "to see what a rewind would do, run kagami failover --at TIME --dry-run; see docs/how-to/rewind.md",
	"migrate": "kagami switchover moves the topics of a healthy source without loss; see docs/README.md#which-command",
	"promote": "kagami failover makes the standby writable, and kagami target promote does so if Kagami is lost too",
}

// hintCommands returns a hidden command for each of the commandHints, which fails with that hint.
func hintCommands() (commands []*cobra.Command) {
	for name, hint := range commandHints {
		text := "there is no such command; " + hint
		commands = append(commands, &cobra.Command{
			Use: name, Long: text, Hidden: true, DisableFlagParsing: true,
			RunE: func(*cobra.Command, []string) error { return errors.New(text) },
		})
	}
	return commands
}

// withPlainSwitches wraps a function that prints the usage, so that pflag does not append "[=true|false]" to each
// switch.
func withPlainSwitches(printUsage func(*cobra.Command) error) func(*cobra.Command) error {
	return func(cmd *cobra.Command) error {
		for _, flags := range []*pflag.FlagSet{cmd.LocalFlags(), cmd.InheritedFlags()} {
			flags.VisitAll(func(f *pflag.Flag) {
				if f.Value.Type() == "bool" {
					f.Value = switchValue{f.Value}
				}
			})
		}
		return printUsage(cmd)
	}
}

// switchValue hides the method by which pflag recognizes that a value is optional.
type switchValue struct{ pflag.Value }

// unknownName returns a one-line error for an unknown command or option. The error suggests the
// most similar known name or, if none is similar, points to the help.
func unknownName(cmd *cobra.Command, kind, name string, known []string) error {
	closest := suggest.Closest(name, known)
	for _, k := range known {
		if closest == "" && strings.HasPrefix(k, name) {
			closest = k
		}
	}
	if closest == "" {
		return fmt.Errorf("unknown %s %q; see %s --help", kind, name, cmd.CommandPath())
	}
	return fmt.Errorf("unknown %s %q; did you mean %s?", kind, name, closest)
}

func suggestFlag(cmd *cobra.Command, err error) error {
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok || unknown.GetSpecifiedShortnames() != "" {
		return fmt.Errorf("%w; see %s --help", err, cmd.CommandPath())
	}
	var names []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, "--"+f.Name) })
	return unknownName(cmd, "option", "--"+unknown.GetSpecifiedName(), names)
}

func noArgs(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return fmt.Errorf("unexpected argument %q; see %s --help", args[0], cmd.CommandPath())
	}
	return nil
}

// oneArg requires exactly one positional argument. what describes that argument.
func oneArg(what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 || args[0] == "" {
			return errors.New("specify " + what)
		}
		return noArgs(cmd, args[1:])
	}
}

// environmentAnnotation is the flag annotation that holds the name of an environment variable.
const environmentAnnotation = "environment"

// fromEnvironment lets the named flags of cmd take their defaults from environment variables. For
// example, the variable of --bootstrap-server is KAGAMI_BOOTSTRAP_SERVER.
func fromEnvironment(cmd *cobra.Command, flags ...string) {
	for _, name := range flags {
		fromVariable(cmd.Flag(name), "KAGAMI_"+strings.ToUpper(strings.ReplaceAll(name, "-", "_")))
	}
}

func fromVariable(f *pflag.Flag, variable string) {
	f.Annotations = map[string][]string{environmentAnnotation: {variable}}
	f.Usage += " [$" + variable + "]"
}

func applyEnvironment(cmd *cobra.Command, _ []string) (err error) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		for _, variable := range f.Annotations[environmentAnnotation] {
			if value := os.Getenv(variable); value != "" && !f.Changed {
				err = errors.Join(err, f.Value.Set(value))
			}
		}
	})
	return err
}

// connection holds the options with which a command connects to a cluster. The commands that its output recommends get
// the same ones.
type connection struct{ protection.Connection }

// addConnectionFlags defines the connection options on cmd and its subcommands.
func addConnectionFlags(cmd *cobra.Command) *connection {
	c := &connection{}
	cmd.PersistentFlags().StringVarP(&c.Bootstrap, "bootstrap-server", "b", "localhost:9094",
		"`HOST:PORT` of the cluster")
	cmd.PersistentFlags().StringVar(&c.CommandConfig, "command-config", "",
		"properties `FILE` with client settings for TLS and SASL")
	fromEnvironment(cmd, "bootstrap-server", "command-config")
	return c
}

// open returns a client, which the caller must close.
func (c *connection) open(ctx context.Context, options ...kgo.Opt) (*kgo.Client, error) {
	return kafkacli.Connect(ctx, c.Bootstrap, c.CommandConfig, options...)
}

// chooseMirror returns name, unless it is empty. It then returns the name of the cluster's mirror, and fails unless
// there is exactly one.
func chooseMirror(ctx context.Context, c *client.Client, name string) (string, error) {
	if name != "" {
		return name, nil
	}
	switch mirrors, err := c.ListClusterMirrors(ctx); {
	case err != nil:
		return "", err
	case len(mirrors) == 0:
		return "", client.ErrNoMirrors
	case len(mirrors) > 1:
		return "", fmt.Errorf("the cluster has %d mirrors, such as %s; choose one with --mirror",
			len(mirrors), mirrors[0].Name)
	default:
		return mirrors[0].Name, nil
	}
}

// chooseMirror is [chooseMirror] for a command that has no client yet.
func (c *connection) chooseMirror(ctx context.Context, name string) (string, error) {
	if name != "" {
		return name, nil
	}
	cl, err := c.open(ctx)
	if err != nil {
		return "", err
	}
	defer cl.Close()
	return chooseMirror(ctx, client.Wrap(cl), name)
}

// completeCommands gives the commands that a message recommends the connection and the mirror of cmd, if it has any.
func completeCommands(cmd *cobra.Command, message string) string {
	value := func(flag string) string {
		if f := cmd.Flag(flag); f != nil {
			return f.Value.String()
		}
		return ""
	}
	if value("bootstrap-server") == "" {
		return message
	}
	conn := protection.Connection{Bootstrap: value("bootstrap-server"), CommandConfig: value("command-config")}
	return conn.Complete(message, value("mirror"))
}

// printAdvised writes what render does, with complete commands for a mirror.
func (c *connection) printAdvised(w io.Writer, mirror string, render func(io.Writer) error) error {
	var page strings.Builder
	err := render(&page)
	printf(w, "%s", c.Complete(page.String(), mirror))
	return err
}

// bootstrapHint returns advice to append to err if err is a failure to connect to the port in
// --bootstrap-server. Otherwise it returns "".
func bootstrapHint(cmd *cobra.Command, err error) string {
	bootstrap := cmd.Flag("bootstrap-server")
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" && bootstrap != nil {
		if addr, ok := op.Addr.(*net.TCPAddr); ok &&
			strings.Contains(bootstrap.Value.String(), fmt.Sprint(":", addr.Port)) {
			return fmt.Sprintf("; is a node running at %s? Select the cluster with --bootstrap-server", bootstrap.Value)
		}
	}
	return ""
}

func addJSONFlag(cmd *cobra.Command) *bool { return cmd.Flags().Bool("json", false, "print JSON") }

// addShowAllFlag defines the option that [showsAll] reads.
func addShowAllFlag(cmd *cobra.Command) {
	cmd.Flags().Bool(screen.Flag, false, "print every row and name, instead of the worst ones and the totals")
}

func showsAll(cmd *cobra.Command) bool { return isSet(cmd, screen.Flag) }

// isSet reports whether cmd has a boolean option of that name, and it is true.
func isSet(cmd *cobra.Command, flag string) bool {
	set, _ := cmd.Flags().GetBool(flag)
	return set
}

// printJSON writes v as one line.
func printJSON(w io.Writer, v any) error {
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	return enc.Encode(v)
}

// printf ignores write errors, such as a closed pipe.
func printf(w io.Writer, format string, args ...any) { _, _ = fmt.Fprintf(w, format, args...) }
