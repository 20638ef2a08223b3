package quarantine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

func TestImportedEntryHasTheSameRecordsAndExpiry(t *testing.T) {
	from := newFixture(t, 20)
	to := newFixture(t, 0)
	from.append(batch.Single(1, nil, make([]byte, 2*chunkBytes)))
	from.append(batch.Append(nil, batch.Props{Attributes: batch.AttrTransactional}, batch.Record{}),
		batch.AbortMarker(0, 0, 0, 1))
	id := from.keep(messages.RemovalFailback, 3, from.log.End())
	to.now = from.now.Add(time.Minute)

	require.ErrorIs(t, to.Import(id, func(c Chunk) ([]byte, error) {
		b, err := from.ReadChunk(c)
		if c.Part == 2 {
			b[len(b)-1]++
		}
		return b, err
	}), persistence.ErrCorrupt)
	require.Empty(t, to.List())

	for range 2 {
		require.NoError(t, to.Import(id, from.ReadChunk))
		require.Equal(t, from.List(), to.List())
		require.Equal(t, offsetRange(3, 41), to.committedOffsets(id))
		to.reopen()
	}
}

func TestDeltasOfAnInventoryAddUpToAllEntries(t *testing.T) {
	f := newFixture(t, 6)
	var known Inventory
	follow := func() (sent int) {
		page := f.Inventory(InventoryRequest{Known: known.Version, AcceptsDelta: true})
		known = page.After(known)
		require.ElementsMatch(t, f.Inventory(InventoryRequest{}).Items, known.Items)
		return len(page.Items)
	}
	first := f.keep(messages.RemovalFailback, 0, 2)
	f.keep(messages.RemovalRollback, 2, 4)
	require.Equal(t, 2, follow())
	f.keep(messages.RemovalReversal, 4, 6)
	require.Equal(t, 1, follow())
	f.keep(messages.RemovalReversal, 6, 8)
	require.Equal(t, 1, follow())
	require.NoError(t, f.Drop("t", first, messages.Requester{}))
	follow()
}

func TestInventoryIsSentOnlyAfterAChange(t *testing.T) {
	f := newFixture(t, 2)
	id := f.keep(messages.RemovalFailback, 0, 4)
	first := f.Inventory(InventoryRequest{})
	require.Len(t, first.Items, 1)
	f.keep(messages.RemovalSourceDeleted, 0, 4)
	require.Equal(t, Inventory{Version: first.Version}, f.Inventory(InventoryRequest{Known: first.Version}))
	require.NoError(t, f.Drop("t", id, messages.Requester{}))
	require.NotEqual(t, first.Version, f.Inventory(InventoryRequest{Known: first.Version}).Version)
}
