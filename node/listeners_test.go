package node_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509/pkix"
	"encoding/json"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// requireRejected requires that the node rejects a client, and does not leave it to time out.
func requireRejected(t *testing.T, cl *kgo.Client) {
	t.Helper()
	began := time.Now()
	require.Error(t, cl.Ping(t.Context()))
	require.Less(t, time.Since(began), 5*time.Second)
}

// One node serves all security protocols at once. Each listener derives the right principal and
// advertises its own address.
func TestNodeServesAllSecurityProtocolsAtOnce(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := nodetest.NewAuthority(t)
		n := nodetest.Start(t, t.TempDir(), nodetest.AllListeners(t, a)...)
		ctx := t.Context()
		admin := scram.Auth{User: "admin", Pass: "admin-4711"}
		root := a.Issue(pkix.Name{CommonName: "ROOT", OrganizationalUnit: []string{"users"}})
		for _, tc := range []struct {
			name, listener string
			opts           []kgo.Opt
			allowed        bool
		}{
			{"anonymous over plaintext", "PLAINTEXT", nil, false},
			{"anonymous over TLS", "TLS", []kgo.Opt{testkit.TLS(a.ClientTLS(""))}, false},
			{"certificate with a mapping rule", "MUTUAL", []kgo.Opt{testkit.TLS(a.ClientTLS(root))}, true},
			{
				"certificate without a mapping rule", "MUTUAL",
				[]kgo.Opt{testkit.TLS(a.ClientTLS(a.Issue(pkix.Name{CommonName: "root"})))}, false,
			},
			{"PLAIN", "CLEAR", []kgo.Opt{nodetest.Plain("admin", "admin-4711")}, true},
			{"PLAIN, no super user", "CLEAR", []kgo.Opt{nodetest.Plain("alice", "alice-4711")}, false},
			{
				"PLAIN over TLS", "BOTH",
				[]kgo.Opt{nodetest.Plain("admin", "admin-4711"), testkit.TLS(a.ClientTLS(""))}, true,
			},
			{
				"SCRAM over TLS", "BOTH", []kgo.Opt{kgo.SASL(admin.AsSha512Mechanism()), testkit.TLS(a.ClientTLS(""))},
				true,
			},
		} {
			t.Log(tc.name)
			cl := nodetest.Dial(t, n.Addr(tc.listener), tc.opts...)
			adm := kadm.NewClient(cl)
			meta, err := adm.BrokerMetadata(ctx)
			require.NoError(t, err)
			require.Len(t, meta.Brokers, 1)
			host, port, err := net.SplitHostPort(n.Addr(tc.listener))
			require.NoError(t, err)
			require.Equal(t, host, meta.Brokers[0].Host)
			require.Equal(t, port, fmt.Sprint(meta.Brokers[0].Port))
			_, err = adm.CreateTopic(ctx, 1, 1, nil, strings.Map(func(r rune) rune {
				if strings.ContainsRune(" ,", r) {
					return '-'
				}
				return r
			}, tc.name))
			if tc.allowed {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, kerr.TopicAuthorizationFailed)
			}
		}
		for _, tc := range []struct {
			name, listener string
			opts           []kgo.Opt
		}{
			{"a wrong password", "CLEAR", []kgo.Opt{nodetest.Plain("admin", "wrong-0815")}},
			{"an unknown user", "CLEAR", []kgo.Opt{nodetest.Plain("nobody", "admin-4711")}},
			{
				"SCRAM, a wrong password", "CLEAR",
				[]kgo.Opt{kgo.SASL(scram.Auth{User: "admin", Pass: "wrong-0815"}.AsSha512Mechanism())},
			},
			{
				"SCRAM, an unknown user", "CLEAR",
				[]kgo.Opt{kgo.SASL(scram.Auth{User: "nobody", Pass: "wrong-0815"}.AsSha512Mechanism())},
			},
			{"SCRAM, no credential for the mechanism", "CLEAR", []kgo.Opt{kgo.SASL(admin.AsSha256Mechanism())}},
			{
				"SCRAM, a delegation token", "CLEAR", []kgo.Opt{
					kgo.SASL(scram.Auth{User: "admin", Pass: "admin-4711", IsToken: true}.AsSha512Mechanism()),
				},
			},
			{"a mechanism that isn't offered", "CLEAR", []kgo.Opt{kgo.SASL(oauth.Auth{Token: "t"}.AsMechanism())}},
			{"missing SASL", "CLEAR", nil},
			{"missing TLS", "BOTH", []kgo.Opt{nodetest.Plain("admin", "admin-4711")}},
			{"missing client certificate", "MUTUAL", []kgo.Opt{testkit.TLS(a.ClientTLS(""))}},
			{
				"a certificate of another authority", "MUTUAL",
				[]kgo.Opt{testkit.TLS(a.ClientTLS(nodetest.NewAuthority(t).Issue(pkix.Name{CommonName: "root"})))},
			},
		} {
			t.Log("rejects", tc.name)
			cl := nodetest.Dial(t, n.Addr(tc.listener), tc.opts...)
			requireRejected(t, cl)
		}
	})
}

// Listeners reload changed certificate files without a restart and ignore invalid ones.
func TestListenerReloadsCertificates(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := nodetest.NewAuthority(t)
		b := nodetest.NewAuthority(t)
		dir := t.TempDir()
		pair := filepath.Join(dir, "node.pem")
		trust := filepath.Join(dir, "ca.pem")
		nodetest.WriteFile(t, pair, a.Issue(pkix.Name{CommonName: "node"}))
		nodetest.WriteFile(t, trust, a.PEM())
		n := nodetest.Start(t, t.TempDir(), "listeners=PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0",
			"listener.name.ssl.ssl.client.auth=required",
			"listener.name.ssl.ssl.keystore.type=PEM", "listener.name.ssl.ssl.keystore.location="+pair,
			"listener.name.ssl.ssl.truststore.type=PEM", "listener.name.ssl.ssl.truststore.location="+trust)
		user := a.Issue(pkix.Name{CommonName: "user"})
		ping := func(c *tls.Config) error {
			return nodetest.Dial(t, n.Addr("SSL"), testkit.TLS(c)).Ping(t.Context())
		}
		require.NoError(t, ping(a.ClientTLS(user)))
		nodetest.WriteFile(t, pair, "half of a key")
		require.NoError(t, ping(a.ClientTLS(user)), "an invalid file keeps the old certificate")
		nodetest.WriteFile(t, pair, b.Issue(pkix.Name{CommonName: "node"}))
		require.Error(t, ping(a.ClientTLS(user)), "the new certificate has a different CA")
		require.NoError(t, ping(b.ClientTLS(user)))
		nodetest.WriteFile(t, trust, b.PEM()+"\n")
		require.Error(t, ping(b.ClientTLS(user)), "client certificates from the old CA are rejected")
		require.NoError(t, ping(b.ClientTLS(b.Issue(pkix.Name{CommonName: "user"}))))
	})
}

func TestOAuthBearerTokensAreValidatedAgainstJWKS(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		require.NoError(t, err)
		other, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		require.NoError(t, err)
		keys, err := json.Marshal(jose.JSONWebKeySet{
			Keys: []jose.JSONWebKey{{Key: key.Public(), KeyID: "k1", Algorithm: "ES256", Use: "sig"}},
		})
		require.NoError(t, err)
		file := nodetest.WriteFile(t, filepath.Join(t.TempDir(), "jwks.json"), string(keys))
		n := nodetest.Start(t, t.TempDir(), "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
			"sasl.enabled.mechanisms=OAUTHBEARER",
			"sasl.oauthbearer.jwks.endpoint.url=file://"+file, "sasl.oauthbearer.expected.audience=kagami,other",
			"sasl.oauthbearer.expected.issuer=https://issuer",
			nodetest.EnableACLs, "super.users=User:svc")
		sign := func(k *ecdsa.PrivateKey, id string, c jwt.Claims) string {
			s, err := jose.NewSigner(jose.SigningKey{
				Algorithm: jose.ES256, Key: jose.JSONWebKey{Key: k, KeyID: id},
			}, nil)
			require.NoError(t, err)
			text, err := jwt.Signed(s).Claims(c).Serialize()
			require.NoError(t, err)
			return text
		}
		now := time.Now()
		good := jwt.Claims{
			Subject: "svc", Issuer: "https://issuer", Audience: jwt.Audience{"kagami"},
			Expiry: jwt.NewNumericDate(now.Add(time.Hour)), IssuedAt: jwt.NewNumericDate(now),
		}
		with := func(f func(*jwt.Claims)) jwt.Claims {
			c := good
			f(&c)
			return c
		}
		for name, tc := range map[string]struct {
			token string
			ok    bool
		}{
			"good":      {sign(key, "k1", good), true},
			"no key id": {sign(key, "", good), true},
			"within skew": {
				sign(key, "k1", with(func(c *jwt.Claims) { c.Expiry = jwt.NewNumericDate(now.Add(-2 * time.Second)) })),
				true,
			},
			"another key": {sign(other, "k1", good), false},
			"unknown id":  {sign(key, "k2", good), false},
			"over": {
				sign(key, "k1", with(func(c *jwt.Claims) { c.Expiry = jwt.NewNumericDate(now.Add(-time.Hour)) })),
				false,
			},
			"no expiry":      {sign(key, "k1", with(func(c *jwt.Claims) { c.Expiry = nil })), false},
			"no user":        {sign(key, "k1", with(func(c *jwt.Claims) { c.Subject = "" })), false},
			"other issuer":   {sign(key, "k1", with(func(c *jwt.Claims) { c.Issuer = "https://else" })), false},
			"other audience": {sign(key, "k1", with(func(c *jwt.Claims) { c.Audience = jwt.Audience{"else"} })), false},
			"not signed":     {"eyJhbGciOiJub25lIn0.eyJzdWIiOiJzdmMifQ.", false},
			"no token":       {"x", false},
		} {
			t.Log(name)
			cl := nodetest.Dial(t, n.Addr("SASL_PLAINTEXT"), kgo.SASL(oauth.Auth{Token: tc.token}.AsMechanism()))
			_, err := kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), cl)
			if tc.ok {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, kerr.SaslAuthenticationFailed)
			}
		}
	})
}

// SCRAM credentials can be created, described and deleted. The bootstrap user is created only
// once.
func TestScramUsersCanBeCreatedDescribedAndDeleted(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		set := []string{
			"listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0",
			"sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512",
			"kagami.bootstrap.scram=SCRAM-SHA-256=[name=admin,password=first-4711]",
		}
		n := nodetest.Start(t, dir, set...)
		as := func(user, password string, m func(scram.Auth) sasl.Mechanism) *kgo.Client {
			return nodetest.Dial(t, n.Addr("SASL_PLAINTEXT"), kgo.SASL(m(scram.Auth{User: user, Pass: password})))
		}
		sha256 := func(a scram.Auth) sasl.Mechanism { return a.AsSha256Mechanism() }
		sha512 := func(a scram.Auth) sasl.Mechanism { return a.AsSha512Mechanism() }
		adm := kadm.NewClient(as("admin", "first-4711", sha256))
		_, err := adm.AlterUserSCRAMs(t.Context(), nil,
			[]kadm.UpsertSCRAM{{User: "bob", Mechanism: kadm.ScramSha512, Iterations: 8192, Password: "bob-4711"}})
		require.NoError(t, err)
		require.NoError(t, as("bob", "bob-4711", sha512).Ping(t.Context()))
		require.Error(t, as("bob", "bob-4712", sha512).Ping(t.Context()))
		described, err := adm.DescribeUserSCRAMs(t.Context())
		require.NoError(t, err)
		require.Equal(t, []kadm.CredInfo{{Mechanism: kadm.ScramSha512, Iterations: 8192}}, described["bob"].CredInfos)
		require.Equal(t, []kadm.CredInfo{{Mechanism: kadm.ScramSha256, Iterations: 4096}}, described["admin"].CredInfos)
		_, err = adm.AlterUserSCRAMs(t.Context(), []kadm.DeleteSCRAM{{User: "admin", Mechanism: kadm.ScramSha256}}, nil)
		require.NoError(t, err)
		require.Error(t, as("admin", "first-4711", sha256).Ping(t.Context()))
		nodetest.Stop(t, n)
		n = nodetest.Start(t, dir, set...)
		require.NoError(t, as("bob", "bob-4711", sha512).Ping(t.Context()), "credentials are durable")
		require.Error(t, as("admin", "first-4711", sha256).Ping(t.Context()),
			"the bootstrap user is not recreated while other users exist")
	})
}

// Client authentication, TLS versions and cipher suites can be configured per listener.
func TestTLSSettingsApplyPerListener(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := nodetest.NewAuthority(t)
		dir := t.TempDir()
		pair := nodetest.WriteFile(t, filepath.Join(dir, "node.pem"), a.Issue(pkix.Name{CommonName: "node"}))
		trust := nodetest.WriteFile(t, filepath.Join(dir, "ca.pem"), a.PEM())
		const suite = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"
		n := nodetest.Start(
			t,
			t.TempDir(),
			"listeners=PLAINTEXT://127.0.0.1:0,WANTED://[::1]:0,SUITE://127.0.0.1:0,NEWEST://127.0.0.1:0,OLDER://127.0.0.1:0,USERS://127.0.0.1:0,BOTH://127.0.0.1:0",
			"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,WANTED:SSL,SUITE:SSL,NEWEST:SSL,OLDER:SSL,USERS:SASL_SSL,BOTH:SASL_SSL",
			"ssl.keystore.type=PEM",
			"ssl.keystore.location="+pair,
			"ssl.truststore.type=PEM",
			"ssl.truststore.location="+trust,
			"ssl.client.auth=required", // SASL_SSL listeners ignore this unprefixed key
			"listener.name.wanted.ssl.client.auth=requested",
			"listener.name.wanted.ssl.principal.mapping.rules=RULE:^CN=([^,]+).*$/$1/",
			"listener.name.suite.ssl.cipher.suites="+suite,
			"listener.name.newest.ssl.enabled.protocols=TLSv1.3",
			"listener.name.older.ssl.protocol=TLSv1.2",
			"listener.name.both.ssl.client.auth=required",
			"sasl.enabled.mechanisms=PLAIN",
			"listener.name.users.plain.sasl.jaas.config="+nodetest.PlainUsers,
			"listener.name.both.plain.sasl.jaas.config="+nodetest.PlainUsers,
			nodetest.EnableACLs,
			"super.users=User:admin",
		)
		known := a.Issue(pkix.Name{CommonName: "admin"})
		untrusted := nodetest.NewAuthority(t).Issue(pkix.Name{CommonName: "admin"})
		client := func(certificate string, change func(*tls.Config)) kgo.Opt {
			c := a.ClientTLS("")
			if certificate != "" {
				pair, err := tls.X509KeyPair([]byte(certificate), []byte(certificate))
				require.NoError(t, err)
				c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
					return &pair, nil
				}
			}
			if change != nil {
				change(c)
			}
			return testkit.TLS(c)
		}
		only := func(version uint16, suites ...uint16) func(*tls.Config) {
			return func(c *tls.Config) {
				c.MinVersion = version
				c.MaxVersion = version
				c.CipherSuites = suites
			}
		}
		const refused, anonymous, admin = 0, 1, 2
		for i, tc := range []struct {
			name, listener string
			opts           []kgo.Opt
			want           int
		}{
			{"requested, no certificate", "WANTED", []kgo.Opt{client("", nil)}, anonymous},
			{"requested, trusted certificate", "WANTED", []kgo.Opt{client(known, nil)}, admin},
			{"requested, untrusted certificate", "WANTED", []kgo.Opt{client(untrusted, nil)}, refused},
			{"required, no certificate", "NEWEST", []kgo.Opt{client("", nil)}, refused},
			{"required, untrusted certificate", "NEWEST", []kgo.Opt{client(untrusted, nil)}, refused},
			// Without a mapping rule the principal is CN=admin, which is not a super user.
			{"TLS 1.3", "NEWEST", []kgo.Opt{client(known, only(tls.VersionTLS13))}, anonymous},
			{"TLS 1.3 only", "NEWEST", []kgo.Opt{client(known, only(tls.VersionTLS12))}, refused},
			{"TLS 1.2 at most", "OLDER", []kgo.Opt{client(known, only(tls.VersionTLS13))}, refused},
			{"TLS 1.2", "OLDER", []kgo.Opt{client(known, only(tls.VersionTLS12))}, anonymous},
			{
				"enabled cipher suite", "SUITE", []kgo.Opt{
					client(known, only(tls.VersionTLS12, tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384)),
				}, anonymous,
			},
			{
				"disabled cipher suite", "SUITE", []kgo.Opt{
					client(known, only(tls.VersionTLS12, tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256)),
				}, refused,
			},
			{
				"TLS version without an enabled suite", "SUITE",
				[]kgo.Opt{client(known, only(tls.VersionTLS13))}, refused,
			},
			{"SASL, no certificate", "USERS", []kgo.Opt{client("", nil), nodetest.Plain("admin", "admin-4711")}, admin},
			{
				"SASL and an untrusted certificate", "BOTH",
				[]kgo.Opt{client(untrusted, nil), nodetest.Plain("admin", "admin-4711")}, refused,
			},
			{
				"SASL and no certificate", "BOTH",
				[]kgo.Opt{client("", nil), nodetest.Plain("admin", "admin-4711")}, refused,
			},
			{
				"the principal comes from SASL", "BOTH",
				[]kgo.Opt{client(known, nil), nodetest.Plain("alice", "alice-4711")}, anonymous,
			},
		} {
			t.Log(tc.name)
			cl := nodetest.Dial(t, n.Addr(tc.listener), tc.opts...)
			if tc.want == refused {
				requireRejected(t, cl)
				continue
			}
			require.NoError(t, cl.Ping(t.Context()))
			_, err := kadm.NewClient(cl).CreateTopic(t.Context(), 1, 1, nil, string(rune('a'+i)))
			if tc.want == admin {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, kerr.TopicAuthorizationFailed)
			}
		}
	})
}

func TestDelegationTokensRefused(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir(), "listeners=PLAINTEXT://127.0.0.1:0,USERS://127.0.0.1:0",
			"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,USERS:SASL_PLAINTEXT",
			"sasl.enabled.mechanisms=PLAIN", "listener.name.users.plain.sasl.jaas.config="+nodetest.PlainUsers)
		for listener, want := range map[string]*kerr.Error{
			"PLAINTEXT": kerr.DelegationTokenRequestNotAllowed, "USERS": kerr.DelegationTokenAuthDisabled,
		} {
			opts := []kgo.Opt{}
			if listener == "USERS" {
				opts = append(opts, nodetest.Plain("admin", "admin-4711"))
			}
			cl := nodetest.Dial(t, n.Addr(listener), opts...)
			for _, req := range []kmsg.Request{
				kmsg.NewPtrCreateDelegationTokenRequest(), kmsg.NewPtrRenewDelegationTokenRequest(),
				kmsg.NewPtrExpireDelegationTokenRequest(), kmsg.NewPtrDescribeDelegationTokenRequest(),
			} {
				resp, err := cl.Broker(1).Request(t.Context(), req)
				require.NoError(t, err, "%s %s", listener, kmsg.NameForKey(req.Key()))
				require.Equal(t, want.Code, errorCode(resp), "%s %s", listener, kmsg.NameForKey(req.Key()))
			}
		}
	})
}
