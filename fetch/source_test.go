package fetch_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

func newSource(tb testing.TB, address string) *fetch.Source {
	tb.Helper()
	s, err := fetch.NewSource(tb.Context(), fetch.SourceConfig{
		Source: plainConfig(tb, address), Mirror: "m", Node: 7, RequestTimeout: requestTimeout,
		Log: testkit.Logger(tb, zap.DebugLevel),
	})
	require.NoError(tb, err)
	tb.Cleanup(func() { require.NoError(tb, s.Close()) })
	return s
}

func TestSourceDescribesBrokersTopicsAndLeaders(t *testing.T) {
	c := startStub(t, 3)
	c.Update(func(st *stub.State) {
		topic := st.NewTopic("t", topicID, 3)
		for i, p := range topic.Partitions {
			p.Leader = int32(i)
			p.Epoch = int32(10 + i)
			p.Fill(5 + i)
		}
		topic.Partitions[2].Leader = -1
		topic.Partitions[1].Trim(2)
		st.NewTopic("__internal", messages.TopicID{9}, 1).Internal = true
		const notAllowed = 29
		st.NewTopic("secret", messages.TopicID{8}, 1).Code = notAllowed
	})
	s := newSource(t, c.Address())
	id, err := s.ClusterID(t.Context())
	require.NoError(t, err)
	require.Equal(t, "stub-cluster", id)
	brokers, err := s.Brokers(t.Context())
	require.NoError(t, err)
	require.Len(t, brokers, 3)

	all, err := s.Topics(t.Context(), nil)
	require.NoError(t, err)
	require.Len(t, all.Topics, 3)
	require.True(t, all.Topics["__internal"].Internal)
	require.Error(t, all.Topics["secret"].Err)
	topic := all.Topics["t"]
	require.Equal(t, topicID, topic.ID)
	require.Equal(t, fetch.Leader{ID: 1, Epoch: 11, Host: "127.0.0.1", Port: topic.Partitions[1].Leader.Port},
		topic.Partitions[1].Leader)
	require.Equal(t, c.Broker(1).Address(), topic.Partitions[1].Leader.Address())
	require.Equal(t, messages.NoNode, topic.Partitions[2].Leader.ID)
	require.Error(t, topic.Partitions[2].Err)

	some, err := s.Topics(t.Context(), []string{"nope"})
	require.NoError(t, err)
	require.Error(t, some.Topics["nope"].Err)

	require.NoError(t, s.Close())
	require.NoError(t, s.Close())
}

func TestSourceReadsTopicConfigOverrides(t *testing.T) {
	c := startStubWithTopic(t, 1, func(st *stub.State, topic *stub.Topic) { topic.Configs["retention.ms"] = "5" })
	got, err := newSource(t, c.Address()).TopicConfigs(t.Context(), []string{"t", "nope"})
	require.NoError(t, err)
	require.Equal(t, map[string]string{"retention.ms": "5"}, got["t"].Overrides)
	require.NoError(t, got["t"].Err)
	require.Error(t, got["nope"].Err)
}

func TestSourceAuthenticatesWithPlainAndSCRAM(t *testing.T) {
	t.Parallel()
	for _, mechanism := range []string{"PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"} {
		for _, password := range []string{"right", "wr0ng-secret"} {
			t.Run(mechanism+" "+password, func(t *testing.T) {
				t.Parallel()
				_, address := fakeCluster(t, 1, kfake.EnableSASL(), kfake.Superuser(mechanism, "alice", "right"))
				module := "scram.ScramLoginModule"
				if mechanism == "PLAIN" {
					module = "plain.PlainLoginModule"
				}
				cfg, err := fetch.ParseConfig(map[string]string{
					"bootstrap.servers": address, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism,
					"sasl.jaas.config": "org.apache.kafka.common.security." + module +
						` required username="alice" password="` + password + `";`,
				})
				require.NoError(t, err)
				require.NotContains(t, cfg.String(), password)
				s, err := fetch.NewSource(t.Context(), fetch.SourceConfig{
					Source: cfg, Mirror: "m", RequestTimeout: requestTimeout, Log: testkit.Logger(t, zap.DebugLevel),
				})
				require.NoError(t, err)
				defer s.Close()
				_, err = s.ClusterID(t.Context())
				if password == "right" {
					require.NoError(t, err)
					return
				}
				require.True(t, fetch.IsConnection(err))
				require.NotContains(t, err.Error(), password)
			})
		}
	}
}

func TestSourceListsACLsOrReportsSecurityDisabled(t *testing.T) {
	c := startStub(t, 1)
	s := newSource(t, c.Address())
	c.Update(func(st *stub.State) {
		r := kmsg.NewDescribeACLsResponseResource()
		r.ResourceType = kmsg.ACLResourceTypeTopic
		r.ResourceName = "pay"
		r.ResourcePatternType = kmsg.ACLResourcePatternTypePrefixed
		a := kmsg.NewDescribeACLsResponseResourceACL()
		a.Principal = "User:alice"
		a.Host = "10.0.0.5"
		a.Operation = kmsg.ACLOperationRead
		a.PermissionType = kmsg.ACLPermissionTypeAllow
		r.ACLs = append(r.ACLs, a)
		st.ACLs = append(st.ACLs, r)
	})
	acls, err := s.ACLs(t.Context())
	require.NoError(t, err)
	require.Equal(t, []fetch.SourceACL{{
		ResourceType: 2, ResourceName: "pay", PatternType: 4, Principal: "User:alice", Host: "10.0.0.5",
		Operation: 3, Permission: 3,
	}}, acls)
	c.Edit(29, func(_ *stub.Request, resp kmsg.Response) { resp.(*kmsg.DescribeACLsResponse).ErrorCode = 54 })
	_, err = s.ACLs(t.Context())
	require.ErrorIs(t, err, fetch.ErrSecurityDisabled)
}
