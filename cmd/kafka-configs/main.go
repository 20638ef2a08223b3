// Command kafka-configs describes and alters the configs of topics, brokers, cluster mirrors,
// groups and clients. It is implemented in package kafkacli.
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
	code := kafkacli.Configs(ctx, os.Args[1:], kafkacli.Streams{Out: os.Stdout, Err: os.Stderr})
	stop()
	os.Exit(code)
}
