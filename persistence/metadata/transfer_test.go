package metadata

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/persistence"
)

// If the log no longer has the next records to apply and Options.Missed is not set, replay stops
// and leaves the image unchanged. The store can be reopened with a peer's snapshot.
func TestReplayStopsWhenUnappliedRecordsAreGone(t *testing.T) {
	from := newFakePartition()
	dir := t.TempDir()
	p := newFakePartition()
	failed := make(chan error, 2)
	own := t.TempDir()
	s := openStore(t, p, func(o *Options) {
		o.Dir = own
		o.Failed = func(err error) { failed <- err }
	})
	appendTopics(t, s, 0, 2)
	at := s.Image().Offset()
	var other *Store
	for i := range 4 {
		other = openStore(t, from, func(o *Options) {
			o.Dir = dir
			o.SnapshotRecords = 5
		})
		appendTopics(t, other, 10*i, 10*i+10)
		closeAndAwaitSnapshot(t, other)
	}

	from.mu.Lock()
	p.mu.Lock()
	p.bytes = bytes.Clone(from.bytes)
	p.start = from.start
	p.end = from.end
	watchers := p.watchers
	p.mu.Unlock()
	from.mu.Unlock()
	require.Greater(t, p.start, at)
	for _, f := range watchers {
		f()
	}
	require.ErrorIs(t, <-failed, ErrMissed)
	require.Equal(t, at, s.Image().Offset())
	require.NoError(t, s.Close())

	fsys := persistence.OSFS{}
	ok, err := SnapshotsReach(fsys, own, p.start)
	require.NoError(t, err)
	require.False(t, ok)
	name, content, err := newestSnapshot(fsys, dir)
	require.NoError(t, err)
	end, err := PutSnapshot(fsys, own, name, content)
	require.NoError(t, err)
	require.GreaterOrEqual(t, end, p.start)
	ok, err = SnapshotsReach(fsys, own, p.start)
	require.NoError(t, err)
	require.True(t, ok)
	again := openStore(t, p, func(o *Options) { o.Dir = own })
	require.Equal(t, encodeImage(t, other.Image()), encodeImage(t, again.Image()))
	require.Empty(t, failed)
}

// If the log no longer has the next records to apply, the store continues from the peer's snapshot
// that Options.Missed provides. It notifies subscribers once and remembers which offsets it
// skipped.
func TestStoreSkipsGapWithPeerSnapshot(t *testing.T) {
	from := newFakePartition()
	dir := t.TempDir()
	own := t.TempDir()
	p := newFakePartition()
	s := openStore(t, p, func(o *Options) {
		o.Dir = own
		o.Failed = func(err error) { t.Error(err) }
		o.Missed = func(context.Context) error {
			name, content, err := newestSnapshot(persistence.OSFS{}, dir)
			if err == nil {
				_, err = PutSnapshot(persistence.OSFS{}, own, name, content)
			}
			return err
		}
	})
	appendTopics(t, s, 100, 102) // these topics are not in the peer's snapshot
	at := s.Image().Offset()
	deltas := make(chan Delta, 100)
	defer s.Subscribe(func(d Delta) { deltas <- d })()
	require.Equal(t, int64(-1), (<-deltas).Old.Offset())
	var other *Store
	for i := range 4 {
		other = openStore(t, from, func(o *Options) {
			o.Dir = dir
			o.SnapshotRecords = 5
		})
		appendTopics(t, other, 10*i, 10*i+10)
		closeAndAwaitSnapshot(t, other)
	}
	start := from.start // the store trims p further once it has a snapshot of its own
	copyPartition(from, p)
	require.Greater(t, start, at)
	require.NoError(t, s.WaitFor(t.Context(), p.end-1))
	require.Equal(t, encodeImage(t, other.Image()), encodeImage(t, s.Image()))
	d := <-deltas
	require.Equal(t, at, d.Old.Offset())
	require.GreaterOrEqual(t, d.New.Offset()+1, start)
	for _, img := range []*Image{d.Old, d.New} {
		for _, topic := range img.Topics() {
			require.Contains(t, d.Topics, topic.Name)
		}
	}
	for field, changed := range reflect.ValueOf(d).Fields() {
		if changed.Kind() == reflect.Bool && field.Name != "Rekeyed" { // the store purges its files in any case
			require.True(t, changed.Bool(), "subscribers would miss a change of %s", field.Name)
		}
	}
	require.True(t, s.wasSkipped(at+1))
	require.False(t, s.wasSkipped(at))
	require.False(t, s.wasSkipped(d.New.Offset()+1))
	appendTopics(t, s, 200, 202)
	require.NotNil(t, s.Image())
}

// copyPartition replaces the log of dst with that of src and notifies the watchers of dst.
func copyPartition(src, dst *fakePartition) {
	src.mu.Lock()
	dst.mu.Lock()
	dst.bytes = bytes.Clone(src.bytes)
	dst.start = src.start
	dst.end = src.end
	watchers := dst.watchers
	dst.mu.Unlock()
	src.mu.Unlock()
	for _, f := range watchers {
		f()
	}
}

func TestPutSnapshotRejectsInvalidSnapshots(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, newFakePartition(), func(o *Options) {
		o.Dir = dir
		o.SnapshotRecords = 5
	})
	appendTopics(t, s, 0, 10)
	closeAndAwaitSnapshot(t, s)
	fsys := persistence.OSFS{}
	name, content, err := newestSnapshot(fsys, dir)
	require.NoError(t, err)
	flipped := bytes.Clone(content)
	flipped[len(flipped)/2] ^= 1
	for what, bad := range map[string]struct {
		name    string
		content []byte
	}{
		"short": {name, content[:len(content)-1]}, "empty": {name, nil}, "flipped": {name, flipped},
		"no name": {"x", content}, "path": {"../" + name, content},
	} {
		into := t.TempDir()
		_, err := PutSnapshot(fsys, into, bad.name, bad.content)
		require.ErrorIs(t, err, persistence.ErrCorrupt, what)
		left, err := os.ReadDir(into)
		require.NoError(t, err)
		require.Empty(t, left, what)
	}
	// A corrupt snapshot is not offered to other nodes.
	require.NoError(t, os.WriteFile(filepath.Join(dir, name), flipped, 0o600))
	if older, _, err := newestSnapshot(fsys, dir); (err == nil && older == name) ||
		(err != nil && !errors.Is(err, persistence.ErrNotFound)) {
		t.Errorf("%s, %v", older, err)
	}
}
