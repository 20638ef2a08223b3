// Command kafka-dump-log prints log segments and __mirror_state, as Kafka's tool of that name does. All
// it does is in package tool; --help lists the options.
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
