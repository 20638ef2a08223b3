package cycle

import (
	"fmt"
	"slices"

	"kagami/messages"
)

// ChooseReversal returns what [Reverse] does to a mirror, and to which of the selected topics. One command does one
// operation, so it refuses an ambiguous selection as well as what the table refuses. Errors wrap
// [messages.ErrInvalidRequest].
func ChooseReversal(all, selected Positions, o messages.ReverseOptions) (*Operation, []string, error) {
	refuse := func(format string, lists ...[]string) (*Operation, []string, error) {
		args := []any{messages.ErrInvalidRequest}
		for _, names := range lists {
			args = append(args, messages.ShortList(names))
		}
		return nil, nil, fmt.Errorf("%w: "+format, args...)
	}

	isSelected := func(name string) bool { return selected[name].State != "" }
	isLeftOut := func(name string) bool { return !isSelected(name) && !all[name].Has(Retired) }
	onKagami := selected.In(OnKagami, Split, FailingBack)
	returned := selected.Where(Position.HasReturned)
	allReturned := all.Where(Position.HasReturned)
	onTarget := selected.Where(func(p Position) bool { return p.hasMoved() && !p.Has(Retired) })
	allOnTarget := all.Where(Position.hasMoved)
	mirrored := selected.In(following...)
	ofReturn := all.In(returning...)

	const ambiguous = "the topics take writes on different clusters, so select either %s or %s with --topics"
	switch row, refused := selected.Refused(Reverse); {
	case slices.ContainsFunc(ofReturn, isSelected) && (len(o.Topics) == 0 || len(onKagami) == 0):
		return AdjustReturn, ofReturn, nil
	case len(returned) > 0 && len(onKagami) > 0:
		return refuse(ambiguous, returned, onKagami)
	case len(onTarget) > 0 && len(returned)+len(onKagami) > 0:
		return refuse(ambiguous, slices.Concat(returned, onKagami), onTarget)
	case row.Refuses() && !row.If.Has(KagamiSource): // ExplainFailback refuses with the commands to use instead
		return nil, nil, row.Err(refused...)
	case len(selected.In(Relocated)) > 0:
		return FollowNewCluster, returned, nil
	case len(returned) > 0:
		return MirrorAgain, returned, nil
	case len(onKagami) > 0 && slices.ContainsFunc(allReturned, isLeftOut):
		return refuse("a new return would replace what is stored about the last one; "+
			"first run kagami reverse with --topics for %s", allReturned)
	case len(onKagami) > 0:
		return chooseReturn(selected[onKagami[0]]), onKagami, nil
	case len(onTarget) > 0 && slices.ContainsFunc(allOnTarget, isLeftOut):
		return refuse("a mirror has one source, so %s must be reversed together; leave out --topics", allOnTarget)
	case len(onTarget) > 0:
		return chooseSwap(o), onTarget, nil
	case len(mirrored) > 0:
		return chooseWhileFollowing(selected[mirrored[0]], o), mirrored, nil
	case len(selected.In(Elsewhere)) > 0:
		return refuse("these topics have moved to a cluster that is not the mirror's source: %s; "+
			"see kagami status",
			selected.In(Elsewhere))
	}
	return refuse("no selected topic can be reversed; --topics takes regular expressions, " +
		"and defaults to the mirror's topics that are not retired")
}

func chooseReturn(p Position) *Operation {
	if p.Has(KagamiSource) {
		return ExplainFailback
	}
	return StartReturn
}

func chooseSwap(o messages.ReverseOptions) *Operation {
	if o.NoTarget {
		return SwapWithoutTarget
	}
	return Swap
}

// chooseWhileFollowing returns the operation for topics that take their writes on the source. A rehearsal plans the one
// that would follow their move.
func chooseWhileFollowing(p Position, o messages.ReverseOptions) *Operation {
	switch {
	case p.Has(HasTarget) && o.Rehearse:
		return chooseSwap(o)
	case p.Has(HasTarget):
		return AdjustTarget
	case o.NoTarget:
		return KeepFollowing
	case Decide(p, Reverse).Accepts():
		return FeedFormerSource
	case o.Rehearse:
		return chooseReturn(p)
	}
	return KeepFollowing
}
