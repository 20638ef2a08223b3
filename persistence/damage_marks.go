package persistence

import (
	"cmp"

	"go.uber.org/zap"
)

// damageMarkSuffix ends the name of an empty file next to a segment in which damage was found. Without it, a
// restarted node would report the log as intact until the scrub reached that segment, which can take days.
// The mark only says which segment to verify, so an outdated one is harmless.
const damageMarkSuffix = ".damaged"

// markDamaged records damage in s, and reports whether it is new.
func (d *logFiles) markDamaged(s *segment) bool {
	if s.damaged.Swap(true) {
		return false
	}
	if err := cmp.Or(createFile(d.fs, d.path(s.base, damageMarkSuffix), nil), d.syncDir()); err != nil {
		d.logger().Warn("cannot record the damage on disk; after a restart, a read or the scrub must find it again",
			zap.Error(err))
	}
	return true
}

func (d *logFiles) markIntact(s *segment) {
	if s.damaged.Swap(false) {
		_ = d.remove(segmentName(s.base, damageMarkSuffix)) // the next load tries again
	}
}

// verifyMarked verifies the segments that have a mark among the file names, and removes the outdated marks. It stops
// at the first segment that is still damaged, because the partition is unavailable until its log is loaded.
func (r *logReader) verifyMarked(names []string) {
	for _, name := range names {
		base, ok := parseSegmentName(name, damageMarkSuffix)
		if !ok {
			continue
		}
		for _, s := range r.contents.segments() {
			if s.base != base {
				continue
			}
			v, err := r.contents.view(s)
			if err == nil {
				err = r.verifySegment(v, func(int) error { return nil })
			}
			if r.reportDamage(s, v.version, err) != nil {
				return
			}
		}
		_ = r.files.remove(name) // the next load tries again
	}
}
