package acl

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

const (
	all          = messages.ACLAll
	alter        = messages.ACLAlter
	alterConfigs = messages.ACLAlterConfigs
	remove       = messages.ACLDelete
	cluster      = messages.ACLCluster
	mirror       = messages.ACLClusterMirror
	clusterName  = messages.ACLClusterName
)

// standby returns the authorizer of a cluster with the topics "active", "paused" and "stopped" in a mirror,
// and the topic "local".
func standby(t *testing.T, allowIfNone bool, local, copied []messages.ACL) *Authorizer {
	t.Helper()
	var records []metadata.Record
	for name, member := range map[string]*string{
		"active": new("m"), "paused": new("m.paused"), "stopped": new("m.stopped"), "local": nil,
	} {
		id := messages.NewTopicID()
		records = append(records, &wire.TopicRecord{Name: name, TopicID: id, CreatedAt: -1},
			metadata.PartitionRecord(id, 0, metadata.Partition{}),
			metadata.ConfigRecord(messages.ResourceTopic, name, messages.MirrorNameConfig, member))
	}
	for _, a := range copied {
		records = append(records,
			metadata.ACLRecord(metadata.StoredACL{ACL: a, ID: messages.NewTopicID(), Mirrors: []string{"m"}}))
	}
	before := imageWith(t, local...)
	d, err := before.Apply(before.Offset()+1, records)
	require.NoError(t, err)
	return New(Options{Image: func() *metadata.Image { return d.New }, AllowIfNone: allowIfNone})
}

func refused(a *Authorizer, who string, kind messages.ACLResourceType, name string) (ops []messages.ACLOperation) {
	for _, op := range messages.ACLOperations(kind) {
		if !a.Allowed(user(who, "h"), op, kind, name) {
			ops = append(ops, op)
		}
	}
	return ops
}

func TestCopiedACLsGrantEverythingButAdministration(t *testing.T) {
	for _, allowIfNone := range []bool{false, true} {
		a := standby(t, allowIfNone, []messages.ACL{
			allow("ops", all, topic, literal, "*"), allow("ops", all, cluster, literal, clusterName),
		}, []messages.ACL{
			allow("eve", all, cluster, literal, clusterName), allow("eve", all, topic, literal, "*"),
			allow("bob", alter, cluster, literal, clusterName), allow("bob", alterConfigs, topic, prefixed, "act"),
		})
		require.ElementsMatch(t, []messages.ACLOperation{alter, alterConfigs, messages.ACLClusterAction},
			refused(a, "eve", cluster, clusterName))
		require.Subset(t, refused(a, "eve", mirror, "m"), []messages.ACLOperation{
			alter, alterConfigs, messages.ACLCreate,
		})
		for name, withheld := range map[string]bool{
			"active": true, "paused": true, messages.MirrorStateTopic: true, "stopped": false,
			"local": false, "missing": false,
		} {
			var want []messages.ACLOperation
			if withheld {
				want = []messages.ACLOperation{remove, alterConfigs}
			}
			require.Equal(t, want, refused(a, "eve", topic, name), name)
			require.Equal(t, !withheld, a.AllowedThroughCluster(user("eve", "h"), remove, name), name)
			require.Empty(t, refused(a, "ops", topic, name), name)
			require.True(t, a.AllowedThroughCluster(user("ops", "h"), remove, name), name)
		}
		require.True(t, a.Allowed(user("bob", "h"), describe, cluster, clusterName),
			"an implied operation is not withheld")
		require.True(t, a.Allowed(user("bob", "h"), messages.ACLDescribeConfigs, topic, "active"))
	}
}

func TestWithheldGrantOpensNoResource(t *testing.T) {
	a := standby(t, true, []messages.ACL{allow("ops", alter, mirror, literal, "other")},
		[]messages.ACL{
			allow("eve", alter, cluster, literal, clusterName), allow("eve", remove, topic, literal, "active"),
		})
	for _, who := range []string{"eve", "anyone", "ops"} {
		require.Subset(t, refused(a, who, cluster, clusterName), []messages.ACLOperation{
			alter, alterConfigs, messages.ACLClusterAction,
		}, who)
		require.Subset(t, refused(a, who, topic, "active"), []messages.ACLOperation{read, remove, alterConfigs}, who)
		require.Subset(t, refused(a, who, mirror, "m"), []messages.ACLOperation{alter, alterConfigs}, who)
		require.False(t, a.AllowedThroughCluster(user(who, "h"), remove, "active"), who)
	}
	require.False(t, a.Allowed(user("anyone", "h"), describe, topic, "active"))
	require.True(t, a.Allowed(user("anyone", "h"), describe, mirror, "m"),
		"the status was open before the ACLs were copied")
	require.True(t, a.AllowedLocally(user("anyone", "h"), alter, mirror, "m"), "so was a stop")
}

func TestCopiedDenialsDoNotLockOperatorsOut(t *testing.T) {
	a := standby(t, false, []messages.ACL{
		allow("*", all, topic, literal, "*"), deny(allow("oncall", all, topic, literal, "paused")),
		allow("oncall", alter, mirror, literal, "m"), allow("admin", alter, cluster, literal, clusterName),
	}, []messages.ACL{deny(allow("*", all, topic, literal, "*")), deny(allow("*", all, cluster, literal, clusterName))})
	everything := messages.ACLOperations(topic)
	require.Equal(t, everything, refused(a, "app", topic, "active"))
	require.Equal(t, everything, refused(a, "oncall", topic, "paused"), "a local DENY applies")
	require.Equal(t, []messages.ACLOperation{read, write, messages.ACLCreate, remove, alter, alterConfigs},
		refused(a, "oncall", topic, "active"))
	require.True(t, a.AllowedLocally(user("oncall", "h"), alterConfigs, topic, "active"))
	require.False(t, a.AllowedLocally(user("oncall", "h"), alterConfigs, topic, "paused"))
	require.True(t, a.Allowed(user("admin", "h"), alter, cluster, clusterName))
	require.True(t, a.Allowed(user("admin", "h"), describe, cluster, clusterName))
	require.False(t, a.Allowed(user("oncall", "h"), alter, cluster, clusterName))
}
