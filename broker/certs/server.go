package certs

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/internal/security/keystore"
)

// Settings are a listener's ssl.* settings.
type Settings struct {
	Protocol   string         // ssl.protocol
	Protocols  []string       // ssl.enabled.protocols: TLSv1.2, TLSv1.3
	Ciphers    []string       // ssl.cipher.suites, by their IANA names
	ClientAuth string         // ssl.client.auth: none, requested, required
	Key, Trust keystore.Store // an empty Trust uses the system roots
}

// Server provides the TLS configuration of one listener. It is safe for concurrent use.
type Server struct {
	settings Settings
	versions keystore.Versions
	auth     tls.ClientAuthType
	log      *zap.Logger

	mu      sync.Mutex
	seen    fileStamps // file state at the last load attempt
	loadErr string     // error of the last load attempt, or ""
	config  *tls.Config
}

// fileStamps holds the os.Stat results of the key store and trust store files, which are compared
// to detect changes. An element is nil if there is no file.
type fileStamps [2]os.FileInfo

func (s fileStamps) same(b fileStamps) bool {
	for i := range s {
		switch {
		case s[i] == nil || b[i] == nil:
			if s[i] != b[i] {
				return false
			}
		case !os.SameFile(s[i], b[i]), s[i].Size() != b[i].Size(), !s[i].ModTime().Equal(b[i].ModTime()):
			return false
		}
	}
	return true
}

// NewServer validates the settings, reporting all problems together, and loads the stores.
func NewServer(s Settings, log *zap.Logger) (*Server, error) {
	out := &Server{settings: s, log: log}
	var errs []error
	var faults []keystore.SettingError
	out.versions, faults = keystore.ParseVersions(s.Protocol, s.Protocols, s.Ciphers)
	for _, f := range faults {
		errs = append(errs, f)
	}
	switch s.ClientAuth {
	case "none", "":
		out.auth = tls.NoClientCert
	case "requested":
		out.auth = tls.VerifyClientCertIfGiven
	case "required":
		out.auth = tls.RequireAndVerifyClientCert
	default:
		errs = append(errs, fmt.Errorf("ssl.client.auth: %q must be none, requested or required", s.ClientAuth))
	}
	if s.Key.Empty() {
		errs = append(errs,
			errors.New("ssl.keystore.location: is not set: a listener with TLS needs a key and its certificate"))
	}
	errs = append(errs, checkStores(s.Key, s.Trust)...)
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	out.seen = out.statStoreFiles()
	var err error
	if out.config, err = out.loadStores(); err != nil {
		return nil, err
	}
	return out, nil
}

// checkStores rejects the same conflicting or ineffective settings as Kafka.
func checkStores(key, trust keystore.Store) (errs []error) {
	bad := func(setting, why string) { errs = append(errs, fmt.Errorf("%s: %s", setting, why)) }
	text := key.Key != "" || key.Chain != ""
	switch {
	case key.File != "" && text:
		bad("ssl.keystore.key", "cannot be combined with ssl.keystore.location")
	case text && key.Type != "PEM":
		bad("ssl.keystore.type", "is "+key.Type+", but ssl.keystore.key requires PEM")
	case text && (key.Key == "" || key.Chain == ""):
		bad("ssl.keystore.key", "must be set together with ssl.keystore.certificate.chain")
	case key.Type == "PEM" && key.Password != "":
		bad("ssl.keystore.password", "is not supported for PEM; use ssl.key.password for an encrypted key")
	}
	switch {
	case trust.File != "" && trust.Chain != "":
		bad("ssl.truststore.certificates", "cannot be combined with ssl.truststore.location")
	case trust.Chain != "" && trust.Type != "PEM":
		bad("ssl.truststore.type", "is "+trust.Type+", but ssl.truststore.certificates requires PEM")
	case trust.Type == "PEM" && trust.Password != "":
		bad("ssl.truststore.password", "is not supported for PEM")
	}
	return errs
}

func (s *Server) loadStores() (*tls.Config, error) {
	pair, err := s.settings.Key.KeyPair()
	if err != nil {
		return nil, fmt.Errorf("ssl.keystore: %w", err)
	}
	if pair.Leaf == nil {
		if pair.Leaf, err = x509.ParseCertificate(pair.Certificate[0]); err != nil {
			return nil, errors.New("ssl.keystore: the certificate can't be read")
		}
	}
	var pool *x509.CertPool
	if !s.settings.Trust.Empty() {
		if pool, err = s.settings.Trust.Certificates(); err != nil {
			return nil, fmt.Errorf("ssl.truststore: %w", err)
		}
	}
	return &tls.Config{
		MinVersion: s.versions.Min, MaxVersion: s.versions.Max, CipherSuites: s.versions.Suites,
		Certificates: []tls.Certificate{pair}, ClientAuth: s.auth, ClientCAs: pool,
	}, nil
}

func (s *Server) statStoreFiles() (out fileStamps) {
	for i, file := range []string{s.settings.Key.File, s.settings.Trust.File} {
		if file == "" {
			continue
		}
		if info, err := os.Stat(file); err == nil {
			out[i] = info
		}
	}
	return out
}

// Config returns a configuration for tls.Server. Each handshake reloads the stores if their files
// have changed. If reloading fails, the previous stores stay in use.
func (s *Server) Config() *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return s.currentConfig(), nil },
	}
}

func (s *Server) currentConfig() *tls.Config {
	s.mu.Lock()
	defer s.mu.Unlock()
	at := s.statStoreFiles()
	if at.same(s.seen) && s.loadErr == "" {
		return s.config
	}
	s.seen = at
	next, err := s.loadStores()
	if err != nil {
		// Retry on every handshake: the file may be half written, or an operator may fix its
		// permissions, which fileStamps does not detect. Log each error only once.
		if s.loadErr != err.Error() {
			s.log.Error("cannot reload TLS stores; keeping the previous ones", zap.Error(err))
		}
		s.loadErr = err.Error()
		return s.config
	}
	s.log.Info("reloaded TLS key store and trust store", zap.Time("valid_until", next.Certificates[0].Leaf.NotAfter))
	s.config = next
	s.loadErr = ""
	return s.config
}

// Expires returns the expiry time of the certificate that the next client would get.
func (s *Server) Expires() time.Time { return s.currentConfig().Certificates[0].Leaf.NotAfter }
