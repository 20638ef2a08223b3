package catchup

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Each line lists the states in which one event leaves a replica, under any facts, for the source
// states Opening, InSync, Unannounced, Buffering, Replaying, Copying, Replacing and Draining. A dot
// means that no row matches.
var wantTargets = map[Event]string{
	Opened:         "Copying/InSync/Replaying/Unannounced . . . . . . .",
	Attached:       ". . . . Replaying Copying . .",
	Announced:      ". . InSync . . . . .",
	DiskFailed:     ". Buffering Buffering . . . . .",
	Overflowed:     ". . . Replaying Replaying Copying Replacing Copying",
	LogShortened:   ". . . Copying/Replaying Copying/Replaying . . Copying",
	Replayed:       ". . . . Buffering . . .",
	ReplayTrimmed:  ". . . . Copying . . .",
	PeerHasRecords: ". . . ./Draining ./Copying . . .",
	Missed:         ". Copying Copying Copying Copying Copying Copying Copying",
	Damaged:        ". Replacing . Replacing Replacing . . Replacing",
	LogEmptied:     ". . . . . . Copying .",
	CopyFailed:     ". . . . . . Copying .",
	Adopted:        ". . . . . Draining . .",
	AllBlank:       ". . . . . ./Draining . .",
	BufferApplied:  ". . . InSync . . . InSync",
}

func TestEveryStateAndEventHasItsTarget(t *testing.T) {
	for e := Opened; e <= BufferApplied; e++ {
		var line []string
		for s := Opening; s <= Draining; s++ {
			var targets []string
			for f := range 2 * PinnedLong {
				matching := slices.DeleteFunc(slices.Clone(transitions), func(t Transition) bool {
					return !t.matches(s, e, f)
				})
				require.LessOrEqual(t, len(matching), 1, "%s, event %d, facts %b", s, e, f)
				r := &fakeReplica{}
				m := Machine{replica: r, state: s}
				require.NoError(t, m.fire(input{event: e, facts: f, stored: func() uint64 { return 1 }}))
				if len(r.moves) == 0 {
					require.Equal(t, s, m.State())
					targets = append(targets, ".")
				} else {
					targets = append(targets, m.State().String())
				}
			}
			slices.Sort(targets)
			line = append(line, strings.Join(slices.Compact(targets), "/"))
		}
		require.Equal(t, wantTargets[e], strings.Join(line, " "), "event %d", e)
	}
}

func TestRowsKeepTheRulesOfTheTable(t *testing.T) {
	names := make(map[string]bool)
	for _, row := range transitions {
		require.False(t, names[row.Name] || row.Why == "", row.Name)
		names[row.Name] = true
		require.NotContains(t, row.Then, RollBack, "%s ignores an error", row.Name)
		require.NotContains(t, row.Then, StoreCheckpoint, "%s ignores an error", row.Name)
		for _, s := range row.From {
			from := Machine{state: s}
			to := Machine{state: row.To}
			switch {
			case s == Opening || row.To == 0:
			case from.CaughtUp() && !to.CaughtUp():
				require.Subset(t, row.Then, effects{StartBuffer, MarkChanged, ScheduleRepair}, "%s falls behind",
					row.Name)
			case !from.CaughtUp() && to.CaughtUp():
				require.Contains(t, row.Before, StoreCheckpoint, "%s catches up", row.Name)
			case !from.PinsJournal():
				require.False(t, to.PinsJournal(), "%s pins a journal that may have been trimmed", row.Name)
			}
		}
	}
}
