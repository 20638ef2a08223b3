package node

import (
	"crypto/x509"
	"maps"
	"slices"
	"time"

	"kagami/admin"
	"kagami/internal/config"
	"kagami/internal/security/keystore"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// certificateStore is a store whose expiry would break new connections.
type certificateStore struct {
	load func() ([]*x509.Certificate, error)
	// shared marks a trust store that may list unrelated CAs. It is useless only when all have expired.
	shared bool
}

// sampleCertificates adds the expiry times of the stores in certificateStores. It reads the files
// as the next connection would. If one is invalid, the previous time still applies.
func (n *Node) sampleCertificates(s *admin.Sample) {
	for name, store := range n.certificateStores() {
		if certs, err := store.load(); err == nil {
			n.expiries.Store(name, store.expiry(certs))
		}
		if at, ok := n.expiries.Load(name); ok {
			s.Certificates = append(s.Certificates, admin.CertificateSample{Listener: name, Expires: at.(time.Time)})
		}
	}
}

// expiry returns when certs stop working. A renewed certificate replaces one with the same subject.
func (c certificateStore) expiry(certs []*x509.Certificate) time.Time {
	latest := map[string]time.Time{}
	for _, cert := range certs {
		if subject := string(cert.RawSubject); !cert.NotAfter.Before(latest[subject]) {
			latest[subject] = cert.NotAfter
		}
	}
	if c.shared {
		return slices.MaxFunc(slices.Collect(maps.Values(latest)), time.Time.Compare)
	}
	return slices.MinFunc(slices.Collect(maps.Values(latest)), time.Time.Compare)
}

// certificateStores returns the configured stores by their name in the metric. It omits the key
// stores of listeners and of the admin server, which report the certificate that they serve.
func (n *Node) certificateStores() map[string]certificateStore {
	stores := map[string]certificateStore{}
	add := func(name string, store keystore.Store, shared bool) {
		if !store.Empty() {
			stores[name] = certificateStore{load: store.List, shared: shared}
		}
	}
	v := config.BrokerValues(nil, n.cfg.static)
	pem := func(key string) keystore.Store { return keystore.Store{Type: "PEM", File: v.String(key)} }
	if n.cfg.cluster != nil {
		add("cluster", pem(config.ClusterTLSCertificate), false)
		add("cluster/ca", pem(config.ClusterTLSCA), false)
		add("nats", pem(config.NATSTLSCertificate), false)
		add("nats/ca", pem(config.NATSTLSCA), true)
	}
	for _, l := range n.cfg.listeners {
		if s := tlsSettings(config.ListenerValues(l.Name, n.cfg.static).ForMechanism("")); s.ClientAuth != "none" && usesTLS(l.Protocol) {
			add(l.Name+"/ca", s.Trust, true)
		}
	}
	if n.cfg.adminSecure.clientCertificate {
		add("admin/ca", tlsSettings(config.AdminValues(n.cfg.static).ForMechanism("")).Trust, true)
	}
	for _, m := range n.store.Image().Mirrors() {
		configs, _ := metadata.OpenConfigs(n.cfg.secrets, messages.ResourceClusterMirror, m.Name, m.Configs) // watchSecrets reports errors
		if mirror := config.MirrorValues(configs); usesTLS(mirror.String("security.protocol")) {
			s := tlsSettings(mirror)
			add("mirror:"+m.Name+"/ca", s.Trust, true)
			if !s.Key.Empty() {
				stores["mirror:"+m.Name] = certificateStore{load: s.Key.KeyChain}
			}
		}
	}
	return stores
}

func usesTLS[P ~string](protocol P) bool { return protocol == "SSL" || protocol == "SASL_SSL" }
