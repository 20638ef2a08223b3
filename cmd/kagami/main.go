// Command kagami runs a node of a Kafka-compatible cluster that mirrors topics from other clusters
// (KIP-1279). Its other subcommands are tools for operators; "kagami help" lists them.
//
// This package parses flags and formats output. The server is assembled in internal/node.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/pflag"

	"kagami/cmd/internal/verify"
	"kagami/internal/node"
)

// errUsage means that the command line is invalid and the usage has been printed.
var errUsage = errors.New("usage")

// errHelp means that the requested help has been printed.
var errHelp = errors.New("help")

// Exit codes. As with diff(1), verify distinguishes a difference from a failure to compare.
const (
	exitOK           = 0
	exitFailed       = 1
	exitDifferent    = 1
	exitInconclusive = 2
)

// parseFlags parses the flags of a subcommand that takes at most maxArgs positional arguments.
// synopsis is the subcommand's usage line without the leading "kagami". Any error is errHelp or
// errUsage.
func parseFlags(fs *pflag.FlagSet, synopsis string, maxArgs int, args []string, stdout, stderr io.Writer) error {
	fs.SetOutput(io.Discard)
	fs.Usage = func() {}
	err := fs.Parse(args)
	if errors.Is(err, pflag.ErrHelp) {
		printf(stdout, "usage: kagami %s\n%s", synopsis, fs.FlagUsages())
		return errHelp
	}
	if err == nil && fs.NArg() > maxArgs {
		err = fmt.Errorf("unexpected argument %q", fs.Arg(maxArgs))
	}
	if err != nil {
		return usageError(fs, synopsis, stderr, err.Error())
	}
	return nil
}

// usageError prints the reason and the subcommand's usage, and returns errUsage.
func usageError(fs *pflag.FlagSet, synopsis string, stderr io.Writer, reason string) error {
	printf(stderr, "kagami %s: %s\nusage: kagami %s\n%s", fs.Name(), reason, synopsis, fs.FlagUsages())
	return errUsage
}

type command struct {
	name  string
	short string
	run   func(ctx context.Context, args []string, stdout, stderr io.Writer) error
}

func commands() []command {
	return []command{
		{"server", "run a node: kagami server [--config FILE] [--set key=value]", runServer},
		{"demo", "demonstrate mirroring, failover and failback on this machine", runDemo},
		{"query", "inspect a running cluster: kagami query partitions|mirrors|actors|nodes|journal|groups", runQuery},
		{"audit", "show the history of a mirror and who requested each change", runAudit},
		{"verify", "compare a mirror's topics with their source", runVerify},
		{"quarantine", "recover records that mirroring removed: kagami quarantine list|export|restore|drop", runQuarantine},
		{"cluster", "maintain or recover a cluster of several nodes", runCluster},
		{"secrets", "generate a key for encrypting stored credentials: kagami secrets new-key", runSecrets},
		{"version", "print the version", runVersion},
	}
}

func runVersion(_ context.Context, args []string, stdout, stderr io.Writer) error {
	if err := parseFlags(pflag.NewFlagSet("version", pflag.ContinueOnError), "version", 0, args, stdout, stderr); err != nil {
		return err
	}
	_, err := fmt.Fprintln(stdout, "kagami", node.Version())
	return err
}

func printUsage(w io.Writer) {
	printf(w, "usage: kagami COMMAND [options]\n")
	for _, c := range commands() {
		printf(w, "  %-10s %s\n", c.name, c.short)
	}
}

// printf ignores write errors, such as a closed pipe.
func printf(w io.Writer, format string, args ...any) { _, _ = fmt.Fprintf(w, format, args...) }

func exitCode(command string, err error, stderr io.Writer) int {
	switch {
	case err == nil, errors.Is(err, errHelp):
		return exitOK
	case errors.Is(err, verify.ErrDifferent):
		return exitDifferent
	case errors.Is(err, errUsage): // the subcommand has already printed the error and its usage
	default:
		printf(stderr, "kagami %s: %v\n", command, err)
	}
	if command == "verify" {
		return exitInconclusive
	}
	return exitFailed
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal terminates the process immediately
	code := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	if len(args) == 0 {
		printUsage(stderr)
		return exitFailed
	}
	if args[0] == "help" || args[0] == "--help" || args[0] == "-h" {
		printUsage(stdout)
		return exitOK
	}
	for _, c := range commands() {
		if c.name != args[0] {
			continue
		}
		return exitCode(c.name, c.run(ctx, args[1:], stdout, stderr), stderr)
	}
	printf(stderr, "kagami: unknown command %q\n", args[0])
	printUsage(stderr)
	return exitFailed
}
