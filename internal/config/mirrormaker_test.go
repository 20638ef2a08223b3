package config

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestSettingsOfMirrorMakerNameTheirReplacement(t *testing.T) {
	for want, keys := range map[string][]string{
		MirrorTopicsInclude: {"topics", "A->B.topics", "topicsPattern"},
		"--exclude": {
			"topics.exclude", "topics.blacklist", "A->B.topics.exclude", "topicsExcludePattern",
		},
		MirrorGroupsInclude:          {"groups", "groupsPattern", "sync.group.offsets.enabled"},
		MirrorGroupsExclude:          {"groups.exclude", "groups.blacklist", "a->b.groups.exclude"},
		MirrorGroupsSyncInterval:     {"sync.group.offsets.interval.seconds"},
		MirrorACLInclude:             {"sync.topic.acls.enabled"},
		MirrorTopicPropertiesExclude: {"sync.topic.configs.enabled", "config.properties.exclude"},
		MirrorStartPosition:          {"A.consumer.auto.offset.reset"},
		"without a prefix": {
			"A.bootstrap.servers", "us.east.bootstrap.servers", "A.sasl.jaas.config",
			"source.cluster.ssl.truststore.location",
		},
		"have no prefix": {"A.consumer.sasl.jaas.config", "producer.override.linger.ms", "A->B.anything"},
		"never renames": {
			"replication.policy.class", "replication.policy.separator", "source.cluster.alias",
		},
		"default.replication.factor": {"replication.factor", "A->B.replication.factor"},
		"no checkpoints": {
			"emit.heartbeats.enabled", "offset-syncs.topic.replication.factor", "checkpoints.topic.replication.factor",
		},
		"by itself":           {"refresh.topics.interval.seconds"},
		"Kafka Connect":       {"tasks.max", "offset.storage.replication.factor"},
		"{file: PATH}":        {"config.providers", "config.providers.file.class"},
		"a mirror of its own": {"clusters", "A->B.enabled"},
	} {
		for _, key := range keys {
			for _, err := range []error{Mirror().Check(key, "hunter2"), CheckDeclarable(key)} {
				require.ErrorIs(t, err, messages.ErrInvalidConfig, key)
				require.ErrorContains(t, err, want, key)
				require.NotContains(t, err.Error(), "hunter2")
			}
		}
	}
	for _, key := range Mirror().Names() {
		require.Empty(t, MirrorMakerAdvice(key), key)
	}
	require.ErrorContains(t, Mirror().Check("mirror.topics.exclud", ""), "did you mean "+MirrorTopicsExclude)
	require.NotContains(t, Topic().Check("replication.factor", "3").Error(), "MirrorMaker")
}

func TestReferenceToConfigProviderIsRejectedWithoutItsValue(t *testing.T) {
	for _, value := range []string{
		"${file:/hunter2:key}", "${env:hunter2}", "${dir:/hunter2:key}", "${secrets:ns/hunter2:key}",
		"${vault:hunter2:key}", "x${env:hunter2}y",
		`M required username="u" password="${secretsManager:hunter2:key}";`,
		`M required username=u password=${ssm:hunter2};`,
	} {
		for _, key := range []string{SASLJAAS, SSLKeyPassword, BootstrapServers, MirrorTopicsInclude} {
			err := Mirror().Check(key, value)
			require.ErrorContains(t, err, "{file: PATH} or {env: NAME}", value)
			require.NotContains(t, err.Error(), "hunter2")
		}
	}
	for _, password := range []string{"pa$$", "${", "${abc}", "a${b:c}d", "${b:c}d", "${file:", "$file:{x}"} {
		require.NoError(t, Mirror().Check(SSLKeyPassword, password))
		require.NoError(t, Mirror().Check(SASLJAAS, `M required username="u" password="`+password+`";`))
	}
}

func TestPatternsOfJavaNameTheWayOut(t *testing.T) {
	for pattern, want := range map[string]string{
		"^(?!tmp).*": "--exclude", "(?=a).*": "--exclude", ".*(?<!-tmp)": "--exclude", "a.*+": "plain quantifiers",
	} {
		require.ErrorContains(t, Mirror().Check(MirrorTopicsInclude, pattern), want)
	}
}
