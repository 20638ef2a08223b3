// Command golang runs one job with a third-party Go client for Kafka. The client compatibility
// tests in test/e2e invoke it as:
//
//	golang CLIENT JOB key=value...
//
// job.go specifies the jobs and their output, which the programs in the sibling directories
// implement too. "golang versions" lists the clients and their versions.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"
)

// client holds one library's implementation of each job. Unsupported jobs are nil.
type client struct {
	module   string
	produce  func(context.Context, *job) error
	transact func(context.Context, *job) error
	member   func(ctx context.Context, j *job, name string) error // consumes until ctx ends, then leaves the group
	peek     func(context.Context, *job) error
	admin    func(context.Context, *job) error
	role     func(ctx context.Context, j *job, role string) (step, error)
}

var clients = map[string]client{
	"franz-go": {
		"github.com/twmb/franz-go", franzProduce, franzTransact, franzMember, franzPeek, franzAdmin, franzRole,
	},
	"sarama": {
		"github.com/IBM/sarama", saramaProduce, saramaTransact, saramaMember, saramaPeek, saramaAdmin, saramaRole,
	},
	"segmentio": {
		"github.com/segmentio/kafka-go", segmentioProduce, nil, segmentioMember, segmentioPeek, segmentioAdmin,
		segmentioRole,
	},
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	if len(args) == 1 && args[0] == "versions" {
		return versions()
	}
	if len(args) < 2 {
		return fmt.Errorf("usage: golang versions | CLIENT JOB key=value...")
	}
	c, ok := clients[args[0]]
	if !ok {
		return fmt.Errorf("unknown client: %s", args[0])
	}
	j, err := parse(args[2:])
	if err != nil {
		return err
	}
	if j.text("roles") != "" {
		c.member = c.runRole
	}
	do := map[string]func(context.Context, *job) error{
		"produce": c.produce, "transact": c.transact, "peek": c.peek, "admin": c.admin,
		"members": func(ctx context.Context, j *job) error { return members(ctx, j, c.member) },
	}[args[1]]
	if do == nil {
		return fmt.Errorf("client %s does not support job %s", args[0], args[1])
	}
	return do(ctx, j)
}

func versions() error {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return fmt.Errorf("the binary has no build information")
	}
	for name, c := range clients {
		for _, dep := range info.Deps {
			if dep.Path == c.module {
				fmt.Println(name, dep.Version)
			}
		}
	}
	return nil
}
