package guest

// A request that the guest forwards reaches the target from the guest's address. This file allows that only while the
// target is known to treat all addresses alike.

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"time"

	"kagami/fetch/kraft"
)

// aclAgeMax is how long ago the guest must have had all of the target's ACLs to forward a request. It learns of a new
// ACL as soon as the target's own brokers do, but can confirm that there is none only about once a second.
const aclAgeMax = 2 * time.Second

// NotePolicy tells the guest which authorizers the target's nodes have. A host cannot change its authorizer without
// registering again, so one that has not responded keeps its earlier result.
func (b *Broker) NotePolicy(p Policy) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if p.OtherAuthorizer != "" {
		clear(b.checked)
	} else {
		maps.Copy(b.checked, p.Checked)
	}
}

// checkedHosts returns the running hosts whose ACLs, if they enforce any, are known to be those in the metadata log.
func (b *Broker) checkedHosts() []kraft.Broker {
	if b.config.View == nil { // a plan is trying the listener
		return nil
	}
	hosts := Hosts(b.config.View.Brokers())
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.DeleteFunc(hosts, func(host kraft.Broker) bool {
		epoch, checked := b.checked[host.BrokerID]
		return !checked || epoch != host.Epoch
	})
}

// MayForward reports whether a client's request may be passed on now.
func (b *Broker) MayForward() bool {
	view := b.config.View
	return len(b.checkedHosts()) > 0 && view.CurrentAt(b.service.Clock.Now().Add(-aclAgeMax)) && !view.HasAddressACLs()
}

// DialHost connects to a listener of one of the target's own brokers, without authenticating.
func (b *Broker) DialHost(ctx context.Context, listener string) (net.Conn, error) {
	err := errors.New("the guest does not forward requests")
	for _, host := range b.checkedHosts() {
		if e, ok := host.Endpoint(listener); ok && (listener != b.config.Identity.Listener || !isPrivate(e, host)) {
			var conn net.Conn
			if conn, err = kraft.Dial(ctx, e, b.config.Connection.Settings.Brokers); err == nil {
				return conn, nil
			}
		}
	}
	return nil, err
}

// isPrivate reports whether a broker relies on the network to keep clients away from its inter-broker
// listener e. Forwarding would let them bypass the authentication of its other listeners.
func isPrivate(e kraft.Endpoint, host kraft.Broker) bool {
	return e.Protocol == "PLAINTEXT" && slices.ContainsFunc(host.Endpoints, func(other kraft.Endpoint) bool {
		return other.Protocol != e.Protocol
	})
}
