package cut

import (
	"cmp"
	"maps"
	"slices"

	"kagami/messages"
)

func (c *computation) result() Result {
	out := Result{
		Point: Point{}, Sets: map[string]string{}, Holders: map[string]messages.TopicPartition{},
		Unknown: map[string]int64{}, Unmatched: map[string]bool{},
		Stable: map[messages.TopicPartition]int64{}, Ambiguous: c.ambiguous, Contradicted: c.contradicted,
	}
	c.connectTopics()
	setAt := map[*topic]int64{}
	waiting := c.findExcessiveSets()
	// A transaction in one log's unknown history may have written to any other of its set.
	knownFrom := map[*topic]int64{}
	for _, tp := range slices.SortedFunc(maps.Keys(c.logs), messages.TopicPartition.Compare) {
		l := c.logs[tp]
		if l.topic == nil {
			continue
		}
		set := l.topic.root()
		waiting[set] = waiting[set] || !l.joined || l.unsure
		knownFrom[set] = max(knownFrom[set], l.joinedAt, l.waitFor)
		at, known := setAt[set]
		if !known || l.at < at {
			setAt[set] = l.at
		}
		_, named := out.Holders[set.name]
		takesPrecedence := !named || l.at < at || l.unsure
		if l.holder != nil && takesPrecedence {
			out.Holders[set.name] = l.holder.tp
		}
	}
	c.applyPlainCommits(setAt)
	unread, unknown := c.applyBaselines(setAt)
	out.Unread = unread
	unmatched := c.findUnmatchedSets()
	for tp, l := range c.logs {
		if l.topic == nil {
			continue
		}
		set := l.topic.root()
		p := l.partition()
		out.Stable[tp] = p.Stable
		out.Sets[tp.Topic] = set.name
		if unmatched[set] {
			out.Unmatched[tp.Topic] = true
		}
		if waiting[set] || setAt[set] < knownFrom[set] {
			out.Waiting = append(out.Waiting, tp.Topic)
			if holder, ok := out.Holders[set.name]; ok {
				out.Holders[tp.Topic] = holder
			}
			continue
		}
		if out.Point[tp.Topic].Partitions == nil {
			out.Point[tp.Topic] = Topic{Set: set.name, At: setAt[set], Partitions: map[int32]Partition{}}
		}
		out.Point[tp.Topic].Partitions[tp.Partition] = p
		if unknown[set] {
			out.Unknown[set.name] = max(out.Unknown[set.name], l.since)
		}
	}
	slices.Sort(out.Waiting)
	out.Waiting = slices.Compact(out.Waiting)
	c.addOffsets(out.Point)
	return out
}

// findExcessiveSets returns the sets whose cut undoes too much.
func (c *computation) findExcessiveSets() map[*topic]bool {
	undo := map[*topic]Undo{}
	excessive := map[*topic]bool{}
	for _, r := range c.runs {
		if r.cause != nil && r.log.topic != nil {
			set := r.log.topic.root()
			undo[set] = undo[set].Plus(Undo{r.End - r.First, r.Time, r.Time})
			excessive[set] = undo[set].isExcessive()
		}
	}
	return excessive
}

// findUnmatchedSets returns the sets with an excluded run whose marker matches several commits.
func (c *computation) findUnmatchedSets() map[*topic]bool {
	unmatched := map[*topic]bool{}
	for _, r := range c.runs {
		if r.cause == nil || len(r.owners) <= 1 {
			continue
		}
		for l := range c.touched(r) {
			unmatched[l.topic.root()] = true
		}
	}
	return unmatched
}

// connectTopics puts the topics of all transactions of a producer into one set. Each set has its own point, so a later
// transaction in another set could survive a rollback that removes an earlier one. If a transaction is excluded, the
// set also gets the topic whose missing records exclude it.
func (c *computation) connectTopics() {
	join := func(set *topic, l *log) *topic {
		if l == nil || l.topic == nil {
			return set
		}
		return set.connect(l.topic)
	}
	for _, d := range c.decisions {
		set := join(nil, d.cause)
		for _, s := range d.streams {
			set = join(set, s.log)
		}
		if t := d.topic(); t != nil {
			c.noteTransaction(t, d.producer.ID, d.committed)
		}
	}
	open := map[int64]*topic{} // by producer ID; no decision lists the topics of an open transaction yet
	for _, l := range c.logs {
		for producer, s := range l.streams {
			if s.open != nil {
				open[producer] = join(open[producer], l)
			}
		}
	}
	for _, r := range c.runs {
		c.noteInputs(r)
		set := join(nil, r.cause)
		for l := range c.touched(r) {
			set = join(set, l)
			if l != r.log {
				c.noteTransaction(l.topic, r.Producer, r.Committed)
			}
		}
		for _, d := range r.owners {
			if t := d.topic(); t != nil && set != nil {
				set.connect(t)
			}
		}
	}
}

// topic returns one of the mirrored topics that the transaction wrote to, or nil.
func (d *decision) topic() *topic {
	for _, s := range d.streams {
		if s.log.topic != nil {
			return s.log.topic
		}
	}
	return nil
}

// partition returns the cut of a mirrored log, without its offsets.
func (l *log) partition() Partition {
	p := Partition{End: l.cutEnd, Stable: l.stable}
	add := func(r *run) {
		if r.hasData() && r.Marker >= l.cutEnd {
			p.Stable = min(p.Stable, r.First)
			if r.Committed && r.cause == nil {
				p.Commit = append(p.Commit, r.Producer)
			}
		}
	}
	for _, r := range l.resolved {
		add(r)
	}
	for _, s := range l.streams {
		for _, r := range s.runs {
			add(r)
		}
	}
	slices.Sort(p.Commit)
	return p
}

func (c *computation) storeCommit(commit Commit) {
	if input := c.logs[commit.Input]; input != nil && commit.At >= input.offsets[commit.Group].At {
		input.offsets[commit.Group] = commit
	}
}

// applyPlainCommits applies the commits outside transactions once the cut has everything that preceded them.
func (c *computation) applyPlainCommits(setAt map[*topic]int64) {
	c.plain = slices.DeleteFunc(c.plain, func(p plainCommit) bool {
		input := c.logs[p.Input]
		due := input == nil || p.log.firstWith(p.At) < setAt[input.topic.root()]
		if due {
			c.storeCommit(p.Commit)
		}
		return due
	})
}

func (c *computation) addOffsets(point Point) {
	for _, r := range c.runs {
		for i := 0; r.cause == nil && i < len(r.Commits); i++ {
			c.storeCommit(r.Commits[i])
		}
	}
	for name, t := range point {
		for index, p := range t.Partitions {
			for group, commit := range c.logs[messages.TopicPartition{Topic: name, Partition: index}].offsets {
				if p.Offsets == nil && commit.Value >= 0 {
					p.Offsets = map[string]Offset{}
				}
				if commit.Value >= 0 {
					p.Offsets[group] = commit.Offset
				}
			}
			t.Partitions[index] = p
		}
		point[name] = c.describeApplications(name, t)
	}
}

// prune forgets the transactions that are final, which means aborted or in the cut, and with all their markers known.
// It gives up the unresolved transactions whose decision was read before the time overdue.
func (c *computation) prune(overdue int64) {
	blocked := map[int64]bool{}
	c.decisions = slices.DeleteFunc(c.decisions, func(d *decision) bool {
		switch {
		case blocked[d.producer.ID]:
			return false
		case d.isFinal():
		case d.readAt < overdue && d.complete != messages.NoOffset:
			c.giveUp(d)
		default:
			blocked[d.producer.ID] = true
			return false
		}
		for _, s := range d.streams {
			s.resolveRuns(s.pruned)
			s.pruned++
		}
		if p := c.producers[d.producer.ID]; p != nil && len(d.streams) > 0 {
			p.since = d.complete
			p.sinceEpoch = d.producer.Epoch
		}
		id := c.ids[d.id]
		isIdle := id != nil && id.pending == nil
		if isIdle && (id.lastCommit == nil || id.lastCommit == d || id.lastCommit.streams == nil) {
			delete(c.ids, d.id)
		}
		d.streams = nil
		d.previous = nil
		return true
	})
	oldest := c.newest
	for _, l := range c.logs {
		for id, s := range l.streams {
			s.compact()
			if len(s.decisions)+len(s.runs) == 0 && s.open == nil {
				delete(l.streams, id)
			}
		}
		l.resolved = slices.DeleteFunc(l.resolved, func(r *run) bool { return r.Marker < l.cutEnd })
		if l.topic != nil {
			oldest = min(oldest, max(l.at, l.joinedAt))
		}
	}
	c.pruneSweeps(max(oldest, c.newest-unresolvedMillisMax))
	maps.DeleteFunc(c.producers, func(_ int64, p *producer) bool { return c.newest-p.seenAt > producerIdleMillis })
	maps.DeleteFunc(c.unmirrored, func(_ int64, names lastUse) bool {
		names.expire(c.newest)
		return len(names) == 0
	})
}

// giveUp makes a transaction part of the unknown history of the partitions that it touches. The set of those partitions
// has no new point until the cut has passed the transaction. Other sets continue.
func (c *computation) giveUp(d *decision) {
	for _, s := range d.streams {
		pending := s.mayLack(s.pruned) // the log may still get the marker
		for len(s.runs) > 0 && s.runs[0].lo <= s.pruned {
			r := s.runs[0]
			// Without its run, a decision that has not been read yet would be matched to the producer's next marker.
			if r.hi == len(s.decisions) {
				pending = true
				break
			}
			for l := range c.touched(r) {
				l.waitFor = c.newest + 1
			}
			for i := 0; r.Committed && i < len(r.Commits); i++ {
				c.storeCommit(r.Commits[i])
			}
			s.runs = s.runs[1:]
			s.before = r.bounds
		}
		if s.log.topic != nil || pending {
			s.log.forgotten = true
			s.log.unknownBelow = never
			s.log.waitFor = c.newest + 1
		}
	}
	d.cause = nil
}

// isFinal reports whether nothing can change about the decision, or about a run that may belong to it. The
// earlier decisions of its producer must have been pruned.
func (d *decision) isFinal() bool {
	isIncomplete := len(d.streams) > 0 && (d.complete == messages.NoOffset || d.missing != nil)
	if isIncomplete || d.cause != nil {
		return false
	}
	return !slices.ContainsFunc(d.streams, func(s *stream) bool {
		for _, r := range s.runs {
			if r.lo > s.pruned {
				break
			}
			if !s.isFinal(r) {
				return true
			}
		}
		return false
	})
}

func (s *stream) isFinal(r *run) bool {
	isIncluded := r.cause == nil && r.hi < len(s.decisions)
	return isIncluded && (r.hi == earlier || s.decisions[r.hi].complete != messages.NoOffset)
}

// resolveRuns removes the leading final runs that may belong to the decision with index i or an earlier one.
func (s *stream) resolveRuns(i int) {
	for len(s.runs) > 0 && s.runs[0].lo <= i && s.isFinal(s.runs[0]) {
		r := s.runs[0]
		s.runs = s.runs[1:]
		s.before = r.bounds
		r.owners = nil
		if s.log.topic != nil {
			s.log.resolved = append(s.log.resolved, r)
		}
	}
}

// compact removes the pruned decisions, and the runs of decisions that the tracker never saw.
func (s *stream) compact() {
	for len(s.runs) > 0 && s.runs[0].hi < s.pruned && s.runs[0].cause == nil {
		s.resolveRuns(min(s.runs[0].lo, s.pruned-1))
	}
	shift := func(b bounds) bounds { return bounds{max(b.lo-s.pruned, earlier), max(b.hi-s.pruned, earlier)} }
	for _, r := range s.runs {
		r.bounds = shift(r.bounds)
		if r.hi == len(s.decisions)-s.pruned {
			r.hi = unbounded
		}
	}
	s.before = shift(s.before)
	s.decisions = slices.Delete(s.decisions, 0, s.pruned)
	s.pruned = 0
}

// pruneSweeps drops the sweeps before the time oldest, except the last such sweep of each log. The tracker only loses
// precision by that.
func (c *computation) pruneSweeps(oldest int64) {
	if len(c.decisions) > 0 {
		oldest = min(oldest, c.decisions[0].after)
	}
	for _, l := range slices.AppendSeq(slices.Clone(c.txnLogs), maps.Values(c.logs)) {
		n, _ := slices.BinarySearchFunc(l.samples, max(oldest, c.newest-unresolvedMillisMax),
			func(s sample, at int64) int { return cmp.Compare(s.last, at) })
		l.samples = slices.Delete(l.samples, 0, max(0, n-1))
	}
}
