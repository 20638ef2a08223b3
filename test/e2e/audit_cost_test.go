//go:build integration

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/admin/history"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

// awaitCosts waits until the incidents that have a cost are as wanted. A bound ends in a plus sign.
func (w *fedTarget) awaitCosts(want ...string) {
	w.t.Helper()
	testkit.Await(w.t, fmt.Sprintf("the costs %q", want), func() error {
		var got []string
		for line := range strings.Lines(w.kagami(0, "audit", "--json")) {
			var in history.Incident
			if json.Unmarshal([]byte(line), &in) != nil || in.Cost == nil {
				continue
			}
			got = append(got, fmt.Sprint(in.Name, " ", in.Cost.Records))
			if !in.Cost.Exact {
				got[len(got)-1] += "+"
			}
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("they are %q", got)
		}
		return nil
	})
}

func TestAuditCountsWhatReversalsRemoveAndShowsOutages(t *testing.T) {
	t.Parallel()
	const topic = "cost-events"
	single := settings("broker.session.timeout.ms=9000", "auto.create.topics.enable=false")
	a := kafka.Start(t, kafka.Options{Properties: single})
	c := kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID, Properties: single})
	fix := newClusterFixtureFor(t, a, StartCluster(t, ClusterOptions{Direct: true}))
	fix.createTopic(topic, 2, 1)
	fix.produceToSource(topic, Records{Count: 304})
	fix.createMirror("m")
	w := fix.forTarget("m", c)
	w.kagami(0, "mirror", "start", "--topics", topic)
	w.awaitProtected()
	awaitIncidents := func(name string, count int) {
		testkit.Await(t, name, func() error {
			if audit := w.kagami(0, "audit"); strings.Count(audit, "Z  "+name) != count {
				return errors.New(audit)
			}
			return nil
		})
	}
	interruptA := func(nth int) {
		require.NoError(t, a.Stop(1))
		awaitIncidents("target lost", nth)
		require.NoError(t, a.Restart(fix.ctx, 1))
		awaitIncidents("target regained", nth)
	}

	t.Log("without a target")
	w.kagami(0, "failover", "--yes")
	fix.produceToSource(topic, Records{Count: 11, From: 1000})
	require.NoError(t, Produce(fix.ctx, fix.bootstrap(), topic, Records{Count: 20, From: 2000}))
	w.awaitCosts("failover 0+")
	fix.startReturn("m")
	interruptA(1)
	fix.finishReturn("m")
	costs := []string{"failover 11", "reverse 11", "switchover 0", "reverse 0"}
	w.awaitCosts(costs...)

	t.Log("with a target")
	w.awaitProtected()
	w.kagami(0, "target", "add", "--yes", w.settings)
	w.awaitProtected()
	w.kagami(0, "failover", "--yes")
	fix.produceToSource(topic, Records{Count: 37, From: 3000})
	w.kagami(0, "reverse", "--yes", "--lock-out-writers", "--target", a.Bootstrap())
	w.awaitProtected()
	costs = append(costs, "failover 37", "reverse 37")
	w.awaitCosts(costs...)
	fix.runQuarantineTool(fix.bootstrap(), 0, "drop", "--topic", topic, "--yes")
	interruptA(2)

	truncations := strings.Count(w.kagami(0, "audit", "--events"), "truncated=")
	for _, id := range fix.nodes.IDs() {
		require.NoError(t, fix.nodes.Node(id).Kill9())
	}
	require.NoError(t, fix.nodes.Start(fix.ctx, fix.nodes.IDs()...))
	w.awaitProtected()
	w.awaitCosts(costs...)
	awaitIncidents("quarantine drop", 1)
	require.Equal(t, truncations, strings.Count(w.kagami(0, "audit", "--events"), "truncated="))
	t.Log(w.kagami(0, "audit"))
}
