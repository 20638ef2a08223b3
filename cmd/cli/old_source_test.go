package cli

import (
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

const oldSourceWritten = "the old source has taken writes since the move"

// requireIdleOldSource waits for two readings of the old source, and requires that they raise no risk.
func (s *site) requireIdleOldSource() {
	s.t.Helper()
	time.Sleep(5 * time.Second)
	require.NotRegexp(s.t, `kind="old-source-.*severity="risk"`, adminPage(s.t, s.node, "/metrics"))
}

func TestClientsOnTheOldSourceAreARiskUntilThatMoveIsWaived(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		open := a.beginTransaction(1)
		b.pauseAndWait("t")
		a.produce(3)
		a.commit("app", "t", 22)
		b.kagami(exitOK, "", "failover --yes --latest")
		require.NoError(t, open.EndTransaction(t.Context(), false))
		b.requireIdleOldSource()

		nodetest.Stop(t, b.node)
		a.produce(37)
		a.commit("app", "t", 23)
		b.start()
		b.awaitEverywhere(protection.AtRisk, oldSourceWritten)
		b.awaitStatusText("group app: offsets were committed on the old source")
		for _, waiver := range regexp.MustCompile(`old-source-\w+:20\S+Z`).FindAllString(b.kagami(exitFailed,
			"", "check"), -1) {
			b.kagami(exitOK, "", "waive "+waiver)
		}
		b.requireIdleOldSource()

		b.mustRunTool("--start --topics t --force --wait")
		b.awaitCopyOf(a)
		b.kagami(exitOK, "", "failover --yes --latest")
		time.Sleep(time.Millisecond)
		a.produce(1)
		b.awaitEverywhere(protection.AtRisk, oldSourceWritten)
	})
}

func TestFailbackIsNoUseOfTheOldSource(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.kagami(exitOK, "", "failover --yes")
		b.produce(2)
		b.commit("app", "t", 5)
		a.createMirrorOf(b)
		a.mustRunTool("--start --topics t")
		a.awaitCopyOf(b)
		b.requireIdleOldSource()
		a.mustRunTool("--stop --topics t --wait")
		a.produce(1)
		b.requireIdleOldSource()
	})
}
