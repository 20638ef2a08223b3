package persistence

import (
	"errors"
	"fmt"

	"go.uber.org/zap"
)

// readAttempts limits how often a read is retried after a concurrent truncation or an index
// rebuild.
const readAttempts = 16

func (l *segmentLog) Read(offset int64, maxBytes int, upTo int64, minOne bool) (c Chunk, err error) {
	err = l.readConsistently(func(log logView) (s *segment, err error) {
		c.Release() // the result of an outdated attempt
		c, s, err = l.reader.read(log, offset, maxBytes, upTo, minOne)
		return s, err
	})
	if err != nil {
		c.Release()
		return Chunk{}, err
	}
	return c, nil
}

func (l *segmentLog) AbortedTxns(from, to int64) (list []AbortedTxn, err error) {
	err = l.readConsistently(func(log logView) (s *segment, err error) {
		list, s, err = l.reader.findAbortedTxns(log, from, to)
		return s, err
	})
	return list, err
}

func (l *segmentLog) OffsetForTimestamp(ts int64) (t TimestampOffset, found bool, err error) {
	err = l.readConsistently(func(log logView) (s *segment, err error) {
		t, found, s, err = l.reader.offsetForTimestamp(log, ts)
		return s, err
	})
	return t, found && err == nil, err
}

func (l *segmentLog) MaxTimestamp() (t TimestampOffset, found bool, err error) {
	err = l.readConsistently(func(log logView) (s *segment, err error) {
		t, found, s, err = l.reader.maxTimestamp(log)
		return s, err
	})
	return t, found && err == nil, err
}

// readConsistently calls read until no batches were removed during the call. If read fails, it returns
// the segment at fault, whose index is then rebuilt or whose damage is reported.
func (l *segmentLog) readConsistently(read func(logView) (*segment, error)) error {
	if err := l.ensureLoaded(); err != nil {
		return err
	}
	for range readAttempts {
		log, err := l.contents.snapshot()
		if err != nil {
			return err
		}
		switch s, err := read(log); {
		case !l.contents.isCurrent(log.version):
		case errors.Is(err, errBadIndex):
			if err := l.rebuildIndexes(s, errors.Is(err, errBadTxnIndex)); err != nil {
				return fmt.Errorf("rebuild an index of %s: %w", l.files.info.TopicPartition, err)
			}
		default:
			return l.reader.reportDamage(s, log.version, err)
		}
	}
	return storageError("read", l.files.dir, errBadIndex)
}

// rebuildIndexes rebuilds a segment's transaction index if txn is set, and otherwise its offset and
// time indexes.
func (l *segmentLog) rebuildIndexes(s *segment, txn bool) error {
	l.freeze()
	defer l.thaw()
	if !l.contents.hasSegment(s) {
		// The segment was removed. Do not rebuild its index, because a new segment may be using the
		// same file name.
		return nil
	}
	v, err := l.contents.view(s)
	if err == nil { // no index must be rebuilt from damaged batch headers
		err = l.reader.reportDamage(s, v.version, l.reader.verifyHeaders(v))
	}
	if err != nil {
		return err
	}
	if !txn {
		l.files.logger().Warn("rebuilding missing or corrupt offset and time indexes", zap.String("file", s.log.path()))
		return l.contents.reindex(s, nil)
	}
	l.files.logger().Warn("rebuilding missing or corrupt transaction index", zap.String("file", s.log.path()))
	producers, err := l.contents.producerStateAt(s.base, s.base)
	if err != nil {
		return err
	}
	defer l.writer.markModified()
	return l.contents.reindex(s, &producers)
}
