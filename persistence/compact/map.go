package compact

import (
	"hash/maphash"
	"math/bits"

	"kagami/messages"
)

// Map holds the latest offset of each compaction key. Like Kafka's SkimpyOffsetMap, it stores only
// a 128-bit hash of the key and accepts the negligible risk of a collision. It grows on demand up
// to a memory limit.
type Map struct {
	seeds  [2]maphash.Seed
	slots  []slot
	used   int
	max    int // limit on the number of slots
	newest int64
}

type slot struct {
	hash   [2]uint64
	offset int64 // offset plus one; 0 marks a free slot
}

const (
	slotBytes = 24
	slotsMin  = 1024
	// loadEighthsMax is the maximum load factor, in eighths.
	loadEighthsMax = 6
)

// NewMap returns an empty map that uses at most about bytesMax of memory, even while it grows. It
// always has room for 768 keys.
func NewMap(bytesMax int) *Map {
	return &Map{
		seeds: [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()},
		slots: make([]slot, slotsMin), max: max(bytesMax/slotBytes, slotsMin), newest: messages.NoOffset,
	}
}

// Put records the latest offset of id. It returns false if id is new and the map is full.
func (m *Map) Put(id []byte, offset int64) bool {
	full := m.used >= len(m.slots)/8*loadEighthsMax && !m.grow()
	h := m.hash(id)
	s := m.find(h)
	if s.offset == 0 {
		if full {
			return false
		}
		m.used++
	}
	s.hash = h
	s.offset = offset + 1
	return true
}

// Latest returns the latest offset of the key id. ok is false if the key is not in the map.
func (m *Map) Latest(id []byte) (offset int64, ok bool) {
	s := m.find(m.hash(id))
	return s.offset - 1, s.offset > 0
}

// Len returns the number of keys in the map.
func (m *Map) Len() int { return m.used }

func (m *Map) hash(id []byte) [2]uint64 {
	return [2]uint64{maphash.Bytes(m.seeds[0], id), maphash.Bytes(m.seeds[1], id)}
}

// find returns the slot that holds h, or the free slot in which to insert it.
func (m *Map) find(h [2]uint64) *slot {
	i, _ := bits.Mul64(h[0], uint64(len(m.slots)))
	for {
		if s := &m.slots[i]; s.offset == 0 || s.hash == h {
			return s
		}
		i++
		if i == uint64(len(m.slots)) {
			i = 0
		}
	}
}

// grow doubles the table and reports whether it grew. It grows less if the old and new tables
// together would exceed the memory limit, and not at all if the gain would be under a quarter.
func (m *Map) grow() bool {
	size := min(2*len(m.slots), m.max-len(m.slots))
	if size < len(m.slots)/8*10 {
		return false
	}
	old := m.slots
	m.slots = make([]slot, size)
	for _, s := range old {
		if s.offset > 0 {
			*m.find(s.hash) = s
		}
	}
	return true
}
