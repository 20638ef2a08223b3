package controller

import (
	"fmt"
	"maps"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/internal/security/secrets/secretstest"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// encryptedFixture returns a fixture with a mirror whose password is encrypted with ring.
func encryptedFixture(t *testing.T, ring *secrets.Ring) *fixture {
	t.Helper()
	w := newFixture(t, 1)
	w.mustRun(messages.CreateMirror{
		Name: "m", Configs: set(config.BootstrapServers, "h:1", "security.protocol", "SSL", "ssl.truststore.location",
			"/f", "ssl.truststore.password", "hunter-two"),
	})
	records, err := metadata.Seal(ring, w.img.Reseal(ring))
	require.NoError(t, err)
	require.Len(t, records, 1)
	d, err := w.img.Apply(w.img.Offset()+1, records)
	require.NoError(t, err)
	w.img = d.New
	w.env.secrets = ring
	return w
}

// Secrets are compared and validated in plaintext. Setting the same value, or changing another
// config, does not rewrite them.
func TestUnchangedSecretsAreNotRewritten(t *testing.T) {
	w := encryptedFixture(t, secretstest.Ring(t, 1))
	sealed := w.img.Mirror("m").Configs["ssl.truststore.password"]
	alter := func(c ...messages.ConfigChange) decision {
		return decide(w.img, messages.AlterConfigs{
			Resources: []messages.ResourceChange{{Type: messages.ResourceClusterMirror, Name: "m", Changes: c}},
		}, w.env)
	}
	require.Empty(t, alter(set("ssl.truststore.password", "hunter-two")...).records)
	require.Len(t, alter(set("ssl.truststore.password", "another")...).records, 1)
	require.Len(t, alter(set("mirror.topics.include", "a")...).records, 1)
	require.Equal(t, sealed, w.img.Mirror("m").Configs["ssl.truststore.password"])
	require.ErrorIs(t, alter(set("ssl.truststore.password", sealed)...).outcome.Items[0].Err, messages.ErrInvalidConfig,
		"clients must not be able to submit ciphertext")
	require.Empty(t, decide(w.img, messages.ResealSecrets{}, w.env).records)
	w.env.secrets = secretstest.Ring(t, 2, 1)
	require.Len(t, decide(w.img, messages.ResealSecrets{}, w.env).records, 1)
}

// A controller that lacks the key of a mirror's secret still applies changes that the cluster
// itself makes, and lets clients delete or replace the secret. It rejects other config changes and
// never loses the secret.
func TestAlterConfigsWithoutDecryptionKey(t *testing.T) {
	for name, ring := range map[string]*secrets.Ring{"no key": nil, "another key": secretstest.Ring(t, 9)} {
		t.Run(name, func(t *testing.T) {
			w := encryptedFixture(t, secretstest.Ring(t, 1))
			w.env.secrets = ring
			sealed := w.img.Mirror("m").Configs["ssl.truststore.password"]
			alter := func(internal, replace bool, c ...messages.ConfigChange) messages.Outcome {
				return w.run(messages.AlterConfigs{
					Internal: internal, Replace: replace, Resources: []messages.ResourceChange{{
						Type: messages.ResourceClusterMirror, Name: "m", Changes: c,
					}},
				})
			}
			requireItemErrors(t, alter(true, false, set(config.MirrorSourceClusterID, "src")...), nil)
			require.Equal(t, "src", w.img.Mirror("m").Configs[config.MirrorSourceClusterID])
			require.Equal(t, sealed, w.img.Mirror("m").Configs["ssl.truststore.password"])
			requireItemErrors(t, alter(false, false, set("mirror.topics.include", "a")...), messages.ErrPolicyViolation)
			w.mustRun(messages.StartMirrorTopics{Mirror: "m", Include: []string{"z"}})
			require.Equal(t, sealed, w.img.Mirror("m").Configs["ssl.truststore.password"])
			require.Empty(t, decide(w.img, messages.ResealSecrets{}, w.env).records)

			requireItemErrors(t, alter(false, false, messages.ConfigChange{
				Name: "ssl.truststore.password", Op: messages.ConfigDelete,
			}), nil)
			require.NotContains(t, w.img.Mirror("m").Configs, "ssl.truststore.password")

			w = encryptedFixture(t, secretstest.Ring(t, 1))
			w.env.secrets = ring
			requireItemErrors(t, alter(false, true, set(config.BootstrapServers, "h:1")...), nil)
			require.NotContains(t, w.img.Mirror("m").Configs, "ssl.truststore.password")
		})
	}
}

// Secrets that do not fit into one append are encrypted in several, and other commands still
// complete.
func TestManySecretsAreEncryptedInSeveralAppends(t *testing.T) {
	const limit, users = 8 << 20, 20_000
	img := metadata.EmptyImage()
	key := make([]byte, messages.ScramSHA512.KeySize())
	var records []metadata.Record
	for i := range users {
		records = append(records,
			metadata.ScramRecord(metadata.ScramUser{Name: fmt.Sprint("u", i), Mechanism: messages.ScramSHA512},
				messages.ScramCredential{Salt: key[:32], StoredKey: key, ServerKey: key, Iterations: 4096}))
	}
	d, err := img.Apply(0, records)
	require.NoError(t, err)
	s := &memoryStore{img: d.New}
	s.fail = func(changes []metadata.Change) (bool, error) {
		size := 0
		for _, c := range changes {
			for _, r := range c.Records {
				size += len(wire.AppendMetadataRecord(nil, r))
			}
		}
		if size > limit {
			return false, fmt.Errorf("%d bytes: %w", size, messages.ErrInvalidRequest)
		}
		return true, nil
	}
	ring := secretstest.Ring(t, 1)
	c := startController(t, s, func(o *Options) { o.Secrets = ring })
	require.NoError(t, c.Submit(t.Context(), alice, newTopic("t")).Err)
	testkit.Eventually(t, func() bool {
		return maps.Equal(s.Image().SecretCounts(), map[string]int{ring.Primary(): 2 * users})
	})
	require.NotNil(t, s.Image().Topic("t"))
}
