package consistency

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/partition"
	"kagami/fsm/cut"
	"kagami/messages"
	"kagami/messages/txns"
)

func TestCommitIsRefusedIfAnotherSourceMayHaveLostTheSameProducerID(t *testing.T) {
	holder := partition.WitnessReport{Witness: cut.Witness{
		Transactional: true, Stopped: true, AtPoint: true, Trace: cut.Trace{Runs: 1, FromStart: true, Committed: true},
	}}
	for name, row := range map[string]struct {
		other     partition.WitnessReport
		producer  int64
		confirmed bool
	}{
		"may have lost transactions": {partition.WitnessReport{Witness: cut.Witness{Transactional: true}}, 5, false},
		"is not read to its start": {
			partition.WitnessReport{Witness: cut.Witness{Transactional: true, Unread: true}}, 5, false,
		},
		"has other producer IDs": {
			partition.WitnessReport{Witness: cut.Witness{Transactional: true}}, messages.KagamiProducerIDMin, true,
		},
		"has lost nothing": {
			partition.WitnessReport{Witness: cut.Witness{Transactional: true, Complete: true}}, 5, true,
		},
		"has no transactions": {partition.WitnessReport{}, 5, true},
	} {
		for _, other := range []string{"a", "z"} {
			verdict, _ := judgeSources(map[string][]partition.WitnessReport{"m": {holder}, other: {row.other}},
				txns.Producer{ID: row.producer})
			require.Equal(t, row.confirmed, verdict == cut.Confirmed, name)
		}
	}
}
