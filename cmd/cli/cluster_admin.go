package cli

import (
	"errors"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/wire"
)

func unregisterCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "unregister NODE", Short: "Remove a stopped node from the cluster for good", Args: oneArg("the node's ID"),
		Example: "  kagami cluster unregister 4",
	}
	conn := addConnectionFlags(cmd)
	asJSON := addJSONFlag(cmd)
	confirm := addConfirmation(cmd)
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, args []string) error {
		id, err := strconv.ParseUint(args[0], 10, 31)
		if err != nil {
			return errors.New("specify the node's ID")
		}
		if err := confirm("Unregister node " + args[0] +
			"? It can rejoin only with an empty data directory."); err != nil {
			return err
		}
		resp, err := (&kmsg.UnregisterBrokerRequest{BrokerID: int32(id)}).RequestWith(cmd.Context(), cl)
		if err == nil {
			err = wire.ResponseError(resp.ErrorCode, resp.ErrorMessage)
		}
		if err != nil {
			return fmt.Errorf("unregister node %d: %w", id, err)
		}
		return printDone(cmd.OutOrStdout(), *asJSON, "Unregistered", "node", args[0])
	})
	return cmd
}

func moveCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "move TOPIC --partition N --replicas NODES",
		Short: "Start or cancel the move of one partition to other nodes", Args: oneArg("the topic's name"),
		Example: "  kagami cluster move orders --partition 0 --replicas 2,3,4\n  kagami cluster move orders " +
			"--partition 0 --cancel",
	}
	conn := addConnectionFlags(cmd)
	asJSON := addJSONFlag(cmd)
	fs := cmd.Flags()
	partition := fs.Int32("partition", 0, "the partition (required)")
	replicas := fs.Int32Slice("replicas", nil, "IDs of the target `NODES`, the leader first")
	cancel := fs.Bool("cancel", false, "return to the original replicas")
	cmd.MarkFlagsOneRequired("partition")
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, args []string) error {
		if *cancel == (len(*replicas) > 0) {
			return errors.New("specify either --replicas or --cancel")
		}
		req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
		name := fmt.Sprint(args[0], "-", *partition)
		req.Topics = []kmsg.AlterPartitionAssignmentsRequestTopic{{ // nil replicas cancel the move
			Topic: args[0], Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{
				Partition: *partition, Replicas: *replicas,
			}},
		}}
		resp, err := req.RequestWith(cmd.Context(), cl)
		if err == nil {
			err = wire.ResponseError(resp.ErrorCode, resp.ErrorMessage)
			for _, t := range resp.Topics {
				for _, p := range t.Partitions {
					err = errors.Join(err, wire.ResponseError(p.ErrorCode, p.ErrorMessage))
				}
			}
		}
		if err != nil {
			return fmt.Errorf("reassign %s: %w", name, err)
		}
		return printDone(cmd.OutOrStdout(), *asJSON,
			map[bool]string{false: "Started", true: "Canceled"}[*cancel], "move", name)
	})
	return cmd
}

func mirroringCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "mirroring disable|enable", Short: "Suspend or continue all mirroring, through the feature mirror.version",
		Args:    oneArg("disable or enable"),
		Example: "  kagami cluster mirroring disable", ValidArgs: []string{"disable", "enable"},
	}
	conn := addConnectionFlags(cmd)
	asJSON := addJSONFlag(cmd)
	confirm := addConfirmation(cmd)
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, args []string) error {
		const upgrade, safeDowngrade = 1, 2
		update := kmsg.UpdateFeaturesRequestFeatureUpdate{
			Feature:         "mirror.version",
			MaxVersionLevel: 1,
			UpgradeType:     upgrade,
		}
		done := "Enabled"
		if args[0] == "disable" {
			if err := confirm("Disable all mirroring? A failover is impossible until you enable it again."); err !=
				nil {
				return err
			}
			update.MaxVersionLevel = 0
			update.UpgradeType = safeDowngrade
			done = "Disabled"
		} else if args[0] != "enable" {
			return unknownName(cmd, "action", args[0], cmd.ValidArgs)
		}
		req := kmsg.NewPtrUpdateFeaturesRequest()
		req.FeatureUpdates = append(req.FeatureUpdates, update)
		resp, err := req.RequestWith(cmd.Context(), cl)
		if err == nil {
			err = wire.ResponseError(resp.ErrorCode, resp.ErrorMessage)
			for _, r := range resp.Results {
				err = errors.Join(err, wire.ResponseError(r.ErrorCode, r.ErrorMessage))
			}
		}
		if err != nil {
			return fmt.Errorf("%s mirroring: %w", args[0], err)
		}
		return printDone(cmd.OutOrStdout(), *asJSON, done, "feature", update.Feature)
	})
	return cmd
}
