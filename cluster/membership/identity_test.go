package membership

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestExpectedClusterIDAgreesWithEveryPlace(t *testing.T) {
	rebuilt := RebuiltClusterID("a")
	for _, row := range []struct {
		name       string
		found      Identity
		ownJournal bool
		want       string
		wantErr    error
	}{
		{name: "new node"},
		{name: "only configured", found: Identity{Configured: "a"}, want: "a"},
		{name: "lost data directory", found: Identity{Journal: "a"}, ownJournal: true, want: "a"},
		{
			name:  "public ID of a rebuilt cluster",
			found: Identity{Data: rebuilt, Journal: rebuilt, Configured: "a"}, want: rebuilt,
		},
		{
			name: "damaged ID in the node's own journal", found: Identity{Data: "a", Journal: "b"},
			ownJournal: true, want: "a",
		},
		{name: "journal of another cluster", found: Identity{Data: "a", Journal: "b"}, wantErr: ErrForeignCluster},
		{
			name: "configured for another cluster", found: Identity{Data: "a", Journal: "a", Configured: "b"},
			ownJournal: true, wantErr: ErrForeignCluster,
		},
	} {
		t.Run(row.name, func(t *testing.T) {
			got, err := row.found.Expected(row.ownJournal)
			require.ErrorIs(t, err, row.wantErr)
			require.Equal(t, row.want, got)
		})
	}
}
