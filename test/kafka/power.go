package kafka

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// Synced holds the sizes of a broker's log segments at one moment, by path.
type Synced map[string]int64

// segments returns the paths of the segments of all topics, including the internal ones. It leaves out the metadata
// log, because Kafka syncs each write to that.
func (c *Cluster) segments(id int) (paths []string, _ error) {
	all, err := filepath.Glob(filepath.Join(c.LogDir(id), "*", "*.log"))
	for _, path := range all {
		isDeleted := strings.HasSuffix(filepath.Dir(path), "-delete")
		if !isDeleted && !strings.Contains(path, "__cluster_metadata") {
			paths = append(paths, path)
		}
	}
	return paths, err
}

// Sync notes what a running broker has written so far, for [Cluster.LosePower]. The broker pauses meanwhile.
func (c *Cluster) Sync(id int) (_ Synced, err error) {
	if err := c.Process(id).Signal(syscall.SIGSTOP); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.Process(id).Signal(syscall.SIGCONT)) }()
	paths, err := c.segments(id)
	if err != nil {
		return nil, err
	}
	synced := Synced{}
	for _, path := range paths {
		info, err := os.Stat(path)
		if err != nil {
			return nil, fmt.Errorf("measure a segment: %w", err)
		}
		synced[path] = info.Size()
	}
	return synced, nil
}

// LosePower kills a broker, and removes what it has appended since Sync, as a power failure does with unsynced writes.
// That includes group offsets and the states of transactions. The broker must not have truncated a log meanwhile.
func (c *Cluster) LosePower(id int, synced Synced) error {
	if err := c.Kill(id); err != nil {
		return err
	}
	paths, err := c.segments(id)
	for _, path := range paths {
		info, statErr := os.Stat(path)
		if size, existed := synced[path]; !existed {
			err = errors.Join(err, os.Remove(path))
		} else if statErr == nil && info.Size() > size {
			err = errors.Join(err, os.Truncate(path, size))
		}
		err = errors.Join(err, statErr)
	}
	// Without this file, the broker rebuilds the indexes and producer states of all segments.
	return errors.Join(err, os.RemoveAll(filepath.Join(c.LogDir(id), "recovery-point-offset-checkpoint")))
}
