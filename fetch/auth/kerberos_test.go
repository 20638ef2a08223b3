package auth

import (
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/sasl/kerberos"

	"kagami/internal/security/keystore"
)

// The error names each missing file. Once all files exist, the client contacts the KDC.
func TestKerberosErrorNamesMissingFile(t *testing.T) {
	dir := t.TempDir()
	realms := filepath.Join(dir, "krb5.conf")
	keys := filepath.Join(dir, "mirror.keytab")
	t.Setenv("KRB5_CONFIG", realms)
	c, err := Parse(map[string]string{
		"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "GSSAPI", "sasl.kerberos.service.name": "kafka",
		"sasl.jaas.config": `com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab="` + keys +
			`" principal="mirror@EXAMPLE.COM";`,
	})
	require.NoError(t, err)
	mechanism := kerberos.Kerberos(c.kerberos.newSessionAuth)
	fails := func() error {
		t.Helper()
		_, _, err := mechanism.Authenticate(t.Context(), "127.0.0.1:9092")
		require.Error(t, err)
		require.NotContains(t, err.Error(), "hidden")
		return err
	}
	err = fails()
	require.ErrorContains(t, err, realms)
	require.True(t, IsFailure(err))

	kdc, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	requests := make(chan struct{})
	go func() {
		defer close(requests)
		if conn, err := kdc.Accept(); err == nil {
			_ = conn.Close()
		}
	}()
	require.NoError(t,
		os.WriteFile(realms, []byte("[libdefaults]\n default_realm = EXAMPLE.COM\n dns_lookup_kdc = false\n "+
			"udp_preference_limit = 1\n[realms]\n EXAMPLE.COM = {\n  kdc = "+kdc.Addr().String()+"\n }\n"), 0o600))
	err = fails()
	require.ErrorContains(t, err, keys)
	require.True(t, IsFailure(err))

	tab := keytab.New()
	require.NoError(t, tab.AddEntry("mirror", "EXAMPLE.COM", "mirror-hidden", time.Now(), 1, 18))
	b, err := tab.Marshal()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(keys, b, 0o600))
	require.ErrorContains(t, fails(), "KDC")
	<-requests
	require.NoError(t, kdc.Close())
}

func TestCorruptKeytabErrorHidesFileContents(t *testing.T) {
	kt := keytab.New()
	require.NoError(t, kt.AddEntry("mirror-principal", "EXAMPLE.COM", "password", time.Unix(1, 0), 1, 18))
	valid, err := kt.Marshal()
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "keytab")
	load := func(b []byte) error {
		require.NoError(t, os.WriteFile(file, b, 0o600))
		_, err := loadKeytab(file)
		return err
	}
	require.NoError(t, load(valid))
	for n := range valid {
		if err := load(valid[:n]); err != nil {
			require.ErrorIs(t, err, errKeytab)
			require.NotContains(t, err.Error(), "mirror-principal")
		}
	}
	for at := range valid {
		for _, b := range []byte{0, 0x7f, 0xff} {
			bad := append([]byte(nil), valid...)
			bad[at] = b
			if err := load(bad); err != nil {
				require.ErrorIs(t, err, errKeytab)
				require.NotContains(t, err.Error(), "mirror-principal")
			}
		}
	}
	_, err = loadKeytab("/dev/zero")
	require.ErrorIs(t, err, keystore.ErrNoFile)
}
