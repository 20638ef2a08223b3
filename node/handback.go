package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/actors/handback"
	"kagami/broker"
	"kagami/broker/sasl"
	"kagami/fetch/target"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func (n *Node) startHandbacks(ctx context.Context) (err error) {
	n.handbacks, err = handback.New(ctx, handback.Config{
		Node: n.cfg.NodeID, System: n.system, Bus: n.bus, Peers: n.peers, Store: n.store, Replicas: n.replicas, Secrets: n.cfg.secrets,
		IsController: func() bool { return n.store.Image().Controller() == n.cfg.NodeID && n.metaReplica.Leads() },
		Submit:       n.controller.Submit, IsLive: n.members.IsLive, LastMirrorEpochs: n.mirroring.LastMirrorEpochs,
		NodeConfigs: func() map[string]string {
			return config.BrokerMap(n.store.Image().BrokerConfig(n.cfg.NodeID), n.cfg.static)
		},
		Quarantine: n.quarantine, TempDir: filepath.Join(n.cfg.DataDir, "handback.tmp"),
		Groups: n.groups, Shares: n.shares, Transactions: n.txns, Listen: n.listenAsGuest, Clock: n.clock, Log: n.log,
	})
	if err == nil {
		n.onStop(n.handbacks.Close)
	}
	return err
}

// listenAsGuest starts the server through which the brokers of a handback's target fetch.
func (n *Node) listenAsGuest(ctx context.Context, guest messages.Guest, settings target.ListenerSettings, logs *handback.Logs) (handback.Listener, error) {
	at := slices.IndexFunc(n.cfg.listeners, func(l broker.Listener) bool { return settings.HostOf == "" || l.Name == settings.HostOf })
	if at < 0 {
		return handback.Listener{}, fmt.Errorf("%s: node %d has no listener %s", target.GuestListener, n.cfg.NodeID, settings.HostOf)
	}
	host, _, _ := net.SplitHostPort(n.cfg.listeners[at].Address) // parseListeners built the address
	l := broker.Listener{Name: "GUEST", Protocol: guest.Protocol, Address: net.JoinHostPort(host, strconv.Itoa(settings.Port))}
	principals := settings.Principals
	if guest.Protocol == broker.ProtocolPlaintext {
		principals = []string{"User:ANONYMOUS"}
	}
	if len(principals) == 0 {
		return handback.Listener{}, fmt.Errorf("set %s to the principals of the target's brokers, such as User:kafka", target.GuestPrincipals)
	}
	log := n.log.Named("guest")
	security := listenerSecurity{static: guestConfigs(n.cfg.static, guest, settings), image: n.store.Image, now: n.clock.Now, secrets: n.cfg.secrets, log: log}
	if err := security.configure(&l); err != nil {
		return handback.Listener{}, fmt.Errorf("check the %sssl.* and %[1]ssasl.* settings: %w", target.GuestPrefix, err)
	}
	if err := checkGuestCanAuthenticate(security, guest, principals); err != nil {
		return handback.Listener{}, err
	}
	listeners := []broker.Listener{l}
	listeners[0].Name = guest.Listener
	for _, e := range settings.Clients {
		client := broker.Listener{Name: l.Name, Protocol: e.Protocol, Address: net.JoinHostPort(host, strconv.Itoa(e.Port))}
		if e.Protocol != broker.ProtocolPlaintext {
			client.SASL = &broker.SASL{} // the target authenticates the clients
		}
		if e.Protocol == broker.ProtocolSASLSSL {
			security.static = guestConfigs(n.cfg.static, messages.Guest{}, settings)
			if err := security.configureTLS(&client, config.ListenerValues(l.Name, security.static).ForMechanism("")); err != nil {
				return handback.Listener{}, fmt.Errorf("check the %sssl.* settings for listener %s: %w", target.GuestPrefix, e.Listener, err)
			}
		}
		client.Name = e.Listener
		listeners = append(listeners, client)
	}
	server, err := broker.NewGuest(listeners, logs, principals, n.clock, log)
	if err != nil {
		return handback.Listener{}, err
	}
	return serveGuest(ctx, server, listeners, n.cfg.Advertised[at].Host, log)
}

// guestCloseTimeout is how long the requests that a guest is forwarding may take when it closes.
const guestCloseTimeout = time.Second

func serveGuest(ctx context.Context, server *broker.Server, listeners []broker.Listener, advertised string, log *zap.Logger) (out handback.Listener, _ error) {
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
		port, err := portOf(server.Addr(l.Name))
		if err != nil {
			out.Close()
			return out, err
		}
		out.Endpoints = append(out.Endpoints, target.Endpoint{Listener: l.Name, Protocol: l.Protocol, Host: advertised, Port: int(port)})
	}
	return out, nil
}

// checkGuestCanAuthenticate returns an error if the listener would reject all of the target's brokers.
func checkGuestCanAuthenticate(security listenerSecurity, guest messages.Guest, principals []string) error {
	trust := tlsSettings(config.ListenerValues("guest", security.static).ForMechanism("")).Trust
	if guest.Protocol == broker.ProtocolSSL && trust.File == "" && trust.Chain == "" {
		return fmt.Errorf("set %sssl.truststore.* to the CA of the brokers' certificates", target.GuestPrefix)
	}
	mechanism, isScram := map[string]messages.ScramMechanism{sasl.ScramSHA256: messages.ScramSHA256, sasl.ScramSHA512: messages.ScramSHA512}[guest.Mechanism]
	for _, principal := range principals {
		user := metadata.ScramUser{Name: strings.TrimPrefix(principal, "User:"), Mechanism: mechanism}
		if _, exists := security.image().ScramCredential(user); isScram && !exists {
			return fmt.Errorf("create the %s user %s on this cluster, with the password that the brokers use", guest.Mechanism, user.Name)
		}
	}
	return nil
}

// guestConfigs returns the node's settings, plus those for the listener of a handback's temporary
// broker. The node's unprefixed ssl.* and sasl.* settings serve as that listener's defaults.
func guestConfigs(static map[string]string, guest messages.Guest, settings target.ListenerSettings) map[string]string {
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
