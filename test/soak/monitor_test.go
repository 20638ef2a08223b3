//go:build soak

package soak

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"kagami/test/e2e"
)

const (
	sampleInterval = 15 * time.Second
	diskBytesMax   = 25e9
	logBytesMax    = 64 << 20
	// growthSamplesMin is the minimum number of samples for the growth check. With fewer samples, a
	// leak cannot be distinguished from a node that is still warming up.
	growthSamplesMin = int(20 * time.Minute / sampleInterval)
)

// resources lists the metrics that must not grow over time. slack is the growth that is tolerated,
// and a node that exceeds limit ends the run at once.
var resources = [...]struct {
	name, metric       string
	unit, slack, limit float64
}{
	{"RSS MiB", "process_resident_memory_bytes", 1 << 20, 64, 4096},
	{"open files", "process_open_fds", 1, 32, 10_000},
	{"goroutines", "go_goroutines", 1, 50, 100_000},
}

// usage holds the resource usage that the monitor goroutine has sampled.
type usage struct {
	samples  [len(resources)][]float64 // samples of the one node that the test does not kill
	peaks    [len(resources)]float64   // highest sample of any node
	diskPeak int64
}

// monitor samples resource usage and prints a progress line every minute, until the run ends.
func (s *soak) monitor() {
	for tick := 1; s.sleep(time.Until(s.began.Add(time.Duration(tick) * sampleInterval))); tick++ {
		nodes := s.sampleNodes()
		if tick%int(time.Minute/sampleInterval) != 0 {
			continue
		}
		disk := diskUsage(s.dir)
		s.usage.diskPeak = max(s.usage.diskPeak, disk)
		s.print("progress: %.1f GiB compared (%.1f MiB/s); disk %.1f GB%s", s.comparedTotal()/(1<<30),
			s.comparedTotal()/(1<<20)/time.Since(s.began).Seconds(), float64(disk)/1e9, nodes)
		if disk > diskBytesMax {
			s.fail(fmt.Errorf("%s holds %d bytes, which is far more than retention should keep", s.dir, disk))
		}
		if err := rotateLogs(s.dir); err != nil {
			s.print("rotating the logs failed: %v", err)
		}
	}
}

// sampleNodes records the nodes' resource usage and returns it as text for the progress line. A
// node that is down shows zeros.
func (s *soak) sampleNodes() string {
	var values [len(resources)][nodesMax]float64
	for at, id := range s.nodes.IDs() {
		ctx, cancel := context.WithTimeout(s.ctx, 4*time.Second)
		metrics, err := s.nodes.Node(id).Get(ctx, "/metrics")
		cancel()
		if err != nil {
			continue
		}
		for i, r := range resources {
			var value float64
			_, rest, _ := strings.Cut(string(metrics), "\n"+r.metric+" ")
			if _, err := fmt.Sscan(rest, &value); err != nil {
				s.fail(fmt.Errorf("read %s of node %d: %w", r.metric, id, err))
			}
			if value /= r.unit; value > r.limit {
				s.fail(fmt.Errorf("node %d has %.0f %s", id, value, r.name))
			}
			values[i][at] = value
			s.usage.peaks[i] = max(s.usage.peaks[i], value)
			if int64(id) == s.longLived.Load() {
				s.usage.samples[i] = append(s.usage.samples[i], value)
			}
		}
	}
	var text strings.Builder
	for i, r := range resources {
		fmt.Fprintf(&text, "; %s %.0f", r.name, values[i])
	}
	return text.String()
}

// reportUsage prints the resource usage, and returns an error if it grew. The monitor must have stopped.
func (s *soak) reportUsage() (err error) {
	s.print("disk: peak %.1f GB", float64(s.usage.diskPeak)/1e9)
	for i, r := range resources {
		samples := s.usage.samples[i]
		if len(samples) < growthSamplesMin {
			s.print("%s: peak %.0f; the run was too short to judge growth", r.name, s.usage.peaks[i])
			continue
		}
		early, late, flat := growth(samples, r.slack)
		s.print("%s: peak %.0f; median of the long-lived node %.0f early and %.0f late (%d samples)",
			r.name, s.usage.peaks[i], early, late, len(samples))
		if !flat {
			err = errors.Join(err, fmt.Errorf("%s grew from %.0f to %.0f", r.name, early, late))
		}
	}
	return err
}

// diskUsage returns the size of the files below dir, without Kafka's index files, which are sparse, and
// without the file that fills a disk. It ignores files that disappear meanwhile.
func diskUsage(dir string) (bytes int64) {
	filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !strings.HasSuffix(path, "index") && entry.Name() != e2e.BallastFile {
			if info, err := entry.Info(); err == nil {
				bytes += info.Size()
			}
		}
		return nil
	})
	return bytes
}

// rotateLogs moves the content of each large process log to a file with the suffix ".1". It truncates
// the log in place, because the process keeps it open.
func rotateLogs(dir string) error {
	logs, err := filepath.Glob(filepath.Join(dir, "*", "*.log"))
	for _, log := range logs {
		if info, statErr := os.Stat(log); statErr == nil && info.Size() > logBytesMax {
			content, readErr := os.ReadFile(log)
			err = errors.Join(err, readErr, os.Truncate(log, 0), os.WriteFile(log+".1", content, 0o644))
		}
	}
	return err
}
