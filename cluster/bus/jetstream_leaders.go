package bus

import (
	"reflect"
	"time"
	"unsafe"

	"github.com/nats-io/nats-server/v2/server"

	"kagami/cluster/bus/guard"
	"kagami/messages"
)

// A Raft leader goes on sending heartbeats while its stream is stuck, and may be unable to step down.
// nats-server has no API with which a follower replaces such a leader. RaftNode.Campaign only shortens the
// election timeout, which the next heartbeat restores. CampaignImmediately also counts the votes of servers
// with empty logs, which have yet to catch up. So a follower lets its timeout expire.

//go:linkname natsRaftNode github.com/nats-io/nats-server/v2/server.(*Server).lookupRaftNode
func natsRaftNode(s *server.Server, group string) server.RaftNode

//go:linkname natsResetElection github.com/nats-io/nats-server/v2/server.(*raft).resetElectWithLock
func natsResetElection(raft unsafe.Pointer, timeout time.Duration)

// ReplaceLeaders makes one attempt to take the leadership of JetStream's Raft groups from the unfit nodes. If
// this node is one of them, it steps down. Otherwise it starts an ordinary election in each group that an unfit
// node leads. A leader stays if its group has no fit member. It blocks while JetStream does.
func (s *Server) ReplaceLeaders(unfit []messages.NodeID) {
	if !s.Embedded() || len(unfit) == 0 {
		return
	}
	isUnfit := map[string]bool{}
	for _, id := range unfit {
		isUnfit[PeerID(id)] = true
	}
	for name, group := range guard.RaftGroups(s.nats) {
		fit := group.Size
		for id := range isUnfit {
			if _, member := group.Peers[id]; member || id == group.ID {
				fit--
			}
		}
		node := natsRaftNode(natsServer(s), name)
		switch {
		case node == nil, !isUnfit[group.Leader], fit <= 0:
		case group.Leader == group.ID:
			_ = node.StepDown() // it fails if this server has just lost the leadership
		case !isUnfit[group.ID]:
			natsResetElection(reflect.ValueOf(node).UnsafePointer(), time.Millisecond)
		}
	}
}
