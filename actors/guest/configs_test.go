package guest

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch/kraft"
	"kagami/internal/config"
	"kagami/persistence/metadata"
)

func TestOnlyAKnownSettingRulesOutAllowEveryone(t *testing.T) {
	const standard = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer "
	for configs, want := range map[string]bool{
		standard: false,
		standard + "allow.everyone.if.no.acl.found=false":           false,
		standard + "allow.everyone.if.no.acl.found=true":            true,
		standard + "allow.everyone.if.no.acl.found=" + kraft.Hidden: true,
		"authorizer.class.name=com.example.Authorizer":              true,
	} {
		parsed := map[string]string{}
		for pair := range strings.FieldsSeq(configs) {
			key, value, _ := strings.Cut(pair, "=")
			parsed[key] = value
		}
		require.Equal(t, want, mayAllowEveryone(parsed), configs)
	}
}

func TestTargetsDefaultsDoNotChangeHowATopicTreatsWrites(t *testing.T) {
	configsOn := func(defaults map[string]string) map[string]string {
		planned, _ := PlanTopic(&metadata.Topic{}, nil, 1, config.TopicValues(nil, defaults))
		return planned.Configs
	}
	other := map[string]string{
		"log.message.timestamp.type": "LogAppendTime", "compression.type": "zstd",
		"log.message.timestamp.before.max.ms": "1000", "log.message.timestamp.after.max.ms": "9223372036854775807",
	}
	for _, key := range append(config.Deferred(), config.CompressionType) {
		require.Equal(t, config.TopicValues(nil, nil).String(key), configsOn(other)[key], key)
	}
	require.Equal(t, "CreateTime", configsOn(nil)[config.MessageTimestampType], "the default can change at any time")
	require.NotContains(t, configsOn(nil), config.CompressionType)
}
