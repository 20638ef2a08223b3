package cut

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestJudge(t *testing.T) {
	single := Trace{Runs: 1, FromStart: true, Committed: true, EndedAt: 50_000}
	later := Trace{Runs: 1, Committed: true, EndedAt: 50_000}
	atPoint := func(t Trace) Witness { return Witness{Trace: t, Stopped: true, AtPoint: true} }
	complete := func(t Trace) Witness { return Witness{Trace: t, Stopped: true, Complete: true} }
	covered := func(t Trace, at int64) Witness { return Witness{Trace: t, Stopped: true, CoveredAt: at} }
	unread := Witness{Stopped: true, Unread: true}
	for name, row := range map[string]struct {
		witnesses []Witness
		want      Verdict
	}{
		"single transaction at the point": {[]Witness{atPoint(single), unread}, Confirmed},
		"not found yet":                   {[]Witness{unread}, Undecided},
		"not found":                       {[]Witness{atPoint(Trace{})}, NotCopied},
		"first batch not read yet": {
			[]Witness{{Trace: later, Stopped: true, AtPoint: true, Unread: true}}, Undecided,
		},
		"earlier transactions in the epoch": {[]Witness{atPoint(single), atPoint(later)}, MaybeLater},
		"the same with nothing lost":        {[]Witness{complete(single), complete(later)}, Confirmed},
		"a later abort may be unread": {
			[]Witness{complete(later), {Stopped: true, Complete: true, Unread: true}}, Undecided,
		},
		"version 2 without its first batch": {
			[]Witness{atPoint(Trace{Runs: 1, Committed: true, Bumped: true, EndedAt: 1})}, Confirmed,
		},
		"open in a running mirror": {[]Witness{complete(single), {Trace: Trace{Runs: 1}}}, Uncommitted},
		"fenced, on a slow clock": {
			[]Witness{complete(single), complete(Trace{Runs: 1, Bumped: true, EndedAt: 1})}, Uncommitted,
		},
		"another partition missed the point": {
			[]Witness{atPoint(single), {Stopped: true, Transactional: true}}, MaybePartly,
		},
		"only its own topic lost nothing": {[]Witness{complete(single), covered(Trace{}, 1)}, MaybePartly},
		"a later one may be lost elsewhere": {
			[]Witness{
				{Trace: later, Stopped: true, AtPoint: true, Complete: true},
				{Stopped: true, AtPoint: true, Transactional: true},
			}, MaybeLater,
		},
		"no point, all covered": {[]Witness{covered(single, 55_000), covered(Trace{}, 55_000)}, Confirmed},
		"no point, within the clock skew": {
			[]Witness{covered(single, 55_000), covered(Trace{}, 54_999)}, MaybePartly,
		},
	} {
		require.Equal(t, row.want, Judge(row.witnesses), name)
	}
}
