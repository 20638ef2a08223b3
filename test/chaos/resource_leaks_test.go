//go:build integration

package chaos

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/e2e"
	"kagami/test/kafka/proxy"
)

var heapInUse = regexp.MustCompile(`(?m)^# HeapInuse = (\d+)`)

// heapBytes returns a node's heap usage in bytes after a garbage collection.
func (fix *fixture) heapBytes(c *cluster) int64 {
	fix.t.Helper()
	body, err := c.node.Get(fix.ctx, "/debug/pprof/heap?gc=1&debug=1")
	require.NoError(fix.t, err)
	m := heapInUse.FindSubmatch(body)
	require.NotNil(fix.t, m, "%s", body)
	n, err := strconv.ParseInt(string(m[1]), 10, 64)
	require.NoError(fix.t, err)
	return n
}

// Repeatedly creating, running and deleting a mirror leaks no goroutines, files or memory.
func TestMirrorLifecycleLeaksNothing(t *testing.T) {
	// Bytes of heap growth that are tolerated for caches, pools and __mirror_state records.
	const heapSlack = 8 << 20
	big := map[string]string{"log.segment.bytes": "1073741824"} // Large segments keep the number of files constant.
	a := startCluster(t, "A", big)
	b := startCluster(t, "B", big)
	w := newFixtureFor(t, b, a)
	for range 4 {
		require.NoError(t, w.newTopic("t", 5))
	}
	names := w.topicNames("t")
	cycle := func() {
		w.poll(settleWithin, "mirror", w.createMirror)
		w.mirrorAll()
		for _, name := range names {
			require.NoError(t, e2e.Produce(t.Context(), a.node.Bootstrap(), name, e2e.Records{Count: 20},
				batchFitsSegment))
		}
		w.poll(settleWithin, "mirroring", w.checkAllMirroring)
		w.setNetworkFault(proxy.Reset)
		w.setNetworkFault(proxy.Open)
		for _, what := range []string{"pause", "resume"} {
			for _, name := range names {
				ctx, cancel := w.requestContext()
				require.NoError(t, w.sendRequest(ctx, what, name))
				cancel()
			}
		}
		ctx, cancel := w.requestContext()
		defer cancel()
		require.NoError(t, w.alterBootstrap(ctx, true))
		w.poll(settleWithin, "mirroring", w.checkAllMirroring)
		w.poll(stopWithin, "stopped", func(ctx context.Context) error {
			res, err := b.adm.StopMirrorTopics(ctx, mirror, names, pattern)
			return errors.Join(err, res.Err(), e2e.AwaitStates(ctx, b.adm, mirror, names, 20, "STOPPED"))
		})
		ctx, cancel = w.requestContext()
		defer cancel()
		require.NoError(t, b.adm.DeleteClusterMirror(ctx, mirror))
		_, err := b.side.Admin.DeleteTopics(ctx, names...)
		require.NoError(t, err)
	}
	for range 3 {
		cycle()
	}
	w.checkUsage(b)
	before := w.heapBytes(b)
	cycles := e2e.EnvInt(t, "KAGAMI_CHAOS_CYCLES", 6)
	for range cycles {
		cycle()
	}
	w.checkUsage(b)
	w.checkUsage(a)
	w.poll(settleWithin, "heap as before", func(context.Context) error {
		if now := w.heapBytes(b); now > before+heapSlack {
			return fmt.Errorf("%d KB before %d cycles, %d KB after", before>>10, cycles, now>>10)
		}
		return nil
	})
	t.Logf("heap %d KB before %d cycles, %d KB after", before>>10, cycles, w.heapBytes(b)>>10)
	w.shutDown()
}
