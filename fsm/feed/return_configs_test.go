package feed

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
)

func configsOf(pairs string) map[string]string {
	configs := map[string]string{}
	for pair := range strings.FieldsSeq(pairs) {
		key, value, _ := strings.Cut(pair, "=")
		configs[key] = value
	}
	return configs
}

func TestConfigsFollowTheWritesInAReturn(t *testing.T) {
	const neverCopied = "min.insync.replicas=2 unclean.leader.election.enable=true vendor.key=1"
	mirror := map[string]string{config.MirrorTopicPropertiesExclude: "segment.ms,unclean.leader.election.enable"}
	defaults := config.TopicValues(nil, configsOf("log.retention.ms=5000"))
	for name, row := range map[string]struct {
		local, own, want string
		rewound          bool
	}{
		"changed":               {local: "retention.ms=2", own: "retention.ms=1", want: "retention.ms=2"},
		"inherited":             {local: "retention.ms=5000"},
		"inherited and changed": {local: "retention.ms=2", want: "retention.ms=2"},
		"another order": {
			local: "cleanup.policy=compact,delete", own: "cleanup.policy=delete,compact",
			want: "cleanup.policy=delete,compact",
		},
		"set by the stop": {
			local: "message.timestamp.type=LogAppendTime", want: "message.timestamp.type=LogAppendTime",
		},
		"only a default": {own: "retention.ms=1 max.message.bytes=900", want: "retention.ms=1 max.message.bytes=900"},
		"excluded":       {local: "segment.ms=2", own: "segment.ms=1", want: "segment.ms=1"},
		"excluded and inherited": {
			local: "segment.ms=2 min.insync.replicas=3 remote.storage.enable=true mirror.name=m",
		},
		"never copied":   {local: "min.insync.replicas=1", own: neverCopied, want: neverCopied},
		"small segments": {local: "segment.bytes=1000", want: "segment.bytes=1048576"},
		"rewound": {
			own: "max.compaction.lag.ms=1 segment.ms=1 " + neverCopied, want: "segment.ms=1 " + neverCopied,
			rewound: true,
		},
	} {
		got := FollowConfigs(configsOf(row.local), mirror, defaults, row.rewound).Apply(configsOf(row.own))
		require.Equal(t, configsOf(row.want), got, name)
	}
}

func TestReturnChangesConfigsOnlyWithTheRelease(t *testing.T) {
	for _, aborts := range []bool{false, true} {
		s := readyReturn(t)
		before := s.kafka.topics[input.Topic].Configs
		s.changeTopic(input.Topic, func(t *LocalTopic) {
			t.Followed = FollowConfigs(
				configsOf("retention.ms=7 segment.ms=8"),
				nil,
				config.TopicValues(nil, nil),
				false,
			)
		})
		s.run(time.Minute)
		s.switchOver()
		s.awaitStep(messages.ReturnDraining)
		require.Equal(t, before, s.kafka.topics[input.Topic].Configs)
		if aborts {
			s.removeReturn()
		}
		s.endReturn()
		after := s.kafka.topics[input.Topic].Configs
		require.Equal(t, !aborts, after["retention.ms"] == "7" && after["segment.ms"] == "8", after)
		require.Equal(t, !aborts, s.returning.hasACLs)
	}
}

func TestNoConfigRemovesTheOnlyCopyUnlessThePlanHasSaidSo(t *testing.T) {
	s := readyReturn(t)
	s.stored.Adoption(input.Topic, s.kafka.topics[input.Topic].ID).SourceLacks = true
	follow := func(configs string) {
		s.changeTopic(input.Topic, func(t *LocalTopic) {
			t.Followed = FollowConfigs(configsOf(configs), nil, config.TopicValues(nil, nil), false)
		})
	}
	follow("retention.ms=7")
	s.run(time.Minute)
	require.Contains(t, s.decision.Status.Problem, "only copy")
	s.switchOver()
	s.run(time.Minute)
	require.Equal(t, messages.ReturnVerifying, s.stored.Step())

	follow("retention.ms=-1")
	s.endReturn()
	require.Equal(t, messages.TargetFinished, s.stored.Phase)
}
