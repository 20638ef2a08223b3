package shard

import (
	"context"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/internal/clock"
	"kagami/internal/wakeup"
)

// These values of Shard.link say whether this node could reach the shard's stream at the last
// check.
const (
	// linkUp means that the heartbeats that this node writes to the stream are read back in time.
	linkUp int32 = iota
	// linkIsolated means that those heartbeats are overdue, so this node leads no partition of the
	// shard.
	linkIsolated
	// linkSteppedDown is like linkIsolated, but the local NATS server has also been asked to resign
	// as the stream's leader.
	linkSteppedDown
)

// pendingHeartbeatsMax limits the undelivered heartbeats tracked per shard. Older heartbeats are
// forgotten, because they would arrive too late to prove that the stream is reachable.
const pendingHeartbeatsMax = 64

// pendingHeartbeat is a heartbeat that was sent but not yet delivered.
type pendingHeartbeat struct {
	number uint64
	at     int64 // send time in Unix nanoseconds
	// before lists the messages that were in flight when the heartbeat was sent. Any that are
	// still in flight when the heartbeat returns were lost, typically because the stream's leader
	// died.
	before []uint64
}

// Isolated reports whether this node is cut off from the shard's stream: it has read back none of
// the heartbeats that it sent within the last Options.IsolatedAfter. An isolated node must not lead
// the shard's partitions. The method reads the clock, so that a process that resumes from a pause
// notices its isolation immediately. All shards count as isolated while any node reports that the
// journal has lost messages (see [Set.Rewound]).
func (s *Shard) Isolated() bool {
	if s.link.Load() != linkUp {
		return true
	}
	at := s.heartbeatAt.Load() // zero until the shard starts
	if at == 0 || (s.set.clock.Now().UnixNano()-at <= int64(s.set.opts.IsolatedAfter) && !s.set.halted.Load()) {
		return false
	}
	s.lapsed.Store(true)
	return true
}

// While a stream delivers nothing, heartbeats are sent only once per silentIntervals heartbeat
// intervals. A JetStream leader that has lost its quorum still stores every heartbeat, and later
// needs two seconds to roll back each one. The stream cannot tolerate another failure during the
// rollback, so sending fewer heartbeats reduces that risk.
//
// A node is isolated after five intervals. With a higher value, one lost heartbeat would isolate it.
const silentIntervals = 3

// A message with entries that has returned proves as much as a heartbeat, which would cost a replication round trip. It
// replaces the heartbeat if it was sent within the interval divided by recentDivisor. The node thus has almost as long
// to get through an election as after a heartbeat.
const recentDivisor = 4

// sentMessage is a message with entries, and when it was first sent in Unix nanoseconds.
type sentMessage struct {
	number uint64
	at     int64
}

func (s *Shard) heartbeatDue(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	recent := now.UnixNano()-s.heartbeatAt.Load() < int64(s.set.opts.HeartbeatInterval)/recentDivisor
	if recent && s.latest.number > 0 && len(s.proposer.Unacknowledged()) == 0 { // only a heartbeat finds lost messages
		return false
	}
	out := len(s.heartbeats)
	return out == 0 || s.received ||
		now.UnixNano()-s.heartbeats[out-1].at >= silentIntervals*int64(s.set.opts.HeartbeatInterval)
}

// sendHeartbeat publishes a heartbeat, bypassing the proposal queue.
func (s *Shard) sendHeartbeat(now time.Time) {
	s.mu.Lock()
	s.received = false
	number, payload := s.proposer.Heartbeat()
	if len(s.heartbeats) == pendingHeartbeatsMax {
		s.heartbeats = append(s.heartbeats[:0], s.heartbeats[1:]...)
	}
	before := slices.DeleteFunc(s.proposer.Unacknowledged(), func(message uint64) bool { return message == s.sending })
	s.heartbeats = append(s.heartbeats, pendingHeartbeat{number: number, at: now.UnixNano(), before: before})
	s.mu.Unlock()
	s.stream.Publish("", payload, func(_ uint64, err error) {
		if errors.Is(err, bus.ErrNoResponders) {
			wakeup.Send(s.leaderless)
		}
	})
}

// leaderPollInterval is the time between heartbeats to a stream that has no leader.
const leaderPollInterval = 100 * time.Millisecond

// pollLeaderLoop sends another heartbeat shortly after one was refused because the stream had no
// leader. A refused heartbeat is not stored, so frequent attempts are harmless. If nodes waited for
// the next regular heartbeat, an ordinary JetStream election could take long enough to make them
// give up their partition leaderships.
func (s *Shard) pollLeaderLoop(ctx context.Context) {
	for wakeup.Receive(ctx, s.leaderless) {
		if s.set.clock.Sleep(ctx, leaderPollInterval) == nil {
			s.sendHeartbeat(s.set.clock.Now())
		}
	}
}

// receiveHeartbeat handles the delivery of one of this node's heartbeats. It records the time at
// which the heartbeat was sent, because an old heartbeat that arrives after a pause does not prove
// that the stream is reachable now. Earlier messages that are still in flight are assumed lost and
// are resent, which is harmless if they were only late. Later messages no longer wait for them.
func (s *Shard) receiveHeartbeat(number uint64) {
	s.mu.Lock()
	i := 0
	for i < len(s.heartbeats) && s.heartbeats[i].number < number {
		i++
	}
	if i == len(s.heartbeats) || s.heartbeats[i].number != number {
		s.mu.Unlock()
		return // the heartbeat is no longer tracked
	}
	b := s.heartbeats[i]
	s.heartbeats = append(s.heartbeats[:0], s.heartbeats[i+1:]...)
	s.backoff = 0 // the stream is accepting messages again
	lost := slices.DeleteFunc(b.before, func(message uint64) bool { return !s.proposer.Overtaken(message) })
	s.mu.Unlock()
	s.heartbeatAt.Store(max(s.heartbeatAt.Load(), b.at))
	if s.link.Load() != linkUp {
		wakeup.Send(s.set.heartbeatReturned)
	}
	if len(lost) > 0 {
		s.log.Debug("resending lost journal messages", zap.Uint64s("message_numbers", lost))
		s.wakePublisher()
	}
}

// receiveOwnMessage handles the delivery of one of this node's messages with entries.
func (s *Shard) receiveOwnMessage(number uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if number == s.latest.number {
		s.heartbeatAt.Store(max(s.heartbeatAt.Load(), s.latest.at))
	}
}

func (set *Set) heartbeatLoop(ctx context.Context) {
	for clock.Tick(ctx, set.clock, set.opts.HeartbeatInterval) == nil {
		set.Heartbeat()
	}
}

// Heartbeat sends the heartbeats that are due, and checks for every started shard whether this node
// can still reach its stream. The Set calls it every HeartbeatInterval.
func (set *Set) Heartbeat() {
	set.checkRewoundNodes()
	var started []*Shard
	set.mu.Lock()
	for s := range set.All() {
		if s.started {
			started = append(started, s)
		}
	}
	set.mu.Unlock()
	// Send all heartbeats before checking any shard for isolation, so that handling an isolated
	// shard cannot delay the heartbeats of the others.
	for _, s := range started {
		if now := set.clock.Now(); s.heartbeatDue(now) {
			s.sendHeartbeat(now)
		}
	}
	for _, s := range started {
		set.checkIsolation(s)
	}
}

// recoveryLoop rechecks the shards that this node could not reach as soon as one of its heartbeats
// is delivered again. The node can then resume leading partitions without waiting for the next
// interval.
func (set *Set) recoveryLoop(ctx context.Context) {
	for wakeup.Receive(ctx, set.heartbeatReturned) {
		for s := range set.All() {
			if s.link.Load() != linkUp {
				set.checkIsolation(s)
			}
		}
	}
}

// checkIsolation records whether this node still reaches the shard's stream. If the node has just
// lost contact, pending proposals fail immediately. notifyLoop later reports any change to
// Host.IsolationChanged.
func (set *Set) checkIsolation(s *Shard) {
	set.isolationMu.Lock()
	defer set.isolationMu.Unlock()
	silent := set.clock.Now().Sub(time.Unix(0, s.heartbeatAt.Load()))
	isolated := silent > set.opts.IsolatedAfter || set.halted.Load()
	changed := (s.link.Load() != linkUp) != isolated
	if changed {
		if !isolated {
			s.connectedAt.Store(set.clock.Now().UnixNano())
			s.link.Store(linkUp)
			s.log.Warn("journal shard is reachable again; this node can lead the shard's partitions",
				zap.Duration("last_heartbeat_age", silent))
		} else {
			s.link.Store(linkIsolated)
			if !set.halted.Load() {
				s.log.Warn("heartbeat through a journal shard timed out; "+
					"this node stops leading the shard's partitions", zap.Duration("last_heartbeat_age", silent))
			}
			s.failProposalsOnIsolation()
			wakeup.Send(set.stepDownWake)
		}
	}
	if !s.lapsed.Swap(false) && !changed {
		return
	}
	s.notifyDue.Store(true)
	wakeup.Send(set.notifyWake)
}

// notifyLoop calls Host.IsolationChanged. It runs in its own goroutine so that it does not delay
// heartbeats: with many partitions, the call can take longer than a heartbeat interval.
func (set *Set) notifyLoop(ctx context.Context) {
	for wakeup.Receive(ctx, set.notifyWake) {
		changed := map[int32]bool{}
		recovered := false
		for s := range set.All() {
			if s.notifyDue.Swap(false) {
				changed[s.id] = true
				recovered = recovered || s.link.Load() == linkUp
			}
		}
		set.host.IsolationChanged(changed, recovered)
	}
}

// Isolated reports whether this node is cut off from the given shard's stream; see
// [Shard.Isolated].
func (set *Set) Isolated(shard int32) bool { return set.Shard(shard).Isolated() }
