package main

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/internal/node"
	"kagami/messages"
)

func (p *pair) restartDestination() {
	p.t.Helper()
	stopTestNode(p.t, p.dst)
	p.dst = startTestNode(p.t, p.dst.Config.DataDir)
	p.adm, p.dstCl, _ = connectTo(p.t, p.dst.kafka())
}

func (p *pair) writeDestination(topic string) error {
	return p.dstCl.ProduceSync(p.t.Context(), &kgo.Record{Topic: topic, Key: []byte("k")}).FirstErr()
}

func TestRecreatedMirrorAndTopicMirrorAgain(t *testing.T) {
	p, ctx := startPair(t), t.Context()
	_, err := p.adm.StopMirrorTopics(ctx, "m", []string{"t", "c"})
	require.NoError(t, err)
	await(t, "STOPPED", func() error { _, err := p.dst.Mirroring.CheckDelete(ctx, "m"); return err })
	p.restartDestination()
	require.NoError(t, p.adm.DeleteClusterMirror(ctx, "m"))
	_, err = kadm.NewClient(p.dstCl).DeleteTopic(ctx, "t")
	require.NoError(t, err)

	require.NoError(t, p.adm.CreateClusterMirror(ctx, "m", map[string]*string{"bootstrap.servers": new(p.src.kafka())}))
	res, err := p.adm.StartMirrorTopics(ctx, "m", []string{"t"}, client.StartOptions{
		TopicMetadata: map[string]client.TopicMetadata{"t": {ID: p.src.Store.Image().Topic("t").ID, Partitions: 2}},
	})
	require.NoError(t, errors.Join(err, res.Err()))
	p.awaitEnd("t")
}

func TestMirrorVersionZeroSuspendsMirroring(t *testing.T) {
	p, ctx := startPair(t), t.Context()
	update := func(u messages.FeatureUpdate) {
		u.Name = messages.MirrorVersionFeature
		out := p.dst.Controller.Submit(ctx, messages.Requester{}, messages.UpdateFeatures{Updates: []messages.FeatureUpdate{u}})
		require.NoError(t, errors.Join(out.Err, node.ItemErrors(out.Items)))
	}
	_, err := p.adm.StopMirrorTopics(ctx, "m", []string{"c"})
	require.NoError(t, err)
	for _, restart := range []bool{false, true} {
		copied := end(t, kadm.NewClient(p.dstCl), "t")
		update(messages.FeatureUpdate{Level: 0, Type: messages.FeatureSafeDowngrade})
		if restart {
			p.restartDestination()
		}
		require.Eventually(t, func() bool {
			return p.dst.Mirroring.Mirrors.PID("m") == nil && len(p.dst.Mirroring.Fetches().Workers()) == 0
		}, 30*time.Second, 5*time.Millisecond)
		produce(t, p.srcCl, "t", 10)
		await(t, "the stopped topic is writable", func() error { return p.writeDestination("c") })
		require.Error(t, p.writeDestination("t"))
		require.Equal(t, copied, end(t, kadm.NewClient(p.dstCl), "t"))

		update(messages.FeatureUpdate{Level: 1, Type: messages.FeatureUpgrade})
		p.awaitEnd("t")
	}
}
