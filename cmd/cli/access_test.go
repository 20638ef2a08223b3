package cli

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/client"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// newSecuredSite starts a site with a second listener for SCRAM and PLAIN. The unauthenticated client of
// the site is a super user.
func newSecuredSite(t *testing.T) *site {
	t.Helper()
	s := &site{t: t, dir: t.TempDir(), address: nodetest.FreeAddr(t)}
	s.options = []string{
		"listeners=PLAINTEXT://" + s.address + ",SASL_PLAINTEXT://" + nodetest.FreeAddr(t),
		"sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256",
		"listener.name.sasl_plaintext.plain.sasl.jaas.config=" + nodetest.PlainUsers,
		"super.users=User:ANONYMOUS;User:root", "allow.everyone.if.no.acl.found=false",
		"transaction.state.log.num.partitions=1",
	}
	s.start()
	return s
}

func (s *site) login(user, password string, options ...kgo.Opt) *kgo.Client {
	s.t.Helper()
	mechanism := scram.Auth{User: user, Pass: password}.AsSha256Mechanism()
	return testkit.Client(s.t, s.node.Addr("SASL_PLAINTEXT"),
		append(options, kgo.SASL(mechanism), client.MaxVersions())...)
}

func (s *site) awaitLogin(user, password string) {
	s.t.Helper()
	cl := s.login(user, password)
	testkit.Await(s.t, user+" can log in", func() error { return cl.Ping(s.t.Context()) })
}

// awaitStatusText waits for a text in the status, whatever the exit code.
func (s *site) awaitStatusText(want ...string) {
	s.t.Helper()
	testkit.Await(s.t, fmt.Sprint("the status says ", want), func() error {
		_, out := s.tryKagami("", "status")
		for _, w := range want {
			if !strings.Contains(out, w) {
				return errors.New(out)
			}
		}
		return nil
	})
}

func prefixed(a kmsg.CreateACLsRequestCreation) kmsg.CreateACLsRequestCreation {
	a.ResourcePatternType = kmsg.ACLResourcePatternTypePrefixed
	return a
}

func denied(a kmsg.CreateACLsRequestCreation) kmsg.CreateACLsRequestCreation {
	a.PermissionType = kmsg.ACLPermissionTypeDeny
	return a
}

func TestStagedMigrationKeepsTheAccessOfMovedApplications(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSecuredSite(t)
		b := newSecuredSite(t)
		nodetest.CreateTopic(t, a.cl, "t", 1, 5, nil)
		nodetest.CreateTopic(t, a.cl, "t-later", 1, 5, nil)
		for group, topic := range map[string]string{"g-moved": "t", "g-later": "t-later"} {
			testkit.Await(t, "a commit", func() error {
				return a.adm.CommitAllOffsets(t.Context(), group,
					kadm.OffsetsList{{Topic: topic, At: 1, LeaderEpoch: -1}}.Offsets())
			})
		}
		grants := []kmsg.CreateACLsRequestCreation{
			prefixed(nodetest.Allow("app", messages.ACLTopic, "t", messages.ACLAll)),
			prefixed(nodetest.Allow("app", messages.ACLGroup, "g-", messages.ACLRead)),
			prefixed(nodetest.Allow("app", messages.ACLTransactionalID, "x-", messages.ACLWrite)),
		}
		nodetest.CreateACLs(t, a.cl,
			append(grants, denied(nodetest.Allow("app", messages.ACLTopic, "t", messages.ACLWrite)),
				denied(nodetest.Allow("app", messages.ACLTopic, "t-later", messages.ACLWrite)))...)
		nodetest.CreateACLs(t, b.cl, denied(nodetest.Allow("guest", messages.ACLTopic, "t", messages.ACLWrite)))
		nodetest.SetSCRAM(t, a.cl, "app", "app-4711")
		require.NoError(t, b.mirrors.CreateClusterMirror(t.Context(), "m", map[string]*string{
			config.BootstrapServers: &a.address, config.MirrorUsersImport: new("true"),
		}))
		b.mustRunTool("--start --topics t,t-later")
		b.awaitLogin("app", "app-4711")
		b.awaitStatus(exitOK, "is protected")
		testkit.Eventually(t, func() bool {
			offsets := b.adm.FetchManyOffsets(t.Context(), "g-moved", "g-later")
			return len(offsets["g-moved"].Fetched) > 0 && len(offsets["g-later"].Fetched) > 0
		})

		// The report names the fence, and no other denial.
		out := b.kagami(exitOK, "", "switchover --topics t --yes --quiet-period 0s",
			"DENY User:app WRITE TOPIC t from *")
		commands := regexp.MustCompile(`acl remove .*`).FindAllString(out, -1)
		require.Len(t, commands, 1, out)
		code, stdout, stderr := runKagami(t, strings.Fields(strings.ReplaceAll(commands[0]+" --yes", "'", ""))...)
		require.Equal(t, exitOK, code, stdout+stderr)
		producer := b.login("app", "app-4711", kgo.TransactionalID("x-1"))
		write := func() {
			t.Helper()
			require.NoError(t, producer.BeginTransaction())
			require.NoError(t, producer.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}).FirstErr())
			require.NoError(t, producer.EndTransaction(t.Context(), kgo.TryCommit))
		}
		write()

		// The operator removes the application from the source.
		nodetest.DeleteACLs(t, a.cl, grants...)
		_, err := a.adm.AlterUserSCRAMs(t.Context(),
			[]kadm.DeleteSCRAM{{User: "app", Mechanism: kadm.ScramSha256}}, nil)
		require.NoError(t, err)
		want := "[ALLOW User:app ALL TOPIC t from * DENY User:guest WRITE TOPIC t from * DENY User:app WRITE TOPIC " +
			"t-later from * ALLOW User:app READ GROUP g-moved from * ALLOW User:app WRITE TRANSACTIONAL_ID prefix x- " +
			"from *]"
		testkit.Await(t, "the revocation", func() error {
			var got []messages.ACL
			for _, stored := range b.node.Store.Image().ACLs() {
				got = append(got, stored.ACL)
			}
			if fmt.Sprint(got) != want {
				return fmt.Errorf("%v", got)
			}
			return nil
		})
		b.awaitStatusText("topic t: the ACL ALLOW User:app ALL from * is kept",
			"the ACL DENY User:app WRITE from * is not copied", "credential of user app does not follow the source")
		b.requireAudit("acls kept")
		write()
		require.NoError(t, b.login("app", "app-4711").Ping(t.Context()))
		require.NoError(t, kadm.NewClient(b.login("app", "app-4711")).CommitAllOffsets(t.Context(), "g-moved",
			kadm.OffsetsList{{Topic: "t", At: 2, LeaderEpoch: -1}}.Offsets()))
	})
}

func TestUsersQuotasAndGroupConfigsFollowTheSource(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSecuredSite(t)
		b := newSecuredSite(t)
		nodetest.CreateTopic(t, a.cl, "t", 1, 1, nil)
		for _, user := range []string{"app", "mirror", "unrelated", "root", "bob", "ops"} {
			nodetest.SetSCRAM(t, a.cl, user, user+"-4711")
		}
		allow := func(kind messages.ACLResourceType, name string, op messages.ACLOperation) {
			nodetest.CreateACLs(t, a.cl, nodetest.Allow("mirror", kind, name, op))
		}
		for _, topic := range []string{"t", messages.TransactionStateTopic, messages.ConsumerOffsetsTopic} {
			allow(messages.ACLTopic, topic, messages.ACLAll)
		}
		allow(messages.ACLGroup, "*", messages.ACLDescribe)
		nodetest.CreateACLs(t, a.cl, nodetest.Allow("app", messages.ACLTopic, "t", messages.ACLWrite))
		nodetest.CreateACLs(t, b.cl, nodetest.Allow("ops", messages.ACLTopic, "t", messages.ACLDelete),
			nodetest.Allow("bob", messages.ACLClusterMirror, "m", messages.ACLAll))
		_, err := a.adm.AlterClientQuotas(t.Context(), []kadm.AlterClientQuotaEntry{{
			Entity: kadm.ClientQuotaEntity{{Type: "user", Name: new("app")}},
			Ops:    []kadm.AlterClientQuotaOp{{Key: messages.QuotaProduceRate, Value: 5000}},
		}})
		require.NoError(t, err)
		require.NoError(t, a.node.Controller.Submit(t.Context(), messages.Requester{},
			messages.AlterConfigs{Resources: []messages.ResourceChange{{
				Type: messages.ResourceGroup, Name: "queue",
				Changes: []messages.ConfigChange{{Name: config.ShareAutoOffsetReset, Value: new("earliest")}},
			}}}).Err)
		require.NoError(t, b.mirrors.CreateClusterMirror(t.Context(), "m", map[string]*string{
			config.BootstrapServers: new(a.node.Addr("SASL_PLAINTEXT")), "security.protocol": new("SASL_PLAINTEXT"),
			"sasl.mechanism": new("SCRAM-SHA-256"),
			config.SASLJAAS: new(
				`org.apache.kafka.common.security.scram.ScramLoginModule required username="mirror" password="mirror-4711";`,
			),
		}))
		nodetest.StartTopics(t, b.mirrors, a.node, "m", "t")
		b.awaitStatusText("is at risk", "the source's ACLs cannot be read", "users cannot be compared",
			"client quotas are not copied")

		allow(messages.ACLCluster, messages.ACLClusterName, messages.ACLDescribe)
		allow(messages.ACLCluster, messages.ACLClusterName, messages.ACLDescribeConfigs)
		b.awaitStatus(exitFailed, "could not log in after a failover (app)")
		b.awaitStatusText("group queue: group configs are not copied")
		allow(messages.ACLGroup, "*", messages.ACLDescribeConfigs)
		testkit.Eventually(t, func() bool {
			image := b.node.Store.Image()
			return len(image.Quotas()) == 1 && image.Quotas()[0].Limits[messages.QuotaProduceRate] == 5000 &&
				image.GroupConfigs()["queue"][config.ShareAutoOffsetReset] == "earliest"
		})
		require.Zero(t,
			nodetest.AlterMirror(t, b.cl, "m", map[string]*string{config.MirrorUsersExclude: new("ap.*")}).ErrorCode)
		b.awaitStatus(exitOK, "is protected")

		// The import needs ALTER on this cluster and CLUSTER_ACTION on the source.
		importUsers := map[string]*string{config.MirrorUsersImport: new("true"), config.MirrorUsersExclude: nil}
		require.Equal(t, kerr.ClusterAuthorizationFailed.Code,
			nodetest.AlterMirror(t, b.node.DialAs(t, "bob"), "m", importUsers).ErrorCode)
		require.Zero(t, nodetest.AlterMirror(t, b.cl, "m", importUsers).ErrorCode)
		b.awaitStatusText("SCRAM credentials cannot be imported", "CLUSTER_AUTHORIZATION_FAILED",
			"could not log in after a failover (app); their import fails")
		require.Contains(t, runCheck(t, b.node, "--mirror", "m"), "warning users: SCRAM credentials cannot be imported")
		resp, err := (&wire.ReadMetadataLogRequest{Credentials: true}).RequestWith(t.Context(),
			a.login("mirror", "mirror-4711"))
		require.NoError(t, err)
		require.Empty(t, resp.Batches)
		allow(messages.ACLCluster, messages.ACLClusterName, messages.ACLClusterAction)
		b.awaitLogin("app", "app-4711")
		b.awaitStatusText("is protected", "user root does not follow the source: the user is a super user",
			"user bob does not follow the source: the user is a local user",
			"user ops does not follow the source: the user has ACLs here")
		require.NotRegexp(t, "failed|cannot be imported", runCheck(t, b.node, "--mirror", "m"))
		require.Equal(t, "[{app SCRAM-SHA-256} {mirror SCRAM-SHA-256} {unrelated SCRAM-SHA-256}]",
			fmt.Sprint(b.node.Store.Image().ScramUsers()))
		b.requireAudit("SCRAM-SHA-256 credential of user app")

		// After a restart, the mirror still owns what it copied.
		nodetest.Stop(t, b.node)
		nodetest.SetSCRAM(t, a.cl, "app", "new-4711")
		_, err = a.adm.AlterUserSCRAMs(t.Context(),
			[]kadm.DeleteSCRAM{{User: "unrelated", Mechanism: kadm.ScramSha256}}, nil)
		require.NoError(t, err)
		b.start()
		b.awaitLogin("app", "new-4711")
		testkit.Eventually(t, func() bool { return len(b.node.Store.Image().ScramUsers()) == 2 })
	})
}
