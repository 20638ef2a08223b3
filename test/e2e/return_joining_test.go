//go:build integration

package e2e

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/cycle"
	"kagami/messages"
	"kagami/test/kafka"
)

func TestTopicsThatAreCreatedOnKagamiReturnWithTheOthers(t *testing.T) {
	t.Parallel()
	a := kafka.Start(t, kafka.Options{Properties: settings(patientController)})
	w := newFixtureFor(t, a, NodeOptions{}).forTarget("m", a)
	create := func(topics ...string) {
		for _, topic := range topics {
			w.createLocalTopic(topic, 2, -1)
			require.NoError(t, Produce(w.ctx, w.bootstrap(), topic, Records{Count: 20}))
		}
	}
	for _, topic := range []string{"k-orders", "k-keep"} {
		w.createTopic(topic, 1, 1)
		w.produceToSource(topic, Records{Count: 10})
	}
	w.createMirror("m")
	w.kagami(0, "mirror", "start", "--topics", "k-.*")
	w.awaitProtected()
	create("k-before")
	w.kagami(0, "failover", "--yes")
	create("k-outage", "private")
	require.NoError(t, Produce(w.ctx, w.bootstrap(), "k-orders", Records{Count: 10, From: 100}))

	notes := strings.Join(w.runJSON(0, "m", "reverse --dry-run --lock-out-writers", acceptAnyRisk).Notes, "\n")
	require.Regexp(t, "(?m)join the return: k-outage$", notes)
	require.Regexp(t, "(?m)stay on this cluster.*: k-before, private$", notes)
	w.takeNextStep("reverse", cycle.ClientsMoved, "--lock-out-writers", acceptAnyRisk, "--exclude=k-keep")
	create("k-during", "private-too")
	w.commitOffset(w.b, "app", "k-during", 3)
	limit, _ := w.topicConfig(w.a, "k-keep", messages.LockSize)
	require.False(t, messages.IsWriteLock(limit), "an excluded topic is not locked")
	returned := []string{"k-during", "k-orders", "k-outage"}
	logs := w.snapshotLogs(w.b, returned...)

	w.takeNextStep("switchover", cycle.ClientsPaused)
	w.requireReturned(logs)
	require.EqualValues(t, 3, w.committedOffset(w.a, "app", "k-during"))
	require.Regexp(t, "stay on Kagami.*: private-too", strings.Join(w.returnStatus("m").Notes, "\n"))
	onA, err := w.a.Admin.ListTopics(w.ctx)
	require.NoError(t, err)
	require.Equal(t, []string{"k-during", "k-keep", "k-orders", "k-outage"}, onA.Names())

	w.takeNextStep("reverse", cycle.Always)
	for _, topic := range returned {
		w.produceToSource(topic, Records{Count: 5, From: 200})
	}
	w.awaitState("m", "MIRRORING", returned...)
	w.awaitProtected()
	require.NoError(t, AwaitEnds(w.ctx, w.a, w.b, returned...))
	require.Contains(t, w.kagami(1, "reverse", "--yes", "--topics", "k-keep", acceptAnyRisk), "would have no standby")
}
