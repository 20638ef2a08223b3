//go:build soak

package soak

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"kagami/test/e2e"
	"kagami/test/testkit"
)

// retry repeats check until it succeeds, and ends the run if that takes too long. Meanwhile it restarts nodes
// that have exited.
func (s *soak) retry(what string, check func() error) {
	const reportInterval = 15 * time.Second
	report := time.Now().Add(reportInterval)
	ctx, cancel := context.WithTimeout(s.ctx, s.timeout)
	defer cancel()
	err := testkit.Poll(ctx, func() error {
		s.restartExited()
		err := check()
		if err != nil && time.Now().After(report) {
			report = report.Add(reportInterval)
			s.event("  still waiting for %s: %v", what, err)
		}
		return err
	})
	if err != nil {
		s.must(nil) // An earlier failure takes precedence.
		s.must(fmt.Errorf("waiting for %s: %w", what, err))
	}
}

// await retries check until it succeeds for all workloads.
func (s *soak) await(what string, check func(*workload) error) {
	s.retry(what, func() (err error) {
		for _, w := range s.workloads {
			err = errors.Join(err, check(w))
		}
		return err
	})
}

// awaitHealthy waits until the consumer has read a record that each producer created after since,
// and until all replicas are equal and in sync.
func (s *soak) awaitHealthy(since time.Time) {
	s.await("progress", func(w *workload) error {
		// Compare the replicas first, because the large-batch producers pause while too much data
		// is waiting to be compared.
		err := w.compareNew()
		if stalled := w.checkProgress(since, true); stalled != nil {
			return errors.Join(stalled, err)
		}
		return nil
	})
	s.retry("three in-sync replicas", s.checkInSync)
	s.awaitEqual()
	s.retry("the mirror's state", s.checkMirrorState)
}

// checkInSync also refreshes s.placement.
func (s *soak) checkInSync() error {
	topics, err := s.destination.Admin.ListTopicsWithInternal(s.ctx)
	for _, topic := range topics {
		for _, p := range topic.Partitions {
			if len(p.ISR) != replicas {
				return fmt.Errorf("%s-%d has the ISR %v", p.Topic, p.Partition, p.ISR)
			}
		}
	}
	if err = errors.Join(err, topics.Error()); err == nil {
		s.placement = topics
	}
	return err
}

func (s *soak) checkMirrorState() error {
	want := "MIRRORING"
	if s.mirrored.sourceDir == "" {
		want = "STOPPED"
	}
	partitions, err := e2e.Partitions(s.ctx, s.admin, mirrorName)
	for _, p := range partitions {
		if p.State != want {
			return fmt.Errorf("partition is not %s: %+v", want, p)
		}
	}
	if err == nil && len(partitions) != len(s.mirrored.partitions) {
		return fmt.Errorf("the mirror reports %d partitions", len(partitions))
	}
	return err
}

// dirs returns the directories of all copies of a partition, including the source's.
func (w *workload) dirs(partition int) (dirs []string) {
	name := fmt.Sprint(w.topic, "-", partition)
	if w.sourceDir != "" {
		dirs = append(dirs, filepath.Join(w.sourceDir, name))
	}
	for _, id := range w.placement[w.topic].Partitions[int32(partition)].Replicas {
		dirs = append(dirs, filepath.Join(w.nodes.Node(int(id)).DataDir(), name))
	}
	return dirs
}

// origin returns the cluster that the producers write to.
func (w *workload) origin() *e2e.Side {
	if w.sourceDir != "" {
		return w.source
	}
	return w.destination
}

// compareNew compares the files of all replicas, and of the source if there is one, from the last
// compared offset up to the consumer's position. Callers retry after a difference, because a
// lagging replica's files may still contain uncommitted batches that the replica will discard.
func (w *workload) compareNew() (errs error) {
	for i := range w.partitions {
		p := &w.partitions[i]
		next, size, err := compareLogs(w.dirs(i), p.compared.Load(), p.consumed.Load())
		p.compared.Store(next)
		w.comparedBytes.Add(size)
		errs = errors.Join(errs, err)
	}
	return errs
}

// awaitEqual waits until all copies are equal up to the offsets that the consumer has reached at
// the time of the call. It does not follow the consumer further, because a healthy follower may
// always be slightly behind the consumer.
func (s *soak) awaitEqual() {
	goals := map[*partition]int64{}
	for _, w := range s.workloads {
		for i := range w.partitions {
			goals[&w.partitions[i]] = w.partitions[i].consumed.Load()
		}
	}
	s.await("equal replicas", func(w *workload) error {
		err := w.compareNew()
		for i := range w.partitions {
			if p := &w.partitions[i]; p.compared.Load() < goals[p] {
				return err
			}
		}
		return nil
	})
}

// compareRetained compares all copies of a partition again, from the log start offset to the last
// offset that was already compared.
func (w *workload) compareRetained(partition int) {
	w.retry("equal replicas from the log start", func() error {
		ends, err := w.origin().TopicEnds(w.ctx, w.topic)
		if err == nil {
			_, _, err = compareLogs(w.dirs(partition), ends[int32(partition)].Start,
				w.partitions[partition].compared.Load())
		}
		return err
	})
}

// drain stops the producers and checks everything that they have written.
func (s *soak) drain() {
	s.await("the consumer to reach the log end", func(w *workload) error {
		w.stopping.Store(true)
		if n := w.producing.Load(); n > 0 {
			return fmt.Errorf("%d producers of %s are still running; last client error: %v",
				n, w.topic, w.lastError.Load())
		}
		ends, err := w.origin().TopicEnds(w.ctx, w.topic)
		for p := range w.partitions {
			if consumed, end := w.partitions[p].consumed.Load(), ends[int32(p)].End; err == nil && consumed != end {
				return fmt.Errorf("%s-%d ends at %d, and the consumer is at %d", w.topic, p, end, consumed)
			}
		}
		return err
	})
	s.awaitEqual()
	for _, w := range s.workloads {
		w.check(w.ledger.finish())
		for p := range w.partitions {
			w.compareRetained(p)
		}
	}
	s.must(nil)
}
