package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/virtual"
)

func TestISRBelowMinimumBlocksOnlyItsOwnTopic(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src, err := stub.Start(stub.Options{})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, src.Close()) })
		src.Update(func(s *stub.State) {
			s.NewTopic("strict", messages.TopicID{1}, 1).Configs["min.insync.replicas"] = "2"
			s.NewTopic("lax", messages.TopicID{2}, 1).Configs["min.insync.replicas"] = "1"
		})
		src.Edit(kmsg.Metadata.Int16(), func(_ *stub.Request, resp kmsg.Response) {
			for _, topic := range resp.(*kmsg.MetadataResponse).Topics {
				if len(topic.Partitions) > 0 {
					topic.Partitions[0].Replicas = []int32{0, 1} // the ISR has only broker 0
				}
			}
		})
		b := newSite(t)
		b.createMirrorOf(&site{address: src.Address()})
		b.mustRunTool("--start --topics strict,lax")
		b.awaitStatus(exitFailed, "strict-0: the source has 1 in-sync replica and min.insync.replicas is 2")

		code, out := b.switchoverUntil("--allow-under-min-isr accepts their loss", func(interrupt func()) {
			interrupt()
		})
		require.Equal(t, exitFailed, code, out)
		b.kagami(exitOK, "", switchover+" --topics lax")
		b.kagami(exitOK, "", switchover+" --topics strict --allow-under-min-isr")
	})
}
