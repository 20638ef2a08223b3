package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/internal/plural"
	"kagami/messages"
)

func recoverCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "recover", Short: "Accept data loss in partitions that have no complete replica", Args: noArgs,
		Example: "  kagami cluster recover\n  kagami cluster recover --topic orders --execute",
	}
	conn := addConnectionFlags(cmd)
	fs := cmd.Flags()
	topic := fs.String("topic", "", "select only this topic")
	partition := fs.Int32("partition", 0, "select only this partition of the topic")
	execute := fs.Bool("execute", false, "accept the loss and make the partitions available")
	addTimeoutFlag(cmd, 5*time.Minute)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if *topic == "" && (fs.Changed("topic") || fs.Changed("partition")) {
			return errors.New("specify a topic with --topic")
		}
		cl, err := conn.open(cmd.Context())
		if err != nil {
			return err
		}
		defer cl.Close()
		return electUnclean(cmd.Context(), kadm.NewClient(cl), *execute, cmd.OutOrStdout(),
			func(name string, p int32) bool {
				partitionMatches := p == *partition || !fs.Changed("partition")
				return *topic == "" || (name == *topic && partitionMatches)
			})
	}
	return cmd
}

// electUnclean shows what unclean elections of the wanted partitions would lose, and runs the
// elections if execute is set.
func electUnclean(
	ctx context.Context, adm *kadm.Client, execute bool, stdout io.Writer,
	wanted func(topic string, partition int32) bool,
) error {
	adm.SetTimeoutMillis(recoverTimeoutMillis)
	results, err := adm.ElectLeaders(ctx, messages.ElectionTypeUncleanDryRun, nil)
	if err != nil {
		return err
	}
	selected := kadm.TopicsSet{}
	for name, partitions := range results {
		for p := range partitions {
			if wanted(name, p) {
				selected.Add(name, p)
			}
		}
	}
	switch {
	case len(selected) == 0:
		printf(stdout, "No selected partition lacks an in-sync replica.\n")
	case !execute:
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
		return fmt.Errorf("%s cannot be recovered", plural.Count(failed, "partition"))
	}
	return nil
}
