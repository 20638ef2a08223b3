package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

// firstBlock returns the first code block of a language in a numbered step of a page.
func firstBlock(t *testing.T, page, language string) string {
	t.Helper()
	block := regexp.MustCompile("(?s)```" + language + "\n(.*?)   ```").FindStringSubmatch(page)
	require.NotNil(t, block, language)
	return regexp.MustCompile(`(?m)^   `).ReplaceAllString(block[1], "")
}

func TestGuideConvertsMirrorMakerConfigAsWritten(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		page, err := os.ReadFile("../../docs/how-to/replace-mirrormaker.md")
		require.NoError(t, err)
		dir := t.TempDir()
		input := firstBlock(t, string(page), "properties")
		command, output, _ := strings.Cut(strings.TrimSpace(firstBlock(t, string(page), "sh")), " > ")
		args := strings.Fields(command)[1:]
		args[2] = nodetest.WriteFile(t, filepath.Join(dir, args[2]), input)
		code, converted, errs := runKagami(t, args...)
		require.Equal(t, exitOK, code, errs)
		require.Equal(t, firstBlock(t, string(page), "yaml"), converted)

		require.NoError(t, os.MkdirAll(filepath.Join(dir, "secrets/A"), 0o700))
		nodetest.WriteFile(t, filepath.Join(dir, "secrets/A/sasl.jaas.config"),
			regexp.MustCompile(`org\.apache.*`).FindString(input))
		file := nodetest.WriteFile(t, filepath.Join(dir, output), converted)
		newSite(t).kagami(exitOK, "", "apply -f "+file, "mirror A-to-C: created")
	})
}

func TestConvertedResourceMirrorsItsTopics(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a := newSite(t)
		b := newSite(t)
		for _, topic := range []string{"t", "tmp-1", "heartbeats", "mm2-offset-syncs.c.internal"} {
			nodetest.CreateTopic(t, a.cl, topic, 1, 1, nil)
		}
		resource := "kind: KafkaMirrorMaker2\nspec:\n  target: {alias: c}\n  mirrors:\n  - source: {alias: " +
			"a, bootstrapServers: '" + a.address + "'}\n" +
			"    topicsPattern: ^(?!tmp).*\n    sourceConnector: {config: {sync.topic.acls.enabled: false}}\n"
		b.kagami(exitFailed, resource, "apply -f -", "kagami mirror convert")
		b.kagami(exitOK, b.kagami(exitOK, resource, "mirror convert -"), "apply -f -", "mirror a-to-c: created")
		awaitDesired(t, b.mirrors, "t", messages.DesiredActive)
		b.kagami(exitOK, "", "status --wait 1m")
		topics, err := b.adm.ListTopics(t.Context())
		require.NoError(t, err)
		require.Equal(t, []string{"t"}, topics.Names())
	})
}

func TestSettingsOfMirrorMakerGetAHintFromEveryCommand(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		_, b := mirroredSites(t)
		const reference = `sasl.jaas.config=PlainLoginModule required username="u" password="${file:/hunter2:key}";`
		const declared = "mirrors:\n  m:\n    topics: [t]\n    config:\n      bootstrap.servers: a:1\n"
		for _, c := range []struct{ command, file, want string }{
			{"mirror create --mirror n --source a:1 --mirror-config FILE", "topics.exclude=a", "mirror.topics.exclude"},
			{"mirror create --mirror n --mirror-config FILE", "A.bootstrap.servers=a:1", "without a prefix"},
			{"mirror create --mirror n --source a:1 --mirror-config FILE", reference, "config provider"},
			{"check --source a:1 --mirror-config FILE", "replication.policy.class=x", "never renames"},
			{"mirror alter --set groups.exclude=a", "", "mirror.groups.exclude"},
			{"mirror alter --mirror-config FILE", reference, "config provider"},
			{"mirror start --topics ^(?!tmp).*", "", "--exclude"},
			{"mirror list --command-config FILE", reference, "config provider"},
			{"mirror list --command-config FILE", "A.security.protocol=SSL", "without a prefix"},
			{"target add --yes --target-config FILE", "C.bootstrap.servers=c:1", "without a prefix"},
			{"apply -f FILE", declared + "      sync.topic.acls.enabled: false", "mirror.acl.include"},
			{"apply -f FILE", declared + "      ssl.keystore.location: ${env:hunter2}", "config provider"},
			{"apply -f FILE", declared + "    groups: [g]", "mirror.groups.include"},
			{"apply -f FILE", "clusters = A, B\nA." + reference, "kagami mirror convert"},
		} {
			file := nodetest.WriteFile(t, filepath.Join(t.TempDir(), "settings"), c.file)
			require.NotContains(t, b.kagami(exitFailed, "", strings.Replace(c.command, "FILE", file, 1), c.want),
				"hunter2")
		}
		_, err := b.runKagami("kafka-configs", "--alter", "--entity-type", "cluster-mirrors", "--entity-name", "m",
			"--add-config", "topics.blacklist=a")
		require.ErrorContains(t, err, "mirror.topics.exclude")

		shared := nodetest.WriteFile(t, filepath.Join(t.TempDir(), "streams.properties"),
			"replication.factor=3\nbasic.auth.user.info=${env:X}")
		b.kagami(exitOK, "", "mirror list --command-config "+shared)
	})
}
