package rewind

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func parseConfigs(text string) map[string]string {
	configs := map[string]string{}
	for config := range strings.FieldsSeq(text) {
		key, value, _ := strings.Cut(config, "=")
		configs[key] = value
	}
	return configs
}

// configure replaces the configs of the topic t.
func (f *fixture) configure(copied, local string) {
	topic := f.now.Topics["t"]
	topic.Configs, topic.Local = parseConfigs(copied), parseConfigs(local)
	f.now.Topics["t"] = topic
}

func TestEveryPointOfTheWindowLimitsCompaction(t *testing.T) {
	const compact = "cleanup.policy=compact "
	for configs, want := range map[string]Compaction{
		"cleanup.policy=delete":                 {},
		"cleanup.policy=":                       {},
		"cleanup.policy=delete,compact":         {Allowed: true},
		compact + "min.compaction.lag.ms=7":     {Allowed: true, MinLagMillis: 7},
		compact + "max.compaction.lag.ms=7":     {Allowed: true, MaxLagMillis: 7},
		compact + "delete.retention.ms=7":       {Allowed: true, DeleteRetentionMillis: 7},
		compact + "min.cleanable.dirty.ratio=1": {Allowed: true, MinDirtyRatio: 1},
	} {
		for _, copiedAndLocal := range [][2]string{{configs, ""}, {"", configs}} {
			f := newFixture(t, "t")
			f.configure(compact, "")
			oldest := f.take()
			f.configure(copiedAndLocal[0], copiedAndLocal[1])
			f.take()
			f.configure(compact, "")
			newest := f.take()
			if want.Allowed {
				want.AsOf = oldest
			}
			require.Equal(t, want, f.holdOf("t").Compaction, configs)
			f.reload()
			require.Equal(t, want, f.holdOf("t").Compaction, "%s after a restart", configs)

			f.Advance(f.take(), time.Minute, nil, SpaceEnough)
			require.Equal(t, Compaction{Allowed: true, AsOf: newest}, f.holdOf("t").Compaction, configs)
		}
	}
}

func TestCompactionThatIsTurnedOnIsKnownWhileAnEarlierPointIs(t *testing.T) {
	f := newFixture(t, "t")
	for _, policy := range []string{"", "compact", "compact,delete", "delete"} {
		f.configure("cleanup.policy="+policy, "")
		f.take()
		require.Empty(t, f.NewlyCompacted(), policy)
	}
	want := map[string]int64{"t": f.Newest()}
	for _, policy := range []string{"compact", "delete"} {
		f.configure("cleanup.policy="+policy, "")
		f.take()
		f.reload()
		require.Equal(t, want, f.NewlyCompacted(), policy)
	}
	_, err := f.Thin(f.Newest()+Span.Milliseconds(), 0, nil)
	require.NoError(t, err)
	require.Empty(t, f.NewlyCompacted())
}

func TestSegmentThatWasActiveAtThePointIsNotCompacted(t *testing.T) {
	f := newFixture(t, "t")
	f.take()
	require.Less(t, f.holdOf("t").Stable, f.now.Logs[first("t")].End)
}

func TestWindowEndsEvenIfNoPointCanBeTaken(t *testing.T) {
	f := newFixture(t, "t")
	f.take()
	require.True(t, f.holds.HasPoints())
	require.True(t, f.Advance(f.Newest(), 0, nil, SpaceEnough))
	holds, changed, err := f.Holds()
	require.NoError(t, err)
	require.True(t, changed)
	require.False(t, holds.HasPoints())
}

func TestLocalCleanupConfigReturnsOnlyIfItRemovesMore(t *testing.T) {
	for name, tc := range map[string]struct{ copiedThen, localThen, copiedNow, localNow, want string }{
		"lowered": {
			localThen: "retention.bytes=-1", localNow: "retention.bytes=5", want: "retention.bytes=-1",
		},
		"raised": {localThen: "retention.ms=5", localNow: "retention.ms=-1"},
		"another policy": {
			localThen: "cleanup.policy=compact", localNow: "cleanup.policy=delete", want: "cleanup.policy=compact",
		},
		"one policy less":  {localThen: "cleanup.policy=compact,delete", localNow: "cleanup.policy=delete"},
		"copied since":     {localThen: "retention.ms=-1", copiedNow: "retention.ms=5", want: "retention.ms=-1"},
		"excluded, raised": {copiedThen: "retention.ms=5", localNow: "retention.ms=10"},
		"unknown then":     {localNow: "retention.ms=10"},
	} {
		f := newFixture(t, "t")
		f.configure(tc.copiedThen, tc.localThen)
		at := f.take()
		f.configure(tc.copiedNow, tc.localNow)
		require.Equal(t, parseConfigs(tc.want), f.plan(at, "t").Topics[0].Configs, name)
	}
}

func TestPlanWarnsOfRecordsThatExpireAfterTheRewind(t *testing.T) {
	f := newFixture(t, "t")
	f.configure("cleanup.policy=delete retention.ms=3600000", "")
	at := f.take()
	f.now.EndedAt += 10 * minute
	require.Empty(t, f.plan(at, "t").Warnings)
	f.now.EndedAt += 30 * minute
	require.Contains(t, f.plan(at, "t").Warnings[0].Text, "applies again after the rewind")
	f.configure("cleanup.policy=delete", "retention.ms=-1")
	require.Empty(t, f.plan(at, "t").Warnings)
}
