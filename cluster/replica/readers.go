package replica

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/persistence"
)

// publishedState is the part of a partition's state that readers get without a lock. It is a seqlock,
// whose writers must be serialized.
type publishedState struct {
	version    atomic.Uint64 // odd during a write
	epoch      atomic.Int32
	mode       atomic.Int32
	generation atomic.Int64
	logStart   atomic.Int64
	end        atomic.Int64
}

func (p *publishedState) store(s journal.State) {
	p.version.Add(1)
	p.epoch.Store(s.Epoch)
	p.generation.Store(s.Generation)
	p.mode.Store(int32(s.Mode))
	p.logStart.Store(s.LogStart)
	p.end.Store(s.LogEnd)
	p.version.Add(1)
}

func (p *publishedState) load() persistence.ReplicaState {
	for {
		v := p.version.Load()
		s := persistence.ReplicaState{
			LeaderEpoch: p.epoch.Load(), Generation: p.generation.Load(), Mode: messages.Mode(p.mode.Load()),
			LogStart: p.logStart.Load(), End: p.end.Load(),
		}
		if v&1 == 0 && p.version.Load() == v {
			return s
		}
		runtime.Gosched() // the writer never blocks, so this spin is short
	}
}

// watchList holds the callbacks of a replica's watchers.
type watchList struct {
	watchMu  sync.Mutex // serializes updates of watchers
	watchers atomic.Pointer[[]*watcher]
}

type watcher struct{ f func() }

// Watch calls f after the high watermark, log start, epoch, mode or read-only status changes, and
// when the replica closes. f must not block or change the replica. A call of f may still be running
// when cancel returns.
func (l *watchList) Watch(f func()) (cancel func()) {
	w := &watcher{f: f}
	l.setWatchers(func(ws []*watcher) []*watcher { return append(ws, w) })
	return func() {
		l.setWatchers(func(ws []*watcher) []*watcher {
			return slices.DeleteFunc(ws, func(o *watcher) bool { return o == w })
		})
	}
}

func (l *watchList) setWatchers(f func([]*watcher) []*watcher) {
	l.watchMu.Lock()
	defer l.watchMu.Unlock()
	var ws []*watcher
	if old := l.watchers.Load(); old != nil {
		ws = append(make([]*watcher, 0, len(*old)+1), *old...)
	}
	if ws = f(ws); len(ws) == 0 {
		l.watchers.Store(nil)
		return
	}
	l.watchers.Store(&ws)
}

func (l *watchList) notifyWatchers() {
	if ws := l.watchers.Load(); ws != nil {
		for _, w := range *ws {
			w.f()
		}
	}
}
