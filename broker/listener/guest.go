package listener

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/broker"
	"kagami/broker/sasl"
	"kagami/fetch/kraft"
	"kagami/internal/config"
	"kagami/internal/security/jaas"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Host is the node on which a target's temporary broker, the guest, runs.
type Host struct {
	Node       messages.NodeID
	Listeners  []broker.Listener
	Advertised []messages.Endpoint // one for each listener
	Security
}

// Guest is the running server of a temporary broker.
type Guest struct {
	Endpoints []kraft.Endpoint // advertised to the target, beginning with the inter-broker listener
	Close     func()
}

// ListenAsGuest starts the server through which the brokers of a target fetch.
func (h Host) ListenAsGuest(
	ctx context.Context, guest messages.Guest, settings kraft.ListenerSettings, logs broker.GuestLogs,
) (Guest, error) {
	at := slices.IndexFunc(h.Listeners, func(l broker.Listener) bool {
		return settings.HostOf == "" || l.Name == settings.HostOf
	})
	if at < 0 {
		return Guest{}, fmt.Errorf("%s: node %d has no listener %s", kraft.GuestListener, h.Node, settings.HostOf)
	}
	host, _, _ := net.SplitHostPort(h.Listeners[at].Address) // Parse built the address
	l := broker.Listener{
		Name:     "GUEST",
		Protocol: guest.Protocol,
		Address:  net.JoinHostPort(host, strconv.Itoa(settings.Port)),
	}
	principals := settings.Principals
	if guest.Protocol == broker.ProtocolPlaintext {
		principals = []string{"User:ANONYMOUS"}
	}
	if len(principals) == 0 {
		return Guest{}, fmt.Errorf("set %s to the principals of the target's brokers, such as User:kafka",
			kraft.GuestPrincipals)
	}
	security := h.Security
	security.Static = guestConfigs(h.Static, guest, settings)
	security.Log = h.Log.Named("guest")
	if err := security.admitBrokers(guest.Mechanism, settings.Security[config.SASLJAAS]); err != nil {
		return Guest{}, fmt.Errorf("%s%s: %w", kraft.GuestPrefix, config.SASLJAAS, err)
	}
	if err := security.configure(&l); err != nil {
		return Guest{}, fmt.Errorf("check the %sssl.* and %[1]ssasl.* settings: %w", kraft.GuestPrefix, err)
	}
	if err := checkGuestCanAuthenticate(security, guest, principals); err != nil {
		return Guest{}, err
	}
	listeners := []broker.Listener{l}
	listeners[0].Name = guest.Listener
	for _, e := range settings.Clients {
		client := broker.Listener{
			Name:     l.Name,
			Protocol: e.Protocol,
			Address:  net.JoinHostPort(host, strconv.Itoa(e.Port)),
		}
		if e.Protocol != broker.ProtocolPlaintext {
			client.SASL = &broker.SASL{} // the target authenticates the clients
		}
		if e.Protocol == broker.ProtocolSASLSSL {
			security.Static = guestConfigs(h.Static, messages.Guest{}, settings)
			if err := security.configureTLS(&client,
				config.ListenerValues(l.Name, security.Static).ForMechanism("")); err != nil {
				return Guest{}, fmt.Errorf("check the %sssl.* settings for listener %s: %w",
					kraft.GuestPrefix, e.Listener, err)
			}
		}
		client.Name = e.Listener
		listeners = append(listeners, client)
	}
	server, err := broker.NewGuest(listeners, logs, principals, h.Clock, security.Log)
	if err != nil {
		return Guest{}, err
	}
	return serveGuest(ctx, server, listeners, h.Advertised[at].Host, security.Log)
}

// guestCloseTimeout is how long the requests that a guest is forwarding may take when it closes.
const guestCloseTimeout = time.Second

func serveGuest(
	ctx context.Context, server *broker.Server, listeners []broker.Listener, advertised string, log *zap.Logger,
) (out Guest, _ error) {
	if err := server.Listen(ctx); err != nil {
		return out, err
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := server.Serve(ctx); err != nil && !errors.Is(err, broker.ErrServerClosed) {
			log.Error("the guest's listener failed", zap.Error(err))
		}
	})
	out.Close = func() {
		bounded, cancel := context.WithTimeout(ctx, guestCloseTimeout)
		defer cancel()
		_ = server.Close(bounded) // after the timeout it drops the connections, which is intended
		serving.Wait()
	}
	for _, l := range listeners {
		port, err := Port(server.Addr(l.Name))
		if err != nil {
			out.Close()
			return out, err
		}
		out.Endpoints = append(out.Endpoints, kraft.Endpoint{
			Listener: l.Name,
			Protocol: l.Protocol,
			Host:     advertised,
			Port:     int(port),
		})
	}
	return out, nil
}

// checkGuestCanAuthenticate returns an error if the listener would reject all of the target's brokers.
func checkGuestCanAuthenticate(security Security, guest messages.Guest, principals []string) error {
	trust := TLSSettings(config.ListenerValues("guest", security.Static).ForMechanism("")).Trust
	if guest.Protocol == broker.ProtocolSSL && trust.File == "" && trust.Chain == "" {
		return fmt.Errorf("set %sssl.truststore.* to the CA of the brokers' certificates", kraft.GuestPrefix)
	}
	mechanism, isScram := scramMechanism(guest.Mechanism)
	for _, principal := range principals {
		user := metadata.ScramUser{Name: strings.TrimPrefix(principal, "User:"), Mechanism: mechanism}
		_, exists := security.Image().ScramCredential(user)
		if security.brokers != nil {
			_, exists = security.brokers.Credential(user.Name)
		}
		if isScram && !exists {
			return fmt.Errorf("set %s%s to the %s login with which the brokers connect as %s",
				kraft.GuestPrefix, config.SASLJAAS, guest.Mechanism, user.Name)
		}
	}
	return nil
}

// brokerLogins has the SCRAM credentials of a target's brokers, by user name.
type brokerLogins map[string]messages.ScramCredential

func (l brokerLogins) Credential(user string) (messages.ScramCredential, bool) {
	c, ok := l[user]
	return c, ok
}

func (l brokerLogins) Credentials() (all []messages.ScramCredential) {
	for _, user := range slices.Sorted(maps.Keys(l)) {
		all = append(all, l[user])
	}
	return all
}

// admitBrokers takes the passwords of a SCRAM listener from a JAAS entry, which has username and password as on a
// broker, or options of the form user_NAME. Two clusters can thus use the same name. Without any, this cluster's users
// apply.
func (ls *Security) admitBrokers(mechanismName, text string) error {
	mechanism, isScram := scramMechanism(mechanismName)
	if !isScram || text == "" {
		return nil
	}
	entry, err := jaas.Parse(text)
	if err != nil {
		return err
	}
	logins := brokerLogins{}
	for key, value := range entry.Options {
		user, isUser := strings.CutPrefix(key, "user_")
		if key == "username" {
			user = value
			value = entry.Options["password"]
			isUser = true
		}
		if !isUser {
			continue
		}
		if value == "" {
			return fmt.Errorf("user %s has no password", user)
		}
		if logins[user], err = sasl.NewCredential(mechanism, user, value, messages.ScramIterationsMin); err != nil {
			return err
		}
		ls.brokers = logins
	}
	return nil
}

// guestConfigs returns the node's settings, plus those for the listener of a target's temporary
// broker. The node's unprefixed ssl.* and sasl.* settings serve as that listener's defaults.
func guestConfigs(static map[string]string, guest messages.Guest, settings kraft.ListenerSettings) map[string]string {
	const prefix = "listener.name.guest."
	out := maps.Collect(maps.All(static))
	for key, value := range settings.Security {
		out[prefix+key] = value
	}
	out[prefix+config.SASLMechanisms] = guest.Mechanism
	if guest.Protocol == broker.ProtocolSSL {
		out[prefix+config.SSLClientAuth] = "required"
	}
	return out
}
