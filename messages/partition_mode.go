package messages

import "fmt"

// Class is the origin of appended batches. A partition's [Mode] determines which classes it
// accepts.
type Class int8

// The possible origins of appended batches.
const (
	ClassClient   Class = iota + 1 // a producer's batches
	ClassMirror                    // batches copied from a source
	ClassInternal                  // control batches and records of internal topics
)

// String returns the class in lower case.
func (c Class) String() string {
	switch c {
	case ClassClient:
		return "client"
	case ClassMirror:
		return "mirror"
	case ClassInternal:
		return "internal"
	default:
		return fmt.Sprintf("Class(%d)", int8(c))
	}
}

// Mode determines which classes of append a partition accepts.
type Mode int8

// Partition modes. A new partition is writable, and accepts client and internal appends. A
// mirroring partition accepts only batches copied from the source. A sealed partition, such as one
// that is failing over, accepts only internal appends like abort markers.
const (
	ModeWritable Mode = iota + 1
	ModeSealed
	ModeMirroring
)

// String returns the mode in lower case.
func (m Mode) String() string {
	switch m {
	case ModeWritable:
		return "writable"
	case ModeSealed:
		return "sealed"
	case ModeMirroring:
		return "mirroring"
	default:
		return fmt.Sprintf("Mode(%d)", int8(m))
	}
}

// Accepts reports whether a partition in mode m accepts appends of class c.
func (m Mode) Accepts(c Class) bool {
	switch m {
	case ModeWritable:
		return c == ClassClient || c == ClassInternal
	case ModeSealed:
		return c == ClassInternal
	case ModeMirroring:
		return c == ClassMirror
	default:
		return false
	}
}
