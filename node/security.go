package node

import (
	"context"
	"fmt"
	"net"
	"time"

	"kagami/broker"
	"kagami/broker/acl"
	"kagami/broker/listener"
	"kagami/broker/sasl"
	"kagami/internal/config"
	"kagami/messages"
)

// authorizer returns the ACL authorizer, or nil if authorization is disabled.
func (n *Node) authorizer() broker.Authorizer {
	v := config.BrokerValues(nil, n.cfg.static)
	if v.String(config.AuthorizerClass) == "" {
		return nil
	}
	return acl.New(acl.Options{
		Image: n.store.Image, SuperUsers: config.ParseSuperUsers(v.String(config.SuperUsers)),
		AllowIfNone: v.Bool(config.AllowEveryoneIfNoACL),
	})
}

// secureListeners returns the listeners with TLS and SASL configured, and logs warnings about
// risky settings.
func (n *Node) secureListeners() ([]broker.Listener, error) {
	n.warnUnprotected()
	out, err := n.listenerSecurity().Configure(n.cfg.listeners)
	if err == nil {
		n.warnRiskyConfig(out)
	}
	return out, err
}

func (n *Node) listenerSecurity() listener.Security {
	return listener.Security{
		Static:  n.cfg.static,
		Image:   n.store.Image,
		Clock:   n.clock,
		Secrets: n.cfg.secrets,
		Log:     n.log,
	}
}

// isLoopback reports whether the host of address is a loopback IP or "localhost". It does not
// resolve names.
func isLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && (host == "localhost" || net.ParseIP(host).IsLoopback())
}

const bootstrapTimeout = time.Minute

// createBootstrapUser creates the user in kagami.bootstrap.scram if the cluster has no SCRAM users yet.
func (n *Node) createBootstrapUser(ctx context.Context) error {
	text := config.BrokerValues(nil, n.cfg.static).String(config.BootstrapScram)
	if text == "" || len(n.store.Image().ScramUsers()) > 0 {
		return nil
	}
	u, err := sasl.ParseScramUser(text)
	if err != nil {
		return err
	}
	c, err := sasl.NewCredential(u.Mechanism, u.Name, u.Password, u.Iterations)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, bootstrapTimeout, messages.ErrTimedOut)
	defer cancel()
	out := n.controller.Submit(ctx, messages.NodeRequester(n.cfg.NodeID, "bootstrap"), messages.AlterScram{
		OnlyFirst: true,
		Changes:   []messages.ScramChange{{User: u.Name, Mechanism: u.Mechanism, Set: c}},
	})
	if err := out.Failure(); err != nil {
		return fmt.Errorf("create the first SCRAM user: %w", err)
	}
	return nil
}
