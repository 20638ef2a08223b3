package replica

import (
	"slices"
	"sync"
)

// watchList holds the callbacks of a replica's watchers.
type watchList struct {
	watchMu  sync.Mutex
	watchers []*func() // replaced on every change, so that it can be read after unlocking
}

// Watch calls f after the high watermark, log start, epoch, mode or read-only status changes, and
// when the replica closes. f must not block or change the replica. A call of f may still be running
// when cancel returns.
func (l *watchList) Watch(f func()) (cancel func()) {
	l.watchMu.Lock()
	defer l.watchMu.Unlock()
	l.watchers = append(slices.Clip(l.watchers), &f)
	return func() {
		l.watchMu.Lock()
		defer l.watchMu.Unlock()
		if i := slices.Index(l.watchers, &f); i >= 0 {
			l.watchers = slices.Concat(l.watchers[:i], l.watchers[i+1:])
		}
	}
}

func (l *watchList) notifyWatchers() {
	l.watchMu.Lock()
	watchers := l.watchers
	l.watchMu.Unlock()
	for _, f := range watchers {
		(*f)()
	}
}
