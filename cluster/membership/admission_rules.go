package membership

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"kagami/cluster/bus"
	"kagami/cluster/bus/guard"
	"kagami/cluster/journal/stream"
	"kagami/messages"
)

// Raft assumes that a server never forgets. Two servers with empty disks would elect an outdated third
// one, or simply follow it if it still considers itself the leader, and the entries that only they had
// stored would be gone. A node that has lost its state therefore starts JetStream only once it is
// admitted, which happens in two cases:
//
//	no node has used the journal   every configured peer has said so, and the cluster is new
//	the others do not need it      in each Raft group, a majority of the members is intact and has the longest log among them
//
// Every committed entry is then stored on a majority without this node, which from then on is merely
// a follower that lags. A group of two commits nothing without both, so one intact member is enough.
//
// This file makes the decisions and does no I/O. admission.go exchanges the reports.

// journalReport is the message in which the nodes regularly describe their journals to each other.
type journalReport struct {
	Node    messages.NodeID `json:"node"`
	Process string          `json:"process"` // random ID of the process
	// Refused says why the node is not admitted. It is set once that has lasted for a while.
	Refused string `json:"refused,omitempty"`
	guard.State
}

// journalReports has the latest report of each node, including this one.
type journalReports map[messages.NodeID]journalReport

// restoredAccordingTo reports whether r's process started with shorter logs than an earlier process had.
func (r journalReport) restoredAccordingTo(s guard.Sighting) bool {
	for group, commit := range s.Commits {
		// A log that was not found proves nothing, because its stream may have moved to another node.
		if end, found := r.Found[group]; found && end < commit && s.Process != r.Process {
			return true
		}
	}
	return false
}

// sighting returns what other nodes should remember of the report. It leaves out the meta group, which
// has the same name in every cluster.
func (r journalReport) sighting() guard.Sighting {
	s := guard.Sighting{Process: r.Process, Commits: map[string]uint64{}}
	for group, l := range r.Logs {
		if l.Stream != "" {
			s.Commits[group] = l.Commit
		}
	}
	return s
}

// restored reports whether any node knows that the given node's disk is an old copy.
func (all journalReports) restored(node messages.NodeID) bool {
	for _, witness := range all {
		if all[node].restoredAccordingTo(witness.Peers[node]) {
			return true
		}
	}
	return false
}

// used reports whether the cluster is known to exist.
func (all journalReports) used() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(all)), func(r journalReport) bool { return r.Used })
}

// lost returns the sorted IDs of the nodes that have lost their state.
func (all journalReports) lost() []messages.NodeID {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(id messages.NodeID) bool {
		return !all[id].Lost && !all.restored(id)
	})
}

// intactLogs returns the logs of the nodes that have not lost their state, by stream and node. It has an
// entry for every stream that is known to exist, and one with an empty name for the meta group.
func (all journalReports) intactLogs() map[string]map[messages.NodeID]guard.Log {
	logs := map[string]map[messages.NodeID]guard.Log{"": {}}
	lost := all.lost()
	for _, r := range all {
		for _, shard := range r.Shards {
			logs[stream.JetStreamName(shard)] = map[messages.NodeID]guard.Log{}
		}
	}
	for id, r := range all {
		for _, l := range r.Logs {
			if logs[l.Stream] == nil {
				logs[l.Stream] = map[messages.NodeID]guard.Log{}
			}
			if l.Index > 0 && !slices.Contains(lost, id) {
				logs[l.Stream][id] = l
			}
		}
	}
	return logs
}

// compareLogs orders logs as Raft's elections do.
func compareLogs(a, b guard.Log) int {
	return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Index, b.Index))
}

// admission decides when a node that has lost its state may start JetStream.
type admission struct {
	peers []messages.NodeID // the other configured nodes
	// targets has, by stream, the longest log at the time when enough members first reported. It does
	// not move, because a busy group's followers are always a little behind.
	targets map[string]guard.Log
}

// refusal returns why the node must still wait, or "" if it is admitted.
func (a *admission) refusal(all journalReports) string {
	silent := messages.NodesExcept(a.peers, slices.Collect(maps.Keys(all)))
	if !all.used() {
		if len(silent) == 0 {
			return ""
		}
		return "this node has no journal and waits for all peers, because one of them may have the only copy; " +
			"no status received from " + nodeList(silent)
	}
	logs := all.intactLogs()
	reason := ""
	for _, name := range slices.Sorted(maps.Keys(logs)) {
		// A stream's name tells the operator more than the meta group, which sorts first.
		reason = cmp.Or(a.groupRefusal(name, logs[name]), reason)
	}
	if reason == "" {
		return ""
	}
	reason += "; the journal is empty, damaged or an old copy on " + nodeList(all.lost())
	if len(silent) > 0 {
		reason += "; no status received from " + nodeList(silent)
	}
	return reason
}

// groupRefusal returns why one Raft group still depends on the nodes that have lost their state, or "".
func (a *admission) groupRefusal(name string, logs map[messages.NodeID]guard.Log) string {
	subject := "journal stream " + name
	if name == "" {
		subject = "the journal's list of streams"
	}
	if len(logs) == 0 {
		return "no running node has an intact copy of " + subject
	}
	longest := slices.MaxFunc(slices.Collect(maps.Values(logs)), compareLogs)
	needed := max(1, min(longest.Size/2+1, longest.Size-1))
	members := slices.DeleteFunc(slices.Sorted(maps.Keys(logs)), func(id messages.NodeID) bool {
		return !slices.Contains(longest.Members, bus.PeerID(id))
	})
	if len(members) < needed {
		return fmt.Sprintf("%s needs %d intact copies of its %d, but running nodes have %d",
			subject, needed, longest.Size, len(members))
	}
	if _, ok := a.targets[name]; !ok {
		a.targets[name] = longest
	}
	behind := slices.DeleteFunc(slices.Clone(members), func(id messages.NodeID) bool {
		return compareLogs(logs[id], a.targets[name]) >= 0
	})
	if len(members)-len(behind) < needed {
		return fmt.Sprintf("%s must first catch up with %s", nodeList(behind), subject)
	}
	return ""
}
