package group

import (
	"iter"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/groups"
)

// fakeTopics implements Topics. A topic's ID is derived from its name.
type fakeTopics struct {
	version int64
	counts  map[string]int32
}

func topicID(name string) (id messages.TopicID) {
	copy(id[:], name)
	return id
}

func (t *fakeTopics) Version() int64 { return t.version }

func (t *fakeTopics) Topic(name string) (messages.TopicID, int32, bool) {
	n, ok := t.counts[name]
	return topicID(name), n, ok
}

func (t *fakeTopics) Name(id messages.TopicID) (string, bool) {
	for name := range t.counts {
		if topicID(name) == id {
			return name, true
		}
	}
	return "", false
}

func (t *fakeTopics) Names() iter.Seq[string] { return maps.Keys(t.counts) }

// withTopic returns a new snapshot in which the topic has the given partition count. A count of 0
// deletes the topic.
func (t *fakeTopics) withTopic(name string, partitions int32) *fakeTopics {
	next := &fakeTopics{version: t.version + 1, counts: maps.Clone(t.counts)}
	if next.counts == nil {
		next.counts = map[string]int32{}
	}
	next.counts[name] = partitions
	if partitions == 0 {
		delete(next.counts, name)
	}
	return next
}

// newConsumerFixture returns a fixture that has one topic, "t".
func newConsumerFixture(t *testing.T, partitions int32) *fixture {
	t.Helper()
	w := newFixture(t)
	w.setTopics((&fakeTopics{}).withTopic("t", partitions))
	return w
}

func (f *fixture) setTopics(s *fakeTopics) {
	f.topics = s
	f.core.SetTopics(s)
}

// testConsumer is a well-behaved consumer-protocol client.
type testConsumer struct {
	w           *fixture
	joinRequest groups.ConsumerHeartbeat
	epoch       int32
	assigned    []groups.TopicPartitions
}

func (f *fixture) newClient(id string) *testConsumer {
	return &testConsumer{
		w: f, joinRequest: groups.ConsumerHeartbeat{
			Group: "g", Member: id, RebalanceMillis: rebalance, Topics: []string{"t"}, ClientID: "c", ClientHost: "/h",
		},
	}
}

func (c *testConsumer) join() *groups.ConsumerHeartbeatResponse {
	c.w.t.Helper()
	r := c.joinRequest
	r.Owned = []groups.TopicPartitions{}
	c.epoch = 0
	c.assigned = nil
	return c.receive(c.w.send(r))
}

// heartbeat sends a heartbeat with the member's epoch and owned partitions, and applies the
// response.
func (c *testConsumer) heartbeat() *groups.ConsumerHeartbeatResponse {
	c.w.t.Helper()
	owned := c.assigned
	if owned == nil {
		owned = []groups.TopicPartitions{}
	}
	return c.receive(c.w.send(groups.ConsumerHeartbeat{
		Group: "g", Member: c.joinRequest.Member, Instance: c.joinRequest.Instance, Epoch: c.epoch, RebalanceMillis: -1,
		Owned: owned, ClientID: "c", ClientHost: "/h",
	}))
}

func (c *testConsumer) sendEpoch(epoch int32) *groups.ConsumerHeartbeatResponse {
	c.w.t.Helper()
	return responseTo[*groups.ConsumerHeartbeatResponse](c.w, c.w.send(groups.ConsumerHeartbeat{
		Group: "g", Member: c.joinRequest.Member, Instance: c.joinRequest.Instance, Epoch: epoch, RebalanceMillis: -1,
	}))
}

func (c *testConsumer) receive(t Ticket) *groups.ConsumerHeartbeatResponse {
	c.w.t.Helper()
	a := responseTo[*groups.ConsumerHeartbeatResponse](c.w, t)
	if a.Err == nil {
		c.epoch = a.Epoch
		if a.Assigned != nil {
			c.assigned = a.Assigned
		}
	}
	return a
}

// partitions returns the member's partitions of a topic.
func (c *testConsumer) partitions(topic string) []int32 {
	out := []int32{}
	for _, t := range c.assigned {
		if t.Topic == topicID(topic) {
			out = append(out, t.Partitions...)
		}
	}
	return out
}

// heartbeatUntilStable sends enough heartbeats for the assignment to converge.
func heartbeatUntilStable(peers ...*testConsumer) {
	for range 2 + len(peers)*3 {
		for _, p := range peers {
			p.heartbeat()
		}
	}
}

func (f *fixture) describeGroup() *groups.ConsumerDescribed {
	return responseTo[*groups.ConsumerDescribed](f, f.send(groups.DescribeConsumer{Group: "g"}))
}

func TestPartitionMovesOnlyAfterOldOwnerRevokesIt(t *testing.T) {
	w := newConsumerFixture(t, 4)
	a := w.newClient("a")
	b := w.newClient("b")
	require.NoError(t, a.join().Err)
	require.Equal(t, []int32{0, 1, 2, 3}, a.partitions("t"))
	require.Equal(t, int32(2), a.epoch)
	require.Equal(t, "Stable", w.describeGroup().State)

	require.NoError(t, b.join().Err)
	require.Empty(t, b.partitions("t"), "a still owns every partition")
	require.Equal(t, int32(3), b.epoch)
	require.Equal(t, "Reconciling", w.describeGroup().State)
	kept := a.assigned
	got := a.heartbeat()
	require.Equal(t, int32(2), got.Epoch, "the epoch advances only after the revocation")
	require.Equal(t, []int32{0, 1}, a.partitions("t"))
	require.Equal(t, []int32{0, 1, 2, 3}, w.describeGroup().Members[0].Assigned[0].Partitions,
		"a still owns the partitions")
	require.Nil(t, b.heartbeat().Assigned)
	now := a.assigned
	a.assigned = kept // Member a reports that it still owns all four partitions.
	require.Equal(t, int32(2), a.heartbeat().Epoch)
	require.Nil(t, b.heartbeat().Assigned)
	a.assigned = now
	require.Equal(t, int32(3), a.heartbeat().Epoch)
	b.heartbeat()
	require.Equal(t, []int32{2, 3}, b.partitions("t"))
	require.Equal(t, "Stable", w.describeGroup().State)
	require.Equal(t, int32(-1), b.sendEpoch(groups.EpochLeave).Epoch)
	require.Equal(t, "Assigning", w.describeGroup().State)
	heartbeatUntilStable(a)
	require.Equal(t, []int32{0, 1, 2, 3}, a.partitions("t"))
	require.NoError(t, a.sendEpoch(groups.EpochLeave).Err)
	require.Equal(t, "Empty", w.describeGroup().State)
	require.Equal(t, w.describeGroup().Epoch, w.describeGroup().TargetEpoch)
}

// A new target assignment is not computed before the assignment interval has passed, even after a
// coordinator restart. The first member of an empty group does not wait (KIP-1263).
func TestNewTargetWaitsForAssignmentInterval(t *testing.T) {
	w := newConsumerFixture(t, 4)
	config := testConfig()
	config.Consumer.Assignment = 2000
	w.core.SetConfig(config)
	a := w.newClient("a")
	b := w.newClient("b")
	require.NoError(t, a.join().Err)
	require.Equal(t, []int32{0, 1, 2, 3}, a.partitions("t"))
	w.advance(1000)
	require.NoError(t, b.join().Err)
	require.Equal(t, int32(2), b.epoch, "the epoch of the current target")
	heartbeatUntilStable(a, b)
	require.Equal(t, []int32{0, 1, 2, 3}, a.partitions("t"))
	require.Equal(t, "Assigning", w.describeGroup().State)
	w.replay()
	w.core.SetConfig(config)
	w.core.SetTopics(w.topics)
	heartbeatUntilStable(a, b)
	require.Empty(t, b.partitions("t"))
	w.advance(1000)
	heartbeatUntilStable(a, b)
	require.Len(t, a.partitions("t"), 2)
	require.Len(t, b.partitions("t"), 2)
	require.Equal(t, int32(3), b.epoch)
	require.Equal(t, "Stable", w.describeGroup().State)
	a.sendEpoch(groups.EpochLeave)
	heartbeatUntilStable(b)
	require.Len(t, b.partitions("t"), 2, "the last remaining member also waits")
	b.sendEpoch(groups.EpochLeave)
	require.NoError(t, a.join().Err)
	require.Equal(t, []int32{0, 1, 2, 3}, a.partitions("t"))
}

func TestMemberThatDoesNotRevokeInTimeIsRemoved(t *testing.T) {
	w := newConsumerFixture(t, 2)
	a := w.newClient("a")
	b := w.newClient("b")
	a.join()
	b.join()
	kept := a.assigned
	a.heartbeat()
	for range 3 {
		w.advance(consumerSession - 1)
		a.assigned = kept
		require.NoError(t, a.heartbeat().Err)
		require.NoError(t, b.heartbeat().Err)
	}
	w.advance(rebalance)
	require.ErrorIs(t, a.heartbeat().Err, messages.ErrUnknownMember)
}

func TestSessionTimeoutRemovesConsumerMember(t *testing.T) {
	w := newConsumerFixture(t, 2)
	a := w.newClient("a")
	b := w.newClient("b")
	a.join()
	b.join()
	heartbeatUntilStable(a, b)
	w.advance(consumerSession - 1)
	require.NoError(t, b.heartbeat().Err)
	w.advance(1)
	require.ErrorIs(t, a.heartbeat().Err, messages.ErrUnknownMember)
	heartbeatUntilStable(b)
	require.Equal(t, []int32{0, 1}, b.partitions("t"))
	w.core.SetConfig(func() Config {
		c := testConfig()
		c.ConsumerOf = map[string]ConsumerConfig{"g": {Session: 3 * consumerSession, Interval: 7}}
		return c
	}())
	require.Equal(t, int32(7), b.heartbeat().IntervalMillis, "the group's own setting")
	w.advance(2 * consumerSession)
	require.NoError(t, b.heartbeat().Err)
}

func TestInvalidConsumerHeartbeatIsRejected(t *testing.T) {
	text := func(s string) *string { return &s }
	join := func(change func(*groups.ConsumerHeartbeat)) groups.ConsumerHeartbeat {
		b := groups.ConsumerHeartbeat{
			Group: "g", Member: "x", RebalanceMillis: 1, Topics: []string{"t"}, Owned: []groups.TopicPartitions{},
		}
		change(&b)
		return b
	}
	for _, row := range []struct {
		name string
		req  groups.ConsumerHeartbeat
		want error
	}{
		{"no group", join(func(b *groups.ConsumerHeartbeat) { b.Group = "" }), messages.ErrInvalidRequest},
		{"no member", join(func(b *groups.ConsumerHeartbeat) {
			b.Member = ""
			b.Epoch = 1
		}), messages.ErrInvalidRequest},
		{"epoch -3", join(func(b *groups.ConsumerHeartbeat) { b.Epoch = -3 }), messages.ErrInvalidRequest},
		{
			"static leave without an instance",
			join(func(b *groups.ConsumerHeartbeat) { b.Epoch = groups.EpochStaticLeave }), messages.ErrInvalidRequest,
		},
		{
			"no rebalance timeout", join(func(b *groups.ConsumerHeartbeat) { b.RebalanceMillis = -1 }),
			messages.ErrInvalidRequest,
		},
		{
			"owned partitions omitted", join(func(b *groups.ConsumerHeartbeat) { b.Owned = nil }),
			messages.ErrInvalidRequest,
		},
		{
			"comes with partitions",
			join(func(b *groups.ConsumerHeartbeat) { b.Owned = []groups.TopicPartitions{{Topic: topicID("t")}} }),
			messages.ErrInvalidRequest,
		},
		{"no subscription", join(func(b *groups.ConsumerHeartbeat) { b.Topics = nil }), messages.ErrInvalidRequest},
		{
			"bad regular expression", join(func(b *groups.ConsumerHeartbeat) { b.Regex = text("(") }),
			messages.ErrInvalidRegex,
		},
		{"not in RE2", join(func(b *groups.ConsumerHeartbeat) { b.Regex = text(`(?=a)`) }), messages.ErrInvalidRegex},
		{
			"assignor", join(func(b *groups.ConsumerHeartbeat) { b.Assignor = text("none") }),
			messages.ErrUnsupportedAssignor,
		},
		{"another group", join(func(b *groups.ConsumerHeartbeat) {
			b.Group = "other"
			b.Epoch = 1
		}), messages.ErrUnknownGroup},
		{"leaves another group", join(func(b *groups.ConsumerHeartbeat) {
			b.Group = "other"
			b.Epoch = -1
		}), messages.ErrUnknownGroup},
		{"unknown member", join(func(b *groups.ConsumerHeartbeat) { b.Epoch = 1 }), messages.ErrUnknownMember},
		{"unknown member leaves", join(func(b *groups.ConsumerHeartbeat) { b.Epoch = -1 }), messages.ErrUnknownMember},
		{"unknown instance", join(func(b *groups.ConsumerHeartbeat) {
			b.Epoch = 1
			b.Instance = "j"
		}), messages.ErrUnknownMember},
		{
			"instance of another", join(func(b *groups.ConsumerHeartbeat) { b.Instance = "i" }),
			messages.ErrUnreleasedInstance,
		},
		{"instance of another, later", join(func(b *groups.ConsumerHeartbeat) {
			b.Epoch = 1
			b.Instance = "i"
		}), messages.ErrFencedInstance},
		{"leaves for another", join(func(b *groups.ConsumerHeartbeat) {
			b.Epoch = -1
			b.Instance = "i"
		}), messages.ErrFencedInstance},
		{"epoch too new", join(func(b *groups.ConsumerHeartbeat) {
			b.Member = "a"
			b.Instance = "i"
			b.Epoch = 9
		}), messages.ErrFencedMemberEpoch},
		{"full", join(func(*groups.ConsumerHeartbeat) {}), messages.ErrGroupFull},
	} {
		t.Run(row.name, func(t *testing.T) {
			w := newConsumerFixture(t, 2)
			a := w.newClient("a")
			a.joinRequest.Instance = "i"
			a.join()
			if row.name == "full" {
				for _, id := range []string{"b", "c", "d"} {
					w.newClient(id).join()
				}
			}
			before := len(w.log)
			got := responseTo[*groups.ConsumerHeartbeatResponse](w, w.send(row.req))
			require.ErrorIs(t, got.Err, row.want)
			require.Len(t, w.log, before, "nothing is stored")
		})
	}
}

// A member that missed the response with its new epoch may heartbeat with the previous epoch,
// unless it claims partitions that are no longer assigned to it.
func TestPreviousMemberEpochIsAcceptedAfterLostResponse(t *testing.T) {
	w := newConsumerFixture(t, 2)
	a := w.newClient("a")
	b := w.newClient("b")
	a.join()
	b.join()
	a.heartbeat()
	old := a.epoch
	a.heartbeat()
	require.Equal(t, old+1, a.epoch)
	a.epoch = old
	require.NoError(t, a.heartbeat().Err)
	require.Equal(t, old+1, a.epoch)
	a.epoch, a.assigned = old, []groups.TopicPartitions{{Topic: topicID("t"), Partitions: []int32{0, 1}}}
	require.ErrorIs(t, a.heartbeat().Err, messages.ErrFencedMemberEpoch)
	require.NoError(t, a.join().Err, "it may join again under its id")
	require.Equal(t, []int32{0}, a.partitions("t"))
}

// A static member that leaves keeps its assignment until its session expires, so a restarted
// process can take it over.
func TestStaticConsumerKeepsAssignmentAcrossRestart(t *testing.T) {
	w := newConsumerFixture(t, 2)
	a := w.newClient("a")
	b := w.newClient("b")
	a.joinRequest.Instance = "i"
	a.join()
	b.join()
	heartbeatUntilStable(a, b)
	epoch := w.describeGroup().Epoch
	require.Equal(t, groups.EpochStaticLeave, a.sendEpoch(groups.EpochStaticLeave).Epoch)
	require.Nil(t, b.heartbeat().Assigned)
	again := w.newClient("a2")
	again.joinRequest.Instance = "i"
	require.NoError(t, again.join().Err)
	require.Equal(t, a.partitions("t"), again.partitions("t"))
	require.Equal(t, epoch, w.describeGroup().Epoch, "nothing changes for others")
	require.ErrorIs(t, a.heartbeat().Err, messages.ErrFencedInstance)

	again.sendEpoch(groups.EpochStaticLeave)
	w.advance(consumerSession - 1)
	b.heartbeat()
	w.advance(1)
	heartbeatUntilStable(b)
	require.Equal(t, []int32{0, 1}, b.partitions("t"), "the static member's session expired")
}

// A regex subscription must match entire topic names. It picks up new topics, except those that the
// member is not authorized to see.
func TestRegexSubscriptionTracksMatchingTopics(t *testing.T) {
	w := newConsumerFixture(t, 2)
	a := w.newClient("a")
	pattern := "t.*"
	a.joinRequest.Topics = nil
	a.joinRequest.Regex = &pattern
	a.joinRequest.Visible = func(name string) bool { return name != "t-secret" }
	a.join()
	require.Equal(t, []int32{0, 1}, a.partitions("t"))
	w.setTopics(w.topics.withTopic("t-secret", 1).withTopic("not-t", 1))
	r := a.joinRequest
	r.Epoch = a.epoch
	r.Owned = a.assigned
	a.receive(w.send(r))
	require.Equal(t, []string{"t"}, w.core.groups["g"].consumer.regexes[pattern].Topics)
	w.setTopics(w.topics.withTopic("t2", 1))
	a.receive(w.send(r))
	require.Equal(t, []int32{0}, a.partitions("t2"))
	w.setTopics(w.topics.withTopic("t", 3))
	r.Epoch = a.epoch
	r.Owned = a.assigned
	a.receive(w.send(r))
	require.Equal(t, []int32{0, 1, 2}, a.partitions("t"), "more partitions")
	none := ""
	topics := []string{"t"}
	r.Regex = &none
	r.Topics = topics
	r.Epoch = a.epoch
	r.Owned = a.assigned
	a.receive(w.send(r))
	require.Empty(t, w.core.groups["g"].consumer.regexes, "an unused pattern is removed")
	require.Empty(t, a.partitions("t2"))
}

// A commit with an older member epoch is accepted only for partitions that the member has owned
// since that epoch (KIP-1251).
func TestOffsetRequestsValidateMemberEpoch(t *testing.T) {
	w := newConsumerFixture(t, 2)
	a := w.newClient("a")
	b := w.newClient("b")
	a.join()
	commit := func(member string, epoch, partition int32) error {
		c := commitRequest(groups.Sender{Group: "g", Member: member, Generation: epoch}, "t", 5)
		c.Positions[0].Partition = partition
		a := responseTo[*groups.Committed](w, w.send(c))
		return a.Err
	}
	require.NoError(t, commit("a", 2, 0))
	require.ErrorIs(t, commit("a", 3, 0), messages.ErrStaleMemberEpoch)
	require.ErrorIs(t, commit("x", 2, 0), messages.ErrUnknownMember)
	require.ErrorIs(t, commit("", -1, 0), messages.ErrUnknownMember)
	b.join()
	heartbeatUntilStable(a, b)
	require.Equal(t, int32(3), a.epoch)
	require.NoError(t, commit("a", 3, a.partitions("t")[0]))
	require.NoError(t, commit("a", 2, a.partitions("t")[0]), "it has had it since epoch 2")
	require.ErrorIs(t, commit("a", 2, b.partitions("t")[0]), messages.ErrStaleMemberEpoch)
	require.ErrorIs(t, commit("b", 2, b.partitions("t")[0]), messages.ErrStaleMemberEpoch)

	fetch := func(member string, epoch int32) error {
		return responseTo[*groups.Fetched](w,
			w.send(groups.Fetch{Group: "g", Member: member, Epoch: epoch, All: true})).Err
	}
	require.NoError(t, fetch("", -1))
	require.NoError(t, fetch("a", 3))
	require.ErrorIs(t, fetch("a", 2), messages.ErrStaleMemberEpoch)
	require.ErrorIs(t, fetch("x", 2), messages.ErrUnknownMember)

	del := groups.DeleteOffsets{Group: "g", Topics: []groups.Partitions{{Topic: "t", Partitions: []int32{0}}}}
	require.ErrorIs(t, responseTo[*groups.Committed](w, w.send(del)).Positions[0], messages.ErrGroupSubscribed)
	require.ErrorIs(t, responseTo[*groups.Done](w, w.send(groups.Delete{Group: "g"})).Err, messages.ErrNonEmptyGroup)
	a.sendEpoch(groups.EpochLeave)
	b.sendEpoch(groups.EpochLeave)
	require.NoError(t, commit("", -1, 0), "an empty group accepts any commit")
	require.NoError(t, responseTo[*groups.Done](w, w.send(groups.Delete{Group: "g"})).Err)
	require.Zero(t, w.core.Groups())
	w.replay()
	require.Zero(t, w.core.Groups(), "nothing stays in the log either")
}

// Heartbeats are processed while a write is in flight, but their responses wait until the write is
// stored.
func TestConsumerResponsesWaitForWrite(t *testing.T) {
	w := newConsumerFixture(t, 4)
	w.deferWrites = true
	a := w.newClient("a")
	b := w.newClient("b")
	ra := a.joinRequest
	rb := b.joinRequest
	ra.Owned, rb.Owned = []groups.TopicPartitions{}, []groups.TopicPartitions{}
	ta := w.send(ra)
	tb := w.send(rb)
	again := groups.ConsumerHeartbeat{Group: "g", Member: "a", Epoch: 2, RebalanceMillis: -1}
	tc := w.send(again)
	td := w.send(groups.DescribeConsumer{Group: "g"})
	require.Empty(t, w.responses)
	w.storeWrites()
	require.Equal(t, int32(2), a.receive(ta).Epoch)
	require.Equal(t, int32(3), b.receive(tb).Epoch)
	a.receive(tc)
	require.Len(t, responseTo[*groups.ConsumerDescribed](w, td).Members, 2)
	require.Equal(t, []int32{0, 1}, a.partitions("t"))
}

func TestOnlyOffsetsOfUnsubscribedTopicsExpire(t *testing.T) {
	w := newConsumerFixture(t, 1)
	a := w.newClient("a")
	a.join()
	for _, topic := range []string{"t", "u"} {
		require.NoError(t, w.commit(groups.Sender{Group: "g", Member: "a", Generation: a.epoch}, topic, 1))
	}
	w.now += retention
	w.applyEffects(w.core.Expire(w.now))
	require.Equal(t, int64(1), w.offset("t"))
	require.Equal(t, int64(-1), w.offset("u"))
	a.sendEpoch(groups.EpochLeave)
	w.applyEffects(w.core.Expire(w.now))
	require.Zero(t, w.core.Groups())
}

func TestAssignorsBalancePartitions(t *testing.T) {
	ids := func(names ...string) (out []messages.TopicID) {
		for _, n := range names {
			out = append(out, topicID(n))
		}
		return out
	}
	parts := func(name string, numbers ...int32) (out []partition) {
		for _, n := range numbers {
			out = append(out, partition{topicID(name), n})
		}
		return out
	}
	topics := map[messages.TopicID]int32{topicID("a"): 4, topicID("b"): 3}
	for _, row := range []struct {
		name, assignor string
		members        []specMember
		want           [][]partition
	}{
		{"range", AssignorRange, []specMember{{id: "1", topics: ids("a", "b")}, {id: "2", topics: ids("a", "b")}},
			[][]partition{
				slices.Concat(parts("a", 0, 1), parts("b", 0, 1)), slices.Concat(parts("a", 2, 3), parts("b", 2)),
			}},
		{
			"range, static first", AssignorRange,
			[]specMember{{id: "1", topics: ids("a")}, {id: "2", instance: "i", topics: ids("a")}},
			[][]partition{parts("a", 2, 3), parts("a", 0, 1)},
		},
		{"range, more members than partitions", AssignorRange, []specMember{
			{id: "1", topics: ids("b")}, {id: "2", topics: ids("b")}, {id: "3", topics: ids("b")},
			{id: "4", topics: ids("b")},
		}, [][]partition{parts("b", 0), parts("b", 1), parts("b", 2), nil}},
		{
			"uniform is sticky", AssignorUniform,
			[]specMember{{id: "1", topics: ids("a"), current: parts("a", 1, 2, 3)}, {id: "2", topics: ids("a")}},
			[][]partition{parts("a", 1, 2), parts("a", 0, 3)},
		},
		{
			"uniform, one more", AssignorUniform,
			[]specMember{{id: "1", topics: ids("b")}, {id: "2", topics: ids("b"), current: parts("b", 0, 2)}},
			[][]partition{parts("b", 1), parts("b", 0, 2)},
		},
		{
			"uniform drops deleted partitions", AssignorUniform,
			[]specMember{{id: "1", topics: ids("b"), current: append(parts("b", 7), parts("c", 0)...)}},
			[][]partition{parts("b", 0, 1, 2)},
		},
		{
			"uniform, different topics", AssignorUniform,
			[]specMember{{id: "1", topics: ids("a")}, {id: "2", topics: ids("a", "b")}},
			[][]partition{parts("a", 0, 1, 2, 3), parts("b", 0, 1, 2)},
		},
		{"uniform, different topics, moves", AssignorUniform, []specMember{
			{id: "1", topics: ids("a"), current: nil},
			{id: "2", topics: ids("a", "b"), current: slices.Concat(parts("a", 0, 1, 2, 3), parts("b", 0, 1, 2))},
		}, [][]partition{parts("a", 0, 1, 2), slices.Concat(parts("a", 3), parts("b", 0, 1, 2))}},
		{"no subscription", AssignorUniform, []specMember{{id: "1"}}, [][]partition{nil}},
	} {
		t.Run(row.name, func(t *testing.T) {
			got := assignmentSpec{members: row.members, topics: topics}.assign(row.assignor)
			require.Equal(t, len(row.want), len(got))
			for i := range got {
				require.ElementsMatch(t, row.want[i], got[i], "member %d", i)
			}
		})
	}
}
