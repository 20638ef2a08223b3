package bus

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"sync"

	"go.uber.org/zap"

	"kagami/cluster"
)

// tlsConfig returns a function that creates the mutual TLS configuration for one connection, from
// the current content of the files. It returns nil if TLS is off.
func (o ClusterOptions) tlsConfig(log *zap.Logger) (func() *tls.Config, error) {
	if o.TLSCert == "" {
		return nil, nil //nolint:nilnil // nil means that TLS is off
	}
	own, err := loadKeyPair(o.TLSCert, o.TLSKey, log)
	if err != nil {
		return nil, fmt.Errorf("load certificate of connections between nodes (cluster.tls.certificate.file %s, "+
			"cluster.tls.key.file %s): %w", o.TLSCert, o.TLSKey, err)
	}
	ca, err := loadCA(o.TLSCA, log)
	if err != nil {
		return nil, fmt.Errorf("read CA of connections between nodes (cluster.tls.ca.file %s): %w", o.TLSCA, err)
	}
	return func() *tls.Config {
		pool := ca.get()
		return &tls.Config{
			MinVersion: tls.VersionTLS12, RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert,
			GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return own.get(), nil },
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own.get(), nil },
		}
	}, nil
}

// routeTLSConfig returns the configuration for routes, or nil if TLS is off.
//
// The NATS server keeps one configuration for its lifetime, and crypto/tls has no callback for a
// client's CAs. Outgoing routes therefore replace the built-in verification with verifyRoute.
func (o ClusterOptions) routeTLSConfig(log *zap.Logger) (*tls.Config, error) {
	current, err := o.tlsConfig(log)
	if current == nil {
		return nil, err
	}
	config := current()
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return current(), nil }
	config.InsecureSkipVerify = true
	config.VerifyConnection = func(s tls.ConnectionState) error {
		if err := o.verifyRoute(s, current().RootCAs); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: err}
		}
		return nil
	}
	return config, nil
}

// verifyRoute verifies the chain and the name of the server that an outgoing route has reached.
// crypto/tls does not reveal the name if it is an IP address. The certificate must then be valid for
// the IP address of some peer, which is as strict because nodes trust each other completely.
func (o ClusterOptions) verifyRoute(s tls.ConnectionState, roots *x509.CertPool) error {
	leaf := s.PeerCertificates[0]
	intermediates := x509.NewCertPool()
	for _, c := range s.PeerCertificates[1:] {
		intermediates.AddCert(c)
	}
	options := x509.VerifyOptions{DNSName: s.ServerName, Roots: roots, Intermediates: intermediates}
	if _, err := leaf.Verify(options); err != nil || s.ServerName != "" {
		return err
	}
	err := errors.New("the peer has an IP address that cluster.peers does not list")
	for _, address := range slices.Sorted(maps.Values(o.Peers)) {
		if host := hostOf(address); net.ParseIP(host) != nil {
			if err = leaf.VerifyHostname(host); err == nil {
				break
			}
		}
	}
	return err
}

func loadKeyPair(certFile, keyFile string, log *zap.Logger) (*reloading[*tls.Certificate], error) {
	r := &reloading[*tls.Certificate]{files: []string{certFile, keyFile}, log: log,
		parse: func(pem [][]byte) (*tls.Certificate, error) {
			pair, err := tls.X509KeyPair(pem[0], pem[1])
			return &pair, err
		}}
	return r, r.load()
}

func loadCA(file string, log *zap.Logger) (*reloading[*x509.CertPool], error) {
	r := &reloading[*x509.CertPool]{files: []string{file}, log: log, parse: func(pem [][]byte) (*x509.CertPool, error) {
		pool := x509.NewCertPool()
		if !pool.AppendCertsFromPEM(pem[0]) {
			return nil, fmt.Errorf("%w: no certificate in it", cluster.ErrBadOption)
		}
		return pool, nil
	}}
	return r, r.load()
}

// reloading is a value that is parsed from files, and parsed again when their content changes. If
// they are invalid, for example during a rotation, it keeps the previous value.
type reloading[T any] struct {
	files []string
	parse func(contents [][]byte) (T, error)
	log   *zap.Logger

	mu          sync.Mutex
	contents    [][]byte // what value was parsed from
	value       T
	loggedError string
}

func (r *reloading[T]) get() T {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.load(); err == nil {
		r.loggedError = ""
	} else if err.Error() != r.loggedError { // log each error once instead of at every handshake
		r.loggedError = err.Error()
		r.log.Error("reloading an inter-node certificate failed; keeping the previous one",
			zap.Strings("files", r.files), zap.Error(err))
	}
	return r.value
}

func (r *reloading[T]) load() (err error) {
	contents := make([][]byte, len(r.files))
	for i, file := range r.files {
		if contents[i], err = os.ReadFile(file); err != nil {
			return err
		}
	}
	if slices.EqualFunc(contents, r.contents, bytes.Equal) {
		return nil
	}
	value, err := r.parse(contents)
	if err == nil {
		r.contents = contents
		r.value = value
	}
	return err
}
