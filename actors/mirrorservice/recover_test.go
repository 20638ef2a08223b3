package mirrorservice

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/cluster/bus"
	"kagami/messages"
	"kagami/test/virtual"
)

func TestRecoverIsSentToPartitionLeaders(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		requested := messages.RecoverMirrorTopics{
			Force: true, By: messages.Requester{Principal: "User:op"}, Mirror: "m", Topics: []string{"t", "nope"},
		}

		_, err := recoverMirror.Call(t.Context(), n.config.Bus, 2, requested)
		require.ErrorIs(t, err, bus.ErrNoResponders)
		var got messages.RecoverMirrorTopics
		reply := `{"t":3}`
		stop, err := n.config.Bus.Serve(n.config.Bus.NodeMethod(2, string(recoverMirror)),
			func(_ context.Context, payload []byte) []byte {
				if err := json.Unmarshal(payload, &got); err != nil {
					t.Error(err)
				}
				return []byte(reply)
			})
		require.NoError(t, err)
		defer stop()
		counts, err := recoverMirror.Call(t.Context(), n.config.Bus, 2, requested)
		require.NoError(t, err)
		require.Equal(t, map[string]int{"t": 3}, counts)
		require.Empty(t, cmp.Diff(requested, got))
		reply = `[3]`
		_, err = recoverMirror.Call(t.Context(), n.config.Bus, 2, requested)
		require.ErrorContains(t, err, "unmarshal")

		// Now send this node a recover request as another node would. No partition is FAILED, so none
		// is recovered.
		body, err := json.Marshal(requested)
		require.NoError(t, err)
		response, err := n.config.Bus.Request(t.Context(), n.config.Bus.NodeMethod(1, string(recoverMirror)), body)
		require.NoError(t, err)
		require.JSONEq(t, `{"t":0,"nope":0}`, string(response))
		_, err = n.config.Bus.Request(t.Context(), n.config.Bus.NodeMethod(1, string(recoverMirror)), []byte("{"))
		require.ErrorContains(t, err, "JSON")
		items := n.Recover(t.Context(), requested)
		require.ErrorIs(t, items[0].Err, messages.ErrInvalidMirrorStates)
	})
}
