package cut

import (
	"maps"
	"slices"

	"kagami/messages"
	"kagami/messages/batch"
)

// Report describes the batches that a log has gained since its previous report.
type Report struct {
	// Joined means that the report does not continue an earlier one, because it is the first or because
	// records have been removed in between. It then has a run for every transaction that is open.
	Joined bool `json:",omitempty"`
	// CleanAt is set only in a first report that includes every transactional batch that the log has ever had. It is a
	// time up to which the log is known to have had no such batch. It must be 0 if the log may have skipped offsets of
	// the source since the tracker started, because the skipped offsets may have held transactional batches.
	CleanAt int64 `json:"-"`
	End     int64
	// Runs are in the order of their markers, and the open ones come last.
	Runs []Run `json:",omitempty"`
	// Commits has the offsets that were committed outside transactions. Only __consumer_offsets has any.
	Commits []Commit `json:"-"`
}

// Run is one producer's transactional batches in one log, up to its next marker.
type Run struct {
	Producer   int64
	First, End int64 // the offsets of its data; equal if it has none
	Marker     int64 // the marker's offset, or messages.NoOffset while the run is open
	Epoch      int16 // the marker's producer epoch
	Time       int64 `json:",omitempty"` // the marker's timestamp
	Committed  bool
	Commits    []Commit `json:"-"`
}

// Commit is a record of __consumer_offsets about a mirrored partition.
type Commit struct {
	At    int64 // the record's offset
	Group string
	Input messages.TopicPartition
	Offset
}

// Offset is a committed offset. Its Value is messages.NoOffset if it was deleted.
type Offset struct {
	Value    int64
	Metadata string `json:",omitempty"`
}

// Scanner builds a [Report] from consecutive batches.
type Scanner struct {
	report Report
	open   map[int64]Run
	holes  bool
}

// NewScanner returns a scanner for the batches from the given offset on.
func NewScanner(from int64) *Scanner {
	return &Scanner{report: Report{End: from}, open: map[int64]Run{}}
}

// Add adds the next batch. raw is needed only for a control batch, and commits only for a batch of
// __consumer_offsets. The error wraps batch.ErrCorrupt if a marker is malformed.
func (s *Scanner) Add(h batch.Header, raw []byte, commits []Commit) error {
	s.holes = s.holes || !h.Follows(s.report.End) || h.LacksRecords()
	s.report.End = h.LastOffset() + 1
	if !h.IsTransactional() || h.Records == 0 {
		s.report.Commits = append(s.report.Commits, commits...)
		return nil
	}
	r, known := s.open[h.ProducerID]
	if !known {
		r = Run{Producer: h.ProducerID, First: h.BaseOffset, End: h.BaseOffset, Marker: messages.NoOffset}
	}
	if !h.IsControl() {
		r.End = s.report.End
		r.Commits = append(r.Commits, commits...)
		s.open[h.ProducerID] = r
		return nil
	}
	control, err := batch.ParseControl(raw)
	if err != nil || (control.Type != batch.ControlCommit && control.Type != batch.ControlAbort) {
		return err
	}
	r.Marker = h.BaseOffset
	r.Epoch = h.ProducerEpoch
	r.Committed = control.Type == batch.ControlCommit
	r.Time = h.MaxTimestamp
	s.report.Runs = append(s.report.Runs, r)
	delete(s.open, h.ProducerID)
	return nil
}

// Runs returns the number of runs so far.
func (s *Scanner) Runs() int { return len(s.report.Runs) + len(s.open) }

// Report returns the result. complete is false if offsets were missing, as they are after compaction. The
// report must then not be used.
func (s *Scanner) Report() (r Report, complete bool) {
	r = s.report
	for _, id := range slices.Sorted(maps.Keys(s.open)) {
		r.Runs = append(r.Runs, s.open[id])
	}
	return r, !s.holes
}
