package mirrorservice

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/cluster/bus"
	"kagami/messages"
)

func TestRecoverIsSentToPartitionLeaders(t *testing.T) {
	t.Parallel()
	src := stubSource(t, 1, 1)
	n := startNode(t, t.TempDir())
	n.createMirror(src)
	n.startTopics(src, "t")
	requested := messages.RecoverMirrorTopics{Force: true, By: messages.Requester{Principal: "User:op"}, Mirror: "m", Topics: []string{"t", "nope"}}

	_, err := n.recoverCall().On(t.Context(), 2, requested)
	require.ErrorIs(t, err, bus.ErrNoResponders)
	var got messages.RecoverMirrorTopics
	reply := `{"Response":{"t":3}}`
	stop, err := n.config.Bus.Serve(n.config.Bus.NodeRecover(2), func(_ context.Context, payload []byte) []byte {
		if err := json.Unmarshal(payload, &got); err != nil {
			t.Error(err)
		}
		return []byte(reply)
	})
	require.NoError(t, err)
	defer stop()
	counts, err := n.recoverCall().On(t.Context(), 2, requested)
	require.NoError(t, err)
	require.Equal(t, map[string]int{"t": 3}, counts)
	require.Empty(t, cmp.Diff(requested, got))
	reply = `{"Response":[3]}`
	_, err = n.recoverCall().On(t.Context(), 2, requested)
	require.ErrorContains(t, err, "unmarshal")
	reply = `{"Error":"disk"}`
	_, err = n.recoverCall().On(t.Context(), 2, requested)
	require.ErrorContains(t, err, "disk")

	// Now send this node a recover request as another node would. No partition is FAILED, so none
	// is recovered.
	body, err := json.Marshal(requested)
	require.NoError(t, err)
	response, err := n.config.Bus.Request(t.Context(), n.config.Bus.NodeRecover(1), body)
	require.NoError(t, err)
	require.JSONEq(t, `{"Response":{"t":0,"nope":0},"Error":""}`, string(response))
	response, err = n.config.Bus.Request(t.Context(), n.config.Bus.NodeRecover(1), []byte("{"))
	require.NoError(t, err)
	require.Contains(t, string(response), "JSON")
	items := n.Recover(t.Context(), requested)
	require.ErrorIs(t, items[0].Err, messages.ErrInvalidMirrorStates)
}
