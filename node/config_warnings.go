package node

import (
	"crypto/tls"

	"go.uber.org/zap"

	"kagami/broker"
	"kagami/broker/sasl"
	"kagami/internal/config"
)

// warnRiskyConfig logs settings that are valid but likely to break clients or weaken security.
func (n *Node) warnRiskyConfig(listeners []broker.Listener) {
	v := config.BrokerValues(nil, n.cfg.static)
	if v.String(config.SuperUsers) != "" && v.String(config.AuthorizerClass) == "" {
		n.log.Warn("super.users has no effect without authorizer.class.name: all operations are allowed")
	}
	offered := map[string]bool{}
	for i, l := range listeners {
		if l.SASL != nil {
			for _, m := range l.SASL.Mechanisms {
				offered[m.Name()] = true
			}
		}
		if l.TLS != nil {
			n.warnCertificate(l, n.cfg.Advertised[i].Host)
		}
	}
	if u, err := sasl.ParseScramUser(v.String(config.BootstrapScram)); err == nil && !offered[u.Mechanism.String()] {
		n.log.Warn("the user in kagami.bootstrap.scram cannot authenticate on this node, because no listener offers "+
			"the mechanism", zap.String("mechanism", u.Mechanism.String()))
	}
}

// warnCertificate warns if clients will reject a listener's certificate, or if the listener
// accepts client certificates from any public CA.
func (n *Node) warnCertificate(l broker.Listener, host string) {
	c, err := l.TLS.GetConfigForClient(nil)
	if err != nil || len(c.Certificates) == 0 || c.Certificates[0].Leaf == nil {
		return
	}
	leaf := c.Certificates[0].Leaf
	now := n.clock.Now()
	if now.Before(leaf.NotBefore) || now.After(leaf.NotAfter) {
		n.log.Warn("listener certificate is expired or not yet valid; clients will reject it",
			zap.String("listener", l.Name), zap.Time("valid_from", leaf.NotBefore),
			zap.Time("valid_until", leaf.NotAfter))
	}
	if err := leaf.VerifyHostname(host); err != nil {
		n.log.Warn("listener certificate does not match the advertised host; "+
			"clients that verify host names will reject it",
			zap.String("listener", l.Name), zap.String("host", host), zap.Error(err))
	}
	if c.ClientAuth != tls.NoClientCert && c.ClientCAs == nil {
		n.log.Warn("listener accepts client certificates from every CA that the system trusts; set ssl.truststore.*",
			zap.String("listener", l.Name))
	}
}

// warnUnprotected logs each endpoint that is reachable from the network without encryption or
// authentication.
func (n *Node) warnUnprotected() {
	for _, l := range n.cfg.listeners {
		if l.Protocol != broker.ProtocolSSL && l.Protocol != broker.ProtocolSASLSSL && !isLoopback(l.Address) {
			n.log.Warn("listener is reachable from the network without TLS", zap.String("listener", l.Name),
				zap.String("address", l.Address))
		}
	}
	if isLoopback(n.cfg.adminAddr) {
		return
	}
	if n.cfg.adminSecure.config == nil {
		n.log.Warn("admin server is reachable from the network without TLS", zap.String("address", n.cfg.adminAddr))
	}
	if !n.cfg.adminAuthenticates() {
		n.log.Warn("admin server is reachable from the network without authentication",
			zap.String("address", n.cfg.adminAddr))
	}
}
