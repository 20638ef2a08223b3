package client

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/messages"
	"kagami/messages/wire"
)

// Finding is a result of [Client.CheckMirrorSource] and the nodes that reported it.
type Finding struct {
	messages.Finding
	Nodes []int32 `json:"nodes"`
}

// CheckMirrorSource makes every node test whether it can mirror from a source, and merges equal
// findings. A node that does not respond yields a failed finding. The call requires ALTER on the
// mirror, or CREATE if check.Configs is set.
func (c *Client) CheckMirrorSource(ctx context.Context, check messages.SourceCheck) ([]Finding, error) {
	meta, err := kadm.NewClient(c.kgo).BrokerMetadata(ctx)
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	req := wire.CheckMirrorSourceRequest{MirrorName: check.Mirror, IncludePatterns: check.Topics, ConnectionOnly: check.ConnectionOnly}
	for _, key := range slices.Sorted(maps.Keys(check.Configs)) {
		req.Config = append(req.Config, wire.CheckMirrorSourceRequestCheckedConfig{Name: key, Value: check.Configs[key]})
	}
	nodes := meta.Brokers.NodeIDs()
	responses, errs := make([]*wire.CheckMirrorSourceResponse, len(nodes)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, node := range nodes {
		wg.Go(func() {
			one := req // Copy the request, because kgo sets its version.
			if responses[i], errs[i] = one.RequestWith(ctx, retryingBroker{c.kgo.Broker(int(node))}); errs[i] == nil {
				errs[i] = topLevelError(responses[i].ErrorCode, responses[i].ErrorMessage)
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
		missing := messages.Finding{Check: "nodes", Status: messages.CheckFailed, Message: "the node is down", Fix: "Check the node's log, and try again when the node serves clients."}
		switch i := slices.Index(nodes, node); {
		case i < 0:
			findings = addFinding(findings, missing, node)
		case errs[i] != nil:
			missing.Message = "the node did not run the checks: " + errs[i].Error()
			findings = addFinding(findings, missing, node)
		default:
			for _, f := range responses[i].Findings {
				findings = addFinding(findings, messages.Finding{Check: f.Check, Status: messages.CheckStatus(f.Status), Message: f.Message, Fix: f.Fix}, node)
			}
		}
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
