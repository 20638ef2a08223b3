package actortest

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kagami/internal/clock"
	"kagami/messages/batch"
	"kagami/persistence"
)

// logView implements only the methods of persistence.Log that a coordinator calls to load its
// state.
type logView struct {
	persistence.Log
	of *StateLog
}

func (l logView) LogStart() int64 { return 0 }
func (l logView) End() int64      { return l.of.End() }
func (l logView) Read(offset int64, n int, upTo int64, one bool) (persistence.Chunk, error) {
	return l.of.Read(offset, n, upTo, one)
}

// StateLog is an in-memory replica of a coordinator's log, such as a __mirror_state partition. It
// implements lifecycle.Replica. The zero value is an empty log that this node leads.
type StateLog struct {
	mu       sync.Mutex
	bytes    []byte
	end      int64
	appends  int
	fail     error
	Gate     chan struct{} // if set, each append blocks until it receives from Gate
	Delay    time.Duration // simulated latency of an append
	Follower atomic.Bool
	changes  atomic.Uint64 // number of leadership changes
	watch    func()
}

// Log returns a read-only view of the log.
func (l *StateLog) Log() persistence.Log { return logView{of: l} }

// Leads reports whether this node is the leader.
func (l *StateLog) Leads() bool { return !l.Follower.Load() }

// LeadershipVersion returns a number that increases whenever this node gains or loses leadership.
func (l *StateLog) LeadershipVersion() uint64 { return 1 + l.changes.Load() }

// Watch registers f to be called after leadership changes, replacing any earlier function.
func (l *StateLog) Watch(f func()) func() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.watch = f
	return func() {}
}

// ToggleLeadership switches this node between leader and follower n times, and then calls the
// function registered with Watch once.
func (l *StateLog) ToggleLeadership(n uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.Follower.Store(l.changes.Add(n)&1 == 1)
	if l.watch != nil {
		l.watch()
	}
}

// End returns the log end offset.
func (l *StateLog) End() int64 { l.mu.Lock(); defer l.mu.Unlock(); return l.end }

// Read returns the batch that contains offset.
func (l *StateLog) Read(offset int64, _ int, upTo int64, _ bool) (persistence.Chunk, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	rest := l.bytes
	for len(rest) > 0 {
		h, raw, next, err := batch.Next(rest)
		if err != nil {
			return persistence.Chunk{}, err
		}
		if h.LastOffset() >= offset {
			return persistence.NewChunk(persistence.Chunk{
				Bytes:       raw,
				Len:         len(raw),
				FirstOffset: h.BaseOffset,
				NextOffset:  h.LastOffset() + 1,
			}, nil), nil
		}
		rest = next
	}
	return persistence.Chunk{NextOffset: upTo}, nil
}

// AppendInternal appends batches, which must be uncompressed and hold one record each.
func (l *StateLog) AppendInternal(ctx context.Context, batches []byte) (persistence.AppendInfo, error) {
	if l.Gate != nil {
		select {
		case <-l.Gate:
		case <-ctx.Done():
			return persistence.AppendInfo{}, context.Cause(ctx)
		}
	}
	if err := (clock.Wall{}).Sleep(ctx, l.Delay); err != nil {
		return persistence.AppendInfo{}, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.fail != nil {
		err := l.fail
		l.fail = nil
		return persistence.AppendInfo{}, err
	}
	l.appends++
	info := persistence.AppendInfo{FirstOffset: l.end}
	for rest := batches; len(rest) > 0; {
		h, raw, next, err := batch.Next(rest)
		if err != nil {
			return persistence.AppendInfo{}, err
		}
		batch.SetOffsetAndEpoch(raw, l.end, 1)
		if h.Records != 1 || h.Codec() != batch.CodecNone {
			return persistence.AppendInfo{}, errors.New("want uncompressed single-record batches")
		}
		l.end++
		rest = next
	}
	l.bytes = append(l.bytes, batches...)
	info.LastOffset = l.end - 1
	return info, nil
}

// FailNext makes the next append fail with err.
func (l *StateLog) FailNext(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fail = err
}

// Appends returns the number of successful appends.
func (l *StateLog) Appends() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.appends
}

// CopyFrom replaces the log's contents with those of other, as replication would, and returns l.
func (l *StateLog) CopyFrom(other *StateLog) *StateLog {
	other.mu.Lock()
	data := slices.Clone(other.bytes)
	end := other.end
	other.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.bytes = data
	l.end = end
	return l
}
