package node_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestMirroringWorksAfterRecreatingMirrorAndTopic(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		ctx := t.Context()
		_, err := p.Mirrors.StopMirrorTopics(ctx, "m", []string{"t", "c"})
		require.NoError(t, err)
		testkit.Await(t, "STOPPED", func() error { _, err := p.Dst.Mirroring.CheckDelete(ctx, "m"); return err })
		p.RestartDestination()
		require.NoError(t, p.Mirrors.DeleteClusterMirror(ctx, "m"))
		_, err = kadm.NewClient(p.DstClient).DeleteTopic(ctx, "t")
		require.NoError(t, err)

		require.NoError(t,
			p.Mirrors.CreateClusterMirror(ctx, "m", map[string]*string{"bootstrap.servers": new(p.Src.Kafka())}))
		nodetest.StartTopics(t, p.Mirrors, p.Src, "m", "t")
		p.AwaitCaughtUp("t")
	})
}

func TestMirrorVersionZeroSuspendsMirroring(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		ctx := t.Context()
		update := func(u messages.FeatureUpdate) {
			u.Name = messages.MirrorVersionFeature
			out := p.Dst.Controller.Submit(ctx, messages.Requester{},
				messages.UpdateFeatures{Updates: []messages.FeatureUpdate{u}})
			require.NoError(t, out.Failure())
		}
		_, err := p.Mirrors.StopMirrorTopics(ctx, "m", []string{"c"})
		require.NoError(t, err)
		for _, restart := range []bool{false, true} {
			copied := nodetest.EndOffset(t, kadm.NewClient(p.DstClient), "t")
			update(messages.FeatureUpdate{Level: 0, Type: messages.FeatureSafeDowngrade})
			if restart {
				p.RestartDestination()
			}
			testkit.Eventually(t, func() bool {
				return p.Dst.Mirroring.Mirrors.PID("m") == nil && len(p.Dst.Mirroring.Fetches().Workers()) == 0
			})
			nodetest.Produce(t, p.SrcClient, "t", 10)
			testkit.Await(t, "the stopped topic is writable", func() error { return p.WriteDestination("c") })
			require.Error(t, p.WriteDestination("t"))
			require.Equal(t, copied, nodetest.EndOffset(t, kadm.NewClient(p.DstClient), "t"))

			update(messages.FeatureUpdate{Level: 1, Type: messages.FeatureUpgrade})
			p.AwaitCaughtUp("t")
		}
	})
}

// A STOPPED topic must accept writes as soon as a restarted node serves requests. Even a brief
// read-only error would be fatal for a producer that was waiting for the node.
func TestStoppedTopicIsWritableRightAfterRestart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		_, err := p.Mirrors.StopMirrorTopics(t.Context(), "m", []string{"t"})
		require.NoError(t, err)
		for partition := range int32(2) {
			testkit.Await(t, "STOPPED", func() error {
				return p.DstClient.ProduceSync(t.Context(), &kgo.Record{
					Topic: "t", Partition: partition, Value: []byte("first"),
				}).FirstErr()
			})
		}
		dir := p.Dst.Config.DataDir
		for range 3 {
			nodetest.Stop(t, p.Dst)
			p.Dst = nodetest.Start(t, dir)
			_, cl, _ := nodetest.Connect(t, p.Dst.Kafka())
			for partition := range int32(2) {
				require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{
					Topic: "t", Partition: partition, Value: []byte("at once"),
				}).FirstErr())
			}
			r, err := p.Dst.Replicas.Get(messages.TopicPartition{Topic: "c"})
			require.NoError(t, err)
			require.True(t, r.State().ReadOnly, "topic c is still mirrored")
			cl.Close()
		}
	})
}
