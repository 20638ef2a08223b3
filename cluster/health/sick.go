package health

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/cluster/membership"
	"kagami/cluster/replica"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// A node is sick if it runs but cannot work. It is always named, but is fenced only if package membership finds
// it unfit, that is, if other nodes can work. A fenced node is treated like a dead one, except that it keeps the
// partitions that no fit node can lead.

// fenceInterval is how often a node acts on the verdicts of package membership.
const fenceInterval = 100 * time.Millisecond

// fencedNode describes a node that is fenced.
type fencedNode struct {
	membership.Fault
	keeps map[messages.TopicPartition]bool // the partitions of which it leads the last complete replica
}

// nodeFences is what WatchSick publishes. It is never changed.
type nodeFences struct {
	fenced   map[messages.NodeID]fencedNode
	resting  []messages.NodeID
	unlisted []messages.NodeID // the nodes with stale DNS that have no role
}

func (m *Monitor) fences() nodeFences {
	if f := m.published.Load(); f != nil {
		return *f
	}
	return nodeFences{}
}

// isSickness reports whether a fault is that of a node that has started and is still running.
func isSickness(f membership.Fault) bool {
	return f.Cause != "" && f.Cause != membership.CauseStarting && f.Cause != membership.CauseDown
}

// WatchSick fences the unfit nodes until ctx ends. It calls onFenced whenever this node becomes one of them.
func (m *Monitor) WatchSick(ctx context.Context, log *zap.Logger, onFenced func()) {
	rests := restTracker{}
	for clock.Tick(ctx, m.Clock, fenceInterval) == nil {
		before := m.fences().fenced
		unfit := m.Members.Unfit()
		live := m.Members.Heartbeats()
		now := nodeFences{fenced: map[messages.NodeID]fencedNode{}, resting: rests.update(m.Clock.Now(), live, unfit)}
		now.unlisted = slices.DeleteFunc(StaleDNS(live), func(id messages.NodeID) bool {
			return RankRoles(m.Image(), id) > 0
		})
		for id, fault := range unfit {
			if isSickness(fault) {
				now.fenced[id] = fencedNode{fault, m.lastReplicas(id, unfit)}
			}
		}
		m.published.Store(&now)
		for id, f := range now.fenced {
			_, was := before[id]
			if !was || len(f.keeps) == 0 || f.Cause == membership.CauseDisk {
				m.Bus.Interrupt(id)
			}
			if !was && id == m.Members.Self() {
				onFenced()
			}
		}
		logFencedNodes(log, before, now.fenced) // last, because the log may be on a disk that hangs
	}
}

func logFencedNodes(log *zap.Logger, before, now map[messages.NodeID]fencedNode) {
	for id, f := range now {
		if _, was := before[id]; !was {
			log.Error("a node is sick and loses its roles", zap.Int32("sick_node", int32(id)),
				zap.String("reason", f.Text))
		}
	}
	for id := range before {
		if _, is := now[id]; !is {
			log.Info("a node is no longer fenced as sick", zap.Int32("sick_node", int32(id)))
		}
	}
}

// lastReplicas returns the partitions that a node leads and that no fit node is known to be able to lead.
func (m *Monitor) lastReplicas(
	leader messages.NodeID, unfit map[messages.NodeID]membership.Fault,
) map[messages.TopicPartition]bool {
	last := map[messages.TopicPartition]bool{}
	behind := m.Behind(m.Members.Heartbeats())
	for _, t := range m.Image().Topics() {
		for i, p := range t.Partitions {
			canLead := func(id messages.NodeID) bool {
				return m.Members.IsLive(id) && unfit[id] == membership.Fault{} && !behind[id].Has(t.Key(int32(i)))
			}
			if p.Leader == leader && !slices.ContainsFunc(p.Replicas, canLead) {
				last[messages.TopicPartition{Topic: t.Name, Partition: int32(i)}] = true
			}
		}
	}
	return last
}

// NodeFenced reports whether this node is fenced.
func (m *Monitor) NodeFenced() bool {
	_, fenced := m.fences().fenced[m.Members.Self()]
	return fenced
}

// Resigned reports whether this node is fenced and leaves a partition to another node, whatever its metadata says.
func (m *Monitor) Resigned(tp messages.TopicPartition) bool {
	f, fenced := m.fences().fenced[m.Members.Self()]
	return fenced && !f.keeps[tp]
}

// Dispensable reports whether this node is fenced and keeps no partition.
func (m *Monitor) Dispensable() bool {
	f, fenced := m.fences().fenced[m.Members.Self()]
	return fenced && len(f.keeps) == 0
}

// Stores reports whether a node is alive, and is not fenced because of its disk.
func (m *Monitor) Stores(id messages.NodeID) bool {
	return m.Members.IsLive(id) && m.fences().fenced[id].Cause != membership.CauseDisk
}

// Resting returns the live nodes that are fenced, or have failed so often that they get no roles back yet.
func (m *Monitor) Resting() []messages.NodeID { return m.fences().resting }

// Sick returns the fault of each sick node, whether or not it is fenced.
func (m *Monitor) Sick() map[messages.NodeID]membership.Fault {
	sick := map[messages.NodeID]membership.Fault{}
	checks := map[messages.NodeID]membership.Checks{}
	for id, b := range m.Members.Heartbeats() {
		checks[id] = b.Checks
	}
	checks[m.Members.Self()] = m.Checker.Result()
	for id, c := range checks {
		if c.FailingFor >= membership.StalledPeriods*m.Checker.Interval && isSickness(c.Fault) {
			sick[id] = c.Fault
		}
	}
	for id, fault := range m.Members.Unfit() {
		if isSickness(fault) {
			sick[id] = fault
		}
	}
	return sick
}

// Warnings describes the nodes that are sick or down, apart from those that are down after they were drained.
// It also says so if too few nodes are left.
func (m *Monitor) Warnings() (warnings []string) {
	img := m.Image()
	sick := m.Sick()
	for _, node := range img.Nodes() {
		if fault, ok := sick[node.ID]; ok {
			warnings = append(warnings, fmt.Sprintf("node %d is sick: %s", node.ID, fault.Text))
		} else if m.Journal != nil && !m.Members.Running(node.ID) && !img.Cordoned(node.ID) {
			warnings = append(warnings, fmt.Sprintf("node %d is down or unreachable", node.ID))
		}
	}
	if m.lacksQuorum() {
		warnings = append(warnings,
			fmt.Sprintf("node %d cannot reach a majority of its cluster, so it can neither mirror nor fail over. "+
				"Start the other nodes, or connect to one of them. If they are lost, see "+
				"docs/how-to/recover-a-cluster.md",
				m.Members.Self()))
	}
	return warnings
}

// CheckJournal returns an error unless this node has started and applies every shard of the journal.
func (m *Monitor) CheckJournal() error {
	if own, _, _ := m.Members.LastHeartbeat(m.Members.Self()); own.Starting {
		return errStarting
	}
	for s := range m.Journal.All() {
		if s.Isolated() {
			return fmt.Errorf("it makes no progress in the journal (shard %s)", journal.ShardName(s.ID()))
		}
	}
	isMetadata := func(key messages.PartitionKey) bool { return key.TopicID == messages.MetadataTopicID }
	if slices.ContainsFunc(replica.DecodeBehind(m.Journal.Behind()), isMetadata) {
		return errors.New("its metadata log is out of sync")
	}
	return nil
}

// RankRoles implements [membership.Options.Roles]: the controller ranks highest, and other nodes by the number of
// partitions that they lead. img is nil until the metadata is open.
func RankRoles(img *metadata.Image, id messages.NodeID) (rank int) {
	if img == nil {
		return 0
	}
	if img.Controller() == id {
		return math.MaxInt
	}
	for _, t := range img.Topics() {
		for _, p := range t.Partitions {
			if p.Leader == id {
				rank++
			}
		}
	}
	return rank
}

// A process that was unfit or silent gets its roles back at once. If it fails again within relapseWithin of its
// recovery, it must first work for restMin, and for twice as long after each further relapse.
const (
	relapseWithin = 10 * time.Minute
	restMin       = 30 * time.Second
	restMax       = 5 * time.Minute
)

// restTracker keeps roles from moving back and forth with an intermittent fault.
type restTracker map[messages.NodeID]*rest

type rest struct {
	incarnation messages.TopicID
	failed      bool
	recoveredAt time.Time // zero if the process has never recovered
	length      time.Duration
}

// update takes the heartbeats of the live nodes, and returns those of them that must not be given roles.
func (t restTracker) update(
	now time.Time, live map[messages.NodeID]membership.Heartbeat, unfit map[messages.NodeID]membership.Fault,
) (resting []messages.NodeID) {
	for id, b := range live {
		if t[id] == nil || t[id].incarnation != b.Incarnation || b.Starting {
			t[id] = &rest{incarnation: b.Incarnation}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(t)) {
		_, isLive := live[id]
		r := t[id]
		failed := !isLive || isSickness(unfit[id])
		switch {
		case !failed && r.failed:
			r.recoveredAt = now
		case !failed, r.failed:
		case !r.recoveredAt.IsZero() && now.Sub(r.recoveredAt) < relapseWithin:
			r.length = min(max(2*r.length, restMin), restMax)
		default:
			r.length = 0
		}
		r.failed = failed
		if isLive && (failed || now.Before(r.recoveredAt.Add(r.length))) {
			resting = append(resting, id)
		}
	}
	return resting
}
