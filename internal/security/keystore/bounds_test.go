package keystore

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"software.sslmate.com/src/go-pkcs12"

	"kagami/test/kafka/pki"
	"kagami/test/sample"
)

// A config that names a device, pipe or huge file must not block the node.
func TestSpecialFilesAreRejected(t *testing.T) {
	dir := t.TempDir()
	pipe := filepath.Join(dir, "pipe")
	large := filepath.Join(dir, "large")
	require.NoError(t, syscall.Mkfifo(pipe, 0o600))
	require.NoError(t, os.WriteFile(large, nil, 0o600))
	require.NoError(t, os.Truncate(large, 1<<40))
	for file, want := range map[string]error{
		"/dev/zero": ErrNoFile, "/dev/tty": ErrNoFile, pipe: ErrNoFile, dir: ErrNoFile, large: ErrLarge,
	} {
		for _, typ := range Types() {
			_, err := Store{Type: typ, File: file}.KeyPair()
			require.ErrorIs(t, err, want, file)
			_, err = Store{Type: typ, File: file}.Certificates()
			require.ErrorIs(t, err, want, file)
		}
	}
}

// A forged length field must not cause a large allocation.
func TestCorruptJKSIsRejected(t *testing.T) {
	good, err := os.ReadFile(jksFile(t, pki.SelfSigned(t, pkix.Name{CommonName: "node"}), "storepass", "storepass"))
	require.NoError(t, err)
	require.NoError(t, checkJKS(good))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for at := 4; at+4 <= len(good); at++ {
		bad := bytes.Clone(good)
		binary.BigEndian.PutUint32(bad[at:], 0xffffffff)
		_, err := Store{Type: "JKS", Password: "storepass"}.decodeKey(bad)
		require.Error(t, err, "at %d", at)
		_, err = Store{Type: "JKS", Password: "storepass"}.decodeTrustStore(bad)
		require.Error(t, err, "at %d", at)
	}
	for n := range good {
		_, err := Store{Type: "JKS", Password: "storepass"}.decodeTrustStore(good[:n])
		require.Error(t, err, "first %d bytes", n)
	}
	runtime.ReadMemStats(&after)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(1<<30),
		"allocated bytes; trusting one forged length would take 4 GB")
}

func TestExcessiveIterationsAreRejected(t *testing.T) {
	p := pki.SelfSigned(t, pkix.Name{CommonName: "node"})
	for name, enc := range sample.Rows(map[string]*pkcs12.Encoder{
		"modern": pkcs12.Modern2026, "2023": pkcs12.Modern2023, "legacy": pkcs12.LegacyDES,
	}) {
		b, err := enc.WithIterations(123_457).Encode(p.Key, p.Cert, nil, "storepass")
		require.NoError(t, err)
		trust, err := enc.WithIterations(123_457).EncodeTrustStore([]*x509.Certificate{p.Cert}, "storepass")
		require.NoError(t, err)
		require.NoError(t, checkIterations(b, 0))
		for _, der := range [][]byte{b, trust} {
			// Change the DER-encoded iteration count from 123,457 to about 8 million.
			many := bytes.ReplaceAll(der, []byte{2, 3, 1, 0xe2, 0x41}, []byte{2, 3, 0x7f, 0xff, 0xff})
			require.NotEqual(t, der, many, name)
			_, err = Store{Type: "PKCS12", Password: "storepass"}.decodeKey(many)
			require.ErrorIs(t, err, ErrIterations, name)
			_, err = Store{Type: "PKCS12", Password: "storepass"}.decodeTrustStore(many)
			require.ErrorIs(t, err, ErrIterations, name)
		}
	}
}

// FuzzStores checks that arbitrary stores cause neither a panic nor a hang.
func FuzzStores(f *testing.F) {
	p := pki.SelfSigned(f, pkix.Name{CommonName: "node"})
	p12, err := pkcs12.LegacyDES.WithIterations(2).Encode(p.Key, p.Cert, nil, "p")
	require.NoError(f, err)
	p12Trust, err := pkcs12.Modern2023.WithIterations(2).EncodeTrustStore([]*x509.Certificate{p.Cert}, "p")
	require.NoError(f, err)
	jks, err := os.ReadFile(jksFile(f, p, "storepass", "keypass"))
	require.NoError(f, err)
	for _, seed := range [][]byte{p12, p12Trust, jks, p.PEM(f), {}, jksMagic} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		began := time.Now()
		for _, typ := range Types() {
			s := Store{Type: typ, Password: "p"}
			_, _ = s.decodeKey(b)
			_, _ = s.decodeTrustStore(b)
		}
		if took := time.Since(began); took > 30*time.Second {
			t.Fatalf("%d bytes took %s", len(b), took)
		}
	})
}
