package main

import (
	"context"
	"io"
	"time"

	"github.com/spf13/pflag"

	"kagami/cmd/internal/demo"
)

// runDemo demonstrates mirroring, failover and failback on this machine.
func runDemo(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	fs := pflag.NewFlagSet("demo", pflag.ContinueOnError)
	const line = "demo [options]"
	source := fs.String("source-bootstrap", "", "use this Kafka cluster as the source instead of a Kagami node; skips the failback")
	phase := fs.Duration("phase", 6*time.Second, "duration of each load phase")
	rate := fs.Int("rate", 8000, "1 KiB records to produce per second")
	nodes := fs.Int("nodes", 1, "number of destination nodes; with 3 or more, one is killed while mirroring")
	keep := fs.Bool("keep", false, "keep the demo's data and logs")
	if err := parseFlags(fs, line, 0, args, stdout, stderr); err != nil {
		return err
	}
	if *rate < 1 || *phase <= 0 {
		return usageError(fs, line, stderr, "--rate and --phase must be above 0")
	}
	if *nodes != 1 && *nodes < 3 {
		return usageError(fs, line, stderr, "--nodes must be 1 or at least 3: two nodes cannot survive the loss of one")
	}
	return demo.Run(ctx, demo.Options{SourceBootstrap: *source, Phase: *phase, Rate: *rate, Nodes: *nodes, Keep: *keep}, stdout, stderr)
}
