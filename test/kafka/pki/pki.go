// Package pki generates keys and certificates for tests. [Authority] is a CA that issues a [Pair].
package pki

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/youmark/pkcs8"
)

// Pair is a private key and its certificate.
type Pair struct {
	Key  *ecdsa.PrivateKey
	Cert *x509.Certificate
}

// SelfSigned returns a self-signed pair that is valid for one hour.
func SelfSigned(tb testing.TB, subject pkix.Name) Pair {
	tb.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(tb, err)
	c := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               subject,
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(time.Hour),
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, c, c, key.Public(), key)
	require.NoError(tb, err)
	c, err = x509.ParseCertificate(der)
	require.NoError(tb, err)
	return Pair{Key: key, Cert: c}
}

// Secret returns the private key in PKCS #8 form.
func (p Pair) Secret(tb testing.TB) []byte {
	tb.Helper()
	der, err := x509.MarshalPKCS8PrivateKey(p.Key)
	require.NoError(tb, err)
	return der
}

// PEM returns the PEM-encoded key followed by the certificate.
func (p Pair) PEM(tb testing.TB) []byte {
	tb.Helper()
	return append(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: p.Secret(tb)}),
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: p.Cert.Raw})...)
}

// EncryptedPEM returns the password-encrypted key and the certificate, both PEM-encoded.
func (p Pair) EncryptedPEM(tb testing.TB, password string) (key, chain []byte) {
	tb.Helper()
	der, err := pkcs8.MarshalPrivateKey(p.Key, []byte(password), nil)
	require.NoError(tb, err)
	return pem.EncodeToMemory(&pem.Block{Type: "ENCRYPTED PRIVATE KEY", Bytes: der}), pem.EncodeToMemory(&pem.Block{
		Type:  "CERTIFICATE",
		Bytes: p.Cert.Raw,
	})
}

// Authority is a CA that issues certificates for the loopback addresses.
type Authority struct{ Pair }

// NewAuthority creates a CA that is valid for one day.
func NewAuthority(tb testing.TB) Authority {
	tb.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(tb, err)
	c := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: "CA " + time.Now().String()},
		NotBefore: time.Now().Add(-24 * time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, c, c, key.Public(), key)
	require.NoError(tb, err)
	c, err = x509.ParseCertificate(der)
	require.NoError(tb, err)
	return Authority{Pair{Key: key, Cert: c}}
}

// CA returns the authority's PEM-encoded certificate.
func (a Authority) CA() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.Cert.Raw})
}

// Issue returns a key and a certificate for server and client authentication. The certificate
// expires at notAfter.
func (a Authority) Issue(tb testing.TB, name string, notAfter time.Time) Pair {
	tb.Helper()
	return a.IssueSubject(tb, pkix.Name{CommonName: name}, notAfter)
}

// IssueSubject is like Issue, but takes a full distinguished name.
func (a Authority) IssueSubject(tb testing.TB, subject pkix.Name, notAfter time.Time) Pair {
	tb.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(tb, err)
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: subject, NotBefore: time.Now().Add(-23 * time.Hour),
		NotAfter:    notAfter,
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1), net.IPv6loopback}, DNSNames: []string{"localhost"},
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
	}, a.Cert, key.Public(), a.Key)
	require.NoError(tb, err)
	c, err := x509.ParseCertificate(der)
	require.NoError(tb, err)
	return Pair{Key: key, Cert: c}
}

// Put replaces a file atomically.
func Put(tb testing.TB, file string, content []byte) {
	tb.Helper()
	require.NoError(tb, os.WriteFile(file+".new", content, 0o600))
	require.NoError(tb, os.Rename(file+".new", file))
}
