package cycle

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestReverseChoosesByWhereTheWritesBelong(t *testing.T) {
	for _, tc := range []struct {
		a, b   State
		topics string
		want   *Operation
		says   string // the topics or the error
	}{
		{OnTarget, Promoted, "", Swap, "[a b]"},
		{OnTarget, OnTarget, "a", nil, "must be reversed together"},
		{OnTarget, Fed, "", nil, "a mirror has one source"},
		{OnTarget, Fed, "a", nil, "a mirror has one source"},
		{OnKagami, Fed, "", StartReturn, "[a]"},
		{OnKagami, OnKagami, "b", StartReturn, "[b]"},
		{OnKagami, OnTarget, "", nil, "select either a or b with --topics"},
		{OnKagami, OnTarget, "a", StartReturn, "[a]"},
		{ReturnReady, OnKagami, "", AdjustReturn, "[a]"},
		{ReturnReady, OnKagami, "a b", nil, "has a return of other topics"},
		{SwitchingBack, Mirrored, "b", KeepFollowing, "[b]"},
		{Returned, Fed, "", MirrorAgain, "[a]"},
		{Returned, OnKagami, "", nil, "select either a or b with --topics"},
		{Relocated, Relocated, "", FollowNewCluster, "[a b]"},
		{Relocated, OnKagami, "a", FollowNewCluster, "[a]"},
		{Relocated, Mirrored, "a", nil, "still mirrored from the present one"},
		{Relocated, OnKagami, "b", nil, "first run kagami reverse with --topics for a"},
		{Returned, OnKagami, "b", nil, "first run kagami reverse with --topics for a"},
		{Mirrored, Mirrored, "", KeepFollowing, "[a b]"},
		{Moving, Moving, "", nil, "handover"},
		{Elsewhere, Elsewhere, "", nil, "not the mirror's source"},
		{Mirrored, Mirrored, "c", nil, "no selected topic"},
	} {
		all := Positions{"a": {State: tc.a}, "b": {State: tc.b}}
		all.Relate()
		selected := maps.Clone(all)
		o := messages.ReverseOptions{Topics: strings.Fields(tc.topics)}
		maps.DeleteFunc(selected, func(name string, _ Position) bool {
			return len(o.Topics) > 0 && !slices.Contains(o.Topics, name)
		})
		op, topics, err := ChooseReversal(all, selected, o)
		require.Equal(t, tc.want, op, "%+v", tc)
		require.Contains(t, fmt.Sprintln(topics, err), tc.says, "%+v", tc)
	}
}

func TestReverseChoosesByTheFactsAndItsOptions(t *testing.T) {
	type options = messages.ReverseOptions
	for _, tc := range []struct {
		Position
		options
		want *Operation
	}{
		{Position{OnTarget, 0}, options{NoTarget: true}, SwapWithoutTarget},
		{Position{OnTarget, Retired}, options{}, nil},
		{Position{OnKagami, KagamiSource}, options{}, ExplainFailback},
		{Position{OnKagami, KagamiSource | Undoing}, options{}, nil},
		{Position{Fed, HasTarget}, options{}, AdjustTarget},
		{Position{Fed, HasTarget}, options{Rehearse: true}, Swap},
		{Position{Mirrored, 0}, options{Rehearse: true}, StartReturn},
		{Position{Mirrored, Reversed}, options{}, FeedFormerSource},
		{Position{Unadopted, Reversed}, options{Rehearse: true}, FeedFormerSource},
		{Position{Mirrored, Reversed}, options{NoTarget: true}, KeepFollowing},
	} {
		all := Positions{"a": tc.Position}
		op, _, _ := ChooseReversal(all, all, tc.options)
		require.Equal(t, tc.want, op, "%+v", tc)
	}
}
