package cycle

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReverseChoosesByWhereTheWritesBelong(t *testing.T) {
	for _, tc := range []struct {
		a, b         State
		topics, want string
	}{
		{OnTarget, Promoted, "", "swap [a b]"},
		{OnTarget, OnTarget, "a", "must be reversed together"},
		{OnTarget, Fed, "", "a mirror has one source"},
		{OnTarget, Fed, "a", "a mirror has one source"},
		{OnKagami, Fed, "", "return [a]"},
		{OnKagami, OnKagami, "b", "return [b]"},
		{OnKagami, OnTarget, "", "select either a or b with --topics"},
		{OnKagami, OnTarget, "a", "return [a]"},
		{ReturnReady, OnKagami, "", "none [a]"},
		{ReturnReady, OnKagami, "a b", "has a return of other topics"},
		{SwitchingBack, Fed, "b", "none [b]"},
		{Returned, Fed, "", "mirror [a]"},
		{Returned, OnKagami, "", "select either a or b with --topics"},
		{Returned, OnKagami, "b", "first run kagami reverse with --topics for a"},
		{Mirrored, Mirrored, "", "none [a b]"},
		{Moving, Moving, "", "handover"},
		{Elsewhere, Elsewhere, "", "not the mirror's source"},
		{Mirrored, Mirrored, "c", "no selected topic"},
	} {
		all := Positions{"a": {State: tc.a}, "b": {State: tc.b}}
		all.Relate()
		selected := maps.Clone(all)
		isExplicit := tc.topics != ""
		maps.DeleteFunc(selected, func(name string, _ Position) bool {
			return isExplicit && !strings.Contains(tc.topics, name)
		})
		kind, topics, err := ChooseReversal(all, selected, isExplicit)
		require.Contains(t, fmt.Sprintln(kind, topics, err), tc.want, "%+v", tc)
	}
}
