package partition

// This file searches stopped partitions for a transaction of the source, whose producer repeats its commit here.
// Everything comes from the log and the stored progress, so any leader gives the same answer.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"kagami/fsm/cut"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/txns"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

const (
	// A search reads at most searchBatchesMax batch headers of a partition. The partitions of a node share
	// historySizeMax entries of about 60 bytes.
	searchBatchesMax = 2_000_000
	historySizeMax   = 1_000_000
	// searchDuration is for how long one request reads logs. The next one continues.
	searchDuration = time.Second
	// A search goes backwards in steps, each of which it reads forwards. The size of a step in offsets adapts, so that
	// it has about stepBatches batches.
	stepBatches    = 256
	stepOffsetsMax = 1 << 18
)

// WitnessRequest asks a node what the partitions that it leads hold of a producer's transactions.
type WitnessRequest struct {
	Producer txns.Producer
	Mirrors  []string
	Depth    int // how many batches of each stopped partition to read at least
}

// WitnessReport is the answer of one partition.
type WitnessReport struct {
	messages.TopicPartition
	cut.Witness
}

// history is how far a stopped partition has been searched.
type history struct {
	cut.History
	stoppedAt int64
	from      int64 // the batches from this offset on have been read
	step      int64 // in offsets
	batches   int
	// ended means that the search has reached a copied MIRROR_PID_RESET. What precedes it was written on the source's
	// own source, and this stop does not know what that failover has lost.
	ended bool
}

// Witnesses reports on the partitions that this node leads. It omits those whose stop has not finished. The error wraps
// messages.ErrCoordinatorLoading if the search needs more time.
func (m *Manager) Witnesses(ctx context.Context, q WitnessRequest) (reports []WitnessReport, err error) {
	select {
	case m.searching <- struct{}{}:
		defer func() { <-m.searching }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}

	var handles []*Handle
	m.Range(func(h *Handle) bool {
		if slices.Contains(q.Mirrors, h.Mirror) {
			handles = append(handles, h)
		}
		return true
	})
	image := m.image.Load()
	deadline := m.config.Clock.Now().Add(searchDuration)
	s := search{
		WitnessRequest: q,
		sizeMax:        historySizeMax / max(1, len(handles)),
		isLate:         func() bool { return m.config.Clock.Now().After(deadline) },
	}

	for _, h := range handles {
		t := image.Topic(h.TopicPartition.Topic)
		switch {
		case t == nil || !t.Stop.Covers(h.TopicPartition.Partition):
		case t.Desired != messages.DesiredStopped:
			reports = append(reports, h.witnessWhileMirroring(q.Producer))
		case h.Status().State == messages.StateStopped:
			r, err := s.witness(h, t)
			if err != nil {
				return nil, fmt.Errorf("search %s: %w", h.TopicPartition, err)
			}
			reports = append(reports, r)
		}
	}
	return reports, nil
}

// witnessWhileMirroring reports only a transaction that is open, because the source still decides about this partition.
func (h *Handle) witnessWhileMirroring(p txns.Producer) WitnessReport {
	r := WitnessReport{
		TopicPartition: h.TopicPartition,
		Witness:        cut.Witness{CoveredAt: h.lag.Snapshot().Progress.CoveredAt},
	}
	e, ok := h.replica.Log().Producer(p.ID)
	if ok && e.ProducerEpoch == p.Epoch && e.TxnFirstOffset != messages.NoOffset {
		r.Runs = 1
	}
	return r
}

// search is one run of [Manager.Witnesses].
type search struct {
	WitnessRequest
	sizeMax int // of one partition's history
	isLate  func() bool
}

func (s search) witness(h *Handle, t *metadata.Topic) (WitnessReport, error) {
	p := h.lag.Snapshot().Progress
	log := h.replica.Log()
	r := WitnessReport{TopicPartition: h.TopicPartition, Witness: cut.Witness{
		Stopped:       true,
		Transactional: p.PointAt != 0,
		AtPoint:       p.PointAt > 0,
		CoveredAt:     p.CoveredAt,
		Complete:      t.Stop.Lossless || (t.Stop.At > 0 && p.PointAt >= t.Stop.At),
	}}
	if h.history == nil || h.history.stoppedAt != t.Stop.At {
		fresh := &history{stoppedAt: t.Stop.At, from: min(p.End, log.End()), step: stepBatches}
		if err := fresh.readStopMarkers(log); err != nil {
			return r, err
		}
		h.history = fresh
	}

	for {
		hasEarlierBatches := !h.history.ended && h.history.from > log.LogStart()
		isWithinLimits := h.history.batches < searchBatchesMax && h.history.Size() < s.sizeMax
		r.Unread = hasEarlierBatches && isWithinLimits
		if !r.Unread || h.history.batches >= s.Depth {
			break
		}
		if s.isLate() {
			return r, messages.ErrCoordinatorLoading
		}
		if err := h.history.readStep(log); err != nil {
			return r, err
		}
	}

	r.Trace = h.history.Of(s.Producer)
	r.Transactional = r.Transactional || h.history.Size() > 0
	return r, nil
}

// readStopMarkers reads the markers with which the stop has ended the open transactions. They directly follow the copy.
func (h *history) readStopMarkers(log persistence.Log) error {
	err := visitRange(log, max(h.from, log.LogStart()), log.End(), func(header batch.Header, control []byte) error {
		e, ok := cut.EntryOf(header, control)
		if !ok || !header.IsControl() {
			return errFull
		}
		h.AddStopMarker(e)
		return nil
	})
	if errors.Is(err, errFull) {
		return nil
	}
	return err
}

// readStep reads the batches before those that have been read.
func (h *history) readStep(log persistence.Log) error {
	var entries []cut.Entry
	from := max(log.LogStart(), h.from-h.step)
	batches := 0
	err := visitRange(log, from, h.from, func(header batch.Header, control []byte) error {
		from = min(from, header.BaseOffset)
		batches++
		if e, ok := cut.EntryOf(header, control); ok {
			entries = append(entries, e)
		} else if isPIDReset(header, control) {
			entries = nil
			h.ended = true
		}
		return nil
	})
	if err != nil {
		return err
	}

	for _, e := range slices.Backward(entries) {
		h.Prepend(e)
	}
	h.from = from
	h.batches += max(1, batches)
	if batches < stepBatches {
		h.step = min(2*h.step, stepOffsetsMax)
	} else {
		h.step = max(h.step/2, stepBatches)
	}
	return nil
}

func isPIDReset(h batch.Header, raw []byte) bool {
	if !h.IsControl() {
		return false
	}
	control, err := batch.ParseControl(raw)
	return err == nil && control.Type == batch.ControlMirrorPIDReset
}

// visitRange is like visitHeaders, for all batches of the offsets [from, to).
func visitRange(log persistence.Log, from, to int64, visit func(h batch.Header, control []byte) error) error {
	for from < to {
		next, err := visitHeaders(log, from, to, reportChunkBytes, visit)
		if err != nil || next <= from {
			return err
		}
		from = next
	}
	return nil
}
