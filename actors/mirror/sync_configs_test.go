package mirror

import (
	"maps"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestConfigPlanCopiesOnlyEligibleConfigs(t *testing.T) {
	const pending, unlimited = config.MirrorConfigsPending, "9223372036854775807"
	type m = map[string]string
	timestamps := func(kind, before, after string) m {
		return m{
			"message.timestamp.type": kind, "message.timestamp.before.max.ms": before,
			"message.timestamp.after.max.ms": after,
		}
	}
	keep := m{config.MirrorLogStartFollow: "false"}
	rows := []struct {
		name     string
		mirror   map[string]string
		local    map[string]string
		copied   []string
		stored   m // the deferred configs before the sync
		deferred m // the deferred configs that the sync stores
		source   fetch.TopicConfigs
		want     []string // "key=value" for a set, "-key" for a deletion
		notes    []string // expected substring of each warning about a skipped config
		errs     int
	}{
		{name: "nothing"},
		{name: "missing and different", local: map[string]string{"retention.ms": "1"},
			source: fetch.TopicConfigs{Overrides: map[string]string{"retention.ms": "2", "cleanup.policy": "compact"}},
			want:   []string{"cleanup.policy=compact", "retention.ms=2"}},
		{
			name: "equal", local: m{"retention.ms": "2"}, copied: []string{"retention.ms"},
			source: fetch.TopicConfigs{Overrides: m{"retention.ms": "2"}},
		},
		{name: "equal before it was copied", local: m{"retention.ms": "2", "segment.bytes": "14"},
			source: fetch.TopicConfigs{Overrides: m{"retention.ms": "2", "segment.bytes": "14"}},
			want:   []string{"retention.ms=2"}},
		{name: "excluded by default", local: map[string]string{"min.insync.replicas": "1"},
			source: fetch.TopicConfigs{Overrides: map[string]string{
				"min.insync.replicas": "3", "message.timestamp.type": "LogAppendTime",
				"message.timestamp.after.max.ms": "1", "unclean.leader.election.enable": "true"}},
			deferred: m{
				"message.timestamp.type": "LogAppendTime", "message.timestamp.before.max.ms": unlimited,
				"message.timestamp.after.max.ms": "1", "min.insync.replicas": "3",
			}},
		{name: "timestamp limits of Kafka 2", source: fetch.TopicConfigs{Defaults: m{
			"message.timestamp.type": "CreateTime", timestampDifference: "5000",
		}},
			deferred: timestamps("CreateTime", "5000", "5000")},
		{name: "timestamp limits of Kafka 3",
			source: fetch.TopicConfigs{Overrides: m{"message.timestamp.after.max.ms": "70"},
				Defaults: m{
					"message.timestamp.type": "CreateTime", timestampDifference: "5000",
					"message.timestamp.before.max.ms": unlimited,
				}},
			deferred: timestamps("CreateTime", "5000", "70")},
		{
			name: "timestamp configs are stored", stored: timestamps("CreateTime", unlimited, unlimited),
			source: fetch.TopicConfigs{Defaults: m{"message.timestamp.type": "CreateTime"}},
		},
		{name: "timestamp limit that fences the source", stored: timestamps("CreateTime", "5000", unlimited),
			source: fetch.TopicConfigs{
				Defaults:  m{"message.timestamp.type": "CreateTime"},
				Overrides: m{"message.timestamp.before.max.ms": "0"},
			}, notes: []string{"before.max.ms"}},
		{
			name: "inherited codec", source: fetch.TopicConfigs{Defaults: m{"compression.type": "zstd"}},
			want: []string{"compression.type=zstd"},
		},
		{name: "no inherited codec", source: fetch.TopicConfigs{Defaults: m{"compression.type": "producer"}}},
		{name: "always excluded", mirror: map[string]string{config.MirrorTopicPropertiesExclude: "x"},
			source: fetch.TopicConfigs{Overrides: map[string]string{
				"mirror.name": "other", "mirror.replication.throttled.replicas": "*",
				"mirror.support.unclean.leader.election": "true"}}},
		{name: "custom exclude list", mirror: map[string]string{config.MirrorTopicPropertiesExclude: "retention.ms"},
			source: fetch.TopicConfigs{Overrides: map[string]string{
				"retention.ms": "3", "message.timestamp.type": "LogAppendTime",
			}},
			want:     []string{"message.timestamp.type=LogAppendTime"},
			deferred: timestamps("LogAppendTime", unlimited, unlimited)},
		{name: "nothing that blocks writes", mirror: m{config.MirrorTopicPropertiesExclude: ""},
			local: m{"min.insync.replicas": "3"}, copied: []string{"min.insync.replicas"},
			source: fetch.TopicConfigs{Overrides: m{
				"min.insync.replicas": "3", "message.timestamp.before.max.ms": "0", "max.message.bytes": "1",
				"segment.bytes": "14",
			}},
			want: []string{"-min.insync.replicas"}, deferred: m{"min.insync.replicas": "3"},
			notes: []string{"max.message.bytes", "segment.bytes", "before.max.ms"}},
		{name: "broker defaults", local: m{pending: "true"},
			source: fetch.TopicConfigs{Defaults: m{
				"retention.ms": "-1", "retention.bytes": "-2", "max.message.bytes": "9000000", "flush.ms": "5",
			}},
			want: []string{"max.message.bytes=9000000", "retention.bytes=-1", "retention.ms=-1", "-" + pending}},
		{
			name: "pending while the policy is unsupported", local: m{pending: "true"},
			source: fetch.TopicConfigs{Defaults: m{"cleanup.policy": "archive"}}, notes: []string{"cleanup.policy"},
		},
		{
			name: "pending while retention is hidden", local: m{pending: "true"},
			source: fetch.TopicConfigs{Hidden: []string{"retention.ms"}},
		},
		{
			name: "pending while the source is", local: m{pending: "true"},
			source: fetch.TopicConfigs{Overrides: m{pending: "true"}, Defaults: m{"retention.ms": "5"}},
		},
		{name: "no fallback to local retention", local: m{"retention.ms": "-1"}, copied: []string{"retention.ms"}},
		{name: "not following: reductions", mirror: keep,
			local:  m{"retention.ms": "9", "retention.bytes": "-1", "cleanup.policy": "compact"},
			copied: []string{"cleanup.policy", "retention.bytes", "retention.ms"},
			source: fetch.TopicConfigs{Defaults: m{
				"retention.ms": "1", "retention.bytes": "5", "cleanup.policy": "compact,delete",
			}}, notes: []string{"cleanup.policy", "retention.bytes", "retention.ms"}},
		{name: "not following: increases and first values", mirror: keep,
			local: m{"retention.ms": "9", "cleanup.policy": "compact,delete"},
			source: fetch.TopicConfigs{Defaults: m{
				"retention.ms": "-1", "retention.bytes": "5", "cleanup.policy": "compact",
			}}, want: []string{"cleanup.policy=compact", "retention.bytes=5", "retention.ms=-1"}},
		{name: "not following: replaced policy", mirror: keep, local: m{"cleanup.policy": "delete"},
			source: fetch.TopicConfigs{Overrides: m{"cleanup.policy": "compact"}}, want: []string{"cleanup.policy="},
			notes: []string{"cleanup.policy"}},
		{name: "only copied keys are deleted", local: map[string]string{"segment.ms": "2", "segment.bytes": "1048576"},
			copied: []string{"segment.ms"},
			source: fetch.TopicConfigs{Overrides: map[string]string{}}, want: []string{"-segment.ms"}},
		{name: "deleted on the source but now excluded",
			mirror: map[string]string{config.MirrorTopicPropertiesExclude: "segment.ms"},
			local:  map[string]string{"segment.ms": "2"}, copied: []string{"segment.ms"},
			source: fetch.TopicConfigs{Overrides: map[string]string{}}},
		{
			name: "not dropped, only hidden", local: map[string]string{"segment.ms": "2"},
			copied: []string{"segment.ms"}, source: fetch.TopicConfigs{Hidden: []string{"segment.ms"}},
		},
		{name: "unknown key and bad value alone", source: fetch.TopicConfigs{Overrides: map[string]string{
			"future.key": "1", "segment.bytes": "many", "remote.storage.enable": "true", "retention.ms": "5",
		}},
			want: []string{"retention.ms=5"}, notes: []string{"segment.bytes"}},
		{name: "conflict with a local override", local: map[string]string{"max.compaction.lag.ms": "10"},
			source: fetch.TopicConfigs{Overrides: map[string]string{"min.compaction.lag.ms": "20"}},
			notes:  []string{"min.compaction.lag.ms"}},
		{
			name: "unreadable", local: map[string]string{"retention.ms": "2"}, copied: []string{"retention.ms"},
			source: fetch.TopicConfigs{Err: &fetch.CodeError{Code: 29}}, errs: 1,
		},
		{
			name: "gone from the source", local: map[string]string{"retention.ms": "2"},
			copied: []string{"retention.ms"}, source: fetch.TopicConfigs{Err: &fetch.CodeError{Code: 3}},
		},
	}
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			topic := &metadata.Topic{
				Name: "t", Configs: row.local, Sync: metadata.ConfigSync{Copied: row.copied, Deferred: row.stored},
			}
			before := maps.Clone(row.local)
			plan := planTopicConfigs([]*metadata.Topic{topic}, row.mirror,
				map[string]fetch.TopicConfigs{"t": row.source})
			var got []string
			var deferred m
			for _, r := range plan.changes {
				deferred = r.Deferred
				for _, c := range r.Changes {
					if c.Op == messages.ConfigDelete {
						got = append(got, "-"+c.Name)
					} else {
						got = append(got, c.Name+"="+*c.Value)
					}
				}
			}
			if d := cmp.Diff(row.want, got); d != "" {
				t.Error(d)
			}
			require.Equal(t, row.deferred, deferred)
			require.Len(t, plan.errs, row.errs)
			require.Len(t, plan.notes, len(row.notes))
			for i, n := range row.notes {
				require.Contains(t, plan.notes[i].text, n)
			}
			require.Equal(t, before, row.local, "the image must not be modified")
		})
	}
}

func TestMirroredTopicThatIsLockedOnTheSourceIsARisk(t *testing.T) {
	topics := []*metadata.Topic{
		{Name: "locked", Mirror: "m", Desired: messages.DesiredActive},
		{Name: "limited", Mirror: "m", Desired: messages.DesiredActive},
		{Name: "returning", Mirror: "m", Desired: messages.DesiredStopped},
	}
	read := map[string]fetch.TopicConfigs{
		"locked":    {Overrides: messages.TargetLock()},
		"limited":   {Overrides: map[string]string{messages.LockSize: "1000"}},
		"returning": {Overrides: messages.TargetLock()},
	}
	found, _ := protection.Find(findLocked(topics, read), protection.KindSourceLocked)
	require.True(t, found.Risk)
	require.Equal(t, []string{"locked"}, found.Topics)
	require.Empty(t, findLocked(topics[1:], read))
}
