//go:build integration

package upgrade

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/messages"
	"kagami/test/testkit"
)

func TestDataDirectoriesKeepAReversalWithATarget(t *testing.T) {
	openEach(t, "reversal-target", func(o opened) {
		o.checkReversal(messages.TargetRequest{})
		o.checkAudit("mirror create", "start", "target add", "failover", "reverse")
		require.ErrorIs(o.T, o.write("orders"), kerr.PolicyViolation)
		o.kagami("failover --to kagami --yes")
		require.NoError(o.T, o.write("orders"))
	})
}

func TestDataDirectoriesKeepAReturn(t *testing.T) {
	openEach(t, "reversal-return", func(o opened) {
		o.checkReversal(messages.TargetRequest{Return: true})
		o.checkAudit("mirror create", "start", "failover", "reverse")
		require.NoError(o.T, o.write("orders"))
	})
}

// checkReversal checks the records, the old source's tail in the quarantine, and the guest that feeds the old source.
func (o opened) checkReversal(status messages.TargetRequest) {
	o.requireValues("topic consume orders --json", numbers(1, 120))
	o.requireValues("quarantine export --topic orders", numbers(1001, 1037))
	o.requireGroupOffset(40)
	mirrors, _, _ := o.Connect(1)
	status.Action = messages.TargetStatus
	status.Mirror = "dr"
	testkit.Await(o.T, "the feed tries the stored controllers", func() error {
		report, err := mirrors.Target(o.T.Context(), status)
		if !strings.Contains(report.Problem, "the cluster no longer exists") {
			return errors.Join(err, fmt.Errorf("the status is %+v", report))
		}
		require.Equal(o.T, o.GuestID, report.Guest.BrokerID)
		return nil
	})
	actor := "target/dr"
	if status.Return {
		actor = "return/dr"
	}
	require.Contains(o.T, o.kagami("query actors --mirror dr --admin "+o.Cluster.Nodes[1].AdminURL()), actor)
}

// checkAudit requires these commands, and that the failover has cost the 37 records that the reversal has removed.
func (o opened) checkAudit(commands ...string) {
	type cost struct {
		Records, Repeated int
		Exact             bool
	}
	var names []string
	for line := range strings.Lines(o.kagami("audit --mirror dr --json")) {
		var in struct {
			Incident, Outcome string
			By                struct{ Principal string }
			AcceptedRisks     []string
			Cost              cost
		}
		require.NoError(o.T, json.Unmarshal([]byte(line), &in))
		if in.Outcome == "" { // it is not a command
			continue
		}
		names = append(names, in.Incident)
		require.Equal(o.T, "done", in.Outcome, line)
		require.Equal(o.T, "User:ANONYMOUS", in.By.Principal, line)
		switch in.Incident {
		case "failover":
			require.Equal(o.T, cost{Records: 37, Exact: true}, in.Cost, line)
		case "reverse":
			require.Equal(o.T, cost{Records: 37, Repeated: 37, Exact: true}, in.Cost, line)
			require.ElementsMatch(o.T, []string{"lock-out-writers", "plaintext-guest"}, in.AcceptedRisks)
		}
	}
	require.Equal(o.T, commands, names)
}
