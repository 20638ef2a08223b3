package kafkacli

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/internal/config"
	"kagami/internal/security/jaas"
)

func TestClientFileWorksAsMirrorConfig(t *testing.T) {
	load := func(text string) (map[string]string, string) {
		file := filepath.Join(t.TempDir(), "client.properties")
		notes := &strings.Builder{}
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		props, err := LoadMirrorConfig(file, notes)
		require.NoError(t, err)
		return props, notes.String()
	}
	const common = `bootstrap.servers=pkc-1.confluent.cloud:9092
security.protocol=SASL_SSL
client.dns.lookup=use_all_dns_ips
session.timeout.ms=45000
acks=all
enable.idempotence=true
client.id=ccloud-client
schema.registry.url=https://psrc-1.confluent.cloud
basic.auth.credentials.source=USER_INFO
basic.auth.user.info=KEY:hidden
`
	for name, credentials := range map[string]string{
		"Java":       "sasl.mechanism=PLAIN\nsasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username='KEY' password='a\"hidden';",
		"librdkafka": "sasl.mechanisms=PLAIN\nsasl.username=KEY\nsasl.password=a\"hidden",
	} {
		props, notes := load(common + credentials)
		require.NoError(t, config.Mirror().Validate(props), name)
		cfg, err := fetch.ParseConfig(props)
		require.NoError(t, err, name)
		require.Equal(t, "SASL_SSL pkc-1.confluent.cloud:9092 as KEY by PLAIN", cfg.String(), name)
		entry, err := jaas.Parse(props[config.SASLJAAS])
		require.NoError(t, err, name)
		require.Equal(t, `a"hidden`, entry.Options["password"], name)
		require.Contains(t, notes, "acks, basic.auth.credentials.source, basic.auth.user.info, client.dns.lookup, "+
			"client.id, enable.idempotence, schema.registry.url, session.timeout.ms\n")
		require.NotContains(t, notes, "hidden")
	}
	for _, typo := range []string{
		"bootstrap.server", "security.protocl", "sasl.mechanisms", "ssl.truststore.locaton",
		"mirror.group.include", "topics",
	} {
		props, notes := load(typo + "=x")
		require.ErrorContains(t, config.Mirror().Validate(props), typo)
		require.Empty(t, notes)
	}
	for _, key := range config.Mirror().Names() {
		require.NotRegexp(t, inapplicableKey, key)
	}
}

func TestSettingsFromAPipeCanBeLoadedTwice(t *testing.T) {
	for _, value := range []string{"first", "second"} {
		r, w, err := os.Pipe()
		require.NoError(t, err)
		_, err = w.WriteString("client.id=" + value)
		require.NoError(t, errors.Join(err, w.Close()))
		for range 2 {
			loaded, err := LoadProperties(fmt.Sprint("/dev/fd/", r.Fd()))
			require.NoError(t, err)
			require.Equal(t, map[string]string{"client.id": value}, loaded)
		}
		require.NoError(t, r.Close())
	}
}
