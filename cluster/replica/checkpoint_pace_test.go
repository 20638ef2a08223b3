package replica

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/clock"
	"kagami/internal/parallel"
)

func TestCheckpointIsPaced(t *testing.T) {
	const never = time.Hour
	for name, row := range map[string]struct {
		flushes                   int
		rolesChange, urgentAfter  time.Duration
		firstFlush, lastFlushNear time.Duration
	}{
		"few logs":  {flushes: 20, urgentAfter: never, lastFlushNear: 4 * time.Second},
		"many logs": {flushes: 10_000, urgentAfter: never, lastFlushNear: 30 * time.Second},
		"during a failover": {
			flushes: 20, rolesChange: 10 * time.Second, urgentAfter: never, firstFlush: 12500 * time.Millisecond,
			lastFlushNear: 16500 * time.Millisecond,
		},
		"endless role changes": {
			flushes: 20, rolesChange: 2 * time.Minute, urgentAfter: never, firstFlush: time.Minute,
			lastFlushNear: time.Minute,
		},
		"a long failover of very many logs": {
			flushes: 16_000, rolesChange: 2 * time.Minute, urgentAfter: never, firstFlush: 80 * time.Second,
			lastFlushNear: 80 * time.Second,
		},
		"journal fills": {flushes: 10_000, urgentAfter: 4 * time.Second, lastFlushNear: 4 * time.Second},
		"it fills meanwhile": {
			flushes: 20, rolesChange: time.Minute, urgentAfter: 4 * time.Second, firstFlush: 4 * time.Second,
			lastFlushNear: 5 * time.Second,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var roleChangedAt atomic.Int64
				began := time.Now()
				if row.rolesChange > 0 {
					roleChangedAt.Store(began.Add(row.rolesChange).UnixNano())
				}
				p := newPacer(clock.Wall{}, 5*time.Second, row.flushes, &roleChangedAt, func() bool {
					return time.Since(began) >= row.urgentAfter
				})
				parallel.For(row.flushes, pacedParallel, func(int) {
					p.await(t.Context())
					if at := time.Since(began); at < row.firstFlush {
						t.Errorf("a log was flushed after %s", at)
					}
				})
				require.InDelta(t, row.lastFlushNear.Seconds(), time.Since(began).Seconds(), 0.5)
			})
		})
	}
}
