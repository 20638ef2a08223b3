package partition

// This file persists each mirror partition's messages.Progress: the source's last known end offset,
// and when the partition was last caught up.
//
// Each record in __mirror_state includes the progress. Writing a record for every update would
// bloat that topic, whose old records are kept for audit. So each node also keeps a table of every
// mirror partition's latest progress, merges the other nodes' tables into it and saves it to a
// file. A new leader uses the record or the table entry, whichever is newer.

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

const (
	// progressFormat is the header of an encoded ProgressTable. Big-endian progressRow values
	// follow it, and then a CRC-32 of all preceding bytes.
	progressFormat = "kagami-progress-9\n"
	// The rows of previousProgressFormat end before Progress.Replacement.
	previousProgressFormat = "kagami-progress-8\n"
	// The progress table is saved every second. A table with more than 1,000 rows is saved less
	// often, so that at most 1,000 rows are written per second.
	progressIntervalMin    = time.Second
	progressIntervalPerRow = time.Millisecond
	// progressPartRows is the usual limit on the rows that nodes exchange in one bus message, which then has about 4
	// MiB.
	progressPartRows = 20_000
)

// ProgressTable records how far each mirror partition has been copied, as last known. A table must
// not be modified once it is stored in the Manager.
type ProgressTable map[messages.PartitionKey]messages.Progress

type progressRow struct {
	Key      messages.PartitionKey
	Progress messages.Progress
}

func (t ProgressTable) putIfNewer(key messages.PartitionKey, p messages.Progress) {
	if p.Version > t[key].Version {
		t[key] = p
	}
}

// Encode returns the table in the format used on disk and between nodes.
func (t ProgressTable) Encode() ([]byte, error) {
	rows := make([]progressRow, 0, len(t))
	for key, p := range t {
		rows = append(rows, progressRow{key, p})
	}
	b, err := binary.Append([]byte(progressFormat), binary.BigEndian, rows)
	return binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b)), err
}

// Merge adds an encoded table, keeping the newer value for each partition.
func (t ProgressTable) Merge(encoded []byte) error {
	var body []byte
	var ok bool
	n := len(encoded) - crc32.Size
	if n > 0 && crc32.ChecksumIEEE(encoded[:n]) == binary.BigEndian.Uint32(encoded[n:]) {
		body, ok = bytes.CutPrefix(encoded[:n], []byte(progressFormat))
	}

	size := binary.Size(progressRow{})
	var padding []byte
	if !ok {
		body, ok = bytes.CutPrefix(body, []byte(previousProgressFormat))
		padding = make([]byte, binary.Size(messages.Replacement{}))
		size -= len(padding)
	}
	if !ok || len(body)%size != 0 {
		return errors.New("the progress table is damaged or has an unknown format")
	}

	for row := range slices.Chunk(body, size) {
		var r progressRow
		if _, err := binary.Decode(append(row, padding...), binary.BigEndian, &r); err != nil {
			return err
		}
		t.putIfNewer(r.Key, r.Progress)
	}
	return nil
}

// ProgressPart selects one of Count parts of a [ProgressTable], which have about the same size. The zero value selects
// the whole table.
type ProgressPart struct{ Index, Count int32 }

// ProgressParts divides the table of a cluster with that many partitions, so that each part fits into a bus message.
func ProgressParts(partitions int) (parts []ProgressPart) {
	count := int32(partitions/progressPartRows + 1)
	for index := range count {
		parts = append(parts, ProgressPart{Index: index, Count: count})
	}
	return parts
}

func (p ProgressPart) has(key messages.PartitionKey) bool {
	spread := binary.BigEndian.Uint32(key.TopicID[:]) + uint32(key.Partition) // topic IDs are random
	return p.Count == 0 || spread%uint32(p.Count) == uint32(p.Index)
}

// CurrentProgress returns a copy of a part of the table, updated with the live values of the partitions that
// this node leads.
func (m *Manager) CurrentProgress(part ProgressPart) ProgressTable {
	t := ProgressTable{}
	for key, p := range *m.progress.Load() {
		if part.has(key) {
			t[key] = p
		}
	}
	m.Range(func(h *Handle) bool {
		if part.has(h.Key) {
			t.putIfNewer(h.Key, h.lag.Snapshot().Progress)
		}
		return true
	})
	return t
}

// SaveProgress merges this node's progress into t and drops deleted topics. It then makes t the
// current table and, if anything has changed, writes it to the file.
func (m *Manager) SaveProgress(file string, image *metadata.Image, t ProgressTable) error {
	for key, p := range m.CurrentProgress(ProgressPart{}) {
		t.putIfNewer(key, p)
	}
	maps.DeleteFunc(t, func(key messages.PartitionKey, _ messages.Progress) bool {
		topic := image.TopicByID(key.TopicID)
		return key.CreatedAt <= image.Offset() && (topic == nil || topic.CreatedAt != key.CreatedAt)
	})
	if old := m.progress.Swap(&t); maps.Equal(*old, t) {
		return nil
	}

	encoded, err := t.Encode()
	if err != nil {
		return err
	}
	return persistence.ReplaceFile(persistence.OSFS{}, file, encoded)
}

// restoreProgress initializes the record of how far the partition has been copied. It uses the
// value stored at the mirror coordinator or the one in this node's progress table, whichever is
// newer.
func (w worker) restoreProgress(stored messages.PartitionState) {
	w.lag.Restore(stored.Progress)
	// For a STOPPED partition, the coordinator's value is final, so this node's table is ignored.
	if stored.State != messages.StateStopped {
		w.lag.Restore((*w.manager.progress.Load())[w.key])
		w.recoverReplacement(stored)
	}
}

// progressFor returns the record of how far the partition has been copied, to be stored with a
// change to the given state. For STOPPED it first adds the time of the stop and the offset at which
// client writes begin. It clears both when mirroring starts again.
func (w worker) progressFor(state messages.State) messages.Progress {
	now := w.manager.config.Clock.Now()
	endOffset := w.replica.State().End
	if state == messages.StateLogTruncation {
		w.setReplacement(w.replacementAtStart())
	}
	if state == messages.StateStopped {
		w.setReplacement(messages.Replacement{Incomplete: w.lag.Snapshot().Progress.Replacement.Incomplete})
	}

	switch stopped := w.lag.Snapshot().Progress.StoppedAt != 0; {
	case state == messages.StateStopped && !stopped:
		image := w.manager.image.Load()
		t := image.Topic(w.tp.Topic)
		// The applications of a promoted topic continue with what the target had.
		promoted := t != nil && !t.Move.IsZero() && image.Target(t.Mirror).Topic(t).Stage == messages.TargetPromoted
		damaged := w.replica.Log().Damaged()
		added := t != nil && !t.Stop.Covers(w.tp.Partition)
		w.lag.Update(now, func(p *messages.Progress) {
			p.StoppedAt = now.UnixMilli()
			p.LocalWritesFrom = endOffset
			p.DueStart = 0
			if damaged || promoted || p.Replacement.Incomplete {
				p.CoveredAt = 0 // no round bounds the loss
			}
			if added { // it lacks nothing
				p.SeenAt = p.StoppedAt
				p.CompleteAt = p.StoppedAt
				p.CoveredAt = p.StoppedAt
			}
		})
	case state == messages.StateLogTruncation && w.topicStart().ByReversal():
		// Nothing is known about the new source yet.
		w.lag.Update(now, func(p *messages.Progress) {
			*p = messages.Progress{Version: p.Version, Replacement: p.Replacement}
		})
	case state == messages.StateLogTruncation && w.lag.Snapshot().Progress.PointAt != 0:
		w.lag.Update(now, func(p *messages.Progress) {
			p.PointAt = 0
			p.CopiedEnd = 0
			p.RolledBack = 0
		})
	case state == messages.StateMirroring && stopped:
		w.lag.Update(now, func(p *messages.Progress) {
			if endOffset >= p.LocalWritesFrom {
				// This is a failback. Clients have been writing to this log since the stop, so
				// discard the progress from before the stop.
				before := *p
				*p = messages.Progress{
					Version:               p.Version,
					End:                   endOffset,
					CompactionRiskAt:      p.CompactionRiskAt,
					MissedRetentionMillis: p.MissedRetentionMillis,
				}
				p.Replacement = before.Replacement
				if before.CompleteAt > before.StoppedAt { // see noteFailback
					p.CompleteAt = before.CompleteAt
				}
			}
			p.ClearStop()
		})
	}
	return w.lag.Snapshot().Progress
}

// reconcileProgress corrects the record of how far the partition has been copied, given that the
// log's mirrored records end at endOffset. If a power failure or a truncation has shortened the
// log, the time at which the partition was last caught up is moved back to the timestamp of the
// newest remaining record.
func (w worker) reconcileProgress(endOffset int64) {
	s := w.lag.Snapshot()
	known := s.Progress
	switch {
	case s.Lag >= 0:
		// The lag is known, so a fetcher is running, and it updates the progress itself.
		return
	case known.StoppedAt != 0 && endOffset >= known.LocalWritesFrom:
		// The partition was stopped, and the log still has every record that was mirrored before
		// the stop. Later records were written by clients and do not change the progress.
		return
	case known.StoppedAt == 0 && endOffset == known.End:
		return
	case endOffset < known.End:
		newest, _, err := w.replica.Log().MaxTimestamp()
		if err != nil {
			newest.Timestamp = 0 // record the partition as never caught up, rather than let this error block a failover
		}
		known.CompleteAt = min(known.CompleteAt, max(0, newest.Timestamp))
	}

	w.lag.Update(w.manager.config.Clock.Now(), func(p *messages.Progress) {
		p.End = endOffset
		p.CompleteAt = known.CompleteAt
		p.ClearStop()
	})
}

// noteFailback records that the log was complete when the source stopped mirroring it, if it has all that the source
// had mirrored. The fetcher needs that time to tell whether it can have missed tombstones, and a stop without a marker
// leaves none in the log.
func (w worker) noteFailback(there fetch.MirroredPartition) {
	now := w.manager.config.Clock.Now()
	if there.StoppedAt > 0 && w.replica.State().End >= there.MirroredEnd {
		w.lag.Update(now, func(p *messages.Progress) { p.CompleteAt = min(there.StoppedAt, now.UnixMilli()) })
	}
}

// LoadProgress reads the table that SaveProgress wrote. It logs and ignores a damaged file.
func (m *Manager) LoadProgress(file string) {
	loaded := ProgressTable{}
	encoded, err := os.ReadFile(file)
	if err == nil {
		err = loaded.Merge(encoded)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		m.config.Log.Warn("cannot read the mirror progress file; lag and RPO may be outdated until the source responds",
			zap.String("file", file), zap.Error(err))
	}
	m.progress.Store(&loaded)
}

// ProgressInterval returns how long to wait between two calls of SaveProgress.
func (m *Manager) ProgressInterval() time.Duration {
	rows := 0 // the table lacks the partitions that are starting, but they cost as much
	for _, t := range m.image.Load().Topics() {
		if t.Mirror != "" {
			rows += len(t.Partitions)
		}
	}
	rows = max(rows, len(*m.progress.Load()))
	return max(progressIntervalMin, time.Duration(rows)*progressIntervalPerRow)
}
