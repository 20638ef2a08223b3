package target

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/guest"
	"kagami/fsm/cycle"
	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func TestPlanWarnsBeforeForgettingLockedTopics(t *testing.T) {
	for _, tc := range []struct {
		name                        string
		locked, abandoned, wantRisk bool
	}{{"restored", false, false, false}, {"left locked", true, false, true}, {"forced abort", false, true, true}} {
		removed := messages.Target{
			Abandoned: tc.abandoned, Topics: []messages.TargetTopic{{Name: "t"}}, Return: &messages.Return{},
		}
		if tc.locked {
			removed.Return.LeftLocked = []string{"t"}
		}
		p := planner{Plan: &guest.Plan{Survey: &plan.Survey{Operation: plan.Return}}}
		p.returning = &returnPlan{removed: &metadata.Target{Target: removed}}
		p.checkLeftLocked()
		verdict, _ := plan.Report(p.Survey)
		require.Equal(t, tc.wantRisk, len(verdict.Risks) > 0, tc.name)
	}
}

// failedOverWithNewTopics returns an image in which mirror m has stopped the topic k-orders at offset 100.
func failedOverWithNewTopics(t *testing.T) *metadata.Image {
	t.Helper()
	var records []metadata.Record
	for mirror, patterns := range map[string]string{"m": "k-.*", "other": "k-shared"} {
		records = append(records,
			metadata.ConfigRecord(messages.ResourceClusterMirror, mirror, "mirror.topics.include", &patterns))
	}
	for i, name := range []string{"k-orders", "k-old", "k-new", "k-next", "k-shared", "own"} {
		id := messages.TopicID{byte(i + 1), 1}
		records = append(records, &wire.TopicRecord{Name: name, TopicID: id, CreatedAt: int64(99 + i)},
			metadata.PartitionRecord(id, 0, metadata.Partition{}))
	}
	applied, err := metadata.EmptyImage().Apply(0, append(records,
		metadata.ConfigRecord(messages.ResourceTopic, "k-orders", messages.MirrorNameConfig, new("m.stopped")),
		metadata.TopicStopRecord(messages.TopicID{1, 1}, messages.TopicStop{MetadataOffset: 100})))
	require.NoError(t, err)
	return applied.New
}

func TestTopicJoinsAReturnOnlyIfItIsNewAndOnlyThisMirrorSelectsIt(t *testing.T) {
	image := failedOverWithNewTopics(t)
	for _, tc := range []struct{ topics, exclude, want string }{
		{want: "k-new,k-next,k-orders"},
		{topics: ".*", want: "k-new,k-next,k-orders"},
		{topics: "k-orders", want: "k-orders"},
		{topics: "k-orders,k-n.w,own", want: "k-new,k-orders,own"},
		{exclude: "k-next", want: "k-new,k-orders"},
		{topics: ".*", exclude: "k-orders", want: "k-new,k-next"},
	} {
		_, selected, err := selectForReversal(image, "m", messages.ReverseOptions{
			Topics: messages.ParseList(tc.topics), Exclude: messages.ParseList(tc.exclude),
		}, 0)
		require.NoError(t, err)
		require.Equal(t, tc.want, messages.FormatList(selected.In(cycle.OnKagami)), "%+v", tc)
	}
}

func TestPlanNamesTheTopicsThatJoinAndThoseThatStay(t *testing.T) {
	image := failedOverWithNewTopics(t)
	p := planner{Plan: &guest.Plan{Survey: &plan.Survey{Operation: plan.Return}}, image: image}
	p.selectReturned([]*metadata.Topic{image.Topic("k-new"), image.Topic("k-orders")})
	verdict, notes := plan.Report(p.Survey)
	require.Empty(t, verdict.Risks)
	require.Regexp(t, "join the return: k-new\n.*stay on this cluster.*: k-next, k-old, k-shared, own$",
		strings.Join(notes, "\n"))
}

func TestOlderRecordsAreALossIfTheStandbyLackedThem(t *testing.T) {
	for name, tc := range map[string]struct {
		topic       plan.Topic
		replaced    string
		start, want int64
	}{
		"deleted by the applications":  {replaced: "x"},
		"before the start position":    {replaced: "x", start: 30, want: 20},
		"lost by the standby":          {topic: plan.Topic{Lacked: messages.LossHere}, replaced: "x", want: 40},
		"lower limit here":             {topic: plan.Topic{ShorterLimit: "retention.ms"}, replaced: "x", want: 40},
		"lost, but kept on the target": {topic: plan.Topic{Lacked: messages.LossHere}},
		"kept under a new retention": {
			topic: plan.Topic{Lacked: messages.LossHere, DeletingConfig: "retention.ms"}, want: 40,
		},
	} {
		a := &feed.Adoption{Divergence: feed.Divergence{Start: 10, End: 100, Replaced: tc.replaced}}
		a.Log.Start = 50
		require.Equal(t, tc.want, olderAtRisk(&tc.topic, a, tc.start), name)
	}
}

func TestOnlyTheUsersOfApplicationsAreNeededAfterAReturn(t *testing.T) {
	allow := func(
		user string, op messages.ACLOperation, kind messages.ACLResourceType, name string,
	) metadata.StoredACL {
		return metadata.StoredACL{ACL: messages.ACL{
			Type: kind, Pattern: messages.ACLLiteral, Name: name,
			Principal: "User:" + user, Operation: op, Permission: messages.ACLAllow,
		}}
	}
	for writer, want := range map[string][]string{"app": {"app"}, "ops": {"ops"}, "*": {"app", "other"}} {
		isApplication := applicationsOf([]messages.TargetTopic{{Name: "t"}}, []metadata.StoredACL{
			allow("ops", messages.ACLAlter, messages.ACLCluster, messages.ACLClusterName),
			allow("ops", messages.ACLRead, messages.ACLTopic, "t"),
			allow("other", messages.ACLWrite, messages.ACLTopic, "stays"),
			allow(writer, messages.ACLWrite, messages.ACLTopic, "t"),
		}, []string{"User:root"})
		var got []string
		for _, user := range []string{"app", "ops", "other", "root"} {
			if isApplication("User:" + user) {
				got = append(got, user)
			}
		}
		require.Equal(t, want, got, writer)
	}
}

func TestReturnPreparesTheCopyForTheConfigsThatFollow(t *testing.T) {
	for _, row := range []struct {
		key, own, local           string
		isKept                    bool // the config does not follow
		deletes, refills, interim bool
	}{
		{key: "retention.ms", own: "60000", local: "-1", refills: true},
		{key: "retention.ms", own: "-1", local: "60000", deletes: true},
		{key: "retention.ms", own: "60000", local: "-1", isKept: true},
		{key: "retention.bytes", own: "1000", local: "2000", refills: true},
		{key: "cleanup.policy", own: "delete", local: "compact", deletes: true, refills: true},
		{key: "cleanup.policy", own: "compact,delete", local: "delete"},
		{key: "segment.bytes", own: "1048576", local: "1073741824", interim: true},
		{key: "segment.bytes", own: "10485760", local: "1073741824"},
	} {
		local := map[string]string{row.key: row.local}
		c := &candidate{own: map[string]string{row.key: row.own}, returned: local, surveyed: &plan.Topic{}}
		c.adopted.Replaced = map[string]string{}
		if row.isKept {
			c.returned = c.own
		}
		(&planner{Plan: &guest.Plan{}}).compareConfigs(c)
		c.prepareCopy(
			config.TopicValues(c.own, nil),
			config.TopicValues(c.returned, nil),
			config.TopicValues(local, nil),
		)

		require.Equal(t, !row.isKept, len(c.surveyed.ConfigChanges) == 1, row)
		require.Equal(t, row.isKept, len(c.surveyed.KeptConfigs) == 1, row)
		require.Equal(t, row.deletes, c.surveyed.DeletingConfig == row.key, row)
		require.Equal(t, row.refills, c.adopted.Refills, row)
		require.Equal(t, row.interim, c.adopted.Interim[row.key] == row.local, row)
		require.Equal(t, row.interim, c.adopted.Replaced[row.key] == row.own, "an abort restores it")
	}
}

func TestReturnRemembersTheOnlyCopiesThatItsPlanKeeps(t *testing.T) {
	for name, row := range map[string]struct {
		topic plan.Topic
		want  bool
	}{
		"deleted by the applications": {},
		"lost by the standby":         {topic: plan.Topic{Lacked: messages.LossHere}, want: true},
		"listed as a loss":            {topic: plan.Topic{Lacked: messages.LossHere, DeletingConfig: "retention.ms"}},
	} {
		a := &feed.Adoption{Divergence: feed.Divergence{Start: 10, End: 100}}
		a.Log.Start = 50
		p := planner{returning: &returnPlan{}}
		p.report.Adopted = make([]messages.AdoptedTopic, 1)
		p.keepOlder([]*candidate{{surveyed: &row.topic, found: []*feed.Adoption{a}}})
		require.Equal(t, row.want, p.report.Adopted[0].SourceLacks, name)
	}
}
