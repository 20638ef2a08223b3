//go:build integration

package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
)

func TestHandbackToSecureKafka(t *testing.T) {
	const topic = "plain"
	target := kafka.Start(t, kafka.Options{Brokers: 3, Secure: true, Properties: settings("broker.session.timeout.ms=60000")})
	w := newClusterFixtureFor(t, target, StartCluster(t, ClusterOptions{Direct: true}))
	w.createTopic(topic, 2, 3, "min.insync.replicas=2")
	w.produceToSource(topic, Records{Count: 200})
	w.createMirror("m")
	w.start("m", topic)
	w.failOver("m", topic)
	w.produceToSource(topic, Records{Count: 50, From: 200})
	require.NoError(t, Produce(w.ctx, w.bootstrap(), topic, Records{Count: 100, From: 1000}))

	awaitRestored := w.rememberTargetSettings(topic)
	w.runHandback(0, "m", "start", w.targetConfig(), "--accept-risks")
	logs := w.snapshotLogs(w.b, topic)
	w.runHandback(0, "m", "finish")
	awaitRestored()
	w.requireHandedBack(logs)
	w.awaitState("m", "MIRRORING", topic)
	require.NoError(t, AwaitConverged(w.ctx, w.a, w.b, topic))
}
