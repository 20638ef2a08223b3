package group

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/wire"
	"kagami/test/sample"
)

// simConsumer is a client that may revoke slowly, miss responses or crash.
type simConsumer struct {
	classic      bool
	id           string // Empty until a classic member is given an ID.
	instance     string
	regex        bool
	epoch        int32
	joined       bool
	assigned     map[partition]struct{}
	received     []groups.TopicPartitions // An assignment that was received but not yet applied.
	joinResponse *groups.Joined           // Set between JoinGroup and SyncGroup.
	pending      Ticket
	lastRequest  int64
	alive        bool
	full         bool
}

type sim struct {
	*fixture
	seed  uint64
	rng   *rand.Rand
	peers []*simConsumer
	ids   int
	steps []string
}

func (s *sim) tracef(format string, args ...any) {
	s.steps = append(s.steps, fmt.Sprintf("%d "+format, append([]any{s.now}, args...)...))
}

func (s *sim) fail(format string, args ...any) {
	s.t.Helper()
	last := s.steps[max(0, len(s.steps)-60):]
	for _, l := range last {
		s.t.Log(l)
	}
	s.t.Fatalf("seed %d: %s (GROUP_SIM_SEED=%d go test ./fsm/group -run TestAssignmentsConvergeUnderRandomFaults)",
		s.seed, fmt.Sprintf(format, args...), s.seed)
}

func (c *simConsumer) name() string { return c.id + "/" + c.instance }

// reset clears the state of a client that was fenced or crashed.
func (c *simConsumer) reset() {
	c.assigned = map[partition]struct{}{}
	c.received = nil
	c.joined = false
	c.epoch = 0
	c.joinResponse = nil
}

func (c *simConsumer) owned() []groups.TopicPartitions {
	h := partitionEpochs{}
	for q := range c.assigned {
		h[q] = 0
	}
	return topicPartitions(h.sorted())
}

// start restarts a client with a random protocol and subscription.
func (s *sim) start(p *simConsumer) {
	s.ids++
	*p = simConsumer{
		classic: s.rng.IntN(3) == 0, instance: p.instance, regex: s.rng.IntN(3) == 0, alive: true, pending: 0,
		lastRequest: s.now,
	}
	if !p.classic {
		p.id = fmt.Sprint("m", s.ids)
	}
	p.reset()
	s.tracef("start %s classic=%v", p.name(), p.classic)
}

// sendNext sends the client's next request, unless one is in flight.
func (s *sim) sendNext(p *simConsumer) {
	if p.pending != 0 {
		return
	}
	p.lastRequest = s.now
	switch {
	case p.classic:
		p.pending = s.send(s.classicRequest(p))
	default:
		b := groups.ConsumerHeartbeat{
			Group: "g", Member: p.id, Instance: p.instance, Epoch: p.epoch, RebalanceMillis: -1,
		}
		if !p.joined {
			b.Epoch = 0
			b.RebalanceMillis = rebalance
			b.Owned = []groups.TopicPartitions{}
			p.subscribe(&b)
			p.assigned = map[partition]struct{}{}
		} else if p.full { // Send all fields after a lost response.
			b.RebalanceMillis, b.Owned = rebalance, p.owned()
			p.subscribe(&b)
			p.full = false
		} else if p.received == nil || s.rng.IntN(2) == 0 {
			s.applyAssignment(p)
			b.Owned = p.owned()
		}
		p.pending = s.send(b)
	}
}

func (c *simConsumer) subscribe(b *groups.ConsumerHeartbeat) {
	b.Topics = []string{"t"}
	if c.regex {
		pattern := "[tu].*"
		b.Topics = nil
		b.Regex = &pattern
	}
}

func (s *sim) applyAssignment(p *simConsumer) {
	if p.received != nil {
		p.assigned = map[partition]struct{}{}
		for q := range newPartitionEpochs(p.received, 0) {
			p.assigned[q] = struct{}{}
		}
		p.received = nil
	}
}

func (s *sim) classicRequest(p *simConsumer) groups.Request {
	by := groups.Sender{Group: "g", Generation: p.epoch, Member: p.id, Instance: p.instance}
	switch {
	case p.joinResponse != nil:
		r := groups.Sync{Sender: by, Assignments: map[string][]byte{}}
		if p.joinResponse.Leader == p.id {
			sp := assignmentSpec{topics: map[messages.TopicID]int32{topicID("t"): s.topics.counts["t"]}}
			for _, m := range p.joinResponse.Members {
				sp.members = append(sp.members, specMember{id: m.Member, topics: []messages.TopicID{topicID("t")}})
			}
			for i, ps := range sp.assign(AssignorRange) {
				var numbers []int32
				for _, q := range ps {
					numbers = append(numbers, q.number)
				}
				r.Assignments[sp.members[i].id] = wire.EncodeAssignment(3,
					[]groups.Partitions{{Topic: "t", Partitions: numbers}})
			}
		}
		return r
	case !p.joined:
		p.assigned = map[partition]struct{}{} // An eager rebalance revokes everything.
		j := joinRequest(p.id, p.instance)
		j.NeedsID = true
		return j
	default:
		return groups.Heartbeat{Sender: by}
	}
}

// receive delivers the available responses, dropping some at random.
func (s *sim) receive() {
	for _, p := range s.peers {
		a, ok := s.responses[p.pending]
		if p.pending == 0 || !ok {
			continue
		}
		p.pending = 0
		if !p.alive {
			continue
		}
		if s.rng.IntN(10) == 0 && !p.classic && p.joined {
			s.tracef("%s misses %T", p.name(), a)
			p.full = true
			continue
		}
		switch a := a.(type) {
		case *groups.ConsumerHeartbeatResponse:
			s.onHeartbeatResponse(p, a)
		case *groups.Joined:
			s.onJoinResponse(p, a)
		case *groups.Synced:
			p.joinResponse = nil
			if a.Err != nil {
				s.resetAfterError(p, a.Err)
				continue
			}
			assigned, ok := wire.DecodeAssignment(a.Assignment)
			require.True(s.t, ok)
			p.joined = true
			p.assigned = map[partition]struct{}{}
			for q := range partitionsOf(assigned, s.topics) {
				p.assigned[q] = struct{}{}
			}
		case *groups.Done:
			if a.Err != nil {
				s.resetAfterError(p, a.Err)
			}
		}
	}
}

func (s *sim) resetAfterError(p *simConsumer, err error) {
	s.tracef("%s: %v", p.name(), err)
	id := p.id
	p.reset()
	if p.classic && errors.Is(err, messages.ErrUnknownMember) {
		p.id = ""
	} else if !p.classic {
		p.id = id
	}
	if errors.Is(err, messages.ErrFencedInstance) {
		p.alive = false
	}
}

func (s *sim) onJoinResponse(p *simConsumer, a *groups.Joined) {
	switch {
	case errors.Is(a.Err, messages.ErrMemberIDRequired):
		p.id = a.Member
	case a.Err != nil:
		s.resetAfterError(p, a.Err)
	default:
		p.id = a.Member
		p.epoch = a.Generation
		p.joinResponse = a
	}
}

func (s *sim) onHeartbeatResponse(p *simConsumer, a *groups.ConsumerHeartbeatResponse) {
	if a.Err != nil {
		s.resetAfterError(p, a.Err)
		return
	}
	if p.joined && a.Epoch < p.epoch {
		s.fail("%s: epoch %d after %d", p.name(), a.Epoch, p.epoch)
	}
	p.joined = true
	p.epoch = a.Epoch
	if a.Assigned != nil {
		s.tracef("%s is assigned %v in epoch %d", p.name(), a.Assigned, a.Epoch)
		p.received = a.Assigned
	}
}

func (s *sim) checkSingleOwner() {
	owner := map[partition]string{}
	for _, p := range s.peers {
		for q := range p.assigned {
			if !p.alive {
				continue
			}
			if o, ok := owner[q]; ok {
				s.fail("%v is owned by %s and %s", q.number, o, p.name())
			}
			owner[q] = p.name()
		}
	}
}

// reload simulates a coordinator change. A random prefix of the writes in flight reaches the log.
func (s *sim) reload() {
	s.tracef("reload with %d writes in flight", len(s.out))
	for _, wr := range s.out[:s.rng.IntN(len(s.out)+1)] {
		s.log = append(s.log, wr.Records...)
	}
	s.replay()
	for _, p := range s.peers {
		if _, ok := s.responses[p.pending]; !ok {
			p.pending = 0 // The request failed and will be retried.
			if p.classic {
				p.joinResponse = nil
			}
		}
	}
}

func (s *sim) checkReplayMatches() {
	if len(s.core.inFlight) > 0 {
		return
	}
	other := New(testConfig())
	other.SetTopics(s.topics)
	for _, r := range s.log {
		other.ApplyLoaded(r)
	}
	live := s.core.groups["g"]
	replayed := other.groups["g"]
	if live == nil || replayed == nil {
		if replayed != nil || (live != nil && (live.consumer != nil || live.stored)) {
			s.fail("live %v, replayed %v", live, replayed)
		}
		return
	}
	type shown struct {
		Epoch, Target int32
		Hash          int64
		Members       map[string]groups.ConsumerMember
		Current       map[string]groups.Record
		Targets       map[string][]groups.TopicPartitions
		Owners        map[string]string
		Statics       map[string]string
		Regexes       map[string]groups.Regex
		Stored        bool
	}
	show := func(g *group) *shown {
		out := &shown{Stored: g.stored}
		con := g.consumer
		if con == nil {
			return out
		}
		out.Epoch = con.epoch
		out.Target = con.targetEpoch
		out.Hash = con.hash
		out.Statics = con.statics
		out.Regexes = con.regexes
		out.Members = map[string]groups.ConsumerMember{}
		out.Current = map[string]groups.Record{}
		out.Targets = map[string][]groups.TopicPartitions{}
		out.Owners = map[string]string{}
		for id, m := range con.members {
			out.Members[id], out.Current[id] = m.info, m.toRecord("g", id)
		}
		for id, ps := range con.targets {
			out.Targets[id] = topicPartitions(ps)
		}
		for q, id := range con.owners {
			out.Owners[fmt.Sprint(q)] = id
		}
		return out
	}
	if d := cmp.Diff(show(live), show(replayed)); d != "" {
		s.fail("live and replayed differ: %s", d)
	}
}

func (s *sim) step() {
	s.deferWrites = true
	p := s.peers[s.rng.IntN(len(s.peers))]
	switch n := s.rng.IntN(100); {
	case n < 60:
		if p.alive {
			s.sendNext(p)
		}
	case n < 64 && p.alive:
		s.tracef("%s dies", p.name())
		p.alive = false
		p.reset()
	case n < 72 && !p.alive && p.pending == 0:
		s.start(p)
	case n < 75 && p.alive && !p.classic && p.joined && p.pending == 0:
		epoch := groups.EpochLeave
		if p.instance != "" && s.rng.IntN(2) == 0 {
			epoch = groups.EpochStaticLeave
		}
		s.tracef("%s leaves with %d", p.name(), epoch)
		p.reset()
		p.alive = false
		s.send(groups.ConsumerHeartbeat{
			Group: "g", Member: p.id, Instance: p.instance, Epoch: epoch, RebalanceMillis: -1,
		})
	case n < 77:
		s.setTopics(s.topics.withTopic([]string{"t", "u", "v"}[s.rng.IntN(3)], int32(2+s.rng.IntN(4))))
	case n < 79:
		s.reload()
	case n < 90:
		s.storeOldest()
	default:
		s.storeWrites()
	}
	s.advance(int64(s.rng.IntN(150)))
	for _, p := range s.peers { // Keep the sessions of running clients alive.
		if p.alive && s.now-p.lastRequest > 2_000 {
			s.storeWrites()
			s.receive()
			s.sendNext(p)
		}
	}
	s.receive()
	s.checkSingleOwner()
	s.checkReplayMatches()
}

// converge lets the group settle and checks that every partition is assigned.
func (s *sim) converge() {
	s.deferWrites = false
	s.storeWrites()
	for range 60 {
		for _, p := range s.peers {
			s.receive()
			if p.alive {
				s.applyAssignment(p)
				s.sendNext(p)
			}
		}
		s.storeWrites()
		s.receive()
		s.advance(900)
		s.checkSingleOwner()
	}
	for _, p := range s.peers {
		s.applyAssignment(p)
	}
	s.checkSingleOwner()
	s.checkReplayMatches()
	owned := 0
	reads := map[string]bool{}
	for _, p := range s.peers {
		if p.alive {
			reads["t"] = true
			if p.regex && !p.classic {
				reads["u"] = true
			}
			owned += len(p.assigned)
		}
	}
	want := int32(0)
	for topic := range reads {
		want += s.topics.counts[topic]
	}
	if int32(owned) != want {
		s.fail("%d of %d partitions are owned in the end; %+v", owned, want, s.describeGroup())
	}
}

func runSim(t *testing.T, seed uint64) {
	t.Helper()
	s := &sim{fixture: newConsumerFixture(t, 4), seed: seed, rng: rand.New(rand.NewPCG(seed, 1))}
	for i := range 4 {
		p := &simConsumer{}
		if i == 0 {
			p.instance = "i"
		}
		s.peers = append(s.peers, p)
		s.start(p)
	}
	for range 300 {
		s.step()
	}
	s.converge()
}

// TestAssignmentsConvergeUnderRandomFaults runs clients of both protocols through crashes, lost
// responses, topic changes and coordinator changes. No partition may have two owners, member epochs
// must not decrease, a replay must match the live state, and every partition must be assigned in
// the end.
func TestAssignmentsConvergeUnderRandomFaults(t *testing.T) {
	if seed, err := strconv.ParseUint(os.Getenv("GROUP_SIM_SEED"), 10, 64); err == nil {
		runSim(t, seed)
		return
	}
	seeds := sample.Count[uint64](30)
	if n, err := strconv.ParseUint(os.Getenv("GROUP_SIM_SEEDS"), 10, 64); err == nil {
		seeds = n
	}
	for seed := range seeds {
		runSim(t, seed)
	}
}
