//go:build integration

package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// A switchover that waits for a transaction refers to these commands, so they must also work with Apache Kafka.
func TestHangingTransactionIsAbortedOnKafka(t *testing.T) {
	t.Parallel()
	source := kafka.Start(t,
		kafka.Options{Properties: map[string]string{"transaction.partition.verification.enable": "false"}})
	ctx := t.Context()
	cl := testkit.Client(t, source.Bootstrap(), kgo.TransactionalID("x"), kgo.MaxVersions(kversion.V3_5_0()))
	adm := kadm.NewClient(cl)
	_, err := adm.CreateTopic(ctx, 1, 1, nil, "t")
	require.NoError(t, err)
	require.NoError(t, cl.BeginTransaction())
	require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Topic: "t"}).FirstErr())

	// The client does not know that its transaction has ended, so it does not add the partition to the next one.
	id, epoch, err := cl.ProducerID(ctx)
	require.NoError(t, err)
	ended, err := (&kmsg.EndTxnRequest{TransactionalID: "x", ProducerID: id, ProducerEpoch: epoch}).RequestWith(ctx, cl)
	require.NoError(t, err)
	require.NoError(t, kerr.ErrorForCode(ended.ErrorCode))
	stableAt := func(offset int64) func() bool {
		return func() bool {
			stable, err := adm.ListCommittedOffsets(ctx, "t")
			return err == nil && stable["t"][0].Offset == offset
		}
	}
	testkit.Eventually(t, stableAt(2), "the transaction's marker")
	require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Topic: "t"}).FirstErr())

	transaction := func(args ...string) string {
		res, err := Run(ctx, "kagami",
			append([]string{"transaction", "--bootstrap-server", source.Bootstrap()}, args...)...)
		require.NoError(t, err)
		require.Zero(t, res.Code, res.Stderr)
		return res.Stdout
	}
	require.Regexp(t, `0 +2 +\d+ +x +Hanging`, transaction("list", "t"))
	transaction("abort", "t", "--yes", "--partition", "0", "--start-offset", "2")
	testkit.Eventually(t, stableAt(4), "the second marker")
}
