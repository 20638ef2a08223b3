package cli

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/admin/history"
	"kagami/test/virtual"
)

// auditedCosts returns a line for each incident with a cost.
func (s *site) auditedCosts() (costs []string) {
	s.t.Helper()
	time.Sleep(time.Second) // of virtual time, in which the nodes report their removals
	s.t.Log(s.kagami(exitOK, "", "audit"))
	for line := range strings.Lines(s.kagami(exitOK, "", "audit --json")) {
		var in history.Incident
		require.NoError(s.t, json.Unmarshal([]byte(line), &in), line)
		if in.Cost != nil {
			costs = append(costs, fmt.Sprintf("%s %d exact=%t", in.Name, in.Cost.Records, in.Cost.Exact))
		}
	}
	return costs
}

func TestAuditSaysWhatEachCommandHasCost(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		b.kagami(exitOK, "", "failover --yes")
		b.kagami(exitOK, "", "failover --undo --yes")
		b.kagami(exitOK, "", "mirror alter --set mirror.rewind.ms=3600000")
		time.Sleep(90 * time.Second)
		before := time.Now()
		time.Sleep(time.Second)
		a.produce(23)
		b.awaitCopyOf(a)
		b.kagami(exitOK, "", fmt.Sprint("failover --yes --topics t --at ", before.UnixMilli()))
		b.kagami(exitOK, "", "quarantine restore --topic t --to-topic t")
		b.deleteRecordsBelow(5)
		time.Sleep(time.Second)
		_, err := b.adm.DeleteTopic(t.Context(), "t")
		require.NoError(t, err)

		require.Equal(t, []string{
			"failover 0 exact=true", "undo 0 exact=true", "rewind 23 exact=false", "delete records 5 exact=true",
			"topic delete 38 exact=true",
		}, b.auditedCosts())
		b.kagami(exitOK, "", "audit", "quarantine restore by User:ANONYMOUS", "deleted (rollback", "NOT quarantined")
	})
}
