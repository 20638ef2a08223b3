package sim

import (
	"slices"

	"kagami/fsm/mirrorstate"
	"kagami/messages"
)

// link is the state of a cluster's connection to its source.
type link int8

const (
	linkUp link = iota + 1
	linkDown
	linkForeign // The source's address leads to a different cluster than the expected one.
)

// lookupMode selects how the source responds when a cluster requests the last mirror epoch, which
// is the leader epoch of the last batch that the source itself mirrored.
type lookupMode string

const (
	lookupOK    lookupMode = "ok"
	lookupEmpty lookupMode = "blind"  // The source responds but has lost its last mirror epochs.
	lookupFails lookupMode = "silent" // The source does not respond.
)

// topicImage is the metadata of one single-partition topic.
type topicImage struct {
	desired messages.Desired
	leader  int
	epoch   int32
}

// cluster is one simulated cluster. Its metadata, partition logs and __mirror_state records
// survive crashes.
type cluster struct {
	w        *simulation
	name     string
	source   *cluster
	image    []topicImage // The controller's metadata, by partition.
	version  int
	replicas []*replica
	nodes    []*node
	coord    coordinator
	log      []mirrorstate.Record // The records of __mirror_state.
	replayed *mirrorstate.Shard   // The expected coordinator state, built by replaying the log field.
	audits   []audit

	link   link
	lookup lookupMode
	hints  bool // If set, this cluster's fetch errors name the current leader (KIP-951).

	follower       follower
	behind         map[int]bool // Partitions that the leader has truncated but the follower has not.
	uncleanSupport bool
}

func newCluster(w *simulation, name string) *cluster {
	c := &cluster{
		w:        w,
		name:     name,
		link:     linkUp,
		lookup:   lookupOK,
		hints:    true,
		follower: followerUp,
		behind:   map[int]bool{},
		replayed: mirrorstate.NewShard(0),
	}
	for p := range simPartitions {
		c.image = append(c.image, topicImage{desired: messages.DesiredNone, leader: p % simNodes})
		c.replicas = append(c.replicas, newReplica())
		c.audits = append(c.audits, newAudit())
	}
	for id := range simNodes {
		c.nodes = append(c.nodes, newNode(c, id))
	}
	return c
}

// publishMetadata sends the current metadata image to every node.
func (c *cluster) publishMetadata() {
	c.version++
	version := c.version
	image := slices.Clone(c.image)
	for _, n := range c.nodes {
		n.scheduleLocal("image", func(bool) { n.applyImage(version, image) })
	}
}

// bumpLeaderEpoch raises the leader epoch above both its current value and minEpoch.
func (c *cluster) bumpLeaderEpoch(p int, minEpoch int32) {
	c.image[p].epoch = max(minEpoch, c.image[p].epoch) + 1
	c.publishMetadata()
}

func (c *cluster) storedState(p int) messages.PartitionState {
	return c.replayed.Get(simMirror, topicOf(p), messages.NoOffset)
}

// appendStateRecord stores one __mirror_state record and checks the invariants on it.
func (c *cluster) appendStateRecord(r mirrorstate.Record) {
	before := make([]messages.PartitionState, simPartitions)
	for p := range before {
		before[p] = c.storedState(p)
	}
	c.log = append(c.log, r)
	if err := c.replayed.Apply(r); err != nil {
		c.w.fail(invRecord, "%s: %v", c.name, err)
	}
	for p := range before {
		c.checkRecord(p, r, before[p], c.storedState(p))
	}
}

// described is a partition's entry in a DescribeClusterMirrors response.
type described struct {
	listed          bool // The topic belongs to a mirror on this cluster.
	known           bool // Some node leads the partition and has reported its state.
	state           messages.State
	lastMirrorEpoch int32
}

// describeMirror merges the DescribeClusterMirrors responses of all nodes for one partition. A
// mirror partition without a leader is still listed, with an unknown state. Otherwise the other
// cluster could conclude that this cluster is not mirroring from it, start mirroring in the
// opposite direction, and truncate its original log to zero.
func (c *cluster) describeMirror(p int) described {
	d := described{listed: c.image[p].desired != messages.DesiredNone, lastMirrorEpoch: messages.NoEpoch}
	for _, n := range c.nodes {
		pt := n.parts[p]
		if v := pt.core.View(); d.listed && pt.epoch >= 0 && (!d.known || v.LastMirrorEpoch >= d.lastMirrorEpoch) {
			d.known = true
			d.state = v.State
			d.lastMirrorEpoch = v.LastMirrorEpoch
			if v.State == messages.StateStopped && !n.gates[p].isOpen() {
				// Report STOPPING, because clients cannot write yet even though STOPPED is stored.
				d.state = messages.StateStopping
			}
		}
	}
	return d
}

// wouldLoop reports whether the described partition is itself a mirror that has not stopped.
// Mirroring from such a partition would make the two clusters mirror each other.
func (d described) wouldLoop() bool { return d.listed && d.state != messages.StateStopped }

// writable reports whether clients may write to partition p: either it is not a mirror partition,
// or the operator has stopped it and its stored state is STOPPED.
func (c *cluster) writable(p int) bool {
	d := c.image[p].desired
	return d == messages.DesiredNone ||
		(d == messages.DesiredStopped && c.storedState(p).State == messages.StateStopped)
}
