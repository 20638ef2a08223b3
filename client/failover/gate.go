package failover

import (
	"slices"

	"kagami/client"
	"kagami/fsm/cycle"
)

// given returns the options that o has, without consent.
func (o Options) given() []cycle.Option {
	return slices.Concat(
		cycle.OptionAt.If(o.At != nil),
		cycle.OptionKeep.If(len(o.Keep) > 0),
		cycle.OptionLatest.If(o.Latest),
		cycle.OptionTo.If(o.destination() != ""),
	)
}

func (o SwitchoverOptions) given() []cycle.Option {
	return slices.Concat(o.Options.given(), o.Explicit, cycle.OptionReverse.If(o.Reverse != nil))
}

// askTable fails if the cycle refuses a command for a topic of the operation. Without the coordinator's report, it
// refuses nothing.
func (op *operation) askTable(m client.MirrorStatus, c cycle.Command) error {
	if op.destination() == thisCluster { // the operator has chosen between this cluster and the target
		c = cycle.ToKagami
	}
	positions := cycle.Positions{}
	for name, p := range m.Cycle {
		if !op.leftAlone[name] {
			positions[name] = p
		}
	}
	row, topics := positions.Refused(c)
	others := positions.Where(func(p cycle.Position) bool { return !cycle.Decide(p, c).Refuses() })
	// Topics that have moved to the target earlier do not delay the others, and the stop leaves them read-only.
	skipsRefused := c == cycle.ToKagami && len(others) > 0 && len(positions.In(cycle.Promoted)) == 0
	if !row.Refuses() || skipsRefused || op.reclaims() {
		return nil
	}
	kind := ErrMovedAway
	switch {
	case c == cycle.Rewind:
		kind = ErrCannotRewind
	case c == cycle.Undo:
		kind = ErrCannotUndo
	case c == cycle.Failover && m.Target.Fed():
		kind = ErrStopPending
	}
	return newError(kind, topics, "nothing was changed, because %s:%s", row.Refusal, bulletList(topics))
}
