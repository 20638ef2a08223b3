//go:build integration

package certs

import (
	"crypto/x509"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/internal/security/keystore"
	"kagami/test/kafka"
)

func TestListenerLoadsKeytoolStores(t *testing.T) {
	kafka.RequireProgram(t, "keytool")
	for _, typ := range []string{"JKS", "PKCS12"} {
		dir := t.TempDir()
		store := filepath.Join(dir, "s")
		trust := filepath.Join(dir, "t")
		cert := filepath.Join(dir, "c")
		for _, args := range [][]string{
			{
				"-genkeypair", "-keystore", store, "-storetype", typ, "-alias", "a", "-keyalg", "EC",
				"-dname", "CN=node", "-storepass", "storepass",
			},
			{"-exportcert", "-keystore", store, "-alias", "a", "-file", cert, "-storepass", "storepass"},
			{
				"-importcert", "-keystore", trust, "-storetype", typ, "-alias", "ca", "-file", cert,
				"-noprompt", "-storepass", "storepass",
			},
		} {
			out, err := exec.CommandContext(t.Context(), "keytool", args...).CombinedOutput()
			require.NoError(t, err, "%s", out)
		}
		s, err := NewServer(Settings{
			ClientAuth: "required", Key: keystore.Store{Type: typ, File: store, Password: "storepass"},
			Trust: keystore.Store{Type: typ, File: trust, Password: "storepass"},
		}, zap.NewNop())
		require.NoError(t, err)
		leaf, err := x509.ParseCertificate(s.currentConfig().Certificates[0].Certificate[0])
		require.NoError(t, err)
		require.Equal(t, "node", leaf.Subject.CommonName)
		_, err = leaf.Verify(x509.VerifyOptions{
			Roots: s.currentConfig().ClientCAs, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
		})
		require.NoError(t, err)
	}
}
