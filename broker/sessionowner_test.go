package broker

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// Another user must not be able to guess, use or close a fetch session.
func TestSessionsBelongToOneUser(t *testing.T) {
	w := newFakeNode(t, withSASL(0))
	w.topic("secret", 1, nil)
	alice, bob := w.dial(), w.dial()
	alice.authenticate("alice")
	bob.authenticate("bob")
	fetch := func(c *rawConn, session, epoch int32) *kmsg.FetchResponse {
		t.Helper()
		req := sessionRequest(12, session, epoch, "secret", messages.TopicID{}, map[int32]int64{0: 0})
		if epoch > 0 {
			req.Topics = nil
		}
		return c.call(req).(*kmsg.FetchResponse)
	}
	id := fetch(alice, 0, 0).SessionID
	other := fetch(alice, 0, 0).SessionID
	require.Positive(t, id)
	require.NotEqual(t, id+1, other, "session IDs must not be sequential")
	stolen := fetch(bob, id, 1)
	require.Equal(t, kerr.FetchSessionIDNotFound.Code, stolen.ErrorCode)
	require.Empty(t, stolen.Topics)
	require.Zero(t, fetch(bob, id, sessionEpochFinal).ErrorCode)
	require.Zero(t, fetch(bob, id, sessionEpochInitial).ErrorCode)
	require.Zero(t, fetch(alice, id, 1).ErrorCode, "the owner's session and epoch are unchanged")
}
