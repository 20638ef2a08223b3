//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

func TestReturnGivesARebuiltClusterTheAccessOfItsApplications(t *testing.T) {
	t.Parallel()
	const topic, quota = "orders", "producer_byte_rate"
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{Secure: true, Properties: settings(patientController)}),
		NodeOptions{Properties: settings("authorizer.class.name="+standardAuthorizer, "super.users=User:ANONYMOUS")})
	fix.connect(clusterTestTimeout)
	app := fix.source.Security().Other
	grant := func(user string, op kmsg.ACLOperation, kind kmsg.ACLResourceType, name string) aclBinding {
		return aclBinding{
			kind, kmsg.ACLResourcePatternTypeLiteral, name, "User:" + user, "*", op, kmsg.ACLPermissionTypeAllow,
		}
	}
	reads := grant(app.Name, kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, topic)
	joins := grant(app.Name, kmsg.ACLOperationRead, kmsg.ACLResourceTypeGroup, "*")
	writes := grant(app.Name, kmsg.ACLOperationWrite, kmsg.ACLResourceTypeTopic, topic)
	revoked := grant("fired", kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, topic)
	require.NoError(t, addACLs(fix.ctx, fix.a, reads, joins, revoked))
	fix.createTopic(topic, 1, 1)
	fix.produceToSource(topic, Records{Count: 10})
	fix.createMirror("m")
	fix.start("m", topic)
	fix.awaitACLs(fix.b, reads, joins, revoked)
	fix.failOver("m", topic)

	require.NoError(t, errors.Join(addACLs(fix.ctx, fix.b, writes), deleteACL(fix.ctx, fix.b, revoked)))
	res, err := Run(fix.ctx, "kagami", "acl", "grant", "oncall", "User:ops", "--bootstrap-server", fix.bootstrap())
	require.NoError(t, err)
	require.Zero(t, res.Code, res.Stderr)
	_, err = fix.b.Admin.AlterClientQuotas(fix.ctx, []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "user", Name: &app.Name}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: quota, Value: 1e6}},
	}})
	require.NoError(t, err)
	require.NoError(t, fix.source.Rebuild(fix.ctx))
	fix.connect(clusterTestTimeout)

	// The clients use the inter-broker listener. No other risk may need consent.
	start := []string{fix.targetConfig(), "--accept-risks=shared-listener"}
	plan := fix.runJSON(0, "m", "reverse --dry-run", start...)
	require.Regexp(t, "creates these ACLs.*User:alice WRITE TOPIC orders", strings.Join(plan.Notes, "\n"))
	fix.startReturn("m", start...)
	fix.switchBack("m")
	fix.awaitACLs(fix.a, reads, joins, writes)
	quotas, err := fix.a.Admin.DescribeClientQuotas(fix.ctx, false, nil)
	require.NoError(t, err)
	require.Len(t, quotas, 1)
	require.Equal(t, kadm.ClientQuotaValues{{Key: quota, Value: 1e6}}, quotas[0].Values)

	cl := testkit.Client(t, fix.source.Bootstrap(),
		append(fix.source.Security().ClientOptions(app), kgo.ConsumerGroup("shop"), kgo.ConsumeTopics(topic))...)
	require.NoError(t, cl.ProduceSync(fix.ctx, &kgo.Record{Topic: topic}).FirstErr())
	for read := 0; read < 11; {
		fetches := cl.PollFetches(fix.ctx)
		require.NoError(t, fetches.Err())
		read += fetches.NumRecords()
	}
	require.NoError(t, cl.CommitUncommittedOffsets(fix.ctx))

	// Once Kagami has copied a new ACL, it has also followed those that the cluster lacks.
	later := grant("hired", kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, topic)
	require.NoError(t, addACLs(fix.ctx, fix.a, later))
	fix.runJSON(0, "m", "reverse --yes")
	var onKagami []string
	testkit.Eventually(t, func() bool {
		onKagami, _ = listACLs(fix.ctx, fix.b)
		return slices.Contains(onKagami, later.String())
	}, "the mirror copies ACLs again")
	require.Subset(t, onKagami, sortedStrings([]aclBinding{reads, joins, writes}))

	// The ACL that was created on Kagami now follows the source too.
	require.NoError(t, deleteACL(fix.ctx, fix.a, writes))
	testkit.Eventually(t, func() bool {
		onKagami, err = listACLs(fix.ctx, fix.b)
		return err == nil && !slices.Contains(onKagami, writes.String())
	}, "the revocation reaches Kagami")
}

// awaitACLs waits until a cluster has exactly the given ACLs.
func (fix *fixture) awaitACLs(side *Side, want ...aclBinding) {
	fix.t.Helper()
	testkit.Await(fix.t, "the ACLs of "+side.Name, func() error {
		got, err := listACLs(fix.ctx, side)
		if !slices.Equal(got, sortedStrings(want)) {
			err = errors.Join(err, fmt.Errorf("got %q", got))
		}
		return err
	})
}
