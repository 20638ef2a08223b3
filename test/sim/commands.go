package sim

import (
	"slices"
	"strconv"

	"kagami/fsm"
	"kagami/messages"
)

// externalCommand is an action of a client, an operator or the environment.
type externalCommand struct {
	usage string
	run   func(w *simulation, args []string) bool
}

// externalCommands lists all commands except run, fail, lose and twice, which act on a pending
// action (see [simulation.resolveAction]).
var externalCommands = map[string]externalCommand{
	"write": {
		"CLUSTER TOPIC [N]: a client writes",
		onPartition(func(c *cluster, p int, arg string) bool { return c.writeMany(p, arg) }),
	},
	"begin": {
		"CLUSTER TOPIC: a client writes in a new transaction",
		onPartition(func(c *cluster, p int, _ string) bool { return c.produce(p, kindTxn) >= 0 }),
	},
	"commit": {
		"CLUSTER TOPIC: the oldest transaction is committed",
		onPartition(func(c *cluster, p int, _ string) bool { return c.produce(p, kindCommit) >= 0 }),
	},
	"elect":   {"CLUSTER TOPIC [N]: N elections", onPartition((*cluster).electLeader)},
	"unclean": {"CLUSTER TOPIC N: an unclean election that loses N records", onPartition((*cluster).electUnclean)},
	"revive": {
		"CLUSTER TOPIC: an unclean election that brings back what the last one lost",
		onPartition((*cluster).electFormerLeader),
	},
	"retain": {
		"CLUSTER TOPIC N: retention or DeleteRecords removes the oldest N", onPartition((*cluster).deleteOldestRecords),
	},
	"want": {
		"CLUSTER TOPIC active|paused|stopped: an operator sets the desired state", onPartition((*cluster).setDesired),
	},
	"all": {
		"CLUSTER active|paused|stopped: an operator sets the desired state of all topics",
		onCluster((*cluster).setAllDesired),
	},
	"recover": {"CLUSTER TOPIC: RecoverMirrorTopics", toLeader(fsm.Recover{})},
	"fault": {
		"CLUSTER TOPIC: a refresh finds a topic mismatch",
		toLeader(fsm.Fault{Hold: messages.HoldTopicMismatch, Text: "a fault"}),
	},
	"over":    {"CLUSTER TOPIC: a refresh finds the mismatch resolved", toLeader(fsm.FaultCleared{})},
	"policy":  {"CLUSTER TOPIC: the retry limits change", toLeader(fsm.PolicyChanged{})},
	"refresh": {"CLUSTER: the periodic refresh of source metadata", onCluster((*cluster).refreshSourceMetadata)},
	"reconn":  {"CLUSTER: connection settings change", onCluster((*cluster).reconnect)},
	"link":    {"CLUSTER up|down|foreign: the connection to its source", onCluster((*cluster).setLink)},
	"lookup": {
		"CLUSTER ok|blind|silent: last mirror epoch lookups succeed, find nothing or fail",
		onCluster((*cluster).setLookup),
	},
	"hints":    {"CLUSTER on|off: whether it names leaders in its errors", onCluster((*cluster).setLeaderHints)},
	"follower": {"CLUSTER up|lagging|down: the second replica of its partitions", onCluster((*cluster).setFollower)},
	"support":  {"CLUSTER on|off: mirror.support.unclean.leader.election", onCluster((*cluster).setUncleanSupport)},
	"crash":    {"NODE|CLUSTER: a node, or a cluster's coordinator", crash},
	"resend": {
		"NODE: pending coordinator requests are retried", onNode(func(n *node, _ int) bool { n.resend(); return true }),
	},
	"fetch": {"NODE TOPIC: a fetcher sends a request", onNode((*node).sendFetch)},
	"timer": {"NODE TOPIC: a retry timer fires", onNode((*node).fireRetryTimer)},
}

func partitionOf(topic string) int { return slices.Index(topics, topic) }

func onCluster(f func(*cluster, string) bool) func(*simulation, []string) bool {
	return func(w *simulation, args []string) bool {
		if len(args) == 0 || w.cluster(args[0]) == nil {
			return false
		}
		return f(w.cluster(args[0]), append(args, "")[1])
	}
}

func onPartition(f func(*cluster, int, string) bool) func(*simulation, []string) bool {
	return func(w *simulation, args []string) bool {
		if len(args) < 2 || w.cluster(args[0]) == nil || partitionOf(args[1]) < 0 {
			return false
		}
		return f(w.cluster(args[0]), partitionOf(args[1]), append(args, "")[2])
	}
}

func onNode(f func(*node, int) bool) func(*simulation, []string) bool {
	return func(w *simulation, args []string) bool {
		if len(args) == 0 || w.node(args[0]) == nil {
			return false
		}
		p := 0
		if len(args) > 1 {
			p = partitionOf(args[1])
		}
		return p >= 0 && f(w.node(args[0]), p)
	}
}

// toLeader returns a command that sends an input to every node that considers itself the leader.
func toLeader(in fsm.Input) func(*simulation, []string) bool {
	return onPartition(func(c *cluster, p int, _ string) bool { return c.notifyLeaders(p, in) })
}

func (c *cluster) notifyLeaders(p int, in fsm.Input) (notified bool) {
	for _, n := range c.nodes {
		if n.parts[p].epoch >= 0 {
			n.notify(p, in)
			notified = true
		}
	}
	return notified
}

func (s *simulation) node(name string) *node {
	for _, c := range s.clusters {
		for _, n := range c.nodes {
			if n.name == name {
				return n
			}
		}
	}
	return nil
}

func crash(w *simulation, args []string) bool {
	if len(args) != 1 {
		return false
	}
	if n := w.node(args[0]); n != nil {
		n.restart()
		return true
	}
	c := w.cluster(args[0])
	if c == nil || c.coord.shard == nil {
		return false
	}
	c.coord.crash(c)
	return true
}

// produce writes one record through any node that accepts it. It returns the offset, or -1 if none
// does.
func (c *cluster) produce(p int, k kind) int {
	for _, n := range c.nodes {
		r := c.replicas[p]
		if !n.gates[p].isOpen() || !n.logAcceptsWrites(p) {
			continue
		}
		if s := c.storedState(p).State; !n.mayWrite(p, s) {
			c.w.fail(invGate, "%s %s: takes a client write in %s", n.name, topics[p], s)
		}
		b := record{epoch: r.claimed, kind: k, id: c.w.nextRecordID()}
		switch open := r.openTransactions(); {
		case k == kindTxn:
			b.txn = b.id
		case k == kindCommit && len(open) == 0:
			return -1
		case k == kindCommit:
			b.txn = open[0]
		}
		offset := r.append(b)
		r.acked[b.id] = offset
		if k != kindData {
			c.w.recordEvent("%s %s: %s at %d", c.name, topics[p], k, offset)
		}
		return offset
	}
	return -1
}

func (c *cluster) writeMany(p int, arg string) bool {
	first := -1
	last := -1
	for range max(1, atoiOrZero(arg)) {
		if last = c.produce(p, kindData); last < 0 {
			return false
		}
		if first < 0 {
			first = last
		}
	}
	c.w.recordEvent("%s %s: writes acknowledged at %d-%d", c.name, topics[p], first, last)
	return true
}

func atoiOrZero(s string) int {
	n, _ := strconv.Atoi(s)
	return n
}

func (c *cluster) electLeader(p int, arg string) bool {
	n := max(1, atoiOrZero(arg))
	t := &c.image[p]
	t.leader = (t.leader + n) % simNodes
	t.epoch += int32(n)
	c.publishMetadata()
	return true
}

// electUnclean simulates an unclean leader election that loses the last records of a writable
// partition.
func (c *cluster) electUnclean(p int, arg string) bool {
	rep := c.replicas[p]
	n := min(atoiOrZero(arg), len(rep.log))
	if rep.mode != messages.ModeWritable || !c.writable(p) || n <= 0 {
		return false
	}
	c.electLeader(p, "")
	rep.loseTail(n)
	rep.claim(c.image[p].epoch, c.image[p].leader)
	return true
}

// electFormerLeader simulates a second unclean leader election. The winner still has the records
// that the first election lost, but none that were written since.
func (c *cluster) electFormerLeader(p int, _ string) bool {
	rep := c.replicas[p]
	if rep.mode != messages.ModeWritable || !c.writable(p) || !rep.restoreLostTail() {
		return false
	}
	c.electLeader(p, "")
	rep.claim(c.image[p].epoch, c.image[p].leader)
	return true
}

func (c *cluster) deleteOldestRecords(p int, arg string) bool {
	rep := c.replicas[p]
	n := min(atoiOrZero(arg), len(rep.log))
	if rep.mode != messages.ModeWritable || !c.writable(p) || n <= 0 {
		return false
	}
	rep.raiseStart(rep.start + n)
	return true
}

// setDesired starts, pauses, resumes or stops mirroring of partition p, as an operator would. It
// returns false if the admin API would reject the request. For example, a start requires the state
// UNKNOWN or STOPPED, and a source that is not itself mirroring the topic.
func (c *cluster) setDesired(p int, arg string) bool {
	t := &c.image[p]
	from := t.desired
	stored := c.storedState(p).State
	to := map[string]messages.Desired{
		"active":  messages.DesiredActive,
		"paused":  messages.DesiredPaused,
		"stopped": messages.DesiredStopped,
	}[arg]
	ok := false
	switch {
	case from == to:
	case to == messages.DesiredActive && from != messages.DesiredPaused:
		loop := c.link == linkUp && c.source.describeMirror(p).wouldLoop()
		ok = !loop && (stored == messages.StateStopped || stored == messages.StateUnknown)
	case to == messages.DesiredActive:
		ok = true
	case to == messages.DesiredPaused:
		ok = from == messages.DesiredActive
	case to == messages.DesiredStopped:
		ok = from != messages.DesiredNone
	}
	if ok {
		t.desired = to
		c.publishMetadata()
	}
	return ok
}

func (c *cluster) setAllDesired(arg string) (did bool) {
	for p := range c.image {
		did = c.setDesired(p, arg) || did
	}
	return did
}

// refreshSourceMetadata simulates the periodic refresh of source metadata. The refresh also bumps a
// partition's leader epoch if the source's epoch is about to overtake it.
func (c *cluster) refreshSourceMetadata(string) bool {
	for p := range c.image {
		switch c.link {
		case linkUp:
			c.notifyLeaders(p, fsm.Refreshed{OK: true})
			c.notifyLeaders(p, fsm.Refreshed{OK: true})
			for _, n := range c.nodes {
				if s := c.storedState(p).State; n.holdsClaim(p) && s != messages.StateStopped &&
					s != messages.StateStopping {
					n.bumpEpochIfSourceIsNear(p)
				}
			}
		case linkDown:
			c.notifyLeaders(p, fsm.Refreshed{OK: false})
		case linkForeign:
			c.notifyLeaders(p, fsm.Fault{Hold: messages.HoldSourceChanged, Text: "another cluster"})
		}
	}
	return true
}

func (c *cluster) reconnect(string) bool {
	for p := range c.image {
		c.notifyLeaders(p, fsm.Reconnect{})
		c.notifyLeaders(p, fsm.Refreshed{OK: true})
	}
	return true
}

func (c *cluster) setLink(arg string) bool {
	l, ok := map[string]link{"up": linkUp, "down": linkDown, "foreign": linkForeign}[arg]
	if !ok || l == c.link {
		return false
	}
	c.link = l
	return true
}

func (c *cluster) setLookup(arg string) bool {
	c.lookup = lookupMode(arg)
	return true
}

func (c *cluster) setLeaderHints(arg string) bool { c.hints = arg == "on"; return true }

func (c *cluster) setUncleanSupport(arg string) bool { c.uncleanSupport = arg == "on"; return true }

// follower is the condition of the second replica of a cluster's partitions.
type follower int8

const (
	followerUp      follower = iota + 1
	followerLagging          // The follower is in the ISR but does not apply truncations.
	followerDown             // The follower has dropped out of the ISR.
)

func (c *cluster) setFollower(arg string) bool {
	f, ok := map[string]follower{"up": followerUp, "lagging": followerLagging, "down": followerDown}[arg]
	if !ok || f == c.follower {
		return false
	}
	c.follower = f
	if f == followerUp {
		clear(c.behind)
	}
	return true
}

func (c *cluster) truncateFollower(p int) {
	if c.follower != followerUp {
		c.behind[p] = true
	}
}

func (c *cluster) countTruncatedReplicas(p int) fsm.Convergence {
	out := fsm.Convergence{
		Assigned:          2,
		InSync:            2,
		InSyncTruncated:   2,
		AssignedTruncated: 2,
		MinInSync:         1,
		Unclean:           c.uncleanSupport,
	}
	if c.behind[p] {
		out.InSyncTruncated = 1
		out.AssignedTruncated = 1
	}
	if c.follower == followerDown {
		out.InSync = 1
		out.InSyncTruncated = 1
	}
	return out
}
