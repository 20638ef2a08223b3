package replica

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// scriptedPeer responds to each offset with fixed batches, and records the requested offsets.
type scriptedPeer struct {
	state     journal.State
	batches   map[int64][]byte
	requested []int64
}

func (p *scriptedPeer) Copy(_ context.Context, _ messages.PartitionKey, offset int64, _ uint64) (copyChunk, error) {
	p.requested = append(p.requested, offset)
	return copyChunk{from: 2, state: p.state, batches: p.batches[offset]}, nil
}

type idleShard struct{ journalShard }

func (idleShard) Applied() uint64 { return 0 }

// Repair verifies a peer's whole log before using it. If the read at offset 0 is empty because the
// peer's log starts later, verification continues from that log start.
func TestRepairVerifiesPeerFromItsLogStart(t *testing.T) {
	corrupt := records(6, 3, 0)
	corrupt[len(corrupt)-1] ^= 1
	for name, row := range map[string]struct {
		last    []byte // the peer's response at offset 6
		wantErr string
	}{
		"intact log":    {last: records(6, 3, 0)},
		"corrupt batch": {last: corrupt, wantErr: batch.ErrCorrupt.Error()},
		"missing batch": {wantErr: "node 2 returned no data at offset 6"},
	} {
		t.Run(name, func(t *testing.T) {
			o := &replicatedOrderer{
				shard: func() journalShard { return idleShard{} }, local: applier{key: testKey, log: &fakeLog{}},
			}
			_, err := o.local.log.Append(records(0, 9, 0), persistence.AppendOptions{})
			require.NoError(t, err)
			peer := &scriptedPeer{
				state:   journal.State{LogStart: 3, LogEnd: 9},
				batches: map[int64][]byte{3: records(3, 3, 0), 6: row.last},
			}
			err = o.readWholeLog(t.Context(), peer)
			if row.wantErr == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, row.wantErr)
			}
			require.Equal(t, []int64{0, 3, 6}, peer.requested)
		})
	}
}
