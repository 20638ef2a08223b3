// Package group is the state machine of the group coordinator. It supports the classic protocol
// (classic_*.go), the KIP-848 consumer protocol (consumer*.go), share groups (share*.go),
// committed offsets and offset sync
// from a mirror's source. It uses no clock, network, goroutine or logger.
//
// Start with [Core.Handle]. A [Core] holds the state of one __consumer_offsets partition and
// returns [Effects]: responses to send and records to store. Offsets become visible only after
// their records are stored. Consumer-protocol records are applied immediately, so that heartbeats
// need not queue behind a write, but their responses wait for it. As in Kafka, an unfinished
// classic rebalance is not persisted, and members rejoin after a coordinator change.
//
// If a write fails or its outcome is unknown, the owner must discard the Core, fail the pending
// requests and replay the log into a new one.
package group

import (
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/txns"
)

// Config holds the coordinator's settings. Durations are in milliseconds.
type Config struct {
	SessionMin, SessionMax int64 // The allowed range of a classic member's session timeout.
	SizeMax                int   // The maximum number of members in a classic group.
	InitialDelay           int64 // The wait before an empty group's first rebalance completes.
	MetadataMax            int   // The maximum size of an offset's metadata, in bytes.
	Retention              int64 // How long unused offsets are kept.

	// These settings apply to consumer-protocol groups.
	Consumer        ConsumerConfig
	ConsumerOf      map[string]ConsumerConfig // Per-group replacements for the Consumer settings, by group ID.
	ConsumerSizeMax int
	Assignors       []string // The enabled server-side assignors. The first is the default.
	Migration       Migration

	// These apply to share groups, which do not use ConsumerConfig.Assignment.
	Share        ConsumerConfig
	ShareOf      map[string]ConsumerConfig
	ShareSizeMax int
}

// ConsumerConfig holds the consumer-protocol settings that a group can override, in milliseconds.
type ConsumerConfig struct {
	Session  int64 // The session timeout.
	Interval int64 // The heartbeat interval.
	// Assignment is the minimum time between two target assignments (KIP-1263).
	Assignment int64
}

func (c Config) consumerConfigFor(group string) ConsumerConfig {
	if own, ok := c.ConsumerOf[group]; ok {
		return own
	}
	return c.Consumer
}

func (c Config) shareConfigFor(group string) ConsumerConfig {
	if own, ok := c.ShareOf[group]; ok {
		return own
	}
	return c.Share
}

// newMemberTimeout is how many milliseconds a new member may wait for its first generation before
// the member is removed (Kafka's NewMemberJoinTimeoutMs).
const newMemberTimeout = 5 * 60_000

// Ticket correlates a request with its [Reply]. Ticket 0 gets no reply.
type Ticket int64

// Reply is the response to the request with the same ticket.
type Reply struct {
	Ticket   Ticket
	Response groups.Response
}

// Write holds records to append atomically. The caller appends writes to the log in order and then
// calls [Core.Stored] for each.
type Write struct {
	ID      int64
	Records []groups.Record
	// Txn is the producer whose transaction contains the records, or nil.
	Txn *txns.Producer
	// Marker, if set, is a transaction marker to append instead of records.
	Marker *txns.Marker
}

// Effects lists the responses to send and the records to append after a call to a [Core] method.
// The caller may send the responses before the appends finish.
type Effects struct {
	Replies []Reply
	Writes  []Write
}

// Core holds the groups of one __consumer_offsets partition. It is not safe for concurrent use.
type Core struct {
	config      Config
	groups      map[string]*group
	out         Effects
	lastWriteID int64
	inFlight    map[int64]*write
	topics      Topics
	wake        int64 // When the next session or rebalance timeout is due, in Unix milliseconds, or noWake.
	seq         int64 // Counts joins, to order members deterministically.

	// txns has, for each producer ID, the IDs of the groups with offsets in its open transaction.
	txns   map[int64]map[string]struct{}
	ending map[int64]int // Nonzero for each producer ID whose transaction marker is being written.
}

// write tracks a Write in flight and what to do when it is stored.
type write struct {
	records []groups.Record
	txn     *txns.Producer
	marker  *txns.Marker
	groups  []*group
	then    func(now int64)
	applied bool // The records are already applied in memory, so Stored must not apply them again.
	classic bool // The write contains a classic group's metadata record.
	replies []Reply
}

const noWake = int64(1<<63 - 1)

// New returns an empty Core. Replay the log with [Core.ApplyLoaded] and then call [Core.Loaded].
func New(config Config) *Core {
	return &Core{
		config:   config,
		groups:   map[string]*group{},
		inFlight: map[int64]*write{},
		topics:   noTopics{},
		wake:     noWake,
	}
}

// SetConfig replaces the settings for subsequent calls.
func (c *Core) SetConfig(config Config) { c.config = config }

// Groups returns the number of groups.
func (c *Core) Groups() int { return len(c.groups) }

// Wake returns when [Core.Tick] must be called next, or false if there is no deadline.
func (c *Core) Wake() (millis int64, ok bool) { return c.wake, c.wake != noWake }

// Apply updates the state with a record.
func (c *Core) Apply(r groups.Record) {
	g := c.groups[r.Group]
	switch {
	case r.Kind.IsShare():
		c.applyShare(r)
	case r.Kind > groups.KindGroup:
		c.applyConsumer(r)
	case r.Kind == groups.KindOffset && r.Tombstone:
		if g != nil {
			delete(g.offsets, offsetKey{r.Topic, r.Partition})
			g.discardPendingOffsets(offsetKey{r.Topic, r.Partition})
			c.removeIfUnused(g)
		}
	case r.Kind == groups.KindOffset:
		g = c.getOrCreate(r.Group)
		g.offsets[offsetKey{r.Topic, r.Partition}] = *r.Offset
		g.discardPendingOffsets(offsetKey{r.Topic, r.Partition})
	case r.Tombstone:
		if g != nil {
			g.stored = false
			if g.state == Empty {
				g.generation = 0
				g.protocolType = ""
			}
			c.removeIfUnused(g)
		}
	default:
		c.getOrCreate(r.Group).stored = true
	}
}

func (c *Core) applyConsumer(r groups.Record) {
	g := c.groups[r.Group]
	switch {
	case r.Tombstone && (g == nil || g.consumer == nil):
	case r.Tombstone && r.Kind == groups.KindConsumer:
		g.consumer = nil
		c.removeIfUnused(g)
	default:
		if g = c.getOrCreate(r.Group); g.consumer == nil {
			g.consumer = newConsumer()
		}
		g.consumer.apply(r)
	}
}

// ApplyLoaded applies a record during replay. Unlike [Core.Apply], it also restores a classic
// group's members and generation.
func (c *Core) ApplyLoaded(r groups.Record) {
	c.Apply(r)
	if r.Kind != groups.KindGroup {
		return
	}
	if r.Tombstone {
		if g := c.groups[r.Group]; g != nil {
			g.load(&groups.State{SinceMillis: -1})
		}
		return
	}
	c.groups[r.Group].load(r.State)
}

// Loaded ends the replay and starts the session timeouts of the restored members.
func (c *Core) Loaded(now int64) {
	for _, g := range c.groups {
		for _, m := range g.members {
			c.renewSession(now, m)
		}
		if g.consumer != nil {
			c.startConsumerTimeouts(now, g)
		}
		if g.share != nil {
			for _, m := range g.share.members {
				m.expires = c.wakeBy(now + c.config.shareConfigFor(g.id).Session)
			}
		}
	}
}

func (c *Core) getOrCreate(id string) *group {
	g := c.groups[id]
	if g == nil {
		g = newGroup(id)
		c.groups[id] = g
	}
	return g
}

// removeIfUnused drops a group that has no members, stored data or pending work.
func (c *Core) removeIfUnused(g *group) {
	isClassic := g.consumer == nil && g.share == nil
	hasMembers := g.state != Empty || len(g.members) > 0 || len(g.pending) > 0
	hasData := g.stored || len(g.offsets) > 0 || len(g.txns) > 0
	hasWrites := len(g.queuedRecords) > 0 || g.writesInFlight != 0
	isUsed := hasMembers || hasData || hasWrites
	if isClassic && !isUsed && c.groups[g.id] == g {
		delete(c.groups, g.id)
	}
}

// Handle processes a request. The reply may come in the effects of a later call. uniqueID is a
// random string that is used if a new member ID is needed.
func (c *Core) Handle(now int64, ticket Ticket, uniqueID string, req groups.Request) Effects {
	if g := c.groups[req.GroupID()]; g != nil && g.share != nil {
		c.handleShare(now, ticket, g, req)
		return c.takeEffects()
	}
	switch r := req.(type) {
	case groups.Join:
		c.handleJoinGroup(now, ticket, uniqueID, r)
	case groups.Sync:
		c.handleSyncGroup(now, ticket, r)
	case groups.Heartbeat:
		c.reply(ticket, &groups.Done{Err: c.handleHeartbeat(now, r)})
	case groups.Leave:
		c.handleLeaveGroup(now, ticket, r)
	case groups.Commit:
		c.commitOffsets(now, ticket, r)
	case groups.Fetch:
		c.reply(ticket, c.handleOffsetFetch(r))
	case groups.DeleteOffsets:
		c.afterWrites(r.Group, func() { c.deleteOffsets(ticket, r) })
	case groups.Describe:
		c.reply(ticket, c.describeClassicGroup(r))
	case groups.ConsumerHeartbeat:
		c.consumerHeartbeat(now, ticket, uniqueID, r)
	case groups.DescribeConsumer:
		c.describeConsumer(ticket, r)
	case groups.EndTxn:
		c.endTxn(ticket, r)
	case groups.ShareHeartbeat:
		c.shareHeartbeat(now, ticket, r)
	case groups.LookupShare:
		c.reply(ticket, &groups.LookupShareResponse{Err: c.notShareError(r.Group)})
	case groups.AlterShare:
		c.afterWrites(r.Group, func() { c.alterShare(ticket, r) })
	case groups.LookupOffsets:
		c.reply(ticket, c.lookupOffsets(r))
	case groups.Clamp:
		c.clampOffsets(ticket, r)
	case groups.SkipMarkers:
		c.skipMarkers(ticket, r)
	case groups.Follow:
		c.afterWrites(r.Group, func() { c.syncOffsets(now, ticket, r) })
	case groups.Delete:
		c.afterWrites(r.Group, func() { c.deleteGroup(ticket, r) })
	default:
		c.reply(ticket, groups.ErrorResponse(req, messages.ErrInvalidRequest))
	}
	return c.takeEffects()
}

// Stored reports that the write with the given ID is durable.
func (c *Core) Stored(now, id int64) Effects {
	w, ok := c.inFlight[id]
	if !ok {
		return Effects{}
	}
	delete(c.inFlight, id)
	for _, g := range w.groups {
		g.writesInFlight--
		if w.classic {
			g.classicWrites--
		}
	}
	if !w.applied {
		c.applyStored(w)
	}
	c.out.Replies = append(c.out.Replies, w.replies...)
	if w.then != nil {
		w.then(now)
	}
	for _, g := range w.groups {
		for g.writesInFlight == 0 && len(g.afterWrites) > 0 {
			f := g.afterWrites[0]
			g.afterWrites = g.afterWrites[1:]
			f()
		}
		for g.classicWrites == 0 && len(g.afterClassicWrites) > 0 {
			f := g.afterClassicWrites[0]
			g.afterClassicWrites = g.afterClassicWrites[1:]
			f(now)
		}
		c.removeIfUnused(g)
	}
	return c.takeEffects()
}

func (c *Core) applyStored(w *write) {
	if w.marker != nil {
		c.ApplyMarker(w.marker.ID, w.marker.Commit)
	}
	for _, r := range w.records {
		if w.txn != nil {
			c.ApplyTxn(w.txn.ID, r)
		} else {
			c.Apply(r)
		}
	}
}

// afterWrites runs f once the group has no writes in flight, so that operations such as a deletion
// see all earlier commits.
func (c *Core) afterWrites(id string, f func()) {
	if g := c.groups[id]; g != nil && g.writesInFlight > 0 {
		g.afterWrites = append(g.afterWrites, f)
		return
	}
	f()
}

func (c *Core) takeEffects() Effects {
	out := c.out
	c.out = Effects{}
	return out
}

func (c *Core) reply(t Ticket, a groups.Response) {
	if t != 0 {
		c.out.Replies = append(c.out.Replies, Reply{Ticket: t, Response: a})
	}
}

// emitWrite adds w to the Effects, for the caller to append to the log. The callback w.then runs
// once the write is durable.
func (c *Core) emitWrite(w write) {
	c.lastWriteID++
	w.classic = slices.ContainsFunc(w.records, func(r groups.Record) bool { return r.Kind == groups.KindGroup })
	for _, g := range w.groups {
		g.writesInFlight++
		if w.classic {
			g.classicWrites++
		}
	}
	c.inFlight[c.lastWriteID] = &w
	c.out.Writes = append(c.out.Writes, Write{ID: c.lastWriteID, Records: w.records, Txn: w.txn, Marker: w.marker})
}

// wakeBy schedules a Tick no later than the given time, and returns that time.
func (c *Core) wakeBy(millis int64) int64 {
	c.wake = min(c.wake, millis)
	return millis
}

// List returns all groups, sorted by ID.
func (c *Core) List() []groups.Listed {
	out := make([]groups.Listed, 0, len(c.groups))
	for _, id := range sortedKeys(c.groups) {
		g := c.groups[id]
		l := groups.Listed{
			Group:        id,
			ProtocolType: g.protocolType,
			State:        g.state.String(),
			Type:         groups.TypeClassic,
			Members:      len(g.members),
			Offsets:      len(g.offsets),
			Epoch:        g.generation,
		}
		if g.consumer != nil {
			l.Members = len(g.consumer.members)
			l.Epoch = g.consumer.epoch
			l.ProtocolType = consumerType
			l.State = g.consumer.state()
			l.Type = groups.TypeConsumer
		}
		if g.share != nil {
			l.Members = len(g.share.members)
			l.Offsets = g.share.partitionCount()
			l.Epoch = g.share.epoch
			l.ProtocolType = groups.TypeShare
			l.State = g.share.state()
			l.Type = groups.TypeShare
		}
		out = append(out, l)
	}
	return out
}

func sortedKeys[K int64 | string, V any](m map[K]V) []K {
	return slices.Sorted(maps.Keys(m))
}
