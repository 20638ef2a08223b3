package rewind

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"time"
)

const (
	// Span is the least time that the history covers.
	Span = 24 * time.Hour
	// A topic counts as current if its CompleteAt is at most currentMillis before the point. All current topics share
	// one CompleteAt, so that the entry of an idle topic does not change from point to point.
	currentMillis = 30_000
)

// History holds the restore points of one mirror. It keeps them encoded, except for the newest. A method that returns
// records has already applied them to the history, so the history must be loaded again if storing them fails. A History
// is not safe for concurrent use.
type History struct {
	Notes
	times   []int64          // the times of the points, in order
	encoded map[int64][]byte // each point's delta, by time
	// versions holds, for each topic, the sorted times of the points whose delta includes the topic.
	versions map[string][]int64
	latest   map[string]Entry
	holds    Holds
	// compactions holds the changes of each topic's compaction in order, so that the holds need not decode every point.
	compactions map[string][]compactionChange
	// compactedAt holds the time of the point at which compaction was last found turned on for a topic.
	compactedAt map[string]int64
}

// Notes is the part of the history that belongs to no single point.
type Notes struct {
	// HeldFrom is the time of the oldest point that the window keeps. It never moves back.
	HeldFrom int64
	// ShrunkAt is when low disk space began to shorten the window, or 0 if it has its full length again.
	ShrunkAt int64
	Removals []Removal
}

// Load returns the history that the records make up. It fails with [ErrDamaged].
func Load(records map[int64][]byte) (*History, error) {
	h := &History{encoded: map[int64][]byte{}, versions: map[string][]int64{}, latest: map[string]Entry{}}
	h.compactions = map[string][]compactionChange{}
	h.compactedAt = map[string]int64{}
	for _, at := range slices.Sorted(maps.Keys(records)) {
		if at == notesAt {
			if err := decode(records[at], &h.Notes); err != nil {
				return nil, err
			}
			continue
		}
		d, err := decodeDelta(records[at])
		if err != nil {
			return nil, err
		}
		h.append(at, d, records[at])
	}
	return h, nil
}

func (h *History) append(at int64, d delta, value []byte) {
	h.times = append(h.times, at)
	h.encoded[at] = value
	for name, e := range d.Topics {
		h.versions[name] = append(h.versions[name], at)
		h.notePolicy(name, at, e)
		h.latest[name] = e
		h.noteCompaction(name, at, e.RestoreTopic)
	}
}

// Oldest returns the time of the oldest point, or 0.
func (h *History) Oldest() int64 { return h.firstFrom(0) }

// Newest returns the time of the newest point, or 0.
func (h *History) Newest() int64 {
	if len(h.times) == 0 {
		return 0
	}
	return h.times[len(h.times)-1]
}

// HasEnded reports whether the newest point has no mirrored topic.
func (h *History) HasEnded() bool {
	for _, e := range h.latest {
		if !e.Ended {
			return false
		}
	}
	return true
}

// Find returns the time of the newest point that was complete by a time, or 0.
func (h *History) Find(at int64) int64 { return lastUntil(h.times, at) }

func lastUntil(times []int64, at int64) int64 {
	if i, _ := slices.BinarySearch(times, at+1); i > 0 {
		return times[i-1]
	}
	return 0
}

// firstFrom returns the time of the oldest point that is not before a time, or 0.
func (h *History) firstFrom(at int64) int64 {
	if i, _ := slices.BinarySearch(h.times, at); i < len(h.times) {
		return h.times[i]
	}
	return 0
}

// Add adds p, a result of [History.Next], and returns the record to store. It changes nothing if it fails with
// [ErrTooLarge].
func (h *History) Add(p Point) (Record, error) {
	d := delta{CompleteAt: p.At, Topics: map[string]Entry{}}
	for name, e := range p.Topics {
		if !e.Incomplete && !e.Ended && p.At-e.CompleteAt <= currentMillis {
			d.CompleteAt = min(d.CompleteAt, e.CompleteAt)
			e.CompleteAt = 0
		}
		before, known := h.latest[name]
		e.Taken = before.Taken
		if !known || !reflect.DeepEqual(e, before) {
			e.Taken = p.At
			d.Topics[name] = e
		}
		if !e.Ended {
			d.Versions += e.Taken
		}
	}
	value, err := encodeDelta(d)
	if err == nil {
		h.append(p.At, d, value)
	}
	return Record{p.At, value}, err
}

// SaveNotes returns the record with h.Notes.
func (h *History) SaveNotes() (Record, error) {
	value, err := encode(h.Notes)
	return Record{notesAt, value}, err
}

// Point returns the point with the given time, without the topics that had ended. It fails with [ErrDamaged].
func (h *History) Point(at int64) (Point, error) {
	wanted := map[string]int64{}
	for name := range h.versions {
		wanted[name] = at
	}
	head, err := decodeDelta(h.encoded[at])
	if err != nil {
		return Point{}, err
	}
	topics, err := h.read(wanted)
	for name, e := range topics {
		if e.Ended {
			delete(topics, name)
			continue
		}
		e.CompleteAt = cmp.Or(e.CompleteAt, head.CompleteAt)
		topics[name] = e
		head.Versions = head.Versions - e.Taken
	}
	if err == nil && head.Versions != 0 {
		err = ErrDamaged
	}
	return Point{At: at, Topics: topics}, err
}

// read returns the version that each topic had at the given time, if any. It decodes each record once.
func (h *History) read(wanted map[string]int64) (map[string]Entry, error) {
	byRecord := map[int64][]string{}
	for name, at := range wanted {
		if stored := lastUntil(h.versions[name], at); stored != 0 {
			byRecord[stored] = append(byRecord[stored], name)
		}
	}
	out := make(map[string]Entry, len(wanted))
	for at, names := range byRecord {
		d, err := decodeDelta(h.encoded[at])
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			out[name] = d.Topics[name]
		}
	}
	return out, nil
}

// spacing returns the interval at which points of the given age are kept.
func spacing(age time.Duration) time.Duration {
	switch {
	case age < 2*time.Hour:
		return time.Second
	case age < 6*time.Hour:
		return 5 * time.Minute
	case age < 24*time.Hour:
		return 15 * time.Minute
	case age < 7*24*time.Hour:
		return time.Hour
	}
	return 6 * time.Hour
}

// Thin removes the points that are older than the history's span or too close to the next one, except those in use.
func (h *History) Thin(now int64, window time.Duration, inUse []int64) (records []Record, _ error) {
	base := h.Find(now - max(Span, window).Milliseconds())
	kept := map[int64]bool{cmp.Or(base, h.Oldest()): true, h.HeldFrom: true}
	for _, at := range inUse {
		kept[at] = true
	}
	for _, e := range h.latest {
		kept[e.HeldFrom] = kept[e.HeldFrom] || e.HeldFrom >= max(base, h.HeldFrom)
	}
	for _, r := range h.Removals {
		at := h.Find(r.Before)
		kept[at] = kept[at] || at >= base
	}
	for i := len(h.times) - 2; i >= 0; i-- {
		at := h.times[i]
		next := h.times[i+1]
		step := spacing(time.Duration(now-at) * time.Millisecond).Milliseconds()
		if kept[at] || (at >= base && (at-1)/step != (next-1)/step) {
			continue
		}
		removed, err := h.remove(i)
		records = append(records, removed...)
		if err != nil {
			return records, err
		}
	}
	return records, nil
}

// remove deletes the point with index i. The topic versions that the next point still uses move into that point's
// delta.
func (h *History) remove(i int) (records []Record, _ error) {
	at := h.times[i]
	next := h.times[i+1]
	var passed []string
	for name, times := range h.versions {
		if lastUntil(times, next) == at {
			passed = append(passed, name)
		}
	}
	if len(passed) > 0 {
		value, err := h.merge(at, next, passed, i == 0)
		if err != nil {
			return nil, err
		}
		h.encoded[next] = value
		records = []Record{{next, value}}
	}
	for name, times := range h.versions {
		if j, found := slices.BinarySearch(times, at); found {
			h.versions[name] = slices.Delete(times, j, j+1)
		}
		if len(h.versions[name]) == 0 {
			delete(h.versions, name)
			delete(h.latest, name)
			delete(h.compactions, name)
		}
	}
	delete(h.encoded, at)
	h.times = slices.Delete(h.times, i, i+1)
	return append(records, Record{At: at}), nil
}

// merge copies the entries of topics from the delta at the time at into the delta at next, and returns the latter
// encoded. If at is the oldest point, it drops the topics that have ended, because no earlier point has them.
func (h *History) merge(at, next int64, topics []string, isOldest bool) ([]byte, error) {
	from, err := decodeDelta(h.encoded[at])
	if err != nil {
		return nil, err
	}
	into, err := decodeDelta(h.encoded[next])
	if err != nil {
		return nil, err
	}
	topics = slices.DeleteFunc(topics, func(name string) bool { return isOldest && from.Topics[name].Ended })
	for _, name := range topics {
		into.Topics[name] = from.Topics[name]
	}
	value, err := encodeDelta(into)
	for i := 0; err == nil && i < len(topics); i++ {
		j, _ := slices.BinarySearch(h.versions[topics[i]], next)
		h.versions[topics[i]] = slices.Insert(h.versions[topics[i]], j, next)
	}
	return value, err
}
