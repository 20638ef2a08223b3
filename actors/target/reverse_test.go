package target

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cycle"
)

func TestReverseChoosesByWhereTheWritesBelong(t *testing.T) {
	for _, tc := range []struct {
		a, b         cycle.State
		topics, want string
	}{
		{cycle.OnTarget, cycle.Promoted, "", "swap [a b]"},
		{cycle.OnTarget, cycle.OnTarget, "a", "must be reversed together"},
		{cycle.OnTarget, cycle.Fed, "", "a mirror has one source"},
		{cycle.OnTarget, cycle.Fed, "a", "a mirror has one source"},
		{cycle.OnKagami, cycle.Fed, "", "return [a]"},
		{cycle.OnKagami, cycle.OnKagami, "b", "return [b]"},
		{cycle.OnKagami, cycle.OnTarget, "", "select either a or b with --topics"},
		{cycle.OnKagami, cycle.OnTarget, "a", "return [a]"},
		{cycle.ReturnReady, cycle.OnKagami, "", "none [a]"},
		{cycle.ReturnReady, cycle.OnKagami, "a b", "has a return of other topics"},
		{cycle.SwitchingBack, cycle.Fed, "b", "none [b]"},
		{cycle.Returned, cycle.Fed, "", "mirror [a]"},
		{cycle.Returned, cycle.OnKagami, "", "select either a or b with --topics"},
		{cycle.Returned, cycle.OnKagami, "b", "first run kagami reverse with --topics for a"},
		{cycle.Mirrored, cycle.Mirrored, "", "none [a b]"},
		{cycle.Moving, cycle.Moving, "", "handover"},
		{cycle.Elsewhere, cycle.Elsewhere, "", "not the mirror's source"},
		{cycle.Mirrored, cycle.Mirrored, "c", "no selected topic"},
	} {
		all := cycle.Positions{"a": {State: tc.a}, "b": {State: tc.b}}
		all.Relate()
		selected := maps.Clone(all)
		isExplicit := tc.topics != ""
		maps.DeleteFunc(selected, func(name string, _ cycle.Position) bool {
			return isExplicit && !strings.Contains(tc.topics, name)
		})
		kind, topics, err := choose(all, selected, isExplicit)
		require.Contains(t, fmt.Sprintln(kind, topics, err), tc.want, "%+v", tc)
	}
}
