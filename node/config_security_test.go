package node

import (
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/internal/clock"
	"kagami/internal/security/secrets"
	"kagami/test/kafka/pki"
)

// hosts maps host names and addresses to whether a listener bound to them is reachable from the
// network.
var hosts = map[string]bool{
	"": true, "0.0.0.0": true, "::": true, "0:0:0:0:0:0:0:0": true, "10.0.0.1": true, "192.168.1.2": true,
	"fe80::1": true, "2001:db8::1": true, "::ffff:10.0.0.1": true,
	"node1": true, "node1.example.com": true, "localhost.example.com": true,
	"localhost": false, "127.0.0.1": false, "127.4.5.6": false, "::1": false, "::ffff:127.0.0.1": false,
}

// An admin or inter-node listener that is reachable from the network must have TLS and
// authentication. The error names the setting that waives the requirement. Kafka listeners are
// exempt, because the operator chooses their protocol explicitly.
func TestUnprotectedListenersAreRejected(t *testing.T) {
	keyStore, trustStore := pemStores(t)
	adminTLS := []string{
		"kagami.admin.security.protocol=SSL", "kagami.admin.ssl.keystore.type=PEM",
		"kagami.admin.ssl.keystore.location=" + keyStore,
	}
	adminPassword := []string{"kagami.admin.user=ops", "kagami.admin.password=ops-4711"}
	adminCert := []string{
		"kagami.admin.ssl.client.auth=required", "kagami.admin.ssl.truststore.type=PEM",
		"kagami.admin.ssl.truststore.location=" + trustStore,
	}
	clusterTLS := []string{"cluster.tls.certificate.file=c", "cluster.tls.key.file=k", "cluster.tls.ca.file=ca"}
	clusterPassword := []string{"cluster.user=u", "cluster.password=p"}
	for _, tc := range []struct {
		name, listener string // listener is the start of a setting, to which the test appends host:port
		set            [][]string
		wantErrors     []string // substrings of the error for a non-loopback host; nil if the config is valid
	}{
		{
			"admin", "kagami.admin.listen=", nil,
			[]string{"kagami.admin.allow.clear=true", "kagami.admin.allow.anonymous=true"},
		},
		{
			"admin with pprof", "kagami.admin.listen=", [][]string{{"kagami.pprof.enable=true"}},
			[]string{"kagami.admin.allow.clear=true", "kagami.admin.allow.anonymous=true"},
		},
		{
			"admin with a password", "kagami.admin.listen=", [][]string{adminPassword},
			[]string{"kagami.admin.allow.clear=true"},
		},
		{"admin with TLS", "kagami.admin.listen=", [][]string{adminTLS}, []string{"kagami.admin.allow.anonymous=true"}},
		{"admin with TLS and a password", "kagami.admin.listen=", [][]string{adminTLS, adminPassword}, nil},
		{"admin with TLS and certificates", "kagami.admin.listen=", [][]string{adminTLS, adminCert}, nil},
		{
			"admin with both waivers", "kagami.admin.listen=",
			[][]string{{"kagami.admin.allow.clear=true", "kagami.admin.allow.anonymous=true"}}, nil,
		},
		{"nodes", "cluster.listen=", nil, []string{"cluster.allow.clear=true", "neither TLS nor credentials"}},
		{"nodes with a password", "cluster.listen=", [][]string{clusterPassword}, []string{"cluster.allow.clear=true"}},
		{
			"nodes with the TLS waiver only", "cluster.listen=", [][]string{{"cluster.allow.clear=true"}},
			[]string{"neither TLS nor credentials"},
		},
		{"nodes with TLS", "cluster.listen=", [][]string{clusterTLS}, nil},
		{
			"nodes with a password and the TLS waiver", "cluster.listen=",
			[][]string{clusterPassword, {"cluster.allow.clear=true"}}, nil,
		},
		{"clients", "listeners=PLAINTEXT://", [][]string{{"advertised.listeners=PLAINTEXT://node1:9094"}}, nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			for host, reachable := range hosts {
				set := []string{"log.dirs=/data", tc.listener + net.JoinHostPort(host, "7001")}
				if tc.listener == "cluster.listen=" {
					if host == "" {
						continue // cluster.listen requires a host
					}
					set = append(set, "node.id=1", "cluster.peers=2@127.0.0.1:7002,3@127.0.0.1:7003")
				}
				for _, more := range tc.set {
					set = append(set, more...)
				}
				_, err := LoadConfig("", set)
				if !reachable || tc.wantErrors == nil {
					require.NoError(t, err, "%q", host)
					continue
				}
				require.ErrorIs(t, err, ErrConfigValue, "%q", host)
				for _, name := range tc.wantErrors {
					require.ErrorContains(t, err, name, "%q", host)
				}
			}
		})
	}
}

func TestUnprotectedListenersAreLogged(t *testing.T) {
	for host, reachable := range hosts {
		core, logs := observer.New(zap.WarnLevel)
		s, err := LoadConfig("", []string{
			"log.dirs=/data", "listeners=PLAINTEXT://" + net.JoinHostPort(host, "7001"),
			"advertised.listeners=PLAINTEXT://node1:9094",
			"kagami.admin.listen=" + net.JoinHostPort(host, "7002"), "kagami.admin.allow.clear=true",
			"kagami.admin.allow.anonymous=true",
		})
		require.NoError(t, err)
		n := &Node{cfg: s, log: zap.New(core), clock: clock.Wall{}}
		n.warnUnprotected()
		want := 0
		if reachable {
			want = 3
		}
		require.Equal(t, want, logs.Len(), "%q: %v", host, logs.All())
	}
}

func TestInvalidAdminTLSSettingsAreRejected(t *testing.T) {
	keyStore, _ := pemStores(t)
	for name, tc := range map[string]struct {
		set  []string
		want string
	}{
		"keys without TLS": {
			[]string{"kagami.admin.ssl.keystore.location=" + keyStore}, "set kagami.admin.security.protocol=SSL",
		},
		"no key": {[]string{"kagami.admin.security.protocol=SSL"}, "ssl.keystore.location"},
		"wrong key store type": {
			[]string{
				"kagami.admin.security.protocol=SSL", "ssl.keystore.location=" + keyStore,
				"kagami.admin.ssl.keystore.type=JKS",
			}, "set the type of the store to PEM",
		},
		"client certificates without a trust store": {
			[]string{
				"kagami.admin.security.protocol=SSL", "ssl.keystore.type=PEM", "ssl.keystore.location=" + keyStore,
				"kagami.admin.ssl.client.auth=required",
			}, "needs kagami.admin.ssl.truststore.location",
		},
		"no such protocol": {
			[]string{"kagami.admin.security.protocol=SASL_SSL"}, "kagami.admin.security.protocol",
		},
		"bad value": {
			[]string{"kagami.admin.security.protocol=SSL", "kagami.admin.ssl.client.auth=maybe"},
			"kagami.admin.ssl.client.auth",
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := LoadConfig("", append([]string{"log.dirs=/data"}, tc.set...))
			require.ErrorIs(t, err, ErrConfigValue)
			require.ErrorContains(t, err, tc.want)
		})
	}
	_, err := LoadConfig("", []string{
		"log.dirs=/data", "kagami.admin.security.protocol=SSL", "ssl.keystore.type=PEM",
		"ssl.keystore.location=" + keyStore, "kagami.admin.ssl.principal.mapping.rules=DEFAULT",
	})
	require.ErrorContains(t, err, `unknown cluster or security setting "kagami.admin.ssl.principal.mapping.rules"`)
}

func TestInvalidKeyFileIsReportedWithoutItsKeys(t *testing.T) {
	key, err := secrets.NewKey()
	require.NoError(t, err)
	bad := tempFile(t, []byte(key+"x\n"))
	_, err = LoadConfig("", []string{"kagami.secrets.key.file=" + bad})
	require.ErrorContains(t, err, "line 1")
	require.NotContains(t, err.Error(), key)
}

// tempFile writes content to a new file with mode 0600 and returns its path.
func tempFile(t *testing.T, content []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(path, content, 0o600))
	return path
}

// pemStores returns the paths of a PEM key store and of a trust store with its CA.
func pemStores(t *testing.T) (keyStore, trustStore string) {
	t.Helper()
	ca := pki.NewAuthority(t)
	return tempFile(t, ca.Issue(t, "node", time.Now().Add(time.Hour)).PEM(t)), tempFile(t, ca.CA())
}
