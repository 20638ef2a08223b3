//go:build integration

package e2e

import (
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// `kagami check` connects to an Apache Kafka source with the credentials that are stored in the
// mirror's config, and reports each ACL that the mirror's user lacks there.
func TestCheckFindsMissingACLsOnKafka(t *testing.T) {
	t.Parallel()
	w := newPermissionsFixture(t, kafka.V44)
	var offsets kadm.Offsets
	offsets.AddOffset(permissionsTopic, 0, 1, -1)
	testkit.Await(t, "the source's coordinator", func() error {
		return w.a.Admin.CommitAllOffsets(w.ctx, permissionsGroup, offsets)
	})
	awaitOutput := func(want string) (res kafka.Result) {
		testkit.Await(t, want, func() (err error) {
			if res, err = Run(w.ctx, "kagami", "check", "-b", w.bootstrap(), "--mirror", "m",
				"--topics", permissionsTopic); err == nil && !strings.Contains(res.Stdout, want) {
				err = errors.New(res.Stdout + res.Stderr)
			}
			return err
		})
		return res
	}
	awaitOutput("SCRAM users cannot be compared with this cluster's: DESCRIBE is missing")
	for _, step := range []struct {
		problem string
		fix     aclBinding
	}{
		{
			"topic sr-t: not mirrored, because the source denies access",
			mirrorACL(kmsg.ACLResourceTypeTopic, "sr-", kmsg.ACLOperationDescribe),
		},
		{
			"sr-t: records cannot be copied, because READ is missing",
			mirrorACL(kmsg.ACLResourceTypeTopic, "sr-", kmsg.ACLOperationRead),
		},
		{
			"sr-t: topic configs cannot be copied",
			mirrorACL(kmsg.ACLResourceTypeTopic, "sr-", kmsg.ACLOperationDescribeConfigs),
		},
		{
			"the source may hide groups",
			mirrorACL(kmsg.ACLResourceTypeCluster, "kafka-cluster", kmsg.ACLOperationDescribe),
		},
		{"sr-g: offsets cannot be copied", mirrorACL(kmsg.ACLResourceTypeGroup, "*", kmsg.ACLOperationDescribe)},
	} {
		require.Equal(t, 1, awaitOutput(step.problem).Code)
		w.grant(step.fix)
	}
	awaitOutput("--operation Read --topic '__consumer_offsets' --topic '__transaction_state'")
	w.grant(mirrorACL(kmsg.ACLResourceTypeTopic, "__", kmsg.ACLOperationRead))
	awaitOutput("client quotas are not copied")
	w.grant(mirrorACL(kmsg.ACLResourceTypeCluster, "kafka-cluster", kmsg.ACLOperationDescribeConfigs))
	require.Zero(t, awaitOutput("0 warnings, 0 failed").Code)
}
