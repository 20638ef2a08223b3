package bus

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/cluster"
)

// tlsConfig returns the mutual TLS configuration, or nil if TLS is off. A replaced certificate is
// used from the next handshake on. The CA is read only once.
func (o ClusterOptions) tlsConfig(log *zap.Logger) (*tls.Config, error) {
	if o.TLSCert == "" {
		return nil, nil //nolint:nilnil // nil means that TLS is off
	}
	own := &reloadingCertificate{certFile: o.TLSCert, keyFile: o.TLSKey, log: log}
	if _, err := own.get(); err != nil {
		return nil, fmt.Errorf("load certificate of connections between nodes (cluster.tls.certificate.file %s, cluster.tls.key.file %s): %w", o.TLSCert, o.TLSKey, err)
	}
	pem, err := os.ReadFile(o.TLSCA)
	if err != nil {
		return nil, fmt.Errorf("read CA of connections between nodes (cluster.tls.ca.file): %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("read CA of connections between nodes (cluster.tls.ca.file %s): %w: no certificate in it", o.TLSCA, cluster.ErrBadOption)
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS12, RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return own.get() },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own.get() },
	}, nil
}

// reloadingCertificate reloads a certificate when its files change. If they are unreadable, for
// example during a rotation, it keeps the previous one.
type reloadingCertificate struct {
	certFile, keyFile string
	log               *zap.Logger

	mu          sync.Mutex
	cert        *tls.Certificate
	modified    [2]time.Time // modification times of certFile and keyFile
	loggedError string
}

func (c *reloadingCertificate) get() (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var at [2]time.Time
	for i, file := range []string{c.certFile, c.keyFile} {
		info, err := os.Stat(file)
		if err != nil {
			return c.previousOr(err)
		}
		at[i] = info.ModTime()
	}
	if c.cert != nil && at == c.modified {
		return c.cert, nil
	}
	cert, err := tls.LoadX509KeyPair(c.certFile, c.keyFile)
	if err != nil {
		return c.previousOr(err)
	}
	c.cert, c.modified, c.loggedError = &cert, at, ""
	return c.cert, nil
}

func (c *reloadingCertificate) previousOr(err error) (*tls.Certificate, error) {
	if c.cert == nil {
		return nil, err
	}
	if err.Error() != c.loggedError { // log each error once instead of at every handshake
		c.loggedError = err.Error()
		c.log.Error("reloading the inter-node certificate failed; keeping the previous one", zap.Error(err))
	}
	return c.cert, nil
}
