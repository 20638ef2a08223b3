package persistence

import (
	"encoding/json"
	"path/filepath"
	"slices"

	"go.uber.org/zap"
)

// givenUpFile lists the offsets whose loss an operator has accepted. The empty batches that replace them cannot be told
// from those of compaction, and only a scan of the whole log would find them.
const givenUpFile = "given-up.json"

// OffsetRange is the offsets [From, To).
type OffsetRange struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
}

func (l *segmentLog) GivenUp() []OffsetRange { return l.files.givenUpRanges() }

func (d *logFiles) givenUpRanges() []OffsetRange {
	if ranges := d.givenUp.Load(); ranges != nil {
		return *ranges
	}
	return nil
}

func (d *logFiles) loadGivenUp() {
	var ranges []OffsetRange
	b, err := d.fs.ReadFile(filepath.Join(d.dir, givenUpFile))
	if err == nil {
		err = json.Unmarshal(b, &ranges)
	}
	if err != nil {
		d.logger().Warn("cannot read which offsets were given up, so the status may not report them", zap.Error(err))
		return
	}
	d.givenUp.Store(&ranges)
}

// addGivenUp stores ranges durably. It must precede the change that hides their loss.
func (d *logFiles) addGivenUp(added []OffsetRange) error {
	if len(added) == 0 {
		return nil
	}
	ranges := slices.Concat(d.givenUpRanges(), added)
	b, err := json.Marshal(ranges)
	if err != nil {
		return err
	}
	d.givenUp.Store(&ranges)
	return ReplaceFile(d.fs, filepath.Join(d.dir, givenUpFile), b)
}
