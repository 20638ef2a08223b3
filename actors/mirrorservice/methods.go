package mirrorservice

import (
	"context"
	"fmt"
	"slices"
	"time"

	"kagami/actors"
	"kagami/actors/mirror"
	"kagami/actors/mirror/access"
	"kagami/actors/partition"
	"kagami/cluster/bus"
	"kagami/internal/parallel"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
)

const (
	planStart     bus.Method[planRequest, []messages.PlannedStart]         = "mirrors.plan"
	recoverMirror bus.Method[messages.RecoverMirrorTopics, map[string]int] = "mirrors.recover"
	namesInUse    bus.Method[[]messages.ACL, access.InUse]                 = "mirrors.in-use"
	coverRound    bus.Method[mirror.CoverRequest, mirror.CoverResponse]    = "mirrors.cover"
	readProgress  bus.Method[*pb.ProgressQuery, *pb.Progress]              = "mirrors.progress"
	syncOffsets   bus.Method[*pb.SyncOffsets, *pb.SyncedOffsets]           = "mirrors.sync-offsets"
	syncLimit     bus.Method[string, time.Duration]                        = "mirrors.sync-limit"

	listSuspects bus.Method[map[string]suspectsQuery, map[string]suspectsFound] = "mirrors.suspects"
)

// Routes serves the requests of all nodes to this node's mirrors and partitions. Requests about
// partitions are served from published snapshots, so they do not wait for a busy actor.
func (n *Node) Routes() []bus.Route {
	return append(slices.Concat(n.Points.Routes(), n.Rewinds.Routes()),
		planStart.Route(n.planLocalPartitions), recoverMirror.Route(n.recoverLocalPartitions),
		namesInUse.Route(n.localInUse), coverRound.Route(n.cover),
		actors.ListActors.Route(n.listActors), actors.ListPartitions.Route(n.listPartitions),
		actors.ListMirrors.Route(n.listMirrors),
		actors.PartitionRanges.Route(n.partitionRanges), listSuspects.Route(n.localSuspects),
		oldSourceClients.Route(n.localOldSourceClients),
		actors.Horizon.Route(func(_ context.Context, q *pb.HorizonQuery) (*pb.Horizon, error) {
			return n.Mirrors.Horizon(q.GetMirror())
		}),
		readProgress.Route(func(_ context.Context, q *pb.ProgressQuery) (*pb.Progress, error) {
			part := partition.ProgressPart{Index: q.GetPart(), Count: q.GetParts()}
			table, err := n.Partitions.CurrentProgress(part).Encode()
			return &pb.Progress{Table: table}, err
		}),
		syncLimit.Route(func(_ context.Context, name string) (time.Duration, error) {
			return n.Mirrors.FinalSyncLimit(name)
		}),
		syncOffsets.Route(n.syncOffsets),
	)
}

// runOnLeaders runs the request concurrently on every node that leads a partition of the topics. It
// returns the responses, and an error for each topic for which the request failed on one of those
// nodes.
func runOnLeaders[Request, Response any](
	ctx context.Context, n *Node, method bus.Method[Request, Response], image *metadata.Image,
	topics []string, request Request,
) ([]Response, map[string]error) {
	var nodes []messages.NodeID
	led := map[messages.NodeID][]string{}
	for _, name := range topics {
		t := image.Topic(name)
		if t == nil {
			continue
		}
		for _, p := range t.Partitions {
			if !slices.Contains(nodes, p.Leader) {
				nodes = append(nodes, p.Leader)
			}
			led[p.Leader] = append(led[p.Leader], name)
		}
	}
	responses := make([]Response, len(nodes))
	errs := make([]error, len(nodes))
	parallel.For(len(nodes), len(nodes), func(i int) {
		responses[i], errs[i] = method.Call(ctx, n.config.Bus, nodes[i], request)
	})
	failures := map[string]error{}
	for i, node := range nodes {
		if errs[i] == nil {
			continue
		}
		err := fmt.Errorf("%w: node %d, which leads partitions of the topic: %w", messages.ErrTimedOut, node, errs[i])
		for _, name := range led[node] {
			failures[name] = err
		}
	}
	return responses, failures
}
