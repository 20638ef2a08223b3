package kraft

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/targets"
)

// producerPartitionsAtOnce limits the partitions in one DescribeProducers request.
const producerPartitionsAtOnce = 500

// LoggedProducers returns, by producer ID, the transactional producers that the replicas know. It leaves out the IDs
// that the target cannot have issued. The replicas may be followers.
func (c *Cluster) LoggedProducers(ctx context.Context, replicas []Replica) (map[int64]targets.LoggedProducer, error) {
	var parts [][]Replica
	for _, hosted := range byBroker(replicas) {
		parts = slices.AppendSeq(parts, slices.Chunk(hosted, producerPartitionsAtOnce))
	}

	found := make([][]activeProducer, len(parts))
	errs := make([]error, len(parts))
	parallel.For(len(parts), parallelHosts, func(i int) { found[i], errs[i] = c.describeProducers(ctx, parts[i]) })

	logged := map[int64]targets.LoggedProducer{}
	for _, p := range slices.Concat(found...) {
		known := logged[p.ProducerID]
		known.Epoch = max(known.Epoch, int16(p.ProducerEpoch))
		if at := time.UnixMilli(p.LastTimestamp); at.After(known.LastAt) {
			known.LastAt = at
		}
		logged[p.ProducerID] = known
	}
	return logged, cmp.Or(errs...)
}

type activeProducer = kmsg.DescribeProducersResponseTopicPartitionActiveProducer

// describeProducers is LoggedProducers for one request to one broker.
func (c *Cluster) describeProducers(ctx context.Context, replicas []Replica) (found []activeProducer, _ error) {
	req := kmsg.NewPtrDescribeProducersRequest()
	for _, r := range replicas {
		if n := len(req.Topics); n == 0 || req.Topics[n-1].Topic != r.Topic {
			req.Topics = append(req.Topics, kmsg.DescribeProducersRequestTopic{Topic: r.Topic})
		}
		t := &req.Topics[len(req.Topics)-1]
		t.Partitions = append(t.Partitions, r.Partition)
	}
	resp, err := request[*kmsg.DescribeProducersResponse](ctx, c.broker(replicas[0].Broker), req)
	if err != nil {
		return nil, err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			err = cmp.Or(err, codeError("DescribeProducers", p.ErrorCode, nil))
			for _, producer := range p.ActiveProducers {
				isTransactional := producer.CoordinatorEpoch >= 0 || producer.CurrentTxnStartOffset >= 0
				if isTransactional && producer.ProducerID&messages.ProducerMaskBits == 0 {
					found = append(found, producer)
				}
			}
		}
	}
	return found, err
}

// TransactionalIDsOf returns the transactional IDs that have one of the producer IDs, which must not be empty. It omits
// those that the user may not describe.
func (c *Cluster) TransactionalIDsOf(ctx context.Context, producers []int64) ([]targets.TransactionalID, error) {
	names, err := c.listTransactions(ctx, nil, producers)
	if err != nil {
		return nil, err
	}
	described, err := c.describeTransactions(ctx, names)
	var ids []targets.TransactionalID
	for _, t := range described {
		id := targets.TransactionalID{
			Name:       t.TransactionalID,
			ProducerID: t.ProducerID,
			Epoch:      t.ProducerEpoch,
			Open:       !slices.Contains([]string{"Empty", "CompleteCommit", "CompleteAbort"}, t.State),
			Timeout:    time.Duration(t.TimeoutMillis) * time.Millisecond,
		}
		if t.StartTimestamp > 0 {
			id.StartedAt = time.UnixMilli(t.StartTimestamp)
		}
		ids = append(ids, id)
	}
	return ids, err
}

// HidesTransactionalIDs reports whether the user lacks DESCRIBE on arbitrary transactional IDs. Any broker can respond,
// because brokers check the ACLs first.
func (c *Cluster) HidesTransactionalIDs(ctx context.Context, broker int32) (bool, error) {
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = []string{"kagami-permission-probe"}
	resp, err := request[*kmsg.DescribeTransactionsResponse](ctx, c.broker(broker), req)
	if err != nil {
		return false, err
	}
	if len(resp.TransactionStates) == 0 {
		return false, errNotInResponse
	}
	return resp.TransactionStates[0].ErrorCode == kerr.TransactionalIDAuthorizationFailed.Code, nil
}

// RaiseEpoch repeats InitProducerId until a transactional ID has at least the given epoch, or has exhausted its epochs
// and so has a new producer ID. That fences the ID's present producer. Each request names the epoch that it expects, so
// it fails if a producer has started since id was described. Without WRITE on the ID, the error wraps
// [targets.ErrTransactionalIDDenied].
func (c *Cluster) RaiseEpoch(ctx context.Context, id targets.TransactionalID, epoch int16) error {
	for present := id.Epoch; present < epoch; {
		req := kmsg.NewPtrInitProducerIDRequest()
		req.TransactionalID = &id.Name
		req.TransactionTimeoutMillis = int32(targets.RaiseTimeout.Milliseconds())
		req.ProducerID = id.ProducerID
		req.ProducerEpoch = present
		resp, err := request[*kmsg.InitProducerIDResponse](ctx, c.client, req)
		if err != nil {
			return err
		}
		if resp.ErrorCode != 0 || resp.ProducerID != id.ProducerID {
			return codeError("InitProducerId", resp.ErrorCode, nil)
		}
		present = resp.ProducerEpoch
	}
	return nil
}
