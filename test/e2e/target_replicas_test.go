//go:build integration

package e2e

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

func TestTargetOfOneBrokerGetsNewTopicsAndPartitions(t *testing.T) {
	requireFaultSuite(t)
	for _, version := range []kafka.Version{kafka.V39, kafka.Latest} {
		t.Run(string(version), func(t *testing.T) { checkTargetOfOneBroker(t, version) })
	}
}

func checkTargetOfOneBroker(t *testing.T, version kafka.Version) {
	t.Helper()
	first := "trial-" + string(version)
	late := first + "-late"
	c := kafka.Start(t, kafka.Options{
		Version: version, ClusterID: kafka.OtherClusterID, Properties: settings("broker.session.timeout.ms=9000"),
	})
	fix := newFixture(t, NodeOptions{})
	fix.createTopic(first, 1, 1)
	fix.createMirror("m")
	w := fix.addTarget(c, first, "--accept-risks=no-cordon")

	fix.createTopic(late, 4, 1)
	_, err := fix.a.Admin.UpdatePartitions(fix.ctx, 4, first)
	require.NoError(t, errors.Join(err, testkit.AwaitTopic(fix.ctx, fix.a.cl, first, 4)))
	fix.produceToSource(first, Records{Count: 200})
	fix.produceToSource(late, Records{Count: 200})
	w.awaitFed(c.IDs(), first, late)

	if version == kafka.V39 { // it accepts an assignment to the guest alone
		detail, err := w.onTarget.a.Topic(w.ctx, late)
		require.NoError(t, err)
		moves := kadm.AlterPartitionAssignmentsReq{late: {0: {detail.Partitions[0].Leader}}}
		moved, err := w.onTarget.a.Admin.AlterPartitionAssignments(w.ctx, moves)
		require.NoError(t, errors.Join(err, moved.Error()))
		fix.produceToSource(late, Records{Count: 200, From: 200})
		w.awaitFed(c.IDs(), late)
	}

	w.awaitProtected()
	w.kagami(0, "failover", "--yes")
	w.onTarget.requireReturned(w.snapshotLogs(w.b, first, late))
	_, err = w.write(late)
	require.NoError(t, err)
}
