package cli

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"software.sslmate.com/src/go-pkcs12"

	"kagami/client"
	"kagami/internal/network"
	"kagami/test/kafka/pki"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// adminFiles holds the CAs and PEM files for testing the admin server's TLS.
type adminFiles struct {
	ca, untrustedCA                   pki.Authority
	dir, node, caFile, ops, untrusted string
}

func newAdminFiles(t *testing.T) adminFiles {
	t.Helper()
	f := adminFiles{ca: pki.NewAuthority(t), untrustedCA: pki.NewAuthority(t), dir: t.TempDir()}
	put := func(name string, content []byte) string {
		path := filepath.Join(f.dir, name)
		pki.Put(t, path, content)
		return path
	}
	inADay := time.Now().Add(20 * time.Hour)
	f.caFile = put("ca.pem", f.ca.CA())
	f.node = put("node.pem", f.ca.Issue(t, "node", inADay).PEM(t))
	f.ops = put("ops.pem", f.ca.Issue(t, "ops", inADay).PEM(t))
	f.untrusted = put("not.pem", f.untrustedCA.Issue(t, "not", inADay).PEM(t))
	return f
}

// kagami query connects with a CA file, a client certificate and credentials. If one is missing,
// the error names the flag. Health probes need no certificate or credentials.
func TestQueryOverTLSConnectsOrNamesMissingFlag(t *testing.T) {
	t.Parallel()
	f := newAdminFiles(t)
	n := nodetest.Start(t, t.TempDir(), "kagami.admin.security.protocol=SSL", "ssl.keystore.type=PEM",
		"ssl.keystore.location=/not/this/one", "kagami.admin.ssl.keystore.location="+f.node,
		"kagami.admin.ssl.client.auth=required", "kagami.admin.ssl.truststore.type=PEM",
		"kagami.admin.ssl.truststore.location="+f.caFile,
		"kagami.admin.user=ops", "kagami.admin.password=ops-4711")
	credentials := nodetest.WriteFile(t, filepath.Join(f.dir, "login"), "ops:ops-4711\n")
	wrong := nodetest.WriteFile(t, filepath.Join(f.dir, "wrong"), "ops:wrong-0815\n")
	at := n.Admin.Addr()
	require.Equal(t, "https://"+at, n.AdminURL())
	for _, tc := range []struct {
		name string
		args []string
		want string // substring of the error; empty for success
	}{
		{
			"all options", []string{
				"--admin", "https://" + at, "--ca", f.caFile, "--certificate", f.ops, "--credentials", credentials,
			}, "",
		},
		{
			"a CA file implies https", []string{
				"--admin", at, "--ca", f.caFile, "--certificate", f.ops, "--key", f.ops, "--credentials", credentials,
			}, "",
		},
		{"no TLS", []string{"--admin", at, "--credentials", credentials}, "requires https: use --admin https://"},
		{
			"no CA", []string{"--admin", "https://" + at, "--certificate", f.ops, "--credentials", credentials},
			"use --ca FILE",
		},
		{
			"another CA", []string{
				"--admin", "https://" + at, "--ca", f.untrusted, "--certificate", f.ops, "--credentials", credentials,
			}, "not signed by a CA in --ca",
		},
		{
			"no certificate", []string{"--admin", "https://" + at, "--ca", f.caFile, "--credentials", credentials},
			"use --certificate FILE",
		},
		{
			"untrusted certificate", []string{
				"--admin", "https://" + at, "--ca", f.caFile, "--certificate", f.untrusted,
				"--credentials", credentials,
			}, "tls:",
		},
		{
			"no credentials", []string{"--admin", "https://" + at, "--ca", f.caFile, "--certificate", f.ops},
			"use --credentials FILE",
		},
		{
			"wrong credentials", []string{
				"--admin", "https://" + at, "--ca", f.caFile, "--certificate", f.ops, "--credentials", wrong,
			}, "401 Unauthorized: the user or password in --credentials is wrong",
		},
		{"CA file with http", []string{"--admin", "http://" + at, "--ca", f.caFile}, "require https://"},
		{
			"key without certificate", []string{"--admin", "https://" + at, "--ca", f.caFile, "--key", f.ops},
			"require --certificate",
		},
		{"no such scheme", []string{"--admin", "ftp://" + at}, "neither host:port"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			code, out, errs := runKagami(t, append([]string{"query", "nodes"}, tc.args...)...)
			require.NotContains(t, out+errs, "-4711")
			require.NotContains(t, out+errs, "-0815")
			if tc.want == "" {
				require.Equal(t, exitOK, code, errs)
				require.Contains(t, out, "CONTROLLER")
				return
			}
			require.Equal(t, exitFailed, code)
			require.Contains(t, errs, tc.want)
		})
	}
	probe := &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: certPool(f.ca)},
	}}
	for path, want := range map[string]int{
		"/healthz": http.StatusOK, "/readyz": http.StatusOK, "/healthz/mirrors": http.StatusForbidden,
		"/metrics": http.StatusForbidden, "/": http.StatusForbidden, "/loglevel": http.StatusForbidden,
	} {
		resp, err := probe.Get("https://" + at + path)
		require.NoError(t, err, path)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, want, resp.StatusCode, path)
	}
}

func certPool(a pki.Authority) *x509.CertPool {
	p := x509.NewCertPool()
	p.AddCert(a.Cert)
	return p
}

// The admin server reloads a changed key store or trust store without a restart. It keeps the
// previous certificate while the file is incomplete or missing.
func TestAdminServerReloadsReplacedCertificates(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		f := newAdminFiles(t)
		store := filepath.Join(f.dir, "node.p12")
		asPKCS12 := func(name string) []byte {
			p := f.ca.Issue(t, name, time.Now().Add(time.Hour))
			b, err := pkcs12.Modern.Encode(p.Key, p.Cert, nil, "storepass")
			require.NoError(t, err)
			return b
		}
		pki.Put(t, store, asPKCS12("first"))
		n := nodetest.Start(t, t.TempDir(), "kagami.admin.security.protocol=SSL",
			"kagami.admin.ssl.keystore.type=PKCS12", "kagami.admin.ssl.keystore.location="+store,
			"kagami.admin.ssl.keystore.password=storepass",
			"kagami.admin.ssl.enabled.protocols=TLSv1.2", "kagami.admin.ssl.client.auth=requested",
			"kagami.admin.ssl.truststore.type=PEM", "kagami.admin.ssl.truststore.location="+f.caFile)
		serverName := func(with string) (string, error) {
			c := &tls.Config{RootCAs: certPool(f.ca)}
			if with != "" {
				pair, err := tls.LoadX509KeyPair(with, with)
				require.NoError(t, err)
				c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
					return &pair, nil
				}
			}
			client := &http.Client{Transport: &http.Transport{
				DialContext: network.Dial, DisableKeepAlives: true, TLSClientConfig: c,
			}}
			resp, err := client.Get("https://" + n.Admin.Addr() + "/healthz")
			if err != nil {
				return "", err
			}
			require.NoError(t, resp.Body.Close())
			require.Equal(t, uint16(tls.VersionTLS12), resp.TLS.Version)
			return resp.TLS.PeerCertificates[0].Subject.CommonName, nil
		}
		is := func(want, with string) {
			t.Helper()
			got, err := serverName(with)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}
		is("first", "")
		next := asPKCS12("second")
		require.NoError(t, os.WriteFile(store, next[:len(next)/2], 0o600))
		is("first", "")
		require.NoError(t, os.WriteFile(store, next, 0o600))
		is("second", "")
		require.NoError(t, os.Remove(store))
		is("second", "")
		pki.Put(t, store, asPKCS12("third"))
		is("third", f.ops)
		_, err := serverName(f.untrusted)
		require.Error(t, err)
		pki.Put(t, f.caFile, f.untrustedCA.CA())
		is("third", f.untrusted)
		_, err = serverName(f.ops)
		require.Error(t, err)
	})
}

// Password-protected private keys, inline or in files, work for listeners, the admin server,
// kagami query and mirrors.
func TestEncryptedPrivateKeysWorkForServersAndClients(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		f := newAdminFiles(t)
		key, chain := f.ca.Issue(t, "node", time.Now().Add(time.Hour)).EncryptedPEM(t, "key-4711")
		both := nodetest.WriteFile(t, filepath.Join(f.dir, "encrypted.pem"), string(chain)+string(key))
		n := nodetest.Start(t, t.TempDir(), "listeners=PLAINTEXT://127.0.0.1:0,TEXT://127.0.0.1:0,FILE://127.0.0.1:0",
			"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,TEXT:SSL,FILE:SSL",
			"ssl.keystore.type=PEM", "ssl.key.password=key-4711", "ssl.truststore.type=PEM",
			"ssl.truststore.location="+f.caFile, "ssl.client.auth=required",
			"listener.name.text.ssl.keystore.key="+string(key), "listener.name.text.ssl.keystore.certificate.chain="+
				string(chain), "listener.name.file.ssl.keystore.location="+both,
			"kagami.admin.security.protocol=SSL", "kagami.admin.ssl.keystore.location="+both,
			"kagami.admin.ssl.client.auth=required")
		password := nodetest.WriteFile(t, filepath.Join(f.dir, "password"), "key-4711\n")
		code, out, errs := runKagami(t, "query", "nodes", "--admin", "https://"+n.Admin.Addr(), "--ca", f.caFile,
			"--certificate", both, "--key-password", password)
		require.Equal(t, exitOK, code, errs)
		require.Contains(t, out, "CONTROLLER")
		code, _, errs = runKagami(t, "query", "nodes", "--admin", "https://"+n.Admin.Addr(), "--ca", f.caFile,
			"--certificate", both)
		require.Equal(t, exitFailed, code)
		require.Contains(t, errs, "set ssl.key.password")

		dst := nodetest.Start(t, t.TempDir())
		mirrors, _, _ := nodetest.Connect(t, dst.Kafka())
		for i, listener := range []string{"TEXT", "FILE"} {
			name := "m" + listener
			settings := map[string]*string{
				"bootstrap.servers": new(n.Addr(listener)), "security.protocol": new("SSL"),
				"ssl.truststore.type": new("PEM"), "ssl.truststore.location": &f.caFile,
				"ssl.keystore.type": new("PEM"), "ssl.key.password": new("key-4711"),
			}
			if i == 0 {
				settings["ssl.keystore.key"] = new(string(key))
				settings["ssl.keystore.certificate.chain"] = new(string(chain))
			} else {
				settings["ssl.keystore.location"] = &both
			}
			require.NoError(t, mirrors.CreateClusterMirror(t.Context(), name, settings))
			testkit.Eventually(t, func() bool {
				all, err := mirrors.ListClusterMirrors(t.Context())
				i := slices.IndexFunc(all, func(m client.ListedMirror) bool { return m.Name == name })
				return err == nil && i >= 0 && all[i].SourceClusterID == n.ClusterID()
			}, listener)
		}
		wrong := map[string]*string{
			"bootstrap.servers": new(n.Addr("TEXT")), "security.protocol": new("SSL"), "ssl.keystore.type": new("PEM"),
			"ssl.key.password": new("wrong-0815"),
			"ssl.keystore.key": new(string(key)), "ssl.keystore.certificate.chain": new(string(chain)),
		}
		err := mirrors.CreateClusterMirror(t.Context(), "wrong", wrong)
		require.ErrorContains(t, err, "can't be opened with the password")
		require.NotContains(t, err.Error(), "-0815")
	})
}

func TestAdminHTTPAndHTTPSMismatchIsExplained(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		f := newAdminFiles(t)
		n := nodetest.Start(t, t.TempDir(), "kagami.admin.security.protocol=SSL", "ssl.keystore.type=PEM",
			"ssl.keystore.location="+f.node)
		resp, err := http.Get("http://" + n.Admin.Addr() + "/healthz")
		require.NoError(t, err)
		body, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, http.StatusBadRequest, resp.StatusCode)
		require.True(t, strings.Contains(string(body), "HTTP request to an HTTPS server"))
		code, _, errs := runKagami(t, "query", "nodes", "--admin", "https://"+n.Admin.Addr(), "--ca", f.caFile)
		require.Equal(t, exitOK, code, errs)
		plain := nodetest.Start(t, t.TempDir())
		code, _, errs = runKagami(t, "query", "nodes", "--admin", "https://"+plain.Admin.Addr(), "--ca", f.caFile)
		require.Equal(t, exitFailed, code)
		require.Contains(t, errs, "uses http, not https")
	})
}
