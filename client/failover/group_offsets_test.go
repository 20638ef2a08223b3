package failover

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/client"
	"kagami/fsm/protection"
	"kagami/messages"
)

// The copy has the offsets from 10 to 20.
func TestGroupMustContinueWhereItStopped(t *testing.T) {
	t.Parallel()
	tp := messages.TopicPartition{Topic: "t"}
	for name, tc := range map[string]struct {
		sourceStart, source, copied int64
		differs, skips              bool
	}{
		"equal":                         {0, 15, 15, false, false},
		"at the start position":         {0, 10, 10, false, false},
		"below the start position":      {0, 9, 10, false, true},
		"expired on both clusters":      {10, 5, 10, false, false},
		"expired since it was copied":   {10, 5, 5, false, false},
		"beyond the source's end":       {10, 25, 20, false, false},
		"stale and below the log start": {10, 10, 5, true, false},
		"stale and beyond the end":      {10, 20, 25, true, false},
	} {
		c := groupComparison{
			source: sourceState{ends: offsets{tp: 20}, committed: map[string]offsets{"g": {tp: tc.source}}},
			copied: map[string]offsets{"g": {tp: tc.copied}}, starts: offsets{tp: 10},
			sourceStarts: offsets{tp: tc.sourceStart},
		}
		require.Equal(t, [2]bool{tc.differs, tc.skips}, [2]bool{c.differs("g", tp), c.wouldSkip("g", tp)}, name)
	}
}

func TestUnreadableGroupBelowTheStartBlocks(t *testing.T) {
	t.Parallel()
	s := &switchover{copiesGroup: func(group string) bool { return group != "excluded" }}
	c := groupComparison{source: sourceState{topics: []string{"t"}, groups: []kadm.ListedGroup{{Group: "elsewhere"}}}}
	for name, tc := range map[string]struct {
		finding  protection.Finding
		problems int
	}{
		"uses other topics":    {protection.Finding{Groups: []string{"elsewhere"}}, 0},
		"was just excluded":    {protection.Finding{Groups: []string{"excluded"}}, 0},
		"hidden on the source": {protection.Finding{Groups: []string{"unlisted"}}, 1},
		"hidden here":          {protection.Finding{Hidden: 1}, 1},
	} {
		tc.finding.Kind = protection.KindBelowStart
		require.Len(t, s.describeSkips(client.MirrorStatus{Findings: []protection.Finding{tc.finding}}, c),
			tc.problems, name)
	}
}
