package metadata

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence"
)

// HiddenValue replaces secrets in a [Page]. It also replaces the values of unknown configs, which
// might be secrets.
const HiddenValue = "(hidden)"

// SnapshotCursor is a byte Position in the snapshot identified by Offset and Epoch.
type SnapshotCursor struct {
	Offset   int64 // end offset of the snapshot, or NoOffset for none
	Epoch    int32
	Position int64
}

// PageRequest specifies which part of the metadata log or of a snapshot [Store.ReadPage] returns.
type PageRequest struct {
	Offset   int64          // first log offset to return
	Snapshot SnapshotCursor // where to resume reading a snapshot; set its Offset to NoOffset to read the log instead
	BytesMax int            // size limit, which a single batch may exceed
}

// Page is a part of the metadata history with secrets redacted, for audits.
//
// Start reading at offset 0. If the beginning of the log has been deleted, the first pages come
// from a snapshot. Pass each page's Snapshot cursor in the next request until its Position is
// NoOffset, then continue with the log from the snapshot's offset.
type Page struct {
	LogStart int64 // first offset that can be read
	End      int64 // high watermark
	// Where the next page of the snapshot starts; its Offset is NoOffset if Batches come from the log.
	Snapshot SnapshotCursor
	Batches  []byte
}

// ErrSnapshotGone means that the snapshot being read was deleted. The reader must start over.
var ErrSnapshotGone = errors.New("metadata snapshot was deleted")

// ReadPage returns batches from the metadata log or from a snapshot, with secrets redacted. An
// offset above the high watermark yields persistence.ErrOffsetOutOfRange.
func (s *Store) ReadPage(req PageRequest) (Page, error) {
	log := s.opts.Source.Log()
	files, err := s.logFiles()
	if err != nil {
		return Page{}, err
	}
	// The first segment file may still hold records below the log start offset. Serve those too, so
	// that `kagami audit` sees the same history over the network as when it reads the files.
	page := Page{
		LogStart: log.LogStart(),
		End:      s.opts.Source.State().HighWatermark,
		Snapshot: SnapshotCursor{Offset: messages.NoOffset},
	}
	kept := page.LogStart
	if len(files) > 0 {
		page.LogStart = min(page.LogStart, files[0].base)
	}
	switch {
	case req.Snapshot.Offset >= 0:
		err = s.readSnapshotPage(req.Snapshot, req.BytesMax, &page)
	case req.Offset > page.End:
		err = fmt.Errorf("read metadata log at %d: %w: it ends at %d",
			req.Offset, persistence.ErrOffsetOutOfRange, page.End)
	case req.Offset < page.LogStart:
		var place SnapshotCursor
		if place, err = s.oldestSnapshot(page.LogStart); err == nil {
			err = s.readSnapshotPage(place, req.BytesMax, &page)
		}
	case req.Offset < kept:
		err = s.readSegmentFilePage(files, req, kept, &page)
	default:
		if page.Batches, err = persistence.ReadBatches(log, req.Offset, req.BytesMax, page.End); err != nil {
			err = fmt.Errorf("read metadata log: %w", err)
		}
	}
	if err != nil {
		return Page{}, err
	}
	page.Batches, err = redactSecrets(page.Batches)
	return page, err
}

// logFile is a segment file of the metadata log.
type logFile struct {
	name string
	base int64
}

func (s *Store) logFiles() ([]logFile, error) {
	entries, err := s.opts.FS.ReadDir(s.opts.Dir)
	if err != nil {
		return nil, fmt.Errorf("list metadata segments: %w", err)
	}
	var out []logFile
	for _, e := range entries {
		text, isLog := strings.CutSuffix(e.Name, ".log")
		if base, err := strconv.ParseInt(text, 10, 64); isLog && err == nil {
			out = append(out, logFile{filepath.Join(s.opts.Dir, e.Name), base})
		}
	}
	slices.SortFunc(out, func(a, b logFile) int { return cmp.Compare(a.base, b.base) })
	return out, nil
}

// readSegmentFilePage reads batches that are below the log start but still present in a segment file.
func (s *Store) readSegmentFilePage(files []logFile, req PageRequest, upTo int64, page *Page) error {
	i := len(files) - 1
	for i > 0 && files[i].base > req.Offset {
		i--
	}
	return s.eachBatch(files[i].name, 0, func(h batch.Header, content func() ([]byte, error)) (bool, error) {
		if h.LastOffset() < req.Offset {
			return true, nil
		}
		if h.BaseOffset >= upTo || (len(page.Batches) > 0 && len(page.Batches)+h.Size() > req.BytesMax) {
			return false, nil
		}
		b, err := content()
		page.Batches = append(page.Batches, b...)
		return true, err
	})
}

// oldestSnapshot returns a cursor at the start of the oldest valid snapshot that ends at or after
// logStart, so that the log continues it without a gap.
func (s *Store) oldestSnapshot(logStart int64) (SnapshotCursor, error) {
	names, err := listSnapshots(s.opts.FS, s.opts.Dir)
	if err != nil {
		return SnapshotCursor{}, err
	}
	for _, name := range slices.Backward(names) {
		offset, epoch, _ := parseSnapshotName(name)
		if offset < logStart {
			continue
		}
		if _, err := readSnapshotFile(s.opts.FS, filepath.Join(s.opts.Dir, name)); err == nil {
			return SnapshotCursor{Offset: offset, Epoch: epoch}, nil
		}
	}
	return SnapshotCursor{}, fmt.Errorf("%w: the metadata log starts at offset %d and no valid snapshot covers the "+
		"earlier records", persistence.ErrCorrupt, logStart)
}

func (s *Store) readSnapshotPage(at SnapshotCursor, bytesMax int, page *Page) error {
	name := filepath.Join(s.opts.Dir, snapshotName(at.Offset, at.Epoch))
	page.Snapshot = at
	page.Snapshot.Position = messages.NoOffset
	if _, err := s.opts.FS.Stat(name); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrSnapshotGone, name, err)
	}
	pos := at.Position
	return s.eachBatch(name, pos, func(h batch.Header, content func() ([]byte, error)) (bool, error) {
		if len(page.Batches) > 0 && len(page.Batches)+h.Size() > bytesMax {
			page.Snapshot.Position = pos
			return false, nil
		}
		b, err := content()
		page.Batches = append(page.Batches, b...)
		pos += int64(h.Size())
		return true, err
	})
}

// eachBatch calls visit for every complete batch from byte pos until visit returns false.
func (s *Store) eachBatch(
	name string, pos int64, visit func(h batch.Header, content func() ([]byte, error)) (more bool, err error),
) error {
	f, err := s.opts.FS.OpenFile(name, false)
	if err != nil {
		return fmt.Errorf("open %s: %w", name, err)
	}
	defer func() { _ = f.Close() }()
	size, err := f.Size()
	if err != nil {
		return fmt.Errorf("stat %s: %w", name, err)
	}
	head := make([]byte, batch.HeaderSize)
	for pos+batch.HeaderSize <= size {
		if _, err := f.ReadAt(head, pos); err != nil {
			return fmt.Errorf("read %s: %w", name, err)
		}
		h, err := batch.ParseHeader(head)
		if err != nil || h.Size() < batch.HeaderSize || pos+int64(h.Size()) > size {
			return nil // the batch is still being written, or a crash left it incomplete
		}
		more, err := visit(h, func() ([]byte, error) {
			b := make([]byte, h.Size())
			if _, err := f.ReadAt(b, pos); err != nil {
				return nil, fmt.Errorf("read %s: %w", name, err)
			}
			return b, batch.CheckCRC(b)
		})
		if err != nil || !more {
			return err
		}
		pos += int64(h.Size())
	}
	return nil
}

// redactSecrets redacts secret configs, target settings and SCRAM credentials. Other batches are copied unchanged.
func redactSecrets(b []byte) ([]byte, error) {
	var out []byte
	for len(b) > 0 {
		h, content, rest, err := batch.Next(b)
		if err != nil {
			return nil, fmt.Errorf("hide secrets: %w", err)
		}
		if content, err = redactSecretsInBatch(h, content); err != nil {
			return nil, fmt.Errorf("hide secrets of the batch at offset %d: %w", h.BaseOffset, err)
		}
		out = append(out, content...)
		b = rest
	}
	return out, nil
}

func redactSecretsInBatch(h batch.Header, content []byte) ([]byte, error) {
	if h.IsControl() {
		return content, nil
	}
	raw, err := readRecords(h, content)
	if err != nil {
		return nil, err
	}
	changed := false
	for i, r := range raw {
		rec, err := readFrame(r.Value)
		if err != nil {
			return nil, err
		}
		if c, ok := rec.(*wire.ConfigRecord); ok && c.Value != nil &&
			!IsPublicConfig(messages.ResourceType(c.ResourceType), c.Name) {
			text := HiddenValue
			c.Value = &text
			changed = true
			raw[i].Value = appendFrame(nil, c)
		}
		if c, ok := rec.(*wire.TargetSettingsRecord); ok {
			for n := range c.Settings {
				c.Settings[n].Value = HiddenValue
			}
			raw[i].Value = appendFrame(nil, c)
			changed = true
		}
		if c, ok := rec.(*wire.UserScramCredentialRecord); ok {
			c.Salt = nil
			c.StoredKey = nil
			c.ServerKey = nil
			changed = true
			raw[i].Value = appendFrame(nil, c)
		}
	}
	if !changed {
		return content, nil
	}
	return batch.Append(nil, batchProps(h.BaseOffset, h.LeaderEpoch, h.Attributes), raw...), nil
}

// IsPublicConfig reports whether a config is known and not sensitive.
func IsPublicConfig(kind messages.ResourceType, name string) bool {
	set := configSet(kind)
	if set == nil {
		return false
	}
	def := set.Lookup(name)
	return def != nil && !def.Sensitive()
}

// ReplaySnapshot builds an image from the concatenated pages of the snapshot that ends at offset.
func ReplaySnapshot(batches []byte, offset int64) (*Image, error) {
	return replaySnapshot("pages of a snapshot", batches, offset)
}
