package faultfs

import (
	"errors"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
)

// Loss selects which unsynced changes a crash loses.
type Loss int

const (
	// LoseNothing simulates a process crash, which the page cache survives.
	LoseNothing Loss = iota + 1
	// LoseUnsynced simulates a power loss that discards all unsynced changes.
	LoseUnsynced
	// LoseSome simulates a power loss that keeps a random subset of the unsynced changes, possibly
	// with a torn write.
	LoseSome
)

// String returns a name for use in subtests.
func (l Loss) String() string {
	switch l {
	case LoseNothing:
		return "lose-nothing"
	case LoseUnsynced:
		return "lose-unsynced"
	case LoseSome:
		return "lose-some"
	default:
		return "unknown"
	}
}

// Restart crashes f and returns a new file system with the surviving content. rng is needed only
// for LoseSome.
func (f *FS) Restart(loss Loss, rng *rand.Rand) *FS {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.crashed = true
	out := New()
	seen := make(map[*node]*node)
	out.root = copyAfterCrash(f.root, loss, rng, seen)
	return out
}

// copyAfterCrash copies the part of a node that survives the crash. It preserves hard links.
func copyAfterCrash(n *node, loss Loss, rng *rand.Rand, seen map[*node]*node) *node {
	if c := seen[n]; c != nil {
		return c
	}
	c := &node{dir: n.dir}
	seen[n] = c
	if n.dir {
		names := n.survivingEntries(loss, rng)
		c.names = make(map[string]*node)
		c.durableName = make(map[string]*node)
		for _, name := range sortedNames(names) {
			s := copyAfterCrash(names[name], loss, rng, seen)
			c.names[name] = s
			c.durableName[name] = s
		}
		if loss == LoseNothing {
			c.copyUnsyncedEntries(n, seen)
		}
		return c
	}
	switch loss {
	case LoseNothing:
		c.data = append([]byte(nil), n.data...)
		// Unsynced writes stay unsynced, so a later power loss can still discard them.
		c.durable = append([]byte(nil), n.durable...)
		c.writes = append([]change(nil), n.writes...)
		return c
	case LoseUnsynced:
		c.data = append([]byte(nil), n.durable...)
	case LoseSome:
		c.data = n.applyRandomWrites(rng)
	}
	c.durable = append([]byte(nil), c.data...)
	return c
}

// copyUnsyncedEntries copies the unsynced directory changes of old.
func (n *node) copyUnsyncedEntries(old *node, seen map[*node]*node) {
	clear(n.durableName)
	for name, o := range old.durableName {
		n.durableName[name] = copyAfterCrash(o, LoseNothing, nil, seen)
	}
	for _, c := range old.changes {
		if c.to != nil {
			c.to = copyAfterCrash(c.to, LoseNothing, nil, seen)
		}
		n.changes = append(n.changes, c)
	}
}

func (n *node) survivingEntries(loss Loss, rng *rand.Rand) map[string]*node {
	switch loss {
	case LoseNothing:
		return n.names
	case LoseUnsynced:
		return n.durableName
	case LoseSome:
	}
	names := maps.Clone(n.durableName)
	// For each directory entry, the unsynced changes survive up to a random point.
	stop := make(map[string]bool)
	for _, c := range n.changes {
		if !stop[c.name] && rng.IntN(4) == 0 {
			stop[c.name] = true
		}
		if stop[c.name] {
			continue
		}
		if c.to == nil {
			delete(names, c.name)
		} else {
			names[c.name] = c.to
		}
	}
	return names
}

// applyRandomWrites applies either a random subset of the unsynced writes, or a prefix that ends in a
// torn write.
func (n *node) applyRandomWrites(rng *rand.Rand) []byte {
	data := append([]byte(nil), n.durable...)
	scattered := rng.IntN(3) == 0
	keep := rng.IntN(len(n.writes) + 1)
	for i, w := range n.writes {
		switch {
		case scattered && rng.IntN(3) == 0:
			continue
		case !scattered && i >= keep:
			if i == keep && len(w.data) > 0 {
				data = change{w.pos, w.data[:rng.IntN(len(w.data))]}.apply(data)
			}
			return data
		}
		data = w.apply(data)
	}
	return data
}

func sortedNames(m map[string]*node) []string {
	out := make([]string, 0, len(m))
	for k := range m {
		out = append(out, k)
	}
	slices.Sort(out)
	return out
}

// Flip durably XORs one byte of a file with mask. It ignores a position outside the file.
func (f *FS) Flip(name string, pos int64, mask byte) error {
	return f.modifyDurably(name, func(n *node) {
		if pos >= 0 && pos < int64(len(n.data)) {
			n.data[pos] ^= mask
		}
	})
}

// Shorten durably truncates a file if it is longer than size.
func (f *FS) Shorten(name string, size int64) error {
	return f.modifyDurably(name, func(n *node) {
		if size >= 0 && size < int64(len(n.data)) {
			n.data = n.data[:size:size]
		}
	})
}

func (f *FS) modifyDurably(name string, do func(*node)) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err := f.find(name)
	if err != nil {
		return err
	}
	if n.dir {
		return &fs.PathError{Op: "change", Path: name, Err: errors.New("is a directory")}
	}
	do(n)
	n.durable = append([]byte(nil), n.data...)
	n.writes = nil
	return nil
}
