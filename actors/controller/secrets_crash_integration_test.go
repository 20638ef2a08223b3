//go:build integration

package controller

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"kagami/actors/actortest"
	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/internal/security/secrets/secretstest"
	"kagami/messages"
	"kagami/persistence/faultfs"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

const (
	crashPassword        = "hunter-two-4711"
	secretsPurgedMessage = "purged outdated secrets from this node's metadata log and snapshots"
)

// plaintextDisk returns the file system of a node that has stored its secrets unencrypted.
func plaintextDisk(t *testing.T) *faultfs.FS {
	t.Helper()
	fsys := faultfs.New()
	require.NoError(t, errors.Join(fsys.MkdirAll("/data"), fsys.SyncDir("/")))
	n := openControllerNode(t.Context(), t, fsys)
	submit := func(cmd messages.Command) {
		t.Helper()
		out := n.c.Submit(t.Context(), alice, cmd)
		require.NoError(t, out.Err)
		for _, item := range out.Items {
			require.NoError(t, item.Err)
		}
	}
	for i := range 6 {
		submit(messages.CreateTopics{
			Topics: []messages.NewTopic{{Name: fmt.Sprint("t", i), Partitions: 3, ReplicationFactor: 1}},
		})
		submit(messages.CreateMirror{Name: fmt.Sprint("m", i), Configs: set(
			config.BootstrapServers, "h:1", "security.protocol", "SSL", "ssl.truststore.location", "/f",
			"ssl.truststore.password", crashPassword)})
		submit(messages.AlterScram{Changes: []messages.ScramChange{{User: fmt.Sprint("u", i),
			Mechanism: messages.ScramSHA256, Set: messages.ScramCredential{
				Salt: []byte{1}, StoredKey: []byte("0123456789stored0123456789stored"),
				ServerKey: []byte("0123456789server0123456789server"), Iterations: 4096}}}})
		submit(messages.CreateACLs{Entries: []messages.ACL{actortest.ReadACL(fmt.Sprint("acl", i))}})
	}
	n.shutdown()
	return fsys
}

// filesContaining returns the files under dir that contain any of the texts.
func filesContaining(t *testing.T, fsys *faultfs.FS, dir string, texts ...string) []string {
	t.Helper()
	entries, err := fsys.ReadDir(dir)
	require.NoError(t, err)
	var out []string
	for _, e := range entries {
		path := dir + "/" + e.Name
		if e.Dir {
			out = append(out, filesContaining(t, fsys, path, texts...)...)
			continue
		}
		b, err := fsys.ReadFile(path)
		if err != nil {
			continue // the file has just been deleted
		}
		if slices.ContainsFunc(texts, func(text string) bool { return bytes.Contains(b, []byte(text)) }) {
			out = append(out, path)
		}
	}
	return out
}

// leavePartialSnapshot simulates a node that was killed while writing a snapshot.
func leavePartialSnapshot(t *testing.T, fsys *faultfs.FS) {
	t.Helper()
	const dir = "/data/__cluster_metadata-0/"
	entries, err := fsys.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		if !strings.HasSuffix(e.Name, ".checkpoint") {
			continue
		}
		b, err := fsys.ReadFile(dir + e.Name)
		require.NoError(t, err)
		f, err := fsys.OpenFile(dir+"00000000000000000099-0000000001.checkpoint.part", true)
		require.NoError(t, err)
		_, err = f.WriteAt(b, 0)
		require.NoError(t, errors.Join(err, f.Sync(), f.Close(), fsys.SyncDir(dir)))
		return
	}
	t.Fatal("no snapshot")
}

// decryptedImage returns the contents of an image with its secrets decrypted.
func decryptedImage(t *testing.T, img *metadata.Image, ring *secrets.Ring) map[string]any {
	t.Helper()
	out := make(map[string]any)
	for _, topic := range img.Topics() {
		out["topic "+topic.Name] = fmt.Sprint(topic.ID, len(topic.Partitions))
	}
	for i := range 6 {
		name := fmt.Sprint("m", i)
		m := img.Mirror(name)
		require.NotNil(t, m, name)
		values, err := metadata.OpenConfigs(ring, messages.ResourceClusterMirror, name, m.Configs)
		require.NoError(t, err)
		out["mirror "+name] = values
	}
	for _, u := range img.ScramUsers() {
		c, _ := img.ScramCredential(u)
		c, err := metadata.OpenScram(ring, u, c)
		require.NoError(t, err)
		out["user "+u.Name] = c
	}
	out["acls"] = fmt.Sprint(img.ACLs())
	return out
}

// The node is crashed at each disk operation in turn, while it first encrypts its secrets and while
// it rotates the key. No data may be lost. Plaintext secrets and those under the old key must be
// gone from the disk once the node logs that it has purged them, and after a restart.
func TestSecretEncryptionSurvivesCrashes(t *testing.T) {
	clear := plaintextDisk(t)
	first := secretstest.Ring(t, 1)
	second := secretstest.Ring(t, 2, 1)
	texts := []string{crashPassword, "0123456789stored", "0123456789server"}
	require.NotEmpty(t, filesContaining(t, clear, "/", texts...), "the secrets must be in plaintext initially")
	leavePartialSnapshot(t, clear)
	rng := rand.New(rand.NewPCG(1, 1))
	bare := openControllerNode(t.Context(), t, clear.Restart(faultfs.LoseNothing, rng))
	want := decryptedImage(t, bare.store.Image(), nil)
	bare.shutdown()
	sealed := crashAtEveryEncryptionStep(t, clear, first, want, texts)
	leavePartialSnapshot(t, sealed)
	crashAtEveryEncryptionStep(t, sealed, second, want, []string{first.Primary()})
}

func crashAtEveryEncryptionStep(
	t *testing.T, before *faultfs.FS, ring *secrets.Ring, want map[string]any, texts []string,
) *faultfs.FS {
	t.Helper()
	for crashAt := 1; ; crashAt++ {
		rng := rand.New(rand.NewPCG(uint64(crashAt), 7))
		fsys := before.Restart(faultfs.LoseNothing, rng)
		fsys.CrashAt = fsys.Effects() + crashAt
		core, logged := observer.New(zapcore.InfoLevel)
		purged := func() bool { return logged.FilterMessage(secretsPurgedMessage).Len() > 0 }
		n := &controllerNode{secrets: ring, log: zap.New(core)}
		if err := n.open(t.Context(), fsys); err == nil {
			testkit.Eventually(t, func() bool { return purged() || fsys.Crashed() }, "the old secrets were not purged")
		} else {
			require.True(t, fsys.Crashed(), err)
		}
		n.shutdown()
		done := !fsys.Crashed()
		for _, loss := range []faultfs.Loss{faultfs.LoseNothing, faultfs.LoseUnsynced, faultfs.LoseSome} {
			name := fmt.Sprintf("crash at effect %d, %s", crashAt, loss)
			after := fsys.Restart(loss, rng)
			if purged() {
				require.Empty(t, filesContaining(t, after, "/", texts...),
					"%s: old secrets remain although the purge was logged", name)
			}
			again := &controllerNode{secrets: ring}
			require.NoError(t, again.open(t.Context(), after), name)
			require.Empty(t, cmp.Diff(want, decryptedImage(t, again.store.Image(), ring)), name)
			var left []string
			testkit.Eventually(t, func() bool {
				left = filesContaining(t, after, "/", texts...)
				return len(left) == 0
			}, "%s: %v", name, &left)
			again.shutdown()
		}
		if done {
			require.Greater(t, crashAt, 10)
			return fsys.Restart(faultfs.LoseNothing, rng)
		}
	}
}
