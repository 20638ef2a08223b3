// Command kafka-dump-log prints log segments, indexes and the records of __mirror_state. It is
// implemented in package kafkacli.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"kagami/cmd/internal/kafkacli"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := kafkacli.DumpLog(ctx, os.Args[1:], kafkacli.Streams{Out: os.Stdout, Err: os.Stderr})
	stop()
	os.Exit(code)
}
