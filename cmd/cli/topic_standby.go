package cli

// This file recognizes the topics of a target. Kafka's clients get only retriable errors for them, and wait forever.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch/kraft"
	"kagami/messages"
)

// standbyTimeout limits each request of the check, because the guest's address may be unreachable from here.
const standbyTimeout = 3 * time.Second

func standbyError(topic string) error {
	return fmt.Errorf("topic %s is a standby: it rejects writes, and cannot be read while Kagami feeds it, until a "+
		"failover or switchover makes it writable. To check its records, run kagami verify -b KAGAMI with Kagami's "+
		"address", topic)
}

func hasStandbyLock(configs map[string]string) bool {
	return configs[messages.LockSize] == messages.TargetLock()[messages.LockSize]
}

// lookUpUsableTopic is like [lookUpTopic], but fails if the topic is a standby that does not allow the operation, which
// is a read or a write. A standby can be read while the target's own brokers lead it.
func lookUpUsableTopic(
	ctx context.Context, cl *kgo.Client, topic string, op kadm.ACLOperation,
) (kadm.TopicDetail, error) {
	detail, err := lookUpTopic(ctx, cl, topic)
	if err != nil {
		return detail, err
	}
	bounded, cancel := context.WithTimeoutCause(ctx, standbyTimeout, messages.ErrTimedOut)
	defer cancel()
	configs, configsErr := readTopicConfigs(bounded, cl, topic)
	locked := hasStandbyLock(configs)
	if locked && op == kadm.OpWrite {
		return detail, standbyError(topic)
	}
	asked := map[int32]bool{}
	for _, p := range detail.Partitions.Sorted() {
		// An application's user seldom has DESCRIBE_CONFIGS, which leaves the guest's ID as the only sign.
		suspected := locked || (configsErr != nil && slices.ContainsFunc(p.Replicas, kraft.IsDefaultGuestID))
		if !suspected || asked[p.Leader] {
			continue
		}
		asked[p.Leader] = true
		if !servesClients(ctx, cl, detail.ID, p) {
			return detail, standbyError(topic)
		}
	}
	return detail, nil
}

// servesClients reports whether the leader of a partition acts as such for a consumer, which a guest never does.
func servesClients(ctx context.Context, cl *kgo.Client, id kadm.TopicID, p kadm.PartitionDetail) bool {
	if p.Leader < 0 { // the guest lacks this client's listener
		return false
	}
	ctx, cancel := context.WithTimeoutCause(ctx, standbyTimeout, messages.ErrTimedOut)
	defer cancel()
	partition := kmsg.NewFetchRequestTopicPartition()
	partition.Partition = p.Partition
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID = -1
	req.Topics = []kmsg.FetchRequestTopic{{
		Topic: p.Topic, TopicID: id, Partitions: []kmsg.FetchRequestTopicPartition{partition},
	}}
	resp, err := req.RequestWith(ctx, cl.Broker(int(p.Leader)))
	if err != nil {
		return false
	}
	for _, t := range resp.Topics {
		for _, got := range t.Partitions {
			err = kerr.ErrorForCode(got.ErrorCode)
		}
	}
	return !errors.Is(err, kerr.NotLeaderForPartition)
}
