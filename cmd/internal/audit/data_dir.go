package audit

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"kagami/admin/history"
	"kagami/cmd/internal/kafkacli"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// segmentReader reads the segment files of one partition. It takes no lock and never writes,
// because a running node may be using the files.
type segmentReader struct {
	dir  string
	next int64 // first unread offset
	// isMetadata means that no batch may be skipped.
	isMetadata bool

	path     string // segment file in which the next read resumes, at byte position pos
	pos      int64
	tailNote string // describes unreadable bytes at the end of the log, if any
}

// segment is one .log file.
type segment struct {
	path string
	base int64
}

func listSegments(dir string) ([]segment, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.log"))
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", dir, err)
	}
	var out []segment
	for _, f := range files {
		if base, err := strconv.ParseInt(strings.TrimSuffix(filepath.Base(f), ".log"), 10, 64); err == nil {
			out = append(out, segment{f, base})
		}
	}
	slices.SortFunc(out, func(a, b segment) int { return cmp.Compare(a.base, b.base) })
	return out, nil
}

// logStartOffset returns the base offset of the oldest segment.
func (r *segmentReader) logStartOffset() (int64, error) {
	all, err := listSegments(r.dir)
	if err != nil {
		return 0, err
	}
	if len(all) == 0 {
		return 0, fmt.Errorf("no log in %s: %w", r.dir, os.ErrNotExist)
	}
	return all[0].base, nil
}

// batches yields the batches that have not been read yet. An invalid batch in the last segment
// ends the iteration, because it may be a write in progress or left by a crash. In any other
// segment it is an error that wraps [persistence.ErrCorrupt].
func (r *segmentReader) batches(ctx context.Context) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		all, err := listSegments(r.dir)
		if err != nil {
			yield(nil, err)
			return
		}
		if r.isMetadata && len(all) > 0 && all[0].base > r.next {
			yield(nil, fmt.Errorf("read %s: %w; run the command again", r.dir, kafkacli.ErrMetadataReplaced))
			return
		}
		for i, s := range all {
			last := i == len(all)-1
			if !last && all[i+1].base <= r.next {
				continue
			}
			if ctx.Err() != nil {
				yield(nil, context.Cause(ctx))
				return
			}
			if more, err := r.readSegment(s, last, yield); err != nil {
				yield(nil, err)
				return
			} else if !more {
				return
			}
		}
	}
}

func (r *segmentReader) readSegment(s segment, last bool, yield func([]byte, error) bool) (more bool, err error) {
	file, err := os.Open(s.path)
	if err != nil {
		return false, err
	}
	defer func() { _ = file.Close() }()
	info, err := file.Stat()
	if err != nil {
		return false, fmt.Errorf("stat %s: %w", s.path, err)
	}
	if r.path != s.path || r.pos > info.Size() {
		r.path = s.path
		r.pos = 0
	}
	r.tailNote = ""
	for r.pos < info.Size() {
		b, err := kafkacli.ReadBatch(file, r.pos, info.Size())
		if err == nil {
			err = batch.CheckCRC(b)
		}
		if err != nil && last {
			r.tailNote = fmt.Sprintf("the last %d bytes of %s are not a complete batch: "+
				"a write is in progress or was interrupted by a crash", info.Size()-r.pos, s.path)
			r.path = "" // Rescan the segment next time, because the node's crash recovery may truncate it.
			return false, nil
		}
		if err != nil {
			return false, &persistence.CorruptError{File: s.path, Pos: r.pos, Offset: r.next, Reason: err.Error()}
		}
		r.pos += int64(len(b))
		h, err := batch.ParseHeader(b)
		if err != nil {
			return false, err
		}
		if h.LastOffset() < r.next {
			continue
		}
		r.next = h.LastOffset() + 1
		if !yield(b, nil) {
			return false, nil
		}
	}
	return true, nil
}

// openDataDir opens the metadata log in a data directory and, if __mirror_state exists, the
// mirror's partition of it.
func openDataDir(ctx context.Context, data, mirror string) (*source, error) {
	meta := &segmentReader{dir: filepath.Join(data, messages.ClusterMetadataTopic+"-0")}
	if _, err := meta.logStartOffset(); err != nil {
		return nil, fmt.Errorf("%s is not the data directory of a node: %w", data, err)
	}
	h := &source{History: history.New(mirror), readers: []*segmentReader{meta}}
	h.reopenMetadata = func(context.Context) error {
		_, err := meta.addAsMetadata(h)
		return err
	}
	base, err := meta.addAsMetadata(h)
	if err != nil {
		return nil, err
	}
	shards, err := statePartitionCount(ctx, &segmentReader{dir: meta.dir}, base)
	if err != nil {
		return nil, err
	}
	if shards > 0 {
		tp := messages.TopicPartition{
			Topic:     messages.MirrorStateTopic,
			Partition: messages.CoordinatorShard(mirror, shards),
		}
		states := &segmentReader{dir: filepath.Join(data, tp.String())}
		if _, err := states.logStartOffset(); err != nil {
			return nil, fmt.Errorf("%s, which holds the states of mirror %s, has no replica in this directory: %w",
				tp, mirror, err)
		}
		h.AddStateLog(func() history.Batches {
			r := &segmentReader{dir: states.dir}
			h.readers = append(h.readers, r)
			return r.batches
		})
	}
	return h, nil
}

// addAsMetadata adds the log to h as the metadata log, and returns the snapshot from which it is replayed.
func (r *segmentReader) addAsMetadata(h *source) (*metadata.Image, error) {
	start, err := r.logStartOffset()
	if err != nil {
		return nil, err
	}
	base, err := metadata.ImageBefore(persistence.OSFS{}, r.dir, start)
	if err != nil {
		return nil, err
	}
	*r = segmentReader{dir: r.dir, next: base.Offset() + 1, isMetadata: true}
	h.AddMetadataLog(base, r.batches)
	return base, nil
}

// statePartitionCount returns the number of partitions of __mirror_state, or 0 if it does not exist.
func statePartitionCount(ctx context.Context, log *segmentReader, base *metadata.Image) (int32, error) {
	image := base
	log.next = base.Offset() + 1
	for b, err := range log.batches(ctx) {
		if err != nil {
			return 0, err
		}
		step, err := image.Replay(b)
		if err != nil {
			return 0, err
		}
		image = step.Delta.New
	}
	if t := image.Topic(messages.MirrorStateTopic); t != nil {
		return int32(len(t.Partitions)), nil
	}
	return 0, nil
}
