package metadata

import (
	"bytes"
	"io"
	"maps"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/internal/security/secrets/secretstest"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/testkit"
)

const jaasText = `Login required password="hunter-two-4711";`

func secretRecords() []Record {
	jaas := jaasText
	plain := "h:1"
	return []Record{
		ConfigRecord(messages.ResourceClusterMirror, "m", "sasl.jaas.config", &jaas),
		ConfigRecord(messages.ResourceClusterMirror, "m", "bootstrap.servers", &plain),
		ConfigRecord(messages.ResourceClusterMirror, "n", "sasl.jaas.config", nil),
		ScramRecord(ScramUser{"u", messages.ScramSHA256}, messages.ScramCredential{
			Salt: []byte("salt"), StoredKey: bytes.Repeat([]byte("s"), 32),
			ServerKey: bytes.Repeat([]byte("k"), 32), Iterations: 4096,
		}),
	}
}

func mustApply(t *testing.T, img *Image, records []Record) Delta {
	t.Helper()
	d, err := img.Apply(img.Offset()+1, records)
	require.NoError(t, err)
	return d
}

func TestSealEncryptsOnlySecretsAndKeepsItsInput(t *testing.T) {
	ring := secretstest.Ring(t, 1, 2)
	given := secretRecords()
	sealed, err := Seal(ring, given)
	require.NoError(t, err)
	require.Equal(t, secretRecords(), given)
	require.Equal(t, given[1:3], sealed[1:3])
	img := mustApply(t, EmptyImage(), sealed).New
	require.Equal(t, map[string]int{ring.Primary(): 3}, img.SecretCounts())
	require.Empty(t, img.Undecryptable(secretstest.Ring(t, 2, 1)))
	require.Len(t, img.Undecryptable(nil), 2)

	values, err := OpenConfigs(ring, messages.ResourceClusterMirror, "m", img.Mirror("m").Configs)
	require.NoError(t, err)
	require.Equal(t, jaasText, values["sasl.jaas.config"])
	require.NotContains(t, img.Mirror("m").Configs["sasl.jaas.config"], "hunter",
		"the image keeps the secret encrypted")
	values, err = OpenConfigs(secretstest.Ring(t, 3), messages.ResourceClusterMirror, "m", img.Mirror("m").Configs)
	require.ErrorIs(t, err, secrets.ErrNoKey)
	require.ErrorContains(t, err, "sasl.jaas.config")
	require.Equal(t, map[string]string{"bootstrap.servers": "h:1"}, values)

	var snapshot bytes.Buffer
	require.NoError(t, encodeSnapshot(&snapshot, img, 1, 1))
	require.NotContains(t, snapshot.String(), "hunter")
	require.NotContains(t, snapshot.String(), strings.Repeat("s", 32))
}

// A ciphertext cannot be decrypted after it is moved to another mirror, config or credential.
func TestMovedCiphertextCannotBeDecrypted(t *testing.T) {
	ring := secretstest.Ring(t, 1)
	sealed, err := Seal(ring, secretRecords())
	require.NoError(t, err)
	config := *sealed[0].(*wire.ConfigRecord)
	scram := *sealed[3].(*wire.UserScramCredentialRecord)
	for name, move := range map[string]func(c *wire.ConfigRecord, s *wire.UserScramCredentialRecord){
		"mirror":     func(c *wire.ConfigRecord, _ *wire.UserScramCredentialRecord) { c.ResourceName = "other" },
		"setting":    func(c *wire.ConfigRecord, _ *wire.UserScramCredentialRecord) { c.Name = "ssl.keystore.key" },
		"user":       func(_ *wire.ConfigRecord, s *wire.UserScramCredentialRecord) { s.Name = "root" },
		"mechanism":  func(_ *wire.ConfigRecord, s *wire.UserScramCredentialRecord) { s.Mechanism = 2 },
		"salt":       func(_ *wire.ConfigRecord, s *wire.UserScramCredentialRecord) { s.Salt = []byte("other") },
		"iterations": func(_ *wire.ConfigRecord, s *wire.UserScramCredentialRecord) { s.Iterations = 4097 },
		"keys": func(_ *wire.ConfigRecord, s *wire.UserScramCredentialRecord) {
			s.StoredKey, s.ServerKey = s.ServerKey, s.StoredKey
		},
	} {
		c := config
		s := scram
		move(&c, &s)
		errs := mustApply(t, EmptyImage(), []Record{&c, &s}).New.Undecryptable(ring)
		require.Len(t, errs, 1, name)
		require.ErrorIs(t, errs[0], secrets.ErrCorrupt, name)
	}
}

// Reseal and Seal together encrypt plaintext secrets, and secrets under older keys, with the
// primary key. A second Reseal then finds nothing to do.
func TestResealEncryptsSecretsWithPrimaryKey(t *testing.T) {
	img := mustApply(t, EmptyImage(), secretRecords()).New
	require.Equal(t, map[string]int{"": 3}, img.SecretCounts())
	require.Empty(t, img.Reseal(nil))
	for _, ring := range []*secrets.Ring{secretstest.Ring(t, 1), secretstest.Ring(t, 2, 1)} {
		records := img.Reseal(ring)
		require.Len(t, records, 2)
		records, err := Seal(ring, records)
		require.NoError(t, err)
		d := mustApply(t, img, records)
		require.True(t, d.Rekeyed)
		require.Equal(t, map[string]int{ring.Primary(): 3}, d.New.SecretCounts())
		require.Empty(t, d.New.Reseal(ring))
		img = d.New
		again := mustApply(t, img, records)
		require.False(t, again.Rekeyed)
		require.True(t, again.Secrets)
	}
	require.Empty(t, img.Reseal(secretstest.Ring(t, 3)), "undecryptable secrets are skipped")
}

// After encryption is enabled, the store must delete every file that contains a secret in
// plaintext. If a crash interrupts that purge, it resumes after the restart.
func TestOutdatedSecretsArePurged(t *testing.T) {
	ring := secretstest.Ring(t, 1)
	dir := t.TempDir()
	p := newFakePartition()
	core, observed := observer.New(zapcore.InfoLevel)
	waitPurged := func(times int) {
		t.Helper()
		testkit.Eventually(t, func() bool { return observed.FilterMessage(purgedMessage).Len() == times })
	}
	s := openStore(t, p, func(o *Options) { o.Dir, o.Logger = dir, zap.New(core) })
	mustAppend(t, s, secretRecords()...)
	require.NoError(t, s.writeSnapshot(t.Context(), s.Image(), 1, false))
	sealed, err := Seal(ring, s.Image().Reseal(ring))
	require.NoError(t, err)
	mustAppend(t, s, sealed...)
	waitPurged(1)
	names, err := listSnapshots(s.opts.FS, dir)
	require.NoError(t, err)
	require.Len(t, names, 1)
	old, err := s.hasOutdatedSecrets()
	require.NoError(t, err)
	require.False(t, old)

	// Write an older snapshot with plaintext secrets, as if a crash had prevented its deletion.
	clear := mustApply(t, EmptyImage(), secretRecords()).New
	require.NoError(t, writeSnapshotFile(s.opts.FS, dir+"/"+snapshotName(clear.Offset()+1, 1), clear, 1, 1))
	require.NoError(t, s.Close())
	again := openStore(t, p, func(o *Options) { o.Dir, o.SecretsKey, o.Logger = dir, ring.Primary(), zap.New(core) })
	mustAppend(t, again, controllerClaimRecord(1, 1))
	waitPurged(2)
}

const purgedMessage = "purged outdated secrets from this node's metadata log and snapshots"

// The encryption key is rotated while the files with outdated secrets are being purged, and again
// just as that purge finishes. The store must purge the files once more for the last rotation, even
// though no later metadata change prompts it.
func TestKeyRotationDuringPurgeTriggersAnotherPurge(t *testing.T) {
	rings := []*secrets.Ring{secretstest.Ring(t, 1), secretstest.Ring(t, 2, 1), secretstest.Ring(t, 3, 2)}
	p := newFakePartition()
	var s *Store
	rekey := func(i int) {
		sealed, err := Seal(rings[i], s.Image().Reseal(rings[i]))
		require.NoError(t, err)
		mustAppend(t, s, sealed...)
	}
	var rolls, lines atomic.Int64
	p.onRoll = func() {
		if rolls.Add(1) == 1 {
			rekey(1)
		}
	}
	core := zapcore.NewCore(zapcore.NewJSONEncoder(zap.NewProductionEncoderConfig()), zapcore.AddSync(io.Discard),
		zapcore.InfoLevel)
	log := zap.New(core, zap.Hooks(func(e zapcore.Entry) error {
		if e.Message == purgedMessage && lines.Add(1) == 1 {
			rekey(2)
		}
		return nil
	}))
	s = openStore(t, p, func(o *Options) { o.Logger = log })
	mustAppend(t, s, secretRecords()...)
	rekey(0)
	want := map[string]int{rings[2].Primary(): 3}
	testkit.Eventually(t, func() bool {
		names, err := listSnapshots(s.opts.FS, s.opts.Dir)
		if err != nil || len(names) != 1 {
			return false
		}
		img, err := readSnapshotFile(s.opts.FS, filepath.Join(s.opts.Dir, names[0]))
		return err == nil && maps.Equal(img.SecretCounts(), want)
	})
}

// Only mirror configs are decrypted before use. So for every other resource type, it must be
// impossible to set a sensitive config dynamically.
func TestOnlyMirrorsHaveSecrets(t *testing.T) {
	for _, kind := range []messages.ResourceType{
		messages.ResourceTopic, messages.ResourceBroker, messages.ResourceGroup, messages.ResourceClientMetrics,
	} {
		set := configSet(kind)
		for _, name := range set.Names() {
			if set.Lookup(name).Sensitive() {
				require.ErrorIs(t, set.Settable(name), messages.ErrInvalidConfig, "%d %s", kind, name)
			}
		}
	}
	require.True(t, config.Mirror().Lookup("sasl.jaas.config").Sensitive())
}

func TestTargetSettingsAreEncryptedAndFollowARotation(t *testing.T) {
	settings := map[string]string{"sasl.jaas.config": jaasText, "guest.port": ""}
	img := restoreFromSnapshot(t, func(messages.TopicID) []Record {
		return []Record{TargetSettingsRecord("m", settings)}
	})
	for _, ring := range []*secrets.Ring{secretstest.Ring(t, 1), secretstest.Ring(t, 2, 1)} {
		records, err := Seal(ring, img.Reseal(ring))
		require.NoError(t, err)
		d := mustApply(t, img, records)
		img = d.New
		require.True(t, d.Rekeyed)
		require.Equal(t, map[string]int{ring.Primary(): 2}, img.SecretCounts())
		opened, err := OpenTargetSettings(ring, img.Mirror("m"))
		require.NoError(t, err)
		require.Equal(t, settings, opened)
	}
	var snapshot bytes.Buffer
	require.NoError(t, encodeSnapshot(&snapshot, img, 1, 1))
	require.NotContains(t, snapshot.String(), "hunter")
	require.Len(t, img.Undecryptable(secretstest.Ring(t, 1)), 1)
	_, err := OpenTargetSettings(secretstest.Ring(t, 2), &Mirror{
		Name: "other", TargetSettings: img.Mirror("m").TargetSettings,
	})
	require.ErrorIs(t, err, secrets.ErrCorrupt)
	require.Empty(t, mustApply(t, img, []Record{TargetSettingsRecord("m", nil)}).New.SecretCounts())
}
