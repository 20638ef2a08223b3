package target

import (
	"testing"

	"github.com/stretchr/testify/require"

	kafka "kagami/fetch/target"
	"kagami/messages"
)

func TestAdoptionDoesNotReadASourceThatHasPurgedAllOfTheHostsOffsets(t *testing.T) {
	for _, fedEpoch := range []int32{messages.NoEpoch, 3} {
		a := &Adoption{FedEpoch: fedEpoch}
		a.Log.Start, a.Log.End = 100, 200
		purged := func(int64) ([]byte, error) { return nil, kafka.ErrOutOfRange }
		require.NoError(t, a.Diverge(purged, HostLog{Start: 10, End: 100}, nil))
		require.Equal(t, "no batch in common is left", a.Replaced)
		require.EqualValues(t, 10, a.At)
	}
}
