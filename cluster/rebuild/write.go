package rebuild

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/checkpoint"
	"kagami/cluster/membership"
	"kagami/internal/config"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// A rebuilt directory contains the plan as a text file, whose name shows the rebuild's progress.
const (
	copyingFile = "rebuild-copying.txt" // Write has not finished
	pendingFile = "rebuild-pending.txt" // the node has not completed its first start
	reportFile  = "rebuild-report.txt"
)

// The lost nodes may have issued leader epochs and producer IDs that no survivor has seen, so the
// rebuilt cluster skips ahead by these amounts.
const (
	epochsSkipped      = 1000
	producerIDsSkipped = 1 << 28
)

const (
	appendBytes      = 1 << 20
	recordsPerChange = 1000
	quarantineDir    = "quarantine"
)

// Pending reports whether dir was rebuilt and [Finish] has not been called. It returns an error if
// the rebuild was interrupted.
func Pending(dir string) (bool, error) {
	if exists(filepath.Join(dir, copyingFile)) {
		return false, fmt.Errorf("the rebuild of %s is incomplete: run kagami cluster rebuild again", dir)
	}
	return exists(filepath.Join(dir, pendingFile)), nil
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func rename(dir, from, to string) error {
	return errors.Join(os.Rename(filepath.Join(dir, from), filepath.Join(dir, to)), persistence.OSFS{}.SyncDir(dir))
}

// Write creates the rebuilt data directory in dir, which must be empty or contain an interrupted
// rebuild. The argument by is recorded in the metadata log as the requester.
func (p *Plan) Write(ctx context.Context, dir string, by messages.Requester, now time.Time) error {
	if err := p.clearTarget(dir); err != nil {
		return err
	}
	report := fmt.Appendf(nil, "Rebuilt at %s by %s on %s\n%s", timefmt.Time(now), by.Principal, by.Host, p)
	if err := persistence.ReplaceFile(persistence.OSFS{}, filepath.Join(dir, copyingFile), report); err != nil {
		return err
	}
	logs, err := persistence.Open(ctx, dir, persistence.Options{
		ClusterID: membership.RebuiltClusterID(p.image().ClusterID()),
		NodeID:    p.Node,
	})
	if err != nil {
		return err
	}
	if err := errors.Join(p.writeLogs(ctx, logs, by, now.UnixMilli()), p.copyQuarantine(dir),
		logs.Close()); err != nil {
		return err
	}
	return rename(dir, copyingFile, pendingFile)
}

// clearTarget makes sure that dir exists and is empty, by deleting the files of an interrupted
// rebuild. It fails if dir has any other contents.
func (p *Plan) clearTarget(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	entries, err := os.ReadDir(dir)
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool {
		return slices.Contains([]string{"lost+found", copyingFile, copyingFile + ".tmp"}, e.Name())
	})
	if err != nil || len(entries) == 0 {
		return err
	}
	isSource := slices.ContainsFunc(p.survivors, func(s *survivor) bool {
		return persistence.OSFS{}.SameFile(dir, s.dir) || persistence.OSFS{}.SameFile(dir, s.dir+"/..")
	})
	if isSource || !exists(filepath.Join(dir, copyingFile)) {
		return fmt.Errorf("%s is not empty: choose a new directory for the rebuilt node", dir)
	}
	if err := persistence.CheckStopped(dir); err != nil {
		return err
	}
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}

func (p *Plan) writeLogs(ctx context.Context, logs *persistence.Manager, by messages.Requester, nowMillis int64) error {
	img := p.image()
	var records []metadata.Record
	var checkpoints []checkpoint.Record
	// Skip past the producer IDs that the lost nodes may have issued. If the metadata shows that
	// none was ever issued, no record is needed: the controller then starts at a random ID.
	if next := img.NextProducerID(); next > 0 {
		r := wire.NewPtrProducerIdsRecord()
		r.BrokerID = int32(p.Node)
		r.NextProducerID = next + producerIDsSkipped
		records = append(records, r)
	}
	for _, c := range p.partitions {
		t := img.TopicByID(c.Key.TopicID)
		v := config.TopicValues(t.Configs, config.BrokerMap(img.BrokerConfig(p.Node), nil))
		log, err := c.copyTo(ctx, logs, persistence.Config{
			SegmentBytes:  v.Int(config.SegmentBytes),
			SegmentMillis: v.Int64(config.SegmentMs),
		})
		if err != nil {
			return fmt.Errorf("copy %s: %w", c.TopicPartition, err)
		}
		old := t.Partitions[c.Key.Partition]
		only := []messages.NodeID{p.Node}
		epoch := max(old.LeaderEpoch, c.newest.State.Epoch, log.LatestEpoch())
		epoch += min(epochsSkipped, math.MaxInt32-epoch)
		records = append(records, metadata.PartitionRecord(t.ID, c.Key.Partition, metadata.Partition{
			Leader: p.Node, LeaderEpoch: epoch, PartitionEpoch: old.PartitionEpoch + 1, Replicas: only, ISR: only,
		}))
		checkpoints = append(checkpoints, c.checkpoint(log, p.Node, epoch))
	}
	for _, m := range img.Mirrors() {
		id := img.Offset() + 2 + int64(len(records)) // the controller's claim comes first
		e := messages.AuditEvent{Mirror: m.Name, ID: id, AtMillis: nowMillis, By: by, Action: messages.ActionRebuild}
		records = append(records, metadata.EncodeEvent(e).Record())
	}
	log, err := p.writeMetadata(ctx, logs, metadata.Change{Records: records, Requester: by}, nowMillis)
	if err != nil {
		return fmt.Errorf("write the metadata: %w", err)
	}
	file, err := checkpoint.Open(persistence.OSFS{}, logs.Dir(), zap.NewNop())
	if err != nil {
		return err
	}
	return errors.Join(file.Put(true, append(checkpoints, p.metadata.checkpoint(log, p.Node, log.LatestEpoch()))...),
		file.Close())
}

// writeMetadata copies the metadata log, makes the rebuilt node the controller and appends change.
func (p *Plan) writeMetadata(
	ctx context.Context, logs *persistence.Manager, change metadata.Change, nowMillis int64,
) (persistence.Log, error) {
	log, err := p.metadata.copyTo(ctx, logs, persistence.Config{})
	if err == nil && log.LogStart() > 0 {
		err = metadata.WriteSnapshot(persistence.OSFS{}, filepath.Join(logs.Dir(), p.metadata.TopicPartition.String()),
			p.metadata.best.snapshot, nowMillis)
	}
	if err != nil {
		return nil, err
	}
	claim := wire.NewPtrControllerClaimRecord()
	claim.NodeID = int32(p.Node)
	claim.Epoch = max(p.image().ControllerEpoch(), log.LatestEpoch()) + 1
	for records := range slices.Chunk(append([]metadata.Record{claim}, change.Records...), recordsPerChange) {
		b, err := metadata.EncodeChange(metadata.Change{
			Records:   records,
			Requester: change.Requester,
			Claim:     claim.Epoch,
		}, nowMillis)
		if err != nil {
			return nil, err
		}
		batch.SetOffsetAndEpoch(b, log.End(), claim.Epoch)
		if _, err := log.Append(b, persistence.AppendOptions{}); err != nil {
			return nil, err
		}
	}
	return log, log.Flush()
}

// checkpoint returns the checkpoint with which the rebuilt node opens the copied log, as its leader
// at the given epoch.
func (c choice) checkpoint(log persistence.Log, leader messages.NodeID, epoch int32) checkpoint.Record {
	s := c.newest.State
	s.Node = leader
	s.Epoch = epoch
	s.LogStart = log.LogStart()
	s.LogEnd = log.End()
	s.ModeOffset = min(s.ModeOffset, log.End())
	return checkpoint.Record{Key: c.Key, State: s, Truncations: c.newest.Truncations}
}

// copyTo appends the chosen batches to a new log, which rebuilds its indexes and producer state.
// The log stays open until logs is closed.
func (c choice) copyTo(
	ctx context.Context, logs *persistence.Manager, cfg persistence.Config,
) (persistence.Log, error) {
	log, err := logs.Create(ctx, c.Info, cfg)
	for _, part := range c.parts() {
		if err == nil && part.bytes > 0 {
			err = part.appendTo(ctx, log)
		}
	}
	if err == nil && log.End() == 0 && c.best.start > 0 {
		_, err = log.RestartAt(c.best.start)
	}
	if err != nil {
		return nil, err
	}
	// Raise the log start to the highest one known, so that records that another replica had
	// already deleted do not reappear.
	if c.Key.TopicID != messages.MetadataTopicID {
		err = log.RaiseLogStart(min(max(c.start(), c.newest.State.LogStart), log.End()))
	}
	return log, errors.Join(err, log.Flush())
}

func (c *logCopy) appendTo(ctx context.Context, log persistence.Log) (err error) {
	var pending []byte
	damage := c.log.Scan(c.start, func(h batch.Header, b []byte) bool {
		if start := min(c.start, h.BaseOffset); pending == nil && log.End() == 0 && start > 0 {
			_, err = log.RestartAt(start)
		}
		last := h.LastOffset()+1 >= c.end
		if pending = append(pending, b...); err == nil && (last || len(pending) >= appendBytes) {
			_, err = log.Append(pending, persistence.AppendOptions{})
			pending = pending[:0]
			err = errors.Join(err, context.Cause(ctx))
		}
		return err == nil && !last
	})
	if err == nil && log.End() != c.end {
		err = errors.Join(fmt.Errorf("%s has changed since it was verified", c.log.Dir), damage)
	}
	return err
}

// copyQuarantine copies each quarantine entry (a set of records that mirroring removed) from the
// first survivor that has it. An entry whose manifest is missing on every survivor is copied too,
// and the rebuilt node reports it as damaged.
func (p *Plan) copyQuarantine(dir string) error {
	root := filepath.Join(dir, quarantineDir)
	if err := os.MkdirAll(root, 0o700); err != nil {
		return err
	}
	for _, pattern := range []string{"/*/manifest.json", "/*/*.log"} {
		for _, s := range p.survivors {
			files, _ := fs.Glob(os.DirFS(s.dir), quarantineDir+pattern) // only a malformed pattern fails
			for _, file := range files {
				if entry := filepath.Dir(file); !exists(filepath.Join(dir, entry)) {
					if err := os.CopyFS(filepath.Join(dir, entry), os.DirFS(filepath.Join(s.dir, entry))); err != nil {
						return fmt.Errorf("copy the quarantine of %s: %w", s.dir, err)
					}
				}
			}
		}
	}
	return filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, persistence.OSFS{}.SyncDir(path)) // SyncDir also syncs files
	})
}
