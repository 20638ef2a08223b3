package node_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/client"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// restrictedMirror is a source and a destination node whose mirror has limited permissions on the
// source.
type restrictedMirror struct {
	*nodetest.Pair
	source *kadm.Client // client of the source cluster, authenticated as a super user
	value  int64        // incremented to make each change on the source distinct
}

// changeConfig changes a topic config on the source. The returned check succeeds once the change
// is mirrored.
func (m *restrictedMirror) changeConfig() func() error {
	m.T.Helper()
	m.value++
	want := strconv.FormatInt(3_600_000+m.value, 10)
	res, err := m.source.AlterTopicConfigs(m.T.Context(),
		[]kadm.AlterConfig{{Op: kadm.SetConfig, Name: "retention.ms", Value: &want}}, "t")
	require.NoError(m.T, err)
	require.NoError(m.T, res[0].Err)
	return func() error {
		if got := m.Dst.Store.Image().Topic("t").Configs["retention.ms"]; got != want {
			return fmt.Errorf("retention.ms is %q, want %s", got, want)
		}
		return nil
	}
}

// commitOffset commits a group offset on the source. The returned check succeeds once it is
// mirrored.
func (m *restrictedMirror) commitOffset() func() error {
	m.T.Helper()
	m.value++
	want := m.value
	var offsets kadm.Offsets
	offsets.AddOffset("t", 0, want, -1)
	testkit.Await(m.T, "the source's coordinator", func() error {
		return m.source.CommitAllOffsets(m.T.Context(), "g", offsets)
	})
	here := kadm.NewClient(m.DstClient)
	return func() error {
		got, err := here.FetchOffsets(m.T.Context(), "g")
		if err != nil {
			return err
		}
		if o, _ := got.Lookup("t", 0); o.At != want {
			return fmt.Errorf("g is at %d, want %d", o.At, want)
		}
		return nil
	}
}

// produceRecord produces to the source. The returned check succeeds once the record is mirrored.
func (m *restrictedMirror) produceRecord() func() error {
	m.T.Helper()
	nodetest.Produce(m.T, m.SrcClient, "t", 1)
	want := nodetest.EndOffset(m.T, m.source, "t")
	return func() error {
		if got := nodetest.EndOffset(m.T, kadm.NewClient(m.DstClient), "t"); got != want {
			return fmt.Errorf("t ends at %d, want %d", got, want)
		}
		return nil
	}
}

func (m *restrictedMirror) errorOf(mirror, topic string) string {
	m.T.Helper()
	described, err := m.Mirrors.DescribeClusterMirrors(m.T.Context(), []string{mirror}, client.DescribeOptions{})
	require.NoError(m.T, err)
	for _, p := range described.Mirrors[mirror].Partitions {
		if p.Topic == topic {
			return p.ErrorText
		}
	}
	return ""
}

// Revoking one of the mirror user's ACLs on the source stops only the part of mirroring that needs
// it. When the ACL is restored, the mirror catches up.
func TestRevokedSourceACLStopsOnlyTheSyncThatNeedsIt(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := nodetest.StartWithUsers(t, t.TempDir())
		dst := nodetest.Start(t, t.TempDir())
		admin := src.DialAs(t, "admin")
		l := &restrictedMirror{
			Pair: &nodetest.Pair{T: t, Src: src, Dst: dst, SrcClient: admin}, source: kadm.NewClient(admin), value: 1,
		}
		l.Mirrors, l.DstClient, _ = nodetest.Connect(t, dst.Kafka())
		nodetest.CreateTopic(t, admin, "t", 1, 30, nil)
		nodetest.CreateTopic(t, admin, "later", 1, 30, nil)
		read := nodetest.Allow("alice", messages.ACLTopic, "t", messages.ACLRead)
		configs := nodetest.Allow("alice", messages.ACLTopic, "t", messages.ACLDescribeConfigs)
		describe := nodetest.Allow("alice", messages.ACLTopic, "t", messages.ACLDescribe)
		groups := nodetest.Allow("alice", messages.ACLGroup, "g", messages.ACLDescribe)
		mirror := nodetest.Allow("alice", messages.ACLClusterMirror, "m", messages.ACLDescribe)
		nodetest.CreateACLs(t, admin, read, configs, groups, mirror,
			nodetest.Allow("alice", messages.ACLTopic, "later", messages.ACLRead))
		require.NoError(t,
			l.Mirrors.CreateClusterMirror(t.Context(), "m", nodetest.PlainMirrorConfig(src, "alice", "alice-4711")))
		nodetest.StartTopics(t, l.Mirrors, src, "m", "t")
		parts := map[string]func() func() error{
			"data": l.produceRecord, "configs": l.changeConfig, "groups": l.commitOffset,
		}
		awaitAllExcept := func(except string) {
			t.Helper()
			mirrored := map[string]func() error{}
			for name, change := range parts {
				if name != except {
					mirrored[name] = change()
				}
			}
			for name, f := range mirrored {
				testkit.Await(t, name, f)
			}
		}
		awaitAllExcept("")
		awaitError := func(mirror, topic, want string) {
			t.Helper()
			testkit.Await(t, want, func() error {
				if got := l.errorOf(mirror, topic); !strings.Contains(got, want) {
					return fmt.Errorf("the error is %q", got)
				}
				return nil
			})
		}

		nodetest.CreateACLs(t, admin, describe)
		nodetest.DeleteACLs(t, admin, read)
		awaitError("m", "t", "TOPIC_AUTHORIZATION_FAILED")
		awaitAllExcept("data") // first, because a record that cannot be copied holds the offsets back
		mirrored := l.produceRecord()
		testkit.Await(t, "configs", l.changeConfig())
		require.Error(t, mirrored(), "no data without READ")
		nodetest.CreateACLs(t, admin, read)
		testkit.Await(t, "data again", mirrored)

		before := dst.SyncErrors(t, "topic_config")
		nodetest.DeleteACLs(t, admin, configs)
		mirrored = l.changeConfig()
		testkit.Await(t, "failed syncs of configs are counted", func() error {
			if now := dst.SyncErrors(t, "topic_config"); now < before+2 {
				return fmt.Errorf("the count is %d, was %d", now, before)
			}
			return nil
		})
		awaitAllExcept("configs")
		require.Error(t, mirrored(), "no configs without DESCRIBE_CONFIGS")
		nodetest.CreateACLs(t, admin, configs)
		testkit.Await(t, "configs again", mirrored)

		nodetest.DeleteACLs(t, admin, groups)
		mirrored = l.commitOffset()
		awaitAllExcept("groups")
		require.Error(t, mirrored(), "no offsets without DESCRIBE on the group")
		nodetest.CreateACLs(t, admin, groups)
		testkit.Await(t, "offsets again", mirrored)

		nodetest.DeleteACLs(t, admin, mirror)
		awaitAllExcept("")
		nodetest.StartTopics(t, l.Mirrors, src, "m", "later")
		// A new topic is mirrored even without DESCRIBE on the source's CLUSTER_MIRROR resource. That
		// ACL is needed only to decide which local records to truncate, and a new topic has none.
		l.AwaitCaughtUp("later")
		nodetest.CreateACLs(t, admin, mirror)

		// A topic that the user can no longer describe must not be treated as deleted or be truncated.
		had := nodetest.EndOffset(t, kadm.NewClient(l.DstClient), "t")
		nodetest.DeleteACLs(t, admin, read, describe, configs)
		mirrored = l.produceRecord()
		awaitError("m", "t", "TOPIC_AUTHORIZATION_FAILED")
		require.Equal(t, had, nodetest.EndOffset(t, kadm.NewClient(l.DstClient), "t"))
		nodetest.CreateACLs(t, admin, read, configs)
		testkit.Await(t, "data again", mirrored)
		awaitAllExcept("")
	})
}

// Two mirrors of one source authenticate as different users. Breaking the credentials of one does
// not affect the other.
func TestMirrorCredentialsAreIndependent(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := nodetest.StartWithUsers(t, t.TempDir())
		dst := nodetest.Start(t, t.TempDir())
		admin := src.DialAs(t, "admin")
		p := &nodetest.Pair{T: t, Src: src, Dst: dst, SrcClient: admin}
		l := &restrictedMirror{Pair: p, source: kadm.NewClient(admin)}
		p.Mirrors, p.DstClient, _ = nodetest.Connect(t, dst.Kafka())
		for _, user := range []string{"alice", "bob"} {
			nodetest.CreateTopic(t, admin, "of-"+user, 1, 30, nil)
			nodetest.CreateACLs(t, admin, nodetest.Allow(user, messages.ACLTopic, "of-"+user, messages.ACLRead),
				nodetest.Allow(user, messages.ACLTopic, "of-"+user, messages.ACLDescribeConfigs),
				nodetest.Allow(user, messages.ACLClusterMirror, "by-"+user, messages.ACLDescribe))
			require.NoError(t, p.Mirrors.CreateClusterMirror(t.Context(), "by-"+user,
				nodetest.PlainMirrorConfig(src, user, user+"-4711")))
			nodetest.StartTopics(t, l.Mirrors, src, "by-"+user, "of-"+user)
			p.AwaitCaughtUp("of-" + user)
		}
		alter := func(mirror string, configs map[string]*string) {
			t.Helper()
			require.NoError(t, kerr.ErrorForCode(nodetest.AlterMirror(t, p.DstClient, mirror, configs).ErrorCode))
		}
		// Give alice's mirror a wrong password, and then the credentials of bob, who may not read her
		// topic.
		for _, row := range []struct{ user, password, want string }{
			{"alice", "wrong-0815", "SASL_AUTHENTICATION_FAILED"}, {"bob", "bob-4711", "AUTHORIZATION_FAILED"},
		} {
			alter("by-alice", nodetest.PlainMirrorConfig(src, row.user, row.password))
			testkit.Await(t, row.want, func() error {
				if got := l.errorOf("by-alice", "of-alice"); !strings.Contains(got, row.want) ||
					strings.Contains(got, row.password) || strings.Contains(got, "alice-4711") {
					return fmt.Errorf("the error is %q", got)
				}
				return nil
			})
			had := nodetest.EndOffset(t, kadm.NewClient(p.DstClient), "of-alice")
			nodetest.Produce(t, admin, "of-alice", 5)
			nodetest.Produce(t, admin, "of-bob", 5)
			p.AwaitCaughtUp("of-bob")
			require.Empty(t, l.errorOf("by-bob", "of-bob"))
			require.Equal(t, had, nodetest.EndOffset(t, kadm.NewClient(p.DstClient), "of-alice"))
			alter("by-alice", nodetest.PlainMirrorConfig(src, "alice", "alice-4711"))
			p.AwaitCaughtUp("of-alice")
		}
	})
}
