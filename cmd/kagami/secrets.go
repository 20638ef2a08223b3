package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/pflag"

	"kagami/internal/security/secrets"
)

// runSecrets prints a new key for encrypting secrets in the metadata.
func runSecrets(_ context.Context, args []string, stdout, stderr io.Writer) error {
	fs := pflag.NewFlagSet("secrets", pflag.ContinueOnError)
	const line = "secrets new-key > FILE"
	if err := parseFlags(fs, line, 1, args, stdout, stderr); err != nil {
		return err
	}
	if fs.Arg(0) != "new-key" {
		return usageError(fs, line, stderr, "specify new-key")
	}
	key, err := secrets.NewKey()
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(stdout, key)
	return err
}
