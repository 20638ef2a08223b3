package auth

import (
	"crypto/tls"
	"crypto/x509"
	"slices"

	"kagami/internal/security/keystore"
	"kagami/messages"
)

// tlsSettings holds the ssl.* configs. Stores are reloaded for every connection, so that
// certificates can be renewed without a restart.
type tlsSettings struct {
	trust     keystore.Store // if empty, the system's root certificates are used
	key       keystore.Store // if empty, no client certificate is sent
	versions  keystore.Versions
	checkHost bool
}

// StoreError means that a key store or trust store cannot be loaded. It never includes the store's
// contents.
type StoreError struct {
	Key string // the config key that names the key store or trust store
	Err error  // the cause, whose message includes the store's file name
}

// Error returns the config key and the cause.
func (e *StoreError) Error() string { return e.Key + ": " + e.Err.Error() }

// Unwrap returns the error from loading the store.
func (e *StoreError) Unwrap() error { return e.Err }

func parseTLS(configs map[string]string) (*tlsSettings, []error) {
	t := &tlsSettings{checkHost: true}
	var errs []error
	add := func(err error) {
		if err != nil {
			errs = append(errs, err)
		}
	}
	switch v, set := configs[keyTLSIdentify]; {
	case !set || v == "https":
	case v == "":
		t.checkHost = false
	default:
		add(invalidConfigError(keyTLSIdentify, "%q is neither https nor empty", v))
	}
	versions, wrong := keystore.ParseVersions(configs[keyTLSProtocol], messages.ParseList(configs[keyTLSProtocols]),
		messages.ParseList(configs[keyTLSCiphers]))
	t.versions = versions
	for _, f := range wrong {
		add(invalidConfigError(f.Setting, "%s", f.Reason))
	}
	add(t.parseTrustStore(configs))
	add(t.parseKeyStore(configs))
	return t, errs
}

func (t *tlsSettings) parseTrustStore(configs map[string]string) error {
	t.trust = keystore.Store{
		Type: valueOr(configs, keyTrustType, "JKS"), File: configs[keyTrustFile], Password: configs[keyTrustPassword],
		Chain: configs[keyTrustCerts],
	}
	switch {
	case !slices.Contains(keystore.Types(), t.trust.Type):
		return invalidConfigError(keyTrustType, "%q is not supported: use JKS, PKCS12 or PEM", t.trust.Type)
	case t.trust.Empty():
		return nil
	case t.trust.File != "" && t.trust.Chain != "":
		return invalidConfigError(keyTrustCerts, "cannot be set together with %s", keyTrustFile)
	case t.trust.Chain != "" && t.trust.Type != "PEM":
		return invalidConfigError(keyTrustType, "%s: set it to PEM with %s", t.trust.Type, keyTrustCerts)
	case t.trust.Type == "PEM" && t.trust.Password != "":
		return invalidConfigError(keyTrustPassword, "must not be set for a PEM trust store")
	case t.trust.Chain != "":
		if _, err := t.trust.Certificates(); err != nil {
			return invalidConfigError(keyTrustCerts, "%v", err)
		}
	}
	return nil
}

func (t *tlsSettings) parseKeyStore(configs map[string]string) error {
	t.key = keystore.Store{
		Type: valueOr(configs, keyKeyStoreType, "JKS"), File: configs[keyKeyStoreFile],
		Password:    configs[keyKeyStorePassword],
		KeyPassword: configs[keyKeyPassword], Key: configs[keyKey], Chain: configs[keyCertChain],
	}
	k := t.key
	isPEM := t.key.Type == "PEM"
	text := k.Key != "" || k.Chain != ""
	switch {
	case !slices.Contains(keystore.Types(), k.Type):
		return invalidConfigError(keyKeyStoreType, "%q is not supported: use JKS, PKCS12 or PEM", k.Type)
	case k.Empty():
		return nil
	case k.File != "" && text:
		return invalidConfigError(keyKey, "cannot be set together with %s", keyKeyStoreFile)
	case text && !isPEM:
		return invalidConfigError(keyKeyStoreType, "%s: set it to PEM with %s", k.Type, keyKey)
	case isPEM && k.Password != "":
		return invalidConfigError(keyKeyStorePassword, "must not be set for a PEM key store")
	case text && (k.Key == "" || k.Chain == ""):
		return invalidConfigError(keyKey, "must be set together with %s", keyCertChain)
	case text:
		if _, err := k.KeyPair(); err != nil {
			return invalidConfigError(keyKey, "%v", err)
		}
	}
	return nil
}

// loadConfig loads the stores and returns the TLS configuration for one connection to host.
func (t *tlsSettings) loadConfig(host string) (*tls.Config, error) {
	c := &tls.Config{
		MinVersion:   t.versions.Min,
		MaxVersion:   t.versions.Max,
		CipherSuites: t.versions.Suites,
		ServerName:   host,
	}
	if !t.trust.Empty() {
		pool, err := t.trust.Certificates()
		if err != nil {
			return nil, &StoreError{Key: keyTrustFile, Err: err}
		}
		c.RootCAs = pool
	}
	if !t.key.Empty() {
		pair, err := t.key.KeyPair()
		if err != nil {
			return nil, &StoreError{Key: keyKeyStoreFile, Err: err}
		}
		c.Certificates = []tls.Certificate{pair}
	}
	if !t.checkHost {
		skipHostnameCheck(c)
	}
	return c, nil
}

// skipHostnameCheck disables host name verification but still verifies the certificate chain.
// InsecureSkipVerify alone would disable both.
func skipHostnameCheck(c *tls.Config) {
	c.InsecureSkipVerify = true // VerifyConnection below checks the chain
	c.VerifyConnection = func(s tls.ConnectionState) error {
		o := x509.VerifyOptions{Roots: c.RootCAs, Intermediates: x509.NewCertPool()}
		for _, cert := range s.PeerCertificates[1:] {
			o.Intermediates.AddCert(cert)
		}
		if _, err := s.PeerCertificates[0].Verify(o); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: err}
		}
		return nil
	}
}
