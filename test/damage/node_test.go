//go:build !race

package damage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
)

const (
	dataDir = "/data"
	logDir  = dataDir + "/t-0"
)

var (
	partition = messages.TopicPartition{Topic: "t"}
	key       = messages.PartitionKey{TopicID: messages.TopicID{9}, CreatedAt: 3}
	logConfig = persistence.Config{SegmentBytes: 800, IndexIntervalBytes: 100}
)

// node is a data directory with one log.
type node struct {
	disk       *faultfs.FS
	manager    *persistence.Manager // nil if the data directory could not be opened
	log        persistence.Log
	err        error // why the log could not be opened
	replicated bool
}

// startNode opens the log, or creates it if there is none, as a node does for its partitions.
func startNode(ctx context.Context, disk *faultfs.FS, replicated bool) *node {
	n := &node{disk: disk, replicated: replicated}
	cfg := logConfig
	cfg.Replicated = replicated
	n.manager, n.err = persistence.Open(ctx, dataDir, persistence.Options{
		ClusterID: "c", NodeID: 1, FS: orderedFS{disk}, FlushInterval: -1,
	})
	if n.err != nil {
		return n
	}
	n.log, n.err = n.manager.Open(ctx, partition, cfg)
	if errors.Is(n.err, persistence.ErrNotFound) {
		n.log, n.err = n.manager.Create(ctx, persistence.Info{TopicPartition: partition, Key: key}, cfg)
	}
	if n.err == nil {
		_, n.err = n.log.PlanTruncation(n.log.End()) // a log that was closed cleanly is loaded on its first use
	}
	return n
}

// restart starts the node again after a flush or a clean shutdown, followed by a power loss. A node
// that could not open its log has nothing to flush, and is only killed.
func (n *node) restart(ctx context.Context, clean bool) *node {
	loss := faultfs.LoseNothing
	if n.err == nil {
		_ = n.log.Flush()
		loss = faultfs.LoseUnsynced
	}
	if clean && n.manager != nil {
		_ = n.manager.Close()
	}
	return startNode(ctx, n.disk.Restart(loss, nil), n.replicated)
}

// outcome is an acceptable result of opening a log.
type outcome struct {
	reported bool        // the log could not be opened, or is listed as damaged
	matched  expectation // unset if the log could not be opened
}

// judge returns an error unless the log meets one of the expectations or reports damage clearly.
func (n *node) judge(expected []expectation) (outcome, error) {
	switch {
	case n.err == nil:
	case n.manager == nil &&
		(errors.Is(n.err, persistence.ErrForeignDir) || strings.Contains(n.err.Error(), "meta.properties")):
		return outcome{reported: true}, nil
	case n.replicated:
		return outcome{}, fmt.Errorf("a replicated log does not open for its repair: %w", n.err)
	case !errors.Is(n.err, persistence.ErrCorrupt) || !strings.Contains(n.err.Error(), logDir) ||
		!strings.Contains(n.err.Error(), "restore"):
		return outcome{}, fmt.Errorf("unclear error: %w", n.err)
	default:
		return outcome{reported: true}, nil
	}
	// A node deletes a log that seems to belong to another topic of the same name.
	if got := n.manager.Infos()[0].Key; got.TopicID != key.TopicID ||
		(got.CreatedAt != key.CreatedAt && got.CreatedAt != 0) {
		return outcome{}, fmt.Errorf("wrong topic: %+v", got)
	}
	incomplete := n.replicated && len(n.manager.Damaged()) > 0
	var wrong []error
	for _, e := range expected {
		failures, err := e.check(n.log, incomplete)
		if err != nil {
			wrong = append(wrong, err)
			continue
		}
		if failures > 0 && len(n.manager.Damaged()) == 0 {
			return outcome{}, errors.New("unreported damage: reads fail, but the log is not listed as damaged")
		}
		err = n.scrub()
		if (err != nil && !errors.Is(err, persistence.ErrCorrupt)) || (err == nil && failures > 0) {
			return outcome{}, fmt.Errorf("the scrub disagrees with the readers: it returned %w after %d failed reads",
				err, failures)
		}
		return outcome{reported: incomplete || len(n.manager.Damaged()) > 0, matched: e}, nil
	}
	return outcome{}, errors.Join(wrong...)
}

// judgeIntact is like judge, but accepts no report of damage.
func (n *node) judgeIntact(expected []expectation) (outcome, error) {
	o, err := n.judge(expected)
	if err == nil && o.reported {
		err = fmt.Errorf("false alarm: the log is reported as damaged (error %w)", n.err)
	}
	return o, err
}

func (n *node) scrub() error { return n.manager.Scrub(partition, func(int) error { return nil }) }

func (n *node) readAll() (all []record, err error) {
	for offset := n.log.LogStart(); offset < n.log.End() && err == nil; {
		var records []record
		records, offset, err = readRecords(n.log, offset)
		all = append(all, records...)
	}
	return all, err
}

// read is a persistence.BatchSource.
func (n *node) read(offset int64) ([]byte, error) {
	chunk, err := n.log.Read(max(offset, n.log.LogStart()), 300, n.log.End(), true)
	return chunk.Bytes, err
}

// repairFrom restores the log from a peer, as a replica does. It copies the whole log only if
// mayCopy is set or nothing is left of it.
func (n *node) repairFrom(peer *node, mayCopy bool) error {
	err := n.manager.Repair(partition, peer.read)
	if (mayCopy && errors.Is(err, persistence.ErrDifferentBatches)) || n.log.End() <= peer.log.LogStart() {
		// Its first batch may start below the log start.
		first, _ := peer.log.Read(peer.log.LogStart(), 1, peer.log.End(), true)
		if err = n.manager.Preserve(partition); err == nil {
			_, err = n.log.RestartAt(min(first.FirstOffset, peer.log.LogStart()))
		}
	}
	for err == nil && n.log.End() < peer.log.End() {
		var b []byte
		if b, err = peer.read(n.log.End()); err == nil {
			_, err = n.log.Append(b, persistence.AppendOptions{})
		}
	}
	if err == nil {
		err = errors.Join(n.log.RaiseLogStart(peer.log.LogStart()), n.log.Flush(),
			n.manager.DiscardPreserved(partition))
	}
	if err != nil {
		return fmt.Errorf("the repair failed: %w", err)
	}
	return nil
}

// checkNothingDeleted returns an error if a record that the log must contain was in one of the given
// files, and is no longer in any.
func (n *node) checkNothingDeleted(before files, expected []expectation) (err error) {
	now := listFiles(n.disk, dataDir)
	for _, e := range expected {
		records := e.between(e.start, e.endMin)
		i := slices.IndexFunc(records, func(r record) bool {
			return !now.hold(r) && before.hold(r) && e.isNeeded(r, e.end())
		})
		if i < 0 {
			return nil
		}
		err = fmt.Errorf("the only copy was deleted: offset %d", records[i].offset)
	}
	return err
}

// checkOfflineScan copies the files to dir, and reads them as `kagami cluster rebuild` does. Records are
// compared by value, because the rebuild confirms offsets and epochs against other copies.
func checkOfflineScan(all files, dir string, expected []expectation) error {
	err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir+logDir, 0o700))
	for name, content := range all {
		err = errors.Join(err, os.WriteFile(dir+name, content, 0o600))
	}
	logs, failed := persistence.ListOfflineLogs(dir + dataDir)
	if err = errors.Join(err, failed); err != nil || !logs[0].HasManifest {
		return err
	}
	var values []string
	stopped := logs[0].Scan(logs[0].LogStart, func(h batch.Header, b []byte) bool {
		for r := range batch.Records(b) {
			if !h.IsControl() {
				values = append(values, string(r.Value))
			}
		}
		return true
	})
	for _, e := range expected {
		rest := values
		start := logs[0].LogStart
		skipped := slices.ContainsFunc(e.records, func(r record) bool {
			if len(rest) > 0 && rest[0] == r.value {
				rest = rest[1:]
				return false
			}
			return !r.abort && r.offset >= start && e.isNeeded(r, e.end()) &&
				(len(rest) > 0 || (stopped == nil && r.offset < e.endMin))
		})
		if !skipped && len(rest) == 0 && e.startMin <= start && start <= e.start {
			return nil
		}
	}
	return fmt.Errorf("wrong offline scan from offset %d, which ended with the error %w: %v",
		logs[0].LogStart, stopped, values)
}
