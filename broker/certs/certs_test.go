package certs

import (
	"crypto/tls"
	"crypto/x509/pkix"
	"encoding/asn1"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/internal/security/keystore"
	"kagami/test/kafka/pki"
)

func TestTLSSettingsAreValidatedAndApplied(t *testing.T) {
	p := pki.SelfSigned(t, pkix.Name{CommonName: "node"})
	key := keystore.Store{Type: "PEM", Key: string(p.PEM(t)), Chain: string(p.PEM(t))}
	s, err := NewServer(Settings{
		Protocols: []string{"TLSv1.2"}, Ciphers: []string{"TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"},
		ClientAuth: "requested", Key: key,
	}, zap.NewNop())
	require.NoError(t, err)
	c, err := s.Config().GetConfigForClient(nil)
	require.NoError(t, err)
	require.Equal(t, uint16(tls.VersionTLS12), c.MaxVersion)
	require.Equal(t, []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256}, c.CipherSuites)
	require.Equal(t, tls.VerifyClientCertIfGiven, c.ClientAuth)
	_, err = NewServer(Settings{
		Protocols: []string{"SSLv3"}, Ciphers: []string{"RC4"}, ClientAuth: "maybe",
	}, zap.NewNop())
	for _, what := range []string{"SSLv3", "RC4", "maybe", "ssl.keystore.location"} {
		require.ErrorContains(t, err, what)
	}
}

func TestConflictingStoreSettingsAreRejected(t *testing.T) {
	p := pki.SelfSigned(t, pkix.Name{CommonName: "node"})
	text := string(p.PEM(t))
	good := keystore.Store{Type: "PEM", Key: text, Chain: text}
	for name, tc := range map[string]struct {
		key, trust keystore.Store
		want       string
	}{
		"key store both as file and inline": {
			key: keystore.Store{Type: "PEM", File: "/x", Key: text, Chain: text}, want: "ssl.keystore.key",
		},
		"inline key store of type JKS": {
			key: keystore.Store{Type: "JKS", Key: text, Chain: text}, want: "ssl.keystore.type",
		},
		"key without chain": {
			key: keystore.Store{Type: "PEM", Key: text}, want: "ssl.keystore.certificate.chain",
		},
		"PEM with a password": {
			key: keystore.Store{Type: "PEM", File: "/x", Password: "s3cret"}, want: "ssl.keystore.password",
		},
		"trust store both as file and inline": {
			key: good, trust: keystore.Store{Type: "PEM", File: "/x", Chain: text}, want: "ssl.truststore.certificates",
		},
		"inline trust store of type JKS": {
			key: good, trust: keystore.Store{Type: "JKS", Chain: text}, want: "ssl.truststore.type",
		},
		"trust PEM's password": {
			key: good, trust: keystore.Store{Type: "PEM", File: "/x", Password: "s3cret"},
			want: "ssl.truststore.password",
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := NewServer(Settings{Key: tc.key, Trust: tc.trust}, zap.NewNop())
			require.ErrorContains(t, err, tc.want)
			require.NotContains(t, err.Error(), "s3cret")
		})
	}
}

// The expected values come from Kafka's SslPrincipalMapper.
func TestPrincipalMappingRulesMatchKafka(t *testing.T) {
	const dn = "CN=Duke,OU=ServiceUsers,O=Unknown,C=US"
	for rules, want := range map[string]string{
		"":                                      dn,
		"DEFAULT":                               dn,
		`RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/`: "Duke",
		`RULE:^CN=(.*?),OU=ServiceUsers.*$/$1@$2/L`:                               "duke@$2",
		`RULE:^cn=(.*?),ou=(.*?),.*$/$1@$2/L, RULE:^CN=(.*?),OU=(.*?),.*/$2-$1/U`: "SERVICEUSERS-DUKE",
		// The pattern must match the entire subject.
		`RULE:CN=Duke/x/, DEFAULT`:                           dn,
		`RULE:^.*[Cc][Nn]=([a-zA-Z0-9.]*).*$/$1/L , DEFAULT`: "duke",
		// The lazy group matches nothing, so only "CN=" is replaced.
		`RULE:CN=(.*?)/$1/`:                "Duke,OU=ServiceUsers,O=Unknown,C=US",
		`RULE:^CN=(.*),OU=.*$/$0!/`:        dn + "!",
		`RULE:.*CN=(\w+),(.*)/$12\/$9\$1/`: "Duke2/$9$1",
	} {
		r, err := ParseRules(rules)
		require.NoError(t, err, rules)
		got, err := r.Name(dn)
		require.NoError(t, err, rules)
		require.Equal(t, want, got, rules)
	}
	r, err := ParseRules("RULE:^CN=(x)$/$1/")
	require.NoError(t, err)
	_, err = r.Name(dn)
	require.ErrorIs(t, err, ErrNoRule)
	for _, bad := range []string{"default", "RULE:a/b", "RULE:(/b/", "RULE:a/b/X", "RULE:a/b/L RULE:c/d/"} {
		_, err := ParseRules(bad)
		require.Error(t, err, bad)
	}
}

// The expected value is the output of Java's X500Principal.getName.
func TestSubjectIsFormattedAsInJava(t *testing.T) {
	p := pki.SelfSigned(t, pkix.Name{
		CommonName: "a, b", Organization: []string{`#Org "x"`}, OrganizationalUnit: []string{"u1"},
		Country: []string{"US"},
		ExtraNames: []pkix.AttributeTypeAndValue{
			{Type: asn1.ObjectIdentifier{0, 9, 2342, 19200300, 100, 1, 1}, Value: "uid1"},
			{Type: asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 9, 1}, Value: "e@x"},
		},
	})
	got, err := Subject(p.Cert)
	require.NoError(t, err)
	require.Equal(t, `1.2.840.113549.1.9.1=#0c03654078,UID=uid1,CN=a\, b,OU=u1,O=\#Org \"x\",C=US`, got)
}
