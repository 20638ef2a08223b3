package shard

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/internal/clock"
	"kagami/messages"
)

func TestLastQuarterOfStreamIsReservedForFailover(t *testing.T) {
	records := func(class messages.Class, bytes int) journal.Operation {
		return journal.Operation{Kind: journal.OpAppend, Class: class, Batches: make([]byte, bytes)}
	}
	for name, row := range map[string]struct {
		stored, carried int64
		op              journal.Operation
		admitted        bool
	}{
		"mirrored records that fit":     {700, 0, records(messages.ClassMirror, 50), true},
		"mirrored records":              {700, 0, records(messages.ClassMirror, 51), false},
		"produced records":              {800, 0, records(messages.ClassClient, 1), false},
		"largest append at half":        {500, 0, records(messages.ClassClient, 500), true},
		"carried operations are exempt": {1200, 700, records(messages.ClassClient, 100), true},
		"state record":                  {900, 0, records(messages.ClassInternal, 50), true},
		"mode change":                   {900, 0, journal.Operation{Kind: journal.OpMode}, true},
	} {
		t.Run(name, func(t *testing.T) {
			s := &Shard{set: &Set{opts: Options{BytesMax: 1000}, clock: clock.Wall{}}}
			s.usage.delivered.Store(row.stored)
			s.usage.carried.Store(row.carried)
			release, err := s.admit(t.Context(), row.op)
			if row.admitted {
				require.NoError(t, err)
				release()
			} else {
				require.ErrorIs(t, err, journal.ErrJournalFull)
				require.ErrorIs(t, err, messages.ErrNotLeader, "the writer must retry")
			}
			require.Zero(t, s.usage.pending.Load())
		})
	}
}
