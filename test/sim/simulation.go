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
	simNodes      = 2 // Per cluster.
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
	net  bool  // The network may lose or duplicate it.
	lost func()
	run  func(fault bool) // fault makes the action fail, if it can.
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

func (w *simulation) tracef(format string, args ...any) {
	if w.tracing {
		w.trace = append(w.trace, fmt.Sprintf(format, args...))
	}
}

// recordEvent records a line of script output.
func (w *simulation) recordEvent(format string, args ...any) {
	if w.tracing || w.recordEvents {
		line := fmt.Sprintf(format, args...)
		w.tracef("    %s", line)
		w.events = append(w.events, line+"\n")
	}
}

func (w *simulation) schedule(a *action) { w.actions = append(w.actions, a) }

func (w *simulation) nextRecordID() uint32 { w.ids++; return w.ids }

// nameOf returns the name by which commands refer to action i. Duplicate names get a "#N" suffix.
func (w *simulation) nameOf(i int) string {
	nth := 1
	for _, a := range w.actions[:i] {
		if a.name == w.actions[i].name {
			nth++
		}
	}
	if nth == 1 {
		return w.actions[i].name
	}
	return w.actions[i].name + "#" + strconv.Itoa(nth)
}

func (w *simulation) findAction(name string) int {
	nth := 1
	if base, n, ok := strings.Cut(name, "#"); ok {
		name = base
		nth, _ = strconv.Atoi(n)
	}
	for i, a := range w.actions {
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
func (w *simulation) exec(command string) bool {
	f := strings.Fields(command)
	if len(f) == 0 {
		return false
	}
	w.tracef("%s", command)
	did := false
	switch f[0] {
	case "run", "fail", "lose", "twice":
		did = len(f) == 2 && w.resolveAction(f[0], f[1])
	default:
		if o, ok := externalCommands[f[0]]; ok {
			did = o.run(w, f[1:])
		}
	}
	w.checkInvariants()
	return did
}

// resolveAction runs, fails, loses or duplicates a pending action.
func (w *simulation) resolveAction(how, name string) bool {
	i := w.findAction(name)
	if i < 0 {
		return false
	}
	a := w.actions[i]
	w.actions = slices.Delete(w.actions, i, i+1)
	switch {
	case how == "lose" && a.net:
		if a.lost != nil {
			a.lost()
		}
	case how == "twice" && a.net:
		again := *a
		w.schedule(&again)
		a.run(false)
	default:
		a.run(how == "fail")
	}
	return true
}

// dropActionsOf discards the pending actions of a crashed node.
func (w *simulation) dropActionsOf(n *node) {
	w.actions = slices.DeleteFunc(w.actions, func(a *action) bool { return a.node == n })
}

func (w *simulation) cluster(name string) *cluster {
	for _, c := range w.clusters {
		if c.name == name {
			return c
		}
	}
	return nil
}
