package actors

// How messages.Progress is stored.
//
// Every record in __mirror_state carries the partition's progress. Between state
// changes, progress changes too often for that topic, which keeps its history for the
// audit. So each node also keeps a table with the newest progress of every mirror
// partition in the cluster, merges its peers' tables into it, and writes it to a file.
// A new leader starts from the newer of the two values.

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"time"

	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/messages"
	"kagami/persistence"
)

const (
	// progressActor is the actor RPC name under which a node serves its table.
	progressActor = "progress"
	// progressFormat starts an encoded table. Big-endian progressRows follow.
	progressFormat = "kagami-progress-1\n"
	// The table is saved every second, or less often to stay below 1,000 rows a second.
	progressIntervalMin    = time.Second
	progressIntervalPerRow = time.Millisecond
)

// progressTable is never changed once it is published.
type progressTable map[messages.PartitionKey]messages.Progress

type progressRow struct {
	Key      messages.PartitionKey
	Progress messages.Progress
}

func (t progressTable) put(key messages.PartitionKey, p messages.Progress) {
	if p.Version > t[key].Version {
		t[key] = p
	}
}

func (t progressTable) encode() ([]byte, error) {
	rows := make([]progressRow, 0, len(t))
	for key, p := range t {
		rows = append(rows, progressRow{key, p})
	}
	return binary.Append([]byte(progressFormat), binary.BigEndian, rows)
}

func (t progressTable) merge(encoded []byte) error {
	body, ok := bytes.CutPrefix(encoded, []byte(progressFormat))
	size := binary.Size(progressRow{})
	if !ok || len(body)%size != 0 {
		return errors.New("the progress table is damaged or has an unknown format")
	}
	rows := make([]progressRow, len(body)/size)
	if _, err := binary.Decode(body, binary.BigEndian, rows); err != nil {
		return err
	}
	for _, r := range rows {
		t.put(r.Key, r.Progress)
	}
	return nil
}

// currentProgress returns a copy of the table with the live values of the partitions led here.
func (ps *Partitions) currentProgress() progressTable {
	t := maps.Clone(*ps.progress.Load())
	ps.Range(func(h *PartitionHandle) bool {
		t.put(h.Key, h.lag.Snapshot().Progress)
		return true
	})
	return t
}

// trackProgress loads the table. Until stop is called, it keeps the table current and
// logs stalled partitions. stop saves the table once more.
func (n *Node) trackProgress(ctx context.Context) (stop func()) {
	loaded := progressTable{}
	encoded, err := os.ReadFile(n.config.ProgressFile)
	if err == nil {
		err = loaded.merge(encoded)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.config.Log.Warn("cannot read mirror progress, using that of the last state changes", zap.String("file", n.config.ProgressFile), zap.Error(err))
	}
	n.Partitions.progress.Store(&loaded)
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan struct{})
	go func() {
		defer close(done)
		var stalled map[string]bool
		for failing := false; ; {
			last := ctx.Err() != nil
			interval := max(progressIntervalMin, time.Duration(len(*n.Partitions.progress.Load()))*progressIntervalPerRow)
			err := n.saveProgress(n.peerProgress(ctx, interval))
			if err != nil && !failing {
				n.config.Log.Warn("cannot save mirror progress", zap.Error(err))
			}
			if failing = err != nil; last {
				return
			}
			stalled = n.logStalls(stalled)
			_ = n.config.Clock.Sleep(ctx, interval) // a cancellation leads to the last round
		}
	}()
	return func() { cancel(); <-done }
}

// peerProgress merges the tables of the peers that respond within the timeout.
func (n *Node) peerProgress(ctx context.Context, timeout time.Duration) progressTable {
	t, image := progressTable{}, n.config.Store.Image()
	for _, peer := range image.Nodes() {
		if peer.ID == n.config.Node || len(image.Mirrors()) == 0 || ctx.Err() != nil {
			continue
		}
		request, cancel := context.WithTimeoutCause(ctx, timeout, messages.ErrTimedOut)
		encoded, err := bus.NewActorRPC(n.config.Bus).AskActor(request, peer.ID, progressActor, nil)
		cancel()
		if err == nil {
			err = t.merge(encoded)
		}
		if err != nil {
			n.config.Log.Debug("no mirror progress from a peer", zap.Int32("peer", int32(peer.ID)), zap.Error(err))
		}
	}
	return t
}

// saveProgress adds this node's values to t, drops deleted topics, and publishes and saves t.
func (n *Node) saveProgress(t progressTable) error {
	for key, p := range n.Partitions.currentProgress() {
		t.put(key, p)
	}
	image := n.config.Store.Image()
	maps.DeleteFunc(t, func(key messages.PartitionKey, _ messages.Progress) bool {
		topic := image.TopicByID(key.TopicID)
		return key.CreatedAt <= image.Offset() && (topic == nil || topic.CreatedAt != key.CreatedAt)
	})
	if old := n.Partitions.progress.Swap(&t); maps.Equal(*old, t) {
		return nil
	}
	encoded, err := t.encode()
	if err != nil {
		return err
	}
	return persistence.ReplaceFile(persistence.OSFS{}, n.config.ProgressFile, encoded)
}

// restoreProgress seeds the lag when the partition's state has been read.
func (w partitionWorker) restoreProgress(stored messages.PartitionState) {
	w.lag.Restore(stored.Progress)
	if stored.State != messages.StateStopped { // the record of a stop is final
		w.lag.Restore((*w.shared.progress.Load())[w.key])
	}
}

// progressFor returns the progress to store with a change to the given state.
func (w partitionWorker) progressFor(state messages.State) messages.Progress {
	now, end := w.shared.config.Clock.Now(), w.replica.State().End
	switch stopped := w.lag.Snapshot().Progress.StoppedAt != 0; {
	case state == messages.StateStopped && !stopped:
		w.lag.Update(now, func(p *messages.Progress) { p.StoppedAt, p.LocalWritesFrom = now.UnixMilli(), end })
	case state == messages.StateMirroring && stopped:
		w.lag.Update(now, func(p *messages.Progress) {
			if end >= p.LocalWritesFrom {
				// A failback: this log has been the original since the stop.
				*p = messages.Progress{Version: p.Version, End: end, CompactionRiskAt: p.CompactionRiskAt}
			}
			p.StoppedAt, p.LocalWritesFrom = 0, 0
		})
	}
	return w.lag.Snapshot().Progress
}

// reconcileProgress adjusts the progress to mirrored records that end at end. If a power
// failure or a truncation has shortened the log, the copy is complete only up to the
// time of its newest record.
func (w partitionWorker) reconcileProgress(end int64) {
	s := w.lag.Snapshot()
	known := s.Progress
	switch {
	case s.Lag >= 0: // a running fetcher keeps it exact
		return
	case known.StoppedAt != 0 && end >= known.LocalWritesFrom: // nothing was mirrored since the last stop
		return
	case known.StoppedAt == 0 && end == known.End:
		return
	case end < known.End:
		newest, _, err := w.replica.Log().MaxTimestamp()
		if err != nil {
			newest.Timestamp = 0 // completeness is unknown, which must not block a stop
		}
		known.CompleteAt = min(known.CompleteAt, max(0, newest.Timestamp))
	}
	w.lag.Update(w.shared.config.Clock.Now(), func(p *messages.Progress) {
		p.End, p.CompleteAt, p.StoppedAt, p.LocalWritesFrom = end, known.CompleteAt, 0, 0
	})
}

// formatProgress is the text in record headers and in requests to the coordinator.
func formatProgress(p messages.Progress) string {
	if p.Version == 0 {
		return ""
	}
	return fmt.Sprintf("version=%d source=%d seen=%d end=%d complete=%d stopped=%d local=%d copying=%d risk=%d",
		p.Version, p.SourceOffset, p.SeenAt, p.End, p.CompleteAt, p.StoppedAt, p.LocalWritesFrom, p.CopyStartedAt, p.CompactionRiskAt)
}

func parseProgress(text string) messages.Progress {
	n := numbers(text)
	return messages.Progress{
		Version: n["version"], SourceOffset: n["source"], SeenAt: n["seen"], End: n["end"],
		CompleteAt: n["complete"], StoppedAt: n["stopped"], LocalWritesFrom: n["local"],
		CopyStartedAt: n["copying"], CompactionRiskAt: n["risk"],
	}
}
