package persistence

import (
	"errors"
	"slices"

	"go.uber.org/zap"

	"kagami/messages/batch"
)

// loadSnapshot reads the producer snapshot at offset. The error wraps ErrCorrupt if it is invalid.
func (d *logFiles) loadSnapshot(offset int64) (producerState, error) {
	name := d.snapshotName(offset)
	b, err := d.fs.ReadFile(name)
	if err != nil {
		return producerState{}, storageError("read", name, err)
	}
	return decodeProducers(name, b)
}

// pickSnapshot returns the offset of the newest valid producer snapshot in [minOffset, maxOffset],
// or minOffset if there is none.
func (d *logFiles) pickSnapshot(maxOffset, minOffset int64) (int64, error) {
	names, err := listNames(d.fs, d.dir)
	if err != nil {
		return 0, err
	}
	for _, name := range slices.Backward(names) {
		offset, ok := parseSegmentName(name, snapshotSuffix)
		if !ok || offset > maxOffset || offset < minOffset {
			continue
		}
		if _, err := d.loadSnapshot(offset); !errors.Is(err, ErrCorrupt) {
			return offset, err
		}
		d.logger().Warn("ignoring corrupt producer snapshot; producer state will be rebuilt from the log",
			zap.String("file", d.snapshotName(offset)))
	}
	return minOffset, nil
}

// readSnapshot reads the producer snapshot at an offset that pickSnapshot returned. If
// pickSnapshot found no valid snapshot, the file is missing or corrupt, and the result is an empty
// producer state.
func (d *logFiles) readSnapshot(offset int64) (producerState, error) {
	prod, err := d.loadSnapshot(offset)
	if errors.Is(err, ErrCorrupt) {
		d.logger().Warn("oldest producer snapshot is corrupt; producer state before the log start is lost",
			zap.Error(err))
	} else if !isNotExist(err) {
		return prod, err
	}
	return producerState{}, nil
}

// producerStateAt returns the producer state as of endOffset. It loads the newest producer snapshot at
// or below snapshotMax and applies the batches after it.
func (c *logContents) producerStateAt(snapshotMax, endOffset int64) (producerState, error) {
	snapshotOffset, err := c.files.pickSnapshot(snapshotMax, c.segs[0].base)
	if err != nil {
		return producerState{}, err
	}
	prod, err := c.files.readSnapshot(snapshotOffset)
	if err != nil {
		return prod, err
	}
	for _, s := range c.segs[segmentIndexFor(c.segs, snapshotOffset):] {
		if s.base >= endOffset {
			break
		}
		at, err := c.findBatchBoundary(s, snapshotOffset)
		if err != nil {
			return prod, err
		}
		err = c.scan(s, at.pos, s.size, func(h batch.Header, pos int64, sc *scanner) error {
			if h.BaseOffset >= endOffset {
				return nil
			}
			body, err := readIfControlBatch(h, pos, sc)
			if err == nil {
				prod.apply(h, body)
			}
			return err
		})
		if err != nil {
			return prod, err
		}
	}
	return prod, nil
}

// ensureDurableSnapshot syncs the producer snapshot at a segment's base offset, rebuilding it if
// necessary. It must run before the earlier segments are deleted.
func (c *logContents) ensureDurableSnapshot(offset int64) error {
	name := c.files.snapshotName(offset)
	if _, err := c.files.loadSnapshot(offset); err == nil {
		if err := syncFile(c.files.fs, name); err != nil {
			return err
		}
		return c.files.syncDir()
	}
	prod, err := c.producerStateAt(offset-1, offset)
	if err != nil {
		return err
	}
	return writeFileAtomic(c.files.fs, name, prod.encode(), true)
}

// readIfControlBatch returns the bytes of a control batch. It returns nil for a data batch, whose
// header is enough to update the producer state.
func readIfControlBatch(h batch.Header, at int64, sc *scanner) ([]byte, error) {
	if !h.IsControl() {
		return nil, nil
	}
	b, err := sc.readBatch(at, h.Size())
	if err == nil && batch.CheckCRC(b) != nil {
		err = &CorruptError{File: sc.name, Pos: at, Offset: h.BaseOffset, Reason: "CRC mismatch"}
	}
	return b, err
}
