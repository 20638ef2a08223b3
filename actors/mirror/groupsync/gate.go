package groupsync

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"kagami/actors"
	"kagami/actors/mirror/syncrun"
	"kagami/cluster/bus"
	"kagami/fsm/protection"
	"kagami/fsm/source"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

const (
	// horizonTick is how often the horizon is computed, or requested from the mirror's coordinator.
	horizonTick    = 100 * time.Millisecond
	horizonTimeout = 2 * time.Second
	// heldNoteAfter is how long a partition holds progress back before the status names it. A shorter
	// wait is ordinary lag.
	heldNoteAfter = 5 * time.Second
)

// Gate publishes a mirror's horizon on one node. The mirror's coordinator computes the horizon, and the other nodes
// request it while they hold progress back. If the coordinator does not respond, the horizon stops advancing. That is
// safe, because applications then only repeat more work after a failover. Gate implements fetch.ProgressGate and is
// safe for concurrent use.
type Gate struct {
	shared *syncrun.Shared
	bus    *bus.Bus
	rounds Rounds

	// at is the horizon. released is the horizon, capped at the time of the consistent point.
	at, released atomic.Pointer[time.Time]
	wanted       atomic.Bool // Horizon was called since the coordinator was last asked
	patterns     atomic.Pointer[progressPatterns]
	// overtaken lists, sorted, the topics that may still roll back to a consistent point although that point no longer
	// caps released.
	overtaken atomic.Pointer[[]string]
	// heldGroups names the groups whose newest offsets are held back. The offset sync sets it.
	heldGroups atomic.Pointer[[]string]
	// state works as a lock. It holds one element, which a goroutine takes out while it uses the state.
	state chan *gateState
}

type gateState struct {
	horizon
	from *source.Rounds // the rounds from which the horizon was last computed
	// limitMillis is the Unix time of the consistent point in milliseconds, or 0 while that time is unknown.
	limitMillis int64
	// ahead holds the groups whose local offsets have changed while a topic was in Gate.overtaken.
	ahead map[string]bool
}

// progressPatterns caches the compiled mirror.progress.topics of one version of the mirror.
type progressPatterns struct {
	of       *metadata.Mirror
	compiled *messages.Patterns
}

// Rounds gives a [Gate] access to the rounds of its mirror.
type Rounds interface {
	// Latest returns nil if there has been no round.
	Latest() *source.Rounds
	// Await starts the next round early, and reports whether the source has responded to a round that began after the
	// given time.
	Await(ctx context.Context, after time.Time) bool
}

// NewGate returns a gate that holds all progress back until it runs.
func NewGate(shared *syncrun.Shared, b *bus.Bus, rounds Rounds) *Gate {
	g := &Gate{shared: shared, bus: b, rounds: rounds, state: make(chan *gateState, 1)}
	g.at.Store(&time.Time{})
	g.released.Store(&time.Time{})
	g.overtaken.Store(new([]string))
	g.heldGroups.Store(new([]string))
	g.state <- &gateState{}
	return g
}

// Horizon returns the time up to which group offsets may take effect.
func (g *Gate) Horizon() time.Time {
	g.wanted.Store(true)
	return *g.released.Load()
}

// PurgeHorizon implements fetch.ProgressGate. It allows no purge of an overtaken topic, because applications must read
// their input again if a rollback removes their results.
func (g *Gate) PurgeHorizon(topic string) time.Time {
	// Read the horizon first. Limit lists a topic as overtaken before it lets the horizon advance.
	at := g.Horizon()
	if _, found := slices.BinarySearch(*g.overtaken.Load(), topic); found {
		return time.Time{}
	}
	return at
}

// noteReleased records the groups whose changed offsets are about to take effect.
func (g *Gate) noteReleased(groups map[string]groupOffsets) {
	if len(groups) == 0 || len(*g.overtaken.Load()) == 0 {
		return
	}
	state := <-g.state
	defer func() { g.state <- state }()
	if state.ahead == nil {
		state.ahead = map[string]bool{}
	}
	for name := range groups {
		if len(state.ahead) < heldGroupsShown {
			state.ahead[name] = true
		}
	}
}

// RecordHorizon implements fetch.ProgressGate.
func (g *Gate) RecordHorizon() time.Time {
	g.wanted.Store(true)
	return *g.at.Load()
}

// release advances g.released. The caller must have taken state from g.state.
func (g *Gate) release(state *gateState) {
	if state.at.IsZero() {
		return
	}
	next := state.at
	if state.limitMillis < next.UnixMilli() {
		next = time.UnixMilli(state.limitMillis)
	}
	// released moves back only if the clock was set back.
	if was := *g.released.Load(); (state.limitMillis > 0 && next.After(was)) || was.After(state.at) {
		g.released.Store(&next)
	}
}

// Limit keeps a mirror's group offsets and purges from advancing beyond limitMillis, a Unix time in milliseconds. The
// purges of the overtaken topics, which must be sorted, do not advance at all. On a new coordinator, no offset or purge
// advances until the first call of Limit.
func (g *Gate) Limit(limitMillis int64, overtaken []string) {
	state := <-g.state
	defer func() { g.state <- state }()
	if len(overtaken) == 0 {
		state.ahead = nil
	}
	g.overtaken.Store(&overtaken)
	state.limitMillis = limitMillis
	g.release(state)
}

// Released describes the progress that has taken effect. Its times are Unix milliseconds.
type Released struct {
	At int64
	// Overdue is the time before which no partition may hold progress back any longer (see holdMax), or 0.
	Overdue int64
	// Ahead lists up to 1,000 groups whose local offsets have changed while a topic was overtaken.
	Ahead []string
}

// Halt keeps a mirror's group offsets and purges where they are until the next call of Limit.
func (g *Gate) Halt() Released {
	state := <-g.state
	defer func() { g.state <- state }()
	state.limitMillis = 0
	r := Released{At: g.released.Load().UnixMilli(), Ahead: slices.Collect(maps.Keys(state.ahead))}
	if state.isOverdue() {
		r.Overdue = state.marks[0].began.UnixMilli()
	}
	return r
}

// ProgressTopics implements fetch.ProgressGate.
func (g *Gate) ProgressTopics() *messages.Patterns {
	mi := g.shared.Host.Image().Mirror(g.shared.Mirror)
	cached := g.patterns.Load()
	if mi == nil {
		return nil
	}
	if cached == nil || cached.of != mi {
		// The controller has validated them.
		compiled, _ := messages.CompilePatterns(config.MirrorValues(mi.Configs).List(config.MirrorProgressTopics))
		cached = &progressPatterns{of: mi, compiled: compiled}
		g.patterns.Store(cached)
	}
	return cached.compiled
}

// Run keeps the horizon up to date until ctx ends.
func (g *Gate) Run(ctx context.Context) {
	for clock.Tick(ctx, g.shared.Clock, horizonTick) == nil {
		if !g.update() && g.wanted.Swap(false) {
			g.askCoordinator(ctx)
		}
	}
}

// update computes the horizon from the latest rounds. It returns false if this node is not the
// mirror's coordinator.
func (g *Gate) update() bool {
	state := <-g.state
	defer func() { g.state <- state }()
	r := g.rounds.Latest()
	coordinates := g.shared.Host.Coordinates(g.shared.Mirror)
	if r == nil || !coordinates {
		if state.from != nil {
			*state = gateState{}
			g.shared.Findings.Set("progress")
		}
		return coordinates
	}
	image := g.shared.Host.Image()
	if r != state.from {
		progressTopics := g.ProgressTopics()
		known := map[string]bool{}
		state.from = r
		state.advance(r, func(topic string) bool {
			if _, ok := known[topic]; !ok {
				t := image.Topic(topic) // nil if discovery is about to create it
				known[topic] = (t == nil || t.Desired != messages.DesiredStopped) && !progressTopics.Match(topic)
			}
			return known[topic]
		})
		g.at.Store(new(state.at))
		g.release(state)
	}
	holder := image.Topic(state.holder.Topic)
	g.shared.Findings.Set("progress",
		state.describe(r, holder != nil && holder.Desired == messages.DesiredPaused, *g.heldGroups.Load())...)
	return true
}

// describe returns what an operator must know about the horizon.
func (h *horizon) describe(r *source.Rounds, holderPaused bool, heldGroups []string) (out []protection.Finding) {
	heldByPause := h.roundsBehind > 0 && holderPaused
	heldForLong := h.roundsBehind > 1 && r.Newest.Sub(h.heldSince) >= heldNoteAfter
	held := heldByPause || heldForLong
	limit := "for up to five minutes"
	repeated := "the latest work"
	heldSince := h.heldSince
	offsetsAt := h.at
	if r.Partitions[h.holder].Replaced {
		limit = "until it has been copied again"
		repeated = "all work since the offsets that are stored here"
		heldSince, offsetsAt = time.Time{}, time.Time{} // after a reversal, these are of the former source
	}
	if held {
		out = append(out, protection.Finding{
			Kind: protection.KindProgressHeld, Topics: []string{h.holder.Topic}, Since: heldSince,
			Text: fmt.Sprintf("partition %d is behind the source and holds back group offsets, progress topics and "+
				"purges %s; resume or recover it, or let it catch up", h.holder.Partition, limit),
		})
	}
	if len(heldGroups) > 0 && (held || r.Err != nil) {
		out = append(out, protection.Finding{
			Kind: protection.KindNewerOffsets, Groups: heldGroups, Since: offsetsAt,
			Text: "will repeat " + repeated + " after a failover; the newest offsets are held back, because what the " +
				"consumers wrote in that time may not have been copied; that is the safe choice, and kagami failover " +
				"--latest skips that work instead",
		})
	}
	if len(h.overtaken) > 0 {
		out = append(out, protection.Finding{
			Kind: protection.KindProgressAhead, Risk: true,
			Topics: slices.Clone(h.overtakenTopics), Since: h.overtakenSince,
			Text: "behind the source for over five minutes, so applications that write there may skip work after a " +
				"failover; their group offsets no longer wait for the copy; resume or recover each topic, or " +
				"let it catch up",
		})
	}
	return out
}

// askCoordinator requests the horizon from the mirror's coordinator. The response gives the horizon's age, which is
// subtracted from the time of the request. A slow response can therefore only make the horizon earlier.
func (g *Gate) askCoordinator(ctx context.Context) {
	coordinator := actors.MirrorCoordinator(g.shared.Host.Image(), g.shared.Mirror).Leader
	if coordinator == messages.NoNode {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, horizonTimeout, messages.ErrTimedOut)
	defer cancel()
	asked := g.shared.Clock.Now()
	res, err := actors.Horizon.Call(ctx, g.bus, coordinator, &pb.HorizonQuery{Mirror: g.shared.Mirror})
	if err != nil {
		return
	}
	g.overtaken.Store(new(res.GetOvertakenTopics()))
	if age := res.GetAgeMillis(); age > 0 {
		g.released.Store(new(asked.Add(-time.Duration(age) * time.Millisecond)))
	}
	if age := res.GetCopiedAgeMillis(); age > 0 {
		g.at.Store(new(asked.Add(-time.Duration(age) * time.Millisecond)))
	}
}

// catchUp waits for a round that begins after the call, and updates the horizon. It does not wait for the partitions to
// cover that round.
func (g *Gate) catchUp(ctx context.Context) {
	called := g.shared.Clock.Now()
	if g.shared.Clock.Sleep(ctx, time.Millisecond) != nil { // a round's start time is truncated to milliseconds
		return
	}
	if g.rounds.Await(ctx, called) {
		g.update()
	}
}

// Ages returns how long ago progress must have been read from the source to take effect. It is the
// coordinator's response to the gates of the other nodes.
func (g *Gate) Ages() *pb.Horizon {
	age := func(at time.Time) int64 {
		if at.IsZero() {
			return -1
		}
		return max(0, g.shared.Clock.Now().Sub(at).Milliseconds()) + 1
	}
	return &pb.Horizon{
		AgeMillis:       age(g.Horizon()),
		CopiedAgeMillis: age(g.RecordHorizon()),
		OvertakenTopics: *g.overtaken.Load(),
	}
}
