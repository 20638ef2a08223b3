package bus

import (
	"fmt"
	"sync"
	"time"
	_ "unsafe" // for go:linkname

	"kagami/cluster"
)

// nats-server has no options for its election timers, so the following variables use go:linkname to
// access its unexported timer variables. Changing them affects every server in the process.
//
//go:linkname natsElectionMin github.com/nats-io/nats-server/v2/server.minElectionTimeout
var natsElectionMin time.Duration

//go:linkname natsElectionMax github.com/nats-io/nats-server/v2/server.maxElectionTimeout
var natsElectionMax time.Duration

//go:linkname natsHeartbeat github.com/nats-io/nats-server/v2/server.hbInterval
var natsHeartbeat time.Duration

// These are nats-server's defaults. SetElectionTimeout compares the linked variables with them, to
// detect a change in nats-server.
const (
	electionMinDefault = 4 * time.Second
	electionMaxDefault = 9 * time.Second
	heartbeatDefault   = time.Second
	// ElectionTimeoutMin is the lowest allowed ElectionTimeout. Below it, pauses on a busy machine
	// trigger elections.
	ElectionTimeoutMin = 500 * time.Millisecond
)

// electionTimers records the election timeout of this process.
var electionTimers struct {
	sync.Mutex
	checked, known bool
	set            time.Duration // the timeout that the first server requested; 0 means the nats-server defaults
}

// SetElectionTimeout makes a Raft follower start an election after a silence of between timeout and
// 2*timeout. Leaders send a heartbeat every timeout/4. Zero keeps the defaults.
//
// The setting is global to the process. Running servers read it without a lock, so only the first
// call changes it, and a later call with a different value fails. OpenServer calls this function. A
// process that also runs other clustered NATS servers must call it before starting them.
func SetElectionTimeout(timeout time.Duration) error {
	t := &electionTimers
	t.Lock()
	defer t.Unlock()
	if !t.checked {
		t.checked = true
		t.known = natsElectionMin == electionMinDefault && natsElectionMax == electionMaxDefault &&
			natsHeartbeat == heartbeatDefault
		t.set = timeout
		if t.known && timeout > 0 {
			natsElectionMin = timeout
			natsElectionMax = 2 * timeout
			natsHeartbeat = timeout / 4
		}
	}
	switch {
	case timeout > 0 && !t.known:
		return fmt.Errorf("%w: election timeout %v is not supported with this NATS server version; leave it at 0",
			cluster.ErrBadOption, timeout)
	case timeout != t.set:
		return fmt.Errorf("%w: election timeout %v: another server in this process already uses %v",
			cluster.ErrBadOption, timeout, t.set)
	default:
		return nil
	}
}

// ElectionTimeout returns the minimum time that a stream's leader must be silent before an
// election.
func (s *Server) ElectionTimeout() time.Duration {
	if !s.Embedded() || s.opts.Cluster.ElectionTimeout == 0 {
		return electionMinDefault
	}
	return s.opts.Cluster.ElectionTimeout
}
