// Command kafka-cluster-mirrors manages the cluster mirrors (KIP-1279) of a destination cluster.
// It is implemented in package kafkacli.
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
	code := kafkacli.ClusterMirrors(ctx, os.Args[1:], kafkacli.Streams{Out: os.Stdout, Err: os.Stderr})
	stop()
	os.Exit(code)
}
