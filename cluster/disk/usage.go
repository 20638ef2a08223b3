package disk

import (
	"fmt"

	"github.com/dustin/go-humanize"

	"kagami/messages"
)

// Reserve names an amount of free space at which one kind of write stops.
type Reserve int8

const (
	// ProduceReserve is kept for the journal, metadata, offset commits and transaction markers. No
	// records of user topics are stored in it.
	ProduceReserve Reserve = iota + 1
	// MirrorReserve includes ProduceReserve. The rest of it is kept for the applications that write
	// after a failover.
	MirrorReserve
)

// String names the writes that stop at the reserve.
func (r Reserve) String() string {
	if r == MirrorReserve {
		return "mirroring"
	}
	return "producing"
}

// Usage is one measurement of a node's disk. All sizes are in bytes.
type Usage struct {
	Node messages.NodeID
	Dir  string // the node's data directory
	// Size is 0 if the node cannot measure its disk. It then never counts as low on space.
	Size, Free                    int64
	ProduceReserve, MirrorReserve int64
}

// WithReserves returns u with the given reserves. A negative one selects the default for u.Size.
// The mirror reserve is at least the produce reserve.
func (u Usage) WithReserves(produce, mirror int64) Usage {
	// The fixed parts cover the journal, whose Raft logs and file blocks take tens of megabytes on
	// any disk. The caps leave most of a tiny disk usable.
	if produce < 0 {
		produce = min(u.Size/200+32<<20, u.Size/5)
	}
	if mirror < 0 {
		mirror = min(u.Size/50+128<<20, u.Size/100*45)
	}
	u.ProduceReserve = produce
	u.MirrorReserve = max(mirror, produce)
	return u
}

// Reached reports whether the free space has fallen to the reserve.
func (u Usage) Reached(r Reserve) bool { return u.Size > 0 && u.headroom(r) <= 0 }

// warningPercent is the share of free space below which the alert rules and the console warn.
const warningPercent = 15

// IsTight reports whether mirroring is about to stop. The records that are kept for a target or for the rewind window
// must then go.
func (u Usage) IsTight() bool { return u.Size > 0 && u.Free <= u.tight() }

func (u Usage) tight() int64 { return u.MirrorReserve + min(u.MirrorReserve, u.Size/10) }

// Shortage returns how many bytes must be freed for the disk to be well clear of [Usage.IsTight], and of the warning
// about low space. Both are 0 or less if it is.
func (u Usage) Shortage() (tight, warning int64) {
	if u.Size <= 0 {
		return 0, 0
	}
	margin := u.Size / 100
	return u.tight() + margin - u.Free, u.Size/100*warningPercent + margin - u.Free
}

func (u Usage) headroom(r Reserve) int64 { return u.Free - u.reserve(r) }

func (u Usage) reserve(r Reserve) int64 {
	if r == MirrorReserve {
		return u.MirrorReserve
	}
	return u.ProduceReserve
}

// describe names the disk and compares its free space with a reserve.
func (u Usage) describe(r Reserve) string {
	return fmt.Sprintf("the disk of node %d (%s) has %s free, and %s to it stops at %s",
		u.Node, u.Dir, formatBytes(u.Free), r, formatBytes(u.reserve(r)))
}

// refusal returns the error for a write that would use the reserve.
func (u Usage) refusal(r Reserve) error {
	return fmt.Errorf("%w: %s", messages.ErrLowDiskSpace, u.describe(r))
}

// Warning describes the lowest reserve that the disk has reached, or returns "".
func (u Usage) Warning() string {
	for _, r := range []Reserve{ProduceReserve, MirrorReserve} {
		if u.Reached(r) {
			return u.describe(r)
		}
	}
	return ""
}

// CheckScratch returns an error that wraps messages.ErrLowDiskSpace if temporary files must not grow
// any further on the disk. They may use half of the produce reserve, because compaction needs them
// in order to free space.
func (u Usage) CheckScratch() error {
	if u.Size > 0 && u.Free < u.ProduceReserve/2 {
		return fmt.Errorf("%w: the disk of node %d (%s) has %s free, which is too little for temporary files",
			messages.ErrLowDiskSpace, u.Node, u.Dir, formatBytes(u.Free))
	}
	return nil
}

func formatBytes(n int64) string { return humanize.IBytes(uint64(max(n, 0))) }
