package fetch_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/messages"
	"kagami/test/testkit"
)

const plainJAAS = `org.apache.kafka.common.security.plain.PlainLoginModule required username="alice" password="s3cret \"quoted\"";`

func TestParseConfigValidatesSettingsAndHidesSecrets(t *testing.T) {
	base := func(more ...string) map[string]string {
		m := map[string]string{"bootstrap.servers": "a:1"}
		for i := 0; i < len(more); i += 2 {
			m[more[i]] = more[i+1]
		}
		return m
	}
	for name, row := range map[string]struct {
		configs map[string]string
		want    string   // expected result of Config.String
		errs    []string // substrings that the error must contain
	}{
		"plain":            {base(), "PLAINTEXT a:1", nil},
		"several brokers":  {base("bootstrap.servers", " a:1, b:2 ,,a:1"), "PLAINTEXT a:1,b:2", nil},
		"IPv6":             {base("bootstrap.servers", "[::1]:9092"), "PLAINTEXT [::1]:9092", nil},
		"IPv6 with a zone": {base("bootstrap.servers", "[fe80::1%lo]:9092"), "PLAINTEXT [fe80::1%lo]:9092", nil},
		"IPv6 without port": {
			base("bootstrap.servers", "::1"), "", []string{"bootstrap.servers", `"::1"`, "[address]:port"},
		},
		"port too large": {
			base("bootstrap.servers", "host:99999"), "", []string{`"host:99999"`, "1 to 65535"},
		},
		"port zero":               {base("bootstrap.servers", "host:0"), "", []string{"1 to 65535"}},
		"no port":                 {base("bootstrap.servers", "host"), "", []string{"host:port"}},
		"no host":                 {base("bootstrap.servers", ":9092"), "", []string{"no host"}},
		"brackets without a port": {base("bootstrap.servers", "[::1]"), "", []string{"host:port"}},
		"listener form":           {base("bootstrap.servers", "PLAINTEXT://a:1"), "PLAINTEXT a:1", nil},
		"no brokers":              {map[string]string{}, "", []string{"bootstrap.servers", "required"}},
		"unknown protocol":        {base("security.protocol", "SASL"), "", []string{"security.protocol", `"SASL"`}},
		"SASL PLAIN": {
			base("security.protocol", "SASL_PLAINTEXT", "sasl.jaas.config", plainJAAS),
			"SASL_PLAINTEXT a:1 as alice by PLAIN", nil,
		},
		"SCRAM": {
			base("security.protocol", "SASL_SSL", "sasl.mechanism", "SCRAM-SHA-512", "sasl.jaas.config",
				`x.ScramLoginModule required username=bob password='p';`),
			"SASL_SSL a:1 as bob by SCRAM-SHA-512", nil,
		},
		"unknown mechanism": {base("sasl.mechanism", "DIGEST-MD5"), "", []string{`"DIGEST-MD5" is not supported`}},
		"GSSAPI": {
			base("security.protocol", "SASL_SSL", "sasl.mechanism", "GSSAPI", "sasl.kerberos.service.name", "kafka",
				"sasl.jaas.config",
				`com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true keyTab="/x.keytab" principal="mirror/host@REALM";`),
			"SASL_SSL a:1 as mirror/host@REALM by GSSAPI", nil,
		},
		"GSSAPI with ticket cache": {
			base("security.protocol", "SASL_SSL", "sasl.mechanism", "GSSAPI", "sasl.jaas.config",
				`Krb5LoginModule required useTicketCache=true;`), "",
			[]string{"sasl.kerberos.service.name", "keyTab and principal", "useKeyTab=true"},
		},
		"conflicting service names": {
			base("security.protocol", "SASL_SSL", "sasl.mechanism", "GSSAPI", "sasl.kerberos.service.name", "kafka",
				"sasl.jaas.config",
				`Krb5LoginModule required useKeyTab=true keyTab="/x" principal="m" serviceName="other";`), "",
			[]string{"serviceName"},
		},
		"OAUTHBEARER without endpoint": {
			base("security.protocol", "SASL_SSL", "sasl.mechanism", "OAUTHBEARER", "sasl.jaas.config",
				`x.OAuthBearerLoginModule required clientId="app";`), "",
			[]string{"sasl.oauthbearer.token.endpoint.url: is required", "clientId and clientSecret"},
		},
		"OAUTHBEARER": {
			base("security.protocol", "SASL_SSL", "sasl.mechanism", "OAUTHBEARER",
				"sasl.oauthbearer.token.endpoint.url", "https://idp/token",
				"sasl.login.callback.handler.class",
				"org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler",
				"sasl.jaas.config",
				`x.OAuthBearerLoginModule required clientId="app" clientSecret="s3cret" scope="a b" extension_logicalCluster="lc";`),
			"SASL_SSL a:1 as app by OAUTHBEARER", nil,
		},
		"endpoint with a password": {
			base("sasl.oauthbearer.token.endpoint.url", "https://app:s3cret@idp/token"), "",
			[]string{"sasl.oauthbearer.token.endpoint.url", "clientSecret"},
		},
		"endpoint in a file": {
			base("sasl.oauthbearer.token.endpoint.url", "file:///s3cret"), "",
			[]string{"sasl.oauthbearer.token.endpoint.url", "https://"},
		},
		"bad OAUTHBEARER options": {
			base("security.protocol", "SASL_SSL", "sasl.mechanism", "OAUTHBEARER",
				"sasl.oauthbearer.token.endpoint.url", "https://idp/token", "sasl.jaas.config",
				`x.OAuthBearerLoginModule required clientId="app" clientSecret="s3cret" extension_auth="x" ssl.truststore.type="BKS";`), "", []string{"extension", "ssl.truststore.type"},
		},
		"SASL without JAAS config": {
			base("security.protocol", "SASL_SSL"), "", []string{"sasl.jaas.config", "required"},
		},
		"wrong login module": {
			base("security.protocol", "SASL_SSL", "sasl.mechanism", "SCRAM-SHA-256", "sasl.jaas.config", plainJAAS), "",
			[]string{"must be ScramLoginModule"},
		},
		"no semicolon": {
			base("security.protocol", "SASL_SSL", "sasl.jaas.config", plainJAAS[:len(plainJAAS)-1]), "",
			[]string{"end with ';'"},
		},
		"two entries": {
			base("security.protocol", "SASL_SSL", "sasl.jaas.config", plainJAAS+plainJAAS), "",
			[]string{"one login entry"},
		},
		"open quote": {
			base("security.protocol", "SASL_SSL", "sasl.jaas.config", `m required password="s3cret;`), "",
			[]string{"quoted value"},
		},
		"no password": {
			base("security.protocol", "SASL_SSL", "sasl.jaas.config", `PlainLoginModule required username="alice";`),
			"", []string{"username and password"},
		},
		"delegation token": {
			base("security.protocol", "SASL_SSL", "sasl.mechanism", "SCRAM-SHA-256", "sasl.jaas.config",
				`ScramLoginModule required username="a" password="s3cret" tokenauth="true";`), "",
			[]string{"tokenauth"},
		},
		"JKS trust store": {
			base("security.protocol", "SSL", "ssl.truststore.location", "/x", "ssl.truststore.password", "s3cret"),
			"SSL a:1", nil,
		},
		"PKCS12 key store": {
			base("security.protocol", "SSL", "ssl.keystore.type", "PKCS12", "ssl.keystore.location", "/x",
				"ssl.keystore.password", "s3cret", "ssl.key.password", "s3cret"), "SSL a:1", nil,
		},
		"unknown store type": {
			base("ssl.truststore.type", "BKS", "ssl.keystore.type", "DKS"), "",
			[]string{`ssl.truststore.type: "BKS" is not supported`, `ssl.keystore.type: "DKS" is not supported`},
		},
		"inline PEM with type JKS": {
			base("ssl.keystore.key", "s3cret", "ssl.keystore.certificate.chain", "x", "ssl.truststore.certificates",
				"x"), "", []string{"ssl.keystore.type: JKS: set it to PEM", "ssl.truststore.type: JKS: set it to PEM"},
		},
		"PEM with a password": {
			base("ssl.keystore.type", "PEM", "ssl.keystore.location", "/x", "ssl.keystore.password", "s3cret",
				"ssl.truststore.type", "PEM", "ssl.truststore.location", "/x", "ssl.truststore.password", "s3cret"), "",
			[]string{"ssl.keystore.password", "ssl.truststore.password"},
		},
		"no certificate": {
			base("ssl.truststore.type", "PEM", "ssl.truststore.certificates", "nonsense s3cret"), "",
			[]string{"ssl.truststore.certificates"},
		},
		"bad key": {
			base("ssl.keystore.type", "PEM", "ssl.keystore.key", "s3cret", "ssl.keystore.certificate.chain", "x"), "",
			[]string{"ssl.keystore.key"},
		},
		"key without chain": {
			base("ssl.keystore.type", "PEM", "ssl.keystore.key", "s3cret"), "",
			[]string{"ssl.keystore.certificate.chain"},
		},
		"key password": {
			base("ssl.keystore.type", "PEM", "ssl.keystore.location", "/x", "ssl.key.password", "s3cret",
				"security.protocol", "SSL"), "SSL a:1", nil,
		},
		"old TLS":        {base("ssl.enabled.protocols", "TLSv1.1"), "", []string{"TLSv1.1"}},
		"unknown cipher": {base("ssl.cipher.suites", "TLS_NOTHING"), "", []string{"TLS_NOTHING"}},
		"identification": {base("ssl.endpoint.identification.algorithm", "ldaps"), "", []string{"ldaps"}},
		"several errors": {
			base("bootstrap.servers", "x", "security.protocol", "y", "ssl.protocol", "z"), "",
			[]string{`"x"`, `"y"`, `"z"`},
		},
		"unrelated keys are ignored": {base("mirror.topics.include", "("), "PLAINTEXT a:1", nil},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := fetch.ParseConfig(row.configs)
			if row.errs == nil {
				require.NoError(t, err)
				require.Equal(t, row.want, got.String())
				require.NotContains(t, fmt.Sprintf("%v %+v %#v", got, got, got), "s3cret")
				return
			}
			require.ErrorIs(t, err, messages.ErrInvalidConfig)
			for _, text := range row.errs {
				require.ErrorContains(t, err, text)
			}
			require.NotContains(t, err.Error(), "s3cret")
			require.False(t, fetch.Retriable(err))
		})
	}
}

// A config that names a Java callback class can be stored, but not used to connect.
func TestCallbackClassesRefusedAtConnect(t *testing.T) {
	cfg, err := fetch.ParseConfig(map[string]string{
		"bootstrap.servers": "a:1", "security.protocol": "SASL_SSL",
		"sasl.client.callback.handler.class": "com.example.Handler",
	})
	require.NoError(t, err)
	_, err = fetch.NewSource(t.Context(), fetch.SourceConfig{
		Source: cfg, Mirror: "m", Log: testkit.Logger(t, zap.DebugLevel),
	})
	require.ErrorIs(t, err, messages.ErrInvalidConfig)
	require.ErrorContains(t, err, "sasl.client.callback.handler.class")
}
