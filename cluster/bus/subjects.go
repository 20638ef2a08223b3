package bus

import (
	"fmt"
	"strings"

	"kagami/messages"
)

// Subjects builds the NATS subjects of one cluster. They all start with "kagami.<cluster ID>.".
type Subjects struct{ prefix string }

// NewSubjects returns the subjects for a cluster ID, which may contain any characters.
func NewSubjects(clusterID string) Subjects {
	return Subjects{prefix: "kagami." + SubjectToken(clusterID) + "."}
}

// MirrorRead returns the subject for ReadMirrorStates requests to the coordinator of a
// __mirror_state partition (shard). The subject includes the partition's leader epoch, so that a
// former coordinator does not receive the requests.
func (s Subjects) MirrorRead(shard, epoch int32) string {
	return fmt.Sprintf("%smirror.%d.%d.read", s.prefix, shard, epoch)
}

// MirrorWrite returns the subject for WriteMirrorStates requests to the coordinator of a
// __mirror_state partition (shard) at the given leader epoch.
func (s Subjects) MirrorWrite(shard, epoch int32) string {
	return fmt.Sprintf("%smirror.%d.%d.write", s.prefix, shard, epoch)
}

// ControllerBump returns the subject for BumpLeaderEpochs requests to the controller on the given
// node.
func (s Subjects) ControllerBump(node messages.NodeID) string {
	return fmt.Sprintf("%scontroller.%d.bump", s.prefix, node)
}

// ControllerCommand returns the subject for commands forwarded to the controller on the given
// node.
func (s Subjects) ControllerCommand(node messages.NodeID) string {
	return fmt.Sprintf("%scontroller.%d.command", s.prefix, node)
}

// NodeActor returns the subject for requests to the actors on the given node.
func (s Subjects) NodeActor(node messages.NodeID) string {
	return fmt.Sprintf("%snode.%d.actor", s.prefix, node)
}

// NodeTxnJoin returns the subject for AddPartitionsToTxn requests to the transaction coordinators
// on the given node.
func (s Subjects) NodeTxnJoin(node messages.NodeID) string {
	return fmt.Sprintf("%snode.%d.txn.join", s.prefix, node)
}

// NodeTxnMarkers returns the subject for WriteTxnMarkers requests to the given node.
func (s Subjects) NodeTxnMarkers(node messages.NodeID) string {
	return fmt.Sprintf("%snode.%d.txn.markers", s.prefix, node)
}

// NodePlanStart returns the subject for requests to preview the start of mirroring. The given node
// compares the partitions that it leads with the source cluster and reports what a start would
// truncate.
func (s Subjects) NodePlanStart(node messages.NodeID) string {
	return fmt.Sprintf("%snode.%d.plan", s.prefix, node)
}

// NodeHandback returns the subject on which the given node serves one kind of request of a handback.
func (s Subjects) NodeHandback(node messages.NodeID, kind string) string {
	return fmt.Sprintf("%snode.%d.handback.%s", s.prefix, node, kind)
}

// NodeLogEnds returns the subject on which the given node reports the log end offsets of partitions that
// it leads.
func (s Subjects) NodeLogEnds(node messages.NodeID) string {
	return fmt.Sprintf("%snode.%d.ends", s.prefix, node)
}

// NodeRecover returns the subject for forwarding a RecoverMirrorTopics request to the given node,
// which recovers the failed partitions that it leads.
func (s Subjects) NodeRecover(node messages.NodeID) string {
	return fmt.Sprintf("%snode.%d.recover", s.prefix, node)
}

// NodeInSync returns the subject on which the given node confirms that its replicas are in sync.
func (s Subjects) NodeInSync(node messages.NodeID) string {
	return fmt.Sprintf("%snode.%d.insync", s.prefix, node)
}

// NodeElection returns the subject on which the given node serves the requests of an unclean leader
// election.
func (s Subjects) NodeElection(node messages.NodeID) string {
	return fmt.Sprintf("%snode.%d.election", s.prefix, node)
}

// Heartbeat returns the subject on which all nodes broadcast membership heartbeats.
func (s Subjects) Heartbeat() string { return s.prefix + "beat" }

// NodeEndpoint returns the subject on which the given node answers requests for the address and
// credentials of its replication port.
func (s Subjects) NodeEndpoint(node messages.NodeID) string {
	return fmt.Sprintf("%snode.%d.endpoint", s.prefix, node)
}

// NodeRelay returns the subject that carries a replication request over NATS when the given node's
// replication port is unreachable.
func (s Subjects) NodeRelay(node messages.NodeID, service string) string {
	return fmt.Sprintf("%snode.%d.relay.%s", s.prefix, node, service)
}

// NodeSnapshot returns the subject on which the given node serves its newest metadata snapshot.
func (s Subjects) NodeSnapshot(node messages.NodeID) string {
	return fmt.Sprintf("%snode.%d.snapshot", s.prefix, node)
}

// SubjectToken escapes s for use as one token of a NATS subject. Every byte other than letters,
// digits, '-' and '_' becomes %XX. Distinct inputs give distinct tokens.
func SubjectToken(s string) string {
	if s == "" {
		return "%"
	}
	var b strings.Builder
	for i := range len(s) {
		c := s[i]
		if c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '-' || c == '_' {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	return b.String()
}

// NodeInUse is the subject on which a node says which groups and transactional IDs its clients use.
func (s Subjects) NodeInUse(node messages.NodeID) string {
	return fmt.Sprintf("%snode.%d.inuse", s.prefix, node)
}
