package broker

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/quarantine"
)

type fakeQuarantine struct{}

func (fakeQuarantine) List() []messages.QuarantineEntry {
	return []messages.QuarantineEntry{{ID: "1", Topic: "t"}}
}

func (fakeQuarantine) Read(string, string, quarantine.Cursor, bool) (quarantine.Page, error) {
	return quarantine.Page{Batches: []byte("records")}, nil
}

func (fakeQuarantine) Drop(string, string, string) error { return nil }

func TestQuarantineChecksTheTopicsACLs(t *testing.T) {
	for _, denied := range []Operation{OpDescribe, OpRead, OpDelete} {
		w := newFakeNode(t)
		w.topic("t", 1, nil)
		w.deny = func(_ messages.Requester, op Operation, on Resource) bool {
			return op == denied && on == Resource{KindTopic, "t"}
		}
		c, want := w.dial(), map[Operation]int16{denied: kerr.TopicAuthorizationFailed.Code}
		require.Equal(t, want[OpDescribe], c.call(&wire.ListQuarantineRequest{Topic: "t"}).(*wire.ListQuarantineResponse).ErrorCode)
		require.Equal(t, denied == OpDescribe, len(c.call(&wire.ListQuarantineRequest{}).(*wire.ListQuarantineResponse).Entries) == 0)
		read := c.call(&wire.ReadQuarantineRequest{Topic: "t", EntryID: "1"}).(*wire.ReadQuarantineResponse)
		require.Equal(t, want[OpRead], read.ErrorCode)
		require.Equal(t, denied == OpRead, len(read.Batches) == 0)
		require.Equal(t, want[OpDelete], c.call(&wire.DropQuarantineRequest{Topic: "t", EntryID: "1"}).(*wire.DropQuarantineResponse).ErrorCode)
	}
}
