package mirroring

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/cluster/bus"
	"kagami/messages"
)

// TestOP25RecoverOnOtherNodes: RecoverMirrorTopics goes to the nodes that lead.
func TestOP25RecoverOnOtherNodes(t *testing.T) {
	t.Parallel()
	src := stubSource(t, 1, 1)
	n := startMirrorNode(t, t.TempDir())
	n.create(src)
	n.begin(src, "t")
	asked := messages.RecoverMirrorTopics{Force: true, By: messages.Requester{Principal: "User:op"}, Mirror: "m", Topics: []string{"t", "nope"}}

	_, err := n.recoverCall().on(t.Context(), 2, asked)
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
	counts, err := n.recoverCall().on(t.Context(), 2, asked)
	require.NoError(t, err)
	require.Equal(t, map[string]int{"t": 3}, counts)
	require.Empty(t, cmp.Diff(asked, got))
	reply = `{"Response":[3]}`
	_, err = n.recoverCall().on(t.Context(), 2, asked)
	require.ErrorContains(t, err, "unmarshal")
	reply = `{"Error":"disk"}`
	_, err = n.recoverCall().on(t.Context(), 2, asked)
	require.ErrorContains(t, err, "disk")

	// The other side, over the bus: nothing is FAILED here.
	body, err := json.Marshal(asked)
	require.NoError(t, err)
	answer, err := n.config.Bus.Request(t.Context(), n.config.Bus.NodeRecover(1), body)
	require.NoError(t, err)
	require.JSONEq(t, `{"Response":{"t":0,"nope":0},"Error":""}`, string(answer))
	answer, err = n.config.Bus.Request(t.Context(), n.config.Bus.NodeRecover(1), []byte("{"))
	require.NoError(t, err)
	require.Contains(t, string(answer), "JSON")
	items := n.Recover(t.Context(), asked)
	require.ErrorIs(t, items[0].Err, messages.ErrInvalidMirrorStates)
}
