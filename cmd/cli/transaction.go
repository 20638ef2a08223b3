package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/messages"
)

// stateHanging is the state of a transaction that is open in a partition, but not at any coordinator.
const stateHanging = "Hanging"

// openTransaction is a transaction that holds back the last stable offset of one partition.
type openTransaction struct {
	Partition   int32  `json:"partition"`
	StartOffset int64  `json:"startOffset"`
	ProducerID  int64  `json:"producerId"`
	ID          string `json:"transactionalId,omitempty"`
	State       string `json:"state"` // the coordinator's state, Mirrored or Hanging
	producer    kadm.DescribedProducer
}

func transactionCommand() *cobra.Command {
	cmd := parentCommand("transaction", "Find and abort transactions that block read_committed consumers")
	conn := addConnectionFlags(cmd)
	cmd.AddCommand(transactionListCommand(conn), transactionAbortCommand(conn))
	return cmd
}

func openTransactions(ctx context.Context, cl *kgo.Client, topic string) ([]openTransaction, error) {
	detail, err := lookUpUsableTopic(ctx, cl, topic, kadm.OpRead)
	if err != nil {
		return nil, err
	}
	adm := kadm.NewClient(cl)
	described, err := adm.DescribeProducers(ctx, kadm.TopicDetails{topic: detail}.TopicsSet())
	described.EachPartition(func(p kadm.DescribedProducersPartition) { err = cmp.Or(err, p.Err) })
	if err != nil {
		return nil, topicError(topic, "READ", err, "")
	}
	members, err := client.Wrap(cl).MirrorTopics(ctx)
	if err != nil {
		return nil, err
	}
	m, inMirror := members[topic]
	open := []openTransaction{}
	for _, p := range described.SortedProducers() {
		if p.CurrentTxnStartOffset < 0 {
			continue
		}
		t := openTransaction{
			Partition:   p.Partition,
			StartOffset: p.CurrentTxnStartOffset,
			ProducerID:  p.ProducerID,
			State:       "Mirrored",
			producer:    p,
		}
		if !inMirror || m.Desired == messages.DesiredStopped {
			if t.ID, t.State, err = askCoordinators(ctx, adm, p); err != nil {
				return nil, fmt.Errorf("look up the transaction of producer %d, which needs DESCRIBE on all "+
					"transactional IDs: %w", p.ProducerID, err)
			}
		}
		open = append(open, t)
	}
	return open, nil
}

// askCoordinators returns the transactional ID of p, if any, and the state of its transaction in p's partition.
func askCoordinators(ctx context.Context, adm *kadm.Client, p kadm.DescribedProducer) (id, state string, _ error) {
	listed, err := adm.ListTransactions(ctx, []int64{p.ProducerID}, nil)
	if err != nil {
		return "", "", err
	}
	// The list omits the IDs that the user may not describe, whose transactions would look hanging. A
	// made-up ID shows whether the user may describe all.
	described, err := adm.DescribeTransactions(ctx, append(listed.TransactionalIDs(), "kagami-permission-probe")...)
	state = stateHanging
	for _, d := range described {
		switch {
		case errors.Is(d.Err, kerr.TransactionalIDNotFound):
		case d.Err != nil:
			err = cmp.Or(err, d.Err)
		case d.Topics.Lookup(p.Topic, p.Partition):
			id = d.TxnID
			state = d.State
		default:
			id = d.TxnID
		}
	}
	return id, state, err
}

func transactionListCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "list TOPIC",
		Short:   "List the transactions that are open in a topic",
		Example: "  kagami transaction list orders",
		Args:    oneArg("the topic's name"),
	}
	asJSON := addJSONFlag(cmd)
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, args []string) error {
		open, err := openTransactions(cmd.Context(), cl, args[0])
		if err != nil {
			return err
		}
		if *asJSON {
			return printJSON(cmd.OutOrStdout(), open)
		}
		var table [][]any
		for _, t := range open {
			table = append(table, []any{t.Partition, t.StartOffset, t.ProducerID, t.ID, t.State})
		}
		return printRows(cmd.OutOrStdout(), "PARTITION START-OFFSET PRODUCER-ID TRANSACTIONAL-ID STATE", table)
	})
	return cmd
}

func transactionAbortCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use: "abort TOPIC --partition N --start-offset OFFSET", Short: "Abort a hanging transaction in one partition",
		Args:    oneArg("the topic's name"),
		Example: "  kagami transaction abort orders --partition 0 --start-offset 1500",
	}
	asJSON := addJSONFlag(cmd)
	confirm := addConfirmation(cmd)
	partition := cmd.Flags().Int32("partition", 0, "the partition (required)")
	start := cmd.Flags().Int64("start-offset", 0, "the transaction's first offset (required)")
	cmd.MarkFlagsRequiredTogether("partition", "start-offset")
	cmd.MarkFlagsOneRequired("partition", "start-offset")
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, args []string) error {
		name := fmt.Sprintf("%s-%d@%d", args[0], *partition, *start)
		find := func() (p kadm.DescribedProducer, _ error) {
			open, err := openTransactions(cmd.Context(), cl, args[0])
			switch i := slices.IndexFunc(open, func(t openTransaction) bool {
				return t.Partition == *partition && t.StartOffset == *start
			}); {
			case i < 0:
				return p, cmp.Or(err, fmt.Errorf("no open transaction starts at %s; see kagami transaction list", name))
			case open[i].State != stateHanging:
				return p, fmt.Errorf("transaction %s is %s, so its coordinator will end it; "+
					"only a hanging one can be aborted", name, open[i].State)
			default:
				return open[i].producer, nil
			}
		}
		if _, err := find(); err != nil {
			return err
		}
		if err := confirm("Abort transaction " + name +
			"? read_committed consumers will skip its records."); err != nil {
			return err
		}
		// Look again: a transaction that ended during the first lookup seemed to hang, and a marker would
		// abort the producer's next one.
		p, err := find()
		if err != nil {
			return err
		}
		marker := kadm.TxnMarkers{
			ProducerID:       p.ProducerID,
			ProducerEpoch:    p.ProducerEpoch,
			CoordinatorEpoch: max(p.CoordinatorEpoch, 0),
		}
		marker.Topics.Add(p.Topic, p.Partition)
		written, err := kadm.NewClient(cl).WriteTxnMarkers(cmd.Context(), marker)
		written.EachPartition(func(r kadm.TxnMarkersPartitionResponse) { err = cmp.Or(err, r.Err) })
		if err != nil {
			return fmt.Errorf("abort transaction %s, which needs ALTER on the cluster: %w", name, err)
		}
		return printDone(cmd.OutOrStdout(), *asJSON, "Aborted", "transaction", name)
	})
	return cmd
}
