package persistence

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"go.uber.org/zap"

	"kagami/messages/batch"
)

// loadEpochs reads the leader epochs that start below replayOffset from the checkpoint file. If
// the file is missing or contradicts the batches, it rebuilds the epochs from the batch headers.
func (r *recovery) loadEpochs(replayOffset int64) error {
	entries, err := readEpochs(r.files.fs, r.files.dir)
	if err != nil && !isNotExist(err) && !errors.Is(err, ErrCorrupt) {
		return err
	}
	r.storedEpochs = entries
	c := epochCache{entries: slices.Clone(entries)}
	// Keep the stored entry of the epoch that contains the log start offset. That epoch's batches may
	// have been deleted, so scanning the segments could not restore the entry.
	c.truncateStart(r.log.start.Load())
	c.truncateEnd(max(replayOffset, r.log.start.Load()+1))
	if err == nil {
		if err = r.checkEpochs(c.entries, replayOffset); err != nil && r.hasDamagedHeaders() {
			err = nil
		}
	}
	if err != nil && replayOffset > r.log.segs[0].base {
		r.files.logger().Warn("rebuilding missing or corrupt leader epoch checkpoint", zap.Error(err))
		if c, err = r.epochsFromBatches(replayOffset); err != nil {
			return err
		}
	} else if err != nil {
		c = epochCache{}
	}
	r.changed = r.changed || !slices.Equal(c.entries, entries)
	r.log.mu.Lock()
	r.log.epochs = c
	r.log.mu.Unlock()
	return nil
}

// checkEpochs verifies that each leader epoch entry agrees with the epochs of the batches just
// before and at its start offset.
func (r *recovery) checkEpochs(entries []EpochEntry, replayOffset int64) error {
	bad := func(e EpochEntry) error {
		return &CorruptError{
			File:   epochFile,
			Pos:    -1,
			Offset: e.StartOffset,
			Reason: fmt.Sprintf("epoch %d does not start at this offset", e.Epoch),
		}
	}
	first := r.log.segs[0].base
	if len(entries) == 0 {
		if replayOffset > first {
			if h, ok, err := r.batchAt(first); err == nil && ok && h.BaseOffset < replayOffset && h.LeaderEpoch >= 0 {
				return bad(EpochEntry{h.LeaderEpoch, first})
			}
		}
		return nil
	}
	last := entries[len(entries)-1]
	if h, ok, _ := r.batchAt(replayOffset - 1); ok && h.LastOffset() == replayOffset-1 && h.LeaderEpoch > last.Epoch {
		return bad(EpochEntry{h.LeaderEpoch, h.BaseOffset})
	}
	if e := entries[0]; e.StartOffset > r.log.start.Load() {
		h, ok, err := r.batchAt(r.log.start.Load())
		if err != nil {
			return err
		}
		if ok && h.BaseOffset < e.StartOffset && h.LeaderEpoch >= 0 {
			return bad(e)
		}
	}
	for i, e := range entries {
		h, ok, err := r.batchAt(e.StartOffset)
		if err != nil {
			return err
		}
		inside := i == 0 && e.StartOffset <= r.log.start.Load()
		next := replayOffset
		if i+1 < len(entries) {
			next = entries[i+1].StartOffset
		}
		isSkipped := ok && h.BaseOffset >= next
		isCleaned := !ok && e.StartOffset < r.set.cleanedTo
		if isSkipped || isCleaned {
			continue // compaction removed all batches of this epoch
		}
		if !ok && inside && len(entries) == 1 {
			return nil // the log is empty, and only the epoch at its start remains
		}
		beginsTooEarly := h.BaseOffset < e.StartOffset && !inside
		if !ok || h.LeaderEpoch != e.Epoch || beginsTooEarly {
			return bad(e)
		}
		if i > 0 && e.StartOffset > r.log.segs[0].base {
			before, ok, err := r.batchAt(e.StartOffset - 1)
			if err != nil {
				return err
			}
			if ok && before.LastOffset() < e.StartOffset && before.LeaderEpoch != entries[i-1].Epoch {
				return bad(e)
			}
		}
	}
	return nil
}

// batchAt returns the header of the first batch with a last offset at or above offset.
func (r *recovery) batchAt(offset int64) (batch.Header, bool, error) {
	for _, s := range r.log.segs[segmentIndexFor(r.log.segs, offset):] {
		if s.size == 0 {
			continue
		}
		h, err := r.findBatchHeader(s, offset)
		if errors.Is(err, io.EOF) {
			continue
		}
		return h, err == nil, err
	}
	return batch.Header{}, false, nil
}

func (r *recovery) findBatchHeader(s *segment, offset int64) (batch.Header, error) {
	v, err := r.log.view(s)
	if err != nil {
		return batch.Header{}, err
	}
	f, err := r.files.cache.acquire(s.log, false)
	if err != nil {
		return batch.Header{}, storageError("open", s.log.path(), err)
	}
	defer r.files.cache.release(s.log, false)
	h, _, err := v.findBatch(f, offset)
	if errors.Is(err, errBadIndex) {
		v.off.count, v.off.pending = 0, nil // retry without the index
		h, _, err = v.findBatch(f, offset)
	}
	return h, err
}

func (r *recovery) epochsFromBatches(from int64) (epochCache, error) {
	var c epochCache
	for _, s := range r.log.segs {
		if s.base >= from {
			break
		}
		err := r.log.scan(s, 0, s.size, func(h batch.Header, _ int64, _ *scanner) error {
			if h.BaseOffset >= from {
				return errStopScan
			}
			c.assign(h.LeaderEpoch, h.BaseOffset)
			return nil
		})
		if err != nil && !errors.Is(err, ErrCorrupt) {
			return c, err
		}
	}
	c.truncateStart(r.log.start.Load())
	return c, nil
}

// restoreEpochsInGap restores the leader epochs that start between the previous batch and batch h.
// Compaction removed the first batches of those epochs, so only the checkpoint file has their start
// offsets.
func (r *recovery) restoreEpochsInGap(h batch.Header) {
	for len(r.storedEpochs) > 0 && r.storedEpochs[0].StartOffset < h.BaseOffset {
		e := r.storedEpochs[0]
		r.storedEpochs = r.storedEpochs[1:]
		if e.StartOffset >= r.batchEnd && e.Epoch <= h.LeaderEpoch && e.Epoch >= r.log.epochs.latest() {
			r.log.epochs.assign(e.Epoch, e.StartOffset)
		}
	}
}
