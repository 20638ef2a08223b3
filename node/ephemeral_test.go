package node_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

func TestEphemeralPatternsNeedDeleteOnAllThatTheyCanMatch(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.StartWithUsers(t, t.TempDir())
		admin := n.DialAs(t, "admin")
		alice := n.DialAs(t, "alice")
		nodetest.CreateTopic(t, admin, "ci-kept", 1, 0, nil)
		prefixed := nodetest.Allow("alice", messages.ACLTopic, "ci-", messages.ACLDelete)
		denied := nodetest.Allow("alice", messages.ACLTopic, "ci-kept", messages.ACLDelete)
		prefixed.ResourcePatternType = kmsg.ACLResourcePatternTypePrefixed
		denied.PermissionType = kmsg.ACLPermissionTypeDeny
		nodetest.CreateACLs(t, admin, prefixed, denied,
			nodetest.Allow("alice", messages.ACLTopic, "one", messages.ACLDelete),
			nodetest.Allow("alice", messages.ACLClusterMirror, "m", messages.ACLAll))
		configs := func(patterns string) map[string]*string {
			return map[string]*string{"bootstrap.servers": new("127.0.0.1:1"), "mirror.topics.ephemeral": &patterns}
		}
		require.ErrorContains(t, client.Wrap(alice).CreateClusterMirror(t.Context(), "m", configs(".*")), "DELETE")
		require.NoError(t, client.Wrap(alice).CreateClusterMirror(t.Context(), "m", configs("one")))
		for patterns, allowed := range map[string]bool{
			"ci-build-.*": true, "one.*": false, "ci-.*": false, "ci-a|orders": false, "(?i)ci-a.*": false,
		} {
			code := nodetest.AlterMirror(t, alice, "m", configs(patterns)).ErrorCode
			require.Equal(t, map[bool]error{false: kerr.TopicAuthorizationFailed}[allowed],
				kerr.ErrorForCode(code), patterns)
		}
		require.Zero(t, nodetest.AlterMirror(t, admin, "m", configs(".*")).ErrorCode)
		require.Zero(t, nodetest.AlterMirror(t, alice, "m", configs(".*")).ErrorCode, "it adds nothing")

		nodetest.CreateACLs(t, admin, nodetest.Allow("alice", messages.ACLTopic, "ci-kept", messages.ACLAlterConfigs))
		_, err := client.Wrap(alice).QuarantineMirrorTopics(t.Context(), "m", []string{"ci-kept"})
		require.ErrorContains(t, err, "DELETE")
	})
}
