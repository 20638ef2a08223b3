package client

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/wire"
)

// Finding is a result of [Client.CheckMirrorSource] and the nodes that reported it.
type Finding struct {
	messages.Finding
	Nodes []int32 `json:"nodes,omitempty"` // empty for a result of the mirror's status
}

// CheckMirrorSource makes every node test whether it can mirror from a source, and merges equal
// findings. Unless check names configs or topics, the results of the list of checks are those of
// [Client.Status], after the mirror has run them again. The call requires ALTER on the
// mirror, or CREATE if check.Configs is set.
func (c *Client) CheckMirrorSource(ctx context.Context, check messages.SourceCheck) ([]Finding, error) {
	meta, err := kadm.NewClient(c.kgo).BrokerMetadata(ctx)
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	req := wire.CheckMirrorSourceRequest{
		MirrorName:      check.Mirror,
		IncludePatterns: check.Topics,
		ConnectionOnly:  check.ConnectionOnly,
	}
	for _, key := range slices.Sorted(maps.Keys(check.Configs)) {
		req.Config = append(req.Config, wire.CheckMirrorSourceRequestCheckedConfig{
			Name:  key,
			Value: check.Configs[key],
		})
	}
	nodes := meta.Brokers.NodeIDs()
	responses := make([]*wire.CheckMirrorSourceResponse, len(nodes))
	errs := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, node := range nodes {
		wg.Go(func() {
			one := req // Copy the request, because kgo sets its version.
			if responses[i], errs[i] = one.RequestWith(ctx, retryingBroker{c.kgo.Broker(int(node))}); errs[i] == nil {
				errs[i] = wire.ResponseError(responses[i].ErrorCode, responses[i].ErrorMessage)
			}
		})
	}
	wg.Wait()
	first := slices.Index(errs, nil)
	if first < 0 {
		return nil, cmp.Or(cmp.Or(errs...), errNoBrokers)
	}
	var findings []Finding
	// Iterate over the node IDs in the check's response, which unlike a Metadata response includes
	// the nodes that are down.
	for _, node := range responses[first].Nodes {
		missing := messages.Finding{
			Check:   "nodes",
			Status:  messages.CheckFailed,
			Message: "the node is down",
			Fix:     "Check the node's log, and try again when the node serves clients.",
		}
		switch i := slices.Index(nodes, node); {
		case i < 0:
			findings = addFinding(findings, missing, node)
		case errs[i] != nil:
			missing.Message = "the node did not run the checks: " + errs[i].Error()
			findings = addFinding(findings, missing, node)
		default:
			for _, f := range responses[i].Findings {
				findings = addFinding(findings, messages.Finding{
					Check:   f.Check,
					Status:  messages.CheckStatus(f.Status),
					Message: f.Message,
					Fix:     f.Fix,
					Kind:    f.Kind,
					Waiver:  f.Waiver,
				}, node)
			}
		}
	}
	previewed := slices.ContainsFunc(findings, func(f Finding) bool {
		return f.Check == string(protection.CheckTopics)
	})
	if previewed || check.ConnectionOnly {
		return findings, nil
	}
	return c.addStatusResults(ctx, check.Mirror, findings)
}

// addStatusResults appends the results of a mirror's own checks, which its coordinator has just run.
func (c *Client) addStatusResults(ctx context.Context, mirror string, findings []Finding) ([]Finding, error) {
	all, _ := messages.CompilePatterns([]string{".*"})
	mirrors, err := c.Status(ctx, mirror, all)
	if err != nil {
		return nil, err
	}
	for i, f := range findings {
		// The status says whether the mirror depends on a node or a broker that is down.
		foundOneDown := f.Status == messages.CheckFailed && (f.Check == "nodes" || f.Check == "connection")
		if foundOneDown && mirrors[0].Status != protection.AtRisk {
			findings[i].Status = messages.CheckWarning
		}
	}
	for _, row := range mirrors[0].view.Results() {
		findings = append(findings, Finding{Finding: row})
	}
	return findings, nil
}

// addFinding merges f with an equal finding, or inserts it after the other findings of its check.
func addFinding(findings []Finding, f messages.Finding, node int32) []Finding {
	at := len(findings)
	for i, other := range findings {
		if other.Finding == f {
			findings[i].Nodes = slices.Compact(append(other.Nodes, node))
			return findings
		}
		if other.Check == f.Check {
			at = i + 1
		}
	}
	return slices.Insert(findings, at, Finding{f, []int32{node}})
}
