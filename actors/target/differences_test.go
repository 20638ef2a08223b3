package target

import (
	"maps"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func configsOf(pairs string) map[string]string {
	out := map[string]string{}
	for pair := range strings.FieldsSeq(pairs) {
		key, value, _ := strings.Cut(pair, "=")
		out[key] = value
	}
	return out
}

func compareTopic(ours, theirs string, decisions messages.Decisions) (messages.AdoptedTopic, []messages.Difference) {
	topic := messages.AdoptedTopic{Name: "t"}
	differences := compareConfigs(&topic, config.TopicValues(configsOf(ours), nil), configsOf(ours),
		fetch.TopicConfigs{Overrides: configsOf(theirs)}, decisions)
	prepareCopy(&topic, differences)
	return topic, differences
}

func TestConfigsThatDeleteOrRejectRecordsNeedADecision(t *testing.T) {
	for _, tc := range []struct {
		key, ours, theirs string
		harmful           bool
		interim           string // if this cluster's value is chosen
		refills           bool
	}{
		{"retention.ms", "604800000", "60000", true, "", true},
		{"retention.ms", "-1", "60000", true, "", true},
		{"retention.ms", "60000", "-1", false, "", false},
		{"retention.ms", "60000", "unreadable", true, "", true},
		{"retention.bytes", "-1", "1000", true, "", true},
		{"cleanup.policy", "compact", "delete", true, "", true},
		{"cleanup.policy", "delete", "compact,delete", true, "", false},
		{"cleanup.policy", "compact,delete", "compact", false, "", false},
		{"delete.retention.ms", "1000", "10", true, "", false},
		{"min.compaction.lag.ms", "1000", "0", true, "", false},
		{"max.message.bytes", "8000000", "1048588", true, "", false},
		{"max.message.bytes", "1000", "1048588", false, "", false},
		{"segment.bytes", "1073741824", "1048576", true, "segment.bytes=1073741824", false},
		{"segment.bytes", "1073741824", "10485760", false, "", false},
		{"message.timestamp.before.max.ms", "9223372036854775807", "1000", true, "", false},
		{"message.timestamp.after.max.ms", "3600000", "9223372036854775807", false, "", false},
		{"message.timestamp.type", "LogAppendTime", "CreateTime", true, "", false},
		{"min.insync.replicas", "1", "2", false, "", false},
	} {
		ours := tc.key + "=" + tc.ours
		theirs := tc.key + "=" + tc.theirs
		t.Run(ours+" "+tc.theirs, func(t *testing.T) {
			topic, differences := compareTopic(ours, theirs, nil)
			require.Len(t, differences, 1)
			require.Equal(t, tc.harmful, len(undecided(differences)) == 1)
			require.Empty(t, topic.Decided)

			topic, _ = compareTopic(ours, theirs, messages.Decisions{"*/*": messages.KeepKagami})
			require.Equal(t, tc.harmful, len(topic.Decided) == 1, "a pattern decides only what needs a decision")

			topic, differences = compareTopic(ours, theirs, messages.Decisions{
				"t/" + tc.key: messages.KeepKagami, "*/*": messages.KeepTarget,
			})
			require.Empty(t, undecided(differences))
			require.Equal(t, configsOf(ours), topic.Decided)
			require.Equal(t, configsOf(tc.interim), maps.Collect(maps.All(topic.Interim)))
			require.Equal(t, tc.refills, topic.Refills)
		})
	}
	_, differences := compareTopic("cleanup.policy=compact,delete min.cleanable.dirty.ratio=0",
		"cleanup.policy=delete,compact min.cleanable.dirty.ratio=0.0", nil)
	require.Empty(t, differences)
	_, differences = compareTopic("retention.ms=2", "retention.ms=1", messages.Decisions{
		"t/*": messages.KeepKagami, "*/retention.ms": messages.KeepTarget,
	})
	require.Len(t, undecided(differences), 1, "patterns that contradict each other decide nothing")
}

// allow returns an ACL on a topic. A trailing "-" makes the name a prefix.
func allow(name, user string) messages.ACL {
	a := messages.ACL{
		Type: messages.ACLTopic, Pattern: messages.ACLLiteral, Name: name, Principal: "User:" + user, Host: "*",
		Operation: messages.ACLRead, Permission: messages.ACLAllow,
	}
	if strings.HasSuffix(name, "-") {
		a.Pattern = messages.ACLPrefixed
	}
	return a
}

func TestNoACLTakesAccessAwayUnlessAcceptedByName(t *testing.T) {
	cluster := allow(messages.ACLClusterName, "ops")
	deny := allow("a-b", "eve")
	group := allow("*", "old")
	cluster.Type, deny.Permission, group.Type = messages.ACLCluster, messages.ACLDeny, messages.ACLGroup
	for _, tc := range []struct {
		name         string
		ours         messages.ACL
		theirs       messages.ACL
		open, unsafe bool
	}{
		{"first ACL of the cluster", cluster, allow("*", "old"), true, true},
		{"first ACL of the cluster, which is closed anyway", cluster, allow("*", "old"), false, false},
		{"first ACL of a topic", allow("a-b", "new"), allow("c", "old"), true, true},
		{"second ACL of a topic", allow("a-b", "new"), allow("a-b", "old"), true, false},
		{"topic under a prefix", allow("a-b", "new"), allow("a-", "old"), true, false},
		{"topic under the wildcard", allow("a-b", "new"), allow("*", "old"), true, false},
		{"topic under the wildcard of another type", allow("a-b", "new"), group, true, true},
		{"longer prefix", allow("a-b-", "new"), allow("a-", "old"), true, false},
		{"shorter prefix", allow("a-", "new"), allow("a-b-", "old"), true, true},
		{"prefix of a topic with ACLs", allow("a-", "new"), allow("a-b", "old"), true, true},
		{"wildcard", allow("*", "new"), allow("a-", "old"), true, true},
		{"DENY", deny, allow("*", "old"), false, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			compare := func(decisions messages.Decisions) aclChanges {
				return aclComparison{
					Return: messages.Return{CopyACLs: true, Decisions: decisions}, mayAllowEveryone: tc.open,
					mirrored: func(messages.ACL) bool { return true },
					ours:     []metadata.StoredACL{{ACL: tc.ours}, {ACL: tc.theirs}}, theirs: []messages.ACL{tc.theirs},
				}.compare()
			}
			for _, decisions := range []messages.Decisions{nil, {"acl-*": messages.KeepKagami}} {
				require.Equal(t, tc.unsafe, len(undecided(compare(decisions).differences)) == 1)
				require.Equal(t, tc.unsafe, len(compare(decisions).create) == 0)
			}
			require.Equal(t, []messages.ACL{tc.ours},
				compare(messages.Decisions{aclName(tc.ours): messages.KeepKagami}).create)
			require.Empty(t, compare(messages.Decisions{aclName(tc.ours): messages.KeepTarget}).create)
		})
	}
}

func TestRevokedGrantNeedsADecision(t *testing.T) {
	revokedHere := allow("t", "here")
	revokedThere := allow("t", "there")
	unmirrored := allow("t", "unmirrored")
	writer := allow("t", "writer")
	writer.Operation = messages.ACLWrite
	c := aclComparison{
		mirror: "m", topics: []messages.TargetTopic{{Name: "t"}}, mirrored: func(a messages.ACL) bool {
			return a != unmirrored
		},
		ours:   []metadata.StoredACL{{ACL: revokedThere, Mirrors: []string{"m"}}, {ACL: writer}},
		theirs: []messages.ACL{revokedHere, unmirrored},
	}
	keep := func() map[string]messages.Side {
		out := map[string]messages.Side{}
		for _, d := range c.compare().differences {
			out[d.Name] = d.Keep
		}
		return out
	}
	want := map[string]messages.Side{
		aclName(revokedHere): "", aclName(revokedThere): messages.KeepTarget, aclName(unmirrored): messages.KeepTarget,
		aclName(writer): "",
	}
	require.Equal(t, want, keep())

	c.CopyACLs = true
	maps.Copy(want, messages.Decisions{aclName(revokedThere): "", aclName(writer): messages.KeepKagami})
	require.Equal(t, want, keep())

	c.Decisions = messages.Decisions{"acl-*": messages.KeepKagami}
	require.Empty(t, c.compare().delete, "only a name deletes an ACL")
	c.Decisions = messages.Decisions{aclName(revokedHere): messages.KeepKagami}
	require.Equal(t, []messages.ACL{revokedHere}, c.compare().delete)
}

func TestGrantToAnApplicationOnKagamiNeedsADecision(t *testing.T) {
	acl := func(kind messages.ACLResourceType, name, user string, operation messages.ACLOperation) messages.ACL {
		a := allow(name, user)
		a.Type = kind
		a.Operation = operation
		return a
	}
	administrator := metadata.StoredACL{
		ACL: acl(messages.ACLCluster, messages.ACLClusterName, "oncall", messages.ACLAlter),
	}
	for a, needed := range map[messages.ACL]bool{
		acl(messages.ACLTopic, "t", "shop", messages.ACLRead):            true,
		acl(messages.ACLTopic, "*", "shop", messages.ACLAll):             true,
		acl(messages.ACLGroup, "g", "shop", messages.ACLRead):            true,
		acl(messages.ACLTransactionalID, "x", "shop", messages.ACLWrite): true,
		acl(messages.ACLTopic, "t", "oncall", messages.ACLWrite):         true,
		acl(messages.ACLTopic, "*", "oncall", messages.ACLRead):          false,
		acl(messages.ACLTopic, "other", "shop", messages.ACLRead):        false,
		acl(messages.ACLGroup, "*", "exporter", messages.ACLDescribe):    false,
	} {
		c := aclComparison{
			topics: []messages.TargetTopic{{Name: "t"}}, ours: []metadata.StoredACL{administrator, {ACL: a}},
		}
		require.Equal(t, needed, len(undecided(c.compare().differences)) == 1, a.String())
	}
}

func TestLockHidesNoDifference(t *testing.T) {
	adopted := messages.AdoptedTopic{Replaced: configsOf("max.message.bytes=5"), Retention: configsOf("retention.ms=1")}
	policy := guest.Policy{Defaults: config.TopicValues(nil, nil)}
	own := withoutLock(fetch.TopicConfigs{Overrides: adopted.Lock()}, adopted, policy)
	require.Equal(t, configsOf("max.message.bytes=5 retention.ms=1"), own.Overrides)
	require.Equal(t, "0", own.Defaults[config.MinCompactionLagMs])
}

func TestKeptDenialOfAnApplicationIsARisk(t *testing.T) {
	grant := allow("t", "shop")
	for _, tc := range []struct {
		topic, user string
		keep        messages.Side
		risks       int
	}{
		{"t", "shop", messages.KeepTarget, 1},
		{"*", "*", messages.KeepTarget, 1},
		{"t", "shop", messages.KeepKagami, 0},
		{"t", "eve", messages.KeepTarget, 0},
		{"other", "shop", messages.KeepTarget, 0},
	} {
		denial := allow(tc.topic, tc.user)
		denial.Permission = messages.ACLDeny
		changes := aclComparison{
			Return: messages.Return{Decisions: messages.Decisions{aclName(denial): tc.keep}},
			topics: []messages.TargetTopic{{Name: "t"}}, mirrored: func(messages.ACL) bool { return true },
			ours: []metadata.StoredACL{{ACL: grant}}, theirs: []messages.ACL{grant, denial},
		}.compare()
		require.Len(t, changes.describeLockouts(), tc.risks, tc)
	}
}
