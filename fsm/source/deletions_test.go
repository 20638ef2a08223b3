package source

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/sources"
	"kagami/persistence/metadata"
)

// estate is a mirror of the topics t0, t1 and so on, all of which have caught up.
type estate struct {
	t      *testing.T
	image  *metadata.Image
	in     Described
	rounds *Rounds
	now    time.Time
}

func newEstate(t *testing.T, topics int) *estate {
	t.Helper()
	e := &estate{
		t: t, now: time.Unix(1000, 0), rounds: &Rounds{Partitions: map[messages.TopicPartition]Coverage{}},
		in: Described{ClusterID: "A", Topics: byName(), All: byName(), Confirmed: true, Coordinator: true},
	}
	var local []imageTopic
	for i := range topics {
		name := fmt.Sprint("t", i)
		id := messages.TopicID{byte(i + 1)}
		local = append(local, imageTopic{name: name, id: id, mirror: "m", epochs: []int32{20}})
		e.in.Topics[name] = newSourceTopic(name, id, 0)
		e.in.All[name] = e.in.Topics[name]
	}
	e.image = imageOf(t, local...)
	return e
}

func (e *estate) apply(records ...metadata.Record) {
	e.t.Helper()
	delta, err := e.image.Apply(e.image.Offset()+1, records)
	require.NoError(e.t, err)
	e.image = delta.New
}

func (e *estate) replaceSource() {
	e.apply(metadata.ConfigRecord(messages.ResourceClusterMirror, "m", "mirror.source.cluster.id", new("B")))
}

func (e *estate) startAgain(name string) {
	t := e.image.Topic(name)
	e.apply(metadata.TopicStartRecord(t.ID, t.Start.Again(e.image, "")))
}

// delete deletes topics on the source, just after a round that their copies have covered.
func (e *estate) delete(names ...string) {
	for _, name := range names {
		e.in.Topics[name] = unknownTopic(name)
		delete(e.in.All, name)
		e.rounds.Partitions[messages.TopicPartition{Topic: name}] = Coverage{
			Round: e.now, Seen: e.now, GoneSince: e.now, WithinLimitsUntil: e.now.Add(30 * time.Second),
		}
	}
}

func (e *estate) cover(name string, change func(*Coverage)) {
	c := e.rounds.Partitions[messages.TopicPartition{Topic: name}]
	change(&c)
	e.rounds.Partitions[messages.TopicPartition{Topic: name}] = c
}

// refresh stores what the coordinator would, and returns the topics whose deletion is then a note or a risk.
func (e *estate) refresh() (notes, risks []string) {
	e.t.Helper()
	l, err := NewLocal(e.image, "m")
	require.NoError(e.t, err)
	for _, u := range l.PlanDeletions(e.in, e.rounds, e.now) {
		e.apply(metadata.TopicStartRecord(e.image.Topic(u.Topic).ID, metadata.TopicStart{Deletion: *u.Deletion}))
	}
	checks := l.Check(e.in, l.Plan(e.in), Outcome{}, e.image, nil)
	l.Image = e.image
	found, _ := l.Findings(nil, checks)
	for _, f := range found {
		if f.Risk {
			risks = append(risks, f.Topics...)
		} else if f.Kind == protection.KindDeleted {
			notes = append(notes, f.Topics...)
		}
	}
	slices.Sort(risks)
	return notes, risks
}

func TestOnlyAConfirmedDeletionOfACurrentCopyIsOrdinary(t *testing.T) {
	cover := func(change func(*Coverage)) func(*estate) {
		return func(e *estate) { e.cover("t0", change) }
	}
	for name, tc := range map[string]struct {
		change            func(*estate)
		ordinary, settled bool
	}{
		"caught up": {change: func(*estate) {}, ordinary: true, settled: true},
		"one round behind": {
			change: cover(func(c *Coverage) { c.Seen = c.Seen.Add(time.Second) }), ordinary: true, settled: true,
		},
		"stuck":             {change: cover(func(c *Coverage) { c.Seen = c.Seen.Add(6 * time.Second) }), settled: true},
		"in its first copy": {change: cover(func(c *Coverage) { c.FirstCopy = true }), settled: true},
		"during an outage": {
			change: cover(func(c *Coverage) { c.GoneSince = c.GoneSince.Add(time.Minute) }), settled: true,
		},
		"silent leader":    {change: cover(func(c *Coverage) { c.WithinLimitsUntil = time.Time{} }), ordinary: true},
		"no round":         {change: func(e *estate) { e.rounds = nil }, ordinary: true},
		"before a round":   {change: cover(func(c *Coverage) { c.GoneSince = time.Time{} }), ordinary: true},
		"one broker":       {change: func(e *estate) { e.in.Confirmed = false }},
		"no cluster ID":    {change: func(e *estate) { e.in.ClusterID = "" }},
		"a rebuilt source": {change: (*estate).replaceSource},
		"started on a rebuilt source": {ordinary: true, settled: true, change: func(e *estate) {
			e.replaceSource()
			e.startAgain("t0")
		}},
		"started before that": {change: func(e *estate) {
			e.startAgain("t0")
			e.replaceSource()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEstate(t, 3)
			e.delete("t0")
			tc.change(e)
			notes, risks := e.refresh()
			require.Equal(t, []string{"t0"}, slices.Concat(notes, risks))
			require.Equal(t, tc.ordinary, len(notes) > 0)
			require.Equal(t, tc.settled, e.image.Topic("t0").Start.Deletion.IsSettled())
		})
	}
}

func TestOrdinaryDeletionLastsUntilTheSourceMayHaveTheTopicAgain(t *testing.T) {
	for name, tc := range map[string]struct {
		described sources.Topic
		want      bool
	}{
		"still deleted": {unknownTopic("t0"), true},
		"an error":      {sources.Topic{Name: "t0", Err: kerr.LeaderNotAvailable}, true},
		"back":          {newSourceTopic("t0", messages.TopicID{1}, 0), false},
		"recreated":     {newSourceTopic("t0", messages.TopicID{9}, 0), false},
		"hidden":        {sources.Topic{Name: "t0", Err: kerr.TopicAuthorizationFailed}, false},
	} {
		e := newEstate(t, 3)
		e.delete("t0")
		e.refresh()
		e.now = e.now.Add(time.Hour)
		e.in.Topics["t0"] = tc.described
		e.refresh()
		require.Equal(t, tc.want, e.image.Topic("t0").Start.Deletion.IsOrdinary(), name)
	}
}

func TestLossOfMostTopicsIsARisk(t *testing.T) {
	e := newEstate(t, 9)
	e.delete("t0")
	e.refresh()
	e.now = e.now.Add(time.Hour)
	for _, name := range []string{"t1", "t2", "t3", "t4"} {
		e.now = e.now.Add(5 * time.Second)
		e.delete(name)
		_, risks := e.refresh()
		require.Empty(t, risks, "half of the topics are not most of them")
	}
	e.delete("t5")
	notes, risks := e.refresh()
	require.Equal(t, []string{"t0"}, notes)
	require.Equal(t, []string{"t1", "t2", "t3", "t4", "t5"}, risks)
	require.False(t, e.image.Topic("t1").Start.Deletion.IsSettled())

	e.now = e.now.Add(time.Hour)
	_, risks = e.refresh()
	require.Len(t, risks, 5, "time does not end the risk")
}

func TestEphemeralTopicsDoNotHideTheLossOfTheOthers(t *testing.T) {
	e := newEstate(t, 9)
	e.apply(metadata.ConfigRecord(messages.ResourceClusterMirror, "m", "mirror.topics.ephemeral", new("t[2-8]")))
	e.delete("t0", "t1")
	_, risks := e.refresh()
	require.Equal(t, []string{"t0", "t1"}, risks)
}

func TestStoredDeletionNeedsNoFurtherPlan(t *testing.T) {
	e := newEstate(t, 3)
	e.delete("t0")
	e.refresh()
	l, err := NewLocal(e.image, "m")
	require.NoError(t, err)
	var s State
	s.Observe(l, roundAt(1), listed(e.in.Topics), &Checks{})
	_, act := s.Observe(l, roundAt(2), listed(e.in.Topics), &Checks{})
	require.False(t, act)
}
