// Package cli implements the kagami command and the Kafka tools that it includes. It parses flags and
// formats output. The server is assembled in package node.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"

	"kagami/cmd/internal/drill"
	"kagami/cmd/internal/kafkacli"
	"kagami/node"
)

// Exit codes. As with diff(1), verify and status distinguish a negative result from a failure to
// get a result.
const (
	exitOK           = 0
	exitFailed       = 1
	exitInconclusive = 2
)

// exitError ends a command with an exit code. The command has already printed the reason.
type exitError int

func (e exitError) Error() string { return fmt.Sprint("exit code ", int(e)) }

// inconclusiveOnError is a cobra annotation. If a command that has it returns an error, the exit
// code is exitInconclusive instead of exitFailed.
const inconclusiveOnError = "inconclusive-on-error"

// kafkaTools are the tools that KIP-1279 defines or extends. They parse their own options.
var kafkaTools = map[string]struct {
	short string
	run   func(context.Context, []string, kafkacli.Streams) int
}{
	"kafka-cluster-mirrors": {"Create, start, stop and describe mirrors", kafkacli.ClusterMirrors},
	"kafka-configs":         {"Describe and alter configs, including those of mirrors", kafkacli.Configs},
	"kafka-acls":            {"Add, remove and list ACLs, including those on mirrors", kafkacli.ACLs},
	"kafka-dump-log":        {"Print log segments and mirror state records", kafkacli.DumpLog},
}

// docsKey is the context key of the argument of [Main].
type docsKey struct{}

// Main runs the command line of this process, and exits. docs becomes [node.Config].Docs of a server.
func Main(docs http.Handler) {
	ctx, stop := signal.NotifyContext(drill.EnableGuards(context.Background()), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal terminates the process immediately
	args := os.Args[1:]
	if name := strings.TrimSuffix(filepath.Base(os.Args[0]), ".sh"); kafkaTools[name].run != nil {
		args = append([]string{name}, args...)
	}
	code := run(context.WithValue(ctx, docsKey{}, docs), args, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// run is [Run] with the standard input of this process.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	return Run(ctx, args, os.Stdin, stdout, stderr)
}

// Run executes a command line without the program's name, and returns its exit code: 0 for success, 1 for
// failure, and 2 if status or verify got no result. It is safe for concurrent use.
func Run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	root := rootCommand() //nolint:contextcheck // cobra passes ctx to the commands
	// Pass a non-nil slice, because cobra uses os.Args if the arguments are nil.
	root.SetArgs(append([]string{}, args...))
	root.SetIn(stdin)
	root.SetOut(stdout)
	root.SetErr(stderr)
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil {
		return exitOK
	}
	if code, ok := errors.AsType[exitError](err); ok {
		return int(code)
	}
	printf(stderr, "%s: %s%s\n", cmd.CommandPath(), completeCommands(cmd, err.Error()), bootstrapHint(cmd, err))
	if _, ok := cmd.Annotations[inconclusiveOnError]; ok {
		return exitInconclusive
	}
	return exitFailed
}

func rootCommand() *cobra.Command {
	root := parentCommand("kagami", "Mirror Kafka topics with the same names, offsets and bytes")
	root.Long = root.Short + `.

Every node serves the documentation. To read a page that a message names, append its path to the
address of the console, as in http://localhost:9644/docs/how-to/failover.md`
	root.Example = `  kagami server --mirror-from kafka:9092   # start a node that mirrors every topic
  kagami target add --target standby:9092  # feed a second Kafka cluster, as the standby
  kagami status                            # what would be lost if the source failed now?
  kagami switchover                        # planned move, without loss
  kagami failover                          # the source is gone: make the copy writable`
	root.Version = node.Version()
	root.SilenceErrors = true
	root.SilenceUsage = true
	root.DisableAutoGenTag = true
	root.SetVersionTemplate("kagami {{.Version}}\n")
	root.SetFlagErrorFunc(suggestFlag)
	root.SetUsageFunc(withPlainSwitches(root.UsageFunc()))
	root.PersistentPreRunE = applyEnvironment
	addGroup := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
		for _, c := range commands {
			c.GroupID = title
			root.AddCommand(c)
		}
	}
	addGroup("Run", serverCommand(), demoCommand())
	addGroup("Mirror", checkCommand(), statusCommand(), failoverCommand(), switchoverCommand(), reverseCommand(),
		drillCommand(), retireCommand(), waiveCommand(), targetCommand(), verifyCommand(), auditCommand(),
		quarantineCommand())
	addGroup("Configure", applyCommand(), mirrorCommand())
	addGroup("Cluster", topicCommand(), groupCommand(), userCommand(), aclCommand(), quotaCommand(),
		transactionCommand(), queryCommand(), clusterCommand(), secretsCommand())
	addGroup("Kafka tools (also installed under their own names)", kafkaToolCommands()...)
	root.AddCommand(versionCommand(), manCommand())
	root.AddCommand(hintCommands()...)
	enforceTimeouts(root)
	return root
}

func kafkaToolCommands() (commands []*cobra.Command) {
	for name, tool := range kafkaTools {
		commands = append(commands, &cobra.Command{
			Use: name, Short: tool.short, DisableFlagParsing: true,
			Example: "  " + name + " --help",
			RunE: func(cmd *cobra.Command, args []string) error {
				return exitError(tool.run(cmd.Context(), args, toolStreams(cmd)))
			},
		})
	}
	return commands
}

func versionCommand() *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version", Example: "  kagami version", Args: noArgs,
		Run: func(cmd *cobra.Command, _ []string) { printf(cmd.OutOrStdout(), "kagami %s\n", node.Version()) },
	}
}

func manCommand() *cobra.Command {
	return &cobra.Command{
		Use: "man DIR", Short: "Write the man pages to a directory", Hidden: true, Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return err
			}
			return doc.GenManTree(cmd.Root(), &doc.GenManHeader{
				Section: "1",
				Source:  "kagami " + node.Version(),
			}, args[0])
		},
	}
}
