package node

import (
	"context"
	"maps"
	"sync/atomic"
	"time"

	"kagami/cluster/membership"
	"kagami/internal/config"
	"kagami/messages"
)

// replicaLag implements replica.lag.time.max.ms. A node is in sync for a journal shard if it has
// applied everything that the shard contained that long ago.
type replicaLag struct {
	marks []lagMark // oldest first; used only by the watchLag goroutine
	due   atomic.Pointer[map[int32]uint64]
}

// lagSample records the end of each shard at one time, as reported by heartbeats.
type lagMark struct {
	at   time.Time
	ends map[int32]uint64
}

// lagSamples is the number of samples taken per replica.lag.time.max.ms.
const lagMarks = 8

// record samples the current shard ends. The newest sample that is at least lag old becomes the
// position required to be in sync.
func (l *replicaLag) mark(now time.Time, lag time.Duration, beats map[messages.NodeID]membership.Beat) {
	if n := len(l.marks); n == 0 || now.Sub(l.marks[n-1].at) >= lag/lagMarks {
		l.marks = append(l.marks, lagMark{now, shardEndsOf(beats)})
	}
	for len(l.marks) > 1 && now.Sub(l.marks[1].at) >= lag {
		l.marks = l.marks[1:]
	}
	var due map[int32]uint64
	if first := l.marks[0]; now.Sub(first.at) >= lag {
		due = maps.Clone(first.ends)
	}
	l.due.Store(&due)
}

// reached reports whether a heartbeat shows that its node is in sync for a shard.
func (l *replicaLag) reached(beat membership.Beat, shard int32) bool {
	due := l.due.Load()
	if due == nil || (*due)[shard] == 0 {
		return true
	}
	for _, s := range beat.Shards {
		if s.Shard == shard {
			return s.Applied >= (*due)[shard]
		}
	}
	return false
}

// watchLag samples the shard ends in the background until the node is closed.
func (n *Node) watchLag(ctx context.Context) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			lag := time.Duration(config.BrokerValues(n.store.Image().BrokerConfig(n.cfg.NodeID), n.cfg.static).Int64(config.ReplicaLagMax)) * time.Millisecond
			beats := map[messages.NodeID]membership.Beat{}
			for _, id := range n.members.Live() {
				if b, _, ok := n.members.Beat(id); ok {
					beats[id] = b
				}
			}
			n.lag.mark(n.clock.Now(), lag, beats)
			if n.clock.Sleep(ctx, min(max(lag/lagMarks, 10*time.Millisecond), time.Second)) != nil {
				return
			}
		}
	}()
	n.defers(func(context.Context) error {
		cancel()
		<-ended
		return nil
	})
}
