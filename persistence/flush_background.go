package persistence

import (
	"sync"

	"go.uber.org/zap"

	"kagami/internal/parallel"
)

// flushQueue holds the logs that await the next background flush.
type flushQueue struct {
	bytesMin int // see Options.FlushBytesMin

	mu      sync.Mutex
	writers []*logWriter
}

// flush flushes every log that has changed since the previous call, up to limit of them at once.
// Calls must not overlap.
func (q *flushQueue) flush(limit int) {
	q.mu.Lock()
	writers := q.writers
	q.writers = nil
	q.mu.Unlock()
	parallel.For(len(writers), limit, func(i int) { writers[i].backgroundFlush() })
}

// markModified schedules a flush, which also stores new digests in the manifest.
func (w *logWriter) markModified() {
	w.modified.Store(true)
	if !w.queued.Swap(true) {
		w.queue.mu.Lock()
		w.queue.writers = append(w.queue.writers, w)
		w.queue.mu.Unlock()
	}
}

// markAppended is like markModified for an append. The caller holds writer.mu.
func (w *logWriter) markAppended(bytes int) {
	w.modified.Store(true)
	w.unqueuedBytes += bytes
	if w.unqueuedBytes >= w.queue.bytesMin {
		w.unqueuedBytes = 0
		w.markModified()
	}
}

// prepareCheckpoint writes the buffered index entries and returns the current log end and producer
// state, for a later flush to persist. The caller holds writer.mu, but may release it before that
// flush.
func (w *logWriter) prepareCheckpoint() (*indexCheckpoint, error) {
	if err := w.contents.checkWritable(); err != nil {
		return nil, err
	}
	active := w.contents.lockAndGetActiveSegment()
	if err := w.contents.writeIndexes(active, 0); err != nil {
		return nil, w.contents.failUnlessRetriable(err)
	}
	w.contents.mu.RLock()
	defer w.contents.mu.RUnlock()
	return &indexCheckpoint{
		seg:       active,
		end:       w.contents.end.Load(),
		size:      active.size,
		version:   w.contents.version,
		producers: w.contents.producers.encode(),
	}, nil
}

// flushAndCheckpoint flushes the log. If checkpointEveryBytes have been appended since the last
// index checkpoint, it also persists the indexes and the producer state. Appends are blocked only
// while that state is captured, never during a sync.
func (w *logWriter) flushAndCheckpoint() error {
	if !w.flusher.checkpointDue() {
		return w.flusher.flush(nil)
	}
	w.mu.Lock()
	at, err := w.prepareCheckpoint()
	w.mu.Unlock()
	if flushErr := w.flusher.flush(at); flushErr != nil {
		return flushErr
	}
	return err
}

// backgroundFlush is called once per flush interval while the log keeps changing.
func (w *logWriter) backgroundFlush() {
	w.queued.Store(false)
	err := w.flushAndCheckpoint()
	if w.contents.checkOpen() != nil {
		return
	}
	retry := isRetriableWrite(err)
	switch {
	case retry && !w.flushDeferred:
		w.files.logger().Warn("cannot flush log, the disk may be full; will retry", zap.Error(err))
	case err != nil && !retry && w.contents.checkWritable() != nil:
		w.files.logger().Error("flush failed; the log rejects writes until it is recovered", zap.Error(err))
	case err == nil && w.flushDeferred:
		w.files.logger().Info("flush succeeded after earlier failures")
	}
	w.flushDeferred = retry
	if retry {
		w.markModified()
	}
}
