package membership

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"

	"kagami/cluster/disk"
	"kagami/cluster/journal"
	"kagami/messages"
)

// Heartbeat is the status that each node broadcasts periodically.
type Heartbeat struct {
	Node        messages.NodeID
	Incarnation messages.TopicID // random ID of the sending process
	Number      uint64           // each process numbers its heartbeats from 1
	Leads       int              // number of partitions that the node leads
	Shards      []journal.ShardProgress
	Disk        disk.Usage // the free space of the node's disk; its Node field is not sent
	Extension   []byte     // up to 64 KiB of data from other packages, such as the out-of-sync replicas
	Leaving     bool       // the node is shutting down and should lead no partitions
	Starting    bool       // the node does not serve clients yet and should not be made a leader
	Rewound     bool       // the journal has lost messages that the node has applied
	CatchingUp  bool       // the node is still copying the journal, or applying what it missed before its start
	StaleDNS    bool       // clients may still resolve the node's host name to an earlier address
	final       bool       // the last heartbeat before the process exits

	Checks      Checks
	Hears       []messages.NodeID // the nodes from which a heartbeat has just arrived
	Unreachable []messages.NodeID // the nodes that others hear and this node does not
	Yields      bool              // the node gives up its roles because of a broken link
}

// A heartbeat is encoded as follows. Numbers are varints, and (s) marks the signed ones.
//
//	version | flags | node (s) | incarnation, 16 bytes | number | leads |
//	shard count | per shard: shard (s), applied, checkpointed | length | extension |
//	with flagDisk: size (s), free (s), produce reserve (s), mirror reserve (s), length, directory |
//	with flagChecks: passes per stage, length, cause, length, text, milliseconds failing,
//	                 count, heard nodes (s), count, unreachable nodes (s)
//
// Add new data as a flag or to the extension. Any other change needs a new version, which older nodes reject.
const (
	heartbeatVersion  = 1
	flagFinal         = 1
	flagLeaving       = 2
	flagStarting      = 4
	flagRewound       = 8
	flagCatchingUp    = 16
	flagChecks        = 32
	flagYields        = 64
	flagDisk          = 128
	flagStaleDNS      = 256
	shardsMax         = 1 << 12
	extensionBytesMax = 64 << 10
)

var errInvalidHeartbeat = errors.New("invalid heartbeat")

// flagFields returns the fields that are encoded as flags.
func (h *Heartbeat) flagFields() map[uint64]*bool {
	return map[uint64]*bool{
		flagFinal:      &h.final,
		flagLeaving:    &h.Leaving,
		flagStarting:   &h.Starting,
		flagRewound:    &h.Rewound,
		flagCatchingUp: &h.CatchingUp,
		flagYields:     &h.Yields,
		flagStaleDNS:   &h.StaleDNS,
	}
}

func (h *Heartbeat) encode() []byte {
	out := make([]byte, 0, 64+8*len(h.Shards)+len(h.Extension))
	var flags uint64
	for flag, isSet := range h.flagFields() {
		if *isSet {
			flags |= flag
		}
	}
	if h.Disk.Size > 0 {
		flags |= flagDisk
	}
	if h.Checks != (Checks{}) || len(h.Hears)+len(h.Unreachable) > 0 {
		flags |= flagChecks
	}
	out = binary.AppendUvarint(append(out, heartbeatVersion), flags)
	out = binary.AppendVarint(out, int64(h.Node))
	out = append(out, h.Incarnation[:]...)
	out = binary.AppendUvarint(out, h.Number)
	out = binary.AppendUvarint(out, uint64(max(0, h.Leads)))
	out = binary.AppendUvarint(out, uint64(len(h.Shards)))
	for _, s := range h.Shards {
		out = binary.AppendVarint(out, int64(s.Shard))
		out = binary.AppendUvarint(out, s.Applied)
		out = binary.AppendUvarint(out, s.Checkpointed)
	}
	out = binary.AppendUvarint(out, uint64(len(h.Extension)))
	out = append(out, h.Extension...)
	d := h.Disk
	if flags&flagDisk != 0 {
		for _, bytes := range []int64{d.Size, d.Free, d.ProduceReserve, d.MirrorReserve} {
			out = binary.AppendVarint(out, bytes)
		}
		out = append(binary.AppendUvarint(out, uint64(len(d.Dir))), d.Dir...)
	}
	if flags&flagChecks != 0 {
		out = h.appendChecks(out)
	}
	return out
}

func (h *Heartbeat) appendChecks(out []byte) []byte {
	for _, passed := range h.Checks.Passed {
		out = binary.AppendUvarint(out, passed)
	}
	for _, text := range []string{string(h.Checks.Fault.Cause), h.Checks.Fault.Text} {
		out = append(binary.AppendUvarint(out, uint64(len(text))), text...)
	}
	out = binary.AppendUvarint(out, uint64(max(0, h.Checks.FailingFor.Milliseconds())))
	for _, ids := range [][]messages.NodeID{h.Hears, h.Unreachable} {
		out = binary.AppendUvarint(out, uint64(len(ids)))
		for _, id := range ids {
			out = binary.AppendVarint(out, int64(id))
		}
	}
	return out
}

func (h *Heartbeat) readChecks(r *heartbeatReader) {
	for stage := range h.Checks.Passed {
		h.Checks.Passed[stage] = r.readUvarint()
	}
	h.Checks.Fault.Cause = Cause(r.bytes(r.readUvarint()))
	h.Checks.Fault.Text = string(r.bytes(r.readUvarint()))
	h.Checks.FailingFor = time.Duration(min(r.readUvarint(), math.MaxInt32)) * time.Millisecond
	for _, ids := range []*[]messages.NodeID{&h.Hears, &h.Unreachable} {
		for left := r.readUvarint(); left > 0 && !r.short; left-- {
			*ids = append(*ids, messages.NodeID(r.readVarint()))
		}
	}
}

func decodeHeartbeat(in []byte) (*Heartbeat, error) {
	if len(in) < 2 {
		return nil, fmt.Errorf("%w: %d bytes", errInvalidHeartbeat, len(in))
	}
	if in[0] != heartbeatVersion {
		return nil, fmt.Errorf("%w: version %d, but this build supports %d: update this node",
			errInvalidHeartbeat, in[0], heartbeatVersion)
	}
	r := heartbeatReader{rest: in[1:]}
	flags := r.readUvarint()
	b := &Heartbeat{}
	for flag, isSet := range b.flagFields() {
		*isSet = flags&flag != 0
	}
	b.Node = messages.NodeID(r.readVarint())
	copy(b.Incarnation[:], r.bytes(uint64(len(b.Incarnation))))
	b.Number = r.readUvarint()
	b.Leads = int(int32(r.readUvarint()))
	n := r.readUvarint()
	if n > shardsMax {
		return nil, fmt.Errorf("%w: %d shards", errInvalidHeartbeat, n)
	}
	for range n {
		s := journal.ShardProgress{
			Shard:        int32(r.readVarint()),
			Applied:      r.readUvarint(),
			Checkpointed: r.readUvarint(),
		}
		if r.short {
			break
		}
		b.Shards = append(b.Shards, s)
	}
	if n = r.readUvarint(); n > extensionBytesMax {
		return nil, fmt.Errorf("%w: extension of %d bytes", errInvalidHeartbeat, n)
	}
	if n > 0 {
		b.Extension = r.bytes(n)
	}
	if flags&flagDisk != 0 {
		b.Disk = disk.Usage{
			Size:           r.readVarint(),
			Free:           r.readVarint(),
			ProduceReserve: r.readVarint(),
			MirrorReserve:  r.readVarint(),
		}
		b.Disk.Dir = string(r.bytes(r.readUvarint()))
	}
	if flags&flagChecks != 0 {
		b.readChecks(&r)
	}
	if r.short || len(r.rest) > 0 {
		return nil, fmt.Errorf("%w: length %d does not match the contents", errInvalidHeartbeat, len(in))
	}
	return b, nil
}

// heartbeatReader consumes a buffer and records whether it ended too early.
type heartbeatReader struct {
	rest  []byte
	short bool
}

func (r *heartbeatReader) skip(n int) {
	if n <= 0 {
		r.short = true
		r.rest = nil
		return
	}
	r.rest = r.rest[n:]
}

func (r *heartbeatReader) readVarint() int64 {
	v, n := binary.Varint(r.rest)
	r.skip(n)
	return v
}

func (r *heartbeatReader) readUvarint() uint64 {
	v, n := binary.Uvarint(r.rest)
	r.skip(n)
	return v
}

func (r *heartbeatReader) bytes(n uint64) []byte {
	if uint64(len(r.rest)) < n {
		r.short = true
		r.rest = nil
		return nil
	}
	b := r.rest[:n:n]
	r.rest = r.rest[n:]
	return b
}
