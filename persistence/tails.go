package persistence

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"kagami/messages/batch"
)

// TailSuffix ends the name of a file with saved batches from the end of a log (see Tails): "<end
// offset>-<CRC of the file>.tail". Like a segment, the file is a sequence of record batches.
const TailSuffix = ".tail"

// Tails keeps copies of batches from the end of a log.
//
// After a crash, a replica truncates its log to its last checkpoint and replays the replication
// journal, the ordered stream of changes to the partition. For large appends, the journal records
// only that they were committed and does not contain the batches. The replica therefore saves the
// batches that it is about to truncate (the tail), and takes the committed ones from the saved
// copy.
//
// Tails is not safe for concurrent use.
type Tails struct {
	files  *logFiles
	log    batchReader
	listed bool // set once saved has been loaded from the directory
	saved  []*tailFile
}

// batchReader is the part of a [Log] from which Tails copies batches.
type batchReader interface {
	LogStart() int64
	End() int64
	Read(offset int64, maxBytes int, upTo int64, minOne bool) (Chunk, error)
}

type tailFile struct {
	path string
	end  int64 // offset after the last batch
	// searched is the offset of the last search, and pos is the byte position where it stopped. A search
	// for a higher offset continues from pos.
	searched, pos int64
}

const tailCopyBytes = 1 << 20

// SaveFrom durably saves the log's batches from offset on, up to the first corrupt one.
func (t *Tails) SaveFrom(offset int64) error {
	offset = max(offset, t.log.LogStart())
	end := t.log.End()
	return t.save(end, func(w io.Writer) error {
		for offset < end {
			chunk, err := t.log.Read(offset, tailCopyBytes, end, true)
			if errors.Is(err, ErrCorrupt) {
				return nil
			}
			if err != nil || chunk.Len == 0 {
				return err
			}
			b, err := chunk.ReadAll()
			chunk.Release()
			if err != nil {
				return err
			}
			if _, err := w.Write(b); err != nil {
				return err
			}
			offset = chunk.NextOffset
		}
		return nil
	})
}

// Save durably saves batches whose last offset is end-1.
func (t *Tails) Save(batches []byte, end int64) error {
	return t.save(end, withBytes(batches))
}

func (t *Tails) save(end int64, write func(io.Writer) error) error {
	fsys := t.files.fs
	dir := t.files.dir
	tmp := filepath.Join(dir, "tail.tmp")
	sum := crc32.New(castagnoli)
	err := writeFile(fsys, tmp, true, func(w io.Writer) error { return write(io.MultiWriter(w, sum)) })
	if err == nil {
		err = fsys.Rename(tmp, filepath.Join(dir, segmentName(end, fmt.Sprintf("-%08x%s", sum.Sum32(), TailSuffix))))
	}
	if err != nil {
		return storageError("save the log's tail in", tmp, errors.Join(err, fsys.Remove(tmp)))
	}
	t.listed = false
	return t.files.syncDir()
}

func (t *Tails) list() error {
	if t.listed {
		return nil
	}
	entries, err := t.files.fs.ReadDir(t.files.dir)
	if err != nil {
		return storageError("list", t.files.dir, err)
	}
	t.saved = nil
	t.listed = true
	for _, e := range entries {
		digits, _, _ := strings.Cut(e.Name, "-")
		if end, ok := parseSegmentName(digits, ""); ok && strings.HasSuffix(e.Name, TailSuffix) {
			t.saved = append(t.saved, &tailFile{path: filepath.Join(t.files.dir, e.Name), end: end})
		}
	}
	return nil
}

// Find returns size bytes of saved batches, starting with the first batch at or after offset. It
// returns nil unless one of the saved files has such bytes with the given [batch.Digest].
func (t *Tails) Find(offset int64, size int, digest uint64) ([]byte, error) {
	if err := t.list(); err != nil {
		return nil, err
	}
	for _, file := range t.saved {
		b, err := file.read(t.files.fs, offset, size)
		switch {
		case errors.Is(err, ErrCorrupt), errors.Is(err, io.EOF), isNotExist(err):
		case err != nil:
			return nil, storageError("read", file.path, err)
		case batch.CheckDigest(b, digest) == nil:
			return b, nil
		}
	}
	return nil, nil
}

func (t *tailFile) read(fsys FS, offset int64, size int) ([]byte, error) {
	f, err := fsys.OpenFile(t.path, false)
	if err != nil {
		return nil, err
	}
	defer f.Close() //nolint:errcheck // the file was only read
	fileSize, err := f.Size()
	if err != nil {
		return nil, err
	}
	if offset < t.searched {
		t.pos = 0
	}
	sc := newScanner(f, t.path, t.pos, fileSize)
	defer sc.close()
	for {
		h, pos, err := sc.next(false)
		if err != nil {
			return nil, err
		}
		t.searched = offset
		t.pos = pos
		if h.BaseOffset >= offset {
			b := make([]byte, size)
			_, err := f.ReadAt(b, pos)
			return b, err
		}
	}
}

// DeleteThrough deletes the files of saved batches that end at or below offset.
func (t *Tails) DeleteThrough(offset int64) error {
	err := t.list()
	t.saved = slices.DeleteFunc(t.saved, func(file *tailFile) bool {
		if file.end > offset {
			return false
		}
		if failed := t.files.fs.Remove(file.path); failed != nil && !isNotExist(failed) {
			err = storageError("remove", file.path, failed)
			return false
		}
		return true
	})
	return err
}
