package sampler

import (
	"crypto/x509"
	"maps"
	"slices"
	"time"

	"kagami/admin"
	"kagami/broker/listener"
	"kagami/fetch/kraft"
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
func (sp *Sampler) sampleCertificates(s *admin.Sample) {
	for name, store := range sp.certificateStores() {
		if certs, err := store.load(); err == nil {
			sp.expiries.Store(name, store.expiry(certs))
		}
		if at, ok := sp.expiries.Load(name); ok {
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
func (sp *Sampler) certificateStores() map[string]certificateStore {
	stores := map[string]certificateStore{}
	add := func(name string, store keystore.Store, shared bool) {
		if !store.Empty() {
			stores[name] = certificateStore{load: store.List, shared: shared}
		}
	}
	v := config.BrokerValues(nil, sp.Static)
	pem := func(key string) keystore.Store { return keystore.Store{Type: "PEM", File: v.String(key)} }
	if sp.Journal != nil {
		add("cluster", pem(config.ClusterTLSCertificate), false)
		add("cluster/ca", pem(config.ClusterTLSCA), false)
		add("nats", pem(config.NATSTLSCertificate), false)
		add("nats/ca", pem(config.NATSTLSCA), true)
	}
	for _, l := range sp.Listeners {
		if s := listener.TLSSettings(config.ListenerValues(l.Name, sp.Static).ForMechanism("")); s.ClientAuth !=
			"none" && usesTLS(l.Protocol) {
			add(l.Name+"/ca", s.Trust, true)
		}
	}
	if sp.AdminClientAuth {
		add("admin/ca", listener.TLSSettings(config.AdminValues(sp.Static).ForMechanism("")).Trust, true)
	}
	for _, m := range sp.Store.Image().Mirrors() {
		// metadata.LogSecrets reports errors.
		configs, _ := metadata.OpenConfigs(sp.Secrets, messages.ResourceClusterMirror, m.Name, m.Configs)
		addClientStores(stores, "mirror:"+m.Name, configs)
		if t := sp.Store.Image().Target(m.Name); t.Feeds() {
			given, _ := metadata.OpenTargetSettings(sp.Secrets, m) // the target's status reports errors
			addTargetStores(stores, t.Target, given)
		}
	}
	return stores
}

// addTargetStores adds the stores in the settings of a target.
func addTargetStores(stores map[string]certificateStore, t messages.Target, given map[string]string) {
	settings, err := kraft.ParseSettings(given, nil)
	if err != nil {
		return
	}
	addClientStores(stores, "target:"+t.Mirror, settings.Brokers)
	addClientStores(stores, "target-controller:"+t.Mirror, settings.Controller)
	settings.Listener.Security["security.protocol"] = t.Guest.Protocol
	addClientStores(stores, "guest:"+t.Mirror, settings.Listener.Security)
}

// addClientStores adds the key store and the trust store of Kafka client configs, if those use TLS.
func addClientStores(stores map[string]certificateStore, name string, configs map[string]string) {
	values := config.MirrorValues(configs)
	if !usesTLS(values.String("security.protocol")) {
		return
	}
	s := listener.TLSSettings(values)
	if !s.Trust.Empty() {
		stores[name+"/ca"] = certificateStore{load: s.Trust.List, shared: true}
	}
	if !s.Key.Empty() {
		stores[name] = certificateStore{load: s.Key.KeyChain}
	}
}

func usesTLS[P ~string](protocol P) bool { return protocol == "SSL" || protocol == "SASL_SSL" }
