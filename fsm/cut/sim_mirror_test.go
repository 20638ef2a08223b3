package cut_test

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"kagami/fsm/cut"
	"kagami/messages"
	"kagami/messages/batch"
)

const stepMillis = 500

type sweep struct {
	at   int64
	ends map[messages.TopicPartition]int64
}

// snapshot is an ordinary sync of group offsets and log starts.
type snapshot struct {
	begunAt, readAt int64
	offsets         map[*position]int64
	starts          map[*partition]int64
}

// coordinator has everything that a crash of the mirror's coordinator loses.
type coordinator struct {
	*cut.Tracker
	startedAt int64
	result    cut.Result
	polled    map[*partition]bool // while it covered a sweep begun after the start
	clean     map[*partition]cleanLog
	syncedAt  int64 // the end of the first sync that was begun after the start and that the horizon has passed
}

// cleanLog says that a log had no transactional batch below end, and covered the sweep at the given time.
type cleanLog struct{ at, end int64 }

// mirror models the caller of the package: the leaders of the copies, and the coordinator.
type mirror struct {
	*source
	copies      []*partition
	byName      map[messages.TopicPartition]*partition
	without     string // the exclusion rule to ignore
	patience    int64  // if not 0, replaces that of the trackers
	lateTopic   string // the trackers ignore it until lateUntil
	lateUntil   int64
	actions     int // of the source in each step
	troublePct  int // scales the rates of lag, crashes and lost responses
	syncSteps   int // the mean number of steps between two syncs
	unsynced    int // the steps since the last one
	sweeps      []sweep
	snapshots   []snapshot
	synced      map[*position]int64
	released    int64
	syncedAt    int64 // when the latest sync that has taken effect began
	stored      cut.Point
	coordinator *coordinator
	stoppedAt   int64
	counts      map[string]int
}

func newMirror(s *source, without string) *mirror {
	m := &mirror{
		source: s, without: without, byName: map[messages.TopicPartition]*partition{}, synced: map[*position]int64{},
		actions: pick(s.rng, []int{8, 25, 60}), troublePct: pick(s.rng, []int{0, 50, 100, 200}),
		syncSteps: pick(s.rng, []int{1, 2, 6}), counts: map[string]int{},
	}
	for _, p := range s.data {
		if p.replica != nil {
			m.copies = append(m.copies, p)
			m.byName[p.tp] = p
		}
	}
	return m
}

func (m *mirror) trouble(percent int) bool {
	return !m.calm && m.rng.IntN(10_000) < percent*m.troublePct
}

// elapse lets the source and the fetchers work for up to the given number of actions.
func (m *mirror) elapse(actions int) {
	for range m.rng.IntN(actions + 1) {
		m.act()
		if m.chance(20) {
			m.fetch(pick(m.rng, m.copies))
		}
	}
	m.now++
}

func (m *mirror) fetch(p *partition) {
	r := p.replica
	to := p.end()
	if !m.alive() || (!m.calm && m.now < r.stalledUntil) {
		return
	}
	if r.end < p.start {
		m.tracef("gap in %s from %d to %d", p.tp, r.end, p.start)
		r.beforeGaps = append(r.beforeGaps, r.segment)
		r.segment = segment{start: p.start, end: p.start}
		r.mirrored = p.start
		r.holeAt = m.now
	}
	if m.trouble(15) {
		to = r.end + m.rng.Int64N(to-r.end+1)
	}
	for _, next := range p.records[r.end:to] {
		if next.raw == nil {
			continue
		}
		if next.offset != r.end {
			r.holeAt = m.now
		}
		if err := r.AppendMirrored(next.raw); err != nil {
			panic(err)
		}
	}
}

// cover updates the sweeps that the copies cover, and returns the horizon: the time up to which all are copied.
func (m *mirror) cover() int64 {
	horizon := int64(math.MaxInt64)
	for _, p := range m.copies {
		r := p.replica
		for i := r.covered; i < len(m.sweeps); i++ {
			if end, ok := m.sweeps[i].ends[p.tp]; ok && end > r.end {
				break
			} else if ok {
				r.covered = i + 1
				r.coveredAt = m.sweeps[i].at
			}
		}
		horizon = min(horizon, r.coveredAt)
	}
	return horizon
}

// step lets half a second pass, and then runs one step of the coordinator.
func (m *mirror) step() error {
	for range 4 {
		m.now += stepMillis / 5
		m.elapse(m.actions / 2)
	}
	for _, p := range m.copies {
		if m.trouble(2) {
			p.replica.stalledUntil = m.now + m.rng.Int64N(4000)
		}
		if m.trouble(1) { // its leader crashes
			p.replica.stalledUntil, p.replica.silentUntil = m.now+m.rng.Int64N(2000), m.now+m.rng.Int64N(2000)
		}
		m.fetch(p)
		if p.compact && m.chance(20) {
			m.compactCopy(p)
		}
	}
	m.unsynced++
	if m.rng.IntN(m.syncSteps) == 0 || (m.calm && m.unsynced > calmSteps/2) { // a first point needs a sync
		m.unsynced = 0
		m.sync()
	}
	m.release()
	if m.trouble(1) {
		m.tracef("the coordinator crashes")
		m.coordinator = nil
		m.snapshots = nil
	}
	if m.coordinator == nil {
		m.start()
	}
	return m.coordinate()
}

func (m *mirror) start() {
	var transactions, offsets []int64
	for _, p := range m.txnLogs {
		m.elapse(1)
		transactions = append(transactions, p.end())
	}
	for _, p := range m.offsets {
		m.elapse(1)
		offsets = append(offsets, p.lastStable())
	}
	if m.alive() {
		m.tracef("a tracker starts at %v and %v", transactions, offsets)
		m.coordinator = &coordinator{
			Tracker:   cut.NewTracker(transactions, offsets, m.isMirrored),
			startedAt: m.now, polled: map[*partition]bool{}, clean: map[*partition]cleanLog{},
		}
		if m.patience != 0 {
			m.coordinator.GiveUpAfter(m.patience)
		}
	}
}

func (m *mirror) isMirrored(tp messages.TopicPartition) bool {
	return m.byName[tp] != nil && (tp.Topic != m.lateTopic || m.now >= m.lateUntil)
}

func (m *mirror) coordinate() error {
	c := m.coordinator
	if c == nil {
		return nil
	}
	c.Resume(m.stored, m.now)
	ends := m.poll()
	m.readOffsets()
	for i := 0; i < 4 && len(c.result.Ambiguous) > 0; i++ {
		m.sweep()
	}
	m.sweep()
	m.readInternalLogs()
	for tp := range c.Positions() {
		for _, p := range m.copies {
			if p.tp.Topic == tp.Topic {
				c.Track(p.tp)
			}
		}
	}
	result, err := c.AdvanceWithout(m.without)
	if err != nil {
		return err
	}
	m.tracef("computed %+v", result)
	if len(result.Contradicted) > 0 {
		return fmt.Errorf("%w in %v", cut.ErrContradiction, result.Contradicted)
	}
	for _, p := range m.copies {
		// Without a rule, only the final logs count as evidence.
		if before, now := c.result.Stable[p.tp], result.Stable[p.tp]; now < before && m.without == "" {
			return fmt.Errorf("the stable offset of %s fell from %d to %d", p.tp, before, now)
		}
	}
	c.result = result
	warmup := cut.Warmup{Earliest: math.MaxInt64}
	if len(c.polled) == len(m.copies) && c.syncedAt != 0 {
		warmup = cut.Warmup{Earliest: c.syncedAt, SyncedAt: m.syncedAt, Unsynced: m.released < c.syncedAt}
	}
	m.store(m.stored.Next(result.Usable(warmup, m.stored), m.facts(ends)))
	return nil
}

// readOffsets reads the groups that the tracker has asked for.
func (m *mirror) readOffsets() {
	read := map[string]map[messages.TopicPartition]cut.Offset{}
	for _, g := range m.groups {
		if !slices.Contains(m.coordinator.result.Unread, g.name) || !m.alive() || (!m.calm && m.now%10 == 0) {
			continue
		}
		read[g.name] = map[messages.TopicPartition]cut.Offset{}
		for _, at := range g.positions {
			read[g.name][at.input.tp] = cut.Offset{Value: at.committed}
		}
	}
	m.tracef("read the offsets %v", read)
	m.coordinator.AddOffsets(read)
}

// store may fail, except at a failover.
func (m *mirror) store(next cut.Point) {
	if m.stoppedAt != 0 || !m.trouble(5) {
		m.stored = next
		m.tracef("stored %+v, released %d", next, m.released)
	}
}

func (m *mirror) facts(ends map[*partition]int64) cut.Facts {
	f := cut.Facts{Topics: map[string]cut.TopicFacts{}, Released: m.released}
	for _, p := range m.copies {
		t, known := f.Topics[p.tp.Topic]
		if !known {
			t = cut.TopicFacts{
				Created: 1, Stopped: m.stoppedAt != 0, StoppedAt: m.stoppedAt, Copies: map[int32]cut.Copy{},
			}
		}
		if end, ok := ends[p]; ok {
			t.Copies[p.tp.Partition] = cut.Copy{End: end}
		}
		f.Topics[p.tp.Topic] = t
	}
	return f
}

// poll adds the reports of the leaders, and returns their log ends.
func (m *mirror) poll() map[*partition]int64 {
	c := m.coordinator
	ends := map[*partition]int64{}
	positions := c.Positions()
	m.cover()
	for _, p := range m.copies {
		r := p.replica
		m.elapse(1)
		if (!m.calm && m.now < r.silentUntil) || m.trouble(2) {
			continue
		}
		if !m.isMirrored(p.tp) {
			c.polled[p] = true
			continue
		}
		from, tracked := positions[p.tp]
		ends[p] = r.end
		if r.coveredAt > c.startedAt {
			c.polled[p] = true
		}
		if !tracked && !slices.ContainsFunc(r.entries, entry.IsTransactional) {
			if c.polled[p] && (p.tp.Topic != m.lateTopic || r.coveredAt > m.lateUntil) {
				c.clean[p] = cleanLog{r.coveredAt, r.end}
			}
			continue
		}
		report, ok := r.scan(from)
		clean, known := c.clean[p]
		if !tracked || from == messages.NoOffset {
			// A log that has skipped offsets since the start may have skipped transactional batches.
			report, ok = r.scan(clean.end)
			report.Joined = true
			report.CleanAt = clean.at
			ok = ok && known && r.holeAt < c.startedAt
		}
		if !ok {
			report = cut.Report{Joined: true, End: r.end}
			for _, e := range r.openTransactions() {
				report.Runs = append(report.Runs, cut.Run{
					Producer: e.ProducerID, First: e.BaseOffset, End: r.end, Marker: messages.NoOffset,
				})
			}
		}
		m.tracef("report of %s: %+v", p.tp, report)
		c.AddReport(p.tp, report)
	}
	return ends
}

func (r *replica) scan(from int64) (report cut.Report, complete bool) {
	if from < r.start {
		return cut.Report{}, false
	}
	s := cut.NewScanner(from)
	for _, e := range r.between(from, r.end) {
		if err := s.Add(e.Header, e.raw, nil); err != nil {
			panic(err)
		}
	}
	return s.Report()
}

// sweep samples each end offset at a different instant.
func (m *mirror) sweep() {
	m.now++
	next := sweep{m.now, map[messages.TopicPartition]int64{}}
	logs := slices.Concat(m.txnLogs, m.offsets, m.copies)
	for _, i := range m.rng.Perm(len(logs)) {
		if m.chance(m.actions) {
			m.elapse(1)
		}
		if m.alive() && !m.trouble(2) {
			next.ends[logs[i].tp] = logs[i].end()
		}
	}
	m.tracef("sweep %v", next)
	m.sweeps = append(m.sweeps, next)
	m.coordinator.AddSweep(next.at, next.ends)
}

func (m *mirror) readInternalLogs() {
	c := m.coordinator
	positions := c.Positions()
	unread := func(p *partition) []*record {
		m.elapse(2)
		records := p.records[positions[p.tp]:]
		if !m.alive() {
			return nil
		} else if m.trouble(12) {
			records = records[:m.rng.IntN(len(records)+1)]
		}
		m.tracef("read %s up to %d", p.tp, positions[p.tp]+int64(len(records)))
		return records
	}
	for _, p := range m.txnLogs {
		for _, r := range unread(p) {
			c.AddTransaction(p.tp.Partition, r.offset, r.state)
		}
	}
	for _, p := range m.offsets {
		s := cut.NewScanner(positions[p.tp])
		for _, r := range unread(p) {
			h, _ := batch.ParseHeader(r.raw)
			if err := s.Add(h, r.raw, r.commits); err != nil {
				panic(err)
			}
		}
		report, _ := s.Report()
		c.AddReport(p.tp, report)
	}
}

func (m *mirror) sync() {
	m.now++
	s := snapshot{begunAt: m.now, offsets: map[*position]int64{}, starts: map[*partition]int64{}}
	for _, g := range m.groups {
		m.elapse(2)
		for _, at := range g.positions {
			s.offsets[at] = at.committed
		}
	}
	for _, p := range m.copies {
		s.starts[p] = p.start
	}
	s.readAt = m.now
	if m.alive() {
		m.snapshots = append(m.snapshots, s)
	}
}

// release applies the syncs that both the horizon and the stored point have passed.
func (m *mirror) release() {
	horizon := m.cover()
	c := m.coordinator
	limit := horizon
	if oldest, ok := m.stored.Oldest(); ok {
		limit = min(limit, oldest)
	}
	for _, s := range m.snapshots {
		if c != nil && c.syncedAt == 0 && s.begunAt > c.startedAt && s.readAt < horizon {
			c.syncedAt = s.readAt
		}
	}
	m.applySyncs(limit)
}

func (m *mirror) applySyncs(limit int64) {
	m.snapshots = slices.DeleteFunc(m.snapshots, func(s snapshot) bool {
		if s.readAt >= limit {
			return false
		}
		m.tracef("the sync from %d to %d takes effect", s.begunAt, s.readAt)
		m.released = max(m.released, s.readAt)
		m.syncedAt = max(m.syncedAt, s.begunAt)
		maps.Copy(m.synced, s.offsets)
		for p, start := range s.starts {
			if r := p.replica; start > r.start {
				r.start, r.entries = start, r.between(start, r.end)
			}
		}
		return true
	})
}

func (m *mirror) compactCopy(p *partition) {
	r := p.replica
	below := r.end - 1
	for _, e := range r.openTransactions() {
		below = min(below, e.BaseOffset)
	}
	if stored, ok := m.stored[p.tp.Topic].Partitions[p.tp.Partition]; ok {
		below = min(below, stored.Stable)
	}
	if c := m.coordinator; c != nil {
		if stable, ok := c.result.Stable[p.tp]; ok {
			below = min(below, stable)
		}
	}
	for _, obsolete := range p.obsolete(below, func(r *record) bool { return !r.compacted && !r.compactedOnCopy }) {
		obsolete.compactedOnCopy = true
	}
	r.entries = slices.DeleteFunc(r.entries, func(e entry) bool { return p.records[e.BaseOffset].compactedOnCopy })
	m.tracef("compact the copy of %s below %d", p.tp, below)
}

// lastStep stores the point for the stop. Like any step, it may apply the source's purges.
func (m *mirror) lastStep() error {
	m.stoppedAt = m.now
	if m.coordinator == nil || m.chance(40) {
		m.coordinator = nil
		m.stored = m.stored.Next(nil, m.facts(nil))
		return nil
	}
	return m.coordinate()
}

// failOver returns the offsets and the logs to the stored point.
func (m *mirror) failOver() error {
	m.tracef("fail over to %+v", m.stored)
	for _, p := range m.copies {
		r := p.replica
		target, ok := m.stored.Of(p.tp, m.stoppedAt)
		for _, at := range p.readers {
			if offset, ok := target.Offsets[at.group.name]; ok {
				m.synced[at] = offset.Value
			}
		}
		if ok && r.start > target.End {
			m.counts["gaps undone"]++
		}
		r.crashes = func() bool { return m.chance(25) }
		err := r.stop(target, ok)
		for errors.Is(err, errCrash) {
			err = r.stop(target, ok)
		}
		if err != nil {
			return fmt.Errorf("stop %s: %w", p.tp, err)
		}
		m.counts["batches rolled back"] += len(r.rolledBack)
		m.counts["commits appended"] += len(target.Commit)
		m.tracef("%s is [%d, %d), and was mirrored up to %d", p.tp, r.start, r.end, r.mirrored)
	}
	return nil
}
