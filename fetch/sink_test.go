package fetch_test

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"kagami/fetch"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/test/testkit"
)

// memSink is an in-memory Sink. Like a real log, it checks CRCs and offsets and derives leader
// epochs from its batches.
type memSink struct {
	expiredEpoch int32 // if positive, the epoch of the last batch that the empty log has had

	mu          sync.Mutex
	changed     chan struct{} // closed and replaced on every change
	start       int64
	end         int64
	leaderEpoch int32
	batches     []memBatch
	events      []fetch.Event

	appendErr     func() error  // if set, injects append errors
	expired       int64         // retention explains the removal of the records below it
	gate          chan struct{} // if set, appends block until it is closed
	appends       int
	inAppend      bool
	refuseRemoval bool // refuse to remove records, as the removal policy does without --force
}

type memBatch struct {
	h batch.Header
	b []byte
}

func newMemSink() *memSink { return &memSink{leaderEpoch: 1 << 20, changed: make(chan struct{})} }

func (s *memSink) signalChangeLocked() {
	close(s.changed)
	s.changed = make(chan struct{})
}

func (s *memSink) State() fetch.LocalState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stateLocked()
}

func (s *memSink) stateLocked() fetch.LocalState {
	l := fetch.LocalState{
		LogStart: s.start, HighWatermark: s.end, End: s.end, LeaderEpoch: s.leaderEpoch, LatestEpoch: messages.NoEpoch,
	}
	if n := len(s.batches); n > 0 {
		l.LatestEpoch = s.batches[n-1].h.LeaderEpoch
	} else if s.expiredEpoch > 0 {
		l.LatestEpoch = s.expiredEpoch
	}
	return l
}

func (s *memSink) EpochEndOffset(epoch int32) (int32, int64, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	found := false
	e := int32(-1)
	end := int64(-1)
	for _, b := range s.batches {
		if b.h.LeaderEpoch <= epoch {
			found = true
			e = b.h.LeaderEpoch
			end = s.end
			continue
		}
		if found {
			return e, b.h.BaseOffset, true
		}
		return -1, -1, false
	}
	return e, end, found
}

func (s *memSink) EpochForOffset(offset int64) int32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	epoch := messages.NoEpoch
	for _, b := range s.batches {
		if b.h.BaseOffset <= offset {
			epoch = b.h.LeaderEpoch
		}
	}
	return epoch
}

func (s *memSink) ReadBatches(offset int64, maxBytes int) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if offset < s.start || offset > s.end {
		return nil, fmt.Errorf("offset %d is outside [%d, %d]", offset, s.start, s.end)
	}
	var out []byte
	for _, b := range s.batches {
		if len(out) > 0 && len(out)+len(b.b) > maxBytes {
			break
		}
		if b.h.LastOffset() >= offset {
			out = append(out, b.b...)
		}
	}
	return out, nil
}

func (s *memSink) AppendMirror(_ context.Context, at int64, b []byte) (fetch.Appended, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.appends++
	if s.inAppend {
		return fetch.Appended{}, fmt.Errorf("concurrent appends")
	}
	s.inAppend = true
	if gate := s.gate; gate != nil {
		s.mu.Unlock()
		<-gate
		s.mu.Lock()
	}
	s.inAppend = false
	if s.appendErr != nil {
		if err := s.appendErr(); err != nil {
			return fetch.Appended{}, err
		}
	}
	if at != s.end {
		return fetch.Appended{}, fmt.Errorf("append at %d, log end is %d", at, s.end)
	}
	for len(b) > 0 {
		h, err := batch.ParseHeader(b)
		if err != nil {
			return fetch.Appended{}, err
		}
		if err := batch.CheckCRC(b[:h.Size()]); err != nil {
			return fetch.Appended{}, err
		}
		if h.BaseOffset < s.end {
			return fetch.Appended{}, fmt.Errorf("base offset %d below log end %d", h.BaseOffset, s.end)
		}
		s.batches = append(s.batches, memBatch{h: h, b: bytes.Clone(b[:h.Size()])})
		s.end = h.LastOffset() + 1
		b = b[h.Size():]
	}
	s.signalChangeLocked()
	return fetch.Appended{End: s.end}, nil
}

func (s *memSink) Truncate(_ context.Context, offset int64, why messages.Removal) (fetch.Truncation, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refuseRemoval {
		return fetch.Truncation{}, &messages.HoldError{Hold: messages.Hold(why.Reason), Detail: why.Detail}
	}
	truncation := fetch.Truncation{To: s.end}
	for n := len(s.batches); n > 0 && s.batches[n-1].h.LastOffset() >= offset; n = len(s.batches) {
		last := s.batches[n-1]
		s.batches = s.batches[:n-1]
		truncation.Records += int64(last.h.Records)
		truncation.Bytes += int64(len(last.b))
		s.end = min(s.end, max(last.h.BaseOffset, s.start))
	}
	s.start = min(s.start, offset)
	s.end = min(s.end, offset)
	truncation.From = s.end
	s.signalChangeLocked()
	return truncation, nil
}

func (s *memSink) RestartAt(_ context.Context, offset int64, why messages.Removal) (fetch.Truncation, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refuseRemoval {
		return fetch.Truncation{}, &messages.HoldError{Hold: messages.Hold(why.Reason), Detail: why.Detail}
	}
	truncation := fetch.Truncation{From: offset, To: s.end}
	s.batches = nil
	s.start = offset
	s.end = offset
	s.expiredEpoch = 0
	s.signalChangeLocked()
	return truncation, nil
}

func (s *memSink) ExpiredBelow(sourceStart, _ int64) int64 { return min(sourceStart, s.expired) }

func (s *memSink) RaiseLogStart(_ context.Context, offset int64, _ messages.Removal) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if offset > s.end {
		return fmt.Errorf("log start %d above log end %d", offset, s.end)
	}
	s.start = max(s.start, offset)
	for len(s.batches) > 0 && s.batches[0].h.LastOffset() < s.start {
		s.batches = s.batches[1:]
	}
	s.signalChangeLocked()
	return nil
}

func (s *memSink) notify(e fetch.Event) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.events = append(s.events, e)
	s.signalChangeLocked()
}

// waitFor waits until ok returns true. It calls ok with the lock held.
func (s *memSink) waitFor(tb testing.TB, what string, ok func() bool) {
	tb.Helper()
	limit := time.After(testkit.Timeout)
	for {
		s.mu.Lock()
		if ok() {
			s.mu.Unlock()
			return
		}
		wake := s.changed
		s.mu.Unlock()
		select {
		case <-wake:
		case <-limit:
			s.mu.Lock()
			defer s.mu.Unlock()
			tb.Fatalf("timed out waiting for %s: start %d, end %d, events %#v", what, s.start, s.end, s.events)
		}
	}
}

func (s *memSink) waitEnd(tb testing.TB, end int64) {
	tb.Helper()
	s.waitFor(tb, fmt.Sprintf("log end %d", end), func() bool { return s.end == end })
}

// waitEvent waits for an event of type E and returns the first one.
func waitEvent[E fetch.Event](tb testing.TB, s *memSink) E {
	tb.Helper()
	var got E
	s.waitFor(tb, fmt.Sprintf("event %T", got), func() bool {
		for _, e := range s.events {
			if e, ok := e.(E); ok {
				got = e
				return true
			}
		}
		return false
	})
	return got
}

func countEvents[E fetch.Event](s *memSink) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for _, e := range s.events {
		if _, ok := e.(E); ok {
			n++
		}
	}
	return n
}

// bytes returns all batches of the log, concatenated.
func (s *memSink) bytes() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []byte
	for _, b := range s.batches {
		out = append(out, b.b...)
	}
	return out
}
