package quarantine

// This file lets the stores of several nodes compare their entries, and copy one.

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"

	"kagami/messages"
	"kagami/persistence"
)

// These limits keep a response well within the size of a message between nodes.
const (
	inventoryPage = 500
	chunkBytes    = 256 << 10
)

// Item is an entry without its Principal and Detail.
type Item struct {
	messages.QuarantineEntry
	Key messages.PartitionKey
}

// Inventory is a page of a store's entries, in the order of their IDs. It omits the entries that arise routinely, from
// the source's deletions and from repairs.
type Inventory struct {
	Version int64 // changes whenever one of those entries does, on any page
	Items   []Item
	More    bool
	// IsDelta means that the entries which have not changed since the known version are left out. All of them remain.
	IsDelta bool
}

// After returns all entries in any order, given the complete inventory of the known version.
func (in Inventory) After(known Inventory) Inventory {
	if !in.IsDelta {
		return in
	}
	changed := map[string]bool{}
	for _, item := range in.Items {
		changed[item.ID] = true
	}
	others := slices.DeleteFunc(slices.Clone(known.Items), func(item Item) bool { return changed[item.ID] })
	return Inventory{Version: in.Version, Items: append(others, in.Items...)}
}

// InventoryRequest selects the entries whose ID is above After. It selects none if the version is still Known.
type InventoryRequest struct {
	Known int64
	After string
	// AcceptsDelta allows a response with [Inventory].IsDelta.
	AcceptsDelta bool
}

func (m *manifest) isRoutine() bool {
	return m.Reason == messages.RemovalSourceDeleted || m.Reason == messages.RemovalTopicDeleted ||
		m.Reason == messages.RemovalReplicaRepair
}

func (s *Store) noteChangeLocked(m *manifest) {
	if !m.isRoutine() {
		s.version++
	}
}

// Inventory returns a page of the entries from memory.
func (s *Store) Inventory(req InventoryRequest) Inventory {
	s.mu.Lock()
	defer s.mu.Unlock()
	if req.Known == s.version {
		return Inventory{Version: s.version}
	}
	isDelta := req.AcceptsDelta && s.completeFrom < req.Known && req.Known < s.version
	var items []Item
	for id, m := range s.entries {
		isKnown := isDelta && m.changedIn <= req.Known
		if id > req.After && !m.isRoutine() && !isKnown {
			item := Item{m.QuarantineEntry, m.Key}
			item.Principal = ""
			item.Detail = ""
			items = append(items, item)
		}
	}
	slices.SortFunc(items, func(a, b Item) int { return cmp.Compare(a.ID, b.ID) })
	return Inventory{
		Version: s.version,
		Items:   items[:min(len(items), inventoryPage)],
		More:    len(items) > inventoryPage,
		IsDelta: isDelta,
	}
}

// Chunk names the bytes from Position on in a part of an entry. Part 0 is the manifest, and the segments follow.
type Chunk struct {
	ID       string
	Part     int
	Position int64
}

// ReadChunk returns up to 256 KiB for another store's [Store.Import], and fewer only at the end of the part. If the
// entry is gone, the error wraps messages.ErrResourceNotFound.
func (s *Store) ReadChunk(c Chunk) (_ []byte, err error) {
	defer s.lockEntry(c.ID)()
	m, ok := s.getEntry(c.ID)
	if !ok || c.Part < 0 || c.Part > len(m.Segments) || c.Position < 0 {
		return nil, fmt.Errorf("%w: part %d of quarantine entry %q", messages.ErrResourceNotFound, c.Part, c.ID)
	}
	path := filepath.Join(s.dir, m.ID, manifestFile)
	start := c.Position
	size := int64(chunkBytes)
	if c.Part > 0 {
		seg := m.Segments[c.Part-1]
		path = s.segmentPath(m.ID, seg)
		start += seg.Pos
		size = min(size, max(0, seg.Size-c.Position))
	}
	f, err := s.opts.FS.OpenFile(path, false)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	b := make([]byte, size)
	n, err := f.ReadAt(b, start)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return b[:n], err
}

// ChunkReader calls [Store.ReadChunk] of another store.
type ChunkReader func(Chunk) ([]byte, error)

func (read ChunkReader) copyPart(to io.Writer, c Chunk) error {
	for ; ; c.Position += chunkBytes {
		b, err := read(c)
		if err == nil {
			_, err = to.Write(b)
		}
		if err != nil || len(b) < chunkBytes {
			return err
		}
	}
}

// Import durably copies an entry from another store, unless this one has it. The copy expires together with the
// original. It appears only once all its batches have been verified. Calls for the same ID must not overlap.
func (s *Store) Import(id string, read ChunkReader) (err error) {
	if s.isDamaged(id) {
		return fmt.Errorf("the copy in %s is damaged; delete that directory", filepath.Join(s.dir, id))
	}
	var encoded bytes.Buffer
	if err := read.copyPart(&encoded, Chunk{ID: id}); err != nil {
		return err
	}
	var m manifest
	if err := decodeJSON(manifestFile, encoded.Bytes(), &m); err != nil {
		return err
	}
	if m.Version != formatVersion || m.ID != id || !filepath.IsLocal(id) || len(m.Segments) == 0 {
		return fmt.Errorf("not a manifest of version %d for entry %q", formatVersion, id)
	}
	staged := id + ".import" + deletedSuffix // after a crash, Open removes it
	defer func() { err = errors.Join(err, s.opts.FS.RemoveAll(filepath.Join(s.dir, staged))) }()
	if err := s.makeDir(staged); err != nil {
		return err
	}
	for i, seg := range m.Segments {
		if err := s.importSegment(s.segmentPath(staged, seg), seg.Size, read, Chunk{ID: id, Part: i + 1}); err != nil {
			return fmt.Errorf("copy the segment at offset %d: %w", seg.From, err)
		}
		m.Segments[i].Pos = 0
	}
	defer s.lockEntry(id)()
	if _, exists := s.getEntry(id); exists {
		return nil
	}
	return s.publish(m, staged)
}

func (s *Store) importSegment(path string, size int64, read ChunkReader, first Chunk) (err error) {
	f, err := s.opts.FS.OpenFile(path, true)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := read.copyPart(io.NewOffsetWriter(f, 0), first); err != nil {
		return err
	}
	for pos := int64(0); pos < size; {
		_, b, err := readBatch(io.NewSectionReader(f, 0, size), pos)
		if err != nil {
			return fmt.Errorf("%w: byte %d: %w", persistence.ErrCorrupt, pos, err)
		}
		pos += int64(len(b))
	}
	return f.Sync()
}
