package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/pflag"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/cmd/internal/kafkacli"
	"kagami/messages"
)

// runRecover shows what unclean elections would lose, and optionally runs them.
func runRecover(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	const line = "cluster recover [--topic TOPIC [--partition N]] [--execute] [options]"
	fs := pflag.NewFlagSet("cluster recover", pflag.ContinueOnError)
	bootstrap := fs.String("bootstrap-server", "localhost:9094", "cluster to recover")
	commandConfig := fs.String("command-config", "", "property file with client settings")
	topic := fs.String("topic", "", "select only this topic")
	partition := fs.Int32("partition", 0, "select only this partition of the topic")
	execute := fs.Bool("execute", false, "accept the loss and make the partitions available")
	if err := parseFlags(fs, line, 0, args, stdout, stderr); err != nil {
		return err
	}
	if *topic == "" && (fs.Changed("topic") || fs.Changed("partition")) {
		return usageError(fs, line, stderr, "specify a topic with --topic")
	}
	conn, err := kafkacli.Connect(*bootstrap, *commandConfig)
	if err != nil {
		return err
	}
	defer conn.Close()
	adm := kadm.NewClient(conn)
	adm.SetTimeoutMillis(recoverTimeoutMillis)
	results, err := adm.ElectLeaders(ctx, messages.ElectionTypeUncleanDryRun, nil)
	if err != nil {
		return err
	}
	selected := kadm.TopicsSet{}
	for name, partitions := range results {
		for p := range partitions {
			if *topic == "" || name == *topic && (p == *partition || !fs.Changed("partition")) {
				selected.Add(name, p)
			}
		}
	}
	switch {
	case len(selected) == 0:
		printf(stdout, "No selected partition lacks an in-sync replica.\n")
	case !*execute:
		defer printf(stdout, "Nothing was changed. To accept this loss, repeat the command with --execute.\n")
	default:
		if results, err = adm.ElectLeaders(ctx, kadm.ElectLiveReplica, selected); err != nil {
			return err
		}
	}
	return printElections(stdout, selected, results)
}

// recoverTimeoutMillis allows for thousands of elections in one request.
const recoverTimeoutMillis = 120_000

func printElections(w io.Writer, selected kadm.TopicsSet, results kadm.ElectLeadersResults) error {
	failed := 0
	for _, t := range selected.Sorted() {
		for _, p := range t.Partitions {
			r := results[t.Topic][p]
			if r.Err != nil {
				failed++
				r.ErrMessage = "no election: " + r.ErrMessage
			}
			printf(w, "%s-%d: %s\n", t.Topic, p, r.ErrMessage)
		}
	}
	if failed > 0 {
		return fmt.Errorf("%d partition(s) cannot be recovered", failed)
	}
	return nil
}
