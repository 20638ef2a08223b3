package main

import (
	"context"
	"io"
	"time"

	"github.com/spf13/pflag"

	"kagami/cmd/internal/verify"
)

// runVerify compares a mirror's topics with their source. It changes nothing on
// either side.
func runVerify(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	fs := pflag.NewFlagSet("verify", pflag.ContinueOnError)
	const line = "verify --mirror MIRROR [options]"
	var o verify.Options
	fs.StringVar(&o.Bootstrap, "bootstrap-server", "localhost:9094", "destination cluster")
	fs.StringVar(&o.CommandConfig, "command-config", "", "property file with client settings for the destination")
	fs.StringVar(&o.Mirror, "mirror", "", "mirror to verify (required)")
	fs.StringVar(&o.SourceConfig, "source-config", "", "property file that overrides the mirror's source settings, e.g. to supply passwords")
	fs.StringVar(&o.Topics, "topics", ".*", "comma-separated topic names or patterns")
	fs.BoolVar(&o.Deep, "deep", false, "compare every byte, not only headers and checksums")
	timeout := fs.Duration("timeout", time.Hour, "give up after this long")
	if err := parseFlags(fs, line, 0, args, stdout, stderr); err != nil {
		return err
	}
	if o.Mirror == "" {
		return usageError(fs, line, stderr, "--mirror must be specified")
	}
	ctx, cancel := context.WithTimeout(ctx, *timeout)
	defer cancel()
	return verify.Run(ctx, o, stdout)
}
