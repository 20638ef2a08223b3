package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
)

// planNodeTimeout limits the wait for one node's response to a dry run. It is longer than
// nodeTimeout because the node must query the source.
const planNodeTimeout = 40 * time.Second

// Plan is the result of [Client.PlanMirrorStart].
type Plan struct {
	// Partitions is sorted by topic and partition. It omits partitions that are led by an
	// unreachable node.
	Partitions  []messages.PlannedStart
	Unreachable []NodeError
}

// PlanMirrorStart is a dry run of [Client.StartMirrorTopics]. For the topics that match the
// patterns in opts, it reports which local records a start would truncate. The destination queries
// the source with the mirror's credentials. Nodes that do not respond are listed in
// Plan.Unreachable; the call fails if none responds.
func (c *Client) PlanMirrorStart(ctx context.Context, mirror string, opts StartOptions) (*Plan, error) {
	meta, err := kadm.NewClient(c.kgo).BrokerMetadata(ctx)
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	dryRun := func(ctx context.Context, node kmsg.Requestor) (*wire.PlanMirrorStartResponse, error) {
		req := wire.NewPtrPlanMirrorStartRequest()
		req.MirrorName = mirror
		req.IncludePatterns = opts.IncludePatterns
		req.ExcludePatterns = opts.ExcludePatterns
		req.Force = opts.Force
		return req.RequestWith(ctx, node)
	}
	responses := requestFromNodes(ctx, c, meta.Brokers, planNodeTimeout, dryRun)
	plan := &Plan{}
	rows := map[messages.TopicPartition]messages.PlannedStart{}
	var refused error // A node's top-level error, which is returned only if no node reports any partition.
	for _, a := range responses {
		if errors.Is(a.err, ErrNoMirroring) {
			return nil, a.err
		}
		if a.err != nil {
			plan.Unreachable = append(plan.Unreachable, a.nodeError())
			continue
		}
		if err := wire.ResponseError(a.resp.ErrorCode, a.resp.ErrorMessage); err != nil {
			refused = err
			continue
		}
		mergePlan(rows, a.resp)
	}
	if refused != nil && len(rows) == 0 {
		return nil, refused
	}
	if len(plan.Unreachable) == len(responses) && len(responses) > 0 {
		return nil, fmt.Errorf("plan mirror start: no node responded: %w", plan.Unreachable[0].Err)
	}
	plan.Partitions = slices.SortedFunc(maps.Values(rows), func(a, b messages.PlannedStart) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	return plan, nil
}

// mergePlan adds one node's response to rows. Several nodes may report the same partition,
// including nodes that have no log for it, so the entry with the highest log end offset wins.
func mergePlan(rows map[messages.TopicPartition]messages.PlannedStart, resp *wire.PlanMirrorStartResponse) {
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			tp := messages.TopicPartition{Topic: t.TopicName, Partition: p.PartitionIndex}
			if existing, ok := rows[tp]; ok && existing.LogEnd >= p.LogEnd {
				continue
			}
			rows[tp] = messages.PlannedStart{
				Topic: t.TopicName, Partition: p.PartitionIndex, LogEnd: p.LogEnd, TruncateTo: p.CutTo,
				Records: p.Records, Bytes: p.Bytes,
				LastMirrorEpoch: p.LastMirrorEpoch, Reason: p.Reason, Unknown: p.Unknown, Refused: p.Refused,
			}
		}
	}
}

// SourceTopics returns the topics of a mirror's source that match the patterns, whatever the mirror's
// own patterns are. A node queries the source with the mirror's credentials. The call requires
// DESCRIBE on the mirror, and omits topics that the caller may not describe on this cluster.
func (c *Client) SourceTopics(ctx context.Context, mirror string, patterns []string) (map[string]TopicMetadata, error) {
	req := &wire.PlanMirrorStartRequest{MirrorName: mirror, IncludePatterns: patterns, ListOnly: true}
	resp, err := call(ctx, c, req, func(resp *wire.PlanMirrorStartResponse) (int16, *string) {
		return resp.ErrorCode, resp.ErrorMessage
	})
	if err != nil {
		return nil, err
	}
	topics := map[string]TopicMetadata{}
	for _, t := range resp.Topics {
		topics[t.TopicName] = TopicMetadata{ID: t.SourceTopicID, Partitions: t.SourcePartitions}
	}
	return topics, nil
}
