package source

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/sources"
	"kagami/persistence/metadata"
)

type findings map[protection.Kind][]string

func findingsOf(l Local, listing *Listing, c *Checks) (findings, bool) {
	found, pending := l.Findings(listing, c)
	out := findings{}
	for _, f := range found {
		out[f.Kind] = f.Topics
	}
	return out, pending
}

// check makes a plan from the listing and the source's other answers. None of its actions succeeds.
func check(l Local, listing *Listing, byNameOnly map[string]sources.Topic, reversed bool) *Checks {
	in := Described{Topics: byName(), All: listing.Topics, Listing: listing, Coordinator: true}
	for _, name := range l.Names(listing) {
		in.Topics[name] = unknownTopic(name)
		for _, answers := range []map[string]sources.Topic{listing.Topics, byNameOnly} {
			if t, ok := answers[name]; ok {
				in.Topics[name] = t
			}
		}
	}
	plan := l.Plan(in)
	outcome := Outcome{Reversed: map[string]bool{}}
	for _, name := range l.MayBeReversed(in, plan) {
		outcome.Reversed[name] = reversed
	}
	return l.Check(in, plan, outcome, l.Image, nil)
}

func TestFindingsFollowTheMetadataWithoutAnotherObservation(t *testing.T) {
	topic := func(mirror string) []imageTopic {
		return []imageTopic{{name: "a", id: idA, mirror: mirror, epochs: []int32{20}}}
	}
	same := byName(newSourceTopic("a", idA, 0))
	other := byName(newSourceTopic("a", idB, 0))
	denied := byName(sources.Topic{Name: "a", Err: kerr.TopicAuthorizationFailed})
	only := func(kind protection.Kind) findings { return findings{kind: {"a"}} }
	for _, tc := range []struct {
		name           string
		local          []imageTopic
		listed, byName map[string]sources.Topic
		reversed       bool
		want           findings
		// The operator then changes the local topics or excludes "a", which ends the risks.
		then    []imageTopic
		exclude string
	}{
		{name: "mirrored", local: topic("m"), listed: same, want: findings{}, then: topic("m")},
		{name: "on neither cluster", listed: byName(), want: only(protection.KindMissing), exclude: "a"},
		{name: "not started", listed: same, want: only(protection.KindNotStarted), then: topic("m")},
		{name: "denied", listed: byName(), byName: denied, want: only(protection.KindDenied), exclude: "a"},
		{name: "deleted", local: topic("m"), listed: byName(), want: only(protection.KindDeleted)},
		{
			name: "recreated", local: topic("m"), listed: other, want: only(protection.KindRecreated),
			then: []imageTopic{{name: "a", id: idB, mirror: "m", epochs: []int32{20}}},
		},
		{
			name: "too small", local: topic("m"), listed: byName(newSourceTopic("a", idA, 0, 0)),
			want: only(protection.KindMissingPartitions), exclude: "a",
		},
		{
			name: "conflict", local: topic(""), listed: other, want: only(protection.KindConflict),
			then: topic(""), exclude: "a",
		},
		{
			name: "conflict with the same id, then started", local: topic(""), listed: same,
			want: only(protection.KindConflict), then: topic("m"),
		},
		{
			name: "the source's copy of our topic", local: topic(""), listed: same, reversed: true,
			want: findings{}, then: topic(""),
		},
		{
			name: "stopped and mirrored back", local: topic("m.stopped"), listed: same, reversed: true,
			want: only(protection.KindReversed), then: topic("m"),
		},
		{
			name: "stopped and recreated", local: topic("m.stopped"), listed: other,
			then: topic("m.stopped"), exclude: "a",
			want: findings{protection.KindConflict: {"a"}, protection.KindStopped: {"a"}},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			l := localOf(t, "a", "", tc.local...)
			listing := &Listing{Topics: tc.listed}
			checks := check(l, listing, tc.byName, tc.reversed)
			got, pending := findingsOf(l, listing, checks)
			require.Equal(t, tc.want, got)
			require.False(t, pending)
			got, _ = findingsOf(localOf(t, "a", tc.exclude, tc.then...), listing, checks)
			want := findings{}
			if tc.exclude != "" && len(tc.listed) > 0 {
				want = only(protection.KindExcluded)
			}
			require.Equal(t, want, got)
		})
	}
}

func TestOldTopicThatBecomesSelectedIsReportedUntilItIsStarted(t *testing.T) {
	before := map[string]Local{
		"conflict": localOf(t, ".*", "", imageTopic{name: "old", id: idB, epochs: []int32{0}}),
		"excluded": localOf(t, ".*", "old"),
		"stopped":  localOf(t, ".*", "", imageTopic{name: "old", id: idA, mirror: "m.stopped", epochs: []int32{0}}),
	}
	old := newSourceTopic("old", idA, 0)
	added := newSourceTopic("new", messages.TopicID{9}, 0)
	for name, l := range before {
		var s State
		s.Observe(l, roundAt(1), listed(byName()), nil)
		checks := check(l, s.Listing, nil, false)
		s.Observe(l, roundAt(2), listed(byName(old, added)), checks)
		after := localOf(t, ".*", "")
		for second := range int64(2) {
			got, pending := findingsOf(after, s.Listing, checks)
			require.Equal(t, []string{"old"}, got[protection.KindNotStarted],
				"%s: the window accounts only for the new topic", name)
			require.True(t, pending, name)
			s.Observe(after, roundAt(3+second), listed(byName(old, added)), checks)
		}
	}
}

func TestRiskOutlastsAChangeOfPermissionsUntilTheNextPlan(t *testing.T) {
	l := localOf(t, "a", "")
	hidden := &Listing{Topics: byName()}
	visible := &Listing{Topics: byName(newSourceTopic("a", idA, 0))}
	denied := byName(sources.Topic{Name: "a", Err: kerr.TopicAuthorizationFailed})
	got, _ := findingsOf(l, visible, check(l, hidden, denied, false))
	require.Equal(t, findings{protection.KindDenied: {"a"}}, got)
	got, _ = findingsOf(l, hidden, check(l, visible, nil, false))
	require.Equal(t, findings{protection.KindNotStarted: {"a"}}, got)
}

func TestFindingsArePendingUntilAListingOfTheSourceIsChecked(t *testing.T) {
	for _, tc := range []struct {
		name, include string
		listing       *Listing
		checks        *Checks
		want          bool
	}{
		{name: "no plan", want: true},
		{name: "no listing is needed", checks: &Checks{}},
		{name: "no listing", include: ".*", checks: &Checks{listed: true}, want: true},
		{name: "the plan had none", include: ".*", listing: &Listing{}, checks: &Checks{}, want: true},
		{
			name: "another cluster's", include: ".*", listing: &Listing{ClusterID: "former"},
			checks: &Checks{listed: true}, want: true,
		},
		{name: "checked", include: ".*", listing: &Listing{}, checks: &Checks{listed: true}},
	} {
		_, pending := findingsOf(localOf(t, tc.include, ""), tc.listing, tc.checks)
		require.Equal(t, tc.want, pending, tc.name)
	}
}

func TestDeletionIsStillReportedIfItCannotBeConfirmedAgain(t *testing.T) {
	l := localOf(t, "", "", imageTopic{name: "a", id: idA, mirror: "m", epochs: []int32{20}})
	in := Described{Topics: byName(unknownTopic("a")), Coordinator: true}
	checks := l.Check(in, l.Plan(in), Outcome{}, l.Image, check(l, &Listing{Topics: byName()}, nil, false))
	got, _ := findingsOf(l, nil, checks)
	require.Equal(t, findings{protection.KindDeleted: {"a"}}, got)
}

func TestListedTopicThatIsGoneByNowIsNotStarted(t *testing.T) {
	l := localOf(t, ".*", "")
	listing := &Listing{Topics: byName(newSourceTopic("a", idA, 0))}
	require.Equal(t, []string{"a"}, l.Names(listing))
	require.Empty(t, l.Plan(Described{
		Topics: byName(unknownTopic("a")), Listing: listing, Coordinator: true,
	}).Discovered)
}

func TestTopicOfAnotherMirrorIsReportedWithThatMirror(t *testing.T) {
	for _, tc := range []struct {
		mirror   string
		sourceID messages.TopicID
		kind     protection.Kind
		risk     bool
		text     string
	}{
		{"same", idA, protection.KindOtherMirror, false, "kagami failover --mirror same"},
		{"same.paused", idA, protection.KindOtherMirror, false, "copied by mirror same,"},
		{"unreached", idA, protection.KindOtherMirror, false, "copied by mirror unreached,"},
		{"same.stopped", idA, protection.KindOtherMirror, true, "stopped in mirror same,"},
		{"same", idB, protection.KindConflict, true, "mirror same has the copy of an earlier topic"},
		{
			"foreign", idA, protection.KindConflict, true,
			"mirror foreign has a topic of the same name from another source",
		},
		{
			"foreign.stopped", idB, protection.KindConflict, true,
			"mirror foreign has a topic of the same name from another source",
		},
	} {
		l := localOf(t, "a", "", imageTopic{name: "a", id: idA, mirror: tc.mirror, epochs: []int32{20}})
		listing := &Listing{Topics: byName(newSourceTopic("a", tc.sourceID, 0))}
		found, _ := l.Findings(listing, check(l, listing, nil, false))
		require.Len(t, found, 1, tc.text)
		require.Equal(t, []any{tc.kind, tc.risk, []string{"a"}}, []any{
			found[0].Kind, found[0].Risk, found[0].Topics,
		}, tc.text)
		require.Contains(t, found[0].Text, tc.text)
		require.NotContains(t, found[0].GenericText, "mirror "+l.Image.Topic("a").Mirror)
	}
}

func TestCopyThatAReturnHasCreatedIsNotToBeExcluded(t *testing.T) {
	requireAdviceForCopy(t, messages.TargetFeeding, "until kagami reverse has run")
	requireAdviceForCopy(t, messages.TargetRemoved, "was aborted; repeat kagami reverse")
}

func requireAdviceForCopy(t *testing.T, phase messages.TargetPhase, advice string) {
	t.Helper()
	image := imageOf(t, imageTopic{name: "a", id: idA, epochs: []int32{0}})
	delta, err := image.Apply(image.Offset()+1, []metadata.Record{
		metadata.ConfigRecord(messages.ResourceClusterMirror, "m", "mirror.topics.include", new("a")),
		metadata.TargetRecord(messages.Target{
			Mirror: "m", ID: "1", Phase: phase, Return: &messages.Return{},
			Topics: []messages.TargetTopic{{Name: "a", CreatedAt: image.Topic("a").CreatedAt, TargetID: idB}},
		}),
	})
	require.NoError(t, err)
	l, err := NewLocal(delta.New, "m")
	require.NoError(t, err)
	for id, want := range map[messages.TopicID]string{idB: advice, messages.NewTopicID(): "exclude it"} {
		listing := &Listing{Topics: byName(newSourceTopic("a", id, 0))}
		found, _ := l.Findings(listing, check(l, listing, nil, false))
		require.Len(t, found, 1)
		require.True(t, found[0].Risk, "nothing protects the topic")
		require.Contains(t, found[0].Text, want)
	}
}

func TestRecreatedEphemeralTopicIsARiskIfItsRemovalWaits(t *testing.T) {
	image := imageOf(t, imageTopic{name: "a", id: idA, mirror: "m", epochs: []int32{20}})
	delta, err := image.Apply(image.Offset()+1, []metadata.Record{
		metadata.ConfigRecord(messages.ResourceClusterMirror, "m", "mirror.topics.include", new("a")),
		metadata.ConfigRecord(messages.ResourceClusterMirror, "m", "mirror.topics.ephemeral", new("a")),
		metadata.QuarantinedTopic{Name: "a", ID: idA, CreatedAt: image.Topic("a").CreatedAt, AtMillis: 10_000}.Record(),
	})
	require.NoError(t, err)
	l, err := NewLocal(delta.New, "m")
	require.NoError(t, err)
	for second, want := range map[int64]protection.Kind{11: protection.KindNotStarted, 20: protection.KindRecreated} {
		got, _ := findingsOf(l, &Listing{At: time.Unix(second, 0), Topics: byName(newSourceTopic("a", idB, 0))},
			&Checks{listed: true})
		require.Equal(t, findings{want: {"a"}}, got)
	}
}
