package feed

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/sources"
	"kagami/messages/targets"
)

// parseACLs parses lines like "allow etl read topic orders". A name that ends with * is a prefix.
func parseACLs(lines ...string) (acls []messages.ACL) {
	permissions := map[string]messages.ACLPermission{"allow": messages.ACLAllow, "deny": messages.ACLDeny}
	types := map[string]messages.ACLResourceType{
		"topic": messages.ACLTopic, "group": messages.ACLGroup, "id": messages.ACLTransactionalID,
		"cluster": messages.ACLCluster,
	}
	operations := map[string]messages.ACLOperation{
		"all": messages.ACLAll, "read": messages.ACLRead, "write": messages.ACLWrite, "alter": messages.ACLAlter,
	}
	for _, line := range lines {
		f := strings.Fields(line)
		acl := messages.ACL{
			Permission: permissions[f[0]], Principal: messages.ACLUserPrefix + f[1], Host: messages.ACLWildcard,
			Operation: operations[f[2]],
			Type:      types[f[3]], Name: f[4], Pattern: messages.ACLLiteral,
		}
		if prefix, isPrefix := strings.CutSuffix(acl.Name, "*"); isPrefix && prefix != "" {
			acl.Name = prefix
			acl.Pattern = messages.ACLPrefixed
		}
		acls = append(acls, acl)
	}
	return acls
}

// accessTo returns a shared target that is fed with orders, which the group etl consumes.
func accessTo(source ...string) Access {
	a := Access{
		Target: messages.Target{Phase: messages.TargetFeeding}, Copies: map[messages.TargetCopy]messages.CopyState{},
		Fed: []string{"orders"}, Adds: true,
	}
	a.Source = Grants{ACLs: parseACLs(source...), Settings: sources.Settings{}}
	a.There = Grants{Settings: sources.Settings{}}
	a.Privileged = []string{"broker"}
	a.OwnGroups = []string{"payroll-run"}
	a.Groups = []targets.Group{{Name: "etl", Offsets: []targets.GroupOffset{{TopicPartition: input}}}}
	return a
}

// sync carries out plans until nothing changes, and returns the findings.
func (a *Access) sync() []protection.Finding {
	for {
		plan := a.Plan()
		if len(plan.States)+len(plan.Create)+len(plan.Delete)+len(plan.Settings) == 0 {
			return plan.Status()
		}
		for _, c := range plan.States {
			a.Copies[c.TargetCopy] = c.State
			if c.State == "" {
				delete(a.Copies, c.TargetCopy)
			}
		}
		a.There.ACLs = slices.DeleteFunc(slices.Concat(a.There.ACLs, plan.Create), func(acl messages.ACL) bool {
			return slices.Contains(plan.Delete, acl)
		})
		for setting, value := range plan.Settings {
			delete(a.There.Settings, setting)
			if value != nil {
				a.There.Settings[setting] = *value
			}
		}
	}
}

func hasRisk(findings []protection.Finding) bool {
	return slices.ContainsFunc(findings, func(f protection.Finding) bool { return f.Risk })
}

func quotaOf(user string) messages.Setting {
	return messages.QuotaSetting(messages.QuotaEntity{User: messages.QuotaPart{Set: true, Name: user}},
		messages.QuotaProduceRate)
}

func TestACLsOnASharedTargetReachOnlyTheFedTopics(t *testing.T) {
	const reads = "allow etl read topic orders"
	for name, row := range map[string]struct {
		source, own, want []string
		risk              bool
	}{
		"wildcard": {source: []string{"allow etl all topic *"}, want: []string{"allow etl all topic orders"}},
		"prefix": {
			source: []string{"allow etl read topic o*", "allow etl read topic p*"}, want: []string{reads},
		},
		"foreign denial": {source: []string{"deny hr all topic payroll"}},
		"cluster":        {source: []string{reads, "allow etl alter cluster kafka-cluster"}, want: []string{reads}},
		"limited grant": {
			source: []string{"allow * read topic *", "deny etl read topic o*"},
			want:   []string{"allow * read topic orders", "deny etl read topic orders"},
		},
		"denial for all": {
			source: []string{reads, "deny * read topic *"}, want: []string{reads, "deny etl read topic orders"},
		},
		"denial of a host": {
			source: []string{"allow * read topic orders", "deny broker read topic orders"}, risk: true,
		},
		"group": {
			source: []string{reads, "allow etl read group etl"}, want: []string{reads, "allow etl read group etl"},
		},
		"denied group": {
			source: []string{reads, "allow etl read group e*", "deny etl read group ex"},
			want:   []string{reads, "allow etl read group e*", "deny etl read group ex"},
		},
		"another user": {source: []string{reads, "allow hr read group hr"}, want: []string{reads}},
		"all groups":   {source: []string{reads, "allow etl read group *"}, want: []string{reads}, risk: true},
		"granted there": {
			source: []string{reads, "allow etl read group *"}, own: []string{"allow etl read group etl"},
			want: []string{reads},
		},
		"a group there": {source: []string{reads, "allow etl read group pay*"}, want: []string{reads}},
		"an ID there": {
			source: []string{reads, "allow etl write id pay*"}, own: []string{"allow hr write id payroll"},
			want: []string{reads},
		},
	} {
		t.Run(name, func(t *testing.T) {
			a := accessTo(row.source...)
			a.There.ACLs = parseACLs(row.own...)
			require.Equal(t, row.risk, hasRisk(a.sync()))
			require.ElementsMatch(t, parseACLs(slices.Concat(row.own, row.want)...), a.There.ACLs)

			a.Phase = messages.TargetRemoving
			a.Fed = nil
			a.Adds = false
			a.sync()
			require.ElementsMatch(t, parseACLs(row.own...), a.There.ACLs)
		})
	}
}

func TestDedicatedTargetGetsPatternsButNoAdministrator(t *testing.T) {
	a := accessTo("allow etl all topic *", "allow etl read group *", "allow etl alter cluster kafka-cluster",
		"allow etl write topic __consumer_offsets")
	a.Dedicated = true
	require.False(t, hasRisk(a.sync()))
	require.Subset(t, a.There.ACLs, parseACLs("allow etl all topic *", "allow etl read group *",
		"deny etl write topic __consumer_offsets", "deny etl alter topic __transaction_state"))
	for _, acl := range a.Source.ACLs[2:] {
		require.NotContains(t, a.There.ACLs, acl)
	}
}

func TestDenialsAreCreatedFirstAndDeletedLast(t *testing.T) {
	a := accessTo("allow * read topic orders", "deny etl read topic orders")
	require.Equal(t, []messages.ACL{a.Source.ACLs[1], a.Source.ACLs[0]}, a.Plan().Create)
	a.sync()
	want := a.Source.ACLs
	a.Source.ACLs = nil
	require.Equal(t, want, a.Plan().Delete)
}

func TestQuotaThatTheTargetKeepsIsNamedUntilItIsDeletedThere(t *testing.T) {
	a := accessTo("allow etl read topic orders")
	a.Source.Settings[quotaOf("etl")] = messages.SettingValue{Limit: 1}
	a.There.Settings[quotaOf("etl")] = messages.SettingValue{Limit: 1}
	require.Empty(t, a.sync())

	a.Source.Settings[quotaOf("etl")] = messages.SettingValue{Limit: 2}
	findings := a.sync()
	require.Len(t, findings, 1)
	require.False(t, findings[0].Risk)
	require.Regexp(t, "keeps its own values.*etl", findings[0].Text)

	clear(a.There.Settings)
	require.Empty(t, a.sync())
	require.Equal(t, a.Source.Settings, a.There.Settings)
}

func TestOnlyCopiesAreChanged(t *testing.T) {
	a := accessTo("allow both read topic orders", "allow etl read topic orders", "allow hr read topic orders")
	a.OwnUsers, a.There.ACLs = []string{"hr"}, parseACLs("allow both read topic orders")
	a.Source.Settings = sources.Settings{
		quotaOf("both"): {Limit: 1}, quotaOf("etl"): {Limit: 1}, quotaOf("hr"): {Limit: 1},
		quotaOf("broker"): {Limit: 1}, quotaOf("other"): {Limit: 1},
	}
	a.There.Settings[quotaOf("both")] = messages.SettingValue{Limit: 2}
	a.sync()
	require.Equal(t, sources.Settings{quotaOf("both"): {Limit: 2}, quotaOf("etl"): {Limit: 1}}, a.There.Settings)

	a.Source = Grants{}
	a.sync()
	require.Equal(t, Grants{
		ACLs: parseACLs("allow both read topic orders"), Settings: sources.Settings{quotaOf("both"): {Limit: 2}},
	}, a.There)
}

func TestDeletedGrantIsReportedAndTheRestIsRepaired(t *testing.T) {
	a := accessTo("allow etl read topic orders", "deny hr read topic orders")
	a.Source.Settings[quotaOf("etl")] = messages.SettingValue{Limit: 1}
	a.sync()
	a.There = Grants{Settings: sources.Settings{quotaOf("etl"): {Limit: 2}}}
	require.True(t, hasRisk(a.sync()))
	require.Equal(t, Grants{ACLs: a.Source.ACLs[1:], Settings: a.Source.Settings}, a.There)
}

func TestAccessToMovedTopicsBelongsToTheTarget(t *testing.T) {
	a := accessTo("allow etl read topic *", "allow etl read group etl", "allow leak read topic orders")
	a.Fed, a.Source.Settings[quotaOf("etl")] = []string{"orders", "sums"}, messages.SettingValue{Limit: 1}
	a.sync()
	a.Fed = []string{"sums"}
	a.Moved = []string{"orders"}
	want := Grants{
		ACLs:     parseACLs("allow etl read topic orders", "allow etl read topic sums", "allow etl read group etl"),
		Settings: sources.Settings{quotaOf("etl"): {Limit: 2}},
	}
	a.There = Grants{ACLs: slices.Clone(want.ACLs), Settings: sources.Settings{quotaOf("etl"): {Limit: 2}}}
	a.Source.ACLs = parseACLs("allow etl read topic sums", "allow leak read topic orders",
		"allow new read topic orders")
	a.sync()
	require.Equal(t, want, a.There)
}

func TestNothingIsAddedToAPromotedTarget(t *testing.T) {
	a := accessTo("allow etl read topic orders")
	a.Adds = false
	a.sync()
	require.Empty(t, a.There.ACLs)
}

func TestPatternThatTheTargetHasItselfIsNotNarrowed(t *testing.T) {
	a := accessTo("allow shop write topic ord*")
	a.There.ACLs = slices.Clone(a.Source.ACLs)
	require.False(t, hasRisk(a.sync()))
	require.Equal(t, a.Source.ACLs, a.There.ACLs)

	a.There.ACLs = nil
	a.sync()
	require.Equal(t, parseACLs("allow shop write topic orders"), a.There.ACLs)
}
