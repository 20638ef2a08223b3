//go:build !race

package damage

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/faultfs"
)

// orderedFS lists directories in a fixed order, so that a crash point is the same in every run.
type orderedFS struct{ *faultfs.FS }

func (f orderedFS) ReadDir(dir string) ([]persistence.FileInfo, error) {
	list, err := f.FS.ReadDir(dir)
	slices.SortFunc(list, func(a, b persistence.FileInfo) int { return strings.Compare(a.Name, b.Name) })
	return list, err
}

// files holds the content of every file under a directory, by path.
type files map[string][]byte

func listFiles(disk *faultfs.FS, dir string) files {
	all := files{}
	entries, _ := disk.ReadDir(dir)
	for _, e := range entries {
		name := filepath.Join(dir, e.Name)
		if e.Dir {
			maps.Copy(all, listFiles(disk, name))
		} else {
			all[name], _ = disk.ReadFile(name)
		}
	}
	return all
}

func (f files) hold(r record) bool {
	for _, content := range f {
		if bytes.Contains(content, []byte(r.value)) {
			return true
		}
	}
	return false
}

// damage is a change to one file. The zero value changes nothing.
type damage struct {
	file, how string
	content   []byte // nil if the file is deleted
}

func (d damage) apply(disk *faultfs.FS) error {
	switch {
	case d.file == "":
		return nil
	case d.content == nil:
		return errors.Join(disk.Remove(d.file), disk.SyncDir(filepath.Dir(d.file)))
	}
	f, err := disk.OpenFile(d.file, true)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(d.content, 0)
	return errors.Join(err, f.Truncate(int64(len(d.content))), f.Sync())
}

// segmentBase returns the base offset of the damaged file if that is a segment.
func (d damage) segmentBase() (int64, bool) {
	digits, suffix, _ := strings.Cut(filepath.Base(d.file), ".")
	base, err := strconv.ParseInt(digits, 10, 64)
	return base, err == nil && strings.HasPrefix(suffix, "log")
}

// isHarmless reports whether the damaged file can be rebuilt from the others, so that no error is
// acceptable.
func (d damage) isHarmless() bool {
	return d.file == "" || slices.ContainsFunc([]string{
		"index", ".snapshot", "leader-epoch-checkpoint", "partition.metadata",
	}, func(kind string) bool {
		return strings.Contains(filepath.Base(d.file), kind)
	})
}

// variations selects the positions at which a file is damaged, in addition to some fixed ones.
type variations struct {
	earlierSizes []int // truncation to a size that the file once had leaves it looking valid
	// Batches from this offset on keep their base offset and epoch, because no checksum covers those
	// fields before a flush.
	unverified int64
	everyByte  bool // flip each of the first 240 bytes, which span two batches or a manifest's fields
}

func damagesOf(name string, content []byte, v variations) []damage {
	n := len(content)
	all := []damage{{name, "deleted", nil}}
	if n == 0 {
		return all
	}
	all = append(all, damage{name, "zeroed", make([]byte, n)})
	sizes := []int{0, n / 2}
	flips := []int{n / 2, n - 2}
	unprotected := map[int]bool{}
	_, isSegment := all[0].segmentBase()
	if !all[0].isHarmless() {
		all = append(all, damage{name, "second half zeroed", slices.Concat(content[:n/2], make([]byte, n-n/2))})
		sizes = append(append(sizes, n-1), v.earlierSizes...)
	}
	if !all[0].isHarmless() && !isSegment {
		flips = append(flips, 0, 40, n/4, 3*n/4)
	}
	for pos := 0; v.everyByte && pos < 240; pos++ {
		flips = append(flips, pos)
	}
	for _, size := range distinctBelow(n, sizes) {
		all = append(all, damage{name, fmt.Sprint("truncated to ", size), content[:size]})
	}
	for pos := 0; isSegment && pos < n; {
		h, err := batch.ParseHeader(content[pos:])
		if err != nil {
			break
		}
		if pos+h.Size() == n {
			flips = append(flips, 7, pos+7, pos+11, pos+15, pos+26) // base offsets, length, epoch and last offset delta
		}
		for i := range 16 {
			unprotected[pos+i] = h.BaseOffset >= v.unverified && (i < 8 || i >= 12)
		}
		pos += h.Size()
	}
	for _, pos := range distinctBelow(n, flips) {
		if !unprotected[pos] {
			flipped := slices.Clone(content)
			flipped[pos] ^= 1
			all = append(all, damage{name, fmt.Sprint("flipped at ", pos), flipped})
		}
	}
	return all
}

func distinctBelow(limit int, values []int) []int {
	slices.Sort(values)
	return slices.DeleteFunc(slices.Compact(values), func(v int) bool { return v < 0 || v >= limit })
}
