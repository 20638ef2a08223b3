package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestOnlyAHangingTransactionCanBeAborted(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := &site{
			t: t, dir: t.TempDir(), address: nodetest.FreeAddr(t),
			options: []string{"transaction.state.log.num.partitions=1"},
		}
		s.start()
		nodetest.CreateTopic(t, s.cl, "t", 1, 3, nil)
		producer := testkit.Client(t, s.address, kgo.TransactionalID("x"), kgo.TransactionTimeout(testkit.Timeout))
		require.NoError(t, producer.BeginTransaction())
		require.NoError(t, producer.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
		const abort = "transaction abort t --partition 0 --start-offset 3"
		require.Regexp(t, `STATE 0 3 \d+ x Ongoing$`, s.words("transaction list t"))
		s.kagami(exitFailed, "y\n", abort, "t-0@3 is Ongoing")

		// A transaction whose ID is hidden from the user looks like one that no coordinator knows.
		s.denyOperation(messages.ACLTransactionalID, "*", kmsg.ACLOperationDescribe)
		s.kagami(exitFailed, "y\n", abort, "needs DESCRIBE on all transactional IDs")
		s.kagami(exitOK, "y\n", "acl remove --transactional-id *")
		s.denyOperation(messages.ACLTransactionalID, "x", kmsg.ACLOperationDescribe)
		require.Contains(t, s.words("transaction list t --json"), `"state":"Hanging"`)
		s.kagami(exitFailed, "y\n", "transaction abort t --partition 0 --start-offset 2",
			"no open transaction starts at t-0@2")
		s.kagami(exitOK, "y\n", abort, "Aborted transaction t-0@3.")
		stable, err := s.adm.ListCommittedOffsets(t.Context(), "t")
		require.NoError(t, err)
		require.EqualValues(t, 5, stable["t"][0].Offset)
	})
}

func TestClusterCommandsReachTheController(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newSite(t)
		nodetest.CreateTopic(t, s.cl, "t", 1, 0, nil)
		s.kagami(exitOK, "y\n", "cluster mirroring disable")
		require.Zero(t, s.node.Store.Image().MirrorVersion())
		s.kagami(exitOK, "", "cluster mirroring enable")
		require.EqualValues(t, 1, s.node.Store.Image().MirrorVersion())
		s.kagami(exitOK, "", "cluster move t --partition 0 --replicas 1", "Started move t-0.")
		for line, want := range map[string]string{
			"cluster move t --partition 0":              "either --replicas or --cancel",
			"cluster move t --replicas 1":               "partition",
			"cluster move t --partition 0 --replicas 7": "node 7",
			"cluster move t --partition 0 --cancel":     "no reassignment in progress",
			"cluster unregister 1 --yes":                "unregister node 1: ",
		} {
			s.kagami(exitFailed, "", line, want)
		}
	})
}
