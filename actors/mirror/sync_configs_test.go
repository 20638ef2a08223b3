package mirror

import (
	"maps"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestPlanTopicConfigs(t *testing.T) {
	const copied, pending = config.MirrorCopiedConfigs, config.MirrorConfigsPending
	type m = map[string]string
	keep := m{config.MirrorLogStartFollow: "false"}
	rows := []struct {
		name   string
		mirror map[string]string
		here   map[string]string
		source fetch.TopicConfigs
		want   []string // key=value, or -key
		notes  []string // parts of the texts
		errs   int
	}{
		{name: "nothing"},
		{name: "missing and different", here: map[string]string{"retention.ms": "1"},
			source: fetch.TopicConfigs{Overrides: map[string]string{"retention.ms": "2", "cleanup.policy": "compact"}}, want: []string{"cleanup.policy=compact", "retention.ms=2"}},
		{name: "equal", here: map[string]string{"retention.ms": "2"}, source: fetch.TopicConfigs{Overrides: map[string]string{"retention.ms": "2"}}},
		{name: "D31 excluded by default", here: map[string]string{"min.insync.replicas": "1"}, source: fetch.TopicConfigs{Overrides: map[string]string{
			"min.insync.replicas": "3", "message.timestamp.type": "LogAppendTime", "message.timestamp.after.max.ms": "1", "unclean.leader.election.enable": "true"}}},
		{name: "always excluded", mirror: map[string]string{config.MirrorTopicPropertiesExclude: "x"}, source: fetch.TopicConfigs{Overrides: map[string]string{
			"mirror.name": "other", "mirror.replication.throttled.replicas": "*", "mirror.support.unclean.leader.election": "true", copied: "retention.ms"}}},
		{name: "list overruled", mirror: map[string]string{config.MirrorTopicPropertiesExclude: "retention.ms"},
			source: fetch.TopicConfigs{Overrides: map[string]string{"retention.ms": "3", "message.timestamp.type": "LogAppendTime"}}, want: []string{"message.timestamp.type=LogAppendTime"}},
		{name: "nothing that blocks writes", mirror: m{config.MirrorTopicPropertiesExclude: ""}, here: m{"min.insync.replicas": "3", copied: "min.insync.replicas"},
			source: fetch.TopicConfigs{Overrides: m{"min.insync.replicas": "3", "message.timestamp.before.max.ms": "0", "max.message.bytes": "1", "segment.bytes": "14"}},
			want:   []string{"-min.insync.replicas"}, notes: []string{"max.message.bytes", "segment.bytes"}},
		{name: "broker defaults", here: m{pending: "true"}, source: fetch.TopicConfigs{Defaults: m{"retention.ms": "-1", "retention.bytes": "-2", "max.message.bytes": "9000000", "flush.ms": "5"}},
			want: []string{"max.message.bytes=9000000", "retention.bytes=-1", "retention.ms=-1", "-" + pending}},
		{name: "pending while the policy is unsupported", here: m{pending: "true"}, source: fetch.TopicConfigs{Defaults: m{"cleanup.policy": "archive"}}, notes: []string{"cleanup.policy"}},
		{name: "pending while retention is hidden", here: m{pending: "true"}, source: fetch.TopicConfigs{Hidden: []string{"retention.ms"}}},
		{name: "pending while the source is", here: m{pending: "true"}, source: fetch.TopicConfigs{Overrides: m{pending: "true"}, Defaults: m{"retention.ms": "5"}}},
		{name: "no fallback to local retention", here: m{"retention.ms": "-1", copied: "retention.ms"}},
		{name: "not following: reductions", mirror: keep, here: m{"retention.ms": "9", "retention.bytes": "-1", "cleanup.policy": "compact"},
			source: fetch.TopicConfigs{Defaults: m{"retention.ms": "1", "retention.bytes": "5", "cleanup.policy": "compact,delete"}}, notes: []string{"cleanup.policy", "retention.bytes", "retention.ms"}},
		{name: "not following: increases and first values", mirror: keep, here: m{"retention.ms": "9", "cleanup.policy": "compact,delete"},
			source: fetch.TopicConfigs{Defaults: m{"retention.ms": "-1", "retention.bytes": "5", "cleanup.policy": "compact"}}, want: []string{"cleanup.policy=compact", "retention.bytes=5", "retention.ms=-1"}},
		{name: "not following: replaced policy", mirror: keep, here: m{"cleanup.policy": "delete"},
			source: fetch.TopicConfigs{Overrides: m{"cleanup.policy": "compact"}}, want: []string{"cleanup.policy="}, notes: []string{"cleanup.policy"}},
		{name: "D52 dropped copied key, own key stays", here: map[string]string{"segment.ms": "2", "segment.bytes": "1048576", copied: "segment.ms"},
			source: fetch.TopicConfigs{Overrides: map[string]string{}}, want: []string{"-segment.ms"}},
		{name: "dropped, but excluded by now", mirror: map[string]string{config.MirrorTopicPropertiesExclude: "segment.ms"},
			here: map[string]string{"segment.ms": "2", copied: "segment.ms"}, source: fetch.TopicConfigs{Overrides: map[string]string{}}},
		{name: "not dropped, only hidden", here: map[string]string{"segment.ms": "2", copied: "segment.ms"}, source: fetch.TopicConfigs{Hidden: []string{"segment.ms"}}},
		{name: "unknown key and bad value alone", source: fetch.TopicConfigs{Overrides: map[string]string{"future.key": "1", "segment.bytes": "many", "remote.storage.enable": "true", "retention.ms": "5"}},
			want: []string{"retention.ms=5"}, notes: []string{"future.key", "remote.storage.enable", "segment.bytes"}},
		{name: "values that don't fit what is set here", here: map[string]string{"max.compaction.lag.ms": "10"},
			source: fetch.TopicConfigs{Overrides: map[string]string{"min.compaction.lag.ms": "20"}}, notes: []string{"min.compaction.lag.ms"}},
		{name: "unreadable", here: map[string]string{"retention.ms": "2", copied: "retention.ms"}, source: fetch.TopicConfigs{Err: &fetch.CodeError{Code: 29}}, errs: 1},
		{name: "gone from the source", here: map[string]string{"retention.ms": "2", copied: "retention.ms"}, source: fetch.TopicConfigs{Err: &fetch.CodeError{Code: 3}}},
	}
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			topic := &metadata.Topic{Name: "t", Configs: row.here}
			before := maps.Clone(row.here)
			plan := planTopicConfigs([]*metadata.Topic{topic}, row.mirror, map[string]fetch.TopicConfigs{"t": row.source})
			var got []string
			for _, r := range plan.changes {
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
			require.Len(t, plan.errs, row.errs)
			require.Len(t, plan.notes, len(row.notes))
			for i, n := range row.notes {
				require.Contains(t, plan.notes[i].text, n)
			}
			require.Equal(t, before, row.here, "an image is never written")
		})
	}
}
