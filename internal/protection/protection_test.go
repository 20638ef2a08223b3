package protection

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestSummaryReportsTheWorstPartition(t *testing.T) {
	const s = time.Second
	good, slow := Partition{Level: Protected, Lag: 2, RPO: s}, Partition{Level: CatchingUp, Reason: "lags", Lag: 50, RPO: 40 * s}
	stopped := Partition{Level: FailedOver, Lag: -1, RPO: -1}
	for name, tc := range map[string]struct {
		partitions []Partition
		conflicts  []string
		offsetsAge time.Duration

		want       Level
		wantReason string
		wantLag    int64
		wantRPO    time.Duration
	}{
		"protected":           {[]Partition{good, good}, nil, s, Protected, "", 4, s},
		"one is behind":       {[]Partition{good, slow}, nil, s, CatchingUp, "t-1: lags", 52, 40 * s},
		"one is unreported":   {[]Partition{slow, Unreported()}, nil, s, AtRisk, "t-1: its leader did not respond", -1, -1},
		"unknown level":       {[]Partition{{Reason: "old node"}}, nil, s, AtRisk, "t-0: old node", 0, 0},
		"no topics":           {nil, nil, -1, AtRisk, "no topic is mirrored", -1, -1},
		"failed over":         {[]Partition{stopped}, nil, time.Hour, FailedOver, "", -1, -1},
		"partly failed over":  {[]Partition{stopped, good}, nil, s, PartlyFailedOver, "", 2, s},
		"name conflict":       {[]Partition{good}, []string{"x"}, s, AtRisk, "not mirrored because a local topic has the same name: x", 2, s},
		"old group offsets":   {[]Partition{good}, nil, time.Hour, AtRisk, "group offsets were last copied 1h0m0s ago", 2, s},
		"offsets not yet due": {[]Partition{good}, nil, -1, CatchingUp, "group offsets have not been copied yet", 2, s},
	} {
		t.Run(name, func(t *testing.T) {
			var sum Summary
			for i, p := range tc.partitions {
				var one Summary
				one.Add(messages.TopicPartition{Topic: "t", Partition: int32(i)}, p)
				sum.Merge(one)
			}
			sum.AddMirror(tc.conflicts, "", tc.offsetsAge)
			level, reason := sum.Level()
			require.Equal(t, []any{tc.want, tc.wantReason, tc.wantLag, tc.wantRPO}, []any{level, reason, sum.Lag(), sum.RPO()})
		})
	}
}
