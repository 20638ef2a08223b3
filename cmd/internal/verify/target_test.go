package verify

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cmd/internal/compare"
	"kagami/messages"
)

func TestRowsDescribeTheTarget(t *testing.T) {
	local := compare.Row{Topic: "orders", SourceEnd: 100, DestEnd: 100}
	for name, c := range map[string]struct {
		target     messages.TargetProgress
		end        int64
		difference string
	}{
		"complete":                {messages.TargetProgress{Topic: "orders", Copied: 120, Limit: 120}, 100, ""},
		"at the consistent point": {messages.TargetProgress{Topic: "orders", Copied: 90, Limit: 90}, 90, ""},
		"behind": {
			messages.TargetProgress{Topic: "orders", Copied: 40, Limit: 100}, 40,
			"the target lacks the records from offset 40 on",
		},
		"damaged": {
			messages.TargetProgress{Topic: "orders", Copied: 100, Limit: 100, Problem: "a batch differs"}, 100,
			"on the target: a batch differs",
		},
		"unreachable": {
			messages.TargetProgress{Topic: "orders", Copied: messages.NoOffset, Limit: 100}, 0,
			"the target is not known to have the partition",
		},
		"missing": {
			messages.TargetProgress{Topic: "other", Copied: 100, Limit: 100}, 0,
			"the target is not known to have the partition",
		},
	} {
		t.Run(name, func(t *testing.T) {
			report := messages.TargetReport{Partitions: []messages.TargetProgress{c.target}}
			rows, equal := describeTarget(report, []string{"orders"}, []compare.Row{local})
			require.Equal(t, c.difference, rows[0].Difference)
			require.Equal(t, c.end, rows[0].DestEnd)
			require.Equal(t, c.difference == "", equal)
		})
	}
}

func TestTargetDoesNotHideADifferenceFromTheSource(t *testing.T) {
	local := []compare.Row{{Topic: "orders", DestEnd: 100, Difference: "offset 7 differs"}}
	report := messages.TargetReport{Partitions: []messages.TargetProgress{{Topic: "orders", Copied: 100, Limit: 100}}}
	rows, _ := describeTarget(report, []string{"orders"}, local)
	require.Equal(t, local, rows)
}

func TestProblemOfOneTopicOnTheTargetLeavesTheOthersEqual(t *testing.T) {
	local := []compare.Row{{Topic: "orders", DestEnd: 100}, {Topic: "taken", DestEnd: 100}}
	report := messages.TargetReport{
		Problem: "the name is taken", Stuck: []string{"taken"},
		Partitions: []messages.TargetProgress{
			{Topic: "orders", Copied: 100, Limit: 100}, {Topic: "taken", Copied: 100, Limit: 100},
		},
	}
	rows, _ := describeTarget(report, []string{"orders", "taken"}, local)
	require.Empty(t, rows[0].Difference)
	require.Equal(t, "on the target: the name is taken", rows[1].Difference)
}
