//go:build integration

package auth

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/sasl/kerberos"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// Every SASL session reloads the keytab and obtains a new ticket. No ticket renewal goroutine may
// outlive its session.
func TestKerberosSessionsReloadKeytab(t *testing.T) {
	kdc := kafka.StartKDC(t, "mirror", "other", "kafka/127.0.0.1")
	t.Setenv("KRB5_CONFIG", kdc.Config)
	c, err := Parse(map[string]string{
		"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "GSSAPI", "sasl.kerberos.service.name": "kafka",
		"sasl.jaas.config": `com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab="` +
			kdc.Keytabs["mirror"] + `" principal="mirror@` + kafka.Realm + `";`,
	})
	require.NoError(t, err)
	mechanism := kerberos.Kerberos(c.kerberos.newSessionAuth)
	session := func() error {
		_, first, err := mechanism.Authenticate(t.Context(), "127.0.0.1:9092")
		if err == nil && len(first) == 0 {
			err = fmt.Errorf("empty initial SASL message")
		}
		return err
	}
	for range 20 {
		require.NoError(t, session())
	}
	right, err := os.ReadFile(kdc.Keytabs["mirror"])
	require.NoError(t, err)
	wrong, err := os.ReadFile(kdc.Keytabs["other"])
	require.NoError(t, err)
	for text, keys := range map[string][]byte{"keytab": wrong, kdc.Keytabs["mirror"]: []byte("no keytab")} {
		require.NoError(t, os.WriteFile(kdc.Keytabs["mirror"], keys, 0o600))
		require.ErrorContains(t, session(), text)
		require.NoError(t, os.WriteFile(kdc.Keytabs["mirror"], right, 0o600))
		require.NoError(t, session())
	}
	testkit.Eventually(t, func() bool {
		runtime.GC()
		stacks := make([]byte, 4<<20)
		return !strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "enableAutoSessionRenewal")
	}, "ticket renewal goroutines are still running")
}
