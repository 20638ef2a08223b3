package node_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"
	"go.uber.org/zap"

	"kagami/actors/mirror/access"
	"kagami/actors/mirror/syncrun"
	"kagami/client"
	"kagami/client/failover"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// securedNode is a node with SCRAM and an authorizer, and a client of its super user.
type securedNode struct {
	*nodetest.Node
	t        *testing.T
	dir      string
	settings []string
	admin    *kgo.Client
}

func startSecured(t *testing.T, settings ...string) *securedNode {
	t.Helper()
	n := &securedNode{t: t, dir: t.TempDir(), settings: append([]string{
		"listeners=SASL_PLAINTEXT://" + nodetest.FreeAddr(t), "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256",
		"transaction.state.log.num.partitions=1",
		"listener.name.sasl_plaintext.plain.sasl.jaas.config=" + nodetest.PlainUsers, nodetest.EnableACLs,
		"super.users=User:admin",
	}, settings...)}
	n.start()
	return n
}

func (n *securedNode) start() {
	n.Node = nodetest.Start(n.t, n.dir, n.settings...)
	n.admin = n.DialAs(n.t, "admin")
}

// addApplication creates a topic, and a user who may use the topics that pattern names.
func (n *securedNode) addApplication(user, password, topic, pattern string) {
	nodetest.CreateTopic(n.t, n.admin, topic, 1, 1, nil)
	nodetest.SetSCRAM(n.t, n.admin, user, password)
	nodetest.CreateACLs(n.t, n.admin, nodetest.Allow(user, messages.ACLTopic, pattern, messages.ACLAll))
}

// mirror creates a mirror of all topics. extra holds further configs as key=value.
func (n *securedNode) mirror(name string, source *securedNode, extra ...string) {
	configs := nodetest.PlainMirrorConfig(source.Node, "admin", "admin-4711")
	configs[config.MirrorTopicsInclude] = new(".*")
	for _, pair := range extra {
		key, value, _ := strings.Cut(pair, "=")
		configs[key] = &value
	}
	require.NoError(n.t, client.Wrap(n.admin).CreateClusterMirror(n.t.Context(), name, configs))
}

func (n *securedNode) deleteUser(name string) {
	results, err := kadm.NewClient(n.admin).AlterUserSCRAMs(n.t.Context(),
		[]kadm.DeleteSCRAM{{User: name, Mechanism: kadm.ScramSha256}}, nil)
	require.NoError(n.t, errors.Join(err, results.Error()))
}

// usableTopics returns those of the topics that a user may write.
func (n *securedNode) usableTopics(user, password string, topics ...string) (usable []string) {
	cl := nodetest.Dial(n.t, n.Addr("SASL_PLAINTEXT"),
		kgo.SASL(scram.Auth{User: user, Pass: password}.AsSha256Mechanism()))
	described, err := kadm.NewClient(cl).ListTopics(kadm.WithAuthorizedOps(n.t.Context()))
	require.NoError(n.t, err)
	return slices.DeleteFunc(topics, func(name string) bool {
		return !slices.Contains(described[name].AuthorizedOperations, kadm.OpWrite)
	})
}

func accessFindings(t *testing.T, admin *kgo.Client, mirror string) []protection.Finding {
	t.Helper()
	topics, err := messages.CompilePatterns([]string{".*"})
	require.NoError(t, err)
	mirrors, err := client.Wrap(admin).Status(t.Context(), mirror, topics)
	require.NoError(t, err)
	return slices.DeleteFunc(mirrors[0].Findings, func(f protection.Finding) bool {
		check, _, _ := strings.Cut(string(f.Kind), "-")
		return !slices.Contains([]string{"users", "acl", "settings"}, check)
	})
}

func risks(findings []protection.Finding) (kinds []string) {
	for _, f := range findings {
		if f.Risk {
			kinds = append(kinds, string(f.Kind))
		}
	}
	return kinds
}

// risksAfterSync returns the kinds of a mirror's risks that concern access.
func (n *securedNode) risksAfterSync(mirror string) []string {
	time.Sleep(accessSyncTime)
	return risks(accessFindings(n.t, n.admin, mirror))
}

func awaitFinding(
	t *testing.T, admin *kgo.Client, mirror string, kind protection.Kind, risk bool,
) (found protection.Finding) {
	t.Helper()
	testkit.Await(t, string(kind), func() error {
		all := accessFindings(t, admin, mirror)
		at := slices.IndexFunc(all, func(f protection.Finding) bool { return f.Kind == kind && f.Risk == risk })
		if at < 0 {
			return fmt.Errorf("the findings are %v", all)
		}
		found = all[at]
		return nil
	})
	return found
}

const importUsers = config.MirrorUsersImport + "=true"

func TestFailoverNamesTheUsersThatCannotLogIn(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := startSecured(t)
		dst := startSecured(t)
		src.addApplication("app", "app-4711", "t", "t")
		nodetest.SetSCRAM(t, src.admin, "unrelated", "unrelated-4711")
		dst.mirror("m", src)
		require.Equal(t, []string{"users-missing"}, dst.risksAfterSync("m"))
		nodetest.Stop(t, src.Node)

		report, err := failover.Failover(t.Context(), client.Wrap(dst.admin), failover.Options{Topics: []string{"t"}})
		require.NoError(t, err)
		note, _ := protection.Find(report.Notes, protection.KindUsersLockedOut)
		require.Contains(t, note.Text, "(app)")

		isNoted := func() bool {
			time.Sleep(accessSyncTime)
			_, found := protection.Find(accessFindings(t, dst.admin, "m"), protection.KindUsersLockedOut)
			return found
		}
		require.True(t, isNoted())
		nodetest.SetSCRAM(t, dst.admin, "app", "app-4711")
		require.False(t, isNoted())
	})
}

func TestUsersOfOneSourceGetNoAccessToAnothersTopics(t *testing.T) {
	for name, second := range map[string]string{"both import": "true", "only the first imports": "false"} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				a := startSecured(t)
				b := startSecured(t)
				dst := startSecured(t)
				a.addApplication("app", "of-a", "a", "*")
				b.addApplication("app", "of-b", "b", "*")
				nodetest.CreateACLs(t, b.admin, nodetest.Allow("*", messages.ACLTopic, "b", messages.ACLWrite),
					nodetest.Allow("app", messages.ACLTopic, "b", messages.ACLWrite),
					denial("app", messages.ACLTopic, "a"))
				// Both sources' ACLs arrive before any user.
				dst.mirror("ma", a)
				dst.mirror("mb", b)
				require.Equal(t, []string{"users-missing"}, dst.risksAfterSync("ma"))
				require.Zero(t, nodetest.AlterMirror(t, dst.admin, "ma",
					map[string]*string{config.MirrorUsersImport: new("true")}).ErrorCode)
				require.Empty(t, dst.risksAfterSync("ma"))
				require.Zero(t, nodetest.AlterMirror(t, dst.admin, "mb",
					map[string]*string{config.MirrorUsersImport: &second}).ErrorCode)
				require.Equal(t, []string{"users-conflict"}, dst.risksAfterSync("mb"))
				require.Equal(t, []string{"a"}, dst.usableTopics("app", "of-a", "a", "b"))
				require.Contains(t, awaitFinding(t, dst.admin, "ma", "acl-other-source", false).Text, "(User:app)")

				nodetest.SetSCRAM(t, a.admin, "app", "new")
				require.Empty(t, dst.risksAfterSync("ma"))
				for _, mirror := range []string{"ma", "mb"} {
					_, err := failover.Failover(t.Context(), client.Wrap(dst.admin), failover.Options{
						Mirror: mirror, Topics: []string{".*"},
					})
					require.NoError(t, err)
				}
				require.Equal(t, []string{"a"}, dst.usableTopics("app", "new", "a", "b"))
				for _, mirror := range []string{"ma", "mb"} {
					require.ErrorIs(t, client.Wrap(dst.admin).DeleteClusterMirror(t.Context(), mirror),
						kerr.PolicyViolation)
				}
				// The operator says so.
				nodetest.CreateACLs(t, dst.admin, nodetest.Allow("app", messages.ACLTopic, "b", messages.ACLWrite))
				require.Equal(t, []string{"a", "b"}, dst.usableTopics("app", "new", "a", "b"))
			})
		})
	}
}

func TestSharedCredentialIsNoConflictUntilItDiffers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := startSecured(t)
		b := startSecured(t)
		dst := startSecured(t)
		a.addApplication("app", "shared", "a", "a")
		b.addApplication("app", "other", "b", "b")
		user := metadata.ScramUser{Name: "app", Mechanism: messages.ScramSHA256}
		share := func() {
			credential, _ := a.Store.Image().ScramCredential(user)
			change := messages.ScramChange{User: user.Name, Mechanism: user.Mechanism, Set: credential}
			require.NoError(t, b.Controller.Submit(t.Context(), messages.Requester{},
				messages.AlterScram{Changes: []messages.ScramChange{change}}).Failure())
		}
		share()
		dst.mirror("ma", a, importUsers)
		require.Empty(t, dst.risksAfterSync("ma"))
		dst.mirror("mb", b, importUsers)
		require.Empty(t, dst.risksAfterSync("mb"))
		require.Equal(t, []string{"a", "b"}, dst.usableTopics("app", "shared", "a", "b"))

		for _, changed := range []*securedNode{b, a} {
			nodetest.SetSCRAM(t, changed.admin, "app", "own")
			require.Equal(t, []string{"users-conflict"}, dst.risksAfterSync("mb"))
			password := map[*securedNode]string{a: "own", b: "shared"}[changed]
			require.Equal(t, []string{"a"}, dst.usableTopics("app", password, "a", "b"))
			share()
			require.Empty(t, dst.risksAfterSync("mb"))
		}
	})
}

func TestMirrorsOfOneSourceShareItsUsers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := startSecured(t)
		dst := startSecured(t)
		a.addApplication("app", "secret", "t", "*")
		nodetest.CreateTopic(t, a.admin, "u", 1, 1, nil)
		dst.mirror("mt", a, importUsers, config.MirrorTopicsInclude+"=t")
		dst.mirror("mu", a, config.MirrorTopicsInclude+"=u")
		require.Empty(t, dst.risksAfterSync("mu"))
		require.Equal(t, []string{"t", "u"}, dst.usableTopics("app", "secret", "t", "u"))

		// The change clears the stored cluster ID, and the source cannot report it again.
		rotated := nodetest.PlainMirrorConfig(a.Node, "admin", "rotated")
		nodetest.Stop(t, a.Node)
		require.Zero(t, nodetest.AlterMirror(t, dst.admin, "mu", rotated).ErrorCode)
		require.Empty(t, dst.Store.Image().Mirror("mu").Configs[config.MirrorSourceClusterID])
		require.Equal(t, []string{"t", "u"}, dst.usableTopics("app", "secret", "t", "u"))
	})
}

// useWithoutACLs creates the topic "t", the group "g" and the transactional ID "x", whose timeout is given.
func (n *securedNode) useWithoutACLs(timeout time.Duration) {
	nodetest.CreateTopic(n.t, n.admin, "t", 1, 1, nil)
	testkit.Await(n.t, "a commit", func() error {
		return kadm.NewClient(n.admin).CommitAllOffsets(n.t.Context(), "g",
			kadm.OffsetsList{{Topic: "t", At: 1, LeaderEpoch: -1}}.Offsets())
	})
	testkit.Await(n.t, "a producer ID", func() error {
		req := kmsg.NewPtrInitProducerIDRequest()
		req.TransactionalID = new("x")
		req.TransactionTimeoutMillis = int32(timeout.Milliseconds())
		resp, err := req.RequestWith(n.t.Context(), n.admin)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.ErrorCode)
	})
}

func (n *securedNode) grantRole(user string, role roles.Role) {
	for _, a := range role.ACLs(messages.ACLUserPrefix + user) {
		nodetest.CreateACLs(n.t, n.admin, nodetest.Allow(user, a.Type, a.Name, a.Operation))
	}
}

func grantsOfAlice() []kmsg.CreateACLsRequestCreation {
	return []kmsg.CreateACLsRequestCreation{
		nodetest.Allow("alice", messages.ACLTopic, "t", messages.ACLRead),
		nodetest.Allow("alice", messages.ACLGroup, "g", messages.ACLRead),
		nodetest.Allow("alice", messages.ACLTransactionalID, "x", messages.ACLWrite),
	}
}

func TestResourcesThatNobodyMayUseHereAreARisk(t *testing.T) {
	for name, tc := range map[string]struct {
		source, mirror []string
		granted        bool
		cause          string
		notes          int
	}{
		"open source": {
			source: []string{config.AllowEveryoneIfNoACL + "=true"}, cause: "the source needs none", notes: 1,
		},
		"no authorizer": {
			source: []string{config.AuthorizerClass + "="}, cause: "the source has no authorizer", notes: 1,
		},
		"left out": {
			mirror: []string{config.MirrorACLInclude + "=CLUSTER"}, granted: true,
			cause: "mirror.acl.include leaves out",
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				src := startSecured(t, tc.source...)
				dst := startSecured(t)
				src.useWithoutACLs(time.Minute)
				if tc.granted {
					nodetest.CreateACLs(t, src.admin, grantsOfAlice()...)
				}
				dst.grantRole("oncall", roles.OnCall())
				dst.grantRole("reader", roles.Mirror())
				dst.grantRole("guest", roles.Guest())
				dst.mirror("m", src, tc.mirror...)
				want := []string{"acl-missing-topic", "acl-missing-group", "acl-missing-transaction"}
				require.ElementsMatch(t, want, dst.risksAfterSync("m"))
				require.Contains(t, awaitFinding(t, dst.admin, "m", "acl-missing-topic", true).Text, tc.cause)
				for i, grant := range grantsOfAlice() {
					nodetest.CreateACLs(t, dst.admin, grant)
					require.ElementsMatch(t, want[i+1:], risks(accessFindings(t, dst.admin, "m")),
						"the fix shows without a sync")
				}
				require.Len(t, accessFindings(t, dst.admin, "m"), tc.notes)
			})
		})
	}
}

func TestClosedSourceWithUnusedResourcesHasNoFindings(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := startSecured(t)
		dst := startSecured(t)
		src.useWithoutACLs(time.Minute)
		dst.mirror("m", src)
		time.Sleep(accessSyncTime)
		require.Empty(t, accessFindings(t, dst.admin, "m"))
	})
}

func TestLongTransactionsAreANoteUntilAProducerUsesThem(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := startSecured(t, config.TransactionMaxTimeout+"=3600000", config.GroupMinSessionTimeout+"=1000",
			config.GroupMaxSessionTimeout+"=60000")
		dst := startSecured(t)
		nodetest.CreateTopic(t, src.admin, "first", 1, 1, nil)
		dst.mirror("m", src)
		require.Empty(t, dst.risksAfterSync("m"))
		notes := accessFindings(t, dst.admin, "m")
		require.Len(t, notes, 2)
		require.Contains(t, fmt.Sprint(notes), "transaction.max.timeout.ms is 900000 here but 3600000 on the source")
		require.Contains(t, fmt.Sprint(notes), "group.min.session.timeout.ms is 6000 here but 1000 on the source")

		src.useWithoutACLs(time.Hour)
		require.Contains(t, awaitFinding(t, dst.admin, "m", "settings-transaction-timeout", true).Text,
			"(x); set transaction.max.timeout.ms=3600000")
		nodetest.Stop(t, src.Node)
		require.Equal(t, []string{"settings-transaction-timeout"}, dst.risksAfterSync("m"),
			"the observation outlasts an outage")
	})
}

func TestMassDeletionIsReportedUntilItIsAcknowledged(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := startSecured(t)
		dst := startSecured(t)
		for _, name := range []string{"a", "b", "c"} {
			src.addApplication(name, "secret", name, name)
		}
		remove := func(name string) {
			nodetest.DeleteACLs(t, src.admin, nodetest.Allow(name, messages.ACLTopic, name, messages.ACLAll))
			src.deleteUser(name)
		}
		restart := func() {
			nodetest.Stop(t, dst.Node)
			dst.start()
		}
		dst.mirror("m", src, importUsers)
		require.Empty(t, dst.risksAfterSync("m"))
		remove("a")
		require.Empty(t, dst.risksAfterSync("m"))
		restart()
		remove("b")
		require.Equal(t, []string{"acl-deleted"}, dst.risksAfterSync("m"))
		require.Len(t, dst.Store.Image().ACLs(), 1)
		require.Len(t, dst.Store.Image().ScramUsers(), 1)
		restart()
		f := awaitFinding(t, dst.admin, "m", "acl-deleted", true)
		require.Contains(t, f.Text, "the users and ACLs of many applications were deleted")
		at := time.UnixMilli(dst.Store.Image().Mirror("m").State.Deletions.Mass.At).UTC().Format(time.RFC3339)
		require.Contains(t, f.Text, at)
		require.Zero(t, nodetest.AlterMirror(t, dst.admin, "m",
			map[string]*string{config.MirrorChecksWaived: new("acl-deleted:" + at)}).ErrorCode)
		require.NotContains(t, fmt.Sprint(accessFindings(t, dst.admin, "m")), "deleted")
	})
}

func TestPreviewHasTheFindingsOfTheLaterMirror(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := startSecured(t)
		b := startSecured(t, config.AllowEveryoneIfNoACL+"=true", config.TransactionMaxTimeout+"=3600000")
		dst := startSecured(t)
		a.addApplication("app", "of-a", "a", "a")
		b.addApplication("app", "of-b", "b", "b")
		b.addApplication("imported", "secret", "c", "c")
		b.addApplication("operator", "secret", "d", "d")
		b.useWithoutACLs(time.Hour)
		nodetest.CreateACLs(t, dst.admin, nodetest.Allow("operator", messages.ACLTopic, "a", messages.ACLRead))
		dst.mirror("ma", a, importUsers)
		require.Empty(t, dst.risksAfterSync("ma"))

		configs := map[string]string{config.MirrorUsersImport: "true"}
		records := []metadata.Record{
			metadata.ConfigRecord(messages.ResourceClusterMirror, "mb", config.MirrorUsersImport, new("true")),
		}
		for key, value := range nodetest.PlainMirrorConfig(b.Node, "admin", "admin-4711") {
			configs[key], records = *value, append(records,
				metadata.ConfigRecord(messages.ResourceClusterMirror, "mb", key, value))
		}
		planned, err := dst.Store.Image().Apply(dst.Store.Image().Offset()+1, records)
		require.NoError(t, err)
		login, err := fetch.ParseConfig(configs)
		require.NoError(t, err)
		source, err := fetch.NewSource(t.Context(), fetch.SourceConfig{
			Source: login, Mirror: "mb", Node: 1, Log: zap.NewNop(),
		})
		require.NoError(t, err)
		defer func() { require.NoError(t, source.Close()) }()
		run := syncrun.Run{Shared: &syncrun.Shared{Mirror: "mb", Clock: clock.Wall{}}, Source: source, Login: login}
		previewed, err := access.Preview(t.Context(), run, access.PreviewOptions{
			Image: planned.New, Authorizes: true, Topics: []string{"b", "c", "d", "t"},
		})
		require.NoError(t, err)
		require.ElementsMatch(t, []string{
			"users-missing", "users-conflict", "acl-missing-topic", "acl-missing-group", "acl-missing-transaction",
			"settings-transaction-timeout",
		}, risks(previewed))
		require.Contains(t, fmt.Sprint(previewed), "(operator); they are not imported, because the user has ACLs here")
		require.NotContains(t, fmt.Sprint(previewed), importUsers)

		dst.mirror("mb", b, importUsers)
		time.Sleep(accessSyncTime)
		texts := func(findings []protection.Finding) (out []string) {
			for _, f := range findings {
				out = append(out, f.String())
			}
			return out
		}
		require.ElementsMatch(t, texts(previewed), texts(accessFindings(t, dst.admin, "mb")))
	})
}
