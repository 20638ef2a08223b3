//go:build !race

package damage

import (
	"errors"
	"fmt"
	"io/fs"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/persistence"
	"kagami/persistence/faultfs"
)

var (
	flushedLog   = scenario{name: "flushed", run: (*writer).flush}
	compactedLog = scenario{name: "compacted", prepare: (*writer).compact, run: (*writer).flush}

	lostManifest = damage{file: logDir + "/partition.manifest"}
	acceptance   = damage{file: logDir + "/accept-data-loss", content: []byte{}}
)

func segmentPath(base int64) string { return fmt.Sprintf("%s/%020d.log", logDir, base) }

// killAndStart returns a node on a copy of the writer's disk that has the given damage.
func (w *writer) killAndStart(t *testing.T, replicated bool, damages ...damage) *node {
	t.Helper()
	disk := w.node.disk.Restart(faultfs.LoseNothing, nil)
	for _, d := range damages {
		require.NoError(t, d.apply(disk))
	}
	return startNode(t.Context(), disk, replicated)
}

func (w *writer) requireIntact(t *testing.T, n *node) {
	t.Helper()
	_, err := n.judgeIntact([]expectation{exactly(w.want)})
	require.NoError(t, err)
}

// A running node must notice damage when it reads or scrubs a file, and repair it in place.
func TestDamageToRunningLogIsRepaired(t *testing.T) {
	t.Parallel()
	results := newTally(t)
	isSelected := selector()
	for _, s := range []scenario{flushedLog, compactedLog} {
		peer := s.play(t, 0, nil)
		expected := []expectation{exactly(peer.want)}
		for file, content := range listFiles(peer.node.disk, logDir) {
			for _, d := range damagesOf(file, content, variations{unverified: peer.want.end(), everyByte: true}) {
				name := fmt.Sprint("running/", s.name, "/", d)
				if !isSelected(name, d.content == nil) {
					continue
				}
				n := s.play(t, 0, nil).node
				require.NoError(t, d.apply(n.disk))
				judge := n.judgeIntact
				if _, isSegment := d.segmentBase(); isSegment {
					judge = n.judge
				}
				o, err := judge(expected)
				if err == nil {
					err = checkRepair(t.Context(), n, peer.node, expected, false)
				}
				results.add(name, d, o.reported, err)
			}
		}
	}
}

func TestDamagedReplicasRepairEachOther(t *testing.T) {
	a := flushedLog.play(t, 0, nil)
	b := flushedLog.play(t, 0, nil)
	require.NoError(t, errors.Join(a.node.disk.Flip(segmentPath(0), 70, 1), b.node.disk.Flip(segmentPath(0), 200, 1)))
	a.node = a.node.restart(t.Context(), true)
	require.ErrorIs(t, a.node.scrub(), persistence.ErrCorrupt)
	require.ErrorIs(t, b.node.scrub(), persistence.ErrCorrupt)
	require.ErrorIs(t, b.node.manager.Repair(partition, compactedLog.play(t, 0, nil).node.read),
		persistence.ErrDifferentBatches)
	require.NoError(t, a.node.manager.Repair(partition, b.node.read))
	require.NoError(t, b.node.manager.Repair(partition, a.node.read))
	a.requireIntact(t, a.node)
	b.requireIntact(t, b.node)
}

func TestDamageToSegmentIsFoundWithoutManifest(t *testing.T) {
	w := flushedLog.play(t, 0, nil)
	peer := w.killAndStart(t, true)
	expected := []expectation{exactly(w.want)}
	for _, base := range w.want.bases[:2] {
		content, err := peer.disk.ReadFile(segmentPath(base))
		require.NoError(t, err)
		for _, d := range damagesOf(segmentPath(base), content, variations{unverified: w.want.end()}) {
			require.ErrorContains(t, w.killAndStart(t, false, lostManifest, d).err, "accept-data-loss", d)
			n := w.killAndStart(t, true, lostManifest, d)
			require.NotEmpty(t, n.manager.Damaged(), d)
			require.NoError(t, checkRepair(t.Context(), n, peer, expected, false), d)
		}
	}
}

func TestDamageToManifestAfterCleanShutdownKeepsLogStart(t *testing.T) {
	w := scenario{run: func(w *writer) { w.raiseStart(w.want.bases[2] + 1); w.shutDown() }}.play(t, 0, nil)
	w.requireIntact(t, w.killAndStart(t, true, lostManifest))
}

func TestDamageCanBeAcceptedWithoutReusingOffsets(t *testing.T) {
	w := flushedLog.play(t, 0, nil)
	lostEnd := damage{file: segmentPath(w.want.sealed)}
	require.NoError(t, w.node.disk.Flip(segmentPath(0), 70, 1))
	require.ErrorIs(t, w.killAndStart(t, false, lostEnd).err, persistence.ErrCorrupt)
	n := w.killAndStart(t, false, lostEnd, acceptance)
	for range 2 {
		require.NoError(t, n.err)
		require.NoError(t, n.scrub())
		require.Equal(t, w.want.end(), n.log.End())
		served, err := n.readAll()
		require.NoError(t, err)
		require.Equal(t, w.want.between(2, w.want.sealed), served, "only the first batch and the last segment are lost")
		n = startNode(t.Context(), n.disk.Restart(faultfs.LoseNothing, nil), false)
	}
	_, err := n.disk.Stat(acceptance.file)
	require.ErrorIs(t, err, fs.ErrNotExist, "the acceptance does not extend to later damage")
}
