//go:build soak

package soak

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"kagami/test/e2e"
)

// fault is a failure that affects one or more nodes at once. If both isolate and kill are set, the
// nodes are isolated first, so that they die with writes that their peers have not received.
type fault struct {
	name                 string
	nodes                int
	isolate, pause, kill bool

	// The remaining fields describe partial faults.
	disk    func(*e2e.Disk) error // injects the fault into a node's disk
	cut     bool                  // the two nodes cannot reach each other
	mayExit bool                  // the node may be unable to recover without a restart
	remount bool                  // the fault ends only when the node is killed and its disk is mounted again
}

// faults and partialFaults list the faults of one round. Each round injects all of them in a new random order, so
// that every kind occurs regularly.
var faults = []fault{
	{name: "kill", nodes: 1, kill: true},
	{name: "kill", nodes: 1, kill: true},
	{name: "kill", nodes: 2, kill: true},
	{name: "kill", nodes: 3, kill: true},
	{name: "pause", nodes: 1, pause: true},
	{name: "pause", nodes: 2, pause: true},
	{name: "isolate", nodes: 1, isolate: true},
	{name: "isolate", nodes: 3, isolate: true},
	{name: "isolate and kill", nodes: 1, isolate: true, kill: true},
}

// faultSeconds lists the possible durations of a fault. Some are shorter and some are longer than
// the timeout for declaring a node dead and than replica.lag.time.max.ms.
var faultSeconds = []time.Duration{1, 2, 3, 5, 8, 12, 20, 40}

// injectFaults alternates between faults and healthy periods until done returns true. The parameter
// spared is the id of a node that is never killed, or 0 for none.
func (s *soak) injectFaults(spared int, done func() bool) {
	for !done() {
		if len(s.round) == 0 {
			s.round = s.random.Perm(len(s.faults))
		}
		f := s.faults[s.round[0]]
		s.round = s.round[1:]
		ids := slices.DeleteFunc(slices.Clone(s.members), func(id int) bool {
			return (f.kill || f.mayExit) && id == spared
		})
		s.random.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
		ids = slices.Sorted(slices.Values(ids[:min(f.nodes, len(ids))]))
		if f.disk != nil || f.cut {
			s.injectPartial(f, ids)
		} else {
			s.inject(f, ids)
		}

		// A recovery could also damage data that was already compared, so compare the entire
		// retained log of one random partition again.
		w := s.workloads[s.random.IntN(len(s.workloads))]
		w.compareRetained(s.random.IntN(len(w.partitions)))
		for range 1 + s.random.IntN(5) {
			s.wait(min(5*time.Second, s.duration/200))
			s.awaitEqual()
		}
	}
}

// inject applies a fault, removes it and waits for the cluster to recover.
func (s *soak) inject(f fault, ids []int) {
	each := func(enabled bool, action func(id int) error) {
		for _, id := range ids {
			if enabled {
				s.must(action(id))
			}
		}
	}
	length := min(faultSeconds[s.random.IntN(len(faultSeconds))]*time.Second, s.duration/20)
	s.event("%s %v for %s", f.name, ids, length)
	s.faultCounts[fmt.Sprintf("%s %d", f.name, len(ids))]++
	s.faulty = ids
	each(f.isolate, s.nodes.Isolate)
	if f.isolate && f.kill {
		s.wait(time.Second)
	}
	each(f.pause || f.kill, s.nodes.Pause) // Suspending the nodes first makes a kill of several nodes simultaneous.
	each(f.kill, s.kill)
	began := time.Now()
	if len(ids) == 1 && length > 5*time.Second {
		s.await("progress without one node", func(w *workload) error { return w.checkProgress(began, false) })
		s.event("  all partitions made progress on the other nodes after %.1f s", time.Since(began).Seconds())
	}
	s.wait(length - time.Since(began))
	ended := time.Now()
	each(f.isolate, s.nodes.Reconnect)
	each(f.pause, s.nodes.Continue)
	if f.kill {
		s.startNodes(ids...)
	}
	s.awaitRecovery(ended)
}

// awaitRecovery waits until the cluster is healthy after a fault, and records how long that took. It does not
// wait for leaderships to return.
func (s *soak) awaitRecovery(ended time.Time) {
	s.faulty = nil
	s.awaitHealthy(ended)
	s.recoveries = append(s.recoveries, time.Since(ended))
	s.event("  recovered %.1f s after the fault ended", time.Since(ended).Seconds())
}

// addNodes adds the remaining nodes to the running cluster, and waits until the journal has spread over them.
func (s *soak) addNodes() {
	added := s.nodes.IDs()[len(s.members):]
	began := time.Now()
	s.event("add the nodes %v", added)
	s.startNodes(added...)
	s.members = s.nodes.IDs()
	for _, id := range s.members {
		s.must(s.nodes.Join(id))
	}
	s.retry("the journal to spread", func() error { return s.nodes.Node(1).CheckJournalSpread(s.ctx, nodesMax) })
	s.event("  the journal had spread after %.1f s", time.Since(began).Seconds())
	s.awaitHealthy(time.Now())
}

// drainNode moves all replicas and journal streams off a node, which then stays in the cluster.
func (s *soak) drainNode(id int) {
	s.event("drain node %d", id)
	began := time.Now()
	ctx, cancel := context.WithTimeout(s.ctx, s.timeout)
	defer cancel()
	res, err := e2e.Run(ctx, "kagami", "cluster", "drain", fmt.Sprint(id), "--bootstrap-server", s.nodes.Bootstrap())
	if err != nil || !strings.Contains(res.Stdout, "is drained") {
		s.must(errors.Join(fmt.Errorf("node %d was not drained: %s%s", id, res.Stdout, res.Stderr), err))
	}
	s.event("  drained after %.1f s", time.Since(began).Seconds())
	s.retry("three in-sync replicas", s.checkInSync)
	s.awaitHealthy(time.Now())
}

// startNodes starts nodes and ends the run if one of them exits without being killed or having permission.
func (s *soak) startNodes(ids ...int) {
	ctx, cancel := context.WithTimeout(s.ctx, s.timeout)
	defer cancel()
	s.must(s.nodes.Start(ctx, ids...))
	for _, id := range ids {
		p := s.nodes.Node(id).Process()
		go func() {
			<-p.Done()
			_, killed := s.killed.LoadAndDelete(p)
			deadline, allowed := s.exitAllowed.Load(p)
			switch {
			case killed:
			case p.Err() == nil:
				s.fail(fmt.Errorf("node %d exited with code 0", id))
			case allowed && time.Now().Before(deadline.(time.Time)):
				s.print("  node %d exited: %v", id, p.Err())
				s.exited.Store(p, true)
			default:
				s.fail(fmt.Errorf("node %d exited unexpectedly: %w", id, p.Err()))
			}
		}()
	}
}

func (s *soak) kill(id int) error {
	s.killed.Store(s.nodes.Node(id).Process(), true)
	return s.nodes.Node(id).Kill9()
}
