package fetch

import (
	"context"
	"errors"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// BrokerSettings returns the named settings of the first of the brokers that responds. The value of a setting that the
// broker has but hides is nil. Apache Kafka hides those of its plugins, such as the authorizer. It requires
// DESCRIBE_CONFIGS on the cluster.
func (s *Source) BrokerSettings(
	ctx context.Context, brokers []Broker, names []string,
) (values map[string]*string, err error) {
	err = s.connectionError("DescribeConfigs", errors.New("the metadata lists no brokers"))
	for _, b := range brokers {
		values, err = s.settingsOf(ctx, b, names)
		if err == nil || IsDenied(err) {
			break
		}
	}
	return values, err
}

func (s *Source) settingsOf(ctx context.Context, b Broker, names []string) (map[string]*string, error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	req.Resources = []kmsg.DescribeConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: strconv.Itoa(int(b.ID)), ConfigNames: names,
	}}
	resp, err := req.RequestWith(ctx, s)
	if err != nil {
		return nil, err
	}
	if len(resp.Resources) != 1 {
		return nil, errors.New("the response to DescribeConfigs does not describe the broker")
	}
	r := resp.Resources[0]
	values := map[string]*string{}
	for _, c := range r.Configs {
		if slices.Contains(names, c.Name) {
			values[c.Name] = c.Value
		}
	}
	return values, codeError("DescribeConfigs", r.ErrorCode, r.ErrorMessage)
}

// TransactionalIDs returns the sorted transactional IDs on which the mirror's user has DESCRIBE. The error wraps
// [ErrUnsupported] before Kafka 3.0.
func (s *Source) TransactionalIDs(ctx context.Context) (ids []string, _ error) {
	resp, err := kmsg.NewPtrListTransactionsRequest().RequestWith(ctx, s)
	if err != nil {
		return nil, err
	}
	for _, t := range resp.TransactionStates {
		ids = append(ids, t.TransactionalID)
	}
	slices.Sort(ids)
	return slices.Compact(ids), codeError("ListTransactions", resp.ErrorCode, nil)
}

// TransactionTimeouts returns the transaction.timeout.ms of the producers that last used the IDs. It omits the IDs that
// the source does not describe.
func (s *Source) TransactionTimeouts(ctx context.Context, ids []string) (map[string]int64, error) {
	if len(ids) == 0 {
		return map[string]int64{}, nil
	}
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = ids
	resp, err := req.RequestWith(ctx, s)
	if err != nil {
		return nil, err
	}
	millis := map[string]int64{}
	for _, t := range resp.TransactionStates {
		if t.ErrorCode == 0 {
			millis[t.TransactionalID] = int64(t.TimeoutMillis)
		}
	}
	return millis, nil
}

// DeniesCommit reports whether the source says that the last transaction of a producer ID and epoch is open or aborted.
// It says nothing once the transactional ID has moved on, or without DESCRIBE on it.
func (s *Source) DeniesCommit(
	ctx context.Context, transactionalID string, producerID int64, epoch int16,
) (bool, error) {
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = []string{transactionalID}
	resp, err := req.RequestWith(ctx, s)
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(resp.TransactionStates, func(t kmsg.DescribeTransactionsResponseTransactionState) bool {
		if t.ErrorCode != 0 || t.ProducerID != producerID {
			return false
		}
		switch t.State {
		case "Ongoing":
			return t.ProducerEpoch == epoch
		case "PrepareAbort", "CompleteAbort", "PrepareEpochFence": // an abort can bump the epoch
			return t.ProducerEpoch == epoch || t.ProducerEpoch-1 == epoch
		default:
			return false
		}
	}), nil
}
