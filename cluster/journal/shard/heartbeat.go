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

// beatsOutMax is how many beats of a shard are remembered; who hasn't heard the
// oldest of them is isolated for long.
const beatsOutMax = 64

// beatOut is a beat that hasn't come back.
type beatOut struct {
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
	at := s.beatAt.Load() // 0: it isn't followed yet
	if at == 0 || s.j.clock.Now().UnixNano()-at <= int64(s.j.opts.IsolatedAfter) {
		return false
	}
	s.lapsed.Store(true)
	return true
}

// unheardPace is for how many intervals the next beat is put off while nothing at all
// comes back. The leader of a stream that hears no other server takes down every beat of
// its node, and has to undo them one by one, two seconds each, before its copy of the
// stream is whole again. Until then no other server may be lost.
const unheardPace = 4

// beatDue reports whether it is time for a beat.
func (s *Shard) beatDue(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := len(s.beats)
	return out == 0 || s.moves || now.UnixNano()-s.beats[out-1].at >= unheardPace*int64(s.j.opts.BeatInterval)
}

// beat sends one beat. It isn't queued behind data that waits to be sent.
func (s *Shard) beat(now time.Time) {
	s.mu.Lock()
	s.moves = false
	number, payload := s.proposer.Beat()
	if len(s.beats) == beatsOutMax {
		s.beats = append(s.beats[:0], s.beats[1:]...)
	}
	before := slices.DeleteFunc(s.proposer.Unanswered(), func(message uint64) bool { return message == s.sending })
	s.beats = append(s.beats, beatOut{number: number, at: now.UnixNano(), before: before})
	s.mu.Unlock()
	s.stream.Publish("", payload, func(uint64, error) {})
}

// beatBack takes a beat of ours out of the stream. It counts from when it was sent:
// after a long pause of this process the old ones come first, and say nothing about
// now. What it overtook is sent again, with its old bytes: harmless if it was only
// late.
func (s *Shard) beatBack(number uint64) {
	s.mu.Lock()
	i := 0
	for i < len(s.beats) && s.beats[i].number < number {
		i++
	}
	if i == len(s.beats) || s.beats[i].number != number {
		s.mu.Unlock()
		return // too old
	}
	b := s.beats[i]
	s.beats = append(s.beats[:0], s.beats[i+1:]...)
	s.backoff = 0 // the stream takes messages
	lost := slices.DeleteFunc(b.before, func(message uint64) bool { return !s.proposer.Lost(message) })
	s.mu.Unlock()
	s.beatAt.Store(max(s.beatAt.Load(), b.at))
	if s.link.Load() != linkUp {
		wake(s.j.beatReturned)
	}
	if len(lost) > 0 {
		s.log.Debug("journal messages got lost", zap.Uint64s("numbers", lost))
		s.pumpNow()
	}
}

// beats sends a beat through every shard and judges by its return whether the
// shard's order reaches this node.
func (j *Set) beats(ctx context.Context) {
	for j.clock.Sleep(ctx, j.opts.BeatInterval) == nil {
		j.Heartbeat()
	}
}

// Heartbeat sends the heartbeats that are due and re-evaluates the isolation of every started
// shard. The Set calls it every HeartbeatInterval.
func (j *Set) Heartbeat() {
	var started []*Shard
	j.mu.Lock()
	for id := journal.MetadataShard; id < j.opts.Shards; id++ {
		if j.started[id] {
			started = append(started, j.shards[id])
		}
	}
	j.mu.Unlock()
	for _, s := range started { // all of them first: no beat waits for what another's absence means
		if now := j.clock.Now(); s.beatDue(now) {
			s.beat(now)
		}
	}
	for _, s := range started {
		j.look(s)
	}
}

// returns looks at isolated shards as soon as a beat comes back, and not at the next
// beat: leaderships wait for it.
func (j *Set) returns(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-j.beatReturned:
		}
		for _, s := range j.shards {
			if s.link.Load() != linkUp {
				j.look(s)
			}
		}
	}
}

// look judges whether a shard's order reaches this node. What is proposed there is told of
// a change at once, and its replicas soon.
func (j *Set) look(s *Shard) {
	j.lookMu.Lock()
	defer j.lookMu.Unlock()
	silent := j.clock.Now().Sub(time.Unix(0, s.beatAt.Load()))
	alone := silent > j.opts.IsolatedAfter
	changed := (s.link.Load() != linkUp) != alone
	if changed {
		if !alone {
			s.link.Store(linkUp)
			s.log.Warn("journal heartbeat recovered", zap.Duration("last_heartbeat_age", silent))
		} else {
			s.link.Store(linkIsolated)
			s.log.Warn("journal heartbeat timed out", zap.Duration("last_heartbeat_age", silent))
			s.cutOff()
			wake(j.forsakeWake)
		}
	}
	if !s.lapsed.Swap(false) && !changed {
		return
	}
	s.tell.Store(true)
	wake(j.tellWake)
}

// tells has the replicas of shards that look found changed publish again, whoever watches
// them told, and claims tried again. With many partitions that takes longer than a beat.
func (j *Set) tells(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-j.tellWake:
		}
		changed, reached := map[int32]bool{}, false
		for _, s := range j.shards {
			if s.tell.Swap(false) {
				changed[s.id] = true
				reached = reached || s.link.Load() == linkUp
			}
		}
		j.host.IsolationChanged(changed, reached)
	}
}

// Isolated reports whether a shard's order hasn't reached this node for
// IsolatedAfter; it leads nothing there then.
func (j *Set) Isolated(shard int32) bool { return j.shards[shard].Isolated() }
