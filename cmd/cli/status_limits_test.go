package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestStatusNamesTheLimitThatKeepsAMirrorIncomplete(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		setLimit := func(name, value string) {
			t.Helper()
			out, err := b.adm.AlterBrokerConfigs(t.Context(), []kadm.AlterConfig{{Name: name, Value: &value}})
			require.NoError(t, err)
			require.NoError(t, out[0].Err)
		}
		setLimit(config.MirrorRefreshInterval, "100")

		setLimit(config.PartitionsMax, "2")
		_, err := a.adm.UpdatePartitions(t.Context(), 3, "t")
		require.NoError(t, err)
		b.awaitStatus(exitFailed,
			"at risk: topic t: the source has more partitions than the copy: policy violation: 1 more partition")
		b.awaitStatus(exitFailed, config.PartitionsMax)
		setLimit(config.PartitionsMax, "3")
		b.awaitStatus(exitOK, "is protected")

		nodetest.CreateTopic(t, a.cl, "u", 1, 0, nil)
		require.Zero(t,
			nodetest.AlterMirror(t, b.cl, "m", map[string]*string{config.MirrorTopicsInclude: new("t,u")}).ErrorCode)
		b.awaitStatus(exitFailed,
			"at risk: topic u: mirroring could not be started: policy violation: 1 more partition for topic u")
		setLimit(config.PartitionsMax, "4")
		b.awaitStatus(exitOK, "is protected")

		setLimit(config.CoordinatorBytesMax, "1")
		var offsets kadm.Offsets
		offsets.AddOffset("t", 0, 5, -1)
		testkit.Await(t, "a commit on the source", func() error {
			return a.adm.CommitAllOffsets(t.Context(), "g", offsets)
		})
		b.awaitStatus(exitFailed,
			"at risk: the sync of offsets of consumer groups fails: policy violation: this node's")
		b.awaitStatus(exitFailed, config.CoordinatorBytesMax)
		setLimit(config.CoordinatorBytesMax, "1000000")
		b.awaitStatus(exitOK, "is protected")
	})
}

func TestStatusReportsBlockedACLsUntilTheFailover(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSite(t)
		b := newSite(t)
		nodetest.CreateTopic(t, a.cl, "t", 1, 1, nil)
		nodetest.CreateACLs(t, a.cl, nodetest.Allow("bob", messages.ACLTopic, "locked", messages.ACLRead))
		nodetest.CreateACLs(t, b.cl, nodetest.Allow("ANONYMOUS", messages.ACLClusterMirror, "*", messages.ACLAll))
		b.denyOperation(messages.ACLCluster, "kafka-cluster", kmsg.ACLOperationAlter)
		b.createMirrorOf(a)
		b.mustRunTool("--start --topics t")
		b.awaitStatus(exitFailed, "are not copied, because a user without ALTER on the cluster configured the mirror")
		b.mustRunTool("--stop --topics t --wait")
		b.kagami(exitOK, "", "retire --yes --topics t")
		b.kagami(exitFailed, "", "status", "is failed over")
	})
}

func TestFailoverReportsWhatWasNeverCopied(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesMirroringAll(t)
		out, err := b.adm.AlterBrokerConfigs(t.Context(),
			[]kadm.AlterConfig{{Name: config.PartitionsMax, Value: new("2")}})
		require.NoError(t, err)
		require.NoError(t, out[0].Err)
		_, err = a.adm.UpdatePartitions(t.Context(), 2, "t")
		require.NoError(t, err)
		nodetest.CreateTopic(t, a.cl, "u", 1, 1, nil)
		b.awaitStatus(exitFailed, "topic t: the source has more partitions")
		b.awaitStatus(exitFailed, "topic u: mirroring could not be started")
		nodetest.Stop(t, a.node)
		require.Regexp(t, `\nt +1 +\S+ +unknown\n`, b.kagami(exitOK, "", "failover --yes", "Also lost: topic u: "))
	})
}
