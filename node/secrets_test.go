package node_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/test/kafka/leak"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

const (
	mirrorPassword = "mirror-pass/word+4711"
	storePassword  = "store pass:word=0815"
	userPassword   = "user-pass-word-1234"
)

func keyFile(t *testing.T, lines ...string) string {
	t.Helper()
	return nodetest.WriteFile(t, filepath.Join(t.TempDir(), "keys"), strings.Join(lines, "\n")+"\n")
}

func newSecretsKey(t *testing.T) string {
	t.Helper()
	k, err := secrets.NewKey()
	require.NoError(t, err)
	return k
}

func keyID(t *testing.T, key string) string {
	t.Helper()
	r, err := secrets.Parse(key)
	require.NoError(t, err)
	return r.Primary()
}

// withSCRAMListener returns the settings for an additional listener named SCRAM, followed by the
// given settings.
func withSCRAMListener(more ...string) []string {
	return append([]string{
		"listeners=PLAINTEXT://127.0.0.1:0,SCRAM://127.0.0.1:0",
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SCRAM:SASL_PLAINTEXT",
		"sasl.enabled.mechanisms=SCRAM-SHA-512",
	}, more...)
}

// writeSecrets creates a SCRAM user and a mirror whose config contains passwords.
func writeSecrets(t *testing.T, addr, mirror string) {
	t.Helper()
	adm, cl, _ := nodetest.Connect(t, addr)
	require.NoError(t, adm.CreateClusterMirror(t.Context(), mirror, map[string]*string{
		"bootstrap.servers": new("127.0.0.1:1"), "security.protocol": new("SASL_SSL"), "sasl.mechanism": new("PLAIN"),
		"sasl.jaas.config": new(
			`org.apache.kafka.common.security.plain.PlainLoginModule required username="u" password="` +
				mirrorPassword + `";`),
		"ssl.truststore.location": new("/nowhere.jks"), "ssl.truststore.password": new(storePassword),
	}))
	res, err := kadm.NewClient(cl).AlterUserSCRAMs(t.Context(), nil,
		[]kadm.UpsertSCRAM{{User: "u", Mechanism: kadm.ScramSha512, Iterations: 4096, Password: userPassword}})
	require.NoError(t, errors.Join(err, res.Error()))
}

// decryptSecrets returns the mirror's configs and the SCRAM credential, decrypted with the node's
// keys.
func decryptSecrets(t *testing.T, n *nodetest.Node, mirror string) (map[string]string, messages.ScramCredential) {
	t.Helper()
	img := n.Store.Image()
	values, err := metadata.OpenConfigs(n.Secrets(), messages.ResourceClusterMirror, mirror, img.Mirror(mirror).Configs)
	require.NoError(t, err)
	u := metadata.ScramUser{Name: "u", Mechanism: messages.ScramSHA512}
	c, ok := img.ScramCredential(u)
	require.True(t, ok)
	c, err = metadata.OpenScram(n.Secrets(), u, c)
	require.NoError(t, err)
	return values, c
}

// secretScanner returns a scanner for all secrets that writeSecrets stores, plus the given ones.
func secretScanner(t *testing.T, n *nodetest.Node, more map[string]string) *leak.Scanner {
	t.Helper()
	values, c := decryptSecrets(t, n, "m")
	all := map[string]string{
		"password of the mirror": mirrorPassword, "password of the store": storePassword,
		"password of the user": userPassword,
		"JAAS entry":           values["sasl.jaas.config"], "stored key": string(c.StoredKey),
		"server key": string(c.ServerKey),
	}
	maps.Copy(all, more)
	return leak.New(t, all)
}

func requireAuthentication(t *testing.T, addr string, works bool) {
	t.Helper()
	cl := nodetest.Dial(t, addr, kgo.SASL(scram.Auth{User: "u", Pass: userPassword}.AsSha512Mechanism()))
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	err := cl.Ping(ctx)
	if works {
		require.NoError(t, err)
	} else {
		require.Error(t, err)
	}
}

// requireOwnerOnlyFiles requires that only the owner can read the files under dir, because of their own
// mode or a subdirectory's. It ignores the mode of dir, which the operator may have created.
func requireOwnerOnlyFiles(t *testing.T, dir string) {
	t.Helper()
	require.NoError(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil || path == dir {
			return err
		}
		info, err := e.Info()
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil
		case err != nil:
			return err
		case e.IsDir() && info.Mode().Perm()&0o077 == 0:
			return fs.SkipDir
		case !e.IsDir() && info.Mode().Perm()&0o077 != 0:
			return fmt.Errorf("%s has mode %s", path, info.Mode())
		}
		return nil
	}))
}

// With an encryption key, no file contains a plaintext secret. Adding or rotating a key rewrites
// the existing secrets, and the node does not start without the key.
func TestEncryptionLeavesNoPlaintextSecretsOnDisk(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "data")
		n := nodetest.Start(t, dir, withSCRAMListener()...)
		writeSecrets(t, n.Kafka(), "m")
		scanner := secretScanner(t, n, nil)
		require.NotEmpty(t, scanner.ScanDir(t, dir), "the scanner must find unencrypted secrets")
		requireAuthentication(t, n.Addr("SCRAM"), true)
		nodetest.Stop(t, n)

		first := newSecretsKey(t)
		second := newSecretsKey(t)
		awaitClean := func(n *nodetest.Node, scanner *leak.Scanner) {
			t.Helper()
			testkit.Await(t, "the secrets disappear from disk", func() error {
				if found := scanner.ScanDir(t, dir); len(found) > 0 {
					return errors.New(leak.Describe(found))
				}
				return nil
			})
			values, _ := decryptSecrets(t, n, "m")
			require.Contains(t, values["sasl.jaas.config"], mirrorPassword)
			require.Equal(t, storePassword, values["ssl.truststore.password"])
			requireAuthentication(t, n.Addr("SCRAM"), true)
		}
		n = nodetest.Start(t, dir, withSCRAMListener("kagami.secrets.key.file="+keyFile(t, first))...)
		require.Equal(t, map[string]int{keyID(t, first): 4}, n.Store.Image().SecretCounts())
		scanner = secretScanner(t, n, map[string]string{"the key": first})
		awaitClean(n, scanner)
		requireOwnerOnlyFiles(t, dir)
		writeSecrets(t, n.Kafka(), "m2")
		require.Equal(t, map[string]int{keyID(t, first): 6}, n.Store.Image().SecretCounts())
		require.Empty(t, scanner.ScanDir(t, dir))
		_, cl, _ := nodetest.Connect(t, n.Kafka())
		alter := nodetest.AlterMirror(t, cl, "m2",
			map[string]*string{"ssl.truststore.password": new("another word 99")})
		require.Zero(t, alter.ErrorCode, alter.ErrorMessage)
		nodetest.Stop(t, n)

		_, err := nodetest.TryStart(t, dir, withSCRAMListener()...)
		require.ErrorIs(t, err, metadata.ErrSecretsKey)
		require.ErrorContains(t, err, keyID(t, first))
		require.ErrorContains(t, err, "kagami.secrets.key.file")
		_, err = nodetest.TryStart(t, dir, withSCRAMListener("kagami.secrets.key.file="+keyFile(t, second))...)
		require.ErrorIs(t, err, metadata.ErrSecretsKey)

		// Rotate: the second key encrypts, and the first only decrypts existing secrets.
		old := leak.New(t, map[string]string{"id of the first key": keyID(t, first)})
		require.NotEmpty(t, old.ScanDir(t, dir))
		n = nodetest.Start(t, dir,
			withSCRAMListener("kagami.secrets.key.file="+keyFile(t, "# of May", second, first))...)
		awaitClean(n, old)
		awaitClean(n, scanner)
		nodetest.Stop(t, n)
		n = nodetest.Start(t, dir, withSCRAMListener("kagami.secrets.key.file="+keyFile(t, second))...)
		awaitClean(n, scanner)
		values, _ := decryptSecrets(t, n, "m2")
		require.Equal(t, "another word 99", values["ssl.truststore.password"])
		nodetest.Stop(t, n)

		// Turn encryption off again.
		n = nodetest.Start(t, dir, withSCRAMListener("kagami.secrets.key.file="+keyFile(t, "clear", second))...)
		require.Equal(t, map[string]int{"": 6}, n.Store.Image().SecretCounts())
		requireAuthentication(t, n.Addr("SCRAM"), true)
		nodetest.Stop(t, n)
		n = nodetest.Start(t, dir, withSCRAMListener()...)
		requireAuthentication(t, n.Addr("SCRAM"), true)
	})
}

// A node that is allowed to start without its key serves everything that needs no secret and never
// writes plaintext secrets. With a new key, the secrets can be set again.
func TestSecretsCanBeSetAgainAfterKeyIsLost(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "data")
		n := nodetest.Start(t, dir, withSCRAMListener("kagami.secrets.key.file="+keyFile(t, newSecretsKey(t)))...)
		writeSecrets(t, n.Kafka(), "m")
		scanner := secretScanner(t, n, nil)
		nodetest.Stop(t, n)

		n = nodetest.Start(t, dir, withSCRAMListener("kagami.secrets.unreadable.allow=true")...)
		requireAuthentication(t, n.Addr("SCRAM"), false)
		testkit.Await(t, "the mirror's error", func() error {
			result, err := n.Queries().Query(t.Context(), "mirrors", url.Values{})
			if text := fmt.Sprint(result); err != nil || !strings.Contains(text, secrets.ErrNoKey.Error()) ||
				!strings.Contains(text, "sasl.jaas.config") {
				return fmt.Errorf("%s: %w", text, err)
			}
			return nil
		})
		_, cl, _ := nodetest.Connect(t, n.Kafka())
		refused := nodetest.AlterMirror(t, cl, "m", map[string]*string{
			"ssl.truststore.password": new(storePassword), "sasl.jaas.config": nil, "security.protocol": new("SSL"),
		})
		require.Equal(t, int16(44), refused.ErrorCode)
		require.Contains(t, *refused.ErrorMessage, "kagami.secrets.key.file")
		require.Empty(t, scanner.ScanDir(t, dir))
		nodetest.Stop(t, n)

		n = nodetest.Start(t, dir, withSCRAMListener("kagami.secrets.unreadable.allow=true",
			"kagami.secrets.key.file="+keyFile(t, newSecretsKey(t)))...)
		_, cl, _ = nodetest.Connect(t, n.Kafka())
		refused = nodetest.AlterMirror(t, cl, "m", map[string]*string{"mirror.topics.include": new("a.*")})
		require.Equal(t, int16(44), refused.ErrorCode)
		require.Contains(t, *refused.ErrorMessage, "sasl.jaas.config")
		require.Contains(t, *refused.ErrorMessage, "set or delete")
		done := nodetest.AlterMirror(t, cl, "m", map[string]*string{
			"ssl.truststore.password": new(storePassword),
			"sasl.jaas.config": new(
				`org.apache.kafka.common.security.plain.PlainLoginModule required username="u" password="` +
					mirrorPassword + `";`),
		})
		require.Zero(t, done.ErrorCode, done.ErrorMessage)
		res, err := kadm.NewClient(cl).AlterUserSCRAMs(t.Context(), nil,
			[]kadm.UpsertSCRAM{{User: "u", Mechanism: kadm.ScramSha512, Iterations: 4096, Password: userPassword}})
		require.NoError(t, errors.Join(err, res.Error()))
		requireAuthentication(t, n.Addr("SCRAM"), true)
		require.Empty(t, n.Store.Image().Undecryptable(n.Secrets()))
		require.Empty(t, secretScanner(t, n, nil).ScanDir(t, dir))
	})
}
