package group

import (
	"cmp"
	"maps"
	"slices"

	"kagami/messages/groups"
	"kagami/messages/wire"
)

// State is the state of a classic group.
type State int8

// These are Kafka's group states. A membership change returns the group to PreparingRebalance,
// which leads to Empty if no member remains.
//
//	Empty -> PreparingRebalance -> CompletingRebalance -> Stable
const (
	Empty State = iota + 1
	PreparingRebalance
	CompletingRebalance
	Stable
	Dead
)

// String returns the name used in the Kafka protocol.
func (s State) String() string {
	switch s {
	case Empty:
		return "Empty"
	case PreparingRebalance:
		return "PreparingRebalance"
	case CompletingRebalance:
		return "CompletingRebalance"
	case Stable:
		return "Stable"
	case Dead:
		return "Dead"
	default:
		return "Unknown"
	}
}

// offsetKey identifies a partition by topic name, as committed offsets do.
type offsetKey struct {
	topic     string
	partition int32
}

// group holds the offsets of a group of any type, and the membership of a classic group. Times are
// in milliseconds.
type group struct {
	id           string
	state        State
	since        int64 // When the state was entered, or -1 if unknown.
	protocolType string
	protocol     string
	generation   int32
	leader       string
	members      map[string]*member
	statics      map[string]string // Maps instance IDs to member IDs.
	pending      map[string]int64  // The expiry of member IDs issued but not yet used (KIP-394).
	offsets      map[offsetKey]groups.Offset
	txns         map[int64]map[offsetKey]groups.Offset // Pending transactional offsets, by producer ID.
	// Set if __consumer_offsets has a classic metadata record for this group.
	stored bool

	joinBy int64 // When PreparingRebalance stops waiting for members to rejoin.
	delay  initialDelay
	// delayLeft is how many more milliseconds the wait before a new group's first rebalance
	// (group.initial.rebalance.delay.ms) may be extended.
	delayLeft          int64
	syncBy             int64 // The deadline for SyncGroup requests, or 0.
	assigning          bool  // The leader's assignment is being written.
	writesInFlight     int
	afterWrites        []func()
	classicWrites      int // The writes in flight that contain a classic group record.
	afterClassicWrites []func(now int64)

	share         *share          // The share group state, or nil for other group types.
	consumer      *consumer       // The KIP-848 membership and assignments, or nil for other group types.
	queuedRecords []groups.Record // Records that are applied in memory but not yet part of a Write.
	// lastFlush is the ID of the latest Write that was made from queuedRecords. The group's
	// responses are delayed until that Write is durable.
	lastFlush int64
}

// initialDelay is the state of the wait that lets more members join before an empty
// group's first rebalance completes (KIP-134).
type initialDelay int8

const (
	delayNone    initialDelay = iota // The group is not waiting.
	delayRunning                     // The wait ends at joinBy.
	// A member joined during the wait, so the wait will be extended when joinBy is reached.
	delayExtend
)

func newGroup(id string) *group {
	return &group{
		id: id, state: Empty, since: -1, members: map[string]*member{}, statics: map[string]string{},
		pending: map[string]int64{},
		offsets: map[offsetKey]groups.Offset{},
	}
}

// member is a member of a classic group. join and sync identify its JoinGroup and SyncGroup
// requests that await a response, or are 0. Times are in milliseconds.
type member struct {
	id, instance                     string
	clientID, host                   string
	sessionTimeout, rebalanceTimeout int64
	protocols                        []groups.Protocol
	assignment                       []byte
	seq                              int64 // Orders the members by when they joined.
	isNew                            bool  // The member has not completed a join yet.
	expires                          int64
	join, sync                       Ticket
	synced                           bool // The member has sent SyncGroup in this generation.
}

func (m *member) metadata(protocol string) []byte {
	for _, p := range m.protocols {
		if p.Name == protocol {
			return p.Metadata
		}
	}
	return nil
}

func (m *member) supports(protocol string) bool {
	return slices.ContainsFunc(m.protocols, func(p groups.Protocol) bool { return p.Name == protocol })
}

func sameProtocols(a, b []groups.Protocol) bool {
	return slices.EqualFunc(a, b, func(x, y groups.Protocol) bool {
		return x.Name == y.Name && string(x.Metadata) == string(y.Metadata)
	})
}

// sortedMembers returns the members in join order.
func (g *group) sortedMembers() []*member {
	return slices.SortedFunc(maps.Values(g.members), func(a, b *member) int {
		return cmp.Or(cmp.Compare(a.seq, b.seq), cmp.Compare(a.id, b.id))
	})
}

// isEmpty reports whether a group has no members.
func (g *group) isEmpty() bool {
	if g.consumer != nil {
		return len(g.consumer.members) == 0
	}
	return g.state == Empty
}

// hasSubscriptions reports whether the members are consumers, as opposed to clients such as Kafka
// Connect whose metadata is opaque.
func (g *group) hasSubscriptions() bool { return g.consumer != nil || g.protocolType == consumerType }

func (g *group) setState(s State, now int64) {
	g.state = s
	g.since = now
}

// load restores a classic group from its record.
func (g *group) load(s *groups.State) {
	g.protocolType = s.ProtocolType
	g.protocol = s.Protocol
	g.generation = s.Generation
	g.leader = s.Leader
	g.since = s.SinceMillis
	g.state = Empty
	clear(g.members)
	clear(g.statics)
	for i, ms := range s.Members {
		m := &member{
			id: ms.Member, instance: ms.Instance, clientID: ms.ClientID, host: ms.ClientHost,
			sessionTimeout: int64(ms.SessionMillis), rebalanceTimeout: int64(ms.RebalanceMillis),
			protocols: []groups.Protocol{{Name: s.Protocol, Metadata: ms.Metadata}}, assignment: ms.Assignment,
			seq: int64(i), synced: true,
		}
		g.members[m.id] = m
		if m.instance != "" {
			g.statics[m.instance] = m.id
		}
		g.state = Stable
	}
}

// toRecord returns the group's metadata record. If assignments is not nil, it replaces the members'
// current assignments.
func (g *group) toRecord(assignments map[string][]byte) groups.Record {
	s := &groups.State{
		ProtocolType: g.protocolType,
		Generation:   g.generation,
		Protocol:     g.protocol,
		Leader:       g.leader,
		SinceMillis:  g.since,
	}
	for _, m := range g.sortedMembers() {
		assignment := m.assignment
		if assignments != nil {
			assignment = assignments[m.id]
		}
		s.Members = append(s.Members, groups.MemberState{
			Member: m.id, Instance: m.instance, ClientID: m.clientID, ClientHost: m.host,
			RebalanceMillis: int32(m.rebalanceTimeout), SessionMillis: int32(m.sessionTimeout),
			Metadata: m.metadata(g.protocol), Assignment: assignment,
		})
	}
	return groups.Record{Group: g.id, Kind: groups.KindGroup, State: s}
}

// rebalanceTimeout returns the longest rebalance timeout of any member.
func (g *group) rebalanceTimeout() int64 {
	var longest int64
	for _, m := range g.members {
		longest = max(longest, m.rebalanceTimeout)
	}
	return longest
}

// supportsAny reports whether one of the protocols is supported by all members.
func (g *group) supportsAny(protocolType string, protocols []groups.Protocol) bool {
	if protocolType == "" || len(protocols) == 0 {
		return false
	}
	if g.state == Empty || len(g.members) == 0 {
		return true
	}
	return g.protocolType == protocolType && slices.ContainsFunc(protocols, func(p groups.Protocol) bool {
		return g.allSupport(p.Name)
	})
}

func (g *group) allSupport(protocol string) bool {
	for _, m := range g.members {
		if !m.supports(protocol) {
			return false
		}
	}
	return true
}

// selectProtocol returns the protocol that most members prefer among those that all support. The
// oldest member's preference wins a tie.
func (g *group) selectProtocol() string {
	votes := map[string]int{}
	best := ""
	for _, m := range g.sortedMembers() {
		for _, p := range m.protocols {
			if g.allSupport(p.Name) {
				votes[p.Name]++
				if best == "" {
					best = p.Name
				}
				break
			}
		}
	}
	for _, name := range sortedKeys(votes) {
		if votes[name] > votes[best] {
			best = name
		}
	}
	return best
}

// subscribesTo reports whether any member subscribes to a topic. A subscription that cannot be
// decoded is assumed to include the topic.
func (g *group) subscribesTo(topic string) bool {
	if g.isEmpty() {
		return false
	}
	if g.consumer != nil {
		return g.consumer.subscribesTo(topic)
	}
	for _, m := range g.members {
		if names, ok := wire.SubscribedTopics(m.metadata(g.protocol)); !ok || slices.Contains(names, topic) {
			return true
		}
	}
	return false
}
