package controller

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/membership"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// rejectPending fails all queued commands with ErrNotController.
func (a *controllerActor) rejectPending() {
	for _, s := range a.pending {
		err := fmt.Errorf("%w: node %d is not the active controller", messages.ErrNotController, a.c.opts.Node)
		s.reply <- failedOutcome(err)
	}
	a.pending = nil
}

func (a *controllerActor) scheduleElectionTick() {
	if o := a.c.opts.Peers; o != nil {
		a.stopTick = a.c.opts.Clock.AfterFunc(clock.UntilTick(a.c.opts.Clock, o.Interval), func() {
			a.c.root.Send(a.self, electionTick{})
		})
	}
}

// onElectionTick runs periodically. On a standby node, it tries to become the controller if the
// node is eligible. An active controller steps down if it has been replaced or is no longer
// eligible, and otherwise checks whether partition leaders or replicas must move.
func (a *controllerActor) onElectionTick() {
	if a.stop == nil {
		return
	}
	img := a.c.opts.Store.Image()
	deposed := func() bool {
		return img.ControllerEpoch() > a.epoch || img.Controller() != a.c.opts.Node || !a.c.opts.Peers.Candidate()
	}
	switch a.state {
	case stateStandby:
		a.tryBecomeController()
	case stateClaiming:
	case stateAppending:
		if deposed() {
			// This node has lost the controller role, so its append in flight is expected to fail.
			// Reject the queued commands without waiting for that failure.
			a.rejectPending()
		}
	case stateActive:
		if !deposed() {
			a.reconcilePlacement(img)
			return
		}
		a.log.Info("this node is no longer the controller", zap.Int32(messages.FieldEpoch, img.ControllerEpoch()),
			zap.Int32("last_known_controller", int32(img.Controller())))
		a.state = stateStandby
		a.rejectPending()
	}
}

// reconcilePlacement queues a command that moves partition leaders or replicas, if any must move.
func (a *controllerActor) reconcilePlacement(img *metadata.Image) {
	cmd := a.c.opts.Peers.Reconcile(img)
	if cmd == nil {
		return
	}
	a.pending = append(a.pending, &submission{
		cmd: cmd, who: messages.Requester{
			Principal: fmt.Sprintf("User:node-%d", a.c.opts.Node),
			RequestID: "placement",
		},
		// Never read: if the command fails, the next election tick issues it again.
		reply: make(chan messages.Outcome, 1),
	})
	a.processPending()
}

// Candidacy holds the facts from which a node decides whether it may be the controller.
type Candidacy struct {
	Node, Incumbent messages.NodeID // this node, and the current controller according to the metadata (or NoNode)
	BootstrapNode   messages.NodeID // the node that bootstrapped the cluster
	Origin          membership.Origin
	HasLog          bool // this node's metadata log is not empty
	Isolated        bool // this node cannot reach the NATS stream that replicates the metadata log
	// Silence is the time since the last heartbeat of the current controller or, if there is none,
	// of the bootstrap node. That node counts as failed once Silence reaches DeadAfter.
	Silence, DeadAfter time.Duration
	IncumbentYields    bool // the current controller is unfit, or has announced its shutdown
	// The current controller has started, and some live node receives its membership heartbeats.
	IncumbentRuns bool
	Connected     time.Duration     // how long this node has reached the metadata log's stream without a break
	Live          []messages.NodeID // nodes that are running, fit and not shutting down
}

// Eligible reports whether the node may become or remain the controller. The current controller
// keeps the role until it misses its heartbeats, becomes unfit or shuts down. The live node with the lowest
// controllerRank then takes over. If no node has taken over after three times DeadAfter, any live
// node is eligible.
func (c Candidacy) Eligible() bool {
	switch {
	case c.Isolated, len(c.Live) > 0 && !slices.Contains(c.Live, c.Node):
		return false
	case c.Incumbent == messages.NoNode:
		return c.mayBootstrap()
	case c.Incumbent == c.Node:
		return true
	case !c.IncumbentYields && c.Silence < c.DeadAfter:
		return false
	case !c.IncumbentYields && c.IncumbentRuns && min(c.Silence, c.Connected) <= 3*c.DeadAfter:
		return false // after an outage of the journal, the nodes return at different times
	case c.Silence > 3*c.DeadAfter:
		return true
	}
	return c.ranksFirst()
}

// mayBootstrap reports whether the node may become the cluster's first controller.
//
// When a single-node cluster is expanded, only the original node may, and only if it still has its
// metadata log. Any other node would start from an empty log, and the original metadata would be
// lost. If all nodes started empty, the bootstrap node may do so at once, and the other nodes once
// the bootstrap node has been silent for several times DeadAfter.
func (c Candidacy) mayBootstrap() bool {
	switch {
	case c.Origin == membership.OriginSingleNode:
		return c.Node == c.BootstrapNode && c.HasLog
	case c.Node == c.BootstrapNode:
		return true
	case c.Origin != membership.OriginEmpty || slices.Contains(c.Live, c.BootstrapNode):
		return false
	}
	return (c.Silence > 3*c.DeadAfter && c.ranksFirst()) || c.Silence > 6*c.DeadAfter
}

func (c Candidacy) ranksFirst() bool {
	return len(c.Live) > 0 &&
		slices.MinFunc(c.Live, func(a, b messages.NodeID) int {
			return cmp.Compare(controllerRank(a), controllerRank(b))
		}) == c.Node
}

// controllerRank hashes a node id, so that controller elections do not favor low or high ids. The
// lowest value ranks first.
func controllerRank(id messages.NodeID) uint64 { return mix64(uint64(uint32(id))) }

// claimRecords returns the records that make a node the controller. In an empty log they also
// bootstrap the cluster, with mirroring enabled.
func claimRecords(img *metadata.Image, node messages.NodeID, clusterID string, epoch int32) []metadata.Record {
	var out []metadata.Record
	if img.ClusterID() == "" {
		cluster := wire.NewPtrClusterRecord()
		cluster.ClusterID = clusterID
		feature := wire.NewPtrFeatureLevelRecord()
		feature.Name = metadata.MirrorVersionFeature
		feature.FeatureLevel = 1
		out = append(out, cluster, feature)
	}
	claim := wire.NewPtrControllerClaimRecord()
	claim.NodeID = int32(node)
	claim.Epoch = epoch
	return append(out, claim)
}
