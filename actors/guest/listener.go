package guest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"kagami/fetch/kraft"
	"kagami/messages"
)

// This file connects a guest to its Kafka server, for which [Broker] implements broker.GuestLogs.

// lingerTime is how long the guest's listener stays open after the guest has left the target, for the
// clients that have just been told to use it.
const lingerTime = 10 * time.Second

// Listener is the running Kafka server from which the target's brokers fetch.
type Listener struct {
	Endpoints []kraft.Endpoint // advertised to the target, beginning with the inter-broker listener
	Close     func()
}

// Read implements [Partitions]. A guest that has been stopped serves only clients.
func (b *Broker) Read(ctx context.Context, f messages.FollowerFetch) (messages.FollowerRead, error) {
	if !b.State().Running {
		return messages.FollowerRead{}, messages.ErrNotLeader
	}
	return b.config.Partitions.Read(ctx, f)
}

// Offsets implements [Partitions].
func (b *Broker) Offsets(tp messages.TopicPartition) (messages.GuestOffsets, error) {
	if b.config.Partitions == nil {
		return messages.GuestOffsets{}, messages.ErrNotLeader
	}
	return b.config.Partitions.Offsets(tp)
}

// BrokerID returns the guest's ID in the target.
func (b *Broker) BrokerID() int32 { return b.config.Identity.BrokerID }

// Changed returns a channel that is closed when Read may give a different result.
func (b *Broker) Changed() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.changed
}

// Notify wakes the Fetch requests that wait for a change.
func (b *Broker) Notify() {
	b.mu.Lock()
	defer b.mu.Unlock()
	close(b.changed)
	b.changed = make(chan struct{})
}

// Rejected notes why the listener has rejected a connection, to explain a broker that does not fetch.
func (b *Broker) Rejected(reason error) { b.update(func(s *State) { s.Rejection = reason }) }

// listen opens the guest's listeners. Each client listener gets the security protocol of the hosts' listener with the
// same name.
func (s *Service) listen(
	ctx context.Context, guest messages.Guest, settings kraft.ListenerSettings, hosts []kraft.Broker, b *Broker,
) (Listener, error) {
	settings.Clients = slices.Clone(settings.Clients)
	for i, client := range settings.Clients {
		var protocol string
		for _, host := range hosts {
			e, _ := host.Endpoint(client.Listener)
			protocol = cmp.Or(protocol, e.Protocol)
		}
		settings.Clients[i].Protocol = protocol
		switch {
		case protocol == "" || client.Listener == guest.Listener:
			return Listener{}, fmt.Errorf("%s: %s is not one of the other listeners of the target's running brokers",
				kraft.GuestClientListeners, client.Listener)
		case protocol == "SSL":
			return Listener{}, fmt.Errorf("%s: the guest cannot pass on the client certificates of listener %s",
				kraft.GuestClientListeners, client.Listener)
		}
	}
	if settings.Port != 0 || slices.ContainsFunc(settings.Clients, func(e kraft.Endpoint) bool { return e.Port != 0 }) {
		s.stopLingering() // an earlier guest may have the port
	}
	return s.Listen(context.WithoutCancel(ctx), guest, settings, b)
}

// linger calls release after lingerTime.
func (s *Service) linger(release func()) {
	stop := sync.OnceFunc(func() { release(); s.lingering.Delete(&release) })
	s.lingering.Store(&release, stop)
	s.Clock.AfterFunc(lingerTime, stop)
}

func (s *Service) stopLingering() {
	for _, stop := range s.lingering.Range {
		stop.(func())()
	}
}
