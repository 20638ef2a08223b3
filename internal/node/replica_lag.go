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
	samples  []lagSample // oldest first; used only by the watchLag goroutine
	required atomic.Pointer[map[int32]uint64]
}

// lagSample records the end of each shard at one time, as reported by heartbeats.
type lagSample struct {
	at   time.Time
	ends map[int32]uint64
}

// lagSamples is the number of samples taken per replica.lag.time.max.ms.
const lagSamples = 8

// record samples the current shard ends. The newest sample that is at least lag old becomes the
// position required to be in sync.
func (l *replicaLag) record(now time.Time, lag time.Duration, heartbeats map[messages.NodeID]membership.Beat) {
	if n := len(l.samples); n == 0 || now.Sub(l.samples[n-1].at) >= lag/lagSamples {
		l.samples = append(l.samples, lagSample{now, shardEndsOf(heartbeats)})
	}
	for len(l.samples) > 1 && now.Sub(l.samples[1].at) >= lag {
		l.samples = l.samples[1:]
	}
	var required map[int32]uint64
	if first := l.samples[0]; now.Sub(first.at) >= lag {
		required = maps.Clone(first.ends)
	}
	l.required.Store(&required)
}

// reached reports whether a heartbeat shows that its node is in sync for a shard.
func (l *replicaLag) reached(heartbeat membership.Beat, shard int32) bool {
	required := l.required.Load()
	if required == nil || (*required)[shard] == 0 {
		return true
	}
	for _, s := range heartbeat.Shards {
		if s.Shard == shard {
			return s.Applied >= (*required)[shard]
		}
	}
	return false
}

// watchLag samples the shard ends in the background until the node is closed.
func (n *Node) watchLag(ctx context.Context) {
	n.background(ctx, func(ctx context.Context) {
		for {
			lag := time.Duration(config.BrokerValues(n.store.Image().BrokerConfig(n.cfg.NodeID), n.cfg.static).Int64(config.ReplicaLagMax)) * time.Millisecond
			heartbeats := map[messages.NodeID]membership.Beat{}
			for _, id := range n.members.Live() {
				if b, _, ok := n.members.Beat(id); ok {
					heartbeats[id] = b
				}
			}
			n.lag.record(n.clock.Now(), lag, heartbeats)
			if n.clock.Sleep(ctx, min(max(lag/lagSamples, 10*time.Millisecond), time.Second)) != nil {
				return
			}
		}
	})
}
