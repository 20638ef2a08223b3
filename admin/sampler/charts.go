package sampler

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"time"

	"go.uber.org/zap"

	"kagami/admin/views"
	"kagami/internal/clock"
	"kagami/persistence"
)

// The charts are saved every minute, or less often with more than 60 mirrors, and when the node stops.
const (
	saveIntervalMin       = time.Minute
	saveIntervalPerMirror = time.Second
)

// Charts keeps the console's charts going while no browser shows them, and across restarts. All fields are required.
type Charts struct {
	Console *views.Console
	File    string
	Clock   clock.Clock
	Log     *zap.Logger
}

// Load restores the saved charts. It logs and ignores a damaged file.
func (c Charts) Load() {
	saved, err := os.ReadFile(c.File)
	if err == nil {
		err = c.Console.LoadCharts(bytes.NewReader(saved))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.Log.Warn("cannot read the console's charts; they begin again", zap.String("file", c.File), zap.Error(err))
	}
}

// Run takes samples and saves the charts until ctx ends.
func (c Charts) Run(ctx context.Context) {
	savedAt := c.Clock.Now()
	failing := false
	for last := false; !last; {
		if last = c.Clock.Sleep(ctx, c.Console.SampleInterval()) != nil; !last {
			mirrors := c.Console.Sample(ctx)
			if mirrors == 0 ||
				c.Clock.Now().Sub(savedAt) < max(saveIntervalMin, time.Duration(mirrors)*saveIntervalPerMirror) {
				continue
			}
		}
		var encoded bytes.Buffer
		err := c.Console.SaveCharts(&encoded)
		if err == nil {
			err = persistence.ReplaceFile(persistence.OSFS{}, c.File, encoded.Bytes())
		}
		if err != nil && !failing {
			c.Log.Warn("cannot save the console's charts; a restart will shorten them",
				zap.String("file", c.File), zap.Error(err))
		}
		savedAt = c.Clock.Now()
		failing = err != nil
	}
}
