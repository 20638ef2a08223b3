package kraft

// kgo sends a request that any broker can serve to each broker and bootstrap server in turn, for as long as it lives.
// The metadata log says which brokers are running, so a long-lived client is kept away from all other addresses.

import (
	"context"
	"slices"
	"time"
)

const (
	runningInterval = 250 * time.Millisecond
	// runningAgeMax is how long the metadata may be out of date before the bootstrap servers are used again. It
	// outlasts the election of a controller.
	runningAgeMax = 15 * time.Second
)

// UseRunningBrokers directs the client's requests to the brokers that are unfenced in m, until ctx ends. Requests to a
// broker fail as soon as the controller fences it. Another goroutine must call [Metadata.Follow].
func (c *Cluster) UseRunningBrokers(ctx context.Context, m *Metadata) {
	r := running{cluster: c}
	for began := m.clock.Now(); m.clock.Sleep(ctx, runningInterval) == nil; {
		switch oldest := m.clock.Now().Add(-runningAgeMax); {
		case m.CurrentAt(oldest):
			r.update(m.Brokers())
		case oldest.After(began):
			r.update(nil)
		}
	}
}

// running is the state of [Cluster.UseRunningBrokers].
type running struct {
	cluster  *Cluster
	listener string // the one that the client uses, or empty until it has connected to an advertised address
	seeds    []string
}

func (r *running) update(brokers map[int32]Broker) {
	if r.listener == "" {
		r.listener = r.findListener(brokers)
	}
	var seeds []string
	unfenced := map[string]bool{}
	for _, b := range brokers {
		e, offered := b.Endpoint(r.listener)
		if !offered || b.Fenced {
			continue
		}
		unfenced[e.Address()] = true
		if !b.Guest {
			seeds = append(seeds, e.Address())
		}
	}
	slices.Sort(seeds)
	isDead := func(address string) bool { return !unfenced[address] }
	if len(seeds) == 0 {
		seeds = r.cluster.bootstrap
		isDead = nil
		r.listener = ""
	}
	r.cluster.gate.ShutOut(isDead)
	if !slices.Equal(seeds, r.seeds) {
		r.seeds = seeds
		r.cluster.Source.Rediscover(seeds)
		_ = r.cluster.client.UpdateSeedBrokers(seeds...) // it fails only for an invalid address
		r.cluster.client.ForceMetadataRefresh()
	}
}

func (r *running) findListener(brokers map[int32]Broker) string {
	for _, b := range brokers {
		for _, e := range b.Endpoints {
			if !b.Guest && r.cluster.gate.Uses(e.Address()) {
				return e.Listener
			}
		}
	}
	return ""
}
