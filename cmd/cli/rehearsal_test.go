package cli

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

// kagamiAsBob is like kagami, for a user who is not a super user of a secured site.
func (s *site) kagamiAsBob(wantCode int, line string, want ...string) {
	s.t.Helper()
	login := nodetest.WriteFile(s.t, filepath.Join(s.t.TempDir(), "bob"),
		"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"+
			`sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="bob" password="bob-4711";`)
	secured := site{t: s.t, address: s.node.Addr("SASL_PLAINTEXT")}
	secured.kagami(wantCode, "", line+" --command-config "+login, want...)
}

func TestDryRunsCheckTheCallersPermissions(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSecuredSite(t)
		b := newSecuredSite(t)
		nodetest.CreateTopic(t, a.cl, "t", 1, 1, nil)
		nodetest.CreateTopic(t, a.cl, "u", 1, 1, nil)
		// No copied ACL can prevent a stop, so it must not fail a dry run either.
		nodetest.CreateACLs(t, a.cl, denied(nodetest.Allow("bob", messages.ACLTopic, "t", messages.ACLAlterConfigs)))
		b.createMirrorOf(a)
		b.mustRunTool("--start --topics t")
		b.awaitStatus(exitOK, "is protected")
		allow := func(kind messages.ACLResourceType, name string, op messages.ACLOperation) {
			nodetest.CreateACLs(t, b.cl, nodetest.Allow("bob", kind, name, op))
		}
		allow(messages.ACLClusterMirror, "m", messages.ACLDescribe)
		b.kagamiAsBob(exitFailed, "failover --dry-run", "RECORDS-NOT-COPIED", `needs ALTER on mirror "m"`)

		allow(messages.ACLClusterMirror, "m", messages.ACLAll)
		allow(messages.ACLTopic, "*", messages.ACLRead)
		const start = "mirror start --mirror m --topics u --dry-run"
		dryRuns := []string{"failover --dry-run", "switchover --dry-run --quiet-period 0s", start}
		for _, line := range append(dryRuns, "switchover") {
			b.kagamiAsBob(exitFailed, line, "User:bob needs ALTER_CONFIGS on topic")
		}
		allow(messages.ACLTopic, "*", messages.ACLAlterConfigs)
		for _, line := range dryRuns {
			b.kagamiAsBob(exitOK, line)
		}

		b.kagamiAsBob(exitFailed, start+" --force", "needs DELETE")
		bob := client.Wrap(b.node.DialAs(t, "bob"))
		require.ErrorContains(t, bob.AuthorizeStop(t.Context(), "m", []string{"t"}, client.StopOptions{RewindTo: 1}),
			"needs DELETE")
		require.ErrorContains(t, bob.AuthorizeDrop(t.Context(), "t"), "needs DELETE")
		allow(messages.ACLCluster, messages.ACLClusterName, messages.ACLDescribe)
		allow(messages.ACLCluster, messages.ACLClusterName, messages.ACLDescribeConfigs)
		b.kagamiAsBob(exitFailed, "cluster rebalance --dry-run", "needs ALTER on the cluster")
		b.kagami(exitOK, "", "cluster rebalance --dry-run")
		b.requireReadOnly()
		b.kagamiAsBob(exitOK, "failover --yes")
	})
}

// storeSilentTarget gives mirror m a target whose feed never reports.
func (s *site) storeSilentTarget() {
	s.t.Helper()
	start := messages.StartTarget{Target: messages.Target{Mirror: "m", ID: "1", ClusterID: "c", Address: "c:9092"}}
	require.NoError(s.t, s.node.Controller.Submit(s.t.Context(), messages.Requester{}, start).Failure())
}

func TestDryRunsThatChangeATargetNeedAlterOnTheCluster(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSecuredSite(t)
		b := newSecuredSite(t)
		nodetest.CreateTopic(t, a.cl, "t", 1, 1, nil)
		b.createMirrorOf(a)
		b.mustRunTool("--start --topics t")
		b.awaitStatus(exitOK, "is protected")
		b.storeSilentTarget()
		nodetest.CreateACLs(t, b.cl,
			nodetest.Allow("bob", messages.ACLClusterMirror, "*", messages.ACLAll),
			nodetest.Allow("bob", messages.ACLTopic, "*", messages.ACLAll))
		dir := t.TempDir()
		nodetest.WriteFile(t, filepath.Join(dir, "target"), "bootstrap.servers=c:9092\n")
		file := nodetest.WriteFile(t, filepath.Join(dir, "mirrors.yaml"), `
mirrors:
  new:
    topics: [u]
    config: {bootstrap.servers: "`+a.address+`"}
    target: {config: {file: target}}
`)
		dryRuns := []string{"failover --to kagami --dry-run", "apply --dry-run -f " + file}
		for _, line := range dryRuns {
			b.kagamiAsBob(exitFailed, line, "needs ALTER on the cluster")
		}
		alter := nodetest.Allow("bob", messages.ACLCluster, messages.ACLClusterName, messages.ACLAlter)
		nodetest.CreateACLs(t, b.cl, alter)
		for _, line := range dryRuns {
			b.kagamiAsBob(exitOK, line)
		}
	})
}

func TestSwitchoverDoesNotStopBeforeTheTargetHasBeenChecked(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		_, b := mirroredSites(t)
		b.awaitStatus(exitOK, "is protected")
		b.storeSilentTarget()
		b.kagami(exitFailed, "", "switchover --yes --quiet-period 0s --timeout 10s",
			"not all checks have run against the target yet")
		require.True(t, b.node.Store.Image().Topic("t").IsMirrored())
	})
}

func TestDryRunOfASwitchoverNamesClientsAndChangesNothing(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.awaitStatus(exitOK, "is protected")
		out := &triggerWriter{text: "Watching", f: func() { a.produce(1) }}
		args := []string{"switchover", "--dry-run", "--reverse", "--quiet-period", "0s", "-b", b.address}
		require.Equal(t, exitOK, run(t.Context(), args, out, out), out.String())
		require.Regexp(t, "(?s)1 topic of mirror m writable on this cluster.*a producer is writing to topic t",
			out.String())
		a.produce(1)
		b.requireReadOnly()
		require.Empty(t, a.node.Store.Image().Mirrors())

		a.denyOperation(messages.ACLClusterMirror, "m", kmsg.ACLOperationCreate)
		b.kagami(exitFailed, "", "switchover --dry-run --reverse", `needs CREATE on mirror "m"`)
		a.denyOperation(messages.ACLTopic, "t", kmsg.ACLOperationAlterConfigs)
		b.kagami(exitFailed, "", "switchover --dry-run", "could not be fenced")
		b.denyOperation(messages.ACLTopic, "t", kmsg.ACLOperationAlterConfigs)
		require.Contains(t, b.runTool(exitFailed, "--stop --topics t --dry-run"), "needs ALTER_CONFIGS")
	})
}
