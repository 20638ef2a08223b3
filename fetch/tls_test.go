package fetch_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	jks "github.com/pavlo-v-chernykh/keystore-go/v4"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"software.sslmate.com/src/go-pkcs12"

	"kagami/fetch"
	"kagami/fetch/auth"
	"kagami/internal/security/keystore"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

// writeJavaStores writes a key store with a certificate signed by ca and a trust store that contains
// ca. It returns their paths.
func writeJavaStores(t *testing.T, ca *authority, typ string) (key, trust string) {
	t.Helper()
	keyPEM, chainPEM := ca.issueCertificate(t, "client")
	pair, err := tls.X509KeyPair([]byte(chainPEM), []byte(keyPEM))
	require.NoError(t, err)
	leaf, err := x509.ParseCertificate(pair.Certificate[0])
	require.NoError(t, err)
	dir := t.TempDir()
	key = filepath.Join(dir, "key")
	trust = filepath.Join(dir, "trust")
	if typ == "PKCS12" {
		b, err := pkcs12.Modern.Encode(pair.PrivateKey, leaf, []*x509.Certificate{ca.cert}, "store-4711")
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(key, b, 0o600))
		b, err = pkcs12.Modern.EncodeTrustStore([]*x509.Certificate{ca.cert}, "store-4711")
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(trust, b, 0o600))
		return key, trust
	}
	secret, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	require.NoError(t, err)
	write := func(file string, fill func(jks.KeyStore) error) {
		ks := jks.New()
		var b bytes.Buffer
		require.NoError(t, errors.Join(fill(ks), ks.Store(&b, []byte("store-4711"))))
		require.NoError(t, os.WriteFile(file, b.Bytes(), 0o600))
	}
	write(key, func(ks jks.KeyStore) error {
		chain := []jks.Certificate{{Type: "X509", Content: leaf.Raw}, {Type: "X509", Content: ca.cert.Raw}}
		return ks.SetPrivateKeyEntry("a", jks.PrivateKeyEntry{
			CreationTime: time.Now(), PrivateKey: secret, CertificateChain: chain,
		}, []byte("key-4711"))
	})
	write(trust, func(ks jks.KeyStore) error {
		return ks.SetTrustedCertificateEntry("ca", jks.TrustedCertificateEntry{
			CreationTime: time.Now(), Certificate: jks.Certificate{Type: "X509", Content: ca.cert.Raw},
		})
	})
	return key, trust
}

func TestMutualTLSWorksWithJKSAndPKCS12Stores(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	source := tlsStub(t, ca, true, "127.0.0.1")
	for _, typ := range []string{"JKS", "PKCS12"} {
		key, trust := writeJavaStores(t, ca, typ)
		with := func(more ...string) map[string]string {
			m := map[string]string{
				"bootstrap.servers": source.Address(), "security.protocol": "SSL",
				"ssl.keystore.type": typ, "ssl.keystore.location": key, "ssl.keystore.password": "store-4711",
				"ssl.truststore.type": typ, "ssl.truststore.location": trust, "ssl.truststore.password": "store-4711",
			}
			if typ == "JKS" {
				m["ssl.key.password"] = "key-4711"
			}
			for i := 0; i < len(more); i += 2 {
				m[more[i]] = more[i+1]
			}
			return m
		}
		t.Run(typ, func(t *testing.T) { require.NoError(t, tryConnect(t, with())) })
		for name, row := range map[string]struct {
			change  []string
			wantErr error
		}{
			"wrong key store password":   {[]string{"ssl.keystore.password", "wrong-0815"}, keystore.ErrPassword},
			"wrong trust store password": {[]string{"ssl.truststore.password", "wrong-0815"}, keystore.ErrPassword},
			"no such file":               {[]string{"ssl.keystore.location", "/does/not/exist"}, os.ErrNotExist},
		} {
			t.Run(typ+" "+name, func(t *testing.T) {
				err := tryConnect(t, with(row.change...))
				require.ErrorIs(t, err, row.wantErr)
				conn, ok := errors.AsType[*fetch.ConnectionError](err)
				require.True(t, ok)
				require.True(t, auth.IsFailure(conn), "an unusable store counts as an authentication failure")
				require.ErrorContains(t, err,
					"ssl."+map[bool]string{
						true: "truststore", false: "keystore",
					}[row.change[0] == "ssl.truststore.password"]+".location")
				for _, secret := range []string{"store-4711", "key-4711", "wrong-0815"} {
					require.NotContains(t, err.Error(), secret)
				}
			})
		}
	}
}

// authority is a certificate authority that issues PEM certificates for tests.
type authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pem  string
}

func newAuthority(t *testing.T) *authority {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	tmpl := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "test authority"}, IsCA: true,
		BasicConstraintsValid: true,
		NotBefore:             time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, &key.PublicKey, key)
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return &authority{cert, key, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))}
}

func (a *authority) issueCertificate(t *testing.T, names ...string) (key, chain string) {
	t.Helper()
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	tmpl := &x509.Certificate{
		SerialNumber: big.NewInt(2), NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}, DNSNames: names,
	}
	for _, n := range names {
		if ip := net.ParseIP(n); ip != nil {
			tmpl.IPAddresses = append(tmpl.IPAddresses, ip)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, a.cert, &k.PublicKey, a.key)
	require.NoError(t, err)
	pk, err := x509.MarshalPKCS8PrivateKey(k)
	require.NoError(t, err)
	return string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: pk})), string(pem.EncodeToMemory(&pem.Block{
		Type: "CERTIFICATE", Bytes: der,
	}))
}

func tlsStub(t *testing.T, ca *authority, clients bool, names ...string) *stub.Cluster {
	t.Helper()
	key, chain := ca.issueCertificate(t, names...)
	pair, err := tls.X509KeyPair([]byte(chain), []byte(key))
	require.NoError(t, err)
	settings := &tls.Config{Certificates: []tls.Certificate{pair}}
	if clients {
		settings.ClientAuth, settings.ClientCAs = tls.RequireAndVerifyClientCert, x509.NewCertPool()
		settings.ClientCAs.AddCert(ca.cert)
	}
	c, err := stub.Start(stub.Options{TLS: settings})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return c
}

func tryConnect(t *testing.T, configs map[string]string) error {
	t.Helper()
	cfg, err := fetch.ParseConfig(configs)
	require.NoError(t, err)
	s, err := fetch.NewSource(t.Context(), fetch.SourceConfig{
		Source: cfg, Mirror: "m", RequestTimeout: requestTimeout, Log: testkit.Logger(t, zap.DebugLevel),
	})
	require.NoError(t, err)
	defer s.Close()
	_, err = s.ClusterID(t.Context())
	return err
}

func TestTLSVerifiesCertificatesAndHostName(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	otherCA := newAuthority(t)
	right := tlsStub(t, ca, false, "127.0.0.1")
	misnamed := tlsStub(t, ca, false, "other.example")
	mutual := tlsStub(t, ca, true, "127.0.0.1")
	key, chain := ca.issueCertificate(t, "client")
	with := func(c *stub.Cluster, trust string, more ...string) map[string]string {
		m := map[string]string{
			"bootstrap.servers": c.Address(), "security.protocol": "SSL", "ssl.truststore.type": "PEM",
			"ssl.truststore.certificates": trust,
		}
		for i := 0; i < len(more); i += 2 {
			m[more[i]] = more[i+1]
		}
		return m
	}
	keyConfigs := []string{"ssl.keystore.type", "PEM", "ssl.keystore.key", key, "ssl.keystore.certificate.chain", chain}
	for name, row := range map[string]struct {
		configs map[string]string
		ok      bool
	}{
		"trusted":                  {with(right, ca.pem), true},
		"unknown authority":        {with(right, otherCA.pem), false},
		"wrong host name":          {with(misnamed, ca.pem), false},
		"host name check disabled": {with(misnamed, ca.pem, "ssl.endpoint.identification.algorithm", ""), true},
		"CA is checked without host name": {
			with(misnamed, otherCA.pem, "ssl.endpoint.identification.algorithm", ""), false,
		},
		"client certificate":            {with(mutual, ca.pem, keyConfigs...), true},
		"client certificate is missing": {with(mutual, ca.pem), false},
		"older TLS only":                {with(right, ca.pem, "ssl.enabled.protocols", "TLSv1.2"), true},
	} {
		t.Run(name, func(t *testing.T) {
			err := tryConnect(t, row.configs)
			if row.ok {
				require.NoError(t, err)
				return
			}
			require.True(t, fetch.IsConnection(err), "%v", err)
			require.NotContains(t, err.Error(), "PRIVATE")
		})
	}
}

func TestTrustStoreIsReloaded(t *testing.T) {
	old := newAuthority(t)
	renewed := newAuthority(t)
	c := tlsStub(t, renewed, false, "127.0.0.1")
	file := filepath.Join(t.TempDir(), "trust.pem")
	cfg, err := fetch.ParseConfig(map[string]string{
		"bootstrap.servers": c.Address(), "security.protocol": "SSL", "ssl.truststore.type": "PEM",
		"ssl.truststore.location": file,
	})
	require.NoError(t, err)
	s, err := fetch.NewSource(t.Context(), fetch.SourceConfig{
		Source: cfg, Mirror: "m", RequestTimeout: requestTimeout, Log: testkit.Logger(t, zap.DebugLevel),
	})
	require.NoError(t, err)
	defer s.Close()
	_, err = s.ClusterID(t.Context())
	require.ErrorContains(t, err, file)
	require.NoError(t, os.WriteFile(file, []byte(old.pem), 0o600))
	_, err = s.ClusterID(t.Context())
	require.Error(t, err)
	require.NoError(t, os.WriteFile(file, []byte(renewed.pem), 0o600))
	_, err = s.ClusterID(t.Context())
	require.NoError(t, err)
}
