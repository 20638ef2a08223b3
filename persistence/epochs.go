package persistence

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"
	"sort"
	"strconv"

	"kagami/messages"
)

// epochCache is the leader epoch history of a log. Epochs and start offsets are strictly
// increasing. Unlike Kafka's LeaderEpochFileCache, it gains entries only from batches, not from
// elections. It is guarded by logContents.mu.
type epochCache struct {
	entries []EpochEntry
}

// assign records the epoch of the batch at offset and reports whether the cache changed. As in
// Kafka, it first removes any entries that conflict with the batch.
func (c *epochCache) assign(epoch int32, offset int64) bool {
	if epoch < 0 {
		return false
	}
	n := len(c.entries)
	if n > 0 && c.entries[n-1].Epoch == epoch && c.entries[n-1].StartOffset <= offset {
		return false
	}
	for n > 0 && (c.entries[n-1].Epoch >= epoch || c.entries[n-1].StartOffset >= offset) {
		n--
	}
	c.entries = append(c.entries[:n:n], EpochEntry{Epoch: epoch, StartOffset: offset})
	return true
}

func (c *epochCache) latest() int32 {
	if len(c.entries) == 0 {
		return messages.NoEpoch
	}
	return c.entries[len(c.entries)-1].Epoch
}

func (c *epochCache) endOffset(epoch int32, end int64) (int32, int64, bool) {
	i := sort.Search(len(c.entries), func(i int) bool { return c.entries[i].Epoch > epoch })
	if i == 0 {
		return messages.NoEpoch, messages.NoOffset, false
	}
	if i < len(c.entries) {
		end = c.entries[i].StartOffset
	}
	return c.entries[i-1].Epoch, end, true
}

func (c *epochCache) forOffset(offset int64) int32 {
	i := sort.Search(len(c.entries), func(i int) bool { return c.entries[i].StartOffset > offset })
	if i == 0 {
		return messages.NoEpoch
	}
	return c.entries[i-1].Epoch
}

// truncateEnd drops entries that start at or above offset.
func (c *epochCache) truncateEnd(offset int64) bool {
	n := len(c.entries)
	for n > 0 && c.entries[n-1].StartOffset >= offset {
		n--
	}
	changed := n < len(c.entries)
	c.entries = c.entries[:n:n]
	return changed
}

// truncateStart drops the epochs that end at or before logStart. The epoch that contains logStart
// then begins at logStart. The result reports whether the cache changed.
func (c *epochCache) truncateStart(logStart int64) bool {
	i := sort.Search(len(c.entries), func(i int) bool { return c.entries[i].StartOffset > logStart })
	if i == 0 || (i == 1 && c.entries[0].StartOffset == logStart) {
		return false
	}
	e := c.entries[i-1]
	e.StartOffset = logStart
	c.entries = append([]EpochEntry{e}, c.entries[i:]...)
	return true
}

func (c *epochCache) clone() []EpochEntry { return slices.Clone(c.entries) }

// readEpochs reads the epoch checkpoint of the log in dir. It returns no entries with an error.
func readEpochs(fsys FS, dir string) ([]EpochEntry, error) {
	name := filepath.Join(dir, epochFile)
	b, err := fsys.ReadFile(name)
	if err != nil {
		return nil, storageError("read", name, err)
	}
	return decodeEpochs(name, b)
}

// writeEpochs durably replaces the epoch checkpoint, and syncs the log's directory.
func (d *logFiles) writeEpochs(entries []EpochEntry) error {
	return writeFileAtomic(d.fs, filepath.Join(d.dir, epochFile), encodeEpochs(entries), true)
}

// encodeEpochs returns Kafka's leader-epoch-checkpoint format: the version, the entry count, and
// one "epoch startOffset" line per entry.
func encodeEpochs(entries []EpochEntry) []byte {
	b := fmt.Appendf(nil, "0\n%d\n", len(entries))
	for _, e := range entries {
		b = fmt.Appendf(b, "%d %d\n", e.Epoch, e.StartOffset)
	}
	return b
}

func decodeEpochs(name string, data []byte) ([]EpochEntry, error) {
	bad := func(why string) ([]EpochEntry, error) {
		return nil, corruptFileError(name, why)
	}
	lines := bytes.Split(bytes.TrimSuffix(data, []byte("\n")), []byte("\n"))
	if len(lines) < 2 || string(lines[0]) != "0" {
		return bad("unknown version of the epoch checkpoint")
	}
	n, err := strconv.Atoi(string(lines[1]))
	if err != nil || n != len(lines)-2 {
		return bad("entry count does not match the number of lines")
	}
	var out []EpochEntry
	for _, line := range lines[2:] {
		var e EpochEntry
		before, after, ok := bytes.Cut(line, []byte(" "))
		epoch, err1 := strconv.ParseInt(string(before), 10, 32)
		start, err2 := strconv.ParseInt(string(after), 10, 64)
		isParsed := ok && err1 == nil && err2 == nil
		if !isParsed || epoch < 0 || start < 0 {
			return bad("malformed line")
		}
		e.Epoch = int32(epoch)
		e.StartOffset = start
		if k := len(out); k > 0 && (out[k-1].Epoch >= e.Epoch || out[k-1].StartOffset >= e.StartOffset) {
			return bad("epochs out of order")
		}
		out = append(out, e)
	}
	return out, nil
}
