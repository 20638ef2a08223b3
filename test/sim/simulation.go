package sim

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"kagami/messages"
)

const (
	simMirror     = "m"
	simNodes      = 2 // The number of nodes in each cluster.
	simPartitions = 2
)

// Each topic has one partition.
var topics = []string{"t0", "t1"}

func topicOf(p int) messages.TopicPartition { return messages.TopicPartition{Topic: topics[p]} }

// simulation holds two clusters, a and b, each of which is the other's source.
type simulation struct {
	clusters     [2]*cluster
	actions      []*action // Pending actions, oldest first.
	ids          uint32
	tracing      bool
	trace        []string
	recordEvents bool
	events       []string
	violation    string // The first invariant violation, or empty.
}

// action is a pending event, such as a message delivery or a step of a job.
type action struct {
	name string
	node *node // If set, a crash of this node drops the action.
	net  bool  // If set, the action is a network message that may be lost or duplicated.
	lost func()
	run  func(fault bool) // Performs the action, or simulates its failure if fault is set.
}

func newSimulation() *simulation {
	w := &simulation{}
	w.clusters[0], w.clusters[1] = newCluster(w, "a"), newCluster(w, "b")
	w.clusters[0].source, w.clusters[1].source = w.clusters[1], w.clusters[0]
	for _, c := range w.clusters {
		c.coord.load(c)
		c.publishMetadata()
	}
	return w
}

func (s *simulation) tracef(format string, args ...any) {
	if s.tracing {
		s.trace = append(s.trace, fmt.Sprintf(format, args...))
	}
}

// recordEvent records a line of script output.
func (s *simulation) recordEvent(format string, args ...any) {
	if s.tracing || s.recordEvents {
		line := fmt.Sprintf(format, args...)
		s.tracef("    %s", line)
		s.events = append(s.events, line+"\n")
	}
}

func (s *simulation) schedule(a *action) { s.actions = append(s.actions, a) }

func (s *simulation) nextRecordID() uint32 { s.ids++; return s.ids }

// nameOf returns the name by which commands refer to action i. Duplicate names get a "#N" suffix.
func (s *simulation) nameOf(i int) string {
	nth := 1
	for _, a := range s.actions[:i] {
		if a.name == s.actions[i].name {
			nth++
		}
	}
	if nth == 1 {
		return s.actions[i].name
	}
	return s.actions[i].name + "#" + strconv.Itoa(nth)
}

func (s *simulation) findAction(name string) int {
	nth := 1
	if base, n, ok := strings.Cut(name, "#"); ok {
		name = base
		nth, _ = strconv.Atoi(n)
	}
	for i, a := range s.actions {
		if a.name != name {
			continue
		}
		if nth--; nth == 0 {
			return i
		}
	}
	return -1
}

// exec runs a command and checks the invariants. It returns false if the command does not apply in
// the current state, which is common in shortened runs.
func (s *simulation) exec(command string) bool {
	f := strings.Fields(command)
	if len(f) == 0 {
		return false
	}
	s.tracef("%s", command)
	did := false
	switch f[0] {
	case "run", "fail", "lose", "twice":
		did = len(f) == 2 && s.resolveAction(f[0], f[1])
	default:
		if o, ok := externalCommands[f[0]]; ok {
			did = o.run(s, f[1:])
		}
	}
	s.checkInvariants()
	return did
}

// resolveAction runs, fails, loses or duplicates a pending action.
func (s *simulation) resolveAction(how, name string) bool {
	i := s.findAction(name)
	if i < 0 {
		return false
	}
	a := s.actions[i]
	s.actions = slices.Delete(s.actions, i, i+1)
	switch {
	case how == "lose" && a.net:
		if a.lost != nil {
			a.lost()
		}
	case how == "twice" && a.net:
		again := *a
		s.schedule(&again)
		a.run(false)
	default:
		a.run(how == "fail")
	}
	return true
}

// dropActionsOf discards the pending actions of a crashed node.
func (s *simulation) dropActionsOf(n *node) {
	s.actions = slices.DeleteFunc(s.actions, func(a *action) bool { return a.node == n })
}

func (s *simulation) cluster(name string) *cluster {
	for _, c := range s.clusters {
		if c.name == name {
			return c
		}
	}
	return nil
}
