package access

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/mirror/mirrortest"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// parseACLs reads items such as "allow app write topic orders". A name that ends in "+" is a prefix.
func parseACLs(t *testing.T, text string) (out []messages.ACL) {
	t.Helper()
	for _, item := range messages.ParseList(text) {
		f := strings.Fields(item)
		a := messages.ACL{
			Permission: map[string]messages.ACLPermission{"allow": messages.ACLAllow, "deny": messages.ACLDeny}[f[0]],
			Principal:  "User:" + f[1], Host: "*",
			Operation: map[string]messages.ACLOperation{"read": messages.ACLRead, "write": messages.ACLWrite}[f[2]],
			Type: map[string]messages.ACLResourceType{
				"topic": messages.ACLTopic, "group": messages.ACLGroup, "txn": messages.ACLTransactionalID,
			}[f[3]],
			Pattern: messages.ACLLiteral, Name: strings.TrimSuffix(f[4], "+"),
		}
		if a.Name != f[4] {
			a.Pattern = messages.ACLPrefixed
		}
		require.NoError(t, a.Check(), item)
		out = append(out, a)
	}
	return out
}

// stagedCluster has a mirror "m" of the topics "orders" and "other".
type stagedCluster struct {
	*mirrortest.Cluster
	t        *testing.T
	static   map[string]string
	inUse    InUse
	inUseErr error
}

func newStagedCluster(t *testing.T) *stagedCluster {
	t.Helper()
	c := &stagedCluster{
		t: t, Cluster: mirrortest.NewCluster(t, "m", "m2"),
		static: map[string]string{config.AuthorizerClass: config.StandardAuthorizer},
	}
	for i, name := range []string{"orders", "other"} {
		id := messages.TopicID{byte(i + 1)}
		_, err := c.AppendAll(t.Context(), []metadata.Change{{Records: []metadata.Record{
			&wire.TopicRecord{Name: name, TopicID: id, CreatedAt: -1},
			metadata.PartitionRecord(id, 0, metadata.Partition{}),
			metadata.ConfigRecord(messages.ResourceTopic, name, config.MirrorName, new("m")),
		}}})
		require.NoError(t, err)
	}
	return c
}

func (c *stagedCluster) stop() {
	c.MustSubmit(messages.StopMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "orders"}}})
}

// plan returns the command of one ACL sync, and the ACLs that it holds back.
func (c *stagedCluster) plan(mirror, source string) (messages.FollowACLs, []messages.ACL) {
	rules, err := config.CompileACLRules([]string{"*"})
	require.NoError(c.t, err)
	m := newMoved(c.Image(), c.static)
	m.inUse = c.inUse
	m.inUseErr = c.inUseErr
	keep, rest, held := m.protectACLs(mirror, planACLs(mirror, rules, c.Image().ACLs(), parseACLs(c.t, source)).changes)
	return messages.FollowACLs{Mirror: mirror, Changes: append(keep, rest...), FailedOver: m.digest}, held
}

func (c *stagedCluster) sync(mirror, source string) []messages.ACL {
	cmd, held := c.plan(mirror, source)
	c.MustSubmit(cmd)
	again, _ := c.plan(mirror, source)
	require.Empty(c.t, again.Changes, "the next sync must have nothing to do")
	return held
}

func (c *stagedCluster) requireACLs(plain, kept, granted string) {
	c.t.Helper()
	got := map[messages.ACLReview][]messages.ACL{}
	for _, a := range c.Image().ACLs() {
		got[a.Review] = append(got[a.Review], a.ACL)
	}
	require.ElementsMatch(c.t, parseACLs(c.t, plain), got[0], "without a review")
	require.ElementsMatch(c.t, parseACLs(c.t, kept), got[messages.ACLKept], "kept")
	require.ElementsMatch(c.t, parseACLs(c.t, granted), got[messages.ACLGrantedAfterStop], "granted after the stop")
}

func TestACLSyncTakesNoAccessFromMovedApplications(t *testing.T) {
	const writer, reader = "allow app write topic orders", "allow app read topic orders"
	inUse := InUse{
		Groups: []string{"*", "g-moved"}, MirroredGroups: []string{"g-stays", "h"}, TransactionalIDs: []string{"x-1"},
	}
	for _, tc := range []struct {
		name, before, after        string // the source's ACLs before and after the stop
		plain, kept, granted, held string
		allowIfNone, unknown       bool
	}{
		{name: "literal grant", before: writer + ", allow app write topic other", kept: writer},
		{name: "prefixed grant", before: "allow app write topic o+", kept: writer},
		{name: "prefix that equals the name", before: "allow app write topic orders+", kept: writer},
		{name: "wildcard grant", before: "allow app write topic *", kept: writer},
		{name: "prefixed and literal grant", before: writer + ", allow app write topic o+", kept: writer},
		{
			name: "literal grant that the source still has", before: writer + ", allow app write topic o+",
			after: writer, plain: writer,
		},
		{
			name: "new denials", after: "deny app write topic orders, deny * read topic o+, deny app write topic other",
			plain: "deny app write topic other", held: "deny app write topic orders, deny * read topic o+",
		},
		{name: "lifted denial", before: "deny app write topic orders"},
		{
			name: "new grants", after: "allow new read topic o+, allow new read topic other",
			granted: "allow new read topic o+", plain: "allow new read topic other",
		},
		{
			name: "first ACL of an open resource", allowIfNone: true,
			after: "allow ops read topic orders, allow ops read group g-moved, allow ops read topic other",
			plain: "allow ops read topic other", held: "allow ops read topic orders, allow ops read group g-moved",
		},
		{name: "last ACL of a resource", allowIfNone: true, before: writer, kept: writer},
		{
			name: "groups", before: reader + ", allow app read group *, allow app read group h", after: reader,
			plain: reader, kept: "allow app read group g-moved",
		},
		{
			name: "transactional IDs", before: writer + ", allow app write txn *",
			after: writer + ", deny app write txn x-1", plain: writer, kept: "allow app write txn x-1",
			held: "deny app write txn x-1",
		},
		{
			name: "prefix of transactional IDs", before: writer + ", allow app write txn x+, allow else write txn x+",
			after: writer, plain: writer, kept: "allow app write txn x+, allow else write txn x-1",
		},
		{
			name: "application that has not started", before: writer + "," + reader +
				", allow app write txn later+, allow app read group connect, allow else write txn y",
			after: "deny app write txn later-1, deny else write txn y", plain: "deny else write txn y",
			held: "deny app write txn later-1",
			kept: writer + "," + reader + ", allow app write txn later+, allow app read group connect",
		},
		{
			name: "coordinator that does not respond", unknown: true,
			before: "allow else read group h, allow app write topic other",
			after:  "deny else read group h, allow else read group new",
			plain:  "allow else read group h, allow else read group new",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := newStagedCluster(t)
			c.static[config.AllowEveryoneIfNoACL] = fmt.Sprint(tc.allowIfNone)
			c.sync("m", tc.before)
			c.stop()
			c.inUse = inUse
			if tc.unknown {
				c.inUse = InUse{}
				c.inUseErr = errors.New("no response")
			}
			require.ElementsMatch(t, parseACLs(t, tc.held), c.sync("m", tc.after))
			c.requireACLs(tc.plain, tc.kept, tc.granted)
		})
	}
}

func TestKeptACLsEndWithTheStop(t *testing.T) {
	const writer, ids = "allow app write topic orders", "allow app write txn x+"
	c := newStagedCluster(t)
	c.sync("m", writer+","+ids)
	c.sync("m2", writer)
	raced, _ := c.plan("m", "")
	c.stop()
	require.ErrorIs(t, c.Submit(t.Context(), messages.Requester{}, raced).Err, messages.ErrSettingsChanged,
		"it was planned before the stop")
	c.sync("m", "")
	require.Len(t, c.sync("m2", "deny app write topic orders"), 1, "a stop holds back every mirror")
	c.inUse.TransactionalIDs = []string{"x-1"}
	c.sync("m", "")
	c.requireACLs("", writer+","+ids, "") // the prefix stays for the instances that start later
	c.sync("m", ids)
	c.requireACLs(ids, writer, "")
	c.MustSubmit(messages.StartMirrorTopics{
		Mirror: "m", Topics: []messages.MirrorTopic{{Name: "orders", ID: messages.TopicID{1}}},
	})
	c.sync("m", "")
	c.sync("m2", "")
	c.requireACLs("", "", "")
}

func TestSettingsHaveTheOwnershipRulesOfACLs(t *testing.T) {
	user := messages.QuotaEntity{User: messages.QuotaPart{Set: true, Name: "u"}}
	credential := func(n byte) messages.SettingValue {
		key := bytes.Repeat([]byte{n}, 32)
		return messages.SettingValue{Credential: messages.ScramCredential{
			Salt: key, StoredKey: key, ServerKey: key, Iterations: 4096,
		}}
	}
	for _, tc := range []struct {
		setting       messages.Setting
		first, second messages.SettingValue
		operator      messages.Command // sets the first value
	}{
		{
			messages.QuotaSetting(user, messages.QuotaProduceRate), messages.SettingValue{Limit: 1},
			messages.SettingValue{Limit: 2},
			messages.AlterClientQuotas{
				Entries: []messages.QuotaEntry{{
					Entity: user, Values: []messages.QuotaValue{{Key: messages.QuotaProduceRate, Value: new(1.0)}},
				}},
			},
		},
		{
			messages.GroupSetting("g", config.ShareAutoOffsetReset), messages.SettingValue{Text: "earliest"},
			messages.SettingValue{Text: "latest"},
			messages.AlterConfigs{
				Resources: []messages.ResourceChange{{
					Type: messages.ResourceGroup, Name: "g",
					Changes: []messages.ConfigChange{{Name: config.ShareAutoOffsetReset, Value: new("earliest")}},
				}},
			},
		},
		{
			messages.CredentialSetting("u", messages.ScramSHA256), credential(1), credential(2),
			messages.AlterScram{
				Changes: []messages.ScramChange{{
					User: "u", Mechanism: messages.ScramSHA256, Set: credential(1).Credential,
				}},
			},
		},
	} {
		t.Run(tc.setting.String(), func(t *testing.T) {
			c := mirrortest.NewCluster(t, "m1", "m2")
			for _, mirror := range []string{"m1", "m2"} { // different sources share only identical credentials
				c.MustSubmit(messages.AlterConfigs{Resources: []messages.ResourceChange{{
					Type: messages.ResourceClusterMirror, Name: mirror,
					Changes: []messages.ConfigChange{{Name: config.MirrorSourceClusterID, Value: new("source")}},
				}}})
			}
			step := func(mirror string, source, want *messages.SettingValue, owners ...string) {
				t.Helper()
				read := fetch.Settings{}
				if source != nil {
					read[tc.setting] = *source
				}
				changes, skipped := planSettings(c.Image(), &Sync{}, mirror, read, func(messages.Setting) bool {
					return true
				})
				require.Empty(t, skipped)
				for range 2 { // as after a lost response
					c.MustSubmit(messages.FollowSettings{Mirror: mirror, Changes: changes})
				}
				got, exists := c.Image().Setting(nil, tc.setting)
				require.Equal(t, want != nil, exists)
				require.True(t, want == nil || got.Equal(*want))
				require.Equal(t, owners, c.Image().Owners(tc.setting).Mirrors)
			}
			first := &tc.first
			second := &tc.second
			step("m1", second, second, "m1")
			step("m1", first, first, "m1")
			step("m2", second, first, "m1", "m2")
			step("m1", nil, first, "m2")
			step("m2", second, second, "m2")
			step("m2", nil, nil)
			step("m2", first, first, "m2")
			c.MustSubmit(messages.DeleteMirror{Name: "m2"})
			c.MustSubmit(messages.CreateMirror{Name: "m2", Configs: mirrortest.SetBootstrap("h:9092")})
			step("m2", nil, first)

			c = mirrortest.NewCluster(t, "m1")
			step("m1", first, first, "m1")
			c.MustSubmit(tc.operator)
			step("m1", second, first)
			step("m1", nil, first)
		})
	}
}

func TestControllerRefusesDangerousCredentials(t *testing.T) {
	c := mirrortest.NewCluster(t, "m")
	key := bytes.Repeat([]byte{1}, 32)
	valid := messages.ScramCredential{Salt: key, StoredKey: key, ServerKey: key, Iterations: 4096}
	c.MustSubmit(messages.CreateACLs{Entries: parseACLs(t, "allow ops read topic t")})
	c.MustSubmit(messages.AlterScram{Changes: []messages.ScramChange{{User: "local", Mechanism: messages.ScramSHA512,
		Set: messages.ScramCredential{
			Salt: key, StoredKey: bytes.Repeat(key, 2), ServerKey: bytes.Repeat(key, 2), Iterations: 4096,
		}}}})
	weak := valid
	weak.Iterations = 1
	for user, credential := range map[string]messages.ScramCredential{"ops": valid, "local": valid, "weak": weak} {
		change := messages.SettingChange{
			Setting: messages.CredentialSetting(user, messages.ScramSHA256),
			Value:   messages.SettingValue{Credential: credential},
		}
		require.Error(t, c.Submit(t.Context(), messages.Requester{}, messages.FollowSettings{
			Mirror: "m", Changes: []messages.SettingChange{change},
		}).Failure(), user)
	}
	require.Len(t, c.Image().ScramUsers(), 1)
}
