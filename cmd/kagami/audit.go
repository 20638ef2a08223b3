package main

import (
	"context"
	"errors"
	"io"

	"github.com/spf13/pflag"

	"kagami/cmd/internal/audit"
	"kagami/internal/clock"
)

// runAudit prints the history of a mirror.
func runAudit(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	const line = "audit --mirror M [--at TIME] [--follow] [--json] [--bootstrap-server HOST:PORT | --data DIR]"
	fs := pflag.NewFlagSet("audit", pflag.ContinueOnError)
	o := audit.Options{Out: stdout, Err: stderr, Clock: clock.Wall{}}
	fs.StringVar(&o.Mirror, "mirror", "", "mirror to audit (required)")
	fs.StringVar(&o.Bootstrap, "bootstrap-server", "localhost:9094", "cluster to read from")
	fs.StringVar(&o.CommandConfig, "command-config", "", "property file with client settings")
	fs.StringVar(&o.Data, "data", "", "read this data directory (a node's log.dirs) instead of a cluster; safe while the node runs")
	fs.StringVar(&o.At, "at", "", "print the state at this time instead of the history (RFC 3339 or Unix milliseconds)")
	fs.BoolVar(&o.Follow, "follow", false, "keep printing new events until interrupted")
	fs.BoolVar(&o.JSON, "json", false, "print one JSON object per line")
	if err := parseFlags(fs, line, 0, args, stdout, stderr); err != nil {
		return err
	}
	if o.Data != "" && !fs.Changed("bootstrap-server") {
		o.Bootstrap = ""
	}
	err := audit.Run(ctx, o)
	if usage, ok := errors.AsType[audit.UsageError](err); ok {
		return usageError(fs, line, stderr, usage.Error())
	}
	return err
}
