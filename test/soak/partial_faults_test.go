//go:build soak

package soak

import (
	"fmt"
	"os"
	"slices"
	"time"

	"kagami/test/e2e"
)

// partialFaults leave a node running but unable to do its work.
var partialFaults = []fault{
	{name: "disk error", nodes: 1, disk: (*e2e.Disk).Fail, mayExit: true, remount: true},
	{name: "disk hang", nodes: 1, disk: (*e2e.Disk).Hang},
	{name: "disk freeze", nodes: 1, disk: (*e2e.Disk).Freeze},
	{name: "disk fill", nodes: 1, disk: (*e2e.Disk).Fill, mayExit: true},
	{name: "link cut", nodes: 2, cut: true},
}

// partialFaultSeconds lists the possible durations of a partial fault, which also lasts until all partitions
// make progress. The longest one exceeds the time after which a node that cannot recover exits.
var partialFaultSeconds = []time.Duration{3, 8, 12, 20, 40}

const (
	// diskBytes is the size of a node's disk, which is about twice what retention keeps.
	diskBytes = 8 << 30
	// exitGrace is how long after the end of its fault a node may still exit.
	exitGrace = 90 * time.Second
)

// chooseFaults mounts the nodes' disks if possible, and sets the faults of a round accordingly.
func (s *soak) chooseFaults() {
	s.faults = slices.Concat(faults, partialFaults)
	if err := s.nodes.MountDisks(diskBytes); err != nil {
		s.faults = slices.DeleteFunc(s.faults, func(f fault) bool { return f.disk != nil })
		s.warning = fmt.Sprintf("WARNING: THIS RUN HAS NO DISK FAULTS, because they need root and loop devices: %v",
			err)
		s.print("%s", s.warning)
	}
}

// injectPartial applies a partial fault, removes it and waits for the cluster to recover.
func (s *soak) injectPartial(f fault, ids []int) {
	length := min(partialFaultSeconds[s.random.IntN(len(partialFaultSeconds))]*time.Second, s.duration/20)
	s.event("%s %v for %s", f.name, ids, length)
	s.faultCounts[fmt.Sprintf("%s %d", f.name, len(ids))]++
	id := ids[0]
	process := s.nodes.Node(id).Process()
	if f.mayExit {
		s.exitAllowed.Store(process, time.Now().Add(2*s.timeout+length))
	}
	s.faulty = ids
	if f.cut {
		s.nodes.Cut(id, ids[1])
	} else {
		s.must(f.disk(s.nodes.Disk(id)))
	}
	began := time.Now()
	s.await("progress despite the "+f.name, func(w *workload) error { return w.checkProgress(began, false) })
	stall := time.Since(began)
	s.event("  all partitions made progress after %.1f s", stall.Seconds())
	if stall < length {
		// The first records may have passed before the fault had an effect.
		s.wait(length - stall)
		resumed := time.Now()
		s.await("more progress despite the "+f.name, func(w *workload) error { return w.checkProgress(resumed, false) })
		s.event("  and again after another %.1f s", time.Since(resumed).Seconds())
	}
	s.stalls[f.name] = append(s.stalls[f.name], stall.Round(100*time.Millisecond))

	ended := time.Now()
	switch {
	case f.cut:
		s.nodes.Mend(id, ids[1])
	case f.remount:
		s.must(s.kill(id))
		s.must(s.nodes.Disk(id).Remount())
		s.startNodes(id)
	default:
		s.must(s.nodes.Disk(id).Heal())
	}
	if f.mayExit {
		s.exitAllowed.Store(process, ended.Add(exitGrace))
	}
	s.awaitRecovery(ended)
}

// restartExited does the work of a supervisor: it restarts the nodes that have exited with permission. A node
// that has a fault stays down until the fault ends.
func (s *soak) restartExited() {
	for _, id := range s.members {
		if slices.Contains(s.faulty, id) {
			continue
		}
		if _, exited := s.exited.LoadAndDelete(s.nodes.Node(id).Process()); exited {
			s.event("  restart node %d", id)
			s.startNodes(id)
		}
	}
}

// keepData copies the nodes' data from their disks, which are deleted when the run ends.
func (s *soak) keepData() {
	for _, id := range s.members {
		node := s.nodes.Node(id)
		disk := s.nodes.Disk(id)
		if disk == nil {
			continue
		}
		err := node.Close()
		if err == nil {
			err = disk.Remount()
		}
		if err == nil {
			err = os.CopyFS(node.DataDir()+"-copy", os.DirFS(node.DataDir()))
		}
		if err != nil {
			s.print("copying the data of node %d failed: %v", id, err)
		}
	}
}
