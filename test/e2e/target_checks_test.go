//go:build integration

package e2e

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/test/kafka"
)

func TestTargetIsCheckedInsteadOfKagami(t *testing.T) {
	t.Parallel()
	const topic, note = "checked-orders", "auto.create.topics.enable is true on the source, but false on the target"
	open := func() map[string]string {
		return settings("authorizer.class.name="+standardAuthorizer, "allow.everyone.if.no.acl.found=true", "auto.create.topics.enable=true")
	}
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{Properties: open()}), NodeOptions{Properties: open()})
	fix.createTopic(topic, 1, 1)
	fix.produceToSource(topic, Records{Count: 5})
	fix.createMirror("m")
	w := fix.addTarget(kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID}), "checked-", "--accept-risks")
	require.Contains(t, w.kagami(0, "check"), note)

	everyone := func() *kadm.ACLBuilder {
		return kadm.NewACLs().Topics(topic).ResourcePatternType(kadm.ACLPatternLiteral)
	}
	for _, acl := range []*kadm.ACLBuilder{everyone().Allow("User:*").Operations(kadm.OpAll), everyone().Deny("User:*").Operations(kadm.OpWrite)} {
		results, err := fix.a.Admin.CreateACLs(w.ctx, acl)
		require.NoError(t, errors.Join(err, results[0].Err))
	}
	w.awaitOutput("an ACL denies everyone reading or writing, and it is not copied to the target", 1, "status")
	require.Contains(t, w.kagami(0, "switchover", "--yes", "--quiet-period", "1s"), note)
	_, err := w.write(topic)
	require.NoError(t, err)
}
