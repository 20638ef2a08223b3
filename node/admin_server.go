package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.uber.org/zap"

	"kagami/admin"
	"kagami/admin/sampler"
	"kagami/broker/certs"
	"kagami/broker/listener"
	"kagami/internal/config"
)

func (n *Node) serveAdmin(ctx context.Context) error {
	secure, err := adminTLS(n.cfg.static, n.log)
	if err != nil {
		return err
	}
	n.sampler = &sampler.Sampler{
		Version: Version(), Health: n.health, Members: n.members, Peers: n.peers, Journal: n.journal, Store: n.store,
		Logs: n.manager, Replicas: n.replicas,
		Quarantine: n.quarantine, Disks: n.meter, Cleaner: n.cleaner, Mirroring: n.mirroring, Groups: n.groups,
		Txns:    n.txns.Coordinator,
		Console: n.queries.Console, Broker: n.broker, Listeners: n.cfg.listeners, AdminExpires: secure.expires,
		AdminClientAuth: secure.clientCertificate,
		Static:          n.cfg.static, Secrets: n.cfg.secrets, Clock: n.clock,
	}
	charts := sampler.Charts{
		Console: n.queries.Console,
		File:    filepath.Join(n.cfg.DataDir, "console-charts"),
		Clock:   n.clock,
		Log:     n.log.Named("admin"),
	}
	charts.Load()
	n.runInBackground(ctx, charts.Run)
	n.admin, err = admin.Start(ctx, admin.Config{
		Listen: n.cfg.adminAddr, LoopbackOnly: isLoopback(n.cfg.adminAddr), TLS: secure.config,
		ClientCertificate: secure.clientCertificate,
		User:              n.cfg.adminUser,
		Password:          config.BrokerValues(nil, n.cfg.static).String(config.AdminPassword),
		Hosts:             n.cfg.adminHosts(), Pprof: n.cfg.pprof, Level: &n.level, Docs: n.cfg.Docs,
		Metrics: admin.MetricsHandler(func() admin.Sample { return n.sampler.Sample(context.WithoutCancel(ctx)) }),
	}, n.queries, n.log.Named("admin"))
	if err != nil {
		return err
	}
	n.onClose(n.admin.Close)
	return nil
}

// adminHosts returns the DNS names of the admin server.
func (c *Config) adminHosts() []string {
	listen, _, _ := net.SplitHostPort(c.adminAddr) // LoadConfig has checked the address
	machine, _ := os.Hostname()                    // empty on error
	hosts := append(config.BrokerValues(nil, c.static).List(config.AdminAllowedHosts), listen, machine)
	for _, ep := range c.Advertised {
		hosts = append(hosts, ep.Host)
	}
	return hosts
}

// AdminURL returns the base URL of the admin server.
func (n *Node) AdminURL() string {
	if n.cfg.adminSecure.config != nil {
		return "https://" + n.admin.Addr()
	}
	return "http://" + n.admin.Addr()
}

// adminSecurity holds the TLS settings of the admin server.
type adminSecurity struct {
	config            *tls.Config // nil for plain HTTP
	clientCertificate bool        // clients must present a certificate
	expires           func() time.Time
}

// adminTLS reads the kagami.admin.ssl.* settings, which override ssl.* in the same way as a
// listener's prefixed settings do.
func adminTLS(static map[string]string, log *zap.Logger) (adminSecurity, error) {
	scoped := config.AdminValues(static)
	v := scoped.ForMechanism("")
	if v.String(config.AdminProtocol) != "SSL" {
		for key := range static {
			if strings.HasPrefix(key, "kagami.admin.ssl.") {
				return adminSecurity{}, fmt.Errorf("%s: is set, but the admin server has no TLS: set %s=SSL",
					key, config.AdminProtocol)
			}
		}
		return adminSecurity{}, nil
	}
	s := listener.TLSSettings(v)
	if !scoped.Has("", config.SSLClientAuth) {
		s.ClientAuth = "none"
	}
	out := adminSecurity{clientCertificate: s.ClientAuth == "required"}
	if s.ClientAuth != "none" && s.Trust.Empty() {
		return adminSecurity{}, errors.New("kagami.admin." + config.SSLClientAuth + ": needs kagami.admin." +
			config.SSLTruststoreLocation + ", otherwise any certificate signed by a public CA would be accepted")
	}
	if out.clientCertificate {
		s.ClientAuth = "requested" // health checks send no certificate; the HTTP handler requires one for other paths
	}
	server, err := certs.NewServer(s, log.Named("tls").With(zap.String("listener", "admin")))
	if err != nil {
		return adminSecurity{}, fmt.Errorf("admin server (%s=SSL): %w", config.AdminProtocol, err)
	}
	out.config = server.Config()
	out.expires = server.Expires
	return out, nil
}

// adminAuthenticates reports whether the admin server requires a password or a client certificate.
func (c *Config) adminAuthenticates() bool {
	return c.adminUser != "" || c.adminSecure.clientCertificate
}

// checkAdminAddress rejects an admin server that is reachable from the network without TLS or
// without authentication, unless the operator has explicitly allowed that.
func (c *Config) checkAdminAddress(v config.Values, invalid func(key, reason string)) {
	if checkHostPort(c.adminAddr) != nil || isLoopback(c.adminAddr) {
		return
	}
	if c.adminSecure.config == nil && v.String(config.AdminProtocol) != "SSL" && !v.Bool(config.AdminAllowClear) {
		invalid(config.AdminListen, "isn't a loopback address, and the admin server has no TLS: set "+
			config.AdminProtocol+"=SSL, or "+config.AdminAllowClear+"=true on a trusted network")
	}
	if !c.adminAuthenticates() && !v.Bool(config.AdminAllowAnonymous) {
		invalid(config.AdminListen, "isn't a loopback address, and the admin server requires no authentication: set "+
			config.AdminUser+" and "+config.AdminPassword+" or kagami.admin.ssl.client.auth=required, or "+
			config.AdminAllowAnonymous+"=true")
	}
}
