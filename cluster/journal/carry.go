package journal

import (
	"cmp"
	"maps"
	"slices"

	"kagami/messages"
)

// Carried holds the operations of some partitions apart from the messages that contained them.
//
// A stream can only be trimmed from its start. If a node that is down has the only replica of a
// partition, that partition's last operations would block the trim and eventually all writes. The
// controller therefore carries them over: it publishes them again, with their original positions,
// before each trim. When the node returns, it applies them in place of the trimmed messages.
//
// In the stream, both of the following are entries of the kind opMark with the partition's key:
//
//	operation   Base is its original position, and Batches is its encoded entry
//	range       all operations in the sequences from Base to End are carried in earlier messages
//
// The zero value is empty and ready to use. A Carried is not safe for concurrent use.
type Carried struct {
	partitions map[messages.PartitionKey]*carriedPartition
	marks      []Mark
	bytes      int64
}

type carriedPartition struct {
	operations map[int64]Operation // by original position
	ranges     []sequenceRange     // sorted, and neither overlapping nor adjacent
}

type sequenceRange struct{ first, last uint64 }

// CarriedOperation is an operation with its original journal position.
type CarriedOperation struct {
	Position int64
	Op       Operation
}

// IsCarried reports whether m was built by Carried.Messages. Replicas must not apply its entries.
func IsCarried(m Message) bool {
	return len(m.Entries) > 0 && m.Entries[0].Op.Kind == opMark && m.Entries[0].Key != markKey
}

func (c *Carried) partition(key messages.PartitionKey) *carriedPartition {
	if c.partitions == nil {
		c.partitions = make(map[messages.PartitionKey]*carriedPartition)
	}
	if c.partitions[key] == nil {
		c.partitions[key] = &carriedPartition{operations: make(map[int64]Operation)}
	}
	return c.partitions[key]
}

// Add records the entry at a journal position, which is an ordinary operation or an entry of a
// message that Messages built. It copies the entry's batches, and ignores duplicates.
func (c *Carried) Add(position int64, e Entry) {
	if e.Op.Kind == opMark {
		// A range has no encoded entry. The message's checksum has ruled out other reasons for
		// the parse to fail.
		wrapper := e.Op
		if _, ok := e.parse(wrapper.Batches); !ok {
			c.Complete(e.Key, uint64(wrapper.Base), uint64(wrapper.End))
			return
		}
		position = wrapper.Base
	}

	p := c.partition(e.Key)
	if _, ok := p.operations[position]; !ok {
		e.Op.Batches = slices.Clone(e.Op.Batches)
		p.operations[position] = e.Op
		c.bytes += int64(entryHeaderSize + e.size())
	}
}

// AddMark records the Mark in m, if there is one. A partition that was created after a trim had nothing
// to carry over it, so only the Mark shows that its operations are complete.
func (c *Carried) AddMark(m Message) {
	if mark, ok := MarkOf(m); ok {
		c.marks = append(c.marks, mark)
	}
}

// NextSplit returns the earliest split up to the sequence last that the Marks list and l lacks.
func (c *Carried) NextSplit(l Layout, last uint64) (next Split, ok bool) {
	for _, m := range c.marks {
		for _, s := range m.Splits {
			if !l.Has(s.Shard) && 0 < s.At && s.At <= last {
				next = s
				last = s.At
				ok = true
			}
		}
	}
	return next, ok
}

// earliest returns a sequence before which a partition is known to have no operations.
func (c *Carried) earliest(key messages.PartitionKey) (sequence uint64) {
	for _, m := range c.marks {
		if key.CreatedAt >= m.Below {
			sequence = max(sequence, m.Sequence+1)
		}
	}
	return sequence
}

// Complete records that all of a partition's operations in the sequences from first to last, if
// there were any, have been added.
func (c *Carried) Complete(key messages.PartitionKey, first, last uint64) {
	// The Mark itself will be trimmed. An earlier trim may have carried the sequences between it and first.
	if earliest := c.earliest(key); earliest > 0 {
		c.addRange(key, 0, earliest-1)
	}
	c.addRange(key, first, last)
}

func (c *Carried) addRange(key messages.PartitionKey, first, last uint64) {
	p := c.partition(key)
	if len(p.ranges) == 0 {
		c.bytes += entryHeaderSize
	}
	p.ranges = slices.DeleteFunc(p.ranges, func(r sequenceRange) bool {
		touches := r.first <= last+1 && first <= r.last+1
		if touches {
			first = min(first, r.first)
			last = max(last, r.last)
		}
		return touches
	})
	p.ranges = append(p.ranges, sequenceRange{first, last})
	slices.SortFunc(p.ranges, func(a, b sequenceRange) int { return cmp.Compare(a.first, b.first) })
}

// Bytes returns the approximate size of the result of Messages.
func (c *Carried) Bytes() int64 { return c.bytes }

// Between returns a partition's operations in the sequences from first to last, in order. ok is
// false unless they are known to be complete.
func (c *Carried) Between(key messages.PartitionKey, first, last uint64) (operations []CarriedOperation, ok bool) {
	if first = max(first, c.earliest(key)); first > last {
		return nil, true
	}

	p := c.partitions[key]
	covers := func(r sequenceRange) bool { return r.first <= first && last <= r.last }
	if p == nil || !slices.ContainsFunc(p.ranges, covers) {
		return nil, false
	}

	for _, position := range slices.Sorted(maps.Keys(p.operations)) {
		if sequence := SequenceOf(position); first <= sequence && sequence <= last {
			operations = append(operations, CarriedOperation{position, p.operations[position]})
		}
	}
	return operations, true
}

// Messages returns the messages that carry the operations. The caller must publish each only after
// the previous one was stored, so that a range never precedes its operations.
func (c *Carried) Messages(author Author) (out []Message) {
	size := 0
	add := func(e Entry) {
		if n := len(out); n == 0 || size+e.size() > GatherBytesMax || len(out[n-1].Entries) == MessageEntriesMax {
			out = append(out, Message{Author: author})
			size = 0
		}
		m := &out[len(out)-1]
		m.Entries = append(m.Entries, e)
		size += e.size()
	}

	for key, p := range c.partitions {
		for position, op := range p.operations {
			original := Entry{Key: key, Op: op}
			add(Entry{Key: key, Op: Operation{Kind: opMark, Base: position, Batches: original.appendTo(nil)}})
		}
		for _, r := range p.ranges {
			add(Entry{Key: key, Op: Operation{Kind: opMark, Base: int64(r.first), End: int64(r.last)}})
		}
	}
	return out
}
