package main

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
)

// A STOPPED topic accepts writes as soon as a restarted node serves requests. A read-only error
// would be fatal for a producer that was waiting for the node.
func TestRestartedNodeTakesWritesAtOnce(t *testing.T) {
	p := startPair(t)
	_, err := p.adm.StopMirrorTopics(t.Context(), "m", []string{"t"})
	require.NoError(t, err)
	await(t, "STOPPED", func() error {
		return p.dstCl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Value: []byte("first")}).FirstErr()
	})
	dir := p.dst.Config.DataDir
	for range 3 {
		stopTestNode(t, p.dst)
		p.dst = startTestNode(t, dir)
		_, cl, _ := connectTo(t, p.dst.kafka())
		for partition := range int32(2) {
			require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Partition: partition, Value: []byte("at once")}).FirstErr())
		}
		r, err := p.dst.Replicas.Get(messages.TopicPartition{Topic: "c"})
		require.NoError(t, err)
		require.True(t, r.State().ReadOnly, "topic c is still mirrored")
		cl.Close()
	}
}
