package group

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/groups"
)

// fixture runs a Core on an in-memory log. Writes are stored immediately. If deferWrites is set,
// they instead wait for a call to storeWrites.
type fixture struct {
	t           *testing.T
	core        *Core
	now         int64
	ticket      Ticket
	responses   map[Ticket]groups.Response
	log         []groups.Record
	out         []Write
	deferWrites bool
	topics      *fakeTopics
}

const (
	session   = 10_000
	rebalance = 30_000
	delay     = 3_000
	retention = 1_000_000

	consumerSession = 9_000
)

func testConfig() Config {
	return Config{
		SessionMin: 6_000, SessionMax: 1_800_000, SizeMax: 4, InitialDelay: delay, MetadataMax: 10,
		Retention: retention,
		Consumer:  ConsumerConfig{Session: consumerSession, Interval: 1_000}, ConsumerSizeMax: 4,
		Assignors: []string{AssignorUniform, AssignorRange}, Migration: MigrateBoth,
	}
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	return &fixture{t: t, core: New(testConfig()), now: 1_000_000, responses: map[Ticket]groups.Response{}}
}

func (f *fixture) applyEffects(e Effects) {
	for _, r := range e.Replies {
		require.NotContains(f.t, f.responses, r.Ticket, "a request must get only one response")
		f.responses[r.Ticket] = r.Response
	}
	f.out = append(f.out, e.Writes...)
	if !f.deferWrites {
		f.storeWrites()
	}
}

func (f *fixture) storeWrites() {
	for len(f.out) > 0 {
		next := f.out[0]
		f.out = f.out[1:]
		f.log = append(f.log, next.Records...)
		f.applyEffects(f.core.Stored(f.now, next.ID))
	}
}

// send submits a request. Pass the returned ticket to responseTo.
func (f *fixture) send(req groups.Request) Ticket {
	f.ticket++
	f.applyEffects(f.core.Handle(f.now, f.ticket, fmt.Sprint("u", f.ticket), req))
	return f.ticket
}

// advance moves the clock forward, calling Tick at every deadline.
func (f *fixture) advance(millis int64) {
	until := f.now + millis
	for {
		at, ok := f.core.Wake()
		if !ok || at > until {
			break
		}
		f.now = max(f.now, at)
		f.applyEffects(f.core.Tick(f.now))
	}
	f.now = until
}

// replay replaces the Core with one rebuilt from the log.
func (f *fixture) replay() {
	f.core = New(testConfig())
	f.out = nil
	if f.topics != nil {
		f.core.SetTopics(f.topics)
	}
	for _, r := range f.log {
		f.core.ApplyLoaded(r)
	}
	f.core.Loaded(f.now)
}

func responseTo[A groups.Response](w *fixture, t Ticket) A {
	w.t.Helper()
	require.Contains(w.t, w.responses, t, "no response yet")
	a, ok := w.responses[t].(A)
	require.True(w.t, ok, "%T", w.responses[t])
	return a
}

// encodeSubscription encodes a classic consumer's subscription.
func encodeSubscription(topics ...string) []byte {
	out := []byte{0, 0, 0, 0, 0, byte(len(topics))}
	for _, t := range topics {
		out = append(append(out, 0, byte(len(t))), t...)
	}
	return append(out, 0xff, 0xff, 0xff, 0xff)
}

func joinRequest(member, instance string, protocols ...string) groups.Join {
	j := groups.Join{
		Group: "g", Member: member, Instance: instance, SessionMillis: session, RebalanceMillis: rebalance,
		ProtocolType: "consumer",
		ClientID:     "c", ClientHost: "/h", SupportsSkipAssignment: true,
	}
	if len(protocols) == 0 {
		protocols = []string{"range"}
	}
	for _, p := range protocols {
		j.Protocols = append(j.Protocols, groups.Protocol{Name: p, Metadata: encodeSubscription("t")})
	}
	return j
}

func senderOf(j *groups.Joined) groups.Sender {
	return groups.Sender{Group: "g", Generation: j.Generation, Member: j.Member}
}

// createStableGroup creates a Stable group of n members. The first is the leader.
func (f *fixture) createStableGroup(n int) []*groups.Joined {
	f.t.Helper()
	var tickets []Ticket
	for range n {
		tickets = append(tickets, f.send(joinRequest("", "")))
	}
	f.advance(int64(n) * delay)
	return f.syncMembers(tickets...)
}

// syncMembers completes SyncGroup for the members with the given JoinGroup tickets.
func (f *fixture) syncMembers(tickets ...Ticket) []*groups.Joined {
	f.t.Helper()
	var joined []*groups.Joined
	var syncs []Ticket
	for _, t := range tickets {
		j := responseTo[*groups.Joined](f, t)
		require.NoError(f.t, j.Err)
		joined = append(joined, j)
		s := groups.Sync{Sender: senderOf(j)}
		if j.Leader == j.Member {
			s.Assignments = map[string][]byte{}
			for _, m := range j.Members {
				s.Assignments[m.Member] = []byte("for " + m.Member)
			}
		}
		syncs = append(syncs, f.send(s))
	}
	for i, t := range syncs {
		s := responseTo[*groups.Synced](f, t)
		require.NoError(f.t, s.Err)
		require.Equal(f.t, "for "+joined[i].Member, string(s.Assignment))
	}
	return joined
}

func (f *fixture) heartbeat(j *groups.Joined) error {
	return responseTo[*groups.Done](f, f.send(groups.Heartbeat{Sender: senderOf(j)})).Err
}

func (f *fixture) state() string {
	return responseTo[*groups.Described](f, f.send(groups.Describe{Group: "g"})).State
}

func commitRequest(by groups.Sender, topic string, offset int64) groups.Commit {
	return groups.Commit{
		Sender: by, RetentionMillis: -1, Positions: []groups.Position{{Topic: topic, Offset: offset, LeaderEpoch: -1}},
	}
}

func (f *fixture) commit(by groups.Sender, topic string, offset int64) error {
	a := responseTo[*groups.Committed](f, f.send(commitRequest(by, topic, offset)))
	if a.Err != nil {
		return a.Err
	}
	return a.Positions[0]
}

func (f *fixture) offset(topic string) int64 {
	return responseTo[*groups.Fetched](f, f.send(groups.Fetch{
		Group: "g", Epoch: -1, Topics: []groups.Partitions{{Topic: topic, Partitions: []int32{0}}},
	})).Positions[0].Offset
}

var nonMember = groups.Sender{Group: "g", Generation: -1}
