package feed

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/targets"
)

func TestAdoptionDoesNotReadASourceThatHasPurgedAllOfTheHostsOffsets(t *testing.T) {
	for _, fedEpoch := range []int32{messages.NoEpoch, 3} {
		a := &Adoption{FedEpoch: fedEpoch}
		a.Log.Start = 100
		a.Log.End = 200
		purged := func(int64) ([]byte, error) { return nil, targets.ErrOutOfRange }
		require.NoError(t, a.Diverge(purged, HostLog{Start: 10, End: 100}, nil))
		require.Equal(t, "no batch in common is left", a.Replaced)
		require.EqualValues(t, 10, a.At)
	}
}

func TestHandedOverPartitionKeepsWhatItsStandbyHadLost(t *testing.T) {
	for name, row := range map[string]struct {
		local   string
		adopted messages.AdoptedTopic
		want    int64
	}{
		"deleted by the applications": {local: "  cDE"},
		"lost":                        {local: "  cDE", adopted: messages.AdoptedTopic{SourceLacks: true}, want: 2},
		"the local log has yet to follow the source's start": {
			local: "abcDE", adopted: messages.AdoptedTopic{SourceLacks: true, KeepBelow: messages.StartOffsets{2}},
			want: 2,
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, p := adoptionOf(row.local, "abcx", 1)
			row.adopted.HandedOver = true
			row.adopted.FedEpochs = messages.Epochs{1}
			a := NewAdoption(LocalTopic{}, row.adopted, targets.Replica{}, p.Log, began)
			require.NoError(t, a.With(p.local, p.host, nil))
			require.Equal(t, row.want, a.KeepBelow)
		})
	}
}
