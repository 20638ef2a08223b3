package metadata

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"kagami/messages/batch"
	"kagami/persistence"
)

// Step is one batch of the metadata log together with its effect. Audit tools use it to replay a
// log without a [Store].
type Step struct {
	Change
	Delta Delta
	// Stale means that the batch came from a controller that had already been replaced, so its
	// records were ignored.
	Stale bool
}

// Replay applies b, one batch of the metadata log, to the image as a [Store] would, without
// modifying i. For a control batch or an already applied batch, it returns a Step without records.
func (i *Image) Replay(b []byte) (Step, error) {
	h, err := batch.ParseHeader(b)
	if err == nil {
		err = batch.CheckCRC(b)
	}
	if err != nil {
		return Step{}, fmt.Errorf("replay metadata batch: %w", err)
	}
	bld := newBuilder(i)
	if h.LastOffset() <= i.Offset() {
		return Step{Delta: bld.finish(i.Offset())}, nil
	}
	if h.IsControl() {
		return Step{Delta: bld.finish(h.LastOffset())}, nil
	}
	raw, err := readRecords(h, b)
	if err != nil {
		return Step{}, err
	}
	var s Step
	if s.Change, err = decodeChange(raw); err != nil {
		return Step{}, fmt.Errorf("replay metadata batch at offset %d: %w", h.BaseOffset, err)
	}
	s.Stale = batchControllerEpoch(raw, s.Records) < i.ControllerEpoch()
	if !s.Stale {
		for n, r := range s.Records {
			if err := bld.apply(h.BaseOffset+int64(n), r); err != nil {
				return Step{}, fmt.Errorf("replay metadata batch at offset %d: %w", h.BaseOffset, err)
			}
		}
	}
	s.Delta = bld.finish(h.LastOffset())
	return s, nil
}

// ImageBefore returns the image from which to replay a log that starts at logStart. That is the
// empty image if logStart is 0, and otherwise the oldest valid snapshot in dir that ends at or
// after logStart. If there is none, the error wraps persistence.ErrCorrupt.
func ImageBefore(fsys persistence.FS, dir string, logStart int64) (*Image, error) {
	if logStart <= 0 {
		return EmptyImage(), nil
	}
	names, err := listSnapshots(fsys, dir)
	if err != nil {
		return nil, err
	}
	var errs []error
	for _, name := range slices.Backward(names) {
		img, err := readSnapshotFile(fsys, filepath.Join(dir, name))
		if err == nil && img.Offset()+1 >= logStart {
			return img, nil
		}
		errs = append(errs, err)
	}
	return nil, fmt.Errorf("%w: the metadata log in %s starts at offset %d and no valid snapshot covers the "+
		"earlier records: %w",
		persistence.ErrCorrupt, dir, logStart, errors.Join(errs...))
}
