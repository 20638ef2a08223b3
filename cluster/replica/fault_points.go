package replica

import (
	"strings"

	"kagami/cluster/journal"
	"kagami/internal/invariant"
	"kagami/messages"
)

// faultPointScope returns the prefix for the names of the points at which tests can crash the node.
// The prefix depends on the kind of topic, so that a test can crash a node during a data append but
// not during a metadata append.
func faultPointScope(tp messages.TopicPartition) string {
	switch {
	case tp.Topic == messages.ClusterMetadataTopic:
		return "metadata"
	case tp.Topic == messages.MirrorStateTopic:
		return "states"
	case strings.HasPrefix(tp.Topic, "__"):
		return "internal"
	default:
		return "data"
	}
}

// faultPoint marks a place where tests can crash the node, such as
// "journal.data.Mode(sealed).checkpointed". place is one of:
//
//	before        the operation is accepted but not started
//	flushed       the records below a seal are durable
//	checkpointed  the checkpoint is durable
//	cut           the log is truncated, but the checkpoint still says pending
//	written       the log has its new start offset
//	repeated      recovery is about to repeat a pending truncation
//	after         the operation is complete but not yet visible or acknowledged
func (d *applier) faultPoint(op journal.Operation, place string) {
	if invariant.FaultPoints {
		invariant.Reached("journal." + faultPointScope(d.tp) + "." + faultPointName(op) + "." + place)
	}
}

func faultPointName(op journal.Operation) string {
	switch op.Kind {
	case journal.OpAppend, journal.OpCommit:
		return op.Kind.String() + "(" + op.Class.String() + ")"
	case journal.OpMode:
		return op.Kind.String() + "(" + op.Mode.String() + ")"
	case journal.OpClaim, journal.OpTruncate, journal.OpRestartAt, journal.OpRaiseLogStart, journal.OpBaseline,
		journal.OpUncleanElection:
	}
	return op.Kind.String()
}

// replicaFaultPoint marks a place where tests can crash the node while a log is opened or deleted.
func replicaFaultPoint(tp messages.TopicPartition, effect, place string) {
	if invariant.FaultPoints {
		invariant.Reached("replica." + faultPointScope(tp) + "." + effect + "." + place)
	}
}
