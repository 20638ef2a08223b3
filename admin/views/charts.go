package views

import (
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"slices"
	"sync"
	"time"

	"kagami/messages"
)

const (
	// chartSpan is how long samples are kept.
	chartSpan = 24 * time.Hour
	// chartPoints is about the most points that a chart has. Older samples are merged as far as a chart that
	// reaches back to them would merge them anyway, which leaves about 1,400 points of 48 bytes for each mirror.
	chartPoints = 240
	// A sample costs about a microsecond for each partition, so the interval grows with their number.
	sampleIntervalMin          = 10 * time.Second
	sampleIntervalMax          = time.Minute
	sampleIntervalPerPartition = 600 * time.Microsecond
	// sampleSpacing is the least time between two samples, however many browsers ask for the overview.
	sampleSpacing = time.Second
)

// point holds the highest values that were measured from FromMillis to TimeMillis, or -1 for a value that was never
// known. If the previous point ends before FromMillis, this node took no samples in between.
type point struct {
	FromMillis int64 `json:"fromMs"`
	TimeMillis int64 `json:"timeMs"`
	RPOMillis  int64 `json:"rpoMs"`
	Lag        int64 `json:"lag"`
	Throughput int64 `json:"throughput"` // mirrored bytes per second
	// Writes is the number of offsets per second that clients append to the topics of a failover.
	Writes float64 `json:"writes"`
}

// coarsen merges, in place, the points that fall into the same interval. spanAt returns the span in milliseconds of
// the chart that a point must still be fit for. Intervals are powers of two, so that they do not shift as time passes.
func coarsen(points []point, spanAt func(point) int64) []point {
	out := points[:0]
	for _, p := range points {
		shift := bits.Len64(uint64(max(0, spanAt(p)) / chartPoints))
		if len(out) == 0 || out[len(out)-1].TimeMillis>>shift != p.TimeMillis>>shift {
			out = append(out, p)
			continue
		}
		last := &out[len(out)-1]
		*last = point{
			last.FromMillis, p.TimeMillis, max(last.RPOMillis, p.RPOMillis), max(last.Lag, p.Lag),
			max(last.Throughput, p.Throughput), max(last.Writes, p.Writes),
		}
	}
	return out
}

// counters are the totals of a mirror's latest sample, from which the next one computes its rates.
type counters struct{ timeMillis, bytes, written int64 }

// charts holds the history of each mirror by name, oldest point first.
type charts struct {
	mu       sync.Mutex
	points   map[string][]point
	previous map[string]counters // not saved, so that a restart leaves a gap
}

// rate returns a counter's growth per second. It is -1 if a reading is unknown or the counter has dropped, as
// the mirrored bytes do when a partition changes its leader.
func rate(before, now, millis int64) float64 {
	if before < 0 || now < before {
		return -1
	}
	return float64(now-before) * 1000 / float64(millis)
}

// record adds a sample of all mirrors, and forgets the others. interval is the usual time between samples.
func (c *charts) record(now int64, mirrors []mirrorRow, interval time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	points := map[string][]point{}
	previous := map[string]counters{}
	for _, m := range mirrors {
		before, sampled := c.previous[m.Name]
		points[m.Name] = c.points[m.Name]
		previous[m.Name] = before
		elapsed := now - before.timeMillis
		// A slow overview can finish after a later one. A larger step back is a change of the clock.
		if sampled && elapsed < sampleSpacing.Milliseconds() && elapsed > -sampleIntervalMin.Milliseconds() {
			continue
		}
		p := point{now, now, m.RPOMillis, m.Lag, -1, -1}
		totals := counters{now, m.Bytes, -1}
		if m.Failover != nil {
			totals.written = m.Failover.Written
		}
		if sampled && elapsed > 0 && elapsed <= 3*interval.Milliseconds() {
			p.FromMillis = before.timeMillis
			p.Throughput = int64(rate(before.bytes, totals.bytes, elapsed))
			p.Writes = rate(before.written, totals.written, elapsed)
		}
		kept := slices.DeleteFunc(points[m.Name], func(p point) bool {
			return p.TimeMillis >= now || p.TimeMillis < now-chartSpan.Milliseconds()
		})
		points[m.Name] = append(coarsen(kept, func(p point) int64 { return now - p.TimeMillis }), p)
		previous[m.Name] = totals
	}
	c.points = points
	c.previous = previous
}

// since returns a mirror's points from a time on, merged for one chart. The latest sample stays separate, because the
// page shows it as the current value.
func (c *charts) since(mirror string, from int64) []point {
	c.mu.Lock()
	defer c.mu.Unlock()
	points := slices.DeleteFunc(slices.Clone(c.points[mirror]), func(p point) bool { return p.TimeMillis < from })
	if len(points) == 0 {
		return nil
	}
	latest := points[len(points)-1]
	span := latest.TimeMillis - points[0].TimeMillis
	return append(coarsen(points[:len(points)-1], func(point) int64 { return span }), latest)
}

// SampleInterval returns how long to wait between two calls of [Console.Sample].
func (c *Console) SampleInterval() time.Duration {
	partitions := 0
	for _, t := range c.cfg.Metadata.Image().Topics() {
		if t.Mirror != "" {
			partitions += len(t.Partitions)
		}
	}
	return min(max(sampleIntervalMin, time.Duration(partitions)*sampleIntervalPerPartition), sampleIntervalMax)
}

// Sample adds the current state of every mirror to its charts, and returns the number of mirrors. The overview does the
// same, so the charts are finer while a browser shows them.
func (c *Console) Sample(ctx context.Context) int {
	image := c.cfg.Metadata.Image()
	if len(image.Mirrors()) == 0 {
		c.charts.record(0, nil, 0)
		return 0
	}
	rows, _ := c.sampleMirrors(ctx, image)
	return len(rows)
}

// SaveCharts writes the charts as gzipped JSON, whose checksum reveals damage.
func (c *Console) SaveCharts(w io.Writer) error {
	c.charts.mu.Lock()
	encoded, err := json.Marshal(c.charts.points)
	c.charts.mu.Unlock()
	if err != nil {
		return err
	}
	zipper, _ := gzip.NewWriterLevel(w, gzip.BestSpeed) // the level is valid
	_, err = zipper.Write(encoded)
	return errors.Join(err, zipper.Close())
}

// LoadCharts restores what [Console.SaveCharts] wrote. After an error the charts are unchanged.
func (c *Console) LoadCharts(r io.Reader) error {
	unzipper, err := gzip.NewReader(r)
	if err != nil {
		return err
	}
	encoded, err := io.ReadAll(unzipper)
	if err != nil {
		return err
	}
	points := map[string][]point{}
	if err := json.Unmarshal(encoded, &points); err != nil {
		return err
	}
	c.charts.mu.Lock()
	defer c.charts.mu.Unlock()
	c.charts.points = points
	return nil
}

// parseRange parses the URL parameter "range", a duration such as "6h". It returns 0 if there is none.
func parseRange(text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	span, err := time.ParseDuration(text)
	if err != nil || span <= 0 || span > chartSpan {
		return 0, fmt.Errorf("%w: range=%q is not a duration of up to 24h", messages.ErrInvalidRequest, text)
	}
	return span, nil
}
