//go:build soak

package soak

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"time"

	"kagami/test/e2e"
	"kagami/test/kafka/proc"
)

// busyPerCore lists the possible numbers of busy processes for each core.
var busyPerCore = []int{2, 4, 8, 16}

// runOverload alternates between CPU overload and recovery for the whole run, and watches the roles meanwhile.
func (s *soak) runOverload() {
	s.longLived.Store(1)
	s.retry("the roles", func() (err error) {
		s.roles, err = e2e.WatchRoles(s.ctx, s.nodes.Node(1))
		return err
	})
	for time.Since(s.began) < s.duration {
		s.overload(runtime.NumCPU()*busyPerCore[s.random.IntN(len(busyPerCore))],
			min(time.Duration(10+s.random.IntN(80))*time.Second, s.duration/5))
		s.awaitRecovery(time.Now())
	}
	s.drain()
}

// overload runs busy processes for the given time.
func (s *soak) overload(processes int, length time.Duration) {
	s.event("%d busy processes for %s", processes, length)
	s.faultCounts[fmt.Sprint("busy processes ", processes)]++
	for range processes {
		p, err := proc.Start(proc.Spec{
			Name: "busy loop", Path: "sh", Args: []string{"-c", "while :; do :; done"}, Log: os.DevNull,
		})
		s.must(err)
		defer p.Kill()
	}
	s.wait(length)
}

// reportRoles prints the moves of roles, and returns an error if one has moved back and forth.
func (s *soak) reportRoles() (err error) {
	if s.roles == nil {
		return nil
	}
	moves := map[string]int{e2e.RoleController: 0, e2e.RolePartition: 0, e2e.RoleStream: 0}
	for _, m := range s.roles.Stop() {
		moves[m.Kind] += len(m.Holders) - 1
		if m.Returns() > 0 {
			err = errors.Join(err, fmt.Errorf("%s %s moved back and forth between the nodes %v",
				m.Kind, m.Name, m.Holders))
		}
	}
	s.print("role moves: %v", moves)
	return err
}
