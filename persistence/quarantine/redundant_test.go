package quarantine

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestEntryIsRedundantOnlyOnceItsLogHasBeenCopiedAgain(t *testing.T) {
	copying := LogState{1, 3, messages.ModeMirroring, true}
	copied := LogState{1, 4, messages.ModeMirroring, true}
	stopping := LogState{1, 10_000, messages.ModeSealed, true}
	stopped := LogState{1, 10_000, messages.ModeWritable, true}
	for name, row := range map[string]struct {
		reason messages.RemovalReason
		states []LogState
		want   bool
	}{
		"not truncated yet":        {messages.RemovalReversal, []LogState{{0, 4, messages.ModeMirroring, true}}, false},
		"being copied":             {messages.RemovalReversal, []LogState{copying}, false},
		"copied, and then stopped": {messages.RemovalReversal, []LogState{copying, copied, stopped}, true},
		"stopped during the copy":  {messages.RemovalReversal, []LogState{copying, stopping, stopped, copied}, false},
		"not caught up": {
			messages.RemovalReversal, []LogState{{1, 9, messages.ModeMirroring, false}}, false,
		},
		"returned":          {messages.RemovalReturn, []LogState{copied}, true},
		"a tail":            {messages.RemovalTargetTail, []LogState{copied}, false},
		"an unknown reason": {"new", []LogState{copied}, false},
	} {
		f := newFixture(t, 2)
		f.keep(row.reason, 0, 4)
		for _, state := range row.states {
			require.NoError(t, f.ObserveCopy(info.Key, state))
			f.reopen()
		}
		require.Equal(t, row.want, f.List()[0].Redundant, name)
	}
}
