package shard

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal"
)

// States of Shard.link, as of the last isolation check.
const (
	linkUp          int32 = iota // this node's heartbeats return in time
	linkIsolated                 // they do not, so the node leads no partition of the shard
	linkSteppedDown              // isolated, and the local server was asked to resign as the stream's leader
)

// pendingHeartbeatsMax is how many beats of a shard are remembered; who hasn't heard the
// oldest of them is isolated for long.
const pendingHeartbeatsMax = 64

// pendingHeartbeat is a beat that hasn't come back.
type pendingHeartbeat struct {
	number uint64
	at     int64 // when it was sent, ns
	// before are the messages that were in flight then. They went the same way in
	// front of it: if it comes back first, they got lost, as those do that were on
	// their way to a leader of the stream that died.
	before []uint64
}

// alone reports whether the shard's order hasn't reached this node for
// IsolatedAfter. It looks at the clock: a process that was stopped for a while must
// know before anything else that it knows nothing, and not at its next beat.
func (s *Shard) Isolated() bool {
	if s.link.Load() != linkUp {
		return true
	}
	at := s.heartbeatAt.Load() // 0: it isn't followed yet
	if at == 0 || s.set.clock.Now().UnixNano()-at <= int64(s.set.opts.IsolatedAfter) {
		return false
	}
	s.lapsed.Store(true)
	return true
}

// silentIntervals is for how many intervals the next beat is put off while nothing at all
// comes back. The leader of a stream that hears no other server takes down every beat of
// its node, and has to undo them one by one, two seconds each, before its copy of the
// stream is whole again. Until then no other server may be lost.
const silentIntervals = 4

// heartbeatDue reports whether it is time for a beat.
func (s *Shard) heartbeatDue(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := len(s.heartbeats)
	return out == 0 || s.received || now.UnixNano()-s.heartbeats[out-1].at >= silentIntervals*int64(s.set.opts.BeatInterval)
}

// sendHeartbeat sends one beat. It isn't queued behind data that waits to be sent.
func (s *Shard) sendHeartbeat(now time.Time) {
	s.mu.Lock()
	s.received = false
	number, payload := s.proposer.Beat()
	if len(s.heartbeats) == pendingHeartbeatsMax {
		s.heartbeats = append(s.heartbeats[:0], s.heartbeats[1:]...)
	}
	before := slices.DeleteFunc(s.proposer.Unanswered(), func(message uint64) bool { return message == s.sending })
	s.heartbeats = append(s.heartbeats, pendingHeartbeat{number: number, at: now.UnixNano(), before: before})
	s.mu.Unlock()
	s.stream.Publish("", payload, func(uint64, error) {})
}

// receiveHeartbeat takes a beat of ours out of the stream. It counts from when it was sent:
// after a long pause of this process the old ones come first, and say nothing about
// now. What it overtook is sent again, with its old bytes: harmless if it was only
// late.
func (s *Shard) receiveHeartbeat(number uint64) {
	s.mu.Lock()
	i := 0
	for i < len(s.heartbeats) && s.heartbeats[i].number < number {
		i++
	}
	if i == len(s.heartbeats) || s.heartbeats[i].number != number {
		s.mu.Unlock()
		return // too old
	}
	b := s.heartbeats[i]
	s.heartbeats = append(s.heartbeats[:0], s.heartbeats[i+1:]...)
	s.backoff = 0 // the stream takes messages
	lost := slices.DeleteFunc(b.before, func(message uint64) bool { return !s.proposer.Lost(message) })
	s.mu.Unlock()
	s.heartbeatAt.Store(max(s.heartbeatAt.Load(), b.at))
	if s.link.Load() != linkUp {
		wake(s.set.heartbeatReturned)
	}
	if len(lost) > 0 {
		s.log.Debug("journal messages got lost", zap.Uint64s("numbers", lost))
		s.wakePublisher()
	}
}

// heartbeatLoop sends a beat through every shard and judges by its return whether the
// shard's order reaches this node.
func (set *Set) heartbeatLoop(ctx context.Context) {
	for set.clock.Sleep(ctx, set.opts.BeatInterval) == nil {
		set.Heartbeat()
	}
}

// Heartbeat sends the heartbeats that are due and re-evaluates the isolation of every started
// shard. The Set calls it every HeartbeatInterval.
func (set *Set) Heartbeat() {
	var started []*Shard
	set.mu.Lock()
	for id := journal.MetadataShard; id < set.opts.Shards; id++ {
		if set.started[id] {
			started = append(started, set.shards[id])
		}
	}
	set.mu.Unlock()
	for _, s := range started { // all of them first: no beat waits for what another's absence means
		if now := set.clock.Now(); s.heartbeatDue(now) {
			s.sendHeartbeat(now)
		}
	}
	for _, s := range started {
		set.checkIsolation(s)
	}
}

// recoveryLoop looks at isolated shards as soon as a beat comes back, and not at the next
// beat: leaderships wait for it.
func (set *Set) recoveryLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-set.heartbeatReturned:
		}
		for _, s := range set.shards {
			if s.link.Load() != linkUp {
				set.checkIsolation(s)
			}
		}
	}
}

// checkIsolation judges whether a shard's order reaches this node. What is proposed there is told of
// a change at once, and its replicas soon.
func (set *Set) checkIsolation(s *Shard) {
	set.isolationMu.Lock()
	defer set.isolationMu.Unlock()
	silent := set.clock.Now().Sub(time.Unix(0, s.heartbeatAt.Load()))
	isolated := silent > set.opts.IsolatedAfter
	changed := (s.link.Load() != linkUp) != isolated
	if changed {
		if !isolated {
			s.link.Store(linkUp)
			s.log.Warn("journal heartbeat recovered", zap.Duration("last_heartbeat_age", silent))
		} else {
			s.link.Store(linkIsolated)
			s.log.Warn("journal heartbeat timed out", zap.Duration("last_heartbeat_age", silent))
			s.failIsolated()
			wake(set.stepDownWake)
		}
	}
	if !s.lapsed.Swap(false) && !changed {
		return
	}
	s.notifyDue.Store(true)
	wake(set.notifyWake)
}

// notifyLoop has the replicas of shards that look found changed publish again, whoever watches
// them told, and claims tried again. With many partitions that takes longer than a beat.
func (set *Set) notifyLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-set.notifyWake:
		}
		changed, recovered := map[int32]bool{}, false
		for _, s := range set.shards {
			if s.notifyDue.Swap(false) {
				changed[s.id] = true
				recovered = recovered || s.link.Load() == linkUp
			}
		}
		set.host.IsolationChanged(changed, recovered)
	}
}

// Isolated reports whether a shard's order hasn't reached this node for
// IsolatedAfter; it leads nothing there then.
func (set *Set) Isolated(shard int32) bool { return set.shards[shard].Isolated() }
