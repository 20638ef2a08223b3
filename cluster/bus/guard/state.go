package guard

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/nats-io/nats-server/v2/server"

	"kagami/messages"
)

// lostFile exists while the server must stay out of the journal. It is inside JetStream's directory,
// so it disappears if an operator puts the right directory back.
const lostFile = "incomplete"

// Log describes this server's Raft log of one group.
type Log struct {
	Stream  string   `json:"stream,omitempty"` // empty for JetStream's meta group
	Term    uint64   `json:"term"`             // term of the last entry
	Index   uint64   `json:"index"`            // index of the last entry, or 0 if the log is empty
	Commit  uint64   `json:"commit"`           // an intact log never ends before this index
	Size    int      `json:"size"`             // number of members
	Members []string `json:"members"`          // Raft peer IDs
}

// Sighting is what another node last reported about its Raft logs. Unlike that node's own progress
// file, it is not rolled back with that node's disk.
type Sighting struct {
	Process string            `json:"process"` // random ID of the process that reported
	Commits map[string]uint64 `json:"commits"` // Log.Commit by Raft group
}

// State is what a node tells the others about its journal. Its maps are not modified afterwards.
type State struct {
	// Lost is true if the server may have forgotten entries or votes. That includes a new server,
	// which cannot tell that it is new.
	Lost bool `json:"lost,omitempty"`
	// Used is true if this node has stored or received any of the journal's messages.
	Used bool `json:"used,omitempty"`
	// Found has the index at which each Raft log ended when the process started. It is nil if the logs
	// are known to have been shortened harmlessly.
	Found map[string]uint64 `json:"found,omitempty"`
	// Logs has the running Raft groups by name.
	Logs map[string]Log `json:"logs,omitempty"`
	// Shards names the shards from which this node has received messages.
	Shards []string `json:"shards,omitempty"`
	// Peers has the latest sighting of each other node.
	Peers map[messages.NodeID]Sighting `json:"peers,omitempty"`
}

// State returns the current state. Call it after Repair.
func (g *Guard) State() State {
	g.mu.Lock()
	defer g.mu.Unlock()
	s := g.state
	s.Shards = slices.Sorted(maps.Keys(g.progress.Delivered))
	s.Peers = maps.Clone(g.progress.Peers)
	s.Used = s.Used || len(s.Shards) > 0
	return s
}

// Sighted records what another node has reported.
func (g *Guard) Sighted(node messages.NodeID, s Sighting) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.progress.Peers[node] = s
}

// MarkLost durably records that the server has forgotten entries or votes.
func (g *Guard) MarkLost() error {
	g.mu.Lock()
	g.state.Lost = true
	g.mu.Unlock()
	err := os.MkdirAll(g.opts.Dir, 0o700)
	if err == nil {
		err = writeSynced(filepath.Join(g.opts.Dir, lostFile), nil)
	}
	if err == nil {
		err = syncDir(g.opts.Dir)
	}
	if err != nil {
		return fmt.Errorf("mark the journal as incomplete: %w", err)
	}
	return nil
}

// Admit records that the other servers no longer depend on anything that this one has forgotten. Call it
// before Start.
func (g *Guard) Admit() error {
	if err := ignoreMissing(os.Remove(filepath.Join(g.opts.Dir, lostFile))); err != nil {
		return fmt.Errorf("admit this node to the journal: %w", err)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for name, p := range g.progress.Groups {
		p.Commit = min(p.Commit, g.state.Found[name]) // or the next start would find a log that was reset damaged again
		g.progress.Groups[name] = p
	}
	g.state.Lost = false
	g.state.Found = nil
	return nil
}

// recordFound sets the state from the results of Repair. ends has the last index of each intact log.
func (g *Guard) recordFound(ends map[string]uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.state.Lost = ends[metaGroup] == 0 || !missing(filepath.Join(g.opts.Dir, lostFile))
	for name, p := range g.progress.Groups {
		g.state.Used = g.state.Used || (name != metaGroup && max(p.Commit, ends[name]) > 0)
	}
	if !g.mayHaveLostWrites {
		g.state.Found = ends
	}
}

func (g *Guard) recordLogs(logs map[string]Log) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.state.Logs = logs
	for _, l := range logs {
		g.state.Used = g.state.Used || (l.Stream != "" && l.Index > 0)
	}
}

func describeLog(stream string, r server.RaftzGroup) Log {
	members := slices.Sorted(maps.Keys(r.Peers))
	if len(members) < r.Size {
		members = append(members, r.ID) // otherwise this server is joining or leaving the group
	}
	return Log{
		Stream:  stream,
		Term:    r.PTerm,
		Index:   r.PIndex,
		Commit:  min(r.Committed, r.PIndex),
		Size:    r.Size,
		Members: members,
	}
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
