package controller

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/membership"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// refuse answers what waits while this node isn't the controller.
func (a *controllerActor) refuse() {
	for _, s := range a.pending {
		s.reply <- messages.Outcome{Err: fmt.Errorf("%w: node %d isn't it", messages.ErrNotController, a.c.opts.Node), Offset: messages.NoOffset}
	}
	a.pending = nil
}

func (a *controllerActor) tickLater() {
	if o := a.c.opts.Others; o != nil {
		a.stopTick = a.c.opts.Clock.AfterFunc(o.Interval, func() { a.c.root.Send(a.self, controllerTick{}) })
	}
}

// tick claims when it is this node's turn, steps down when another one has
// claimed or the order of the metadata log doesn't reach this node any more, and
// does what a controller does by itself.
func (a *controllerActor) tick() {
	if a.stop == nil {
		return
	}
	img := a.c.opts.Store.Image()
	deposed := func() bool {
		return img.ControllerEpoch() > a.epoch || img.Controller() != a.c.opts.Node || !a.c.opts.Others.Candidate()
	}
	switch a.state {
	case stateStandby:
		a.claim()
	case stateClaiming:
	case stateAppending:
		if deposed() {
			a.refuse() // the append in flight is bound to fail, so do not keep commands waiting for it
		}
	case stateActive:
		if !deposed() {
			a.duty(img)
			return
		}
		a.log.Info("this node is the controller no more", zap.Int32(messages.FieldEpoch, img.ControllerEpoch()), zap.Int32("node", int32(img.Controller())))
		a.state = stateStandby
		a.refuse()
	}
}

// duty does what is due.
func (a *controllerActor) duty(img *metadata.Image) {
	cmd := a.c.opts.Others.Duty(img)
	if cmd == nil {
		return
	}
	a.pending = append(a.pending, &controllerSubmit{
		cmd: cmd, who: messages.Requester{Principal: fmt.Sprintf("User:node-%d", a.c.opts.Node), RequestID: "placement"},
		reply: make(chan messages.Outcome, 1), // nobody reads it: the image tells
	})
	a.next()
}

// Candidacy is what a node knows of who is the controller.
type Candidacy struct {
	Node, Incumbent messages.NodeID // Incumbent by the image, NoNode if there was none
	Founder         messages.NodeID // who founded the cluster
	On              membership.FoundedOn
	HasLog          bool // this node's metadata log isn't empty
	Isolated        bool // the order of the metadata log doesn't reach this node
	// Silence is how long nothing of the incumbent, of the founder if there is none, came
	// through that log, DeadAfter how long that may be.
	Silence, DeadAfter time.Duration
	Left               bool              // the incumbent has said that it is about to end
	Live               []messages.NodeID // without those that are about to end
}

// Turn reports whether the node may claim the metadata log, or stay the
// controller: the incumbent stays while its beats come through the metadata log's
// journal and it isn't about to end; after it the live node that ranks first follows,
// and if that one doesn't for long, whoever can.
func (v Candidacy) Turn() bool {
	switch {
	case v.Isolated, len(v.Live) > 0 && !slices.Contains(v.Live, v.Node):
		return false
	case v.Incumbent == messages.NoNode:
		return v.begins()
	case v.Incumbent == v.Node:
		return true
	case v.Silence < v.DeadAfter && !v.Left:
		return false
	case v.Silence > 3*v.DeadAfter:
		return true
	}
	return v.first()
}

// begins reports whether the node may begin an empty metadata log. Of a cluster of one
// that grows only the founder may: it has the log to put there, which another one's
// claim, or its own without that log, would shut out for good. Where all were empty it
// is the founder's turn first, and that of others when it is away for long.
func (v Candidacy) begins() bool {
	switch {
	case v.On == membership.FoundedOnData:
		return v.Node == v.Founder && v.HasLog
	case v.Node == v.Founder:
		return true
	case v.On != membership.FoundedOnNothing || slices.Contains(v.Live, v.Founder):
		return false
	}
	return v.Silence > 3*v.DeadAfter && v.first() || v.Silence > 6*v.DeadAfter
}

// first reports whether the node ranks first of those that are alive.
func (v Candidacy) first() bool {
	return len(v.Live) > 0 &&
		slices.MinFunc(v.Live, func(a, b messages.NodeID) int { return cmp.Compare(controllerRank(a), controllerRank(b)) }) == v.Node
}

// controllerRank is an order of all node ids that favours none by its number.
func controllerRank(id messages.NodeID) uint64 { return mix64(uint64(uint32(id))) }

// claimRecords are the records of a node that becomes controller; in an empty
// log they found the cluster, with mirroring on (OP-30).
func claimRecords(img *metadata.Image, node messages.NodeID, clusterID string, epoch int32) []metadata.Record {
	var out []metadata.Record
	if img.ClusterID() == "" {
		cluster := wire.NewPtrClusterRecord()
		cluster.ClusterID = clusterID
		feature := wire.NewPtrFeatureLevelRecord()
		feature.Name, feature.FeatureLevel = metadata.MirrorVersionFeature, 1
		out = append(out, cluster, feature)
	}
	claim := wire.NewPtrControllerClaimRecord()
	claim.NodeID, claim.Epoch = int32(node), epoch
	return append(out, claim)
}
