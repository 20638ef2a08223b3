package cut

import (
	"math"
	"sort"

	"kagami/messages"
)

// never is later than every sweep and higher than every offset.
const never = math.MaxInt64

// log is what a tracker knows about a mirrored partition, or about a partition of one of the source's two
// internal topics.
type log struct {
	tp      messages.TopicPartition
	topic   *topic // nil for an internal log
	removed bool   // it is no longer mirrored
	joined  bool   // a report about the log has arrived
	end     int64  // the tracker knows every batch below this offset
	samples []sample
	streams map[int64]*stream // by producer ID

	// The log's history before it joined is unknown. joinedAt is a time just after the last sweep before it joined.
	// unknownBelow is the log's end in the first sweep after it joined. Both are 0 if the log has no unknown history.
	joinedAt, unknownBelow int64
	// forgotten means that the tracker has dropped decisions whose markers the log may still get.
	forgotten bool
	// since is a time just after the last sweep before the log joined for the first time. waitFor is a time that the
	// cut must pass before the log has a point. It is raised when the tracker gives up a transaction that touches the
	// log, or finds a contradiction.
	since, waitFor int64
	// cleanAt is [Report.CleanAt]. It says nothing about the transactions that commit offsets on the log.
	cleanAt int64
	// at is a time before which everything that the source committed to this log is in the cut.
	at int64
	// resolved holds the runs whose outcome is final, for as long as their markers are beyond cutEnd.
	resolved []*run
	offsets  map[string]Commit // the latest final commit of each transactional group on this partition

	// The remaining fields are recomputed for each cut.
	cutEnd int64
	stable int64 // the first offset of the earliest open or excluded run, or cutEnd
	holder *log  // the log whose missing records keep the cut from advancing here
	unsure bool  // a transaction from the unknown history is open or excluded
}

// sample says that the sweeps from first to last found the same end offset on the source.
type sample struct{ first, last, end int64 }

func (l *log) addSample(at, end int64) {
	n := len(l.samples)
	switch {
	case end < l.end || (n > 0 && end < l.samples[n-1].end):
		return // a stale response from a former leader
	case n > 0 && end == l.samples[n-1].end:
		l.samples[n-1].last = at
	default:
		l.samples = append(l.samples, sample{at, at, end})
	}
	if l.joined && l.unknownBelow == never {
		l.unknownBelow = end
	}
}

func (l *log) searchSample(offset int64) int {
	return sort.Search(len(l.samples), func(i int) bool { return l.samples[i].end > offset })
}

// firstWith returns the first sweep that is known to contain an offset, or never.
func (l *log) firstWith(offset int64) int64 {
	if i := l.searchSample(offset); i < len(l.samples) {
		return l.samples[i].first
	}
	return never
}

// lastWithout returns the last sweep that is known not to contain an offset, or 0.
func (l *log) lastWithout(offset int64) int64 {
	if i := l.searchSample(offset); i > 0 {
		return l.samples[i-1].last
	}
	return 0
}

// covered returns the last sweep whose records the tracker knows completely, or 0.
func (l *log) covered() int64 { return l.lastWithout(l.end) }

func (l *log) streamOf(producer int64) *stream {
	s := l.streams[producer]
	if s == nil {
		s = &stream{log: l, producer: producer, before: bounds{earlier, earlier}}
		l.streams[producer] = s
	}
	return s
}

// topic is a node of a disjoint-set forest. Topics are in one set if transactions connect them.
type topic struct {
	name   string
	parent *topic
	applications
}

// root returns the topic with the lowest name in the set.
func (t *topic) root() *topic {
	for t.parent != nil {
		if t.parent.parent != nil {
			t.parent = t.parent.parent
		}
		t = t.parent
	}
	return t
}

// connect merges the sets of t, which may be nil, and other, and returns the new root.
func (t *topic) connect(other *topic) *topic {
	if t == nil {
		return other.root()
	}
	a := t.root()
	b := other.root()
	if a.name > b.name {
		a, b = b, a
	}
	if a != b {
		b.parent = a
	}
	return a
}
