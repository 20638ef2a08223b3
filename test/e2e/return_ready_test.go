//go:build integration

package e2e

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

func TestReturnPlanTellsReadinessBeforeAFailover(t *testing.T) {
	t.Parallel()
	const mirror, busy, open = "m", "busy", "open"
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{Secure: true, Properties: settings(patientController)}),
		NodeOptions{})
	// The copy gets this config only at the failover. Until then it looks like a harmful difference.
	fix.createTopic(busy, 1, 1, "message.timestamp.type=LogAppendTime", "message.timestamp.after.max.ms=1000")
	fix.createTopic(open, 1, 1)
	fix.produceToSource(busy, Records{Count: 10})
	fix.commitOffset(fix.a, "app", busy, 5)
	fix.createMirror(mirror)
	fix.start(mirror, busy, open)
	fix.awaitState(mirror, "MIRRORING", busy, open)
	fix.beginTransaction(fix.source.Bootstrap(), open, fix.sourceOptions()...)
	load, err := StartLoad(fix.source.Bootstrap(), LoadOptions{
		Topics: []string{busy}, Pause: loadPause, Client: fix.sourceOptions(),
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, load.Stop()) }()
	awaitRestored := fix.rememberTargetSettings(busy, open)

	var ready kafka.Result
	testkit.Eventually(t, func() bool {
		ready, err = fix.tryCommand(mirror, "reverse --dry-run", fix.targetConfig())
		t.Log(ready.Stdout)
		return err == nil && ready.Code == 0
	}, "the configs are copied")
	require.Contains(t, ready.Stderr, "A reversal would be possible")
	require.Contains(t, ready.Stdout, "have not moved to Kagami yet")
	fix.requireRefusals(fix.runJSON(1, mirror, "reverse --dry-run"), "set guest.principals")
	require.Equal(t, messages.ReversalNone, fix.runJSON(0, mirror, "reverse --yes", acceptAnyRisk).Reversal.Kind)

	s := fix.source.Security()
	asOther := s.ClientProperties(s.Other)
	denied := fix.runJSON(1, mirror, "reverse --dry-run", fix.targetConfig(propertyLines(asOther)...))
	fix.requireRefusals(denied, "cluster: DESCRIBE_CONFIGS, ALTER, possibly CLUSTER_ACTION;",
		"lacks READ on .*: busy, open$", "lacks ALTER_CONFIGS on .*: busy, open$")
	require.Contains(t, denied.NotChecked, "access to the controllers, for lack of DESCRIBE_CONFIGS on the cluster")
	for _, op := range []kmsg.ACLOperation{kmsg.ACLOperationDescribeConfigs, kmsg.ACLOperationDescribe} {
		require.NoError(t, addACLs(fix.ctx, fix.a, aclBinding{
			kmsg.ACLResourceTypeCluster, kmsg.ACLResourcePatternTypeLiteral, "kafka-cluster", "User:" + s.Other.Name,
			"*", op, kmsg.ACLPermissionTypeAllow,
		}))
	}
	var plan messages.TargetReport
	testkit.Eventually(t, func() bool {
		plan = fix.runJSON(1, mirror, "reverse --dry-run",
			fix.targetConfig(append(propertyLines(asOther), "controller.bootstrap.servers=127.0.0.1:1")...))
		return strings.Contains(plan.Refusals[0], "cluster: ALTER, CLUSTER_ACTION;")
	}, "the ACLs take effect")
	fix.requireRefusals(plan, "ALTER, CLUSTER_ACTION", "lacks READ", "lacks ALTER_CONFIGS",
		"cannot read the metadata log from the controllers")
	t.Log(plan.NotChecked)

	awaitRestored()
	fix.awaitState(mirror, "MIRRORING", busy, open)
}
