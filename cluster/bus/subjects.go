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

// NodeMethod returns the subject on which the given node serves a [Method].
func (s Subjects) NodeMethod(node messages.NodeID, method string) string {
	return fmt.Sprintf("%snode.%d.call.%s", s.prefix, node, method)
}

// Heartbeat returns the subject on which all nodes broadcast membership heartbeats.
// Its name must stay as it is, because nodes of different builds exchange heartbeats during an upgrade.
func (s Subjects) Heartbeat() string { return s.prefix + "beat" }

// NodeRelay returns the subject that carries a replication request over NATS when the given node's
// replication port is unreachable.
func (s Subjects) NodeRelay(node messages.NodeID, service string) string {
	return fmt.Sprintf("%snode.%d.relay.%s", s.prefix, node, service)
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
		isLetter := (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z')
		isDigit := c >= '0' && c <= '9'
		if isLetter || isDigit || c == '-' || c == '_' {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	return b.String()
}
