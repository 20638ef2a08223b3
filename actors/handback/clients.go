package handback

// This file keeps the guest from disturbing the target's clients, which see it as one of the brokers.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"kagami/fetch/target"
	"kagami/messages"
)

// lingerTime is how long the guest's listener stays open after the guest has left the target, for the
// clients that have just been told to use it.
const lingerTime = 10 * time.Second

// DialHost connects to a listener of one of the target's own brokers, without authenticating.
func (l *Logs) DialHost(ctx context.Context, listener string) (net.Conn, error) {
	err := errors.New("the guest does not forward requests")
	if l.r == nil || !l.r.guest.Forwards {
		return nil, err
	}
	for _, host := range l.r.hosts() {
		if e, ok := host.Endpoint(listener); ok && (listener != l.r.guest.Listener || !isPrivate(e, host)) {
			var conn net.Conn
			if conn, err = e.Dial(ctx, l.r.settings.Brokers); err == nil {
				return conn, nil
			}
		}
	}
	return nil, err
}

// isPrivate reports whether a broker relies on the network to keep clients away from its inter-broker
// listener e. Forwarding would let them bypass the authentication of its other listeners.
func isPrivate(e target.Endpoint, host target.Broker) bool {
	return e.Protocol == "PLAINTEXT" && slices.ContainsFunc(host.Endpoints, func(other target.Endpoint) bool { return other.Protocol != e.Protocol })
}

// hosts returns the target's running brokers except guests, ordered by ID.
func (r *run) hosts() []target.Broker {
	return r.hostsAmong(r.view.Brokers(), r.stored.TargetClusterID, r.guest.BrokerID)
}

func (s *Service) hostsAmong(brokers map[int32]target.Broker, cluster string, guest int32) (hosts []target.Broker) {
	guests := []int32{guest}
	for _, h := range s.Store.Image().Handbacks() {
		if !h.Phase.Ended() && h.TargetClusterID == cluster {
			guests = append(guests, h.Guest.BrokerID)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(brokers)) {
		if brokers[id].Live() && !slices.Contains(guests, id) {
			hosts = append(hosts, brokers[id])
		}
	}
	return hosts
}

// listen opens the guest's listeners. Those for clients get the protocols that they have on hosts.
func (s *Service) listen(ctx context.Context, guest messages.Guest, settings target.ListenerSettings, hosts []target.Broker, logs *Logs) (Listener, error) {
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
			return Listener{}, fmt.Errorf("%s: %s is not one of the other listeners of the target's running brokers", target.GuestClientListeners, client.Listener)
		case protocol == "SSL":
			return Listener{}, fmt.Errorf("%s: the guest cannot pass on the client certificates of listener %s", target.GuestClientListeners, client.Listener)
		}
	}
	if settings.Port != 0 || slices.ContainsFunc(settings.Clients, func(e target.Endpoint) bool { return e.Port != 0 }) {
		s.stopLingering() // an earlier guest may have the port
	}
	return s.Listen(context.WithoutCancel(ctx), guest, settings, logs)
}

// linger closes a listener after lingerTime.
func (s *Service) linger(l *Listener) {
	stop := sync.OnceFunc(func() { l.Close(); s.lingering.Delete(l) })
	s.lingering.Store(l, stop)
	s.Clock.AfterFunc(lingerTime, stop)
}

func (s *Service) stopLingering() {
	for _, stop := range s.lingering.Range {
		stop.(func())()
	}
}

// checkClients lists how the guest can still disturb the target's clients.
func (p *planner) checkClients() {
	guest := p.report.Guest
	var hidden []string
	for _, e := range p.hosts[0].Endpoints {
		if e.Listener != guest.Listener && !slices.ContainsFunc(p.settings.Listener.Clients, func(c target.Endpoint) bool { return c.Listener == e.Listener }) {
			hidden = append(hidden, e.Listener)
		}
	}
	if len(hidden) > 0 {
		p.risk("the target may tell the clients of its listeners %s that the guest is its controller, which makes admin calls of librdkafka, sarama and kafkajs fail; add the listeners to %s",
			strings.Join(hidden, ", "), target.GuestClientListeners)
	}
	if guest.Protocol != "PLAINTEXT" && len(p.hosts[0].Endpoints) == 1 {
		p.risk("the target's clients use its inter-broker listener, so they see the guest; admin calls can fail for those that do not trust its certificate, or that authenticate with a certificate, with Kerberos or as the brokers' SCRAM user")
	}
}

// checkHostRules turns forwarding off if the target's ACLs depend on the addresses of clients, because
// a forwarded request comes from the address of the guest.
func (p *planner) checkHostRules(acls []messages.ACL) {
	if at := slices.IndexFunc(acls, func(a messages.ACL) bool { return a.Host != messages.ACLWildcard }); at >= 0 {
		p.report.Guest.Forwards = false
		p.risk("the target has ACLs for single hosts, such as %s, so the guest does not forward requests; admin calls that reach it can fail", acls[at])
	}
}
