package cut

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/batch"
)

func TestReportContinuesAcrossAnOffsetJump(t *testing.T) {
	for from, want := range map[int64]bool{10: true, 9: false} {
		s := NewScanner(from)
		for h, raw, rest, err := batch.Next(batch.OffsetJump(10, 500, 0, 1,
			"source")); err == nil; h, raw, rest, err = batch.Next(rest) {
			require.NoError(t, s.Add(h, raw, nil))
		}
		report, complete := s.Report()
		require.Equal(t, want, complete, from)
		require.EqualValues(t, 500, report.End)
	}
}
