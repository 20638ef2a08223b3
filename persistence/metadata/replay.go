package metadata

import (
	"context"
	"fmt"
	"math"
	"strconv"

	"go.uber.org/zap"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence"
)

// readBytes is the size limit of one log read.
const readBytes = 1 << 20

// load builds the initial image from the newest valid snapshot and the log after it.
func (s *Store) load(ctx context.Context) error {
	log := s.opts.Source.Log()
	if err := s.removePartialSnapshots(); err != nil {
		return err
	}
	img, err := s.loadSnapshot()
	if err != nil {
		return err
	}
	switch start, end := log.LogStart(), log.End(); {
	case img.Offset()+1 < start:
		return fmt.Errorf("%w: the metadata log starts at offset %d, but the newest valid snapshot ends at %d",
			persistence.ErrCorrupt, start, img.Offset()+1)
	case img.Offset()+1 > end:
		return fmt.Errorf("%w: the metadata log ends at offset %d, before the snapshot at %d; "+
			"the directory mixes files from different points in time",
			persistence.ErrCorrupt, end, img.Offset()+1)
	}
	s.image.Store(img)
	s.applied = img.Offset()
	if err := s.catchUp(ctx); err != nil {
		return err
	}
	left, err := s.hasOutdatedSecrets()
	if left {
		s.snap.requestPurge(s.Image().Offset() + 1)
	}
	return err
}

// run follows the log until the store is closed or the log can't be applied.
func (s *Store) run(ctx context.Context) {
	defer close(s.done)
	defer s.snap.wait()
	for {
		select {
		case <-ctx.Done():
			s.fail(context.Cause(ctx))
			return
		case <-s.wake:
		}
		s.sendInitial()
		if err := s.catchUp(ctx); err != nil {
			s.fail(err)
			if ctx.Err() == nil {
				s.log.Error("cannot apply the metadata log; metadata on this node no longer updates",
					zap.Error(err))
				s.opts.Failed(err)
			}
			return
		}
		s.snapshotIfDue(ctx)
	}
}

// catchUp applies the log up to the high watermark.
func (s *Store) catchUp(ctx context.Context) error {
	for {
		if more, err := s.applyNextChunk(ctx); err != nil || !more {
			return err
		}
	}
}

// applyNextChunk reads and applies the next chunk of the log. more is false at the high watermark.
func (s *Store) applyNextChunk(ctx context.Context) (more bool, err error) {
	if ctx.Err() != nil {
		return false, context.Cause(ctx)
	}
	upTo := s.opts.Source.State().HighWatermark
	from := s.Image().Offset() + 1
	if from >= upTo {
		return false, nil
	}
	if start := s.opts.Source.Log().LogStart(); start > from {
		return true, s.skipToSnapshot(ctx, start)
	}
	b, err := persistence.ReadBatches(s.opts.Source.Log(), from, readBytes, upTo)
	if err != nil {
		return false, fmt.Errorf("read metadata log at offset %d: %w", from, err)
	}
	if len(b) == 0 {
		return false, nil
	}
	for len(b) > 0 {
		h, err := batch.ParseHeader(b)
		if err != nil {
			return false, fmt.Errorf("read metadata log: %w", err)
		}
		if err := batch.CheckCRC(b); err != nil {
			return false, fmt.Errorf("read metadata log: %w", err)
		}
		if err := s.applyBatch(h, b[:h.Size()]); err != nil {
			return false, fmt.Errorf("apply metadata batch at offset %d: %w", h.BaseOffset, err)
		}
		b = b[h.Size():]
	}
	return true, nil
}

// skipToSnapshot obtains and loads a peer's snapshot when the log no longer has the next records to
// apply. start is the log start offset. Subscribers receive all skipped changes as one delta.
func (s *Store) skipToSnapshot(ctx context.Context, start int64) error {
	old := s.Image()
	missed := fmt.Errorf("%w: it starts at offset %d, the image is at %d", ErrMissed, start, old.Offset())
	if s.opts.Missed == nil {
		return missed
	}
	s.log.Warn("metadata records that this node has not applied are no longer in the log; "+
		"loading a snapshot from another node", zap.Error(missed))
	if err := s.opts.Missed(ctx); err != nil {
		return fmt.Errorf("%w: %w", missed, err)
	}
	img, err := s.loadSnapshot()
	if err != nil {
		return fmt.Errorf("%w: %w", missed, err)
	}
	if img.Offset() <= old.Offset() || img.ClusterID() != old.ClusterID() {
		return fmt.Errorf("%w: the newest snapshot ends at %d and belongs to cluster %s",
			missed, img.Offset(), img.ClusterID())
	}
	s.mu.Lock()
	s.skippedFrom, s.skippedTo = old.Offset(), img.Offset()
	s.mu.Unlock()
	s.snap.wait()
	s.snap.records = 0
	s.snap.bytes = 0
	// The records that the snapshot replaced may have changed the key that encrypts secrets. So
	// schedule the deletion of old segments and snapshots, which may hold secrets under an old key.
	s.snap.requestPurge(img.Offset() + 1)
	s.publish(fullDelta(old, img))
	return nil
}

// wasSkipped reports whether the store jumped over the record at offset by loading a peer's
// snapshot.
func (s *Store) wasSkipped(offset int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return offset > s.skippedFrom && offset <= s.skippedTo
}

// fullDelta returns a delta that marks everything in either image as changed.
func fullDelta(old, img *Image) Delta {
	d := Delta{
		Old: old, New: img, Topics: make(map[string]struct{}), Mirrors: make(map[string]struct{}),
		Brokers: true, Groups: true, Quotas: true, ClientMetrics: true, ACLs: true, Targets: true, Secrets: true,
	}
	for _, i := range []*Image{old, img} {
		for _, t := range i.sorted {
			d.Topics[t.Name] = struct{}{}
		}
		for _, m := range i.mirrors {
			d.Mirrors[m.Name] = struct{}{}
		}
	}
	return d
}

// applyBatch applies one batch and notifies the subscribers. Control batches and batches from a
// fenced controller only advance the offset.
func (s *Store) applyBatch(h batch.Header, b []byte) error {
	old := s.Image()
	if h.LastOffset() <= old.Offset() {
		return nil // the image already includes this batch
	}
	if h.BaseOffset <= old.Offset() {
		return fmt.Errorf("%w: image at offset %d ends inside it", ErrBadRecord, old.Offset())
	}
	var records []Record
	if !h.IsControl() {
		raw, err := readRecords(h, b)
		if err != nil {
			return err
		}
		if records, err = decodeRecords(raw); err != nil {
			return err
		}
		if claim := batchControllerEpoch(raw, records); claim < old.ControllerEpoch() {
			s.recordStaleBatch(h.LastOffset())
			s.log.Warn("ignoring metadata batch from a fenced controller",
				zap.Int64(messages.FieldOffset, h.BaseOffset),
				zap.Int32("batch_controller_epoch", claim), zap.Int32("controller_epoch", old.ControllerEpoch()))
			records = nil
		}
	}
	bld := newBuilder(old)
	for n, r := range records {
		if err := bld.apply(h.BaseOffset+int64(n), r); err != nil {
			return err
		}
	}
	s.snap.records += int64(h.Records)
	s.snap.bytes += int64(h.Size())
	s.snap.epoch = h.LeaderEpoch
	delta := bld.finish(h.LastOffset())
	if delta.Rekeyed {
		s.snap.requestPurge(h.LastOffset() + 1)
	}
	s.publish(delta)
	return nil
}

func decodeRecords(raw []batch.Record) ([]Record, error) {
	out := make([]Record, len(raw))
	for i, r := range raw {
		rec, err := readFrame(r.Value)
		if err != nil {
			return nil, err
		}
		out[i] = rec
	}
	return out, nil
}

// batchControllerEpoch returns the controller epoch under which a batch was written, or MaxInt32
// if the batch does not record one. A ControllerClaimRecord for epoch N counts as written under
// N-1. If two nodes claim the same epoch, the second claim is therefore ignored as stale.
func batchControllerEpoch(raw []batch.Record, records []Record) int32 {
	for _, r := range records {
		if c, ok := r.(*wire.ControllerClaimRecord); ok {
			return c.Epoch - 1
		}
	}
	if len(raw) > 0 {
		for _, h := range raw[0].Headers {
			if h.Key != HeaderClaim {
				continue
			}
			if n, err := strconv.ParseInt(string(h.Value), 10, 32); err == nil {
				return int32(n)
			}
		}
	}
	return math.MaxInt32
}

// publish stores the new image, calls the subscribers and then wakes the waiters. This order
// guarantees that every subscriber has seen a change when WaitFor returns.
func (s *Store) publish(d Delta) {
	s.image.Store(d.New)
	s.mu.Lock()
	subs := s.subs
	s.mu.Unlock()
	for _, sub := range subs {
		switch {
		case !sub.initialized:
			// Send a new subscriber the complete metadata, which already includes this change.
			sub.sendInitial(d.New)
		case !sub.canceled.Load():
			sub.f(d)
		}
	}
	s.mu.Lock()
	s.applied = d.New.Offset()
	close(s.changed)
	s.changed = make(chan struct{})
	s.mu.Unlock()
}

// sendInitial sends the current image to new subscribers.
func (s *Store) sendInitial() {
	s.mu.Lock()
	subs := s.subs
	s.mu.Unlock()
	img := s.Image()
	for _, sub := range subs {
		if !sub.initialized {
			sub.sendInitial(img)
		}
	}
}

// sendInitial sends img as a delta from the empty image.
func (sub *subscription) sendInitial(img *Image) {
	sub.initialized = true
	if sub.canceled.Load() {
		return
	}
	sub.f(fullDelta(EmptyImage(), img))
}

func (s *Store) fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed == nil {
		s.failed = err
	}
	close(s.changed)
	s.changed = make(chan struct{})
}

// recordStaleBatch records that the batch ending at offset came from a fenced controller and was
// ignored, so that a waiting Append can return ErrStale. Append removes only the entries for this
// node's batches, so the set is cleared at 1024 entries to keep it from growing forever.
func (s *Store) recordStaleBatch(offset int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	const keep = 1024
	if len(s.stale) >= keep {
		clear(s.stale)
	}
	s.stale[offset] = struct{}{}
}

func (s *Store) takeStaleBatch(offset int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, ok := s.stale[offset]
	delete(s.stale, offset)
	return ok
}
