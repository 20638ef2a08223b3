package main

import (
	"context"
	"io"
	"strconv"

	"github.com/spf13/pflag"

	"kagami/cmd/internal/kafkacli"
	"kagami/cmd/internal/rebalance"
	"kagami/messages"
)

func runRebalance(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	return moveReplicas(ctx, false, args, stdout, stderr)
}

func runDrain(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	return moveReplicas(ctx, true, args, stdout, stderr)
}

func moveReplicas(ctx context.Context, drain bool, args []string, stdout, stderr io.Writer) error {
	name, line, maxArgs := "cluster rebalance", "cluster rebalance [options]", 0
	if drain {
		name, line, maxArgs = "cluster drain", "cluster drain NODE [options]", 1
	}
	o := rebalance.Options{Drain: messages.NoNode, Out: stdout}
	fs := pflag.NewFlagSet(name, pflag.ContinueOnError)
	bootstrap := fs.String("bootstrap-server", "localhost:9094", "cluster whose replicas are moved")
	commandConfig := fs.String("command-config", "", "property file with client settings")
	fs.Int64Var(&o.Throttle, "throttle", 0, "bytes per second that each node may copy")
	fs.BoolVar(&o.DryRun, "dry-run", false, "print the moves without starting them")
	if err := parseFlags(fs, line, maxArgs, args, stdout, stderr); err != nil {
		return err
	}
	if fs.Changed("throttle") && o.Throttle <= 0 {
		return usageError(fs, line, stderr, "--throttle must be positive")
	}
	if drain {
		id, err := strconv.ParseUint(fs.Arg(0), 10, 31)
		if err != nil {
			return usageError(fs, line, stderr, "specify the ID of the node to drain")
		}
		o.Drain = messages.NodeID(id)
	}
	cl, err := kafkacli.Connect(*bootstrap, *commandConfig)
	if err != nil {
		return err
	}
	defer cl.Close()
	return rebalance.Run(ctx, cl, o)
}
