package cycle

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

type states = []State

// refusals says what must be refused, independently of the table. Each has a part of the advice that is given.
var refusals = []struct {
	commands on
	in       states
	facts    Facts
	advice   string
}{
	{
		on{Start, ForceStart, Undo, Rewind, Quarantine}, states{Returning, ReturnReady, SwitchingBack}, 0,
		"finish it with kagami switchover",
	},
	{
		on{Start, ForceStart, Undo, Rewind, Quarantine, Reverse, NoTarget}, states{Moving, Releasing}, 0,
		"repeat kagami failover to wait",
	},
	{on{Start, ForceStart, Undo}, states{FailingBack}, 0, "finish that failback"},
	{on{Start, Undo}, states{OnKagami}, Written, "clients have written here"},
	{on{Start, Undo}, states{OnKagami}, LeftLocked, "left the source locked"},
	{on{Start}, states{OnTarget, Promoted, Stranded, Split}, 0, "writing has moved to the target"},
	{on{Start}, states{Returned}, 0, "the return has finished"},
	{on{Start}, states{Relocated}, 0, "follow that cluster with kagami reverse"},
	{on{Start}, states{Elsewhere}, 0, "writing has moved to another cluster"},

	{on{Undo}, states{OnTarget, Promoted, Split}, Unlocked, "a promotion cannot be undone"},
	{on{Undo}, states{OnKagami}, Rewound, "can no longer be undone"},
	{on{Undo}, states{OnTarget}, Written, "can no longer be undone"},
	{on{Undo}, states{Stranded, Returned, Elsewhere}, 0, "can no longer be undone"},
	{on{Failover, Reverse, NoTarget}, states{OnKagami, OnTarget}, Undoing, "repeat kagami failover --undo"},

	{on{Failover}, states{Adopting}, 0, "the target cannot take over"},
	{on{Failover, Switchover, Rewind}, states{Unadopted}, 0, "the removed target has the usable copy"},
	{on{Rewind}, states{Fed, Adopting, Promoted}, 0, "has the later records already"},
	{on{ToKagami}, states{Releasing, Stranded}, 0, "may already have unlocked the target"},
	{on{ToKagami}, states{OnTarget, Promoted, Returned, Relocated, Elsewhere}, 0, "the target accepts writes"},

	{on{Reverse, NoTarget}, states{Stranded}, 0, "unlock it with kagami target promote"},
	{on{Reverse, NoTarget}, states{OnTarget, Promoted}, SomeBehind, "a mirror has one source"},
	{on{Reverse, NoTarget}, states{Relocated}, SomeFollowing, "still mirrored from the present one"},
	{on{Reverse, NoTarget}, states{OnKagami, Split}, KagamiSource, "the source is Kagami"},
	{on{Reverse, NoTarget}, states{OnKagami, Split}, SomeReturning, "a return of other topics"},

	{on{AddTarget}, states{OnTarget, Promoted}, 0, "would put out of reach"},
	{on{Quarantine}, states{OnKagami, OnTarget, Promoted, Split, Returned}, 0, "retire it first"},
}

func TestUnsafeCommandsAreRefused(t *testing.T) {
	var tested []Row
	for _, want := range refusals {
		for _, command := range want.commands {
			for _, state := range want.in {
				row := Decide(Position{State: state, Facts: want.facts}, command)
				require.Contains(t, row.Refusal, want.advice, "%s in the state %s", command, state)
				tested = append(tested, row)
			}
		}
	}

	for _, row := range table {
		isTested := slices.ContainsFunc(tested, func(other Row) bool {
			return other.Refusal == row.Refusal && slices.Equal(other.On, row.On)
		})
		advice, _, _ := strings.Cut(row.Refusal, ";")
		require.True(t, isTested || !row.Refuses(), "add a case to refusals for %v: %s", row.On, advice)
	}
}
