package replica

import (
	"sync/atomic"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// writeGate decides whether a replica accepts client writes, in addition to the partition's mode. Its
// setters report whether that may have changed. It is safe for concurrent use.
type writeGate struct {
	bits atomic.Uint32
	// writeFenced is set while the topic has the config mirror.write.fence. The replica then rejects
	// producers' records but still accepts transaction markers.
	writeFenced atomic.Bool
}

// These are the bits of writeGate.bits. Client writes are accepted only if gateAdmit alone is set.
// gateAdmit means that the topic is not mirrored or that the partition's mirror state is STOPPED.
// gateForced means that the metadata shows the topic as mirroring or paused. It overrides
// gateAdmit, because the partition actor that sets gateAdmit may not have seen that metadata yet.
const (
	gateAdmit  uint32 = 1
	gateForced uint32 = 2
)

func (g *writeGate) admits() bool { return g.bits.Load() == gateAdmit }

// admit implements Replica.SetAdmit.
func (g *writeGate) admit(admit bool) (changed bool) {
	if admit {
		return g.bits.CompareAndSwap(0, gateAdmit)
	}
	return g.bits.CompareAndSwap(gateAdmit, 0)
}

// force(true) blocks client writes and revokes an earlier admit(true). While that block is in place,
// admit cannot allow writes. force(false) lifts the block.
func (g *writeGate) force(closed bool) (changed bool) {
	if closed {
		return g.bits.Swap(gateForced) != gateForced
	}
	return g.bits.CompareAndSwap(gateForced, 0)
}

// follow blocks or allows client writes as a topic's metadata demands. They are blocked if the topic
// is mirroring or paused, or was deleted or recreated. If its mirror is stopped, admit decides.
func (g *writeGate) follow(key messages.PartitionKey, t *metadata.Topic) (changed bool) {
	gone := t == nil || t.Key(key.Partition) != key
	changed = g.force(gone || t.Desired == messages.DesiredActive || t.Desired == messages.DesiredPaused)
	g.writeFenced.Store(!gone && t.IsWriteFenced())
	isOrdinary := !gone && t.Desired == messages.DesiredNone
	return (isOrdinary && g.admit(true)) || changed
}
