//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

func TestTargetOfOneBrokerGetsNewTopicsAndPartitions(t *testing.T) {
	t.Parallel()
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

func TestNewTopicsGetReplicasOnTheRegisteredBrokers(t *testing.T) {
	t.Parallel()
	const prefix = "replicas-"
	c := kafka.Start(t, kafka.Options{Brokers: 3, ClusterID: kafka.OtherClusterID,
		Properties: settings("broker.session.timeout.ms=9000")})
	require.NoError(t, c.Stop(3))
	fix := newFixture(t, NodeOptions{})
	create := func(name string) {
		fix.createTopic(prefix+name, 2, 1)
		fix.produceToSource(prefix+name, Records{Count: 100})
		fix.alterTopic(fix.a, prefix+name, map[string]*string{"min.insync.replicas": new("2")})
	}
	create("first")
	fix.createMirror("m")
	w := fix.addTarget(c, prefix)
	awaitReplicas := func(name string, hosts int) {
		w.awaitPartitions(prefix+name, fmt.Sprint(hosts, " replicas and the guest"), func(p kadm.PartitionDetail) bool {
			return !isHost(p.Leader) && len(p.Replicas) == hosts+1
		})
	}
	create("default")
	awaitReplicas("first", 3)
	awaitReplicas("default", 3)

	require.Contains(t, w.kagami(1, "target", "add", "--replication-factor", "4"), "only 3 registered brokers")
	require.Contains(t, w.kagami(0, "target", "add", "--replication-factor", "1"), "New topics get 1 replica,")
	create("single")
	awaitReplicas("single", 1)
	w.kagami(0, "target", "add", "--replication-factor", "3")
	require.Contains(t, w.kagami(0, "target", "add", "--replication-factor", "3"), "Nothing was changed")
	create("triple")
	awaitReplicas("triple", 3)
	w.awaitStatus("fewer than 3 replicas")
	require.Regexp(t, `replicas-single[^,]*fewer than 3 replicas`, w.kagami(0, "status", "--wait", "2m"))

	w.kagami(0, "failover", "--yes")
	for name, minISR := range map[string]string{"first": "2", "default": "2", "single": "", "triple": "2"} {
		w.awaitOverride(prefix+name, "min.insync.replicas", minISR)
		offset, err := w.write(prefix + name)
		require.NoError(t, err, name)
		require.Positive(t, offset, name)
	}
}
