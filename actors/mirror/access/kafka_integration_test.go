//go:build integration

package access_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/zap"

	"kagami/actors/mirror/access"
	"kagami/actors/mirror/mirrortest"
	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// Apache Kafka hides the value of allow.everyone.if.no.acl.found, so a source that sets it to false must be told from
// an open one by other means.
func TestPreviewComparesTheSettingsOfApacheKafka(t *testing.T) {
	kafka.Require(t, kafka.Latest)
	withAuthorizer := func(allowEveryone string) map[string]string {
		return map[string]string{
			config.AuthorizerClass: config.StandardAuthorizer, config.AllowEveryoneIfNoACL: allowEveryone,
			config.TransactionMaxTimeout: "3600000",
		}
	}
	for name, tc := range map[string]struct {
		properties map[string]string
		authorizes bool
		want       []string
	}{
		"defaults": {},
		"open": {
			withAuthorizer("true"), true, []string{
				"acl-missing-group", "acl-missing-topic", "acl-missing-transaction", "settings-transaction-timeout",
			},
		},
		"closed":     {withAuthorizer("false"), true, []string{"settings-stricter"}},
		"super user": {withAuthorizer("false"), true, []string{"settings-stricter", "settings-transaction-timeout"}},
	} {
		t.Run(name, func(t *testing.T) {
			c := kafka.Start(t, kafka.Options{Secure: tc.authorizes, Properties: tc.properties})
			configs := map[string]string{}
			if tc.authorizes {
				configs = c.Security().ClientProperties(c.Security().Other)
				use(t, c, name != "open")
			}
			if name == "super user" {
				configs = c.Security().ClientProperties(c.Security().Broker)
			}
			configs[config.BootstrapServers] = c.Bootstrap()
			login, err := fetch.ParseConfig(configs)
			require.NoError(t, err)
			source, err := fetch.NewSource(t.Context(), fetch.SourceConfig{
				Source: login, Mirror: "m", Node: 1, Log: zap.NewNop(),
			})
			require.NoError(t, err)
			defer func() { require.NoError(t, source.Close()) }()
			run := syncrun.Run{Shared: &syncrun.Shared{Mirror: "m", Clock: clock.Wall{}}, Source: source, Login: login}
			options := access.PreviewOptions{
				Image: mirrortest.NewCluster(t, "m").Image(), Authorizes: tc.authorizes, Topics: []string{"t"},
			}
			testkit.Await(t, "the findings", func() error {
				findings, err := access.Preview(t.Context(), run, options)
				var kinds []string
				for _, f := range findings {
					kinds = append(kinds, string(f.Kind))
				}
				slices.Sort(kinds)
				if err == nil && !slices.Equal(kinds, tc.want) {
					err = fmt.Errorf("%v: %v", kinds, findings)
				}
				return err
			})
		})
	}
}

// use creates a topic, a group and a transactional ID with a long timeout, none of which has ACLs.
func use(t *testing.T, c *kafka.Cluster, grantDescribe bool) {
	t.Helper()
	cl := testkit.Client(t, c.Bootstrap(), append(c.Security().ClientOptions(c.Security().Broker),
		kgo.TransactionalID("x"), kgo.TransactionTimeout(time.Hour))...)
	testkit.CreateTopic(t, cl, "t", 1, 1)
	testkit.Await(t, "a commit", func() error {
		return kadm.NewClient(cl).CommitAllOffsets(t.Context(), "g",
			kadm.OffsetsList{{Topic: "t", LeaderEpoch: -1}}.Offsets())
	})
	testkit.Await(t, "a producer ID", func() error {
		_, _, err := cl.ProducerID(t.Context())
		return err
	})
	if grantDescribe {
		grants := kadm.NewACLs().Allow("User:"+c.Security().Other.Name).Clusters().Topics(
			"guarded").ResourcePatternType(
			kadm.ACLPatternLiteral).Operations(kadm.OpDescribe, kadm.OpDescribeConfigs)
		_, err := kadm.NewClient(cl).CreateACLs(t.Context(), grants)
		require.NoError(t, err)
	}
}
