package metadata

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"

	"kagami/persistence"
	"kagami/persistence/faultfs"
)

// TestImageSurvivesCrashDuringSnapshot crashes at each file system operation while snapshots are
// written. After a restart, the store must load the same metadata as before the crash.
func TestImageSurvivesCrashDuringSnapshot(t *testing.T) {
	for _, loss := range []faultfs.Loss{faultfs.LoseNothing, faultfs.LoseUnsynced, faultfs.LoseSome} {
		for crashAt := 1; ; crashAt++ {
			fsys := faultfs.New()
			if err := errors.Join(fsys.MkdirAll("/d"), fsys.SyncDir("/")); err != nil {
				t.Fatal(err)
			}
			base := fsys.Effects()
			fsys.CrashAt = base + crashAt
			p := newFakePartition()
			var want []byte
			for iteration := range 4 {
				s, err := Open(t.Context(), Options{
					Journal: p, Source: p, Dir: "/d", FS: fsys, SnapshotRecords: 5, Now: func() int64 { return 1 },
				})
				if err != nil {
					if !fsys.Crashed() {
						t.Fatalf("open: %v", err)
					}
					break
				}
				mustAppend(t, s, append(topicRecords(string(rune('a'+iteration)), byte(iteration+1), 5),
					topicConfig(string(rune('a'+iteration)), "k", "v"))...)
				want = encodeImage(t, s.Image())
				closeAndAwaitSnapshot(t, s)
			}
			done := !fsys.Crashed()
			after := fsys.Restart(loss, rand.New(rand.NewPCG(uint64(crashAt), 1)))
			s := openStore(t, p, func(o *Options) {
				o.FS = after
				o.Dir = "/d"
			})
			if !bytes.Equal(encodeImage(t, s.Image()), want) {
				t.Fatalf("loss %v, crash at effect %d: the reloaded image differs", loss, crashAt)
			}
			s.Close()
			if done {
				if crashAt < 10 || p.LogStart() == 0 {
					t.Fatalf("only %d effects, log start %d: nothing was tested", crashAt, p.LogStart())
				}
				break
			}
		}
	}
}

// FuzzSnapshot checks that a corrupt snapshot yields ErrCorrupt or ErrBadRecord, never a partial
// image.
func FuzzSnapshot(f *testing.F) {
	var good bytes.Buffer
	img, err := EmptyImage().Apply(0, append(topicRecords("a", 1, 3), controllerClaimRecord(1, 1)))
	if err != nil {
		f.Fatal(err)
	}
	if err := encodeSnapshot(&good, img.New, 1, 1); err != nil {
		f.Fatal(err)
	}
	f.Add(uint16(0), byte(0), uint16(0))
	f.Add(uint16(100), byte(4), uint16(9))
	f.Fuzz(func(t *testing.T, pos uint16, mask byte, trim uint16) {
		b := bytes.Clone(good.Bytes())
		if int(pos) < len(b) {
			b[pos] ^= mask
		}
		b = b[:max(0, len(b)-int(trim))]
		fsys := faultfs.New()
		name := "/d/" + snapshotName(5, 1)
		if err := fsys.MkdirAll("/d"); err != nil {
			t.Fatal(err)
		}
		fl, err := fsys.OpenFile(name, true)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := fl.WriteAt(b, 0); err != nil {
			t.Fatal(err)
		}
		got, err := readSnapshotFile(fsys, name)
		switch {
		case err != nil && !errors.Is(err, persistence.ErrCorrupt) && !errors.Is(err, ErrBadRecord):
			t.Fatal(err)
		case err == nil && len(got.Topics()) != 1:
			t.Fatal("loaded a partial image")
		}
	})
}
